//! How long tombstones of discarded slots are kept: until no rebuild can begin below them.
//!
//! Independently of rebuilds, every replica reports its checkpoint to the leader, and the leader sends all of them the
//! lowest checkpoint. Older tombstones may be deleted: only a new replica of a clone starts below it, and compares all
//! slots if the hash of its map differs. If a message is lost, the next checkpoint's replaces it.

use std::collections::BTreeMap;

use holdfast_types::id::ReplicaId;
use holdfast_types::log::LogIndex;

use crate::rebuild::message::RebuildMessage;
use crate::replica::{Context, Replica, StateMachine};

/// What a leader knows about the checkpoints of its group. It stays true when the leadership ends, because a checkpoint
/// never falls.
#[derive(Debug, Default)]
pub(super) struct GroupCheckpoints {
    /// The highest checkpoint index that each other replica has reported to this one as leader.
    reported: BTreeMap<ReplicaId, LogIndex>,
    /// The index below which tombstones were last deleted; never falls.
    forgotten_below: LogIndex,
}

impl<S: StateMachine> Replica<S> {
    /// A checkpoint was taken here. A follower reports it to the leader; the leader computes the lowest checkpoint of
    /// all replicas.
    pub(in crate::replica) fn report_checkpoint(&mut self, context: &mut Context<'_>) {
        let own = self.checkpoints.durable;
        if !self.raft.is_leader() {
            let message = RebuildMessage::Checkpointed { index: own.0 };
            let leader = self.raft.leader().filter(|leader| *leader != self.id);
            return self.rebuilds.replies.extend(leader.map(|leader| (leader, message)));
        }
        let group = &mut self.rebuilds.checkpoints;
        let checkpoint = |replica: ReplicaId| {
            if replica == self.id { own } else { group.reported.get(&replica).copied().unwrap_or_default() }
        };
        let least = self.applied.configuration.replicas().map(checkpoint).min().unwrap_or_default();
        // A configuration that is not applied yet may have more members.
        let is_applied = self.raft.configuration() == &self.applied.configuration;
        if is_applied && least > group.forgotten_below {
            group.forgotten_below = least;
            context.store.forget_tombstones(self.group, least.0);
            let peers = self.membership.directory().keys().filter(|replica| **replica != self.id);
            let forget = |replica: &ReplicaId| (*replica, RebuildMessage::Forget { below: least.0 });
            self.rebuilds.replies.extend(peers.map(forget));
        }
    }

    pub(super) fn on_checkpointed(&mut self, from: ReplicaId, index: LogIndex) {
        if self.membership.directory().contains_key(&from) {
            let known = self.rebuilds.checkpoints.reported.entry(from).or_default();
            *known = index.max(*known);
        }
    }

    pub(super) fn on_forget(&mut self, context: &mut Context<'_>, from: ReplicaId, below: LogIndex) {
        if self.membership.directory().contains_key(&from) && below <= self.checkpoints.durable {
            context.store.forget_tombstones(self.group, below.0);
        }
    }
}
