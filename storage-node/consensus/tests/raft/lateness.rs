//! Answers that are late and not lost: votes behind slow disks, and acknowledgements behind full links.

use std::time::Duration;

use holdfast_storage_node_consensus::liveness::disk_times::DiskTimes;
use holdfast_storage_node_consensus::{AppendResult, Message, MessageBody, Refusal, Standing};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::support::SupportEpoch;

use crate::cluster::bench::{Bench, SUPPORT};
use crate::cluster::{LEASE, Number, configuration, node, replica};

const GRANTED: MessageBody<Number> = MessageBody::VoteReply { pre: false, granted: true };

/// A candidate of term 2 with a slow disk, which has waited for the time of a flush.
fn slow_candidate() -> Bench {
    let mut bench = Bench::candidate(&[1, 2, 3, 4, 5], &[1], 1);
    let write = Duration::from_secs(5);
    bench.node.pairs.on_disk_timed(node(1), DiskTimes { write, ..DiskTimes::default() });
    bench.wait(write);
    bench
}

#[test]
fn late_votes_elect_only_when_the_same_voters_have_confirmed_them() {
    let mut bench = slow_candidate();
    assert_eq!(bench.hear(2, 2, GRANTED), []);
    let request = Message { term: Term(2), body: MessageBody::ConfirmVote };
    assert_eq!(bench.hear(3, 2, GRANTED), [(2, request.clone()), (3, request)]);
    bench.hear(2, 2, MessageBody::VoteConfirmed);
    bench.hear(3, 2, GRANTED);
    bench.hear(3, 1, MessageBody::VoteConfirmed);
    bench.hear(4, 2, GRANTED);
    bench.hear(4, 2, MessageBody::VoteConfirmed);
    assert_eq!(bench.standing(), Standing::Candidate);
    bench.hear(3, 2, MessageBody::VoteConfirmed);
    assert_eq!(bench.standing(), Standing::Leader);
}

#[test]
fn a_candidate_gives_up_after_three_flushes() {
    let mut bench = slow_candidate();
    bench.wait(Duration::from_secs(9));
    assert_eq!(bench.standing(), Standing::Candidate);
    bench.wait(Duration::from_secs(3));
    assert_eq!(bench.standing(), Standing::PreCandidate);
}

#[test]
fn only_a_trusted_voter_confirms_and_only_the_vote_that_it_gave() {
    let mut bench = Bench::new(&[1, 2, 3], &[1], 1);
    let confirms = |bench: &mut Bench, from, term| !bench.answer(from, term, MessageBody::ConfirmVote).is_empty();
    assert!(!confirms(&mut bench, 2, 1));
    assert_eq!(bench.vote(2, 2, (1, 1)), Some(true));
    assert!(confirms(&mut bench, 2, 2));
    assert!(!confirms(&mut bench, 3, 2) && !confirms(&mut bench, 2, 3));
    let now = bench.now;
    bench.node.call(|raft, liveness| raft.distrust(now, liveness));
    assert!(!confirms(&mut bench, 2, 2));
}

fn entry_count(sent: &[(u8, Message<Number>)]) -> usize {
    let counts = sent.iter().map(|(_, message)| match &message.body {
        MessageBody::Append { entries, .. } => entries.len(),
        _ => 0,
    });
    counts.sum()
}

/// A leader of term 2 whose entries 3 and 4 are on the way to its only follower.
fn leader_with_entries_in_flight() -> Bench {
    let mut bench = Bench::leader(&[1, 2], &[1], 2);
    bench.acknowledge(2, 2, 2, 2);
    bench.promised_by(&[2], SUPPORT);
    assert_eq!([bench.propose(3), bench.propose(4)], [Ok(LogIndex(3)), Ok(LogIndex(4))]);
    assert_eq!(entry_count(&bench.flush()), 2);
    bench
}

