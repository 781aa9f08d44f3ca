//! Shares on a full disk, their trims and their repair.

use std::{fs, thread};

use anyhow::Context as _;
use holdfast_reasons::Reason;
use holdfast_testkit_cluster::{Cluster, wait_for};

use super::{Share, directory_of};
use crate::small_disk::{
    self, Filler, LARGE_BYTES, assert_written, damage, refusal, run, start_writer, wait_for_usage, wait_until_waiting,
    write_synced,
};
use crate::world::host;

fn small_share(cluster: Cluster) -> Share {
    Share::on(cluster, &["--size", "48Mi", "--replicas", "1"])
}

#[test]
fn files_are_read_and_removed_on_a_full_disk_which_lets_a_writer_go_on_needs_root_needs_fuse() {
    let share = Share::on(small_disk::cluster(&["--serve", "share"]), &["--size", "96Mi", "--replicas", "1"]);
    let [here, there] = &share.mounts;
    write_synced(&here.join("kept"), 100).unwrap();
    write_synced(&here.join("old"), 2 * LARGE_BYTES).unwrap();
    let filler = Filler::new(&share.cluster);
    filler.fill();
    let advice = share.cluster.advice_for(Reason::NoSpace, "explain volume s", "delete").unwrap();
    // The next process mounts the share on the full disk.
    share.kill_server();
    assert_written(&there.join("kept"), 100);
    let writer = start_writer(here.join("large"));
    wait_for("the writer has begun", || Ok(fs::metadata(there.join("large"))?)).unwrap();
    assert_written(&there.join("old"), 2 * LARGE_BYTES);
    assert!(!writer.is_finished());
    fs::remove_file(here.join("old")).unwrap();
    writer.join().unwrap().unwrap();
    share.cluster.wait_remedied([advice]).unwrap();
    assert_written(&there.join("large"), LARGE_BYTES);
    share.check_file_system();
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "it needs a planted bug")]
fn a_share_without_headroom_waits_for_space_and_keeps_its_process_and_its_files_needs_root_needs_fuse() {
    /// Longer than a process may be silent.
    const WAITING_MS: u64 = 36_000;
    let mut cluster = small_disk::cluster(&[]);
    cluster.environment.push(("HOLDFAST_PLANTED", "headroom-stays-closed"));
    cluster.restart(&["--serve", "share"]).unwrap();
    let share = small_share(cluster);
    let [here, there] = &share.mounts;
    write_synced(&here.join("kept"), 100).unwrap();
    let server = share.server();
    let filler = Filler::new(&share.cluster);
    filler.fill();
    // Small changes take what the filler has left.
    let files = here.clone();
    let writer = thread::spawn(move || {
        (0..200).try_for_each(|number| fs::create_dir(files.join(number.to_string())))?;
        start_writer(files.join("large")).join().unwrap()
    });
    wait_until_waiting(&directory_of(&server), WAITING_MS, || writer.is_finished() || share.server().pid != server.pid);
    // After a takeover, the next process mounts the share on the full disk.
    run(&share.cluster, "volume fence s");
    wait_for("another process runs", || (share.server().pid != server.pid).then_some(()).context("not yet")).unwrap();
    wait_until_waiting(&directory_of(&server), 1000, || writer.is_finished());
    filler.free();
    writer.join().unwrap().unwrap();
    assert_written(&there.join("kept"), 100);
    assert_written(&there.join("large"), LARGE_BYTES);
    share.check_file_system();
}

#[test]
fn a_share_is_trimmed_after_deletions_and_by_a_schedule_that_outlasts_its_server_needs_root_needs_fuse() {
    let share = small_share(small_disk::cluster(&["--serve", "share"]));
    let write_and_delete = || {
        let [here, there] = share.paths("large");
        write_synced(&here, LARGE_BYTES).unwrap();
        wait_for_usage(&share.cluster, "s", true);
        fs::remove_file(there).unwrap();
    };
    write_and_delete();
    wait_for_usage(&share.cluster, "s", false);

    assert_eq!(run(&share.cluster, "share set s --trim-every off"), "share s is not trimmed");
    write_and_delete();
    // The next process knows nothing of the deletion.
    share.kill_server();
    run(&share.cluster, "share set s --trim-every 2s");
    share.kill_server();
    wait_for_usage(&share.cluster, "s", false);
}

#[test]
fn a_damaged_share_is_repaired_in_place_as_its_advice_says_needs_root_needs_fuse() {
    let share = Share::unmounted(small_disk::cluster(&["--serve", "share"]));
    let cluster = &share.cluster;
    let [here, there] = &share.mounts;
    run(cluster, "volume create copy --size 32Mi --replicas 1 --block 4096");
    assert!(refusal(cluster, "share repair copy").contains("is not a share"));
    let device = run(cluster, &format!("attach copy --mount {} --agent a", here.display()));
    write_synced(&here.join("kept"), 100).unwrap();
    host("umount", &[&device]);
    damage(&device);
    run(cluster, "detach copy --agent a");
    run(cluster, "snapshot create copy damaged");
    run(cluster, "share create s --from-snapshot copy@damaged --replicas 1");

    let advice = cluster.advice_for(Reason::ServerFailed, "explain volume s", "share repair").unwrap();
    assert!(refusal(cluster, "share check s").contains(advice.command("share repair")));
    let printed = run(cluster, advice.command("share repair"));
    cluster.wait_remedied([advice]).unwrap();
    assert!(printed.contains("Resize inode not valid") && printed.ends_with("repaired"), "{printed}");
    assert!(run(cluster, "snapshot list s").contains("before-repair-"));
    share.mount();
    assert_written(&here.join("kept"), 100);

    assert_eq!(run(cluster, "share check s --repair"), "share s has no errors");
    assert!(!run(cluster, "share repair s --no-snapshot").contains("Resize inode"));
    assert_written(&there.join("kept"), 100);
    share.check_file_system();
}
