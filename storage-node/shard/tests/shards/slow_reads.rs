//! The leader serves all reads, so a disk that reads much more slowly than the others does not lead for long.

use std::time::Duration;

use crate::host::Host;
use crate::world::{Cluster, node};

/// A volume whose blocks are read from the disks, and a host on the node of its leader.
fn written_volume() -> (Cluster, Host) {
    let mut cluster = Cluster::new();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.client.on_local(node(cluster.leader().unwrap()));
    host.write_bytes = 256 << 10;
    assert!(host.write_for(&mut cluster, 3) >= 16);
    cluster.pass(Duration::from_secs(15));
    (cluster, host)
}

fn slow_count(cluster: &Cluster) -> usize {
    cluster.shards.iter().map(|shard| shard.report().volumes[0].slow.len()).sum()
}

#[test]
fn a_leader_that_reads_slowly_hands_over_is_named_and_returns_when_it_is_well() {
    let (mut cluster, mut host) = written_volume();
    let slow = cluster.leader().unwrap();
    cluster.read_times[slow] = Duration::from_millis(300);
    host.read_for(&mut cluster, 15);
    let leader = cluster.leader().unwrap();
    let term = cluster.term();
    assert_ne!(leader, slow);
    host.read_for(&mut cluster, 20);
    assert_eq!(cluster.term(), term);
    assert_eq!(cluster.shards[leader].report().volumes[0].slow, [node(slow)]);

    cluster.read_times[slow] = Duration::ZERO;
    cluster.pass(Duration::from_secs(310));
    host.read_for(&mut cluster, 5);
    assert_eq!((cluster.leader(), slow_count(&cluster)), (Some(slow), 0));
}

#[test]
fn if_all_disks_read_slowly_the_leadership_comes_to_rest_and_none_is_named() {
    for read_ms in [300, 700] {
        let (mut cluster, mut host) = written_volume();
        cluster.read_times.fill(Duration::from_millis(read_ms));
        host.read_for(&mut cluster, 45);
        let term = cluster.term();
        assert!(host.read_for(&mut cluster, 30) * read_ms >= 18_000, "reads of {read_ms} ms");
        assert_eq!((cluster.term(), slow_count(&cluster)), (term, 0), "reads of {read_ms} ms");
    }
}

#[test]
fn the_latency_of_a_deep_queue_moves_no_leader() {
    let (mut cluster, mut host) = written_volume();
    let leader = cluster.leader().unwrap();
    let term = cluster.term();
    cluster.read_times[leader] = Duration::from_millis(300);
    host.depth = 32;
    host.read_for(&mut cluster, 20);
    assert_eq!(cluster.term(), term);
}

#[cfg(debug_assertions)]
#[test]
fn planted_reads_not_timed() {
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_shard::bugs::READS_NOT_TIMED,
        a_leader_that_reads_slowly_hands_over_is_named_and_returns_when_it_is_well,
    );
}
