//! A disk that loses data: reads still return the right data, and the node reports the corruption and repairs it from
//! the other replicas.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use holdfast_reasons::Reason;
use holdfast_testkit_random::Prng;
use serde_json::Value;

use crate::harness::{Cluster, holdfast, temporary_directory, wait_for};
use crate::nbd::{self, WRITE};
use crate::workload::read_all;

const MIB: usize = 1 << 20;
const BLOCK: usize = 4096;
const SLOT: usize = 64 << 10;
/// Bytes to write: more than one checkpoint interval, but less than two. So the first part is in its slots, and the
/// last part only in the log.
const WRITTEN: usize = 46 * MIB;
/// Size of one request. It is smaller than a slot, so that all data goes through the log.
const CHUNK: usize = 32 << 10;

fn content(block: usize) -> Vec<u8> {
    Prng::new(block as u64).bytes(BLOCK)
}

fn contents(blocks: std::ops::Range<usize>) -> Vec<u8> {
    blocks.flat_map(content).collect()
}

pub fn write_all(socket: &Path) {
    let (mut sender, mut receiver) = nbd::connect(socket).expect("the device accepts a connection");
    for offset in (0..WRITTEN).step_by(CHUNK) {
        let data = contents(offset / BLOCK..(offset + CHUNK) / BLOCK);
        sender.send(WRITE, 0, offset as u64, offset as u64, CHUNK as u32, &data).expect("the device accepts the write");
        assert_eq!(receiver.reply().expect("the device answers").error, 0);
    }
}

#[track_caller]
pub fn check_all(socket: &Path) {
    let read = read_all(socket, WRITTEN / BLOCK);
    for (block, data) in read.chunks(BLOCK).enumerate() {
        assert!(data == content(block), "block {block} has wrong data");
    }
}

pub fn disk(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.dir().join(node).join("disk")
}

/// Returns the range that `disk describe` prints on the line that starts with `word`.
fn region(description: &str, word: &str) -> (u64, u64) {
    let line = description.lines().find(|line| line.starts_with(word)).expect("the region is described");
    let range = line.split_once('[').and_then(|(_, rest)| rest.split_once(')')).expect("a range").0;
    let (start, end) = range.split_once(", ").expect("two ends");
    (start.parse().expect("a number"), end.parse().expect("a number"))
}

