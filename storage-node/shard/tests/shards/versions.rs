//! Nodes of two versions in one cluster, as during an upgrade.

use std::assert_matches;
use std::time::Duration;

use holdfast_storage_node_metadata::Outcome;
use holdfast_storage_node_metadata::command::{Command, SetOvercommit};
use holdfast_storage_node_replica::replica::RestoreError;
use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest, ShardError};

use crate::snapshots::{Writer, agree, take};
use crate::world::{Cluster, node};

#[test]
fn entries_that_an_older_node_cannot_read_wait_for_its_upgrade() {
    let mut cluster = Cluster::of([2, 2, 1]);
    let mut writer = Writer::attach(&mut cluster, 1);
    let leader = cluster.leader().unwrap();
    let request = take(&cluster, 1, "early");
    let refused = cluster.ask(leader, request);
    let AdminReply::Failed(AdminError::Outdated { node: outdated }) = refused else { panic!("{refused:?}") };
    assert_eq!(outdated, node(2));
    let promise = AdminRequest::Change(Command::SetOvercommit(SetOvercommit { percent: 200 }));
    let answers: Vec<AdminReply> = (0..3).map(|number| cluster.ask(number, promise.clone())).collect();
    let outdated = |answer: &AdminReply| matches!(answer, AdminReply::Failed(AdminError::Outdated { node: outdated }) if *outdated == node(2));
    assert!(answers.iter().any(outdated), "{answers:?}");
    let write = writer.write(&cluster, 0, 7);
    cluster.step(leader, vec![write]);
    writer.wait(&mut cluster);

    cluster.versions[2] = 2;
    cluster.restart();
    let request = take(&cluster, 2, "late");
    let taken = cluster.ask(cluster.leader().unwrap(), request);
    assert_matches!(taken, AdminReply::SnapshotTaken { .. });
    let promised = cluster.ask_leader(promise);
    assert_matches!(promised, AdminReply::Changed(Outcome::Applied));
    cluster.run_until("the snapshot everywhere", |cluster| agree(cluster, 1));
    assert!(cluster.shards.iter().all(|shard| shard.report().volumes[0].replica.stopped.is_none()));

    // A downgrade is not possible: such a node does not start, and reports why.
    cluster.versions[0] = 1;
    let Err(ShardError::Restore(RestoreError::Newer(newer))) = cluster.open(0) else { panic!("it starts") };
    assert_eq!((newer.version, newer.reads), (2, 1));
    assert!(newer.to_string().ends_with("upgrade it"), "{newer}");
}

#[test]
fn a_node_that_has_not_connected_is_not_called_outdated() {
    // The groups still use the entries of version 1 when all nodes are upgraded.
    let mut cluster = Cluster::of([2, 2, 1]);
    (0..3).for_each(|number| cluster.stop(number));
    cluster.versions[2] = 2;
    (0..2).for_each(|number| cluster.start(number));
    cluster.pass(Duration::from_secs(10));
    let is_version_unknown = |answer: &AdminReply| matches!(answer, AdminReply::Failed(error) if *error == AdminError::VersionUnknown { node: node(2) });
    let change = AdminRequest::Change(Command::SetOvercommit(SetOvercommit { percent: 200 }));
    for request in [change.clone(), take(&cluster, 1, "early")] {
        let answers: Vec<AdminReply> = (0..2).map(|number| cluster.ask(number, request.clone())).collect();
        assert!(answers.iter().any(is_version_unknown), "{answers:?}");
    }

    cluster.start(2);
    let answer = cluster.ask_leader(change);
    assert_matches!(answer, AdminReply::Changed(Outcome::Applied));
}
