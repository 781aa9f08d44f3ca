//! This replica's own rebuild: another replica's slots and state replace those here.
//!
//! Between accepting an offer and the end of the rebuild, nothing is applied. First everything applied goes into a
//! checkpoint, which is the base. Once a slot of another replica is installed, only a complete install leads to a usable
//! state. Until then, over restarts, new leaders and cancelled rebuilds, the replica votes by its log, accepts no new
//! entries, does not stand for election, and asks the leader for a rebuild. The install ends with one durable header of
//! the store; only then are the state machine, the log and the configuration replaced.

use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_consensus::{Configuration, Shortage};
use holdfast_storage_node_store::chunk::INDEX_MAX;
use holdfast_storage_node_store::group::{GroupState, InstallError, InstalledSlot, StoreError};
use holdfast_types::id::ReplicaId;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::codec::{self, Snapshot};
use crate::rebuild::message::RebuildMessage;
use crate::rebuild::receiver::{GiveUp, Offer, Receiver, ReceiverAction};
use crate::rebuild::{RETRY_AFTER, RebuildId};
use crate::replica::checkpoints::is_wal_nearly_full;
use crate::replica::{Context, Fetch, Newer, Output, RebuildCounters, Replica, StateMachine, Stopped};

/// A complete state whose final header is being written to the disk.
struct Pending<S> {
    offer: Offer,
    snapshot: Snapshot,
    state_machine: S,
}

/// The progress of this replica's own rebuild. At most one of `accepted`, `receiver` and `pending` is the present step,
/// in this order; `receiver` stays until `pending` is durable.
pub(super) struct OwnRebuild<S> {
    /// The offer that this replica has accepted; the rebuild starts when everything applied is in a checkpoint.
    accepted: Option<Offer>,
    /// The rebuild in progress.
    pub receiver: Option<Receiver>,
    /// The state with which the rebuild ends, while its header is being written.
    pending: Option<Box<Pending<S>>>,
    /// Above 0 if slots of another replica are installed here, none of them with a higher index. Set by the first
    /// installed slot and kept over restarts; 0 again when an install finishes.
    installing_to: u64,
    /// Slots were installed since the last commit of the install.
    uncommitted: bool,
    /// The store is making installed slots durable.
    commit_running: bool,
    /// When the leader is asked for a rebuild, or a step that was not possible is retried.
    again_at: Option<Timestamp>,
    pub counters: RebuildCounters,
}

impl<S> OwnRebuild<S> {
    /// `installing_to` is the value read from the disk.
    pub fn new(installing_to: u64, now: Timestamp) -> OwnRebuild<S> {
        OwnRebuild {
            accepted: None,
            receiver: None,
            pending: None,
            installing_to,
            uncommitted: false,
            commit_running: false,
            again_at: (installing_to > 0).then_some(now),
            counters: RebuildCounters::default(),
        }
    }

    /// Whether the state here is incomplete or about to be replaced, so that nothing may be applied.
    pub fn is_installing(&self) -> bool {
        self.installing_to > 0 || self.accepted.is_some() || self.receiver.is_some() || self.pending.is_some()
    }

    pub fn assert_invariants(&self) {
        assert!(self.accepted.is_none() || self.receiver.is_none(), "a rebuild has started, or waits to start");
        assert!(self.accepted.is_none() || self.pending.is_none(), "no offer is accepted while an install ends");
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        let receiver = self.receiver.as_ref().filter(|_| self.pending.is_none()).and_then(Receiver::deadline);
        receiver.into_iter().chain(self.again_at).min()
    }

    pub fn on_deadline(&mut self, now: Timestamp) {
        if let Some(receiver) = self.waiting_receiver() {
            receiver.on_deadline(now);
        }
    }

    /// The receiver while it still needs something; it needs nothing while the final header is being written.
    fn waiting_receiver(&mut self) -> Option<&mut Receiver> {
        self.receiver.as_mut().filter(|_| self.pending.is_none())
    }
}

impl<S: StateMachine> Replica<S> {
    /// A message of the leader from which this replica gets a rebuild.
    pub(super) fn on_sender_message(
        &mut self,
        context: &mut Context<'_>,
        from: ReplicaId,
        id: RebuildId,
        message: RebuildMessage,
    ) {
        let receiver = self.rebuilds.own.waiting_receiver();
        if let Some(receiver) = receiver.filter(|receiver| receiver.offer.id == id && receiver.offer.from == from) {
            receiver.on_message(context.now, message);
        }
    }