fn describe(disk: &Path) -> String {
    let output = holdfast().args(["disk", "describe"]).arg(disk).output().expect("holdfast runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Reads `chunks_start` and `chunks_end` from the superblock, because `disk describe` does not open a disk that a node
/// has open.
pub fn chunks(file: &File) -> (u64, u64) {
    let area = holdfast_testkit_cluster::chunk_area(file).expect("the superblock");
    (area.start, area.end)
}

/// Returns the offset on the disk of the slot that begins with this block's content.
fn find_slot(disk: &Path, block: usize) -> Option<u64> {
    let file = File::open(disk).expect("the disk is a file");
    let (start, end) = chunks(&file);
    let expected = content(block);
    let mut data = vec![0; BLOCK];
    (start..end.min(file.metadata().expect("a size").len()))
        .step_by(BLOCK)
        .find(|offset| file.read_exact_at(&mut data, *offset).is_ok() && data == expected)
}

pub fn garbage(disk: &Path, offset: u64) {
    let bytes = Prng::new(99).bytes(SLOT);
    let file = OpenOptions::new().write(true).open(disk).expect("the disk is a file");
    file.write_all_at(&bytes, offset).expect("the file is written");
    file.sync_all().expect("the file is synced");
}

/// The health of each disk of a node. A node that answers late is left out of a report.
pub fn health_of_disks(cluster: &Cluster, node: &str) -> Vec<Value> {
    wait_for("the node reports the health of its disks", || {
        let nodes = cluster.json(&["node", "list", "--json"]);
        let disks = nodes.as_array()?.iter().find(|entry| entry["name"] == node)?["disks"].as_array()?;
        disks.iter().map(|disk| Some(disk["health"].clone()).filter(Value::is_object)).collect()
    })
}

fn health(cluster: &Cluster, node: &str) -> Value {
    health_of_disks(cluster, node).remove(0)
}

pub fn dev(cluster: &Cluster, verb: &str, node: &str) {
    let output = holdfast().args(["dev", "node", verb, node, "--dir"]).arg(cluster.dir()).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn garbage_in_the_data_and_in_the_log_is_repaired_from_other_replicas() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let socket = cluster.attach("v", "local", &[]);
    write_all(&socket);

    // Overwrite data in the middle of the leader's replica while the leader runs. Reads go to the leader.
    let leader = cluster.leader("v");
    let file = disk(&cluster, &leader);
    let slot = 16 * MIB / SLOT;
    let offset = wait_for("the checkpoint", || find_slot(&file, slot * SLOT / BLOCK));
    garbage(&file, offset);
    check_all(&socket);
    let found =
        wait_for("the repair is reported", || Some(health(&cluster, &leader)).filter(|h| h["repairedBlocks"] == 16));
    assert!(found["corruptBlocks"].as_u64() >= Some(16), "{found}");
    let volume = cluster.volume_with_leader("v");
    let replica = volume["replicas"].as_array().expect("replicas").iter().find(|r| r["node"] == leader.as_str());
    let repair = &replica.expect("the leader's replica")["repair"];
    assert_eq!((&repair["corruptSlots"], &repair["repairedBlocks"]), (&1.into(), &16.into()), "{repair}");
    assert_eq!((&repair["lostSlots"], &repair["mismatches"]), (&0.into(), &0.into()), "{repair}");
    cluster.wait_explained(["volume", "v"], &["Repaired", "16 blocks repaired"]);
    cluster.wait_explained(["node", &leader], &["DiskCorrupt"]);
    // The repaired data is durable in another slot.
    wait_for("the repair is durable", || find_slot(&file, slot * SLOT / BLOCK).filter(|at| *at != offset));
    check_all(&socket);
    assert_eq!(health(&cluster, &leader)["repairedBlocks"], 16, "nothing was repaired again");

    // Overwrite the log of a stopped node, between its checkpoint and the last entry that it had reported as flushed.
    let node = cluster.follower("v");
    cluster.wait_healthy("v", &node);
    dev(&cluster, "stop", &node);
    let file = disk(&cluster, &node);
    let described = describe(&file);
    let (start, _) = region(&described, "WAL");
    let number = |text: &str, after: &str| -> u64 {
        let rest = text.split_once(after).expect("described").1.trim_start();
        rest.split(|c: char| !c.is_ascii_digit()).next().expect("a number").parse().expect("a number")
    };
    let segment = number(&described, "segments of");
    let last = described.lines().rfind(|line| line.trim_start().starts_with("generation")).expect("a generation");
    let (generation, bytes) = (number(last, "generation"), number(last.rsplit_once(',').expect("bytes").1, ""));
    let segments = (region(&described, "WAL").1 - start) / segment;
    assert!(bytes > 2 * MIB as u64, "{described}");
    garbage(&file, start + generation % segments * segment + (bytes - MIB as u64) / 4096 * 4096);

    // Without the other nodes, the damaged node must not become leader, whatever is left in its log. It must report why
    // it waits.
    let others: Vec<String> = cluster.nodes().into_iter().filter(|other| *other != node).collect();
    others.iter().for_each(|other| dev(&cluster, "stop", other));
    dev(&cluster, "start", &node);
    let advice =
        cluster.advice_for(Reason::LogDamaged, &format!("explain node {node}"), "start the nodes of the other");
    others.iter().for_each(|other| dev(&cluster, "start", other));
    cluster.wait_healthy("v", &node);
    let healed = |health: &Value| health["logFollowingGroups"] == 0 && health["logDamagedGroups"].as_u64() >= Some(1);
    wait_for("the log is repaired", || Some(health(&cluster, &node)).filter(healed));
    cluster.wait_explained(["node", &node], &["LogRepaired", "became complete"]);
    cluster.wait_remedied([advice]);
    check_all(&socket);
}

/// Returns the offsets of all batches in the log of a running node, in the order of their sequence numbers.
pub fn batches(disk: &Path) -> Vec<u64> {
    let file = File::open(disk).expect("the disk is a file");
    let mut fields = [0; 16];
    file.read_exact_at(&mut fields, 112).expect("the superblock");
    let [start, end] = [0, 8].map(|at| u64::from_le_bytes(fields[at..at + 8].try_into().expect("eight bytes")));
    let mut found = Vec::new();
    let mut header = [0; 48];
    for offset in (start..end).step_by(BLOCK) {
        file.read_exact_at(&mut header, offset).expect("the log is readable");
        if header.starts_with(b"HFBATCH1") {
            found.push((u64::from_le_bytes(header[40..].try_into().expect("eight bytes")), offset));
        }
    }
    found.sort_unstable();
    found.into_iter().map(|(_, offset)| offset).collect()
}

#[test]
fn garbage_in_the_log_of_a_running_node_is_replaced_from_memory() {
    let cluster = Cluster::start_in(temporary_directory(), &[], &[("HOLDFAST_SCRUB_EVERY", "1")]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let socket = cluster.attach("v", "local", &[]);
    write_all(&socket);
    let node = cluster.leader("v");
    let file = disk(&cluster, &node);
    let logged = batches(&file);
    garbage(&file, logged[logged.len() - 50]);
    let replaced = |health: &Value| {
        let count = |name: &str| health[name].as_u64().filter(|count| *count > 0);
        count("corruptLogSegments").is_some_and(|corrupt| count("replacedLogSegments") == Some(corrupt))
    };
    wait_for("the log is replaced", || Some(health(&cluster, &node)).filter(replaced));
    cluster.wait_explained(["node", &node], &["LogCorrupt"]);

    // The next start finds no damage.
    dev(&cluster, "stop", &node);
    let output = holdfast().args(["disk", "check"]).arg(&file).output().expect("holdfast runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    dev(&cluster, "start", &node);
    cluster.wait_healthy("v", &node);
    assert_eq!(health(&cluster, &node)["logDamagedGroups"], 0);
    check_all(&socket);
}
