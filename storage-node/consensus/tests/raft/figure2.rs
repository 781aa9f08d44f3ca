//! One test for every numbered step of Figure 2 of "In Search of an Understandable Consensus Algorithm", in its order,
//! named after the box and the step, with the section that explains it.
//!
//! Heartbeats are tested in `liveness`; election timeouts here are waits after the last promise to the leader's node.

use std::assert_matches;
use std::time::Duration;

use holdfast_storage_node_consensus::{AppendResult, Effect, HardState, Message, MessageBody, Standing};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::support::SupportEpoch;

use crate::cluster::bench::{Bench, entries};
use crate::cluster::{Number, configuration, replica};

#[test]
fn state_term_and_vote_are_durable_before_the_answer_section_5_1() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    let last = Position::default();
    let sent = bench.hear(2, 1, MessageBody::Vote { pre: false, last, transfer: false });
    assert_eq!(sent, vec![], "nothing is sent before the vote is flushed");
    let sent = bench.flush();
    assert_eq!(bench.node.disk.hard_state, HardState { term: Term(1), vote: Some(replica(2)) });
    assert_matches!(sent[0].1.body, MessageBody::VoteReply { granted: true, .. });
}

#[test]
fn append_entries_1_refuses_an_older_term_section_5_1() {
    let mut bench = Bench::new(&[1, 2, 3], &[1], 3);
    let (result, term) = bench.append(2, (1, 1), 1, entries(2, &[2])).expect("answered");
    assert_matches!(result, AppendResult::Mismatch { .. });
    assert_eq!(term, 3);
    assert_eq!(bench.terms(), [1]);
}

#[test]
fn append_entries_2_refuses_where_the_previous_entry_does_not_match_section_5_3() {
    for (log, previous) in [(&[1, 1][..], (2, 2)), (&[1], (1, 2)), (&[], (1, 1))] {
        let mut bench = Bench::new(&[1, 2, 3], log, 2);
        let (result, _) = bench.append(2, previous, 0, entries(previous.1 + 1, &[2])).expect("answered");
        assert_matches!(result, AppendResult::Mismatch { rejected, .. } if rejected.0 == previous.1);
        assert_eq!(bench.terms(), log);
    }
}

#[test]
fn append_entries_3_a_conflict_removes_the_entry_and_all_that_follow_section_5_3() {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 1, 1, 1], 1);
    let (result, _) = bench.append(2, (1, 1), 0, entries(2, &[2])).expect("answered");
    assert_eq!(result, AppendResult::Submitted(LogIndex(2)));
    assert_eq!(bench.terms(), [1, 2]);
    assert_eq!(bench.node.disk.entries.len(), 2, "on disk too");
}

#[test]
fn append_entries_3_no_conflict_removes_nothing_section_5_3() {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 1, 1], 1);
    // An old append that arrives late must not remove later entries.
    bench.append(1, (1, 1), 0, entries(2, &[1])).expect("answered");
    assert_eq!(bench.terms(), [1, 1, 1]);
}

#[test]
fn append_entries_4_appends_the_missing_entries() {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 1], 1);
    let (result, _) = bench.append(2, (1, 1), 0, entries(2, &[1, 2, 2])).expect("answered");
    assert_eq!(result, AppendResult::Submitted(LogIndex(4)));
    assert_eq!(bench.terms(), [1, 1, 2, 2]);
}

#[test]
fn append_entries_5_commits_up_to_the_last_entry_of_the_append() {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 1, 1, 1], 1);
    // Entries 3 and 4 may differ from the leader's; the append proves only up to 2.
    bench.append(2, (1, 1), 4, entries(2, &[1])).expect("answered");
    assert_eq!(bench.committed(), 2);
    bench.append(2, (1, 2), 3, entries(3, &[1, 1])).expect("answered");
    assert_eq!(bench.committed(), 3);
    bench.append(2, (1, 4), 1, vec![]).expect("answered");
    assert_eq!(bench.committed(), 3, "the commit index never falls");
}

#[test]
fn request_vote_1_refuses_an_older_term_section_5_1() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 3);
    assert_eq!(bench.vote(2, 2, (9, 9)), Some(false));
    assert_eq!(bench.node.raft.term(), Term(3));
}

#[test]
fn request_vote_2_one_vote_per_term_section_5_2() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    assert_eq!(bench.vote(2, 1, (0, 0)), Some(true));
    assert_eq!(bench.vote(3, 1, (0, 0)), Some(false));
    assert_eq!(bench.vote(2, 1, (0, 0)), Some(true), "the same candidate, whose answer was lost");
    assert_eq!(bench.vote(3, 2, (0, 0)), Some(true), "the next term");
}

