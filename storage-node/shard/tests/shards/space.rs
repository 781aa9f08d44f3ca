//! Volumes that compete for the space of disks, of which some have more neighbours than others.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_metadata::command::{Command, SetOvercommit, SetVolumeReplicas};
use holdfast_storage_node_shard::{AdminReply, AdminRequest};
use holdfast_types::block::{Error, Operation};
use holdfast_types::id::VolumeId;
use holdfast_wire_protocol::PROTOCOL_VERSION;

use crate::host::Host;
use crate::replacing::{wait_for_catalogue, wait_until_nothing_is_replaced};
use crate::snapshots::{Writer, id, take};
use crate::world::{Cluster, SlowLink, VOLUME_BYTES, node};

const MIB: u64 = 1 << 20;
/// Of the 79 MiB that a disk has for data.
const LARGE_MIB: u64 = 56;
const SMALL_MIB: u64 = 4;
const WRITTEN_MIB: u64 = 40;
const SMALL: VolumeId = VolumeId::from_bytes([1; 16]).unwrap();
const LARGE: VolumeId = VolumeId::from_bytes([2; 16]).unwrap();

/// The large volume has the small one as a neighbour on all disks but that of the small one's leader.
fn start(small_replicas: u8) -> Cluster {
    let mut cluster = Cluster::without_volumes(&[PROTOCOL_VERSION; 3]);
    // The disks are registered with half of their size.
    cluster.change(Command::SetOvercommit(SetOvercommit { percent: 200 }));
    cluster.volume = SMALL;
    cluster.create_volume_with(small_replicas, "small", SMALL_MIB * MIB, None);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let followers = (0..3).filter(|number| Some(*number) != cluster.leader());
    cluster.preferred = followers.map(|number| format!("node-{number}")).collect();
    cluster.volume = LARGE;
    cluster.create_volume_with(2, "large", LARGE_MIB * MIB, None);
    cluster.pass(Duration::from_secs(3));
    cluster
}

fn keep_promises(cluster: &mut Cluster, repaired: &[VolumeId]) {
    for number in cluster.running() {
        let repaired_volumes: BTreeSet<VolumeId> = repaired.iter().copied().collect();
        cluster.ask(number, AdminRequest::KeepPromises { is_enabled: true, repaired_volumes });
    }
    cluster.pass(Duration::from_secs(1));
}

/// Writes the first MiBs of a volume, up to the first error.
fn write(cluster: &mut Cluster, volume: VolumeId, mebibytes: u64) -> Result<(), Error> {
    cluster.volume = volume;
    cluster.replies.clear();
    // Each call needs another instance.
    cluster.pass(Duration::from_millis(1));
    let instance = cluster.now.0.into();
    let mut writer = Writer::attach(cluster, instance);
    let data = bytes::Bytes::from(vec![7; MIB as usize]);
    (0..mebibytes).try_for_each(|at| writer.perform(cluster, Operation::Write { offset: at * MIB, data: data.clone() }))
}

/// Rewrites the small volume after each snapshot, until it is refused or has this many. Returns their number.
fn pile_up_snapshots(cluster: &mut Cluster, count_max: u8) -> u8 {
    for count in 0..count_max {
        if let Err(error) = write(cluster, SMALL, SMALL_MIB) {
            assert_eq!(error, Error::NoSpace);
            return count;
        }
        let request = take(cluster, count + 1, &count.to_string());
        if !matches!(cluster.ask(cluster.leader().unwrap(), request), AdminReply::SnapshotTaken { .. }) {
            return count;
        }
    }
    count_max
}

fn assert_that_a_deletion_lets_writes_continue(cluster: &mut Cluster) {
    for number in [1, 2] {
        cluster.ask_leader(AdminRequest::DeleteSnapshot { volume: SMALL, snapshot: id(number) });
    }
    cluster.pass(Duration::from_secs(2));
    assert_eq!(write(cluster, SMALL, SMALL_MIB), Ok(()));
}

fn disks_without_spare(cluster: &Cluster) -> usize {
    cluster.shards.iter().filter(|shard| shard.report().volumes.iter().any(|volume| volume.lacks_spare)).count()
}

