//! A network that loses the large packets between storage nodes.

use std::process::Command;

use holdfast_reasons::Reason;

use super::{Volume, start};
use crate::rot::dev;

fn configure(command: &str) {
    let (program, arguments) = command.split_once(' ').expect("the command has arguments");
    let output = Command::new(program).args(arguments.split(' ')).output().expect("iproute2 is installed");
    assert!(output.status.success(), "{command}: {output:?}");
}

#[test]
fn storage_nodes_are_restarted_with_a_smaller_mtu_needs_root() {
    // SAFETY: unshare(2) touches no memory. Only this thread and what it starts get the new network.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
    // One segment per packet, as on a physical network.
    configure("ip link set lo mtu 1500 gso_max_segs 1 up");
    let cluster = start(&[]);
    let mut volume = Volume::create(&cluster, "v", 3);
    // A token bucket drops the packets that are larger than it is.
    configure("tc qdisc add dev lo root handle 1: htb");
    configure("tc class add dev lo parent 1: classid 1:1 htb rate 1gbit");
    configure("tc qdisc add dev lo parent 1:1 tbf rate 1gbit burst 1400 limit 1m");
    for node in cluster.file()["nodes"].as_array().expect("nodes") {
        let (_, port) = node["endpoint"].as_str().and_then(|address| address.rsplit_once(':')).expect("an address");
        for field in ["sport", "dport"] {
            configure(&format!(
                "tc filter add dev lo parent 1: protocol ip u32 match ip {field} {port} 0xffff flowid 1:1"
            ));
        }
    }
    volume.write(7);
    let step = "set the MTU of the pod network, then restart the storage nodes one by one";
    let advice = cluster.advice_for(Reason::LargePacketsLost, "explain cluster", step);
    configure("ip link set lo mtu 1300");
    for node in cluster.nodes() {
        dev(&cluster, "stop", &node);
        dev(&cluster, "start", &node);
        cluster.wait_remedied([]);
    }
    volume.assert_content();
    volume.write(8);
    cluster.wait_remedied([advice]);
}
