//! An agent that the kernel does not protect against memory reclaim. The deadlock itself is not provoked: it leaves
//! processes that cannot be killed.

use crate::world::World;

/// `CAP_SYS_RESOURCE` of Linux `include/uapi/linux/capability.h`.
const CAP_SYS_RESOURCE: libc::c_ulong = 24;

#[test]
fn a_missing_protection_against_reclaim_is_named_with_its_remedy_needs_root_needs_fuse() {
    // SAFETY: the call touches no memory. It concerns only this thread and the programs that it starts.
    assert_eq!(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_RESOURCE, 0, 0, 0) }, 0);
    let world = World::new();
    let warns = |text: &str| ["memory reclaim", "can hang", "CAP_SYS_RESOURCE"].iter().all(|word| text.contains(word));
    let attach = |options: &[&str]| {
        let output = world.output(&[&["attach", "v"], options].concat());
        assert!(output.status.success(), "{output:?}");
        world.run(&["detach", "v"]);
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(warns(&world.run(&["explain", "host"])));
    assert!(warns(world.cluster.json(&["explain", "host", "--json"]).unwrap()["warning"].as_str().unwrap()));
    let socket = world.cluster.dir().join("v.nbd");
    assert!(!warns(&attach(&["--nbd-socket", socket.to_str().unwrap()])), "a socket has no dirty pages");
    assert!(!warns(&world.agent_log()));
    assert!(warns(&attach(&["--device"])));
    assert!(world.agent_log().lines().any(|line| line.contains("WARN") && warns(line)));
}