#[test]
fn request_vote_2_the_candidates_log_must_be_up_to_date_section_5_4_1() {
    for (last, granted) in [((1, 9), false), ((2, 1), false), ((2, 2), true), ((2, 3), true), ((3, 1), true)] {
        let mut bench = Bench::new(&[1, 2, 3], &[1, 2], 3);
        assert_eq!(bench.vote(2, 4, last), Some(granted), "{last:?}");
    }
}

#[test]
fn all_servers_1_apply_committed_entries_section_5_3() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    bench.append(1, (0, 0), 2, entries(1, &[1, 1, 1])).expect("answered");
    assert_eq!(bench.effects, vec![Effect::Committed(LogIndex(2))]);
}

#[test]
fn all_servers_2_a_higher_term_makes_a_follower_section_5_1() {
    type Make = fn() -> Bench;
    let makes: [Make; 3] = [
        || Bench::new(&[1, 2, 3], &[], 0),
        || Bench::candidate(&[1, 2, 3], &[], 0),
        || Bench::leader(&[1, 2, 3], &[], 1),
    ];
    for make in makes {
        for body in [
            MessageBody::Vote { pre: false, last: Position::default(), transfer: false },
            MessageBody::VoteReply { pre: false, granted: false },
            MessageBody::Append { previous: Position::default(), commit: LogIndex(0), entries: vec![], round: 0 },
            MessageBody::AppendReply {
                result: AppendResult::Submitted(LogIndex(0)),
                flushed: LogIndex(0),
                round: 0,
                support: SupportEpoch::default(),
            },
        ] {
            let mut bench = make();
            bench.hear(2, 9, body.clone());
            assert_eq!((bench.standing(), bench.node.raft.term()), (Standing::Follower, Term(9)), "{body:?}");
        }
        // A pre-vote request changes nothing.
        let mut bench = make();
        let before = (bench.standing(), bench.node.raft.term());
        bench.hear(2, 9, MessageBody::Vote { pre: true, last: Position::default(), transfer: false });
        assert_eq!((bench.standing(), bench.node.raft.term()), before);
    }
}

#[test]
fn followers_1_answer_candidates_and_leaders_section_5_2() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    assert!(bench.vote(2, 1, (0, 0)).is_some());
    assert!(bench.append(1, (0, 0), 0, vec![]).is_some());
}

#[test]
fn followers_2_stand_when_no_leader_is_heard_section_5_2() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    let sent = bench.time_out();
    assert_eq!(bench.standing(), Standing::PreCandidate);
    assert_eq!(sent.iter().map(|(to, message)| (*to, message.term.0)).collect::<Vec<_>>(), [(2, 1), (3, 1)]);
    // A follower trusts a leader that it has heard until the leader's node is suspected.
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    bench.append(1, (0, 0), 0, vec![]);
    assert_eq!(bench.node.raft.deadline(), None);
    bench.suspect(2);
    bench.time_out();
    assert_eq!(bench.standing(), Standing::PreCandidate);
}

#[test]
fn candidates_1_raise_the_term_vote_for_themselves_and_ask_all_section_5_2() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 4);
    bench.time_out();
    let unflushed = bench.hear(2, 5, MessageBody::VoteReply { pre: true, granted: true });
    assert_eq!(unflushed, vec![]);
    let sent = bench.flush();
    assert_eq!(bench.node.disk.hard_state, HardState { term: Term(5), vote: Some(replica(1)) });
    let vote =
        |message: &Message<Number>| matches!(message.body, MessageBody::Vote { pre: false, .. }) && message.term.0 == 5;
    assert_eq!(sent.iter().map(|(to, message)| (*to, vote(message))).collect::<Vec<_>>(), [(2, true), (3, true)]);
    assert!(bench.node.raft.deadline().is_some_and(|at| at > bench.now));
}

