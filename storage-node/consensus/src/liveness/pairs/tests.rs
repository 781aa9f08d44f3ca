use super::*;

const MS: u64 = 1_000_000;
const LEASE_MS: u64 = 300;

fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 16]).expect("not zero")
}

fn at(ms: u64) -> Timestamp {
    Timestamp(ms * MS)
}

fn pairs(boot: u64) -> Pairs {
    let options = PairOptions {
        node: node(1),
        heartbeat: Duration::from_millis(100),
        lease: Duration::from_millis(LEASE_MS),
        drift_ppm: 1000,
        boot,
    };
    let mut pairs = Pairs::new(options);
    pairs.watch(at(1000), node(2));
    pairs
}

fn epoch(boot: u64, count: u64) -> SupportEpoch {
    SupportEpoch { boot, count }
}

#[test]
fn heartbeats_go_to_watched_nodes_once_an_interval() {
    let mut pairs = pairs(1);
    assert_eq!(pairs.deadline(), Some(at(1000)));
    assert_eq!(pairs.on_deadline(at(1000)), vec![DueHeartbeat { to: node(2), sequence: 1 }]);
    assert_eq!(pairs.on_deadline(at(1050)), vec![]);
    assert_eq!(pairs.on_deadline(at(1100)), vec![DueHeartbeat { to: node(2), sequence: 2 }]);
    pairs.forget(node(2));
    assert_eq!(pairs.deadline(), None);
}

#[test]
fn a_pair_exchanges_heartbeats_together_and_one_node_starts() {
    let options = |n| PairOptions { node: node(n), ..pairs(1).options };
    let (mut begins, mut answers) = (Pairs::new(options(1)), Pairs::new(options(2)));
    begins.watch(at(1000), node(2));
    answers.watch(at(1000), node(1));
    begins.on_deadline(at(1000));
    answers.on_deadline(at(1000));
    for now in (1100..2000).step_by(100) {
        assert_eq!(begins.deadline(), Some(at(now)), "the node that starts wakes up for nothing else");
        assert_eq!(begins.on_deadline(at(now)).len(), 1);
        assert!(answers.deadline() > Some(at(now)), "the other node waits for the heartbeat");
        answers.on_heartbeat(at(now), node(1), 1, false);
        assert_eq!(answers.on_deadline(at(now)).len(), 1, "it sends its own heartbeat with the answer");
        begins.on_heartbeat(at(now), node(2), 1, false);
        assert_eq!(begins.on_deadline(at(now)), vec![], "no further heartbeat follows");
    }
    // Without the first node's heartbeats the other sends its own, more than twice in a lease.
    assert_eq!(answers.deadline(), Some(at(1900 + 125)));
    assert_eq!(answers.on_deadline(at(1900 + 125)).len(), 1);
    assert_eq!(answers.deadline(), Some(at(1900 + 250)));
}

#[test]
fn all_exchanges_start_on_the_same_tick() {
    let mut pairs = pairs(1);
    assert_eq!(pairs.on_deadline(at(1003)).len(), 1);
    pairs.watch(at(1060), node(3));
    assert_eq!(pairs.on_deadline(at(1060)).len(), 1);
    assert_eq!(pairs.deadline(), Some(at(1100)));
    assert_eq!(pairs.on_deadline(at(1100)).len(), 2);
}

#[test]
fn support_counts_from_the_send_time_and_less_by_the_drift() {
    let mut pairs = pairs(1);
    pairs.on_deadline(at(1000));
    pairs.on_deadline(at(1100));
    // The answer to the first heartbeat is late; the promise still counts from when that heartbeat was sent.
    pairs.on_reply(node(2), 1, epoch(5, 1));
    let (_, until) = pairs.supported_by(node(2)).expect("answered");
    assert!(until < at(1000 + LEASE_MS) && until > at(1000 + LEASE_MS - 2), "{until}");
    pairs.on_reply(node(2), 2, epoch(5, 1));
    let (_, later) = pairs.supported_by(node(2)).expect("answered");
    assert!(later > until);
    // A repeated answer, or one to a heartbeat that was never sent, changes nothing.
    pairs.on_reply(node(2), 1, epoch(5, 1));
    pairs.on_reply(node(2), 77, epoch(5, 1));
    assert_eq!(pairs.supported_by(node(2)), Some((epoch(5, 1), later)));
}

#[test]
fn a_promise_is_no_shorter_than_the_other_node_assumes() {
    let mut giver = pairs(7);
    giver.on_heartbeat(at(2000), node(2), 1, false).expect("watched");
    assert_eq!(giver.promised_to(node(2)), at(2000 + LEASE_MS));
}

#[test]
fn a_withdrawal_raises_the_epoch_and_ends_no_promise() {
    let mut giver = pairs(7);
    assert_eq!(giver.on_heartbeat(at(2000), node(2), 1, false), Some(epoch(7, 1)));
    giver.withdraw(node(2));
    assert_eq!(giver.promised_to(node(2)), at(2000 + LEASE_MS));
    assert_eq!(giver.on_heartbeat(at(2100), node(2), 1, false), Some(epoch(7, 2)));
    // No epoch is used again after the pair was forgotten.
    giver.forget(node(2));
    giver.watch(at(2200), node(2));
    assert!(giver.epoch_for(node(2)) > epoch(7, 2));
}

