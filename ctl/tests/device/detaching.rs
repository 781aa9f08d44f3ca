//! Detaching while the device is in use, while no storage node runs, and after both the agent and the keeper died.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use anyhow::ensure;
use holdfast_testkit_cluster::{WAIT_TIMEOUT, signal, wait_for};

use crate::files::write_files;
use crate::world::{World, end_processes, host};

#[test]
fn a_volume_can_be_detached_without_any_storage_node_needs_root_needs_fuse() {
    detached_without_storage_nodes(World::new(), "loop/backing_file");
}

#[test]
fn an_nbd_device_can_be_detached_without_any_storage_node_needs_root_needs_nbd() {
    detached_without_storage_nodes(World::with("HOLDFAST_PREFER_NBD"), "backend");
}

/// `attribute`: where sysfs has the name of the device's volume.
fn detached_without_storage_nodes(mut world: World, attribute: &str) {
    let device = world.mount("ext4");
    let attribute = format!("/sys/block/{}/{attribute}", device.trim_start_matches("/dev/"));
    let backing_file = fs::read_to_string(&attribute).unwrap();
    assert!(backing_file.contains("holdfast-"), "{backing_file}");
    let (writer, written) = write_files(world.mount.clone(), usize::MAX);
    while written.recv_timeout(WAIT_TIMEOUT).expect("the writer continues") < 100 {}
    world.cluster.stop_nodes().unwrap();
    let status = world.output(&["status"]);
    let printed = String::from_utf8_lossy(&status.stderr);
    assert!(!status.status.success() && printed.contains("no storage node answers (node-0: "), "{printed}");

    let printed = world.run(&["detach", "v", "--force"]);
    assert!(printed.contains("writes were not confirmed") && printed.contains("--take-over"), "{printed}");
    assert!(writer.join().unwrap().is_err(), "the waiting write fails");
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(world.mount.to_str().unwrap()), "{mounts}");
    wait_for("the device is removed", || {
        let file = fs::read_to_string(&attribute).unwrap_or_default();
        // Another test may have got the number of the device.
        ensure!(!file.contains(backing_file.trim()), "it still has {file}");
        Ok(())
    })
    .unwrap();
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
    let other = world.output(&["attach", "v", "--nbd-socket", world.cluster.dir().join("s").to_str().unwrap()]);
    assert!(!other.status.success(), "the volume is already attached as a device");
    // Without a keeper, the device is lost when its agent ends. The next agent removes the remains.
    let [agent, keeper] = ["agent", "keeper"].map(|subcommand| world.wait_for_processes(subcommand, 1));
    // A stopped agent starts no other keeper, and is not restarted while the keeper still runs.
    signal(agent[0].pid, libc::SIGSTOP).unwrap();
    end_processes(&keeper, libc::SIGKILL);
    end_processes(&agent, libc::SIGKILL);
    let device = world.run(&["attach", "v", "--device"]);
    assert_eq!(world.devices(), [device.trim_start_matches("/dev/")]);
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!table.contains(world.mount.to_str().unwrap()), "a dead file system is unmounted");
    world.run(&["detach", "v"]);
    assert_eq!(world.devices(), Vec::<String>::new());
}

#[test]
fn a_volume_neither_hides_nor_unmounts_another_file_system_needs_root_needs_fuse() {
    let world = World::new();
    let mount = world.mount.to_str().unwrap();
    let refusal = |arguments: &[&str]| {
        let output = world.output(arguments);
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let device = world.mount("ext4");
    assert_eq!(world.mount("ext4"), device, "it can be repeated");
    world.run(&["volume", "create", "w", "--size", "64Mi", "--replicas", "1"]);
    assert!(refusal(&["attach", "w", "--mount", mount]).contains(&format!("{device} is mounted at {mount} already")));

    host("mount", &["-t", "tmpfs", "other", mount]);
    fs::write(world.mount.join("file"), "kept").unwrap();
    let printed = refusal(&["detach", "v"]);
    let content = fs::read_to_string(world.mount.join("file"));
    host("umount", &[mount]);
    assert!(printed.contains("another file system hides") && content.is_ok(), "{printed}");
    world.run(&["detach", "v"]);
}

#[test]
fn a_fenced_device_that_is_still_open_is_detached_by_force_needs_root_needs_fuse() {
    let world = World::new();
    let first = world.run(&["attach", "v", "--device", "--agent", "a"]);
    let user = File::open(&first).unwrap();
    world.run(&["attach", "v", "--device", "--agent", "b", "--take-over"]);
    assert!(user.read_exact_at(&mut [0; 4096], 256 << 20).is_err(), "the first device is fenced");

    let printed = world.run(&["detach", "v", "--agent", "a", "--force"]);
    assert!(!printed.contains("--take-over"), "the other agent is the holder: {printed}");
    drop(user);
    world.run(&["detach", "v", "--agent", "b"]);
}

#[test]
fn the_time_limit_of_requests_also_holds_for_the_next_agent_needs_root_needs_fuse() {
    let mut world = World::new();
    let device = world.run(&["attach", "v", "--device", "--unavailable-after", "2"]);
    let user = File::open(&device).unwrap();
    world.cluster.stop_nodes().unwrap();
    world.kill("agent", libc::SIGKILL);
    let reader = std::thread::spawn(move || user.read_exact_at(&mut [0; 4096], 256 << 20));
    wait_for("the read ends", || {
        ensure!(reader.is_finished(), "{}", world.agent_log());
        Ok(())
    })
    .unwrap();
    assert!(reader.join().unwrap().is_err());
    world.run(&["detach", "v", "--force"]);
}
