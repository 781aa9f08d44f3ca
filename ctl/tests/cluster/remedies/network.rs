//! Networks between storage nodes that lose large packets, or lack their addresses.

use std::process::Command;

use holdfast_reasons::Reason;

use super::{Volume, start};
use crate::harness::wait_for;
use crate::rot::dev;

fn configure(command: &str) -> String {
    let (program, arguments) = command.split_once(' ').expect("the command has arguments");
    let output = Command::new(program).args(arguments.split(' ')).output().expect("iproute2 is installed");
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8_lossy_owned(output.stdout)
}

fn enter_new_network() {
    // SAFETY: unshare(2) touches no memory. Only this thread and what it starts get the new network.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
}

#[test]
fn storage_nodes_are_restarted_with_a_smaller_mtu_needs_root() {
    enter_new_network();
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

#[test]
fn replication_moves_to_its_subnet_once_the_nodes_have_addresses_and_outlives_it_needs_root() {
    enter_new_network();
    configure("ip link set lo up");
    let cluster = start(&[]);
    let mut volume = Volume::create(&cluster, "v", 3);
    let mut processes = Vec::new();
    for node in cluster.nodes() {
        let mut arguments = cluster.take_over_node(&node);
        let place = arguments.iter().position(|argument| argument == "--listen").expect("it listens") + 1;
        let endpoint = arguments[place].clone();
        arguments[place] = format!("0.0.0.0:{}", endpoint.rsplit_once(':').expect("an address").1);
        processes.push(cluster.spawn_node(
            &node,
            arguments,
            &["--advertise", &endpoint, "--replication-subnet", "10.20.0.0/24"],
        ));
    }
    let advice =
        cluster.advice_for(Reason::SubnetUnused, "explain cluster", "give each storage node an address in the subnet");
    volume.write(7);
    configure("ip address add 10.20.0.1/32 dev lo");
    // Both ends of three connections.
    let sockets = || configure("ss --tcp --numeric --no-header state established dst 10.20.0.1").lines().count();
    wait_for("all nodes are connected in the subnet", || (sockets() == 6).then_some(()));
    cluster.wait_remedied([advice]);
    volume.write(8);
    configure("ip address delete 10.20.0.1/32 dev lo");
    volume.write(9);
    cluster.wait_remedied([]);
    volume.assert_content();
    assert!(!cluster.must(&["explain", "cluster"]).contains(Reason::DuplicateIdentity.code()));
}
