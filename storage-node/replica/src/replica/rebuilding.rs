//! Rebuilds as a [`Replica`] executes them: [its own](own), and as leader [those of its peers](serving).
//!
//! A rebuild of a group with snapshots is a sequence of rebuilds, one for each snapshot and one for the checkpoint. A
//! receiver that installs the state of a snapshot keeps the map as a snapshot, because the state names a snapshot at its
//! index. A receiver that has already applied the snapshot's entry answers that it is done. At the end of the last
//! rebuild, the store compares its snapshots with those that the state names: a replica that lacks one does not become
//! complete.

mod own;
mod serving;
mod tombstones;

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_types::id::ReplicaId;
use holdfast_types::log::{LogIndex, Position};
use holdfast_types::time::Timestamp;

use crate::rebuild::RebuildProgress;
use crate::rebuild::message::RebuildMessage;
use crate::rebuild::receiver::Offer;
use crate::replica::rebuilding::own::OwnRebuild;
use crate::replica::rebuilding::serving::ServedRebuilds;
use crate::replica::rebuilding::tombstones::GroupCheckpoints;
use crate::replica::{Answer, Context, Output, Replica, StateMachine};

/// Counts of this replica's own rebuilds, for people and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RebuildCounters {
    pub installed: u64,
    /// Installs that transferred a snapshot; included in `installed`.
    pub snapshots: u64,
    pub given_up: u64,
    /// Installs whose map differed from the sender's at the end, so that slots were compared from the beginning.
    pub hash_mismatches: u64,
}

/// Queries to the store that are not answered yet.
#[derive(Debug, Default)]
struct Fetches {
    /// Number of the last query; never falls.
    last_number: u64,
    /// By number, for whom the answer is: the rebuild of a peer, or with `None` this replica's own.
    unanswered: BTreeMap<u64, Option<ReplicaId>>,
}

impl Fetches {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn expect_answer(&mut self, number: u64, of: Option<ReplicaId>) {
        self.unanswered.insert(number, of);
    }
}

/// The rebuilds of one replica.
pub(super) struct Rebuilds<S> {
    /// Leaders: the rebuilds of peers. Empty on other replicas.
    served: ServedRebuilds,
    /// This replica's own rebuild.
    own: OwnRebuild<S>,
    /// Leaders: up to where no peer will need tombstones.
    checkpoints: GroupCheckpoints,
    /// Queries to the store, of either side.
    fetches: Fetches,
    /// Messages to send at the end of the next `process_pending`, which takes them.
    replies: Vec<(ReplicaId, RebuildMessage)>,
}

impl<S> Rebuilds<S> {
    /// `installing_to` is the value read from the disk.
    pub fn new(installing_to: u64, now: Timestamp) -> Rebuilds<S> {
        Rebuilds {
            served: ServedRebuilds::default(),
            own: OwnRebuild::new(installing_to, now),
            checkpoints: GroupCheckpoints::default(),
            fetches: Fetches::default(),
            replies: Vec::new(),
        }
    }

    /// Whether the state here is incomplete or about to be replaced, so that nothing may be applied.
    pub fn installing(&self) -> bool {
        self.own.is_installing()
    }

    pub fn serves_any(&self) -> bool {
        !self.served.is_empty()
    }

    pub fn assert_invariants(&self) {
        self.own.assert_invariants();
        assert!(self.fetches.unanswered.last_key_value().is_none_or(|(number, _)| *number <= self.fetches.last_number));
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        self.served.deadline().into_iter().chain(self.own.deadline()).min()
    }

    pub fn on_deadline(&mut self, now: Timestamp) {
        self.served.on_deadline(now);
        self.own.on_deadline(now);
    }

    /// The leader's log no longer has the entries that the peer needs.
    pub fn on_needed(&mut self, peer: ReplicaId, now: Timestamp) {
        self.served.on_needed(peer, now);
    }

    /// A checkpoint of this state has started.
    pub fn note_checkpoint(&mut self, position: Position, state: Bytes) {
        self.served.note_checkpoint(position, state);
    }

    /// The lowest index above which rebuilds need the log.
    pub fn pinned(&self, now: Timestamp) -> Option<LogIndex> {
        self.served.pinned(now)
    }
}

impl<S: StateMachine> Replica<S> {
    /// Progress of the rebuilds that this replica serves, or served last.
    pub fn rebuilds(&self) -> Vec<(ReplicaId, RebuildProgress)> {
        self.rebuilds.served.progress()
    }

    /// Whether this replica is being rebuilt; it applies nothing meanwhile.
    pub fn installing(&self) -> bool {
        self.rebuilds.installing()
    }

    pub fn rebuild_counters(&self) -> RebuildCounters {
        self.rebuilds.own.counters
    }

    pub fn on_rebuild_message(&mut self, context: &mut Context<'_>, from: ReplicaId, message: RebuildMessage) {
        if self.stopped.is_some() {
            return;
        }
        match &message {
            RebuildMessage::Want => self.on_want(context, from),
            RebuildMessage::Checkpointed { index } => self.on_checkpointed(from, LogIndex(*index)),
            RebuildMessage::Forget { below } => self.on_forget(context, from, LogIndex(*below)),
            RebuildMessage::Offer { id, position, hash, state_bytes } => {
                let (id, position, hash, state_bytes) = (*id, *position, *hash, *state_bytes);
                self.on_offer(context, Offer { id, from, position, hash, state_bytes });
            }
            RebuildMessage::AskChanges { id, .. }
            | RebuildMessage::AskSlot { id, .. }
            | RebuildMessage::AskState { id, .. }
            | RebuildMessage::Probe { id, .. }
            | RebuildMessage::Done { id } => self.on_receiver_message(context, from, *id, &message),
            RebuildMessage::Abort { id } => {
                self.on_receiver_message(context, from, *id, &message);
                self.on_sender_message(context, from, *id, message);
            }
            RebuildMessage::Changes { id, .. }
            | RebuildMessage::Slot { id, .. }
            | RebuildMessage::State { id, .. }
            | RebuildMessage::ProbeReply { id, .. } => self.on_sender_message(context, from, *id, message),
        }
        self.assert_invariants();
    }

    /// The store's answer to an [`Output::Fetch`].
    pub fn on_fetched(&mut self, context: &mut Context<'_>, request: u64, answer: Answer) {
        debug_assert!(request <= self.rebuilds.fetches.last_number, "only a query that was made is answered");
        let Some(of) = self.rebuilds.fetches.unanswered.remove(&request) else { return };
        match (of, answer) {
            (None, Answer::Changes(result)) => {
                if let Some(receiver) = &mut self.rebuilds.own.receiver {
                    receiver.on_own(context.now, result);
                }
            }
            (Some(peer), answer) => {
                let Some(sender) = self.rebuilds.served.sender(peer) else { return };
                match answer {
                    Answer::Changes(result) => sender.on_changes(request, result),
                    Answer::Slot(result) => sender.on_slot(request, result),
                }
            }
            (None, Answer::Slot(_)) => {}
        }
        self.assert_invariants();
    }

    /// Executes the steps of all rebuilds that follow from the events since the last call.
    pub(super) fn drive_rebuilds(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        self.serve(context, outputs);
        self.prepare_own(context, outputs);
        self.advance_own(context, outputs);
        self.ask_leader(context.now, outputs);
        for (to, message) in std::mem::take(&mut self.rebuilds.replies) {
            outputs.push(Output::SendRebuild { to, message });
        }
    }
}
