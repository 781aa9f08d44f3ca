//! A disk that was set back to an older state: peers remember the later state, so it is noticed before it does harm.

use std::assert_matches;
use std::time::Duration;

use holdfast_storage_node_metadata::command::{Command, SetVolumeReplicas};
use holdfast_storage_node_shard::{AdminReply, AdminRequest, Event};
use holdfast_types::id::VolumeId;
use holdfast_types::log::LogIndex;
use holdfast_wire_protocol::session::{Reply, Request};

use crate::replacing::{cluster_of, create_ready_volume, holders, wait_for_catalogue};
use crate::snapshots::Writer;
use crate::world::{Cluster, VOLUME_BYTES, node};

/// The leader and the two other nodes.
fn roles(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.leader().unwrap();
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

fn is_current(cluster: &Cluster, number: usize) -> bool {
    let Some(leader) = cluster.leader() else { return false };
    let at = |number: usize| cluster.shards[number].report().volumes.first().map(|volume| volume.replica.flushed);
    let whole = cluster.shards[number].report().volumes.iter().all(|volume| volume.replica.may_vote);
    whole && at(number) >= at(leader) && at(number) > Some(LogIndex(0))
}

/// Only the stopped node `number` has the last write, of the value 3. Nobody leads without it, and with it the write is read.
fn check_that_the_volume_waits_for(number: usize, cluster: &mut Cluster, writer: Writer) {
    cluster.pass(Duration::from_secs(10));
    assert_eq!(cluster.leader(), None, "the leader lacks an acknowledged write");
    cluster.start(number);
    assert_eq!(writer.reattach(cluster, 2).read(cluster, 1), [3]);
}

fn is_set_back(cluster: &Cluster, number: usize) -> bool {
    cluster.shards[number].report().set_back.is_some()
}

/// `stopped`: the disk was copied while its node was stopped, so that its next life gets the boot epoch of the lost
/// one. Otherwise it was copied while in use.
fn a_disk_set_back_is_rebuilt(stopped: bool) {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    let [_, follower, _] = roles(&cluster);
    cluster.pass(Duration::from_secs(1));
    let copy = if stopped {
        cluster.stop(follower);
        let copy = cluster.disk(follower);
        cluster.start(follower);
        copy
    } else {
        cluster.disk(follower)
    };
    for fill in 2..6 {
        writer.write_and_wait(&mut cluster, 0, fill);
    }
    cluster.pass(Duration::from_secs(1));
    assert!((0..3).all(|number| !is_set_back(&cluster, number)), "no disk was set back");

    cluster.stop(follower);
    cluster.replace_disk(follower, copy);
    cluster.start(follower);
    cluster.run_until("the set-back is noticed", |cluster| is_set_back(cluster, follower));
    cluster.run_until("the replica is rebuilt", |cluster| is_current(cluster, follower));
    assert_eq!((0..3).filter(|number| is_set_back(&cluster, *number)).count(), 1);

    // The set-back is handled: at the next start neither the peers' memory of the lost life nor the node's own counts
    // again.
    cluster.pass(Duration::from_secs(1));
    cluster.restart();
    cluster.pass(Duration::from_secs(1));
    assert!((0..3).all(|number| cluster.shards[number].report().log_damage.groups == 0), "all replicas are trusted");
    assert_eq!(writer.reattach(&mut cluster, 2).read(&mut cluster, 1), [5]);
}

#[test]
fn a_stopped_nodes_disk_that_is_set_back_is_noticed_and_rebuilt() {
    a_disk_set_back_is_rebuilt(true);
}

#[test]
fn a_copy_of_a_disk_in_use_is_noticed_and_rebuilt() {
    a_disk_set_back_is_rebuilt(false);
}

/// The only other replica with the last write is stopped. Without it, the disk that was set back and the third one must
/// not form a quorum.
fn an_acknowledged_write_survives() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    let [leader, follower, third] = roles(&cluster);
    let copy = cluster.disk(follower);
    writer.write_and_wait(&mut cluster, 0, 2);
    // By then, peers have written to their disks what they remember.
    cluster.pass(Duration::from_secs(11));
    cluster.stop(third);
    writer.write_and_wait(&mut cluster, 0, 3);

    cluster.stop(leader);
    cluster.stop(follower);
    cluster.replace_disk(follower, copy);
    cluster.start(follower);
    cluster.start(third);
    check_that_the_volume_waits_for(leader, &mut cluster, writer);
    cluster.run_until("the replica is rebuilt", |cluster| is_current(cluster, follower));
}

#[test]
fn a_disk_set_back_completes_no_quorum() {
    an_acknowledged_write_survives();
}

/// The third replica has been away since before the copy, so only another shard of the device notices the set-back.
#[test]
fn a_set_back_that_another_shard_of_the_device_notices_completes_no_quorum() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    let [leader, follower, third] = roles(&cluster);
    cluster.stop(third);
    let copy = cluster.disk(follower);
    writer.write_and_wait(&mut cluster, 0, 3);

    cluster.stop(leader);
    cluster.stop(follower);
    cluster.replace_disk(follower, copy);
    cluster.start(follower);
    cluster.step(follower, vec![Event::DeviceSetBack]);
    cluster.start(third);
    check_that_the_volume_waits_for(leader, &mut cluster, writer);
    cluster.run_until("the replica is rebuilt", |cluster| is_current(cluster, follower));
}

