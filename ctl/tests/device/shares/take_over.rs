//! A pool of servers, of which one holds the share.

use std::assert_matches;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::thread;

use anyhow::{bail, ensure};
use holdfast_reasons::Reason;
use holdfast_testkit_cluster::{Process, signal, wait_for};

use super::{Share, directory_of, start_cluster};
use crate::world::{HOLDFAST, end_processes, host, output_of};

fn signal_all<'a>(processes: impl IntoIterator<Item = &'a Process>, number: libc::c_int) {
    // One may have ended in the meantime.
    processes.into_iter().for_each(|process| _ = signal(process.pid, number));
}

#[test]
fn a_frozen_server_is_replaced_and_answers_nothing_old_when_it_thaws_needs_root_needs_fuse() {
    let share = Share::on(start_cluster("3", &[]), &["--size", "64Mi"]);
    let ([here, there], [locked, requested]) = (share.paths("file"), share.paths("lock"));
    let lock = File::create(locked).unwrap();
    lock.lock().unwrap();
    fs::write(&here, "old").unwrap();
    assert_eq!(fs::read_to_string(&there).unwrap(), "old");

    // The second agent misses the takeover, and so does the process of the share for as long as its parent is frozen.
    let (mut reader, frozen) = (share.cluster.processes("agent"), share.host_of_server());
    reader.retain(|process| process.has_option("--holder", "b"));
    signal_all(frozen.iter().chain(&reader), libc::SIGSTOP);
    let written = fs::write(&here, "a new one");
    let read = thread::spawn(move || fs::read_to_string(there));
    let is_parent = |process: &&Process| process.arguments.starts_with(&["serve".into(), "share".into()]);
    signal_all(frozen.iter().filter(|process| !is_parent(process)).chain(&reader), libc::SIGCONT);
    let read = read.join();
    signal_all(&frozen, libc::SIGCONT);
    written.unwrap();
    assert_eq!(read.unwrap().unwrap(), "a new one");
    assert!(frozen.iter().all(|process| process.pid != share.server().pid));
    assert_matches!(File::open(requested).unwrap().try_lock(), Err(TryLockError::WouldBlock));

    // A server that is asked to end hands the share over.
    let (inode, mut leaving) = (fs::metadata(&here).unwrap().ino(), share.host_of_server());
    leaving.retain(|process| process.subcommand() == "supervise");
    end_processes(&leaving, libc::SIGTERM);
    fs::write(&here, "the last one").unwrap();
    assert_eq!(fs::metadata(&here).unwrap().ino(), inode);
    let volume = share.cluster.json(&["volume", "get", "s", "--json"]).unwrap();
    let one_is_left = || {
        let devices = output_of("losetup", &["--list", "--noheadings", "--output", "BACK-FILE"]);
        ensure!(devices.matches(volume["id"].as_str().unwrap()).count() == 1, "{devices}");
        Ok(())
    };
    wait_for("the former servers have no devices", one_is_left).unwrap();
    share.check_file_system();
}

#[test]
fn the_servers_unwrap_the_key_of_an_encrypted_share_needs_root_needs_fuse() {
    let keys = tempfile::tempdir().unwrap();
    let key: &str = keys.path().join("wrapping.key").display().to_string().leak();
    host(HOLDFAST, &["backup", "key", "new", "--output", key]);
    let cluster = start_cluster("1", &[("HOLDFAST_WRAPPING_KEY", key)]);
    let share = Share::on(cluster, &["--size", "32Mi", "--replicas", "1", "--encrypt"]);
    let [here, there] = share.paths("file");
    fs::write(here, "a secret text ".repeat(1000)).unwrap();
    share.kill_server();
    assert!(fs::read_to_string(there).unwrap().starts_with("a secret text"));
    share.run(&["volume", "create", "check", "--from-volume", "s", "--replicas", "1"]);
    let mut without_key = std::process::Command::new(HOLDFAST);
    let output = without_key.arg("--cluster").arg(share.cluster.dir()).args(["attach", "check", "--device"]).output();
    assert!(String::from_utf8_lossy(&output.unwrap().stderr).contains("encrypted"));
}

#[test]
fn a_share_is_cloned_to_a_volume_but_not_from_xfs_needs_root_needs_fuse_needs_mkfs() {
    let share = Share::new("300Mi");
    let (copy, run) = (share.cluster.dir().join("copy"), |line: &str| share.run(&line.split(' ').collect::<Vec<_>>()));
    fs::write(&share.paths("file")[0], "content").unwrap();
    run("volume create check --from-volume s --replicas 1");
    run(&format!("attach check --mount {} --agent a", copy.display()));
    assert_eq!(fs::read_to_string(copy.join("file")).unwrap(), "content");
    assert!(!copy.join(".holdfast-share").exists());
    run("detach check --agent a");

    host("mkfs.xfs", &["-q", "-f", &run("attach check --device --agent a")]);
    run("detach check --agent a");
    run(&format!("attach check --mount {} --agent a", copy.display()));
    fs::write(copy.join("file"), "on xfs").unwrap();
    run("detach check --agent a");
    run("snapshot create check xfs");
    run("share create copy --from-snapshot check@xfs --replicas 1");
    let refusal = share.cluster.run(&["attach", "copy", "--share", copy.to_str().unwrap(), "--agent", "a"]);
    assert!(format!("{:#}", refusal.unwrap_err()).contains("UnsuitableFileSystem"));
    wait_for("the cause is explained", || {
        let explained = share.cluster.output(&["explain", "volume", "copy"])?.stdout;
        ensure!(String::from_utf8_lossy(&explained).contains("xfs"));
        Ok(())
    })
    .unwrap();
    let advice = share.cluster.advice_for(Reason::UnsuitableFileSystem, "explain cluster", "copy the files").unwrap();
    run("share delete copy");
    let [here, there] = share.paths("copied");
    run(&format!("attach check --mount {} --agent a", copy.display()));
    fs::copy(copy.join("file"), here).unwrap();
    run("detach check --agent a");
    share.cluster.wait_remedied([advice]).unwrap();
    assert_eq!(fs::read_to_string(there).unwrap(), "on xfs");
}

#[test]
fn a_share_whose_process_hangs_moves_to_another_server_needs_root_needs_fuse() {
    let share = Share::on(start_cluster("3", &[]), &["--size", "32Mi", "--replicas", "1"]);
    let (hanging, [here, there]) = (share.server(), share.paths("file"));
    signal(hanging.pid, libc::SIGSTOP).unwrap();
    let writer = thread::spawn(move || fs::write(here, "content"));
    wait_for("the process is ended", || Process::with_pid(hanging.pid).map_or(Ok(()), |it| bail!("{it:?}"))).unwrap();
    writer.join().unwrap().unwrap();
    assert_eq!(fs::read_to_string(there).unwrap(), "content");
    wait_for("another server has the share", || {
        let server = share.server();
        ensure!(directory_of(&server) != directory_of(&hanging), "{server:?}");
        Ok(())
    })
    .unwrap();
}
