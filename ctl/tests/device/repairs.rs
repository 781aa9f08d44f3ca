//! File systems that are repaired or grown while they are not mounted.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::small_disk::{self, assert_written, damage, mount, refusal, run, write_synced};
use crate::world::{HOLDFAST, World, free_bytes, host};

/// The field of the undo log's header that says that blocks are changing.
const IS_CHANGING_AT: u64 = 992 + 26;

fn is_changing(device: &File) -> bool {
    let mut field = [0];
    device.read_exact_at(&mut field, IS_CHANGING_AT).unwrap();
    field == [1]
}

/// Kills a mount that cannot grow ext4 while it is mounted, and lets agent b take over. Returns whether the blocks were
/// changing then.
fn interrupt_growth(world: &World) -> bool {
    let device = File::open(run(&world.cluster, "attach v --device")).unwrap();
    let blocks_count = || {
        let mut field = [0; 4];
        device.read_exact_at(&mut field, 1028).map(|()| field).unwrap()
    };
    let before = blocks_count();
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set=-sys_resource", HOLDFAST, "--cluster"]).arg(world.cluster.dir());
    let mut mounter = command.args(["attach", "v", "--mount"]).arg(&world.mount).stdout(Stdio::null()).spawn().unwrap();
    while blocks_count() == before && mounter.try_wait().unwrap().is_none() {
        thread::sleep(Duration::from_millis(5));
    }
    mounter.kill().unwrap();
    let taken_over = run(&world.cluster, "attach v --device --take-over --agent b");
    mounter.wait().unwrap();
    drop(device);
    // The agent may have removed the fenced device by itself.
    world.output(&["detach", "v", "--force"]);
    is_changing(&File::open(taken_over).unwrap())
}

#[test]
fn another_host_undoes_a_growth_that_was_cut_off_needs_root_needs_fuse() {
    let world = small_disk::world();
    mount(&world, "");
    write_synced(&world.mount.join("kept"), 1 << 20).unwrap();
    run(&world.cluster, "detach v");
    // The kill comes too late if this process stalls, so there are several growths to hit.
    let was_cut_off = [100, 120, 140, 160, 180].into_iter().any(|mebibytes: u64| {
        run(&world.cluster, &format!("volume resize v --size {mebibytes}Mi"));
        run(&world.cluster, "volume set v --max-write-iops 10");
        let was_cut_off = interrupt_growth(&world);
        run(&world.cluster, "volume set v --max-write-iops none");
        let device = mount(&world, "--agent b");
        assert_written(&world.mount.join("kept"), 1 << 20);
        assert!(free_bytes(&world.mount) > (mebibytes - 30) << 20);
        host("umount", &[&device]);
        host("e2fsck", &["-f", "-n", &device]);
        run(&world.cluster, "detach v --agent b");
        was_cut_off
    });
    assert!(was_cut_off);
}

#[test]
fn the_advice_for_a_damaged_volume_makes_it_mountable_needs_root_needs_fuse() {
    let world = small_disk::world();
    let device = mount(&world, "");
    write_synced(&world.mount.join("kept"), 100).unwrap();
    host("umount", &[&device]);
    damage(&device);
    let advice = refusal(&world.cluster, &format!("attach v --mount {}", world.mount.display()));
    let commands: Vec<_> = advice.split('`').skip(1).step_by(2).collect();
    assert_eq!(commands.len(), 2, "{advice}");
    run(&world.cluster, commands[0].strip_prefix("holdfast").unwrap());
    assert_eq!(Command::new("sh").args(["-c", commands[1]]).output().unwrap().status.code(), Some(1));
    mount(&world, "");
    assert_written(&world.mount.join("kept"), 100);
}