#[test]
fn entries_are_sent_again_only_when_the_follower_reports_a_gap() {
    let mut bench = leader_with_entries_in_flight();
    let reply = |result| MessageBody::AppendReply { result, flushed: LogIndex(3), round: 0, support: SUPPORT };
    let mut sent = bench.wait(LEASE);
    let is_check = |body: &_| matches!(body, MessageBody::Append { previous, .. } if previous.index == LogIndex(4));
    assert!(sent.iter().any(|(_, message)| is_check(&message.body)));
    bench.suspect(2);
    let now = bench.now;
    bench.node.call(|raft, liveness| raft.on_peer_connected(now, liveness, replica(2)));
    sent.extend(bench.hear(2, 2, reply(AppendResult::Submitted(LogIndex(3)))));
    assert_eq!(entry_count(&sent), 0);

    let hint = Position { term: Term(2), index: LogIndex(3) };
    bench.hear(2, 2, reply(AppendResult::Mismatch { rejected: LogIndex(4), hint }));
    assert_eq!(entry_count(&bench.hear(2, 2, reply(AppendResult::Submitted(LogIndex(3))))), 1);
}

#[test]
fn a_follower_gets_no_leadership_before_it_has_answered_its_check() {
    let mut bench = leader_with_entries_in_flight();
    bench.wait(LEASE);
    let now = bench.now;
    let transfer = |bench: &mut Bench| bench.node.call(|raft, liveness| raft.transfer(now, liveness, replica(2)));
    assert_eq!(transfer(&mut bench), Err(Refusal::UnfitTarget));
    bench.acknowledge(2, 2, 4, 2);
    assert_eq!(transfer(&mut bench), Ok(()));
}

#[test]
fn a_leader_waits_ten_seconds_for_a_new_support_epoch_behind_its_entries() {
    let mut bench = leader_with_entries_in_flight();
    let mut standing_after = |heartbeats| {
        for _ in 0..heartbeats {
            bench.wait(LEASE / 3);
            bench.promised_by(&[2], SupportEpoch { count: 2, ..SUPPORT });
        }
        bench.standing()
    };
    assert_eq!(standing_after(90), Standing::Leader);
    assert_ne!(standing_after(10), Standing::Leader);
}

#[cfg(debug_assertions)]
#[test]
fn planted_busy_link_ends_leadership() {
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_consensus::bugs::BUSY_LINK_ENDS_LEADERSHIP,
        a_leader_waits_ten_seconds_for_a_new_support_epoch_behind_its_entries,
    );
}

/// For one second nothing of node 2 arrives, and then a heartbeat and an old answer do. Returns whether it was suspected.
fn pass_congested_second(bench: &mut Bench) -> bool {
    let mut heartbeats = Vec::new();
    for _ in 0..10 {
        bench.wait(LEASE / 3);
        heartbeats.extend(bench.node.pairs.on_deadline(bench.now).into_iter().filter(|due| due.to == node(2)));
    }
    let was_suspected = bench.node.pairs.is_reported(node(2));
    bench.node.pairs.on_reply(node(2), heartbeats[0].sequence, SUPPORT);
    bench.promise(2);
    was_suspected
}

/// A candidate of term 2 whose only other voter has answered heartbeats late for so many seconds.
fn candidate_on_late_link(seconds: u32) -> Bench {
    let mut bench = Bench::new(&[1, 2], &[1], 1);
    bench.promise(2);
    for _ in 0..5 {
        pass_congested_second(&mut bench);
    }
    bench.stand();
    for _ in 0..seconds {
        pass_congested_second(&mut bench);
    }
    bench
}

#[test]
fn a_candidate_waits_some_seconds_for_a_vote_on_a_late_link() {
    let mut bench = candidate_on_late_link(3);
    bench.hear(2, 2, GRANTED);
    bench.hear(2, 2, MessageBody::VoteConfirmed);
    assert_eq!(bench.standing(), Standing::Leader);
    assert_eq!(candidate_on_late_link(6).standing(), Standing::PreCandidate);
}

/// A leader whose entries have been on a congested link for a minute.
fn congested_leader() -> Bench {
    let mut bench = leader_with_entries_in_flight();
    // Until the congestion is known, the leader is idle and so does not need its lease.
    for _ in 0..20 {
        bench.wait(LEASE / 3);
        bench.promised_by(&[2], SUPPORT);
    }
    for _ in 0..3 {
        assert!(pass_congested_second(&mut bench));
    }
    for _ in 0..60 {
        assert!(!pass_congested_second(&mut bench));
        assert!(bench.propose(5).is_ok());
    }
    bench
}