/// The notes of the disk still have an earlier set-back, and one of its replicas has not been healed since.
#[test]
fn an_earlier_set_back_hides_none_that_another_shard_notices() {
    let mut cluster = cluster_of(4);
    let unhealed = create_ready_volume(&mut cluster, 1, 2);
    let healed = create_ready_volume(&mut cluster, 2, 3);
    let holder = |is_shared: bool| {
        let (of_unhealed, of_healed) = (holders(&cluster, unhealed), holders(&cluster, healed));
        (0..4).find(|number| of_unhealed.contains(&node(*number)) && of_healed.contains(&node(*number)) == is_shared)
    };
    let (shared, away) = (holder(true).unwrap(), holder(false).unwrap());
    let distrusted = |cluster: &Cluster| cluster.shards[shared].report().log_damage.following;
    let mut writer = Writer::attach(&mut cluster, 1);
    let copy = cluster.disk(shared);
    writer.write_and_wait(&mut cluster, 0, 1);
    cluster.pass(Duration::from_secs(1));
    cluster.stop(away);
    cluster.stop(shared);
    cluster.replace_disk(shared, copy);
    cluster.start(shared);
    cluster.run_until("the set-back is noticed", |cluster| is_set_back(cluster, shared));
    cluster.run_until("one replica is healed", |cluster| !distrusted(cluster).contains(&healed));
    cluster.pass(Duration::from_secs(1));

    cluster.stop(shared);
    cluster.start(shared);
    assert!(distrusted(&cluster).contains(&unhealed) && !distrusted(&cluster).contains(&healed));
    cluster.step(shared, vec![Event::DeviceSetBack]);
    assert!(distrusted(&cluster).contains(&healed));
}

/// A volume with two replicas and a first write. Returns the nodes of its leader and its follower, and the third node.
fn volume_with_two_replicas() -> (Cluster, Writer, [usize; 3]) {
    let mut cluster = cluster_of(3);
    let group = create_ready_volume(&mut cluster, 1, 2);
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    let mut nodes = roles(&cluster);
    nodes[1..].sort_by_key(|number| !holders(&cluster, group).contains(&node(*number)));
    (cluster, writer, nodes)
}

/// The disk is set back to a time when the volume had no quorum without it. By now, it has.
fn a_write_survives_a_set_back_to_two_voters() {
    let (mut cluster, mut writer, [first, second, added]) = volume_with_two_replicas();
    let (copy, volume) = (cluster.disk(first), cluster.volume);
    cluster.change(Command::SetVolumeReplicas(SetVolumeReplicas { volume, replicas: 3, expected_generation: None }));
    wait_for_catalogue(&mut cluster, "three replicas", |catalogue| {
        catalogue.placement(volume).is_some_and(|now| now.members.len() == 3 && now.replacement.is_none())
    });
    writer.write_and_wait(&mut cluster, 0, 2);
    cluster.pass(Duration::from_secs(11));
    cluster.stop(second);
    writer.write_and_wait(&mut cluster, 0, 3);

    cluster.stop(added);
    cluster.stop(first);
    cluster.replace_disk(first, copy);
    cluster.start(first);
    cluster.start(second);
    check_that_the_volume_waits_for(added, &mut cluster, writer);
    cluster.run_until("the replica is rebuilt", |cluster| is_current(cluster, first));
}

#[test]
fn a_disk_set_back_to_a_time_with_two_voters_completes_no_quorum() {
    a_write_survives_a_set_back_to_two_voters();
}

#[test]
fn a_volume_with_two_replicas_continues_from_the_one_that_was_not_set_back() {
    // After forty sessions, the log no longer has the first writes.
    for (set_back, sessions) in [(0, 1), (1, 1), (0, 40)] {
        let (mut cluster, mut writer, nodes) = volume_with_two_replicas();
        let (set_back, copy) = (nodes[set_back], cluster.disk(nodes[set_back]));
        for session in 0..sessions {
            writer = writer.reattach(&mut cluster, 10 + session);
            let writes = (0..256).map(|block| writer.write(&cluster, block, 2)).collect();
            cluster.step(cluster.leader().unwrap(), writes);
            writer.wait(&mut cluster);
        }
        cluster.pass(Duration::from_secs(1));
        cluster.stop(set_back);
        cluster.replace_disk(set_back, copy);
        cluster.start(set_back);
        cluster.run_until("the set-back is noticed", |cluster| is_set_back(cluster, set_back));
        cluster.run_until("the replica is rebuilt", |cluster| is_current(cluster, set_back));
        assert_eq!(writer.reattach(&mut cluster, 2).read(&mut cluster, 1), [2]);
    }
}

