//! Storage nodes get other addresses or leave the cluster, and the processes that connect to them follow.

use std::net::TcpListener;

use serde_json::Value;

use crate::copied_nodes::{listed, move_to_free_ports, option};
use crate::harness::{Cluster, Process, wait_for};
use crate::nbd::{self, WRITE};

/// With an attached volume.
fn start(replicas: &str) -> Cluster {
    let cluster = Cluster::start_with_disks("512MiB", &[], &[]);
    cluster.must(&["volume", "create", "v", "--size", "8MiB", "--replicas", replicas]);
    cluster.attach("v", "default", &[]);
    cluster
}

/// Of two nodes, the earlier one in this list connects to the other.
fn names_by_identifier(cluster: &Cluster) -> Vec<String> {
    let mut nodes = listed(cluster);
    nodes.sort_by_key(|node| node["id"].to_string());
    nodes.iter().map(|node| node["name"].as_str().expect("text").to_owned()).collect()
}

/// Stops the node. With the arguments that are returned, the agent finds no socket of it.
fn take_over_as_remote(cluster: &Cluster, name: &str) -> Vec<String> {
    let mut arguments = cluster.take_over_node(name);
    *option(&mut arguments, "--sockets") = cluster.dir().join("remote").display().to_string();
    arguments
}

/// Returns the new address. That of the control API stays, because the command line knows no other.
fn move_node(cluster: &Cluster, name: &str) -> (Process, String) {
    start_elsewhere(cluster, name, take_over_as_remote(cluster, name))
}

fn start_elsewhere(cluster: &Cluster, name: &str, mut arguments: Vec<String>) -> (Process, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    option(&mut arguments, "--listen").clone_from(&address);
    drop(listener);
    (cluster.spawn_node(name, arguments, &[]), address)
}

fn wait_agent_connected(cluster: &Cluster, address: &str) {
    let is_there = |node: &Value| node["address"] == address && node["connected"] == true;
    wait_for("the agent is connected to the new address", || {
        cluster.attachment("default")["nodes"].as_array().expect("a list").iter().any(is_there).then_some(())
    });
}

fn must_write(cluster: &Cluster) {
    let (mut sender, mut receiver) = nbd::connect(&cluster.nbd_socket("default")).expect("the agent listens");
    sender.send(WRITE, 0, 1, 0, 4096, &[7; 4096]).expect("the agent reads");
    assert_eq!(receiver.reply().expect("a reply").error, 0);
}

#[test]
fn an_idle_attachment_follows_nodes_that_move_one_after_the_other() {
    let cluster = start("3");
    let mut processes = Vec::new();
    for name in cluster.nodes() {
        let (process, address) = move_node(&cluster, &name);
        processes.push(process);
        wait_agent_connected(&cluster, &address);
    }
    must_write(&cluster);
}

#[test]
fn attaching_again_finds_replicas_that_have_all_moved_at_once() {
    let cluster = start("1");
    let (_process, address) = move_node(&cluster, &cluster.leader("v"));
    wait_for("the catalogue has the new address", || {
        listed(&cluster).into_iter().find(|node| node["endpoint"] == address.as_str())
    });
    cluster.attach("v", "default", &[]);
    wait_agent_connected(&cluster, &address);
    must_write(&cluster);
}

#[test]
fn an_attachment_that_began_with_the_former_addresses_gets_the_new_ones() {
    let cluster = start("1");
    let name = cluster.leader("v");
    cluster.must(&["detach", "v", "--agent", "default"]);
    let arguments = take_over_as_remote(&cluster, &name);
    let _node = std::thread::scope(|scope| {
        scope.spawn(|| cluster.attach("v", "default", &[]));
        wait_for("the agent tries the former address", || {
            (cluster.attachment("default")["nodes"][0]["connected"] == false).then_some(())
        });
        start_elsewhere(&cluster, &name, arguments)
    });
    must_write(&cluster);
}

#[test]
fn a_node_without_a_quorum_connects_to_a_peer_that_has_moved() {
    let cluster = start("3");
    let names = names_by_identifier(&cluster);
    cluster.take_over_node(&names[1]);
    let mut arguments = take_over_as_remote(&cluster, &names[2]);
    let address = move_to_free_ports(&mut arguments);
    let _process = cluster.spawn_node(&names[2], arguments, &[]);
    wait_agent_connected(&cluster, &address);
    must_write(&cluster);
}

#[test]
fn a_stopped_node_is_unreachable_although_another_node_answers_at_its_address() {
    let cluster = Cluster::start_with_disks("512MiB", &[], &[]);
    let mut stopped_arguments = cluster.take_over_node("node-2");
    let mut arguments = cluster.take_over_node("node-1");
    option(&mut arguments, "--api").clone_from(option(&mut stopped_arguments, "--api"));
    let _process = cluster.spawn_node("node-1", arguments, &[]);
    let node_list = wait_for("node-1 is connected, and registered with that address", || {
        let nodes: Value = serde_json::from_slice(&cluster.run(&["node", "list", "--json"]).stdout).ok()?;
        (nodes[1]["connected"] == true && nodes[1]["api"] == nodes[2]["api"]).then_some(nodes)
    });
    assert_eq!(node_list[2]["connected"], false, "{node_list:#}");
    cluster.must(&["volume", "create", "v", "--size", "1Mi", "--replicas", "2"]);
    assert_eq!(cluster.volume("v")["health"], "healthy");
    cluster.must(&["node", "replace", "node-2"]);
}

#[test]
fn a_removed_node_is_forgotten() {
    let cluster = Cluster::start_with_disks("512MiB", &["--nodes", "4"], &[]);
    let mut names = names_by_identifier(&cluster);
    let removed_name = names.pop().expect("four nodes");
    let all_know = |count: usize| {
        let knows = |name: &String| {
            let book = std::fs::read(cluster.dir().join(name).join("peers.json")).unwrap_or_default();
            serde_json::from_slice::<serde_json::Map<String, Value>>(&book).is_ok_and(|book| book.len() == count)
        };
        names.iter().all(knows).then_some(())
    };
    wait_for("all nodes know each other", || all_know(4));
    cluster.must(&["node", "remove", &removed_name]);
    wait_for("the node is removed", || listed(&cluster).into_iter().find(|node| node["state"] == "removed"));
    cluster.take_over_node(&removed_name);
    wait_for("the others forget its address", || all_know(3));
}
