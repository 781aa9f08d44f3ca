//! Flushes that stay slow: groups keep or find their leaders, and write as fast as the disks allow.

use std::time::Duration;

use holdfast_types::id::GroupId;
use holdfast_wire_protocol::PROTOCOL_VERSION;
use holdfast_wire_protocol::peer::{DISK_REPORT_VERSION, PeerMessage};

use crate::host::Host;
use crate::snapshots::Writer;
use crate::world::{CLUSTER, Cluster, node};

const FLUSH_TIMES: [Duration; 3] = [Duration::from_millis(550), Duration::from_secs(2), Duration::from_secs(5)];
/// The vote of the candidate, those of the others and the first entry, each behind another flush; and the timeouts.
const ELECTION_FLUSHES: u32 = 8;

/// A cluster with a host that writes one block after the other.
struct Scene {
    cluster: Cluster,
    host: Host,
    first_leader: usize,
    flush: Duration,
}

impl Scene {
    /// `slow`: the nodes whose flushes take this long from now on, counted from the leader.
    fn new(flush: Duration, slow: &[usize]) -> Scene {
        let mut cluster = Cluster::new();
        let mut host = Host::attach(&cluster, &[0, 1, 2]);
        host.write_for(&mut cluster, 1);
        host.pause = Duration::from_millis(1);
        let first_leader = cluster.leader().unwrap();
        for number in slow {
            cluster.flush_times[(first_leader + number) % 3] = flush;
        }
        Scene { cluster, host, first_leader, flush }
    }

    /// Returns the share of the possible writes.
    fn write_for(&mut self, flushes: u32) -> f64 {
        let seconds = (self.flush * flushes).as_secs() + 1;
        self.host.write_for(&mut self.cluster, seconds) as f64 * self.flush.as_secs_f64() / seconds as f64
    }

    #[track_caller]
    fn assert_works(&mut self) {
        let flush = self.flush;
        assert!(self.cluster.leader().is_some(), "no leader with flushes of {flush:?}");
        let term = self.cluster.term();
        let share = self.write_for(40);
        assert!(share >= 0.6, "{share} of the possible writes with flushes of {flush:?}");
        assert_eq!(self.cluster.term(), term, "an election with flushes of {flush:?}");
        let leads_catalogue = |number: usize| self.cluster.shards[number].leads(GroupId::metadata(CLUSTER));
        assert!(self.cluster.running().into_iter().any(leads_catalogue));
    }
}

#[test]
fn the_leader_stays_when_all_disks_become_slow() {
    for flush in FLUSH_TIMES {
        let mut scene = Scene::new(flush, &[0, 1, 2]);
        scene.host.client.on_local(node((scene.first_leader + 1) % 3));
        scene.assert_works();
    }
}

#[test]
fn the_only_fast_disk_leads_a_slow_majority() {
    for flush in FLUSH_TIMES {
        for slow in [[0, 1], [1, 2]] {
            let mut scene = Scene::new(flush, &slow);
            scene.write_for(ELECTION_FLUSHES);
            scene.assert_works();
            assert!(scene.cluster.flush_times[scene.cluster.leader().unwrap()].is_zero());
        }
    }
}

#[test]
fn slow_disks_replace_a_killed_leader() {
    for flush in FLUSH_TIMES {
        for slow in [&[0, 1, 2][..], &[1, 2], &[1]] {
            let mut scene = Scene::new(flush, slow);
            scene.host.write_for(&mut scene.cluster, 1);
            scene.host.stop(&mut scene.cluster, scene.first_leader);
            scene.write_for(ELECTION_FLUSHES);
            scene.assert_works();
        }
    }
}

#[test]
fn nodes_that_start_on_slow_disks_elect_leaders() {
    for flush in FLUSH_TIMES {
        let mut scene = Scene::new(flush, &[0, 1, 2]);
        (0..3).for_each(|number| scene.host.stop(&mut scene.cluster, number));
        (0..3).for_each(|number| scene.host.start(&mut scene.cluster, number));
        scene.write_for(ELECTION_FLUSHES);
        scene.assert_works();
    }
}

#[test]
fn a_client_keeps_a_leader_that_flushes_seconds_after_its_followers() {
    let mut scene = Scene::new(Duration::from_secs(5), &[1, 2]);
    scene.cluster.flush_times[scene.first_leader] = Duration::from_secs(6);
    scene.assert_works();
}

