//! A copy of a storage node runs beside the original: it is refused and named, and the original can still move.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use holdfast_reasons::Reason;
use serde_json::Value;

use crate::harness::{Cluster, wait_for};
use crate::workload::{End, Workload, verify};

const REFUSED: &str = "another process with our identity is connected";

pub fn listed(cluster: &Cluster) -> Vec<Value> {
    cluster.json(&["node", "list", "--json"]).as_array().expect("a list").clone()
}

pub fn option<'a>(arguments: &'a mut [String], name: &str) -> &'a mut String {
    let place = arguments.iter().position(|argument| argument == name).expect("the supervisor gives this option");
    &mut arguments[place + 1]
}

/// Lets the node listen on other ports. Returns its address for peers.
pub fn move_to_free_ports(arguments: &mut [String]) -> String {
    let listeners = ["--listen", "--api"].map(|name| (name, TcpListener::bind("127.0.0.1:0").expect("a free port")));
    for (name, listener) in &listeners {
        *option(arguments, name) = listener.local_addr().expect("it is bound").to_string();
    }
    option(arguments, "--listen").clone()
}

/// The arguments of a copy of the stopped node, which has other ports and no socket for agents.
fn copy(cluster: &Cluster, original: &[String]) -> Vec<String> {
    let mut arguments = original.to_vec();
    let (directory, sockets) = (cluster.dir().join("copy"), cluster.dir().join("copy-sockets"));
    let source = Path::new(option(&mut arguments, "--dir")).to_owned();
    assert!(Command::new("cp").arg("-r").arg(source).arg(&directory).status().expect("cp runs").success());
    std::fs::create_dir(&sockets).expect("a new directory");
    *option(&mut arguments, "--dir") = directory.display().to_string();
    *option(&mut arguments, "--sockets") = sockets.display().to_string();
    move_to_free_ports(&mut arguments);
    arguments
}

#[test]
fn a_copy_of_a_node_is_refused_and_named_and_the_original_can_still_move() {
    let cluster = Cluster::start(&[]);
    // Of two nodes the one with the lower identifier connects, so this one both connects and is connected to.
    let mut nodes = listed(&cluster);
    nodes.sort_by_key(|node| node["id"].to_string());
    let [name, address, api] = ["name", "endpoint", "api"].map(|key| nodes[1][key].as_str().expect("text"));
    let is_connected_at = |address: &str| {
        let is_there = |node: &Value| node["name"] == name && node["endpoint"] == address && node["connected"] == true;
        listed(&cluster).iter().any(is_there)
    };
    let workload = Workload::start_on(&cluster, 256, 1);
    let mut arguments = cluster.take_over_node(name);
    let mut copied = copy(&cluster, &arguments);
    let original = cluster.spawn_node(name, arguments.clone(), &[]);
    wait_for("the original is connected to both peers", || {
        let log = cluster.log(name);
        (log.rsplit("serving").next()?.matches("peer connected").count() >= 2).then_some(())
    });
    cluster.wait_healthy("v", name);

    // A copy that claims the addresses of the original is noticed only by its connections.
    let disguised = cluster.spawn_node("copy", copied.clone(), &["--advertise", address, "--advertise-api", api]);
    cluster.wait_explained(["node", name], &["DuplicateIdentity", "the one at 127.0.0.1 is refused", "stop the copy"]);
    wait_for("the copy logs why it is refused", || cluster.log("copy").contains(REFUSED).then_some(()));
    drop(disguised);

    let copy_address = option(&mut copied, "--listen").clone();
    let copy = cluster.spawn_node("copy", copied, &[]);
    let both = format!("the one at {address} was first, and the one at {copy_address} is refused");
    cluster.wait_explained(["node", name], &["DuplicateIdentity", &both]);
    // A node that answers late is left out of a report.
    let explanation = wait_for("the explanation of the cluster names the copy", || {
        Some(cluster.must(&["explain", "cluster"])).filter(|text| text.contains("DuplicateIdentity"))
    });
    assert_eq!(explanation.matches("DuplicateIdentity").count(), 1);
    assert!(is_connected_at(address));
    workload.wait_completed(100);
    let advice = cluster.advice_for(Reason::DuplicateIdentity, "explain cluster", "stop the copy and erase its disks");
    drop((copy, original));
    std::fs::remove_dir_all(cluster.dir().join("copy")).expect("the copy is erased");

    let moved_address = move_to_free_ports(&mut arguments);
    let _moved = cluster.spawn_node(name, arguments, &[]);
    wait_for("the original is connected at its new address", || is_connected_at(&moved_address).then_some(()));
    cluster.wait_healthy("v", name);
    assert!(!cluster.log(name).contains("the cluster refused to register"));
    let mut outcome = workload.stop();
    assert_eq!(outcome.end, End::Stopped);
    cluster.wait_remedied([advice]);
    verify(&cluster.nbd_socket("local"), &mut outcome.model);
}