#[test]
fn a_leader_steps_down_if_its_link_stays_late_for_minutes() {
    let mut bench = congested_leader();
    for _ in 0..70 {
        pass_congested_second(&mut bench);
    }
    assert_ne!(bench.standing(), Standing::Leader);
}

#[test]
fn a_congested_leader_commits_without_a_lease_and_stays_when_its_entries_have_arrived() {
    let mut bench = congested_leader();
    let LogIndex(last) = bench.propose(6).unwrap();
    bench.flush();
    assert!(bench.committed() < last);
    bench.acknowledge(2, 2, last, last);
    assert_eq!(bench.committed(), last);
    for _ in 0..10 {
        pass_congested_second(&mut bench);
    }
    assert_eq!(bench.standing(), Standing::Leader);
}

/// The first snapshot of a volume waits for such a change, and the writes wait behind it.
#[test]
fn a_congested_leader_changes_its_configuration() {
    let mut bench = congested_leader();
    let now = bench.now;
    let with_learner = configuration(&[1, 2], &[3]);
    bench.node.call(|raft, liveness| raft.propose_configuration(now, liveness, with_learner)).unwrap();
}

#[test]
fn a_leader_still_waits_for_its_entries_when_congestion_has_ended() {
    let mut bench = congested_leader();
    for _ in 0..50 {
        bench.wait(LEASE / 3);
        bench.promised_by(&[2], SupportEpoch { count: 2, ..SUPPORT });
        bench.promise(2);
    }
    assert_eq!(bench.standing(), Standing::Leader);
}

#[test]
fn a_leader_outlasts_congestion_of_a_part_of_its_quorum() {
    let mut bench = Bench::leader(&[1, 2, 3, 4, 5], &[1], 2);
    for peer in [2, 3] {
        bench.acknowledge(peer, 2, 2, 2);
    }
    bench.promised_by(&[2, 3], SUPPORT);
    bench.propose(3).unwrap();
    bench.flush();
    for _ in 0..20 {
        bench.wait(LEASE / 3);
        bench.promised_by(&[2, 3], SUPPORT);
    }
    for second in 0..20 {
        let mut late_heartbeat = None;
        for _ in 0..10 {
            bench.wait(LEASE / 3);
            for due in bench.node.pairs.on_deadline(bench.now) {
                if due.to == node(3) {
                    bench.node.pairs.on_reply(due.to, due.sequence, SUPPORT);
                } else if due.to == node(2) {
                    late_heartbeat.get_or_insert(due.sequence);
                }
            }
        }
        bench.node.pairs.on_reply(node(2), late_heartbeat.unwrap(), SUPPORT);
        bench.promise(2);
        if second >= 5 {
            bench.propose(4).unwrap();
        }
    }
}

#[test]
fn a_leader_outlasts_congestion_and_still_notices_silence() {
    let mut bench = congested_leader();
    for _ in 0..45 {
        bench.wait(LEASE / 3);
        bench.node.pairs.on_deadline(bench.now);
    }
    assert!(bench.node.pairs.is_reported(node(2)));
    assert_ne!(bench.standing(), Standing::Leader);
}

#[cfg(debug_assertions)]
#[test]
fn planted_congestion_taken_for_failure() {
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_consensus::bugs::CONGESTION_TAKEN_FOR_FAILURE,
        a_leader_outlasts_congestion_and_still_notices_silence,
    );
}

#[test]
fn an_idle_leader_steps_down_although_the_promise_of_a_lost_node_has_outlasted_a_check() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
    bench.acknowledge(2, 2, 2, 2);
    bench.acknowledge(3, 2, 2, 2);
    // The check of a new leader comes after four leases.
    for _ in 0..11 {
        bench.wait(LEASE / 3);
        bench.promised_by(&[2, 3], SUPPORT);
    }
    bench.suspect(2);
    bench.suspect(3);
    bench.wait(10 * LEASE);
    assert_ne!(bench.standing(), Standing::Leader);
}