    pub(super) fn on_offer(&mut self, context: &mut Context<'_>, offer: Offer) {
        let led = self.raft.leader() == Some(offer.from) && self.raft.term() == offer.id.term && !self.raft.is_leader();
        let sane = offer.position.index.0 < INDEX_MAX && offer.state_bytes > 0;
        let own = &self.rebuilds.own;
        let known = own.receiver.as_ref().map(|receiver| receiver.offer).or(own.accepted);
        if !led || !sane || own.pending.is_some() || known.is_some_and(|known| known.id == offer.id) {
            return; // The sender repeats the offer until it is answered.
        }
        // The log was sufficient, or the message that the state is installed was lost.
        let is_applied = !own.is_installing() && offer.position.index <= self.applied.position.index;
        if is_applied || self.has_base_of(&offer) {
            return self.rebuilds.replies.push((offer.from, RebuildMessage::Done { id: offer.id }));
        }
        // A replica whose log has the entry may be one of the quorum that has acknowledged it. An install would leave the
        // sender with the only usable copy. The offer is answered once the entry is applied.
        if !own.is_installing() && self.raft.on_state_offered(context.now, offer.position) {
            return;
        }
        let own = &mut self.rebuilds.own;
        own.receiver = None;
        own.accepted = Some(offer);
        own.again_at = None;
        self.raft.set_installing(context.now, true);
        self.raft.set_full(Some(Shortage::Passing));
    }

    /// Whether this replica's checkpoint is at or after the offered snapshot, so that it need not be installed. Another
    /// offer follows then.
    fn has_base_of(&self, offer: &Offer) -> bool {
        let (index, checkpointed) = (offer.position.index, self.checkpoints.durable);
        index < checkpointed || index == checkpointed && self.applied.state_machine.snapshots().contains(&index.0)
    }

    /// Starts the accepted rebuild once everything applied, or installed before, is in the map on the disk.
    pub(super) fn prepare_own(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        let Some(offer) = self.rebuilds.own.accepted else { return };
        if self.checkpoints.is_running || self.rebuilds.own.commit_running {
            return;
        }
        if self.rebuilds.own.uncommitted {
            return self.commit_own(context, outputs);
        }
        if self.applied.position.index > self.checkpoints.durable {
            self.start_checkpoint(context.store, outputs);
            self.rebuilds.own.again_at = (!self.checkpoints.is_running).then_some(context.now + RETRY_AFTER);
            return;
        }
        self.rebuilds.own.again_at = None;
        self.rebuilds.own.accepted = None;
        // The offer was accepted before the last checkpoint, which may make it unnecessary.
        if self.has_base_of(&offer) {
            self.rebuilds.replies.push((offer.from, RebuildMessage::Done { id: offer.id }));
            return self.resume_if_untouched(context);
        }
        let base = self.checkpoints.durable.0;
        let version = self.node_of(offer.from).and_then(|node| context.reads.get(&node).copied()).unwrap_or(1);
        let receiver = Receiver::new(offer, base, self.rebuilds.own.installing_to, version, context.now);
        self.rebuilds.own.receiver = Some(receiver);
    }

