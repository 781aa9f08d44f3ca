//! Storage nodes whose one device is served by three shards.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;

use serde_json::Value;

use crate::harness::{Cluster, holdfast, signal, temporary_directory, wait_for};
use crate::model::Model;
use crate::nbd::{self, WRITE};
use crate::rot::{dev, disk};
use crate::workload::{End, Workload, verify};

const BLOCKS: usize = 2048;
const NODE: &str = "node-0";
const VOLUMES: [&str; 3] = ["a", "b", "c"];

/// Waits until three disks of the node have this state, and returns them.
fn three(cluster: &Cluster, node: &str, state: &str) -> Vec<Value> {
    wait_for(&format!("three disks of {node} are {state}"), || {
        let mut disks = cluster.json(&["disk", "list", "--json"]).as_array().expect("disks").clone();
        disks.retain(|disk| disk["node"] == node && disk["state"] == state);
        Some(disks).filter(|disks| disks.len() == 3)
    })
}

pub fn start(options: &[&str]) -> Cluster {
    start_with_network_threads("0", options)
}

fn start_with_network_threads(count: &'static str, options: &[&str]) -> Cluster {
    let options = [&["--shards", "3"], options].concat();
    let cluster = Cluster::start_in(temporary_directory(), &options, &[("HOLDFAST_NETWORK_THREADS", count)]);
    cluster.nodes().iter().for_each(|node| drop(three(&cluster, node, "active")));
    cluster
}

fn create_volumes(cluster: &Cluster, replicas: &str) {
    for volume in VOLUMES {
        cluster.must(&["volume", "create", volume, "--size", "64Mi", "--replicas", replicas]);
    }
}

fn write(cluster: &Cluster, volume: &str) -> Workload {
    let workload =
        Workload::start(&cluster.attach(volume, volume, &[]), Model::new(BLOCKS), volume.as_bytes()[0].into());
    workload.wait_completed(100);
    workload
}

fn finish(cluster: &Cluster, volume: &str, workload: Workload) {
    workload.wait_completed(100);
    let mut outcome = workload.stop();
    assert_eq!(outcome.end, End::Stopped);
    verify(&cluster.nbd_socket(volume), &mut outcome.model);
}

#[test]
fn a_shard_that_fills_up_is_named_with_its_volumes() {
    const MIB: u32 = 1 << 20;
    let cluster = Cluster::start_with_disks("512MiB", &["--nodes", "1", "--shards", "2"], &[]);
    cluster.must(&["volume", "create", "large", "--size", "84Mi", "--replicas", "1"]);
    let (mut sender, mut receiver) = nbd::connect(&cluster.attach("large", "local", &[])).expect("the agent listens");
    for number in 0..84 {
        sender.send(WRITE, 0, number, number * u64::from(MIB), MIB, &vec![7; MIB as usize]).expect("the agent reads");
        assert_eq!(receiver.reply().expect("a reply").error, 0);
    }
    let disk = cluster.volume("large")["replicas"][0]["disk"].as_str().expect("text").to_owned();
    let explanation = wait_for("the shard is reported", || {
        let printed = String::from_utf8_lossy_owned(cluster.run(&["explain", "cluster"]).stdout);
        printed.contains("% full").then_some(printed)
    });
    assert!(explanation.contains(&format!("disk {disk:.8} of {NODE} is ")), "{explanation}");
    assert!(explanation.contains("its volumes are large"), "{explanation}");
}