#[test]
fn candidates_2_a_majority_makes_a_leader_section_5_2() {
    let voters = [1, 2, 3, 4, 5];
    let granted = MessageBody::VoteReply { pre: false, granted: true };
    let mut bench = Bench::candidate(&voters, &[], 0);
    bench.hear(2, 1, granted.clone());
    bench.hear(2, 1, granted.clone());
    bench.hear(9, 1, granted.clone());
    assert_eq!(
        bench.standing(),
        Standing::Candidate,
        "two of five voters, one of them twice, and a replica that is not a voter"
    );
    bench.hear(3, 1, granted);
    assert_eq!(bench.standing(), Standing::Leader);

    let refused = MessageBody::VoteReply { pre: false, granted: false };
    let mut bench = Bench::candidate(&voters, &[], 0);
    for voter in [2, 3, 4] {
        bench.hear(voter, 1, refused.clone());
    }
    assert_eq!(bench.standing(), Standing::Follower);
}

#[test]
fn candidates_2_their_own_vote_counts_when_flushed_section_5_1() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    bench.time_out();
    bench.hear(2, 1, MessageBody::VoteReply { pre: true, granted: true });
    bench.hear(2, 1, MessageBody::VoteReply { pre: false, granted: true });
    assert_eq!(bench.standing(), Standing::Candidate);
    bench.flush();
    assert_eq!(bench.standing(), Standing::Leader);
}

#[test]
fn candidates_3_follow_a_leader_of_their_term_section_5_2() {
    let mut bench = Bench::candidate(&[1, 2, 3], &[], 0);
    bench.append(1, (0, 0), 0, vec![]).expect("answered");
    assert_eq!((bench.standing(), bench.node.raft.leader()), (Standing::Follower, Some(replica(2))));
}

#[test]
fn candidates_4_stand_again_after_a_wait_section_5_2() {
    let mut bench = Bench::candidate(&[1, 2, 3], &[], 0);
    let asked_at = bench.now;
    let sent = bench.time_out();
    assert!(bench.now > asked_at + Duration::from_millis(100));
    assert!(
        sent.iter().all(|(_, m)| m.term.0 == 2 && matches!(m.body, MessageBody::Vote { pre: true, .. })),
        "{sent:?}"
    );
    assert_eq!(sent.len(), 2);
}

#[test]
fn leaders_1_send_to_all_upon_election_section_5_2() {
    let mut bench = Bench::candidate(&[1, 2, 3], &[1], 1);
    let sent = bench.hear(2, 2, MessageBody::VoteReply { pre: false, granted: true });
    let append = |message: &Message<Number>| {
        matches!(&message.body, MessageBody::Append { previous, entries, .. }
            if *previous == Position { term: Term(1), index: LogIndex(1) } && entries.is_empty())
    };
    assert_eq!(sent.iter().map(|(to, message)| (*to, append(message))).collect::<Vec<_>>(), [(2, true), (3, true)]);
}

#[test]
fn leaders_2_append_commands_and_report_commits_section_5_3() {
    // A lease needs promises, which this bench does not have; a group of one replica needs none.
    let mut bench = Bench::leader(&[1], &[], 1);
    assert_eq!(bench.propose(7), Ok(LogIndex(2)));
    bench.take();
    assert!(!bench.effects.contains(&Effect::Committed(LogIndex(2))), "not before it is flushed");
    bench.flush();
    assert!(bench.effects.contains(&Effect::Committed(LogIndex(2))));
}

#[test]
fn leaders_3_send_missing_entries_from_next_on_section_5_3() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
    let body = MessageBody::AppendReply {
        result: AppendResult::Submitted(LogIndex(1)),
        flushed: LogIndex(1),
        round: 0,
        support: SupportEpoch::default(),
    };
    let sent = bench.hear(2, 2, body);
    assert_matches!(&sent[..], [(2, Message { body: MessageBody::Append { previous, entries, .. }, .. })]
        if previous.index.0 == 1 && entries.len() == 1);
    let peer = bench.node.raft.status().peers[0];
    assert_eq!((peer.next.0, peer.submitted.0), (3, 1));
    // A successful reply raises both indices.
    bench.acknowledge(2, 2, 2, 2);
    let peer = bench.node.raft.status().peers[0];
    assert_eq!((peer.next.0, peer.submitted.0, peer.flushed.0), (3, 2, 2));
}

#[test]
fn leaders_3_step_back_on_a_mismatch_section_5_3() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1, 1, 3], 4);
    let refuse = |rejected: u64, hint: (u64, u64)| MessageBody::AppendReply {
        result: AppendResult::Mismatch {
            rejected: LogIndex(rejected),
            hint: Position { term: Term(hint.0), index: LogIndex(hint.1) },
        },
        flushed: LogIndex(0),
        round: 0,
        support: SupportEpoch::default(),
    };
    let sent = bench.hear(2, 4, refuse(3, (2, 3)));
    let previous = |sent: &[(u8, Message<Number>)]| match &sent[0].1.body {
        MessageBody::Append { previous, .. } => previous.index.0,
        other => panic!("{other:?}"),
    };
    assert_eq!(previous(&sent), 2, "skips its own entry of term 3, which the peer cannot have at or below term 2");
    let sent = bench.hear(2, 4, refuse(2, (0, 0)));
    assert_eq!(previous(&sent), 0);
}

