//! Detaching while the device is in use, while no storage node runs, and after both the agent and the keeper died.

use std::fs;
use std::time::Instant;

use crate::files::write_files;
use crate::world::{HANG, World, host, pause};

#[test]
fn a_volume_can_be_detached_without_any_storage_node_needs_root_needs_fuse() {
    detached_without_storage_nodes(&World::new(), "loop/backing_file");
}

#[test]
fn an_nbd_device_can_be_detached_without_any_storage_node_needs_root_needs_nbd() {
    detached_without_storage_nodes(&World::with("HOLDFAST_PREFER_NBD"), "backend");
}

/// `attribute`: where sysfs has the name of the device's volume.
fn detached_without_storage_nodes(world: &World, attribute: &str) {
    let device = world.mount("ext4");
    let (writer, written) = write_files(world.mount.clone(), usize::MAX);
    while written.recv_timeout(HANG).expect("the writer continues") < 100 {}
    host("kill", &["-TERM", &world.supervisor.id().to_string()]);
    world.wait_for("storage-node", 0);
    let status = world.output(&["status"]);
    let printed = String::from_utf8_lossy(&status.stderr);
    assert!(!status.status.success() && printed.contains("no storage node answers (node-0: "), "{printed}");

    let printed = world.run(&["detach", "v", "--force"]);
    assert!(printed.contains("writes were not confirmed") && printed.contains("--take-over"), "{printed}");
    assert!(writer.join().unwrap().is_err(), "the waiting write fails");
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(world.mount.to_str().unwrap()), "{mounts}");
    let until = Instant::now() + HANG;
    while fs::read_to_string(format!("/sys/block/{}/{attribute}", device.trim_start_matches("/dev/")))
        .is_ok_and(|file| file.contains("holdfast-"))
    {
        assert!(Instant::now() < until, "the device still exists");
        pause();
    }
}

#[test]
fn a_device_in_use_stays_and_a_dead_one_is_removed_needs_root_needs_fuse() {
    let world = World::new();
    let device = world.run(&["attach", "v", "--device"]);
    host("mkfs.ext4", &["-q", "-F", &device]);
    host("mount", &[&device, world.mount.to_str().unwrap()]);
    let refused = world.output(&["detach", "v"]);
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("in-use"), "{refused:?}");
    fs::write(world.mount.join("file"), "still there").unwrap();
    let other = world.output(&["attach", "v", "--nbd-socket", world.directory.path().join("s").to_str().unwrap()]);
    assert!(!other.status.success(), "the volume is already attached as a device");
    // Without a keeper, the device is lost when its agent ends. The next agent removes the remains.
    let keepers = world.processes("keeper");
    let agents = world.processes("agent");
    host("kill", &["-KILL", &agents[0].to_string(), &keepers[0].to_string()]);
    world.wait_for("agent", 0);
    let device = world.run(&["attach", "v", "--device"]);
    assert_eq!(world.devices(), [device.trim_start_matches("/dev/")]);
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!table.contains(world.mount.to_str().unwrap()), "a dead file system is unmounted");
    world.run(&["detach", "v"]);
    assert_eq!(world.devices(), Vec::<String>::new());
}
