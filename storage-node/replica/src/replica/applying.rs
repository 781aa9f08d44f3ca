//! [`AppliedState`]: the replicated state, and how committed entries change it.

use holdfast_storage_node_consensus::{Body, Configuration};
use holdfast_storage_node_store::group::{Mutation, StoreError};
use holdfast_storage_node_store::store::Store;
use holdfast_types::change::Mutations;
use holdfast_types::log::{LogIndex, Position};

use crate::bugs;
use crate::replica::{Keeping, Newer, Output, Replica, StateMachine, Stopped};

/// The state as of one position in the log. Changed by each applied entry, replaced when an install finishes.
#[derive(Debug)]
pub(super) struct AppliedState<S> {
    /// The state machine as of `position`.
    pub state_machine: S,
    /// The last entry applied to `state_machine` and to the store's map. Rises entry by entry; an install sets it to the
    /// installed position. Never above `apply_to`.
    pub position: Position,
    /// The highest index known to be committed and durable here; the next `process_pending` applies everything up to
    /// it. Raised by `Effect::Committed`; falls back to `position` when the log is discarded.
    pub apply_to: LogIndex,
    /// The configuration as of `position`; the configuration in force may be newer.
    pub configuration: Configuration,
    /// Reads that wait until their index is applied: index and token. Removed when it is.
    pub reads: Vec<(LogIndex, u64)>,
}

/// What an entry changes outside the state machine.
#[derive(Default)]
struct Consequences {
    mutations: Mutations,
    keeping: Option<Keeping>,
}

impl<S: StateMachine> Replica<S> {
    /// Applies everything that is committed and durable here.
    pub(super) fn apply(&mut self, store: &mut Store, outputs: &mut Vec<Output<S::Outcome>>) {
        if self.rebuilds.installing() || self.stopped.is_some() {
            return;
        }
        let mut late = None;
        while self.applied.position.index < self.applied.apply_to {
            let index = self.applied.position.index.next();
            let position = self.raft.position_at(index).expect("a committed entry above the applied one is in the log");
            assert!(position.term >= self.applied.position.term, "the terms of a log do not fall");
            let Some(Consequences { mutations, mut keeping }) = self.apply_entry(index, outputs) else { return };
            if !mutations.is_empty() {
                store.apply(self.group, index.0, mutations);
            } else if keeping.is_none() && !bugs::UNUSED_RESERVATION_KEPT.is_planted() {
                store.end_unused_reservation(self.group, index.0);
            }
            self.applied.position = position;
            if bugs::SNAPSHOT_AFTER_BATCH.is_planted() && keeping == Some(Keeping::Keep) {
                late = keeping.take();
            }
            if index == self.applied.apply_to {
                keeping = keeping.or(late.take());
            }
            if let Some(keeping) = keeping
                && let Err(error) = self.keep(store, keeping)
            {
                return self.stop(Stopped::Failed, error.to_string(), outputs);
            }
        }
        self.answer_waiting(outputs);
    }

    /// Applies one entry to the state machine or to the configuration. `None` if this build cannot read it: the replica
    /// has stopped before the entry, because skipping it would make its state differ from that of the others.
    fn apply_entry(&mut self, index: LogIndex, outputs: &mut Vec<Output<S::Outcome>>) -> Option<Consequences> {
        let entry = self.raft.entry(index).expect("the caller has found it");
        let command = match &entry.body {
            Body::Noop => return Some(Consequences::default()),
            Body::Configuration(configuration) => {
                if configuration.version > self.known_version {
                    return self.stop_behind(configuration.version, outputs);
                }
                if configuration.version > self.applied.configuration.version {
                    outputs.push(Output::VersionRaised);
                }
                self.applied.configuration.clone_from(configuration);
                return Some(Consequences::default());
            }
            Body::Command(command) => command,
        };
        // Only happens if a node is configured to read less than its build can; otherwise it could not determine the
        // version.
        if S::version(command) > self.known_version {
            return self.stop_behind(S::version(command), outputs);
        }
        let applied = match self.applied.state_machine.apply(index, command) {
            Ok(applied) => applied,
            Err(error) => {
                let reason = format!("log entry {} of group {} cannot be applied: {error}", index.0, self.group);
                self.stop(Stopped::AtEntry, reason, outputs);
                return None;
            }
        };
        let mut mutations = applied.mutations;
        if bugs::DISCARD_ON_LEADER_ALONE.is_planted() && !self.raft.is_leader() {
            mutations.retain(|mutation| !matches!(mutation, Mutation::Zero { discard: true, .. }));
        }
        self.checkpoints.has_discard |= mutations.iter().any(|mutation| matches!(mutation, Mutation::Zero { .. }));
        self.checkpoints.applied_bytes += command.header.len() + command.payload.len();
        outputs.push(Output::Applied { position: entry.position, outcome: applied.outcome });
        Some(Consequences { mutations, keeping: applied.keeping })
    }

    /// Stops before an entry that is newer than this node reads.
    fn stop_behind(&mut self, version: u16, outputs: &mut Vec<Output<S::Outcome>>) -> Option<Consequences> {
        let newer = Newer { group: self.group, version, reads: self.known_version };
        self.stop(Stopped::AtEntry, newer.to_string(), outputs);
        None
    }

    /// Takes or deletes a snapshot, as the last applied entry requires.
    fn keep(&mut self, store: &mut Store, keeping: Keeping) -> Result<(), StoreError> {
        let index = self.applied.position.index.0;
        match keeping {
            Keeping::Drop { index: snapshot } => {
                store.delete_snapshot(self.group, snapshot, index);
                Ok(())
            }
            Keeping::Keep => store.take_snapshot(self.group, index, self.group_state()),
        }
    }

    /// Reports what waited for the entries that are applied now.
    fn answer_waiting(&mut self, outputs: &mut Vec<Output<S::Outcome>>) {
        let Position { term, index } = self.applied.position;
        if let Some(term) = self.leadership.serving_when_applied.take_if(|waits| *waits <= term) {
            outputs.push(Output::Serving(term));
        }
        for (_, token) in self.applied.reads.extract_if(.., |(waits, _)| *waits <= index) {
            outputs.push(Output::ReadReady { token });
        }
    }
}
