//! A slow disk makes its node slow. It fails no command, and is not reported as broken.

use std::fs;

use holdfast_wire_api::v1;
use holdfast_wire_api::v1::cluster_client::ClusterClient;

use crate::harness::{Cluster, Process, wait_for};
use crate::requests::connect;
use crate::rot::disk;

/// The node that commands ask first.
const NODE: &str = "node-0";

/// Starts a cluster whose first node is formatting a new disk with this fault.
fn format_with(fault: &str) -> (Cluster, Process) {
    let cluster = Cluster::start(&[]);
    let arguments = cluster.take_over_node(NODE);
    fs::remove_file(disk(&cluster, NODE)).expect("the disk is replaced");
    let file = cluster.file();
    let id = file["cluster"].as_str().expect("an identifier");
    let seed = file["nodes"][1]["api"].as_str().expect("an address");
    let node = cluster.spawn_node(NODE, arguments, &["--join", id, "--seed", seed, "--device-fault", fault]);
    wait_for("the node formats its disk", || cluster.log(NODE).contains("formatting the empty disk").then_some(()));
    (cluster, node)
}

#[test]
fn commands_succeed_while_the_first_node_formats_its_disk() {
    let (cluster, _node) = format_with("hang on=flush");
    cluster.must(&["disk", "list"]);

    // The node sends its clients on without letting them wait.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let address = cluster.file()["nodes"][0]["api"].as_str().expect("an address").to_owned();
    let mut client = ClusterClient::new(runtime.block_on(connect(&address, &cluster.dir().join("pki"), "admin")));
    wait_for("the node says that it is formatting", || {
        let refusal = runtime.block_on(client.list_nodes(v1::ListNodesRequest {})).err()?;
        refusal.message().contains("is formatting its disk").then_some(())
    });
}

#[test]
fn formatting_may_take_longer_than_any_other_request_to_a_disk() {
    // Other requests have ten seconds.
    let (cluster, _node) = format_with("slow ms=11000 on=flush times=1");
    wait_for("the new disk is registered", || {
        let disks = cluster.json(&["disk", "list", "--json"]);
        (disks.as_array()?.iter().filter(|disk| disk["node"] == NODE).count() == 2).then_some(())
    });
    let log = cluster.log(NODE);
    assert!(!log.contains("failed to format"), "{log}");
}

#[test]
fn a_group_snapshot_waits_for_a_slow_disk() {
    let mut cluster = Cluster::start(&["--nodes", "1"]);
    cluster.must(&["volume", "create", "v", "--size", "16Mi", "--replicas", "1"]);
    // A snapshot needs several flushes, which then take longer than a node may take to report its state.
    cluster.restart(&["--device-fault", "slow ms=800 on=flush"], None);
    cluster.leader("v");
    cluster.must(&["snapshot", "create-group", "g", "v"]);
}

#[test]
fn a_keyspace_is_opened_although_each_flush_takes_seconds() {
    let mut cluster = Cluster::start_with_disks("4GiB", &["--nodes", "1", "--serve=etcd"], &[]);
    let openings = |cluster: &Cluster| cluster.log("keyspaces-0").matches("serving a volume").count();
    wait_for("the keyspace is served", || (openings(&cluster) > 0).then_some(()));
    let former_openings = openings(&cluster);
    cluster.restart(&["--serve=etcd", "--device-fault", "slow ms=3500 on=flush"], None);
    wait_for("the keyspace is served again", || (openings(&cluster) > former_openings).then_some(()));
    assert!(cluster.must(&["keyspace", "list"]).contains("ready"));
}
