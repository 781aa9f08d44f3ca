//! Links that are slow and alive: the node behind one does not lead for long, and is named. A link that is only full
//! moves no leader, and carries nothing twice.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use holdfast_wire_protocol::peer::PeerMessage;

use crate::host::Host;
use crate::world::{Cluster, SlowLink, node};

fn slow_link_of_the_leader(depth: u64, delay_ms: u64, per_kib: Duration) {
    let mut cluster = Cluster::new();
    let slow = cluster.leader().unwrap();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.client.on_local(node(slow));
    host.write_for(&mut cluster, 1);
    host.depth = depth;
    cluster.slow_link = Some(SlowLink { node: slow, delay: Duration::from_millis(delay_ms), per_kib });
    host.write_for(&mut cluster, 18);
    let (leader, term) = (cluster.leader().unwrap(), cluster.term());
    assert_ne!(leader, slow);
    host.write_for(&mut cluster, 12);
    assert_eq!(cluster.shards[leader].report().volumes[0].slow, [node(slow)]);
    assert_eq!(cluster.term(), term, "the leadership has not returned to the client's host");
}

#[test]
fn a_leader_whose_link_has_a_long_delay_hands_over_and_is_named() {
    for delay_ms in [30, 90] {
        slow_link_of_the_leader(1, delay_ms, Duration::ZERO);
    }
}

/// The delay is beyond any lease, and begins while the leader is idle, so it is taken for congestion before it deposes anybody.
#[test]
fn a_leader_that_gets_only_late_answers_serves_and_is_replaced() {
    let mut cluster = Cluster::new();
    let slow = cluster.leader().unwrap();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.write_for(&mut cluster, 1);
    cluster.pass(Duration::from_secs(2));
    cluster.slow_link = Some(SlowLink { node: slow, delay: Duration::from_millis(180), per_kib: Duration::ZERO });
    cluster.pass(Duration::from_secs(5));
    assert!(host.write_for(&mut cluster, 2) > 0);
    host.write_for(&mut cluster, 18);
    assert_ne!(cluster.leader().unwrap(), slow);
}

/// The link of the leader is late for two seconds, and then prompt for two, as a full link is between losses.
fn write_through_a_delay(cluster: &mut Cluster, host: &mut Host) {
    let node = cluster.leader().unwrap();
    cluster.slow_link = Some(SlowLink { node, delay: Duration::from_millis(160), per_kib: Duration::ZERO });
    assert!(host.write_for(cluster, 2) > 1);
    cluster.slow_link = None;
    host.write_for(cluster, 2);
}

/// The answers renew no lease, and the heartbeats still come too often for a suspicion.
#[test]
fn a_leader_stays_from_the_first_late_answer_on() {
    let mut cluster = Cluster::new();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.write_for(&mut cluster, 1);
    let term = cluster.term();
    write_through_a_delay(&mut cluster, &mut host);
    assert_eq!(cluster.term(), term);
}

#[test]
fn congestion_outlasts_prompt_answers_and_ends_after_ten_seconds() {
    let mut cluster = Cluster::new();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.write_for(&mut cluster, 1);
    write_through_a_delay(&mut cluster, &mut host);
    let leader = cluster.leader().unwrap();
    let term = cluster.term();
    cluster.cut_off = Some(leader);
    cluster.pass(Duration::from_secs(1));
    cluster.cut_off = None;
    host.write_for(&mut cluster, 11);
    assert_eq!(cluster.term(), term);

    cluster.cut_off = Some(leader);
    cluster.pass(Duration::from_millis(700));
    cluster.stop(leader);
    assert!(cluster.leader().is_some());
}

/// The writes in flight need longer than one transfer may take.
#[test]
fn a_leader_whose_link_is_narrow_hands_over_and_is_named() {
    slow_link_of_the_leader(32, 1, Duration::from_millis(10));
}

#[test]
fn a_full_link_causes_no_election_and_carries_each_entry_once() {
    let mut cluster = Cluster::new();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.write_for(&mut cluster, 1);
    let term = cluster.term();
    let sent_bytes = Rc::new(Cell::new(0));
    let counter = Rc::clone(&sent_bytes);
    cluster.on_the_way = Box::new(move |message| {
        if let PeerMessage::Raft { payload, .. } = &message {
            counter.set(counter.get() + payload.len() as u64);
        }
        Some(message)
    });
    // 100 Mbit/s for both followers together.
    let per_kib = Duration::from_micros(170);
    cluster.slow_link = Some(SlowLink { node: cluster.leader().unwrap(), delay: Duration::from_millis(1), per_kib });
    host.depth = 4;
    host.write_bytes = 1 << 20;
    let written_bytes = host.write_for(&mut cluster, 15) << 20;
    assert!(sent_bytes.get() * 10 <= written_bytes * 22, "{} bytes sent for {written_bytes}", sent_bytes.get());
    assert!(written_bytes >= 75 << 20, "{written_bytes} bytes written");
    assert_eq!(cluster.term(), term);
}

#[cfg(debug_assertions)]
#[test]
fn planted_reactions_to_a_full_link_are_found() {
    for bug in [
        holdfast_storage_node_consensus::bugs::SILENCE_REPEATS_ENTRIES,
        holdfast_storage_node_replica::bugs::TRIAL_ON_FULL_LINK,
    ] {
        holdfast_testkit_planted::must_find(bug, a_full_link_causes_no_election_and_carries_each_entry_once);
    }
}
