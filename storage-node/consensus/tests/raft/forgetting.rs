//! Which votes and acknowledgements count of a replica that may have forgotten earlier ones, one rule per test. The
//! scripts in `testdata` show complete sequences.

use std::assert_matches;

use holdfast_storage_node_consensus::{AppendResult, Configuration, HardState, MessageBody, Standing};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::support::SupportEpoch;
use holdfast_types::time::Timestamp;

use crate::cluster::bench::{Bench, SUPPORT, entries, has};
use crate::cluster::{Disk, LEASE, Node, configuration};

/// Whether a replica whose log is of a later term than its hard state may vote.
fn newer_log_votes() -> bool {
    let mut disk = Disk::empty(configuration(&[1, 2, 3], &[]));
    disk.hard_state = HardState { term: Term(4), vote: None };
    disk.entries = entries(1, &[4, 5]);
    let node = Node::start(1, disk, &[], 1, Timestamp::ZERO);
    assert_eq!((node.raft.term(), node.raft.status().last.index), (Term(5), LogIndex(2)));
    node.raft.may_vote()
}

#[test]
fn a_log_newer_than_the_hard_state_bars_votes() {
    assert!(!newer_log_votes());
}

/// Whether a vote that arrives after the end of its candidacy makes a leader.
fn late_vote_elects() -> bool {
    let mut bench = Bench::candidate(&[1, 2, 3], &[1], 1);
    let deadline = bench.node.raft.deadline().expect("it stands again");
    // As after a pause of the process: the waiting messages are handled before the timers.
    bench.now = deadline + crate::cluster::LEASE * 4;
    let term = bench.node.raft.term().0;
    bench.hear(2, term, MessageBody::VoteReply { pre: false, granted: true });
    bench.standing() == Standing::Leader
}

#[test]
fn a_vote_after_its_candidacy_ended_does_not_count() {
    assert!(!late_vote_elects());
}

/// Replica 1 with a log of two entries, following replica 2 in term 3, and distrusted.
fn distrusted() -> Bench {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 1], 3);
    let now = bench.now;
    bench.node.call(|raft, liveness| raft.distrust(now, liveness));
    bench
}

#[test]
fn a_distrusted_replica_neither_votes_nor_stands() {
    let mut bench = distrusted();
    assert_eq!(bench.vote(3, 9, (8, 8)), None);
    bench.hear(2, 3, MessageBody::TransferNow);
    assert_eq!((bench.standing(), bench.node.raft.deadline()), (Standing::Follower, None));
}

/// How replica 1 stands after it has got the abstention of replica 2 and the votes of `granting`, in both rounds.
fn standing_after_abstention(configuration: Configuration, granting: &[u8]) -> Standing {
    let mut bench = Bench::within(configuration, &[1], 1);
    bench.time_out();
    for pre in [true, false] {
        bench.answer(2, 2, MessageBody::Abstention { pre });
        granting.iter().for_each(|voter| drop(bench.answer(*voter, 2, MessageBody::VoteReply { pre, granted: true })));
    }
    bench.standing()
}

#[test]
fn an_abstention_elects_only_together_with_the_votes_of_all_others() {
    let two = configuration(&[1, 2], &[]);
    let growing = Configuration { outgoing: two.members.clone(), ..configuration(&[1, 2, 3], &[]) };
    let shrinking = Configuration { outgoing: two.members.clone(), ..configuration(&[2], &[]) };
    assert_ne!(standing_after_abstention(shrinking, &[]), Standing::Leader);
    assert_eq!(standing_after_abstention(two, &[]), Standing::Leader);
    assert_eq!(standing_after_abstention(configuration(&[1, 2, 3], &[]), &[]), Standing::PreCandidate);
    assert_eq!(standing_after_abstention(growing.clone(), &[]), Standing::PreCandidate);
    assert_eq!(standing_after_abstention(growing, &[3]), Standing::Leader);
}