#[test]
fn leaders_4_commit_entries_a_majority_flushed_section_5_3() {
    let mut bench = Bench::leader(&[1, 2, 3, 4, 5], &[], 1);
    bench.acknowledge(2, 1, 1, 1);
    assert_eq!(bench.committed(), 0);
    bench.acknowledge(3, 1, 1, 0);
    assert_eq!(bench.committed(), 0, "submitted is not flushed");
    bench.acknowledge(3, 1, 1, 1);
    assert_eq!(bench.committed(), 1);
}

#[test]
fn leaders_4_commit_older_terms_only_under_an_own_entry_section_5_4_2() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1, 2], 4);
    bench.acknowledge(2, 4, 2, 2);
    assert_eq!(bench.committed(), 0, "Figure 8: an entry of term 2 on a majority can still be overwritten");
    bench.acknowledge(2, 4, 3, 3);
    assert_eq!(bench.committed(), 3);
}

// Not in Figure 2: a replica whose state is being replaced by another replica's.

#[test]
fn a_replica_being_installed_votes_but_does_not_stand() {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 2], 3);
    let now = bench.now;
    bench.node.raft.set_installing(now, true);
    assert_eq!(bench.node.raft.deadline(), None, "it does not stand");
    bench.hear(2, 3, MessageBody::TransferNow);
    assert_eq!(bench.standing(), Standing::Follower, "it does not stand when asked to either");
    assert_eq!(bench.vote(2, 4, (1, 9)), Some(false), "its log is longer");
    assert_eq!(bench.vote(3, 5, (2, 2)), Some(true));
    bench.node.raft.set_installing(now, false);
    bench.time_out();
    assert_eq!(bench.standing(), Standing::PreCandidate);
}

/// Two replicas whose votes count are still enough: the group need not wait for a third.
#[test]
fn a_discarded_log_bars_standing_but_not_voting() {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 2], 3);
    let now = bench.now;
    bench.node.raft.set_installing(now, true);
    bench.node.raft.forget_log(now);
    bench.flush();
    assert!(bench.terms().is_empty());
    assert_eq!(bench.vote(2, 4, (1, 9)), Some(false), "the candidate may lack entries acknowledged here");
    assert_eq!(bench.vote(2, 5, (2, 2)), Some(true));
    // The installed state ends at 1 and does not contain everything that was acknowledged.
    let base = Position { term: Term(1), index: LogIndex(1) };
    bench.node.disk.compact(base, configuration(&[1, 2, 3], &[]));
    bench.node.raft.set_installing(now, false);
    bench.node.call(|raft, liveness| raft.on_delta_installed(now, liveness, base, configuration(&[1, 2, 3], &[])));
    let sent = bench.time_out();
    let asks = |(_, message): &(u8, Message<Number>)| matches!(message.body, MessageBody::Recall { .. });
    assert!(sent.iter().all(asks), "it does not stand, because it lacks entries that it acknowledged: {sent:?}");
    assert_eq!(bench.append(5, (1, 1), 1, entries(2, &[2])), Some((AppendResult::Submitted(LogIndex(2)), 5)));
    bench.hear(2, 5, MessageBody::TransferNow);
    assert_eq!(bench.standing(), Standing::Candidate);
}

/// A message that the leader sent before its restart may arrive after the suspicion that the restart raised.
#[test]
fn a_leader_that_asks_for_votes_is_no_longer_followed() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 0);
    assert_eq!(bench.append(1, (0, 0), 0, entries(1, &[1, 1])), Some((AppendResult::Submitted(LogIndex(2)), 1)));
    assert_eq!(bench.node.raft.deadline(), None, "it follows without a deadline");
    let last = Position { term: Term(1), index: LogIndex(1) };
    let sent = bench.answer(2, 2, MessageBody::Vote { pre: true, last, transfer: false });
    assert!(sent.iter().any(|(_, m)| m.body == MessageBody::VoteReply { pre: true, granted: false }), "{sent:?}");
    bench.time_out();
    assert_eq!(bench.standing(), Standing::PreCandidate);
}
