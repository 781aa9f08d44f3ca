//! [`Replica`]: the order in which writes become durable, entries are applied and messages are sent.
//!
//! Invariants:
//! 1. A message is sent only after the store has reported the write that it depends on as flushed.
//! 2. Entries are applied in log order, once, and only when committed *and* durable here. A leader may report the
//!    outcome of a committed entry before that; see `lookahead`.
//! 3. A checkpoint describes exactly the state at the last applied entry; the log is released only up to a durable
//!    checkpoint.
//! 4. A command that this build cannot read stops the replica; it is never skipped.
//! 5. An entry is proposed only if the group's configuration allows its version, which it does once every member reads
//!    that version. A replica that gets a newer entry than it reads stops.
//! 6. While another replica's slots replace this one's, nothing is applied; see `rebuilding`.
//!
//! Each part of the state has an owner in a module of its own, with the methods of `Replica` that change it.

mod applying;
mod checkpoints;
mod context;
mod group_state;
mod invariants;
mod leadership;
mod lookahead;
mod membership;
mod persistence;
mod rebuilding;
mod recovered_log;
mod slowness;
mod state_machine;
mod unapplied;

use std::collections::BTreeMap;

use holdfast_storage_node_consensus::{
    Body, Configuration, DroppedTail, Effect, Message, MessageBody, Options, Raft, Restored, Status, TailWait,
};
use holdfast_storage_node_store::group::RecoveredGroup;
use holdfast_storage_node_store::store::Store;
use holdfast_types::id::{GroupId, NodeId, ReplicaId};
use holdfast_types::log::{Position, Term};
use holdfast_types::memory::recycle;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::codec::{DecodeError, Directory, LogCommand, Snapshot};
use crate::replica::applying::AppliedState;
use crate::replica::checkpoints::Checkpoints;
use crate::replica::leadership::Leadership;
use crate::replica::lookahead::Lookahead;
use crate::replica::membership::{Membership, View};
use crate::replica::persistence::PersistQueue;
use crate::replica::rebuilding::Rebuilds;
use crate::replica::recovered_log::{RecoveredLog, StoredLog};
use crate::replica::slowness::Slowness;

pub use crate::replica::context::{Answer, Buffers, Context, Fetch, Output};
pub use crate::replica::group_state::{
    checkpointed_state, cloned_state, initial_state, initial_state_at, snapshot_state,
};
pub use crate::replica::rebuilding::RebuildCounters;
pub use crate::replica::state_machine::{Applied, Keeping, StateMachine};

/// Why a replica cannot be restored from recovered bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("cannot decode the {what} of group {group}")]
    Decode { group: GroupId, what: &'static str, source: DecodeError },
    #[error(transparent)]
    Newer(#[from] Newer),
}

/// The group has log entries that this node cannot read, so its replica does not take part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group} has log entries of version {version}, and this node reads up to {reads}: upgrade it")]
pub struct Newer {
    pub group: GroupId,
    pub version: u16,
    pub reads: u16,
}

/// How a replica has stopped. It then handles no event and sends nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopped {
    /// Before an entry that it cannot apply. Its state up to there is complete, so it still takes checkpoints and frees
    /// log space.
    AtEntry,
    /// By an error of the store or the disk.
    Failed,
}

/// The state of one replica. A call changes the core immediately; `process_pending` then writes, applies and sends what
/// follows from it.
pub struct Replica<S> {
    /// The group that this replica belongs to; never changes.
    group: GroupId,
    /// This replica's identifier; never changes.
    id: ReplicaId,
    /// The newest entry version that this node reads; never changes.
    known_version: u16,
    /// The consensus core, with the log in memory. Every event of the group passes through it.
    raft: Raft<LogCommand>,
    /// The nodes of the other replicas. Follows the configuration in force after every call of the core.
    membership: Membership,
    /// Writes that are not durable yet, and the messages that wait for them. Filled by the effects of the core, emptied
    /// when the store reports a flush.
    queue: PersistQueue,
    /// The replicated state as of the last applied entry. Changed by committed entries, and by the end of an install.
    applied: AppliedState<S>,
    /// Only while this replica leads, from the first time that other replicas commit an entry without it.
    lookahead: Option<Box<Lookahead<S>>>,
    /// The last durable checkpoint and the next one. Never ahead of `applied`.
    checkpoints: Checkpoints,
    /// What this replica remembers while it leads; the default while it does not.
    leadership: Leadership,
    /// How fast the voters are, as measured while this replica leads.
    slowness: Slowness,
    /// Members that a client did not reach while they led, and when this replica last asked them for the leadership.
    unreached: BTreeMap<ReplicaId, Timestamp>,
    /// The rebuilds that this replica serves, and its own.
    rebuilds: Rebuilds<S>,
    /// Why the disk failed, as reported by the shard; the next `process_pending` stops the replica with this reason.
    disk_failure: Option<String>,
    /// `None` while this replica takes part in its group. Set once, by `stop`.
    stopped: Option<Stopped>,
}