#[test]
fn a_leader_waits_for_the_voter_that_abstained_as_long_as_that_is_reachable() {
    let mut bench = Bench::new(&[1, 2], &[1], 1);
    bench.time_out();
    [true, false].into_iter().for_each(|pre| drop(bench.answer(2, 2, MessageBody::Abstention { pre })));
    for _ in 0..100 {
        let support = SupportEpoch { count: SupportEpoch::NONE_COUNT, ..SUPPORT };
        let result = AppendResult::Submitted(LogIndex(1));
        bench.hear(2, 2, MessageBody::AppendReply { result, flushed: LogIndex(0), round: 0, support });
        bench.wait(LEASE / 3);
    }
    assert_eq!(bench.standing(), Standing::Leader);
    bench.suspect(2);
    bench.wait(LEASE * 5);
    assert_ne!(bench.standing(), Standing::Leader);
}

/// The terms in the log of a leader that is distrusted while its second entry is not committed.
fn log_of_distrusted_leader() -> Vec<u64> {
    let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
    bench.promised_by(&[2], SUPPORT);
    bench.acknowledge(2, 2, 2, 2);
    assert!(bench.propose(1).is_ok());
    bench.flush();
    let now = bench.now;
    bench.node.call(|raft, liveness| raft.distrust(now, liveness));
    bench.terms()
}

#[test]
fn a_distrusted_leader_drops_its_entries_that_are_not_committed() {
    assert_eq!(log_of_distrusted_leader(), [1, 2]);
}

#[test]
fn it_drops_them_also_after_a_restart_and_takes_them_again_from_the_next_leader() {
    let mut disk = Disk::empty(configuration(&[1, 2, 3], &[]));
    disk.hard_state = HardState { term: Term(2), vote: Some(crate::cluster::replica(1)) };
    disk.entries = entries(1, &[1, 2, 2]);
    let mut bench = Bench::start(disk);
    let now = bench.now;
    bench.node.call(|raft, liveness| raft.distrust(now, liveness));
    assert_eq!(bench.terms(), [1]);
    bench.append(3, (1, 1), 0, entries(2, &[2, 3]));
    assert_eq!(bench.terms(), [1, 2, 3]);
}

#[test]
fn a_former_leader_takes_entries_again_that_the_next_leader_had_already_matched() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
    bench.append(3, (2, 2), 0, Vec::new());
    let now = bench.now;
    bench.node.call(|raft, liveness| raft.distrust(now, liveness));
    bench.append(3, (1, 1), 0, entries(2, &[2, 3]));
    assert_eq!(bench.terms(), [1, 2, 3]);
}

#[test]
fn it_accepts_entries_and_reports_nothing_flushed_confirmed_or_promised() {
    let mut bench = distrusted();
    let previous = Position { term: Term(1), index: LogIndex(2) };
    let body = MessageBody::Append { previous, commit: LogIndex(2), entries: entries(3, &[3]), round: 7 };
    let sent = bench.answer(2, 3, body);
    let expected = MessageBody::AppendReply {
        result: AppendResult::Submitted(LogIndex(3)),
        flushed: LogIndex(0),
        round: 0,
        support: SupportEpoch { boot: 1, count: SupportEpoch::NONE_COUNT },
    };
    assert!(!sent.is_empty() && sent.iter().all(|(_, message)| message.body == expected), "{sent:?}");
}

#[test]
fn a_reply_of_a_distrusted_replica_gives_no_lease() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
    bench.promised_by(&[2], SUPPORT);
    let none = SupportEpoch { count: SupportEpoch::NONE_COUNT, ..SUPPORT };
    let (result, flushed) = (AppendResult::Submitted(LogIndex(2)), LogIndex(0));
    bench.hear(2, 2, MessageBody::AppendReply { result, flushed, round: 0, support: none });
    assert!(bench.propose(1).is_err(), "no lease");
    assert_eq!(bench.committed(), 0);
    bench.hear(2, 2, has(2, 2, 0));
    assert!(bench.propose(1).is_ok(), "it was healed");
    assert_eq!(bench.committed(), 2);
}