#[test]
fn the_volumes_of_all_shards_survive_a_power_failure_and_an_erased_device() {
    let cluster = start(&["--device-fault", "lose-unflushed"]);
    for node in cluster.nodes() {
        assert!(!cluster.log(&node).contains("runs a version"), "{}", cluster.log(&node));
    }
    create_volumes(&cluster, "3");
    let former = three(&cluster, NODE, "active");
    assert!(former.iter().all(|disk| disk["placedBytes"] == 64 << 20), "each shard has one volume: {former:?}");
    let workloads = VOLUMES.map(|volume| write(&cluster, volume));
    let killed: Vec<(String, u32)> =
        cluster.nodes().into_iter().map(|node| (node.clone(), cluster.kill(&node))).collect();
    killed.iter().for_each(|(node, pid)| cluster.wait_restart(node, *pid));
    for (volume, workload) in VOLUMES.iter().zip(&workloads) {
        workload.wait_completed(100);
        cluster.nodes().iter().for_each(|node| cluster.wait_healthy(volume, node));
    }

    // The other parts still have their superblocks and their data.
    dev(&cluster, "stop", NODE);
    let file = OpenOptions::new().write(true).open(disk(&cluster, NODE)).expect("the disk is a file");
    file.write_all_at(&vec![0; 1 << 20], 0).expect("the first MiB is erased");
    dev(&cluster, "start", NODE);
    three(&cluster, NODE, "lost");
    let ids: BTreeSet<String> =
        former.iter().chain(&three(&cluster, NODE, "active")).map(|disk| disk["disk"].to_string()).collect();
    assert_eq!(ids.len(), 6);
    VOLUMES.iter().for_each(|volume| cluster.wait_healthy(volume, NODE));
    VOLUMES.iter().zip(workloads).for_each(|(volume, workload)| finish(&cluster, volume, workload));

    dev(&cluster, "stop", NODE);
    for (verb, expected, count) in [("describe", " of 3 of its device", 3), ("check", "consistent", 1)] {
        let output = holdfast().args(["disk", verb]).arg(disk(&cluster, NODE)).output().expect("holdfast runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout).matches(expected).count(), count, "{output:?}");
    }
}

#[test]
fn busy_shards_get_side_connections_again_after_a_node_was_stopped_and_killed() {
    let cluster = start_with_network_threads("2", &[]);
    create_volumes(&cluster, "3");
    let workloads = VOLUMES.map(|volume| write(&cluster, volume));
    let side_connections = |node: &str| cluster.log(node).matches("has a side connection").count();
    for node in cluster.nodes() {
        let pid = cluster.pid(&node);
        signal(pid, libc::SIGSTOP);
        workloads.iter().for_each(|workload| workload.wait_completed(300));
        let former_count = side_connections(&node);
        cluster.wait_restart(&node, cluster.kill(&node));
        VOLUMES.iter().for_each(|volume| cluster.wait_healthy(volume, &node));
        wait_for("a side connection opens", || (side_connections(&node) > former_count).then_some(()));
    }
    VOLUMES.iter().zip(workloads).for_each(|(volume, workload)| finish(&cluster, volume, workload));
    dev(&cluster, "stop", NODE);
    assert!(!cluster.log(NODE).contains("network thread"), "{}", cluster.log(NODE));
}

#[test]
fn a_device_keeps_its_shards_and_grows_at_its_end() {
    let mut cluster = start(&[]);
    create_volumes(&cluster, "3");
    let mut model = write(&cluster, "a").stop().model;
    let file = OpenOptions::new().write(true).open(disk(&cluster, NODE)).expect("the disk is a file");
    file.set_len(2 << 30).expect("the file grows");
    cluster.restart(&["--shards", "2"], None);
    wait_for("one disk has grown", || {
        let is_large = |disk: &&Value| disk["capacityBytes"].as_u64() > Some(1 << 30);
        (three(&cluster, NODE, "active").iter().filter(is_large).count() == 1).then_some(())
    });
    assert!(cluster.log(NODE).contains("another number of shards"));
    verify(&cluster.nbd_socket("a"), &mut model);
}

#[test]
fn a_flush_that_fails_in_one_shard_retires_the_whole_device() {
    let cluster = start(&[]);
    create_volumes(&cluster, "3");
    // Each shard counts its own flushes, and only one has a writer.
    let faults = ["--device-fault", "error on=flush after=1000"];
    let faulty = cluster.spawn_node(NODE, cluster.take_over_node(NODE), &faults);
    let workload = write(&cluster, "a");
    three(&cluster, NODE, "lost");
    finish(&cluster, "a", workload);
    drop(faulty);

    dev(&cluster, "start", NODE);
    let is_recorded = |file: &&str| cluster.dir().join(NODE).join(file).exists();
    let files = ["failed-disk.json", "failed-disk-1.json", "failed-disk-2.json"];
    wait_for("no shard of the device is opened", || files.iter().all(is_recorded).then_some(()));
}

#[test]
fn a_device_is_taken_out_with_all_its_shards_or_not_at_all() {
    let cluster = start(&["--nodes", "4"]);
    cluster.must(&["volume", "create", "everywhere", "--size", "16Mi", "--replicas", "4"]);
    // Two of them are empty, and the replica of the third could move there.
    let disks = wait_for("the node reports its device", || {
        Some(three(&cluster, NODE, "active")).filter(|disks| disks.iter().all(|disk| disk["path"].is_string()))
    });
    for disk in &disks {
        let refused = cluster.run(&["disk", "remove", disk["disk"].as_str().expect("an identifier")]);
        assert!(String::from_utf8_lossy(&refused.stderr).contains("everywhere"), "{refused:?}");
    }
    three(&cluster, NODE, "active");

    cluster.delete_volume("everywhere");
    create_volumes(&cluster, "3");
    let workloads = VOLUMES.map(|volume| write(&cluster, volume));
    let removed = cluster.json(&["disk", "remove", NODE, "--json"]);
    assert_eq!(removed["sameDevice"].as_array().map(Vec::len), Some(2), "{removed}");
    three(&cluster, NODE, "removed");
    VOLUMES.iter().zip(workloads).for_each(|(volume, workload)| finish(&cluster, volume, workload));
}