    pub(super) fn advance_own(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        let term = self.raft.term();
        if self.rebuilds.own.accepted.take_if(|offer| offer.id.term < term).is_some() {
            self.rebuilds.own.again_at = Some(context.now);
            self.resume_if_untouched(context);
        }
        if let Some(receiver) = self.rebuilds.own.receiver.as_mut().filter(|receiver| receiver.offer.id.term < term) {
            receiver.give_up(GiveUp::Deposed);
        }
        while let Some(receiver) = &mut self.rebuilds.own.receiver {
            // Only the first round of a move is paced. The later ones have to outrun the writes.
            let RebuildCounters { installed, snapshots, .. } = self.rebuilds.own.counters;
            receiver.pace = context.permits.pace_of(self.id).filter(|_| installed == snapshots);
            let actions = receiver.take_actions();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                if self.stopped.is_some() || self.rebuilds.own.receiver.is_none() {
                    return;
                }
                self.carry_out_own(context, action, outputs);
            }
        }
    }

    fn carry_out_own(
        &mut self,
        context: &mut Context<'_>,
        action: ReceiverAction,
        outputs: &mut Vec<Output<S::Outcome>>,
    ) {
        let Some(receiver) = &mut self.rebuilds.own.receiver else { return };
        let offer = receiver.offer;
        match action {
            ReceiverAction::Send(message) => outputs.push(Output::SendRebuild { to: offer.from, message }),
            ReceiverAction::Own { above, from_slot } => {
                let request = self.rebuilds.fetches.next_number();
                self.rebuilds.fetches.expect_answer(request, None);
                let fetch = Fetch::Changes { kept: None, above, from_slot };
                outputs.push(Output::Fetch { request, fetch });
            }
            ReceiverAction::Install(slot) => self.install(context, slot, outputs),
            ReceiverAction::Commit if self.rebuilds.own.uncommitted => self.commit_own(context, outputs),
            ReceiverAction::Commit => receiver.on_committed(context.now),
            ReceiverAction::Finish { state } => self.finish_own(context, offer, &state, outputs),
            ReceiverAction::GiveUp { reason } => {
                let wait = if reason == GiveUp::Deposed { Duration::ZERO } else { RETRY_AFTER };
                let own = &mut self.rebuilds.own;
                own.receiver = None;
                own.counters.given_up += 1;
                own.again_at = Some(context.now + wait);
                self.rebuilds.replies.push((offer.from, RebuildMessage::Abort { id: offer.id }));
                self.resume_if_untouched(context);
            }
        }
    }

    fn install(&mut self, context: &mut Context<'_>, slot: InstalledSlot, outputs: &mut Vec<Output<S::Outcome>>) {
        let own = &mut self.rebuilds.own;
        let Some(receiver) = &mut own.receiver else { return };
        let towards = receiver.offer.position.index.0;
        match context.store.install(self.group, towards, slot.clone()) {
            Ok(()) => {
                own.installing_to = own.installing_to.max(towards);
                own.uncommitted = true;
            }
            Err(StoreError::Full | StoreError::Busy) => receiver.on_full(context.now, slot),
            Err(error) => self.stop(Stopped::Failed, error.to_string(), outputs),
        }
    }

    fn commit_own(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        let hard_state = self.queue.hard_state_beside_log(&self.raft);
        match context.store.commit_install(self.group, hard_state) {
            Ok(()) => {
                self.rebuilds.own.uncommitted = false;
                self.rebuilds.own.commit_running = true;
                self.checkpoints.is_due = false;
            }
            Err(error) => self.stop(Stopped::Failed, error.to_string(), outputs),
        }
    }

    /// All slots are here: writes the header that makes the offered state that of this replica.
    fn finish_own(
        &mut self,
        context: &mut Context<'_>,
        offer: Offer,
        state: &Bytes,
        outputs: &mut Vec<Output<S::Outcome>>,
    ) {
        let decoded = self.decode_offered(state);
        let own = &mut self.rebuilds.own;
        let Some(receiver) = &mut own.receiver else { return };
        let Ok((snapshot, state_machine)) = decoded else { return receiver.give_up(GiveUp::State) };
        let snapshots = state_machine.snapshots();
        let group_state = GroupState {
            hard_state: self.queue.hard_state_beside_log(&self.raft),
            position: codec::encode_position(offer.position),
            state: state.clone(),
        };
        match context.store.finish_install(self.group, offer.position.index.0, group_state, offer.hash, &snapshots) {
            Ok(()) => {
                self.checkpoints.is_running = true;
                own.pending = Some(Box::new(Pending { offer, snapshot, state_machine }));
            }
            Err(InstallError::Hash { .. }) => {
                own.counters.hash_mismatches += 1;
                receiver.on_hash_mismatch(context.now);
            }
            Err(InstallError::MapLost) => receiver.on_map_lost(context.now),
            Err(InstallError::Snapshots { .. }) => receiver.give_up(GiveUp::Snapshots),
            Err(InstallError::Store(StoreError::Full | StoreError::Busy)) => receiver.on_finish_refused(context.now),
            Err(InstallError::Store(error)) => self.stop(Stopped::Failed, error.to_string(), outputs),
        }
    }

    /// The offered state, or why this build cannot use it.
    fn decode_offered(&self, state: &Bytes) -> Result<(Snapshot, S), String> {
        let snapshot = Snapshot::decode(state).map_err(|error| error.to_string())?;
        snapshot.configuration.validate().map_err(|error| error.to_string())?;
        let Configuration { version, .. } = snapshot.configuration;
        if version > self.known_version {
            return Err(Newer { group: self.group, version, reads: self.known_version }.to_string());
        }
        S::decode_state(&snapshot.state).map(|state_machine| (snapshot, state_machine))
    }

    /// Handles a finished checkpoint; returns whether it belonged to a rebuild of this replica.
    pub(in crate::replica) fn on_install_done(&mut self, context: &mut Context<'_>, index: u64) -> bool {
        let own = &mut self.rebuilds.own;
        if std::mem::take(&mut own.commit_running) {
            if let Some(receiver) = &mut own.receiver {
                receiver.on_committed(context.now);
            }
            return true;
        }
        let Some(pending) = own.pending.take() else { return false };
        assert_eq!(index, pending.offer.position.index.0, "the header that ended the install");
        self.on_installed(context, *pending);
        true
    }

    /// The installed state is durable here: replaces the state in memory by it.
    fn on_installed(&mut self, context: &mut Context<'_>, pending: Pending<S>) {
        assert!(!self.raft.is_leader(), "the state of a leader is not replaced");
        assert!(pending.offer.position.index >= self.checkpoints.durable, "an install does not go back");
        let Pending { offer, snapshot, state_machine } = pending;
        let position = offer.position;
        let log_continues = self.raft.position_at(position.index) == Some(position);
        if !bugs::STATE_LEFT_OUT_OF_DELTA.is_planted() {
            self.applied.state_machine = state_machine;
        }
        self.applied.configuration = snapshot.configuration.clone();
        self.applied.position = position;
        self.applied.apply_to = if log_continues { self.applied.apply_to.max(position.index) } else { position.index };
        self.checkpoints.durable = position.index;
        self.checkpoints.applied_bytes = 0;
        let own = &mut self.rebuilds.own;
        own.receiver = None;
        own.installing_to = 0;
        own.again_at = None;
        own.counters.installed += 1;
        own.counters.snapshots += u64::from(self.applied.state_machine.snapshots().contains(&position.index.0));
        self.rebuilds.replies.push((offer.from, RebuildMessage::Done { id: offer.id }));
        self.queue.on_installed(position, log_continues);
        self.resume(context);
        let configuration = snapshot.configuration;
        self.call(context, |raft, now, view| raft.on_delta_installed(now, view, position, configuration));
        if !log_continues {
            self.queue.truncate_replaced_log();
        }
        // If the log continues, entries up to the installed position may still wait to be reported as committed.
        self.release_on_disk(context, position.index);
        self.report_checkpoint(context);
    }

    /// During an install this replica's log cannot be released, and so blocks space in the WAL that all groups of the
    /// disk share. If the disk needs the space, the log is discarded: the installed state was committed without it. The
    /// position of its end is kept, and this replica votes by that.
    pub(in crate::replica) fn discard_log_if_space_is_needed(&mut self, context: &mut Context<'_>) {
        let own = &self.rebuilds.own;
        if own.installing_to == 0 || own.pending.is_some() || !self.checkpoints.is_due {
            return;
        }
        if is_wal_nearly_full(context.store) && self.raft.status().last.index > self.checkpoints.durable {
            self.checkpoints.is_due = false;
            // This may also discard a configuration.
            self.call(context, |raft, now, _| raft.forget_log(now));
            self.applied.apply_to = self.applied.position.index;
            self.queue.restart_log();
        }
    }

    /// If no slot was installed, the replica continues with its former state.
    fn resume_if_untouched(&mut self, context: &mut Context<'_>) {
        if !self.rebuilds.own.is_installing() {
            self.rebuilds.own.again_at = None;
            self.resume(context);
        }
    }

    /// The state here is complete: the replica accepts entries again, and may stand for election.
    fn resume(&mut self, context: &mut Context<'_>) {
        self.raft.set_full(self.queue.is_stalled().then_some(Shortage::Passing));
        self.raft.set_installing(context.now, false);
    }

    /// Asks the leader for a rebuild if this replica cannot continue without one.
    pub(super) fn ask_leader(&mut self, now: Timestamp, outputs: &mut Vec<Output<S::Outcome>>) {
        let own = &mut self.rebuilds.own;
        if own.again_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        if own.installing_to == 0 || own.accepted.is_some() || own.receiver.is_some() {
            return;
        }
        own.again_at = Some(now + RETRY_AFTER);
        if let Some(leader) = self.raft.leader().filter(|leader| *leader != self.id) {
            outputs.push(Output::SendRebuild { to: leader, message: RebuildMessage::Want });
        }
    }
}