fn fill_a_volume_beside_the_snapshots_of_another() {
    let mut cluster = start(3);
    keep_promises(&mut cluster, &[]);
    // Its own snapshot does not cost it its promise.
    let request = take(&cluster, 1, "empty");
    cluster.ask_leader(request);
    let count = pile_up_snapshots(&mut cluster, 10);
    assert_eq!(write(&mut cluster, LARGE, LARGE_MIB - 1), Ok(()));
    assert!(count >= 4, "{count} snapshots leave spare space unused");
    assert_eq!(disks_without_spare(&cluster), 2);

    cluster.ask_leader(AdminRequest::DeleteSnapshot { volume: LARGE, snapshot: id(1) });
    cluster.pass(Duration::from_secs(1));
    cluster.restart();
    keep_promises(&mut cluster, &[]);
    assert_eq!(write(&mut cluster, SMALL, SMALL_MIB), Err(Error::NoSpace));
    assert_eq!(write(&mut cluster, LARGE, LARGE_MIB), Ok(()));
    assert_that_a_deletion_lets_writes_continue(&mut cluster);
    assert_eq!(disks_without_spare(&cluster), 0);
}

#[test]
fn snapshots_leave_the_space_that_another_volume_is_promised() {
    fill_a_volume_beside_the_snapshots_of_another();
}

fn fill_the_disks_of_both_followers_with_snapshots() {
    let mut cluster = start(3);
    assert_eq!(write(&mut cluster, LARGE, LARGE_MIB), Ok(()));
    assert!((4..10).contains(&pile_up_snapshots(&mut cluster, 10)));
    assert_that_a_deletion_lets_writes_continue(&mut cluster);
}

#[test]
fn snapshots_are_deleted_while_only_the_disk_of_the_leader_has_space() {
    fill_the_disks_of_both_followers_with_snapshots();
}

#[test]
fn writes_on_full_disks_are_answered_after_a_neighbour_has_repeated_a_snapshot() {
    let mut cluster = start(3);
    assert_eq!(write(&mut cluster, LARGE, LARGE_MIB), Ok(()));
    for (volume, number) in [(LARGE, 1), (SMALL, 2), (SMALL, 3)] {
        cluster.volume = volume;
        let request = take(&cluster, number, "repeated");
        cluster.ask(cluster.leader().unwrap(), request);
        cluster.pass(Duration::from_secs(1));
    }
    let deadline = cluster.now + Duration::from_secs(5);
    assert_eq!(write(&mut cluster, LARGE, LARGE_MIB), Err(Error::NoSpace));
    assert!(cluster.now < deadline);
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_reservation_without_an_end_is_found() {
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_replica::bugs::UNUSED_RESERVATION_KEPT,
        writes_on_full_disks_are_answered_after_a_neighbour_has_repeated_a_snapshot,
    );
}

#[test]
fn a_deletion_passes_a_write_that_waits_because_one_follower_is_full_and_the_other_away() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let request = take(&cluster, 1, "first");
    cluster.ask_leader(request);
    let leader = cluster.leader().unwrap();
    let full = (leader + 1) % 3;
    cluster.shards[full].set_disk_full(true);
    cluster.stop((leader + 2) % 3);
    cluster.pass(Duration::from_secs(2));
    let write = writer.write(&cluster, 0, 1);
    cluster.step(leader, vec![write]);
    let answer = cluster.ask(leader, AdminRequest::DeleteSnapshot { volume: cluster.volume, snapshot: id(1) });
    assert!(!matches!(answer, AdminReply::Failed(_)), "{answer:?}");
    cluster.shards[full].set_disk_full(false);
    writer.wait(&mut cluster);
}

#[test]
fn writes_fail_if_only_a_voter_that_stays_away_could_have_space() {
    let mut cluster = start(3);
    assert_eq!(write(&mut cluster, LARGE, LARGE_MIB), Ok(()));
    // The other replica of the large volume keeps the reservation for an entry that it cannot apply.
    cluster.stop(cluster.leader().unwrap());
    assert!((4..10).contains(&pile_up_snapshots(&mut cluster, 10)));
    assert_that_a_deletion_lets_writes_continue(&mut cluster);
}

#[cfg(debug_assertions)]
#[test]
fn planted_writes_beyond_the_space_of_a_volume_are_found() {
    use holdfast_storage_node_shard::bugs::FULL_FOLLOWERS_BLOCK_LOG;
    use holdfast_storage_node_store::bugs::SNAPSHOTS_TAKE_PROMISED_SPACE;
    use holdfast_testkit_planted::must_find;

    must_find(SNAPSHOTS_TAKE_PROMISED_SPACE, fill_a_volume_beside_the_snapshots_of_another);
    must_find(FULL_FOLLOWERS_BLOCK_LOG, fill_the_disks_of_both_followers_with_snapshots);
}

