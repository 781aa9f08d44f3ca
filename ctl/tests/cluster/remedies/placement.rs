//! Replicas that are not where they belong.

use holdfast_reasons::Reason;

use super::{Volume, request, start};
use crate::balance::wait_on;
use crate::harness::{Cluster, Process, wait_for};
use crate::nbd::WRITE;
use crate::refusals::refused;
use crate::salvage::run;

const MIB: usize = 1 << 20;

fn restart_with(cluster: &Cluster, node: &str, option: &str, value: &str) -> Process {
    let process = cluster.spawn_node(node, cluster.take_over_node(node), &[option, value]);
    wait_for("the node has registered", || cluster.must(&["node", "list", "--json"]).contains(value).then_some(()));
    process
}

#[test]
fn a_volume_and_the_catalogue_spread_to_a_new_zone() {
    let cluster = start(&["--balance", "off"]);
    let volume = Volume::create(&cluster, "v", 3);
    run(&cluster, "node add node-3");
    let _node = restart_with(&cluster, "node-3", "--zone", "north");
    let advice = cluster.advice_for(Reason::ZonesShared, "explain cluster", "let it move");
    run(&cluster, advice.command("balance set"));
    cluster
        .wait_volume("v", "it has moved", |it| it["reason"].is_null() && it["replicas"].to_string().contains("node-3"));
    wait_for("the catalogue has moved", || {
        crate::membership::metadata_members(&cluster).pop().filter(|it| it == "node-3")
    });
    cluster.wait_remedied([advice]);
    volume.assert_content();
}

#[test]
fn a_volume_in_use_moves_to_disks_of_its_class_once_there_are_some() {
    let cluster = start(&["--nodes", "1", "--balance", "off"]);
    let mut volume = Volume::create(&cluster, "v", 1);
    refused(&cluster.run(&["volume", "set", "v", "--disk-class", "nvme"]), "add such disks");
    run(&cluster, "node add node-1");
    let _node = restart_with(&cluster, "node-1", "--disk-class", "nvme");
    run(&cluster, "volume set v --disk-class NVMe");
    let advice = cluster.advice_for(Reason::WrongDiskClass, "explain volume v", "let it move");
    run(&cluster, advice.command("balance set"));
    volume.write(7);
    wait_on(&cluster, "v", &["node-1"]);
    cluster.wait_remedied([advice]);
    volume.assert_content();
    refused(&cluster.run(&["volume", "move", "v", "--from", "node-1"]), "node-0 has a disk of another class");
    run(&cluster, "volume create new --size 4Mi --replicas 1 --disk-class nvme");
    assert_eq!(cluster.volume("new")["replicas"][0]["node"], "node-1");
}

#[test]
fn a_new_node_lets_writes_continue_that_snapshots_have_stopped() {
    let cluster = start(&["--nodes", "1"]);
    run(&cluster, "balance set --delay 1s");
    let sockets = ["a", "b"].map(|name| {
        run(&cluster, &format!("volume create {name} --size 40Mi --replicas 1"));
        cluster.attach(name, name, &[])
    });
    let write =
        || sockets.iter().all(|socket| (0..40).all(|at| request(socket, WRITE, at * MIB, MIB, &vec![7; MIB]) == 0));
    assert!(write());
    run(&cluster, "snapshot create-group old a b");
    assert!(!write());
    let advice = cluster.advice_for(Reason::NoSpace, "explain cluster", "add storage nodes");
    run(&cluster, "node add node-1");
    cluster.wait_remedied([advice]);
    assert!(write());
}