impl<S: StateMachine> Replica<S> {
    /// Restores a replica from what the store recovered. `state_machine` has the state of the checkpoint, see
    /// [`checkpointed_state`]. `options.id` is overwritten. `reads` is the newest entry version that this node reads.
    ///
    /// A newer or broken build wrote part of the durable state.
    pub fn restore(
        recovered: RecoveredGroup,
        state_machine: S,
        options: Options,
        reads: u16,
        now: Timestamp,
    ) -> Result<Replica<S>, RestoreError> {
        let (group, id, installing_to) = (recovered.group, recovered.replica, recovered.installing);
        let Snapshot { configuration, .. } = Snapshot::decode(&recovered.checkpoint.state)
            .map_err(|source| RestoreError::Decode { group, what: "checkpoint", source })?;
        if configuration.version > reads {
            return Err(Newer { group, version: configuration.version, reads }.into());
        }
        let stored = StoredLog::decode(recovered)?;
        let (checkpoint, is_damaged) = (stored.checkpoint, stored.is_damaged);
        let stored_hard_state = stored.durable.hard_state;
        let log = RecoveredLog::new(stored);
        let mut queue = PersistQueue::new(group, log.hard_state, log.starts_anew);
        if is_damaged || log.hard_state != stored_hard_state {
            // The damage and the former end of the log are stored before any new entry: from then on the store does not
            // report them again.
            queue.store_hard_state_next();
        }
        let restored = Restored {
            hard_state: log.hard_state,
            base: log.base,
            configuration: configuration.clone(),
            entries: log.entries,
            committed: log.committed,
            distrusted: log.is_distrusted,
            forgotten: log.forgotten,
            doubtful: log.doubtful,
            stranded: log.stranded,
        };
        let mut raft = Raft::new(Options { id, ..options }, restored, now);
        // An install that was interrupted has left slots of two states here: only another install leads to a usable
        // one, and nothing is applied before.
        raft.set_installing(now, installing_to > 0);
        let mut membership = Membership::default();
        membership.refresh(raft.configuration(), raft.leader());
        Ok(Replica {
            group,
            id,
            known_version: reads,
            raft,
            membership,
            queue,
            applied: AppliedState {
                state_machine,
                position: checkpoint,
                apply_to: log.committed,
                configuration,
                reads: Vec::new(),
            },
            lookahead: None,
            checkpoints: Checkpoints { durable: checkpoint.index, ..Checkpoints::default() },
            leadership: Leadership::default(),
            slowness: Slowness::default(),
            unreached: BTreeMap::new(),
            rebuilds: Rebuilds::new(installing_to, now),
            disk_failure: None,
            stopped: None,
        })
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Reserves again the disk space that recovered entries need. Called after a start, before anything is appended:
    /// only the commands determine this space, so the store cannot do it alone.
    pub fn reserve_recovered_footprint(&self, store: &mut Store) {
        let mut index = self.applied.position.index.next();
        while let Some(entry) = self.raft.entry(index) {
            if let Body::Command(command) = &entry.body {
                store.reserve_recovered_footprint(self.group, index.0, S::footprint(command));
            }
            index = index.next();
        }
    }

    pub fn id(&self) -> ReplicaId {
        self.id
    }

    pub fn state_machine(&self) -> &S {
        &self.applied.state_machine
    }

    /// The state machine as it would be if all entries in the log here were committed.
    ///
    /// Why this build cannot read an entry.
    pub fn foreseen(&self) -> Result<S, String> {
        let mut state_machine = S::decode_state(&self.applied.state_machine.encode_state())?;
        let mut index = self.applied.position.index.next();
        while let Some(entry) = self.raft.entry(index) {
            if let Body::Command(command) = &entry.body {
                state_machine.apply(index, command).map_err(|error| error.to_string())?;
            }
            index = index.next();
        }
        Ok(state_machine)
    }

    pub fn directory(&self) -> &Directory {
        self.membership.directory()
    }

    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.membership.directory().get(&replica).copied()
    }

    pub fn applied(&self) -> Position {
        self.applied.position
    }

    pub fn term(&self) -> Term {
        self.raft.term()
    }

