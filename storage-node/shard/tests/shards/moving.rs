//! Moves that are cancelled or disturbed at any moment.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_metadata::Command;
use holdfast_storage_node_metadata::balance::Move;
use holdfast_storage_node_metadata::command::NewReplica;
use holdfast_storage_node_metadata::spec::Goal;
use holdfast_types::id::{GroupId, ReplicaId};

use crate::pairs::{plan_loss, run_turns};
use crate::replacing::{cluster_of, create_ready_volume, holders, wait_for_catalogue, wait_until_nothing_is_replaced};
use crate::snapshots::Writer;
use crate::world::{Cluster, SlowLink, node};

const NEW_REPLICA: ReplicaId = ReplicaId::from_bytes([150; 16]).unwrap();

/// A volume with data on the first nodes of four.
fn written_volume(replicas: u8) -> (Cluster, Writer) {
    let mut cluster = cluster_of(4);
    let catalogue = wait_for_catalogue(&mut cluster, "any catalogue", |_| true);
    cluster.preferred = (0..replicas).map(|number| catalogue.node_label(node(number.into()))).collect();
    create_ready_volume(&mut cluster, 1, replicas);
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 7);
    (cluster, writer)
}

fn move_from_first_to_last_node(cluster: &mut Cluster) {
    let catalogue = wait_for_catalogue(cluster, "any catalogue", |_| true);
    let volume = cluster.volume;
    let replica = catalogue.placement(volume).unwrap().members.iter().find(|it| it.node == node(0)).unwrap().replica;
    let [from, to] = [0, 3].map(|number| cluster.shards[number].superblock().disk);
    cluster
        .change(Move { volume, replica, from, to, goal: Goal::Requested, bytes: 0 }.command(&catalogue, NEW_REPLICA));
}

/// Returns whether the move has taken place all the same.
fn cancel_after(replicas: u8, turns: u64) -> bool {
    let (mut cluster, writer) = written_volume(replicas);
    let volume = cluster.volume;
    move_from_first_to_last_node(&mut cluster);
    run_turns(&mut cluster, turns);
    cluster.change(Command::CancelMove(NewReplica { volume, replica: NEW_REPLICA }));
    let members = wait_until_nothing_is_replaced(&mut cluster).placement(volume).unwrap().members;
    cluster.pass(Duration::from_secs(2));
    assert_eq!(writer.reattach(&mut cluster, 2).read(&mut cluster, 1), [7], "after {turns} turns");
    let report = cluster.shards[cluster.leader().unwrap()].report();
    let in_group: BTreeSet<ReplicaId> = report.volumes[0].replica.members.iter().map(|it| it.replica).collect();
    assert_eq!(in_group, members.iter().map(|member| member.replica).collect(), "after {turns} turns");
    assert_eq!(holders(&cluster, GroupId::first(volume)), members.iter().map(|member| member.node).collect());
    in_group.contains(&NEW_REPLICA)
}

#[test]
fn a_cancellation_at_any_moment_leaves_the_group_with_the_members_of_the_catalogue() {
    for replicas in 1..=3 {
        let too_late = (1..2000).step_by(7).filter(|turns| cancel_after(replicas, *turns));
        let too_late: Vec<u64> = too_late.take(8).collect();
        assert!(too_late.len() == 8 && too_late[0] > 1, "both ends must occur: {too_late:?}");
    }
}

/// The rebuild of the new replica may be what fills the link.
#[test]
fn a_leader_without_a_lease_removes_the_new_replica_of_a_cancelled_move() {
    let (mut cluster, _) = written_volume(2);
    let volume = cluster.volume;
    let has_new_replica = |cluster: &Cluster| {
        let members = cluster.shards[1].report().volumes[0].replica.members.clone();
        members.iter().any(|member| member.replica == NEW_REPLICA)
    };
    move_from_first_to_last_node(&mut cluster);
    cluster.one_message_per_turn = true;
    cluster.run_until("the new replica is a learner", has_new_replica);
    cluster.one_message_per_turn = false;
    cluster.cut_off = Some(3);
    cluster.slow_link = Some(SlowLink { node: 1, delay: Duration::from_millis(180), per_kib: Duration::ZERO });
    cluster.pass(Duration::from_secs(10));
    assert!(has_new_replica(&cluster));
    cluster.change(Command::CancelMove(NewReplica { volume, replica: NEW_REPLICA }));
    cluster.pass(Duration::from_secs(10));
    assert!(!has_new_replica(&cluster));
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_burial_before_the_confirmation_is_found() {
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_metadata::bugs::BURIED_BEFORE_CONFIRMATION,
        a_cancellation_at_any_moment_leaves_the_group_with_the_members_of_the_catalogue,
    );
}

#[test]
fn a_move_does_not_keep_one_of_two_replicas_from_going_on_alone() {
    for lost in [0, 1] {
        let (mut cluster, writer) = written_volume(2);
        cluster.stop(3);
        move_from_first_to_last_node(&mut cluster);
        cluster.stop(lost);
        cluster.start(3);
        cluster.pass(Duration::from_secs(3));
        for command in plan_loss(&mut cluster, lost).unwrap() {
            cluster.change(command);
        }
        wait_until_nothing_is_replaced(&mut cluster);
        assert_eq!(writer.reattach(&mut cluster, 2).read(&mut cluster, 1), [7]);
    }
}
