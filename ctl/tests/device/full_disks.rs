//! A mounted volume while another one has filled the disk.

use std::{fs, thread};

use crate::small_disk::{
    self, Filler, LARGE_BYTES, assert_written, mount, refusal, run, start_writer, wait_until_waiting, write_synced,
};
use crate::world::{host, read_device};

#[test]
fn writes_wait_for_space_also_under_the_next_agent_while_reads_and_discards_go_on_needs_root_needs_fuse() {
    let world = small_disk::world();
    let agent = world.cluster.dir().join("agents/local");
    let device = mount(&world, "");
    // The new end belongs to no file.
    run(&world.cluster, "volume resize v --size 65Mi");
    crate::world::sized(&device, 65 << 20);
    let filler = Filler::new(&world.cluster);
    filler.fill();
    let writer = start_writer(world.mount.join("large"));
    wait_until_waiting(&agent, 1000, || writer.is_finished());
    assert_eq!(read_device(&device, 1).len(), 4096);
    host("blkdiscard", &["--force", "--offset", "64M", &device]);

    world.kill("agent", libc::SIGKILL);
    wait_until_waiting(&agent, 1000, || writer.is_finished());
    // An agent of a former version leaves no such files.
    let files = fs::read_dir(&agent).unwrap().map(|file| file.unwrap().path());
    let notes = files.filter(|path| path.extension().is_some_and(|extension| extension == "when-full"));
    assert_eq!(notes.filter(|path| fs::remove_file(path).is_ok()).count(), 2);
    world.kill("agent", libc::SIGKILL);
    wait_until_waiting(&agent, 1000, || writer.is_finished());
    filler.fill();

    filler.free();
    writer.join().unwrap().unwrap();
    run(&world.cluster, "detach v");
    mount(&world, "");
    assert_written(&world.mount.join("large"), LARGE_BYTES);
}

#[test]
fn a_forced_detach_ends_the_wait_and_a_mount_on_a_full_disk_keeps_the_journal_needs_root_needs_fuse() {
    let world = small_disk::world();
    let agent = world.cluster.dir().join("agents/local");
    mount(&world, "");
    let files: Vec<_> = (0..30).map(|number| world.mount.join(format!("{number}/file"))).collect();
    for file in &files {
        fs::create_dir(file.parent().unwrap()).unwrap();
        write_synced(file, 100).unwrap();
    }
    // Every later write needs space.
    run(&world.cluster, "snapshot create v before");
    let filler = Filler::new(&world.cluster);
    filler.fill();
    let writer = start_writer(world.mount.join("large"));
    wait_until_waiting(&agent, 1000, || writer.is_finished());
    assert!(refusal(&world.cluster, "detach v").contains("add --force"));
    run(&world.cluster, "detach v --force");
    writer.join().unwrap().unwrap_err();

    thread::scope(|scope| {
        let mounter = scope.spawn(|| mount(&world, "--when-full fail"));
        wait_until_waiting(&agent, 1000, || mounter.is_finished());
        filler.free();
    });
    files.iter().for_each(|file| assert_written(file, 100));
}

#[test]
fn the_other_behaviour_can_be_chosen_and_a_fence_ends_the_wait_needs_root_needs_fuse() {
    let world = small_disk::world();
    let agent = world.cluster.dir().join("agents/local");
    mount(&world, "--when-full fail");
    world.kill("agent", libc::SIGKILL);
    let filler = Filler::new(&world.cluster);
    filler.fill();
    write_synced(&world.mount.join("large"), LARGE_BYTES).unwrap_err();
    run(&world.cluster, "detach v --force");

    let writer = start_writer(run(&world.cluster, "attach v --device --when-full wait").into());
    wait_until_waiting(&agent, 1000, || writer.is_finished());
    run(&world.cluster, "volume fence v");
    writer.join().unwrap().unwrap_err();
}
