//! Elections after the last write to a log was torn or spoiled.

use std::time::Duration;

use holdfast_storage_node_consensus::{Configuration, HardState, MessageBody, Standing};
use holdfast_testkit_seeds::for_each_seed;
use holdfast_types::log::{LogIndex, Position, Term};

use crate::cluster::bench::{Bench, entries};
use crate::cluster::world::World;
use crate::cluster::world::properties::Property;
use crate::cluster::{Disk, TAIL_WAIT, configuration, number, replica};

/// Replica 1 with two entries of term 1, and a doubtful third one.
fn in_doubt(configuration: Configuration) -> Bench {
    let mut disk = Disk::empty(configuration);
    disk.hard_state = HardState { term: Term(1), vote: None };
    disk.entries = entries(1, &[1, 1, 1]);
    disk.spoil(1);
    Bench::start(disk)
}

/// Whether the next candidacy succeeds with these votes.
fn is_elected(bench: &mut Bench, certain: &[u8], doubtful: &[u8]) -> bool {
    bench.time_out();
    bench.flush();
    for pre in [true, false] {
        for voter in doubtful {
            bench.answer(*voter, 2, MessageBody::DoubtfulVote { pre });
        }
        for voter in certain {
            bench.answer(*voter, 2, MessageBody::VoteReply { pre, granted: true });
        }
        if bench.standing() != Standing::Candidate {
            break;
        }
    }
    bench.standing() == Standing::Leader
}

/// The voters without which the leader has dropped entries, if it has.
fn unheard(bench: &Bench) -> Option<Vec<u8>> {
    bench.node.raft.dropped_tail().map(|dropped| dropped.unheard.iter().copied().map(number).collect())
}

#[test]
fn a_vote_is_doubtful_if_the_candidate_lacks_only_doubtful_entries_and_knows_such_votes() {
    for pre in [true, false] {
        for (index, version, expected) in [
            (1, 9, MessageBody::VoteReply { pre, granted: false }),
            (2, 9, MessageBody::DoubtfulVote { pre }),
            (2, 8, MessageBody::VoteReply { pre, granted: true }),
            (3, 9, MessageBody::VoteReply { pre, granted: true }),
        ] {
            let mut bench = in_doubt(configuration(&[1, 2, 3], &[]));
            bench.node.reads.insert(2, version);
            let last = Position { term: Term(1), index: LogIndex(index) };
            let sent = bench.answer(2, 2, MessageBody::Vote { pre, last, transfer: false });
            assert_eq!(sent[0].1.body, expected);
        }
    }
}

#[test]
fn certain_votes_in_every_majority_prove_that_nothing_is_lost() {
    for (voters, certain) in
        [(&[1, 2][..], &[2][..]), (&[1, 2, 3], &[2, 3]), (&[1, 2, 3, 4], &[2, 3]), (&[1, 2, 3, 4, 5], &[2, 3, 4])]
    {
        let mut bench = in_doubt(configuration(voters, &[]));
        assert!(!is_elected(&mut bench, &certain[1..], &[]), "{voters:?}");
        assert!(is_elected(&mut bench, certain, &[]), "{voters:?}");
        assert_eq!((unheard(&bench), bench.node.raft.tail_wait()), (None, None));
    }
}

#[test]
fn a_change_of_members_needs_that_proof_on_both_sides() {
    let outgoing = configuration(&[1, 2, 3], &[]).members;
    let mut bench = in_doubt(Configuration { outgoing, ..configuration(&[1, 2, 4], &[]) });
    assert!(!is_elected(&mut bench, &[2, 3], &[]));
    assert!(!is_elected(&mut bench, &[2, 4], &[]));
    assert!(is_elected(&mut bench, &[2, 3, 4], &[]));
}

#[test]
fn entries_that_no_voter_has_are_dropped_at_once() {
    for voters in [&[1][..], &[1, 2], &[1, 2, 3]] {
        let mut bench = in_doubt(configuration(voters, &[]));
        assert!(is_elected(&mut bench, &[], &voters[1..]), "{voters:?}");
        assert_eq!(unheard(&bench), Some(vec![]));
    }
}

#[test]
fn a_voter_is_awaited_until_the_limit() {
    let mut bench = Bench::new(&[1, 2, 3], &[1, 1], 1);
    // The time without a majority does not count.
    assert!(!is_elected(&mut bench, &[], &[2]));
    bench.wait(TAIL_WAIT);
    for _ in 0..3 {
        assert!(!is_elected(&mut bench, &[], &[2]));
        assert_eq!(bench.node.raft.tail_wait().unwrap().voters, [replica(3)]);
        bench.wait(TAIL_WAIT / 3);
    }
    assert!(is_elected(&mut bench, &[], &[2]));
    assert_eq!(unheard(&bench), Some(vec![3]));
}

#[test]
fn a_voter_is_awaited_until_it_is_declared_lost() {
    let mut bench = in_doubt(configuration(&[1, 2, 3, 4, 5], &[]));
    for lost in [4, 5] {
        assert!(!is_elected(&mut bench, &[2, 3], &[]));
        bench.node.raft.on_voter_lost(replica(lost));
    }
    assert!(is_elected(&mut bench, &[2, 3], &[]));
    assert_eq!(unheard(&bench), Some(vec![4, 5]));
}

#[test]
fn a_leader_ends_the_wait_and_the_doubt() {
    let mut bench = in_doubt(configuration(&[1, 2, 3], &[]));
    assert!(!is_elected(&mut bench, &[3], &[]));
    bench.append(2, (1, 2), 0, entries(3, &[1]));
    assert_eq!((bench.node.raft.tail_wait(), bench.node.raft.has_doubtful_tail()), (None, false));
}

fn run_with_a_disk_that_spoils(seed: u64) {
    let mut world = World::new(seed, Property::LeaderCompleteness);
    world.damage = false;
    world.spoiling = Some(1 + (seed % 3) as u8);
    world.run(Duration::from_secs(20));
    world.heal();
    world.run(Duration::from_secs(10));
    world.must_propose();
}

#[test]
fn one_disk_that_spoils_its_last_writes_loses_no_committed_entry() {
    for_each_seed(1..=60, run_with_a_disk_that_spoils);
}

#[cfg(debug_assertions)]
mod planted {
    use holdfast_storage_node_consensus::bugs;
    use holdfast_testkit_planted::must_find;

    #[test]
    fn a_doubtful_vote_that_counts_is_found() {
        must_find(bugs::DOUBTFUL_VOTE_COUNTS, || (1..=60).for_each(super::run_with_a_disk_that_spoils));
    }
}