#[test]
fn lapsed_support_returns_in_another_epoch() {
    let mut giver = pairs(7);
    giver.on_heartbeat(at(2000), node(2), 1, false);
    assert_eq!(giver.on_heartbeat(at(2000 + LEASE_MS - 1), node(2), 1, false), Some(epoch(7, 1)));
    assert_eq!(giver.on_heartbeat(at(3000), node(2), 1, false), Some(epoch(7, 2)));
}

#[test]
fn silence_a_closed_connection_a_new_boot_and_a_stalled_disk_are_suspicions() {
    let mut pairs = pairs(1);
    pairs.on_heartbeat(at(1000), node(2), 1, false);
    pairs.on_deadline(at(1000 + LEASE_MS - 1));
    assert_eq!(pairs.take_events(), vec![]);
    pairs.on_deadline(at(1000 + LEASE_MS));
    assert_eq!(pairs.take_events(), vec![PairEvent::Suspected(node(2))]);
    pairs.on_deadline(at(2000));
    assert_eq!(pairs.take_events(), vec![], "reported once");
    pairs.on_heartbeat(at(2000), node(2), 1, false);
    assert_eq!(pairs.take_events(), vec![PairEvent::SupportChanged(node(2))]);

    pairs.on_closed(node(2));
    assert_eq!(pairs.take_events(), vec![PairEvent::Suspected(node(2))]);
    pairs.on_heartbeat(at(2050), node(2), 1, false);
    pairs.take_events();

    pairs.on_heartbeat(at(2100), node(2), 2, false);
    let events = pairs.take_events();
    assert_eq!(events, vec![PairEvent::Suspected(node(2)), PairEvent::SupportChanged(node(2))]);
    assert_eq!(
        pairs.on_heartbeat(at(2150), node(2), 1, false),
        None,
        "a heartbeat from before the restart gets no support"
    );

    pairs.on_heartbeat(at(2200), node(2), 2, true);
    assert_eq!(pairs.take_events(), vec![PairEvent::Suspected(node(2))]);
    pairs.on_heartbeat(at(2300), node(2), 2, true);
    assert_eq!(pairs.take_events(), vec![], "it stays suspected while the disk stalls");
    assert!(pairs.is_suspected(node(2)));
}

#[test]
fn a_changed_epoch_is_reported_so_that_leaders_ask_again() {
    let mut pairs = pairs(1);
    pairs.on_deadline(at(1000));
    pairs.on_reply(node(2), 1, epoch(5, 1));
    assert_eq!(pairs.take_events(), vec![PairEvent::SupportChanged(node(2))]);
    pairs.on_deadline(at(1100));
    pairs.on_reply(node(2), 2, epoch(5, 1));
    assert_eq!(pairs.take_events(), vec![]);
    pairs.on_deadline(at(1200));
    pairs.on_reply(node(2), 3, epoch(5, 2));
    assert_eq!(pairs.take_events(), vec![PairEvent::SupportChanged(node(2))]);
}

#[test]
fn unwatched_nodes_are_neither_supported_nor_suspected() {
    let mut pairs = pairs(1);
    assert_eq!(pairs.on_heartbeat(at(1000), node(9), 1, false), None);
    pairs.on_closed(node(9));
    pairs.on_reply(node(9), 1, epoch(1, 2));
    assert_eq!(pairs.take_events(), vec![]);
    assert_eq!(pairs.supported_by(node(9)), None);
}

#[test]
fn nothing_is_promised_in_the_epoch_of_distrusted_replicas() {
    let mut giver = pairs(7);
    let none = epoch(7, SupportEpoch::NONE_COUNT);
    assert!(giver.on_heartbeat(at(2000), node(2), 1, false) > Some(none));
    assert!(giver.epoch_for(node(3)) > none, "the same for a node that is watched later");
}

/// A leader whose disk stalls still sends entries, and its followers sleep again. Only a further event wakes them.
#[test]
fn the_end_of_a_node_that_is_suspected_already_is_reported() {
    let suspected = vec![PairEvent::Suspected(node(2))];
    let mut pairs = pairs(1);
    pairs.on_heartbeat(at(1000), node(2), 1, true);
    assert_eq!(pairs.take_events(), suspected);
    pairs.on_closed(node(2));
    assert_eq!(pairs.take_events(), suspected);
    pairs.on_closed(node(2));
    assert_eq!(pairs.take_events(), [], "nothing was heard since");
    pairs.on_heard(at(1020), node(2));
    assert!(pairs.is_suspected(node(2)));
    pairs.on_heartbeat(at(1050), node(2), 2, true);
    assert_eq!(pairs.take_events(), suspected);
}

#[test]
fn an_early_heartbeat_needs_the_answer_to_the_last_one() {
    let mut pairs = pairs(1);
    pairs.on_deadline(at(1000));
    pairs.request_early_heartbeat(at(1010), node(2));
    assert_eq!(pairs.on_deadline(at(1010)), vec![]);
    pairs.on_reply(node(2), 1, epoch(1, 1));
    pairs.request_early_heartbeat(at(1020), node(2));
    assert_eq!(pairs.on_deadline(at(1020)), vec![DueHeartbeat { to: node(2), sequence: 2 }]);
    assert_eq!(pairs.deadline(), Some(at(1100)));
}
