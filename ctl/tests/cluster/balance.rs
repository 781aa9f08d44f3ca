//! Replicas move while their volumes are in use: on request, to new nodes, and to make room.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::{Cluster, wait_for};
use crate::model::Model;
use crate::nbd::{self, WRITE};
use crate::refusals::refused;
use crate::salvage::run;
use crate::workload::{End, Workload, read_all, verify};

const MIB: usize = 1 << 20;

fn start(nodes: &str, mode: &str) -> Cluster {
    let cluster = Cluster::start_with_disks("256MiB", &["--nodes", nodes], &[]);
    run(&cluster, &format!("balance set --mode {mode} --delay 1s"));
    cluster
}

fn plan(cluster: &Cluster) -> Value {
    cluster.json(&["balance", "plan", "--json"])
}

/// Waits until the volume is healthy, on exactly these nodes.
pub fn wait_on(cluster: &Cluster, volume: &str, nodes: &[&str]) {
    cluster.wait_volume(volume, &format!("it is on {nodes:?}"), |volume| {
        let replicas = volume["replicas"].as_array().expect("a list");
        let is_there = nodes.iter().all(|node| replicas.iter().any(|replica| replica["node"] == *node));
        is_there && replicas.len() == nodes.len() && volume["health"] == "healthy"
    });
}

#[test]
fn a_new_node_gets_its_share_of_replicas_and_leaders_under_load() {
    let cluster = start("3", "full");
    for number in 0..12 {
        run(&cluster, &format!("volume create v{number} --size 4Mi"));
    }
    let socket = cluster.attach("v0", "local", &[]);
    let workload = Workload::start(&socket, Model::new(512), 3);
    run(&cluster, "node add node-3");
    run(&cluster, "volume set v0 --near node-3");
    wait_for("the disks are equally full", || {
        let plan = plan(&cluster);
        let fills: Vec<u64> = plan["disks"].as_array()?.iter().filter_map(|disk| disk["percent"].as_u64()).collect();
        (fills.len() == 4 && fills.iter().max()? - fills.iter().min()? <= 10 && plan["moves"][0].is_null())
            .then_some(())
    });
    cluster.wait_healthy("v0", "node-3");
    wait_for("the new node leads volumes", || {
        let volumes = cluster.json(&["volume", "list", "--json"]);
        (volumes.as_array()?.iter().filter(|volume| volume["leader"] == "node-3").count() >= 2).then_some(())
    });
    let mut outcome = workload.stop();
    assert_eq!(outcome.end, End::Stopped);
    verify(&socket, &mut outcome.model);
}

#[test]
fn a_requested_move_is_paced_and_can_be_cancelled_and_repeated() {
    let cluster = start("2", "off");
    run(&cluster, "balance set --bytes-per-second 1MiB/s");
    run(&cluster, "node cordon node-1");
    // The clone below must also fit once the disk has reported that the origin leaves 30 MiB free.
    run(&cluster, "cluster set --overcommit 400");
    run(&cluster, "volume create origin --size 64Mi --replicas 1");
    let socket = cluster.attach("origin", "origin", &[]);
    let (mut sender, mut receiver) = nbd::connect(&socket).expect("the agent listens");
    for offset in (0..64 * MIB as u64).step_by(MIB) {
        sender.send(WRITE, 0, 0, offset, MIB as u32, &vec![7; MIB]).expect("the agent reads");
        assert_eq!(receiver.reply().expect("a reply").error, 0);
    }
    drop((sender, receiver));
    // What is still in the log of a volume is sent from there, without a limit. A clone has none of its data in its log.
    run(&cluster, "volume create v --from-volume origin --replicas 1");
    let socket = cluster.attach("v", "local", &[]);
    let start_move = ["volume", "move", "v", "--from", "node-0", "--to", "node-1"];
    refused(&cluster.run(&["volume", "move", "v", "--from", "node-1"]), "its replicas are on node-0");
    refused(&cluster.run(&start_move), "node-1 takes no new replicas");
    run(&cluster, "node uncordon node-1");

    let began = Instant::now();
    cluster.must(&start_move);
    cluster.must(&start_move);
    let copied_bytes = wait_for("a part is copied", || {
        plan(&cluster)["moves"][0]["copiedBytes"].as_u64().filter(|bytes| *bytes > 6 << 20)
    });
    assert!(began.elapsed() > Duration::from_secs(copied_bytes >> 20) / 3, "the copy is faster than its limit");
    cluster.wait_explained(["volume", "v"], &["Moving", "left to copy"]);
    run(&cluster, "volume move v --cancel");
    wait_on(&cluster, "v", &["node-0"]);

    run(&cluster, "balance set --bytes-per-second 1Gi");
    wait_for("the move starts again", || cluster.run(&start_move).status.success().then_some(()));
    wait_on(&cluster, "v", &["node-1"]);
    assert!(read_all(&socket, 64 * 256) == vec![7; 64 * MIB]);
}

#[test]
fn a_growth_and_a_restore_make_room_for_themselves() {
    let cluster = start("1", "needed");
    run(&cluster, "volume create a --size 40Mi --replicas 1");
    run(&cluster, "volume create b --size 40Mi --replicas 1");
    let grow = ["volume", "resize", "a", "--size", "72Mi"];
    let restore = ["volume", "create", "restored", "--from-snapshot", "a@good", "--replicas", "1"];
    let add_node = |number: usize| {
        run(&cluster, &format!("node add node-{number}"));
        wait_for("its disk is surveyed", || plan(&cluster)["disks"][number]["percent"].as_u64());
    };
    refused(&cluster.run(&grow), "(UnsafeChange)");
    add_node(1);
    cluster.must(&grow);
    run(&cluster, "snapshot create a good");
    refused(&cluster.run(&restore), "more nodes");
    add_node(2);
    cluster.must(&restore);
    wait_for("each disk has one volume", || {
        let disks = cluster.json(&["disk", "list", "--json"]);
        disks.as_array()?.iter().all(|disk| disk["replicas"] == 1).then_some(())
    });
}

#[test]
fn nothing_moves_until_all_nodes_are_upgraded() {
    let cluster = Cluster::start_with_disks("256MiB", &[], &[]);
    let arguments = cluster.take_over_node("node-2");
    let former = cluster.spawn_node("node-2", arguments.clone(), &["--protocol-max", "9"]);
    run(&cluster, "volume create v --size 4Mi");
    cluster.wait_healthy("v", "node-2");
    let set = ["balance", "set", "--mode", "full"];
    refused(&cluster.run(&set), "(NodeOutdated)");
    drop(former);
    let _upgraded = cluster.spawn_node("node-2", arguments, &[]);
    wait_for("the setting is accepted", || cluster.run(&set).status.success().then_some(()));
}
