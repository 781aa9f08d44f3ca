//! Reverts that are refused, or cut off by a lack of space.

use std::process::Output;

use holdfast_reasons::Reason;
use holdfast_wire_api::v1;

use super::{BLOCK_BYTES, request, start};
use crate::harness::{Cluster, wait_for};
use crate::hosts::Api;
use crate::nbd::{TRIM, WRITE};
use crate::refusals::refused;
use crate::salvage::run;
use crate::workload::read_all;

const MIB: usize = 1 << 20;

fn attempt(cluster: &Cluster, command: &str) -> Output {
    cluster.run(&Vec::from_iter(command.split(' ')))
}

#[track_caller]
fn advice_for(reason: Reason, output: &Output, step: &str) {
    refused(output, &format!("({reason})"));
    refused(output, step);
}

#[test]
fn a_revert_writes_only_the_slots_that_differ_without_the_key_and_can_be_undone() {
    let cluster = &start(&[]);
    let key = cluster.dir().join("key").display().to_string();
    cluster.must(&["backup", "key", "new", "--output", &key]);
    cluster.must(&["volume", "create", "v", "--size", "4Mi", "--encrypt", "--wrapping-key", &key]);
    let attach = || cluster.attach("v", "local", &["--wrapping-key", &key]);
    let socket = attach();
    assert_eq!(request(&socket, WRITE, 0, MIB - BLOCK_BYTES, &vec![1; MIB - BLOCK_BYTES]), 0);
    run(cluster, "snapshot create v good");
    advice_for(Reason::Attached, &attempt(cluster, "volume revert v good"), "detach it");
    run(cluster, "detach v");
    run(cluster, "volume resize v --size 5Mi");
    let socket = attach();
    let read = || read_all(&socket, 5 * MIB / BLOCK_BYTES);
    let good = read();
    for offset in [MIB - BLOCK_BYTES, 2 * MIB, 4 * MIB] {
        assert_eq!(request(&socket, WRITE, offset, BLOCK_BYTES, &[2; BLOCK_BYTES]), 0);
    }
    assert_eq!(request(&socket, TRIM, 0, 64 << 10, &[]), 0);
    let bad = read();
    run(cluster, "detach v");

    let reverted = cluster.json(&["volume", "revert", "v", "good", "--json"]);
    let undo = reverted["undoSnapshot"].as_str().expect("a name");
    run(cluster, "snapshot create v after");
    assert_eq!(cluster.json(&["snapshot", "diff", "v", undo, "after", "--json"])["changedBytes"], 4 * (64 << 10));
    attach();
    assert!(read() == good, "the volume differs from the snapshot");
    run(cluster, "detach v");
    cluster.must(&["volume", "revert", "v", undo]);
    attach();
    assert!(read() == bad, "the revert was not undone");
}

#[test]
fn a_revert_that_fills_the_disk_keeps_users_away_until_it_is_cancelled_or_completed() {
    const MEBIBYTES: usize = 24;
    let cluster = &start(&["--nodes", "1"]);
    run(cluster, "cluster set --overcommit 1000");
    run(cluster, &format!("volume create v --size {MEBIBYTES}Mi --replicas 1"));
    let socket = cluster.attach("v", "local", &[]);
    let fill = |byte| {
        (0..MEBIBYTES).for_each(|place| assert_eq!(request(&socket, WRITE, place * MIB, MIB, &vec![byte; MIB]), 0))
    };
    let assert_content = |expected| {
        let content = read_all(&cluster.attach("v", "local", &[]), MEBIBYTES * MIB / BLOCK_BYTES);
        assert!(content.iter().all(|byte| *byte == expected), "the volume has other data than {expected}");
        run(cluster, "detach v");
    };
    fill(1);
    run(cluster, "snapshot create v good");
    fill(2);
    run(cluster, "detach v");
    run(cluster, "volume create filler --size 512Mi --replicas 1");
    let filler = cluster.attach("filler", "filler", &[]);
    let mut offset = 0;
    wait_for("the disk stays full", || {
        while request(&filler, WRITE, offset, MIB, &vec![7; MIB]) == 0 {
            offset += MIB;
        }
        cluster.must(&["explain", "cluster"]).contains("DiskFull").then_some(())
    });
    assert_eq!(request(&filler, TRIM, 0, 10 * MIB, &[]), 0);

    advice_for(Reason::RevertFailed, &attempt(cluster, "volume revert v good"), "holdfast volume revert v --cancel");
    // This attempt repeats the request for its snapshot, whose reservation must not make the writes wait.
    let printed = String::from_utf8_lossy_owned(attempt(cluster, "volume revert v good").stderr);
    assert!(printed.contains("no space left") || printed.contains("are full"), "{printed}");
    for command in
        ["attach v --nbd-socket s --take-over", "snapshot create v torn", "snapshot delete v good", "volume fence v"]
    {
        refused(&attempt(cluster, command), "is being reverted");
    }
    let api = Api::new(cluster);
    let take_over = v1::AttachVolumeRequest {
        volume_id: api.volume("v").volume_id,
        holder: "host".into(),
        take_over: true,
        ..Default::default()
    };
    let refusal = api.call_node(0, async |mut node| node.attach_volume(take_over).await).expect_err("it is held");
    assert!(refusal.message().contains("revert/"), "{refusal}");
    cluster.wait_explained(["volume", "v"], &["Reverting", "the snapshot good"]);
    // Even a write that replaces data needs free space until the next checkpoint.
    assert_eq!(request(&filler, TRIM, 10 * MIB, 4 * MIB, &[]), 0);
    run(cluster, "volume revert v --cancel");
    assert_content(2);

    advice_for(Reason::RevertFailed, &attempt(cluster, "volume revert v good"), "run this command again");
    run(cluster, "detach filler --agent filler");
    cluster.delete_volume("filler");
    wait_for("the revert has space", || attempt(cluster, "volume revert v good").status.success().then_some(()));
    assert_content(1);
}
