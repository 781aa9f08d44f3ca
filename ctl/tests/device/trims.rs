//! The space of deleted files returns to the cluster.

use std::fs;

use crate::small_disk::{self, LARGE_BYTES, assert_written, mount, refusal, run, wait_for_usage, write_synced};
use crate::world::host;

#[test]
fn a_mounted_volume_is_trimmed_also_by_the_next_agent_needs_root_needs_fuse() {
    let world = small_disk::world();
    assert!(refusal(&world.cluster, "attach v --mount /proc/none --trim-every 24").contains("such as 12h"));
    mount(&world, "--trim-every 1s");
    write_synced(&world.mount.join("kept"), 1 << 20).unwrap();
    write_synced(&world.mount.join("large"), LARGE_BYTES).unwrap();
    wait_for_usage(&world.cluster, "v", true);
    world.kill("agent", libc::SIGKILL);
    fs::remove_file(world.mount.join("large")).unwrap();
    host("sync", &["--file-system", world.mount.to_str().unwrap()]);
    wait_for_usage(&world.cluster, "v", false);
    run(&world.cluster, "detach v");
    mount(&world, "");
    assert_written(&world.mount.join("kept"), 1 << 20);
}
