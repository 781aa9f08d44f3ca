//! Disks that are exchanged, missing, stalled or set back.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Output};

use holdfast_reasons::Reason;
use holdfast_wire_api::v1;

use super::{Volume, advice_for, assert_neither_waits_nor_replaces, start};
use crate::harness::{Cluster, wait_for};
use crate::hosts::Api;
use crate::model::Model;
use crate::rot::{dev, disk};
use crate::salvage::run;
use crate::workload::{Workload, verify};

/// The start of a node needs some flushes.
const HANG: [&str; 2] = ["--device-fault", "hang on=flush after=30"];

#[test]
fn a_node_with_an_empty_or_foreign_disk_gets_its_own_back() {
    let cluster = start(&[]);
    let volume = Volume::create(&cluster, "v", 1);
    let node = cluster.leader("v");
    let path = disk(&cluster, &node);
    let own_disk = cluster.dir().join("own");
    // An initial member has no option to join a cluster.
    let arguments = cluster.take_over_node(&node);
    fs::rename(&path, &own_disk).expect("the disk is taken away");
    let process = cluster.spawn_node(&node, arguments.clone(), &[]);
    let empty_disk = cluster.advice_for(Reason::NotJoined, "explain cluster", "give it back");
    drop(process);
    let file = File::options().write(true).open(&path).expect("the node has created a file");
    file.write_all_at(&[7; 4096], 0).expect("the file is written");
    let process = cluster.spawn_node(&node, arguments, &[]);
    let foreign_disk = cluster.advice_for(Reason::ForeignDisk, "explain cluster", "give it back");
    drop(process);
    fs::rename(&own_disk, &path).expect("the disk is given back");
    dev(&cluster, "start", &node);
    cluster.wait_remedied([empty_disk, foreign_disk]);
    volume.assert_content();
}

#[test]
fn a_missing_disk_is_attached_again() {
    let cluster = start(&["--disks", "2,1"]);
    wait_for("all disks are registered", || {
        (cluster.must(&["disk", "list"]).matches("active").count() == 4).then_some(())
    });
    // Each of the two disks gets one.
    let volumes = ["a", "b"].map(|name| Volume::create(&cluster, name, 3));
    let mut arguments = cluster.take_over_node("node-0");
    let last_device = arguments.iter().rposition(|word| word == "--device").expect("the node has two devices");
    arguments.drain(last_device..last_device + 2);
    let process = cluster.spawn_node("node-0", arguments, &[]);
    let advice = cluster.advice_for(Reason::DiskMissing, "explain node node-0", "attach it again");
    drop(process);
    dev(&cluster, "start", "node-0");
    cluster.wait_remedied([advice]);
    dev(&cluster, "stop", "node-1");
    volumes.iter().for_each(Volume::assert_content);
}

#[test]
fn a_stalled_disk_is_kept_while_a_quorum_needs_it_and_replaced_otherwise() {
    let cluster = start(&[]);
    let single = Volume::create(&cluster, "single", 1);
    let node = cluster.leader("single");
    run(&cluster, "volume create v --size 4Mi");
    let socket = cluster.attach("v", "local", &[]);
    let workload = Workload::start_with(128 << 10, 1, &socket, Model::new(256), 1);

    let process = cluster.spawn_node(&node, cluster.take_over_node(&node), &HANG);
    let advice = [
        cluster.advice_for(Reason::DiskStalled, "explain cluster", "without its node for volume single"),
        cluster.advice_for(Reason::DiskStalled, "explain volume single", "restart the storage node"),
    ];
    advice.iter().for_each(assert_neither_waits_nor_replaces);
    drop(process);
    dev(&cluster, "start", &node);
    cluster.wait_remedied(advice);
    single.assert_content();

    let node = cluster.nodes().into_iter().find(|other| *other != node).expect("three nodes");
    let process = cluster.spawn_node(&node, cluster.take_over_node(&node), &HANG);
    let replacement = cluster.advice_for(Reason::DiskStalled, "explain cluster", "stop the node");
    drop(process);
    run(&cluster, replacement.command("disk replace"));
    let new_disk = cluster.advice_for(Reason::DiskFailed, "explain cluster", "give the node a new disk");
    fs::remove_file(disk(&cluster, &node)).expect("the disk is replaced");
    dev(&cluster, "start", &node);
    cluster.wait_remedied([replacement, new_disk]);
    verify(&socket, &mut workload.stop().model);
}

