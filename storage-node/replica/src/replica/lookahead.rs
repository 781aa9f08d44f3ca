//! [`Lookahead`]: the outcomes of entries that a quorum has flushed before the leader's own disk has.
//!
//! Such an entry is committed, so its outcome is fixed. But it may not be applied here, because a checkpoint must contain
//! nothing that the log on this disk lacks. So the leader applies it to a copy of its state machine, which changes no block.
//! Reads still wait until the entry is applied.

use holdfast_storage_node_consensus::{Body, Command as _};
use holdfast_types::log::LogIndex;

use crate::replica::{Output, Replica, StateMachine};

/// How far the reported outcomes may be ahead of the applied entries. Beyond that, writes wait for the leader's disk: their
/// requests are kept until they are applied, and a read waits for all of them.
const AHEAD_ENTRIES_MAX: u64 = 512;
const AHEAD_BYTES_MAX: usize = 16 << 20;
/// A copy that is further behind the applied entries is replaced by a new one.
const BEHIND_ENTRIES_MAX: u64 = 64;

/// A copy of the state machine to which only committed entries were applied.
#[derive(Debug)]
pub(super) struct Lookahead<S> {
    state_machine: S,
    /// The last entry that was applied to it.
    index: LogIndex,
}

impl<S: StateMachine> Replica<S> {
    /// Reports the outcomes of the entries that are committed and not applied yet, each once.
    pub(super) fn decide_committed(&mut self, outputs: &mut Vec<Output<S::Outcome>>) {
        if !self.raft.is_leader() || self.stopped.is_some() {
            self.lookahead = None;
            return;
        }
        let applied = self.applied.position.index;
        let last = self.raft.committed().min(LogIndex(applied.0 + AHEAD_ENTRIES_MAX));
        if last <= applied {
            return;
        }
        let can_follow =
            |index: LogIndex| index.0 + BEHIND_ENTRIES_MAX >= applied.0 && self.raft.position_at(index).is_some();
        let new = || Some(Box::new(Lookahead { state_machine: self.applied.state_machine.fork()?, index: applied }));
        let Some(mut copy) = self.lookahead.take().filter(|copy| can_follow(copy.index)).or_else(new) else { return };
        let mut ahead_bytes = 0;
        for index in (copy.index.min(applied).0 + 1..=last.0).map(LogIndex) {
            let entry = self.raft.entry(index).expect("a leader has all entries up to the committed one");
            if let Body::Command(command) = &entry.body {
                ahead_bytes += if index > applied { command.size_bytes() } else { 0 };
                if ahead_bytes > AHEAD_BYTES_MAX {
                    break;
                }
                if index > copy.index {
                    // The replica stops when it comes to this entry itself.
                    let Ok(result) = copy.state_machine.apply(index, command) else { break };
                    let decided = Output::Decided { position: entry.position, outcome: result.outcome };
                    outputs.extend((index > applied).then_some(decided));
                }
            }
            copy.index = copy.index.max(index);
        }
        self.lookahead = Some(copy);
    }
}