    pub fn leader(&self) -> Option<ReplicaId> {
        self.raft.leader()
    }

    pub fn status(&self) -> Status {
        self.raft.status()
    }

    /// See [`Raft::has_doubtful_tail`].
    pub fn has_doubtful_tail(&self) -> bool {
        self.raft.has_doubtful_tail()
    }

    pub fn tail_wait(&self) -> Option<&TailWait> {
        self.raft.tail_wait().filter(|_| self.stopped.is_none())
    }

    pub fn dropped_tail(&self) -> Option<&DroppedTail> {
        self.raft.dropped_tail()
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        match self.stopped {
            None => [
                self.raft.deadline(),
                self.leadership.deadline(),
                self.rebuilds.deadline(),
                self.checkpoints.deadline(),
            ]
            .into_iter()
            .flatten()
            .min(),
            Some(_) if bugs::SUCCESSOR_ASKED_ONCE.is_planted() => None,
            Some(_) => self.raft.retiring_deadline(),
        }
    }

    /// The configuration in force: the last one appended, committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.raft.configuration()
    }

    /// Handles a consensus message of replica `from`, which arrived from `node`.
    pub fn on_message(
        &mut self,
        context: &mut Context<'_>,
        node: NodeId,
        from: ReplicaId,
        message: Message<LogCommand>,
    ) {
        self.membership.on_sender(from, node, self.raft.leader());
        // The core of a stopped replica has stepped down, and only notes whether a successor stands for election.
        self.call_even_if_stopped(context, |raft, now, view| raft.on_message(now, view, from, message));
        self.assert_invariants();
    }

    pub fn on_deadline(&mut self, context: &mut Context<'_>) {
        if self.stopped.is_some() {
            return self.raft.on_retiring_deadline(context.now);
        }
        self.call(context, |raft, now, view| raft.on_deadline(now, view));
        self.continue_hand_over(context);
        self.rebuilds.on_deadline(context.now);
        self.maybe_release_expired(context);
        self.assert_invariants();
    }

    /// The node does not respond: all replicas of this group on it are suspected.
    pub fn on_suspect(&mut self, context: &mut Context<'_>, node: NodeId) {
        for peer in self.peers_on(node) {
            self.call(context, |raft, now, view| raft.on_suspect(now, view, peer));
            self.stop_serving_rebuild(context, peer);
        }
        self.continue_hand_over(context);
        self.assert_invariants();
    }

    pub fn on_peer_connected(&mut self, context: &mut Context<'_>, node: NodeId) {
        for peer in self.peers_on(node) {
            self.call(context, |raft, now, view| raft.on_peer_connected(now, view, peer));
        }
        self.assert_invariants();
    }

    /// See [`Raft::on_voter_lost`].
    pub fn on_voter_lost(&mut self, voter: ReplicaId) {
        self.raft.on_voter_lost(voter);
    }

    /// See [`Raft::dispensable_voter`].
    pub fn dispensable_voter(&self) -> Option<ReplicaId> {
        self.raft.dispensable_voter().filter(|_| self.stopped.is_none())
    }

    /// See [`Raft::go_on_without`].
    pub fn go_on_without(&mut self, context: &mut Context<'_>, lost: ReplicaId) {
        if self.stopped.is_none() {
            self.call(context, |raft, now, view| raft.go_on_without(now, view, lost));
        }
    }

    /// The disk failed: stops leading and acknowledging.
    pub fn on_disk_failed(&mut self, context: &mut Context<'_>, reason: &str) {
        self.call(context, |raft, now, view| raft.step_down(now, view));
        self.disk_failure = Some(reason.to_owned());
        self.assert_invariants();
    }

    /// The disk may have an older state than this replica has reported to the others: its votes and acknowledgements do
    /// not count until they have healed it. To be called as soon as this is suspected, if possible before the first
    /// `process_pending`, because messages sent before still count. The distrust is stored on the disk, so a restart
    /// does not end it.
    pub fn distrust(&mut self, context: &mut Context<'_>) {
        self.call(context, |raft, now, view| raft.distrust(now, view));
        self.assert_invariants();
    }

    /// Executes the effects of all calls since the last `process_pending`. Called once per batch of events, so that
    /// entries and messages of one batch are written and sent together.
    pub fn process_pending(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        if let Some(stopped) = self.stopped {
            // A stopped replica still takes checkpoints, because other groups need the space of the shared WAL.
            if stopped == Stopped::AtEntry && self.checkpoints.is_due {
                self.start_checkpoint(context.store, outputs);
            }
            return self.ask_successors(outputs);
        }
        self.execute_pending(context, outputs);
        if self.stopped.is_some() {
            // Other groups need the permits and the space that the rebuilds of peers take.
            self.stop_serving_rebuilds(context);
            // Followers sleep as long as the node of their leader is alive, so a leader has to say that it stops.
            self.call_even_if_stopped(context, |raft, now, view| raft.step_down(now, view));
            self.ask_successors(outputs);
        }
        self.assert_processed();
    }

    /// Of the effects of a stopped replica, only the requests to take over its leadership are carried out.
    fn ask_successors(&mut self, outputs: &mut Vec<Output<S::Outcome>>) {
        assert!(self.stopped.is_some());
        for effect in self.raft.take_effects() {
            if let Effect::Send { to, message, .. } = effect
                && matches!(message.body, MessageBody::TransferNow)
            {
                outputs.push(Output::Send { to, message });
            }
        }
    }

    fn execute_pending(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        assert!(self.stopped.is_none());
        self.watch_slowness(context);
        self.discard_log_if_space_is_needed(context);
        self.submit_appends(context.store, outputs);
        self.apply(context.store, outputs);
        let mut effects = std::mem::take(&mut context.buffers.effects);
        self.raft.take_effects_into(&mut effects);
        for effect in effects.drain(..) {
            if self.stopped.is_some() {
                return;
            }
            self.carry_out(context, effect, outputs);
        }
        recycle(&mut effects);
        context.buffers.effects = effects;
        self.send_flushed(outputs);
        self.decide_committed(outputs);
        if self.membership.take_changed() {
            outputs.push(Output::DirectoryChanged);
        }
        if let Some(reason) = self.disk_failure.take() {
            return self.stop(Stopped::Failed, reason, outputs);
        }
        self.drive_rebuilds(context, outputs);
        self.maybe_start_checkpoint(context, outputs);
    }

    fn carry_out(
        &mut self,
        context: &mut Context<'_>,
        effect: Effect<LogCommand>,
        outputs: &mut Vec<Output<S::Outcome>>,
    ) {
        match effect {
            Effect::Persist(persist) => self.persist(context, persist, outputs),
            Effect::Send { to, message, after } => self.send_after(after, to, message, outputs),
            Effect::Committed(index) => {
                self.applied.apply_to = self.applied.apply_to.max(index);
                self.apply(context.store, outputs);
            }
            Effect::BecameLeader(term) => outputs.push(Output::BecameLeader(term)),
            // The other replicas may commit the first entry of the term before it is flushed, and so applied, here.
            Effect::Serving(term) if self.applied.position.term < term => {
                self.leadership.serving_when_applied = Some(term);
            }
            Effect::Serving(term) => outputs.push(Output::Serving(term)),
            Effect::LostLeadership(term) => {
                self.leadership = Leadership::default();
                self.slowness.on_lost_leadership();
                self.stop_serving_rebuilds(context);
                outputs.push(Output::LostLeadership(term));
            }
            Effect::ReadReady { token, index } if index <= self.applied.position.index => {
                outputs.push(Output::ReadReady { token });
            }
            Effect::ReadReady { token, index } => self.applied.reads.push((index, token)),
            Effect::ReadFailed { token } => outputs.push(Output::ReadFailed { token }),
            Effect::NeedsDelta { peer } => self.rebuilds.on_needed(peer, context.now),
        }
    }

    fn peers_on(&self, node: NodeId) -> Vec<ReplicaId> {
        self.membership.replicas_on(node).filter(|replica| *replica != self.id).collect()
    }

    /// Passes an event to the core, which asks `View` about nodes.
    fn call(&mut self, context: &mut Context<'_>, call: impl FnOnce(&mut Raft<LogCommand>, Timestamp, &mut View<'_>)) {
        if self.stopped.is_none() {
            self.call_even_if_stopped(context, call);
        }
    }

    fn call_even_if_stopped(
        &mut self,
        context: &mut Context<'_>,
        call: impl FnOnce(&mut Raft<LogCommand>, Timestamp, &mut View<'_>),
    ) {
        let mut view = View { pairs: context.pairs, directory: self.membership.directory(), reads: context.reads };
        call(&mut self.raft, context.now, &mut view);
        self.membership.refresh(self.raft.configuration(), self.raft.leader());
    }

    fn stop(&mut self, how: Stopped, reason: String, outputs: &mut Vec<Output<S::Outcome>>) {
        if self.stopped.is_none() {
            self.stopped = Some(how);
            outputs.push(Output::Stopped { reason });
        }
    }
}
