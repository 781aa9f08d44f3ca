//! Disks that are slow, hang or disappear while their storage node goes on: each is named, and the volume continues.

use std::fs::File;

use crate::harness::{Cluster, Process, wait_for};
use crate::refusals::refused;
use crate::workload::{End, Workload};

/// Starts a node again with a disk that has this fault.
fn restart_with(cluster: &Cluster, node: &str, fault: &str) -> Process {
    let arguments = cluster.take_over_node(node);
    cluster.spawn_node(node, arguments, &["--device-fault", fault])
}

#[test]
fn a_disk_that_hangs_is_named_for_its_volume_its_node_and_itself() {
    let cluster = Cluster::start(&[]);
    let workload = Workload::start_on(&cluster, 256, 1);
    let node = cluster.follower("v");
    // The start of the node needs some flushes.
    let _node = restart_with(&cluster, &node, "hang on=flush after=30");
    for subject in [["volume", "v"], ["node", &node], ["disk", &node]] {
        let explained = cluster.wait_explained(subject, &["DiskStalled", &node]);
        assert!(!explained.contains("wait"), "{explained}");
    }
    assert_eq!(workload.stop().end, End::Stopped);
}

#[test]
fn the_replica_of_a_disk_that_hangs_for_long_moves_to_another_node() {
    let cluster = Cluster::start(&["--nodes", "4"]);
    let workload = Workload::start_on(&cluster, 256, 1);
    let volume = cluster.volume_with_leader("v");
    let mut nodes = volume["replicas"].as_array().expect("a list").iter().map(|replica| &replica["node"]);
    let node = nodes.find(|node| **node != volume["leader"]).and_then(|node| node.as_str()).expect("a follower");
    let options = ["--device-fault", "hang on=flush after=30", "--stalled-after", "10"];
    let _node = cluster.spawn_node(node, cluster.take_over_node(node), &options);
    cluster.wait_volume("v", "the replica has moved", |volume| {
        let replicas = volume["replicas"].as_array().expect("a list");
        volume["health"] == "healthy" && replicas.iter().all(|replica| replica["node"] != node)
    });
    assert_eq!(workload.stop().end, End::Stopped);
}

#[test]
fn a_disk_that_is_pulled_while_it_is_idle_has_failed() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "16Mi"]);
    cluster.wait_healthy("v", "node-1");
    let disk = File::options().write(true).open(crate::rot::disk(&cluster, "node-1"));
    disk.expect("the disk exists").set_len(0).expect("a file can shrink");
    wait_for("the volume is degraded", || (cluster.volume("v")["health"] == "degraded").then_some(()));
    let explained = cluster.wait_explained(["disk", "node-1"], &["DiskFailed", "has shrunk", "DiskLost"]);
    assert!(!explained.contains("NoMetadataLeader"), "{explained}");
    refused(&cluster.run(&["explain", "volume", "mistyped"]), "UnknownVolume");
}