/// Runs are deterministic, so each call returns an equal cluster.
fn cluster_at_the_snapshot() -> (Cluster, Writer) {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    cluster.pass(Duration::from_secs(1));
    (cluster, writer)
}

/// Like `an_acknowledged_write_survives`, but the snapshot of the host includes its memory.
fn a_write_survives_a_restore_with_memory() {
    let (mut snapshot, _) = cluster_at_the_snapshot();
    let (mut cluster, mut writer) = cluster_at_the_snapshot();
    let [leader, follower, third] = roles(&cluster);
    writer.write_and_wait(&mut cluster, 0, 2);
    cluster.pass(Duration::from_secs(11));
    cluster.stop(third);
    writer.write_and_wait(&mut cluster, 0, 3);

    cluster.stop(leader);
    cluster.replace_disk(follower, snapshot.disk(follower));
    std::mem::swap(&mut cluster.shards[follower], &mut snapshot.shards[follower]);
    cluster.step(follower, vec![Event::PeerClosed(node(leader)), Event::PeerClosed(node(third))]);
    cluster.start(third);
    check_that_the_volume_waits_for(leader, &mut cluster, writer);
    cluster.run_until("the replica is rebuilt", |cluster| is_current(cluster, follower));
}

#[test]
fn a_host_that_is_restored_with_its_memory_completes_no_quorum() {
    a_write_survives_a_restore_with_memory();
}

/// The clock continues from the snapshot too, so the lease holds, and the client comes before any other node.
fn a_restored_leader_refuses_a_client_that_has_seen_more() {
    let (mut snapshot, _) = cluster_at_the_snapshot();
    let (mut cluster, mut writer) = cluster_at_the_snapshot();
    writer.write_and_wait(&mut cluster, 0, 2);
    let Some((_, Reply::Io { seen: latest, .. })) = cluster.replies.pop() else { panic!("the answer to the write") };
    let mut read = writer.start_read(&snapshot, 1);
    if let Event::Client { request: Request::Io { seen, .. }, .. } = &mut read {
        *seen = latest;
    }
    snapshot.replies.clear();
    snapshot.step(snapshot.leader().unwrap(), vec![read]);
    assert_matches!(snapshot.replies[..], [(_, Reply::NotLeader { .. })], "{:?}", snapshot.replies);
}

#[test]
fn a_leader_that_is_restored_with_its_memory_serves_no_old_data() {
    a_restored_leader_refuses_a_client_that_has_seen_more();
}

#[cfg(debug_assertions)]
#[test]
fn planted_trust_in_what_was_set_back_is_found() {
    use holdfast_storage_node_shard::bugs;
    use holdfast_testkit_planted::must_find;

    must_find(bugs::LEADER_BEHIND_CLIENT_SERVES, a_restored_leader_refuses_a_client_that_has_seen_more);
    must_find(bugs::SET_BACK_DISK_TRUSTED, an_acknowledged_write_survives);
    must_find(bugs::OUTDATED_QUORUM_TRUSTED, a_write_survives_a_set_back_to_two_voters);
    must_find(bugs::RESTORED_MEMORY_TRUSTED, a_write_survives_a_restore_with_memory);
}

#[test]
fn after_a_power_failure_of_all_nodes_no_disk_is_doubted_and_two_of_three_continue() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    for fill in 1..4 {
        writer.write_and_wait(&mut cluster, 0, fill);
        // More starts than reported lives, without any writes.
        (0..2).for_each(|_| cluster.restart());
        writer = writer.reattach(&mut cluster, 10 + u128::from(fill));
    }
    for away in 0..3 {
        (0..3).for_each(|number| cluster.stop(number));
        (0..3).filter(|number| *number != away).for_each(|number| cluster.start(number));
        cluster.run_until("two of three lead", |cluster| cluster.leader().is_some());
        writer = writer.reattach(&mut cluster, 20 + away as u128);
        assert_eq!(writer.read(&mut cluster, 1), [3]);
        cluster.start(away);
    }
    cluster.pass(Duration::from_secs(1));
    assert!((0..3).all(|number| !is_set_back(&cluster, number)));
}

/// The node reports replicas that its disk should have and lacks as lost, and the metadata plane has them created
/// again.
#[test]
fn a_replica_that_was_created_in_the_lost_time_is_reported_lost() {
    let mut cluster = Cluster::new();
    let [_, follower, _] = roles(&cluster);
    let copy = cluster.disk(follower);
    let first = std::mem::replace(&mut cluster.volume, VolumeId::from_bytes([43; 16]).unwrap());
    cluster.create_volume("w", VOLUME_BYTES, None);
    let second = std::mem::replace(&mut cluster.volume, first);
    cluster.pass(Duration::from_secs(2));
    cluster.stop(follower);
    cluster.replace_disk(follower, copy);
    cluster.start(follower);
    cluster.pass(Duration::from_secs(5));
    let AdminReply::Usage { lost, .. } = cluster.ask(follower, AdminRequest::Usage) else {
        panic!("a reply with the usage")
    };
    assert_eq!(lost.iter().map(|(group, _)| group.volume).collect::<Vec<_>>(), [second]);
}
