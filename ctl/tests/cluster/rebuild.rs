//! A node that was down for longer than its peers keep the log is rebuilt from the parts that differ.

use holdfast_reasons::Reason;

use crate::harness::{Cluster, wait_for};
use crate::model::Model;
use crate::rot::dev;
use crate::workload::{End, Outcome, Workload, verify};

/// 32 MiB of the volume are used.
const BLOCKS: usize = 8192;
/// Bytes written in each of five parts. Together they exceed the log that a volume keeps, by more than the size between
/// two checkpoints.
const PART_BYTES: u64 = 32 << 20;
const BYTES_PER_SECOND: u64 = 200 << 20;

#[test]
fn a_node_that_missed_more_than_the_log_is_rebuilt_and_can_lead() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "256Mi"]);
    let socket = cluster.attach("v", "local", &[]);
    let workload = Workload::start_at(BYTES_PER_SECOND, &socket, Model::new(BLOCKS), 7);
    workload.wait_written(8 << 20);
    let away = cluster.follower("v");
    let arguments = cluster.take_over_node(&away);
    for _ in 0..5 {
        workload.wait_written(PART_BYTES);
    }
    let Outcome { model, end, .. } = workload.stop();
    assert_eq!(end, End::Stopped);
    // On a slow disk, the rebuild lasts long enough to be seen.
    let slow_node = cluster.spawn_node(&away, arguments, &["--device-fault", "slow ms=2000 on=write after=30"]);
    let advice = cluster.advice_for(Reason::ReplicaRebuilding, "explain volume v", "wait");
    drop(slow_node);
    // The replica is rebuilt while the volume is written.
    let workload = Workload::start(&socket, model, 8);
    dev(&cluster, "start", &away);
    cluster.wait_healthy("v", &away);
    let rebuild = wait_for("the rebuild is reported as done", || {
        let volume = cluster.volume("v");
        let replica = volume["replicas"].as_array()?.iter().find(|replica| replica["node"] == away.as_str())?.clone();
        Some(replica["rebuild"].clone()).filter(|rebuild| rebuild["phase"] == "done")
    });
    let copied = rebuild["bytesCopied"].as_u64().expect("a number");
    println!("rebuilt with {copied} bytes copied, {} slots compared", rebuild["slotsCompared"]);
    assert!(copied > 0, "the log alone cannot have been sufficient: {rebuild}");
    let Outcome { model, end, .. } = workload.stop();
    assert_eq!(end, End::Stopped);
    cluster.wait_remedied([advice]);

    // The rebuilt replica is complete: while the third one is behind and the second is down, only it can lead.
    let mut others = cluster.nodes().into_iter().filter(|name| *name != away);
    let second = others.next().expect("three nodes");
    let third = others.next().expect("three nodes");
    dev(&cluster, "stop", &third);
    let workload = Workload::start(&socket, model, 9);
    workload.wait_completed(200);
    let Outcome { mut model, end, .. } = workload.stop();
    assert_eq!(end, End::Stopped);
    dev(&cluster, "stop", &second);
    dev(&cluster, "start", &third);
    wait_for("the metadata plane works", || cluster.run(&["volume", "list"]).status.success().then_some(()));
    wait_for("the rebuilt replica leads", || Some(cluster.leader("v")).filter(|next| *next == away));
    verify(&socket, &mut model);
    dev(&cluster, "start", &second);
    cluster.wait_healthy("v", &second);
    cluster.wait_healthy("v", &third);
}