#[test]
fn one_slow_disk_among_fast_ones_loses_its_leadership_within_its_first_flush() {
    let mut scene = Scene::new(Duration::from_secs(2), &[0]);
    scene.host.write_for(&mut scene.cluster, 1);
    assert!(scene.cluster.leader().is_some_and(|leader| leader != scene.first_leader));
}

#[test]
fn a_disk_that_hangs_among_slow_ones_loses_its_leadership() {
    let mut scene = Scene::new(Duration::from_secs(2), &[0, 1, 2]);
    scene.write_for(3);
    scene.cluster.hanging = Some(scene.first_leader);
    scene.write_for(4 + ELECTION_FLUSHES);
    assert_ne!(scene.cluster.leader(), Some(scene.first_leader));
    scene.assert_works();
}

#[test]
fn a_node_that_died_before_the_election_is_no_follower() {
    let mut scene = Scene::new(Duration::from_millis(700), &[1]);
    scene.host.stop(&mut scene.cluster, scene.first_leader);
    scene.write_for(ELECTION_FLUSHES);
    for _ in 0..15 {
        assert!(scene.host.write_for(&mut scene.cluster, 2) > 0);
    }
    let report = scene.cluster.shards[scene.cluster.leader().unwrap()].report();
    assert_eq!(report.volumes[0].replica.peers.iter().filter(|(.., reachable)| *reachable).count(), 1);
}

#[test]
fn a_replica_is_rebuilt_on_slow_disks() {
    let mut scene = Scene::new(Duration::from_secs(5), &[]);
    let behind = (scene.first_leader + 1) % 3;
    scene.host.stop(&mut scene.cluster, behind);
    // More than the log keeps.
    scene.host.pause = Duration::from_millis(50);
    scene.host.write_bytes = 1 << 20;
    scene.host.write_for(&mut scene.cluster, 8);
    scene.host.write_bytes = 4096;
    scene.cluster.flush_times.fill(scene.flush);
    scene.host.start(&mut scene.cluster, behind);
    scene.write_for(30);
    let rebuilds = scene.cluster.shards[behind].rebuild_counters();
    assert!(rebuilds.installed > 0 && rebuilds.given_up == 0, "{rebuilds:?}");
}

#[test]
fn nodes_of_earlier_versions_get_no_times_of_disks() {
    let mut cluster = Cluster::of([PROTOCOL_VERSION, DISK_REPORT_VERSION - 1, DISK_REPORT_VERSION - 1]);
    cluster.on_the_way = Box::new(|message| {
        assert!(!matches!(message, PeerMessage::Heartbeat { disk: Some(_), .. }));
        Some(message)
    });
    assert!(Host::attach(&cluster, &[0, 1, 2]).write_for(&mut cluster, 1) > 0);
}

#[cfg(debug_assertions)]
#[test]
fn planted_limits_that_ignore_slow_disks_are_found() {
    use holdfast_storage_node_consensus::bugs as consensus;
    use holdfast_storage_node_replica::bugs as replica;
    use holdfast_storage_node_shard::bugs as shard;
    use holdfast_testkit_planted::must_find;

    must_find(shard::STALL_IS_ABSOLUTE, the_leader_stays_when_all_disks_become_slow);
    must_find(consensus::ELECTION_IGNORES_DISKS, slow_disks_replace_a_killed_leader);
    must_find(consensus::SUSPECTED_PEER_REACHABLE, a_node_that_died_before_the_election_is_no_follower);
    must_find(shard::SLOW_LEADER_SILENT, a_client_keeps_a_leader_that_flushes_seconds_after_its_followers);
    must_find(replica::REBUILD_IGNORES_DISK, a_replica_is_rebuilt_on_slow_disks);
}

#[test]
fn disks_that_are_equally_slow_report_it_until_a_flush_is_fast() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let slow = Duration::from_secs(2);
    for (flush_time, writes, expected) in [(slow, 2, None), (slow, 6, Some(slow)), (Duration::ZERO, 2, None)] {
        cluster.flush_times.fill(flush_time);
        (0..writes).for_each(|block| writer.write_and_wait(&mut cluster, block, 1));
        assert_eq!(cluster.shards[cluster.leader().unwrap()].report().slow_flush, expected);
    }
}