#[test]
fn a_disk_that_was_set_back_catches_up_when_the_other_nodes_run() {
    let cluster = start(&[]);
    let mut volume = Volume::create(&cluster, "v", 3);
    let path = disk(&cluster, "node-1");
    let old_copy = cluster.dir().join("old");
    dev(&cluster, "stop", "node-1");
    assert!(Command::new("cp").arg("--sparse=always").args([&path, &old_copy]).status().expect("cp runs").success());
    dev(&cluster, "stop", "node-2");
    // Each write needs the node, so that the other one learns how far its disk is.
    for seed in [7, 8] {
        dev(&cluster, "start", "node-1");
        volume.write(seed);
        dev(&cluster, "stop", "node-1");
    }
    fs::rename(&old_copy, &path).expect("the disk is set back");
    dev(&cluster, "start", "node-1");
    let advice = [
        cluster.advice_for(Reason::DiskSetBack, "explain cluster", "start the nodes of the other replicas"),
        cluster.advice_for(Reason::NoMetadataLeader, "explain cluster", "start the nodes that are not running"),
    ];
    dev(&cluster, "start", "node-2");
    cluster.wait_remedied(advice);
    dev(&cluster, "stop", "node-0");
    volume.assert_content();
}

/// Each change of the catalogue flushes the disks of the metadata plane.
fn change_catalogue_until(cluster: &Cluster, what: &str, is_reached: impl Fn(&Output) -> bool) {
    let mut percent = 100;
    wait_for(what, || {
        percent += 1;
        is_reached(&cluster.run(&["cluster", "set", "--overcommit", &percent.to_string()])).then_some(())
    });
}

#[test]
fn a_request_without_an_answer_leads_to_the_stalled_disk() {
    let cluster = start(&["--nodes", "1"]);
    let volume = Volume::create(&cluster, "v", 1);
    let process = cluster.spawn_node("node-0", cluster.take_over_node("node-0"), &HANG);
    change_catalogue_until(&cluster, "the disk hangs", |output| {
        String::from_utf8_lossy(&output.stderr).contains("NoAnswer")
    });
    let advice = [
        cluster.advice_for(Reason::NoAnswer, "cluster set --overcommit 1000", "holdfast explain cluster"),
        cluster.advice_for(Reason::DiskStalled, "explain cluster", "restart the storage node"),
    ];
    drop(process);
    dev(&cluster, "start", "node-0");
    cluster.wait_remedied(advice);
    volume.assert_content();
}

#[test]
fn a_disk_is_revived_once_its_node_can_record_the_request() {
    let cluster = start(&["--nodes", "1"]);
    let volume = Volume::create(&cluster, "v", 1);
    let directory = cluster.dir().join("node-0");
    let fault = ["--device-fault", "error on=flush after=30"];
    let process = cluster.spawn_node("node-0", cluster.take_over_node("node-0"), &fault);
    change_catalogue_until(&cluster, "the disk fails", |_| directory.join("failed-disk.json").exists());
    drop(process);
    dev(&cluster, "start", "node-0");
    let failure = cluster.advice_for(Reason::DiskFailed, "explain cluster", "disk revive");
    // Permissions would not stop root.
    let obstacle = directory.join("revive-disk-0.new");
    fs::create_dir(&obstacle).expect("a directory takes the place of the file");
    let api = Api::new(&cluster);
    let request = v1::ReviveDiskRequest { disk_id: failure.command("disk revive").replace("disk revive ", "") };
    let revive = || api.call_node(0, async |mut node| node.revive_disk(request.clone()).await);
    advice_for(Reason::Refused, revive, "the directory of the storage node must be writable");
    // The node must restart although this client stays connected, and answers only during a call.
    fs::remove_dir(obstacle).expect("the directory is empty");
    run(&cluster, failure.command("disk revive"));
    cluster.wait_remedied([failure]);
    volume.assert_content();
}