/// Returns a host that writes to a volume whose followers have space for half of it, and whose leader has more.
fn start_with_nearly_full_followers(replicas: u8) -> (Cluster, Host) {
    let mut cluster = Cluster::without_volumes(&[PROTOCOL_VERSION; 3]);
    cluster.change(Command::SetOvercommit(SetOvercommit { percent: 1000 }));
    let volume = cluster.volume;
    cluster.create_volume_with(replicas, "written", WRITTEN_MIB * MIB, None);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    cluster.preferred = (0..3).filter(|number| *number != leader).map(|number| format!("node-{number}")).collect();
    cluster.volume = LARGE;
    cluster.create_volume_with(2, "large", LARGE_MIB * MIB, None);
    cluster.pass(Duration::from_secs(3));
    assert_eq!(write(&mut cluster, LARGE, LARGE_MIB), Ok(()));

    cluster.volume = volume;
    cluster.replies.clear();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.depth = 32;
    host.write_bytes = MIB as usize;
    host.written_bytes = WRITTEN_MIB * MIB;
    (cluster, host)
}

/// Heartbeats overtake the writes on the leader's link, so it proposes more than its followers have space for.
fn fill_the_followers_over_a_slow_link(replicas: u8) {
    let (mut cluster, mut host) = start_with_nearly_full_followers(replicas);
    let volume = cluster.volume;
    let leader = cluster.leader().unwrap();
    cluster.slow_link = Some(SlowLink { node: leader, delay: Duration::ZERO, per_kib: Duration::from_micros(50) });
    host.write_for(&mut cluster, 4);
    host.depth = 0;
    host.write_for(&mut cluster, 12);
    assert_eq!(host.client.status().outstanding, 0, "every write is done or refused");

    let mut writer = Writer::attach(&mut cluster, 1);
    let discard = Operation::Discard { offset: 0, length: WRITTEN_MIB * MIB };
    assert_eq!(writer.perform(&mut cluster, discard), Ok(()));
    cluster.pass(Duration::from_secs(5));
    assert_eq!(write(&mut cluster, volume, 4), Ok(()));
}

#[test]
fn a_discard_passes_writes_that_were_on_their_way_when_the_followers_filled_up() {
    [2, 3].into_iter().for_each(fill_the_followers_over_a_slow_link);
}

#[test]
fn slow_disks_with_little_space_cause_no_election() {
    let (mut cluster, mut host) = start_with_nearly_full_followers(3);
    host.depth = 16;
    host.written_bytes = 16 * MIB;
    host.write_for(&mut cluster, 1);
    cluster.flush_times.fill(Duration::from_secs(7));
    host.write_for(&mut cluster, 15);
    let term = cluster.term();
    assert!(host.write_for(&mut cluster, 60) > 0);
    assert_eq!(cluster.term(), term);
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_log_that_stays_blocked_is_found() {
    use holdfast_storage_node_shard::bugs::BLOCKED_LOG_STAYS;

    for replicas in [2, 3] {
        holdfast_testkit_planted::must_find(BLOCKED_LOG_STAYS, || fill_the_followers_over_a_slow_link(replicas));
    }
}

#[test]
fn a_new_replica_takes_promised_space_only_as_a_repair() {
    let mut cluster = start(1);
    assert_eq!(pile_up_snapshots(&mut cluster, 7), 7);
    cluster.pass(Duration::from_secs(1));
    // The log in memory is gone afterwards, so the new replica needs a rebuild.
    cluster.restart();
    keep_promises(&mut cluster, &[]);
    let first = node(cluster.leader().unwrap());
    let raise = SetVolumeReplicas { volume: SMALL, replicas: 2, expected_generation: None };
    cluster.change(Command::SetVolumeReplicas(raise));
    cluster.run_until("the copy waits", |cluster| disks_without_spare(cluster) == 1);
    cluster.pass(Duration::from_secs(20));
    let catalogue = wait_for_catalogue(&mut cluster, "any catalogue", |_| true);
    assert!(catalogue.volumes()[&SMALL].members.iter().all(|entry| entry.member.node == first));
    assert_eq!(write(&mut cluster, SMALL, 1), Ok(()), "the disk of a learner holds no write back");
    keep_promises(&mut cluster, &[SMALL]);
    assert_eq!(wait_until_nothing_is_replaced(&mut cluster).volumes()[&SMALL].members.len(), 2);
}

#[test]
fn short_writes_do_not_wait_for_heartbeats_on_disks_with_little_space() {
    let [with_little_space, with_much_space] = [400, 4000].map(|disk_mib| {
        let mut cluster = Cluster::with_disks_of(disk_mib * MIB, &[PROTOCOL_VERSION; 3]);
        cluster.create_volume("v", VOLUME_BYTES, None);
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        cluster.flush_times.fill(Duration::from_micros(500));
        let mut host = Host::attach(&cluster, &[0, 1, 2]);
        host.depth = 32;
        host.pause = Duration::from_micros(100);
        host.write_for(&mut cluster, 1)
    });
    assert!(10 * with_little_space > 8 * with_much_space, "{with_little_space} and {with_much_space} writes");
}
