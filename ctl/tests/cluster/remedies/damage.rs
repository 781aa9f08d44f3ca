//! Damage that the other replicas cannot repair at once.

use std::thread;

use holdfast_reasons::Reason;
use holdfast_wire_api::v1;

use super::{BLOCK_BYTES, Volume, advice_for, assert_neither_waits_nor_replaces, request, start};
use crate::harness::{Cluster, wait_for};
use crate::hosts::Api;
use crate::nbd::{EIO, READ};
use crate::rot::{dev, health_of_disks};
use crate::salvage::run;

#[test]
fn lost_blocks_are_written_again_and_their_snapshot_is_taken_anew() {
    let cluster = Cluster::start_with_disks("256MiB", &["--nodes", "1"], &[("HOLDFAST_SCRUB_EVERY", "1")]);
    let mut volume = Volume::create(&cluster, "v", 1);
    run(&cluster, "snapshot create v old");
    cluster.spoil("node-0", &volume.content[..32]);
    assert_eq!(request(&volume.socket, READ, 0, BLOCK_BYTES, &[]), EIO);
    // A scrub must not forget a slot that is still lost.
    let scrubs = || health_of_disks(&cluster, "node-0")[0]["scrubPasses"].as_u64().expect("a number");
    let scrubs_before = scrubs();
    wait_for("the disk is scrubbed twice", || (scrubs() >= scrubs_before + 2).then_some(()));
    assert!(cluster.volume_with_leader("v")["replicas"][0]["repair"]["lostSlots"] == 1);
    let advice = cluster.advice_for(Reason::BlocksLost, "explain volume v", "write them again");
    assert!(cluster.must(&["explain", "cluster"]).contains("BlocksLost: volume v: "));
    volume.write(7);
    cluster.wait_remedied([advice]);
    volume.assert_content();

    run(&cluster, "snapshot create v later");
    let advice = cluster.advice_for(Reason::SnapshotBlocksLost, "explain volume v", "delete the snapshots");
    for command in ["delete v old", "delete v later", "create v new"] {
        run(&cluster, &format!("snapshot {command}"));
    }
    cluster.wait_remedied([advice]);
    run(&cluster, "volume create copy --from-snapshot v@new --replicas 1");
    volume.assert_content_at(&cluster.attach("copy", "local", &[]));
}

#[test]
fn blocks_that_only_a_stopped_node_has_return_with_it() {
    let cluster = start(&[]);
    let volume = Volume::create(&cluster, "v", 3);
    cluster.wait_volume("v", "all replicas have the data", |volume| {
        (1..3).all(|index| volume["replicas"][index]["flushed"] == volume["replicas"][0]["flushed"])
    });
    dev(&cluster, "stop", "node-2");
    run(&cluster, "snapshot create v checkpoint");
    for node in ["node-0", "node-1"] {
        cluster.spoil(node, &volume.content[..32]);
    }
    let socket = volume.socket.clone();
    let reader = thread::spawn(move || request(&socket, READ, 0, BLOCK_BYTES, &[]));
    let advice = [cluster.advice_for(Reason::Repairing, "explain volume v", "start the nodes")];
    let api = Api::new(&cluster);
    let snapshot_id = wait_for("the leader names the snapshot", || api.volume("v").snapshots.pop()).snapshot_id;
    let read_snapshot = |node: usize| {
        let request =
            v1::ReadSnapshotRequest { snapshot_id: snapshot_id.clone(), offset: 0, length: BLOCK_BYTES as u32 };
        api.call_node(node, async |mut node| node.read_snapshot(request).await)
    };
    advice_for(Reason::SnapshotDamaged, || read_snapshot(0), "ask a storage node with another replica");
    dev(&cluster, "start", "node-2");
    assert!(wait_for("the other replica answers", || read_snapshot(2).ok()).data == volume.content[..BLOCK_BYTES]);
    assert_eq!(reader.join().expect("the read ends"), 0);
    cluster.wait_remedied(advice);
    volume.assert_content();
}

#[test]
fn a_damaged_replica_is_waited_for_only_if_the_others_are_a_quorum() {
    const SNAPSHOT: &str = "name-in-the-checkpoint";
    let cluster = start(&[]);
    let volume = Volume::create(&cluster, "v", 2);
    run(&cluster, &format!("snapshot create v {SNAPSHOT}"));
    let node = cluster.leader("v");
    dev(&cluster, "stop", &node);
    cluster.spoil(&node, SNAPSHOT.as_bytes());
    dev(&cluster, "start", &node);
    let damage = cluster.advice_for(Reason::ReplicaDamaged, "explain cluster", "are no quorum");
    assert_neither_waits_nor_replaces(&damage);
    let quorum = cluster.advice_for(Reason::QuorumLost, damage.command("explain"), "copy a survivor");
    let salvage = quorum.command("volume salvage").replace("NEW", "saved");
    run(&cluster, &salvage);
    run(&cluster, &format!("{salvage} --replace"));
    cluster.wait_remedied([damage, quorum]);
    volume.assert_content_at(&cluster.attach("v", "local", &[]));
}
