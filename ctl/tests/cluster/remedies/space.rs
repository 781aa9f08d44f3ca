//! Disks that fill up.

use std::fs::File;
use std::path::Path;

use holdfast_reasons::Reason;
use holdfast_testkit_cluster::Advice;

use super::{Volume, request, start};
use crate::harness::{Cluster, wait_for};
use crate::nbd::{TRIM, WRITE};
use crate::refusals::refused;
use crate::rot::{dev, disk};
use crate::salvage::run;

const MIB: usize = 1 << 20;
const ENOSPC: u32 = 28;

/// Writes new data from `offset` on until the disk is full. Returns the advice, which has this step.
fn fill(cluster: &Cluster, socket: &Path, offset: &mut usize, step: &str) -> [Advice; 2] {
    wait_for("the disk stays full", || {
        loop {
            match request(socket, WRITE, *offset, MIB, &vec![7; MIB]) {
                0 => *offset += MIB,
                ENOSPC => break,
                error => panic!("the write failed with error {error}"),
            }
        }
        cluster.must(&["explain", "cluster"]).contains("DiskFull").then_some(())
    });
    [
        cluster.advice_for(Reason::DiskFull, "explain cluster", step),
        cluster.advice_for(Reason::NoSpace, "explain volume v", step),
    ]
}

#[test]
fn each_step_that_is_advised_for_a_full_disk_lets_writes_continue() {
    let cluster = start(&["--nodes", "1"]);
    run(&cluster, "cluster set --overcommit 1000");
    let mut volume = Volume::create(&cluster, "v", 1);
    run(&cluster, "volume create filler --size 512Mi --replicas 1");
    let filler = cluster.attach("filler", "local", &[]);
    let trim = |offset, length| assert_eq!(request(&filler, TRIM, offset, length, &[]), 0);
    let mut offset = 0;
    let mut assert_remedied = |advice, seed| {
        cluster.wait_remedied(advice);
        volume.assert_content();
        volume.write(seed);
    };

    let advice = fill(&cluster, &filler, &mut offset, "fstrim");
    trim(0, 8 * MIB);
    assert_remedied(advice, 7);

    let warning = cluster.advice_for(Reason::DiskFilling, "explain cluster", "grow the disk");
    run(&cluster, "snapshot create filler old");
    trim(8 * MIB, 8 * MIB);
    let advice = fill(&cluster, &filler, &mut offset, "delete snapshots");
    run(&cluster, "snapshot delete filler old");
    assert_remedied(advice, 8);

    let advice = fill(&cluster, &filler, &mut offset, "grow the disk and restart its storage node");
    let file = File::options().write(true).open(disk(&cluster, "node-0")).expect("the disk is a file");
    file.set_len(512 << 20).expect("the file grows");
    dev(&cluster, "stop", "node-0");
    dev(&cluster, "start", "node-0");
    assert_remedied(advice, 9);
    cluster.wait_remedied([warning]);
    assert_eq!(request(&filler, WRITE, offset, MIB, &vec![7; MIB]), 0);
}

#[test]
fn snapshots_stop_their_own_volume_at_the_space_that_is_promised_to_another() {
    let cluster = start(&["--nodes", "1"]);
    let placeable = || cluster.json(&["node", "list", "--json"])[0]["disks"][0]["placeableBytes"].as_u64();
    let promised_mib = placeable().expect("a number") as usize / MIB - 24;
    run(&cluster, &format!("volume create promised --size {promised_mib}Mi --replicas 1"));
    run(&cluster, "volume create v --size 4Mi --replicas 1");
    let [promised, greedy] = ["promised", "v"].map(|name| cluster.attach(name, name, &[]));
    let write = |socket: &Path, count| (0..count).all(|at| request(socket, WRITE, at * MIB, MIB, &vec![7; MIB]) == 0);
    let mut snapshots = 0;
    let mut pile_up = |step| {
        while write(&greedy, 4) {
            snapshots += 1;
            assert!(snapshots < 20, "the writes must be refused");
            cluster.run(&["snapshot", "create", "v", &format!("s{snapshots}")]);
        }
        cluster.advice_for(Reason::NoSpace, "explain volume v", step)
    };

    let advice = pile_up("delete snapshots of v");
    let warning = cluster.advice_for(Reason::DiskFilling, "explain cluster", "delete snapshots");
    wait_for("the space of the snapshots is not offered", || placeable().filter(|bytes| *bytes < 8 * MIB as u64));
    refused(&cluster.run(&["volume", "create", "late", "--size", "8Mi", "--replicas", "1"]), "(NoPlacement)");
    run(&cluster, "snapshot delete v s1");
    run(&cluster, "snapshot delete v s2");
    cluster.wait_remedied([advice, warning]);

    let advice = pile_up("give up the promises");
    assert!(write(&promised, promised_mib));
    assert_eq!(request(&promised, TRIM, 0, 32 * MIB, &[]), 0);
    run(&cluster, advice.command("cluster set"));
    assert!(write(&greedy, 4));
    cluster.wait_remedied([advice]);
}

#[test]
fn overcommit_applies_on_all_nodes_when_the_command_returns() {
    let cluster = start(&["--nodes", "3"]);
    let placeable = cluster.json(&["node", "list", "--json"])[0]["disks"][0]["placeableBytes"].as_u64();
    let promised_mib = placeable.expect("a number") as usize / MIB - 12;
    run(&cluster, &format!("volume create promised --size {promised_mib}Mi"));
    run(&cluster, "volume create v --size 4Mi");
    let socket = cluster.attach("v", "v", &[]);
    run(&cluster, "cluster set --overcommit 101");
    for snapshot in 0..6 {
        for at in 0..4 {
            assert_eq!(request(&socket, WRITE, at * MIB, MIB, &vec![7; MIB]), 0, "after {snapshot} snapshots");
        }
        run(&cluster, &format!("snapshot create v s{snapshot}"));
    }
}

#[test]
fn a_disk_file_grows_to_a_size_that_its_file_system_has_space_for() {
    let cluster = start(&["--nodes", "1"]);
    let volume = Volume::create(&cluster, "v", 1);
    let node = &cluster.nodes()[0];
    let arguments = cluster.take_over_node(node);
    let process = cluster.spawn_node(node, arguments.clone(), &["--grow-disk-to", "4000Ti"]);
    let advice = cluster.advice_for(Reason::DiskCannotGrow, "explain cluster", "free or expand the storage below it");
    let create = || cluster.run(&["volume", "create", "large", "--size", "256Mi", "--replicas", "1"]);
    refused(&create(), "NoPlacement");
    drop(process);
    let _process = cluster.spawn_node(node, arguments, &["--grow-disk-to", "512Mi"]);
    cluster.wait_remedied([advice]);
    wait_for("the disk takes a volume of its former size", || create().status.success().then_some(()));
    volume.assert_content();
}