#[test]
fn only_trusted_replicas_answer_inquiries() {
    let question = LogIndex(1 << 62);
    let previous = Position { term: Term(1), index: question };
    let inquiry = || MessageBody::Append { previous, commit: LogIndex(0), entries: Vec::new(), round: 0 };
    assert_eq!(distrusted().answer(3, 0, inquiry()), []);
    // A replica that has seen no election yet answers too, and does not take the sender for its leader.
    for (terms, term) in [(&[1, 1][..], 3), (&[], 0)] {
        let mut bench = Bench::new(&[1, 2, 3], terms, term);
        let sent = bench.answer(3, 0, inquiry());
        let hint = bench.node.raft.status().last;
        let answers = |message: &holdfast_storage_node_consensus::Message<crate::cluster::Number>| {
            let result = AppendResult::Mismatch { rejected: question, hint };
            message.term == Term(term)
                && matches!(message.body, MessageBody::AppendReply { result: r, .. } if r == result)
        };
        assert_matches!(&sent[..], [(3, message)] if answers(message), "{sent:?}");
        assert_eq!(bench.node.raft.leader(), None);
    }
}

/// Whether a replica whose log has lost its end votes for a candidate with a shorter log than it had: after its start,
/// and after its log has become longer and a leader has truncated it.
fn votes_by_a_lost_end() -> [Option<bool>; 2] {
    let mut disk = Disk::empty(configuration(&[1, 2, 3], &[]));
    disk.hard_state = HardState { term: Term(2), vote: None };
    disk.entries = entries(1, &[1, 1, 2, 2]);
    disk.lose(LogIndex(3), LogIndex(4));
    let mut bench = Bench::start(disk);
    let at_first = bench.vote(3, 3, (1, 9));
    let longer = bench.append(4, (1, 2), 0, entries(3, &[4]));
    assert_eq!(longer, Some((AppendResult::Submitted(LogIndex(3)), 4)));
    // A leader that never had the new entry had only this much of the log when it failed.
    let cut = bench.append(5, (1, 2), 0, entries(3, &[1, 1]));
    assert_eq!(cut, Some((AppendResult::Submitted(LogIndex(4)), 5)));
    [at_first, bench.vote(3, 6, (1, 9))]
}

#[test]
fn a_lost_end_bars_votes_until_the_log_is_longer_than_before() {
    assert_eq!(votes_by_a_lost_end(), [Some(false), Some(true)]);
}

/// Whether one of two voters, whose log has lost its end after entry 2, abstains for a candidate whose log ends there.
fn abstains_for_lost_end(candidate_index: u64) -> bool {
    let mut disk = Disk::empty(configuration(&[1, 2], &[]));
    disk.hard_state = HardState { term: Term(2), vote: None };
    disk.entries = entries(1, &[1, 1, 2, 2]);
    disk.lose(LogIndex(3), LogIndex(4));
    let mut bench = Bench::start(disk);
    let last = Position { term: Term(1), index: LogIndex(candidate_index) };
    [true, false].into_iter().all(|pre| {
        let sent = bench.answer(2, 3, MessageBody::Vote { pre, last, transfer: true });
        sent.iter().any(|(_, message)| message.body == MessageBody::Abstention { pre })
    })
}

#[test]
fn one_of_two_voters_abstains_if_the_other_lacks_only_what_it_has_lost() {
    assert!(abstains_for_lost_end(2));
    assert!(!abstains_for_lost_end(1));
}

#[cfg(debug_assertions)]
mod planted {
    use holdfast_storage_node_consensus::bugs;
    use holdfast_testkit_planted::with;

    #[test]
    fn a_lost_end_that_blocks_two_voters_is_found() {
        assert!(!with(bugs::LOST_END_BLOCKS_PAIR, || super::abstains_for_lost_end(2)));
    }

    #[test]
    fn a_trusted_old_hard_state_is_found() {
        assert!(with(bugs::OLD_HARD_STATE_TRUSTED, super::newer_log_votes));
    }

    #[test]
    fn a_lost_end_that_is_never_reset_is_found() {
        assert_eq!(with(bugs::FORGOTTEN_END_STAYS, super::votes_by_a_lost_end), [Some(false), Some(false)]);
    }

    #[test]
    fn a_distrusted_leader_that_keeps_its_entries_is_found() {
        assert_eq!(with(bugs::FORGETFUL_LEADER_KEEPS_ENTRIES, super::log_of_distrusted_leader), [1, 2, 2]);
    }

    #[test]
    fn a_late_vote_that_counts_is_found() {
        assert!(with(bugs::LATE_VOTE_COUNTS, super::late_vote_elects));
    }
}
