//! Followers whose disks stay full.

use std::time::Duration;

use holdfast_storage_node_consensus::{AppendResult, Message, MessageBody, Shortage};
use holdfast_types::log::LogIndex;

use crate::cluster::bench::{Bench, SUPPORT, has};
use crate::cluster::{Number, replica};

const STEP: Duration = Duration::from_millis(10);
const STEPS_PER_SECOND: u32 = 100;

/// Replica 1 leads, 2 takes all entries, and 3 takes none while it has a shortage.
struct Group {
    bench: Bench,
    shortage: Option<Shortage>,
    /// The end of the log of replica 3.
    last: u64,
}

impl Group {
    /// Writes in every step. Returns the number of appends with entries that replica 3 has got.
    fn write_for(&mut self, seconds: u32) -> usize {
        let mut appends = 0;
        for _ in 0..seconds * STEPS_PER_SECOND {
            self.bench.promised_by(&[2, 3], SUPPORT);
            self.bench.propose(1).expect("the leader accepts proposals");
            let mut sent = self.bench.flush();
            appends += self.answer_all(sent);
            sent = self.bench.wait(STEP);
            appends += self.answer_all(sent);
        }
        appends
    }

    fn answer_all(&mut self, mut sent: Vec<(u8, Message<Number>)>) -> usize {
        let mut appends = 0;
        while !sent.is_empty() {
            let (to, message) = sent.remove(0);
            let MessageBody::Append { previous, entries, round, .. } = message.body else { continue };
            let end = previous.index.0 + entries.len() as u64;
            appends += usize::from(to == 3 && !entries.is_empty());
            let reply = match self.shortage.filter(|_| to == 3 && end > self.last) {
                Some(of) => {
                    let last = LogIndex(self.last);
                    let result = AppendResult::Full { last, of };
                    MessageBody::AppendReply { result, flushed: last, round, support: SUPPORT }
                }
                None => has(end, end, round),
            };
            if to == 3 && self.shortage.is_none() {
                self.last = self.last.max(end);
            }
            sent.extend(self.bench.answer(to, 2, reply));
        }
        appends
    }
}

#[test]
fn a_follower_that_stays_full_gets_one_append_at_long_intervals_and_catches_up_afterwards() {
    for shortage in [Shortage::Data, Shortage::Passing] {
        let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
        bench.promised_by(&[2, 3], SUPPORT);
        [2, 3].into_iter().for_each(|peer| bench.acknowledge(peer, 2, 2, 2));
        let mut group = Group { bench, shortage: Some(shortage), last: 2 };
        group.write_for(2);
        let appends = group.write_for(6);
        assert!((1..=11).contains(&appends), "{appends} appends during {shortage:?}");
        group.shortage = None;
        group.write_for(2);
        assert_eq!(group.last, group.bench.committed());
    }
}

#[test]
fn a_leader_withdraws_entries_only_if_the_next_one_can_commit() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
    bench.promised_by(&[2, 3], SUPPORT);
    [2, 3].into_iter().for_each(|peer| bench.acknowledge(peer, 2, 2, 2));
    for _ in 0..2 {
        bench.propose(1).unwrap();
    }
    bench.flush();
    bench.acknowledge(2, 2, 4, 3);
    let now = bench.now;
    bench.node.call(|raft, liveness| raft.on_suspect(now, liveness, replica(2)));
    let withdraw = |bench: &mut Bench| {
        bench.node.call(|raft, liveness| raft.withdraw_uncommitted(now, liveness));
        (bench.node.raft.is_leader(), bench.node.raft.last_index())
    };
    assert_eq!(withdraw(&mut bench), (true, LogIndex(4)), "the voter that answers lacks a committed entry");
    bench.acknowledge(3, 2, 4, 3);
    assert_eq!(withdraw(&mut bench), (false, LogIndex(3)));
}
