//! [`Checkpoints`]: when the state goes to the disk outside the log, and which log entries are released after that.

use std::time::Duration;

use holdfast_storage_node_consensus::{Body, Member};
use holdfast_storage_node_store::group::{GroupState, StoreError};
use holdfast_storage_node_store::store::Store;
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

use crate::codec::{self, Snapshot};
use crate::rebuild::LOG_KEPT_BYTES_MAX;
use crate::replica::{Context, Output, Replica, StateMachine, Stopped};

/// Log bytes that a group keeps below its checkpoint for lagging replicas, unless the disk needs the space. This covers
/// the restart of a busy volume's node, and bounds the memory that the log takes.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// After this many applied bytes a checkpoint is taken without a request: this bounds the replay at the start.
const CHECKPOINT_BYTES: usize = 32 << 20;
/// Discarded blocks, and the memory of entries, are free only after a checkpoint. It waits this long for further ones.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(5);
/// Less memory than this is worth neither a checkpoint nor a wake-up.
const FREED_BYTES_MIN: usize = 2 << 20;
/// Entries below a checkpoint stay this long. After that, they stay only if a replica seems to lack them.
const KEPT_FOR: Duration = Duration::from_secs(5);

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// Index of the last durable checkpoint; never above the applied index. Raised when the store reports a checkpoint
    /// or install as done.
    pub durable: LogIndex,
    /// The store is writing a checkpoint, or the end of an install; no other one starts meanwhile. Reset when the store
    /// reports it as done.
    pub is_running: bool,
    /// The disk asked for a checkpoint that has not started; reset when one starts.
    pub is_due: bool,
    /// Log bytes applied since the last checkpoint started; at [`CHECKPOINT_BYTES`] the next one starts. Raised by each
    /// applied command.
    pub applied_bytes: usize,
    /// A discard was applied, and `due_at` has not been set for it yet.
    pub has_discard: bool,
    /// When a checkpoint becomes due that frees discarded blocks or memory; reset when any starts.
    pub due_at: Option<Timestamp>,
    /// When the entries up to this checkpoint have been kept for [`KEPT_FOR`].
    pub expiry: Option<(Timestamp, LogIndex)>,
}

impl Checkpoints {
    pub fn deadline(&self) -> Option<Timestamp> {
        self.due_at.into_iter().chain(self.expiry.map(|(at, _)| at)).min()
    }
}

impl<S: StateMachine> Replica<S> {
    pub fn checkpointed(&self) -> LogIndex {
        self.checkpoints.durable
    }

    /// The store needs the log space or memory that this group occupies: a checkpoint frees it.
    pub fn on_checkpoint_needed(&mut self) {
        self.checkpoints.is_due = true;
    }

    pub fn on_checkpoint_done(&mut self, context: &mut Context<'_>, index: u64) {
        self.checkpoints.is_running = false;
        if self.on_install_done(context, index) {
            return self.assert_invariants();
        }
        assert!(LogIndex(index) >= self.checkpoints.durable, "checkpoints do not go back");
        self.checkpoints.durable = LogIndex(index);
        self.freeze_for_rebuilds(context);
        self.report_checkpoint(context);
        let (keep_from, kept_bytes) = self.kept_for_laggards(context.now);
        self.release_log(context, keep_from);
        if kept_bytes >= FREED_BYTES_MIN {
            self.checkpoints.expiry.get_or_insert((context.now + KEPT_FOR, self.checkpoints.durable));
        }
        // Once three quarters of the WAL are in use, new entries need the space: first release what no rebuild needs,
        // then the rest.
        if is_wal_nearly_full(context.store) {
            let pinned = self.rebuilds.pinned(context.now).unwrap_or(self.checkpoints.durable);
            self.release_log(context, pinned.min(self.checkpoints.durable));
        }
        if is_wal_nearly_full(context.store) {
            self.release_log(context, self.checkpoints.durable);
        }
        self.assert_invariants();
    }

    /// Releases the entries that were kept for lagging replicas, as far as none lags.
    pub(super) fn maybe_release_expired(&mut self, context: &mut Context<'_>) {
        let Some((_, expired)) = self.checkpoints.expiry.take_if(|(at, _)| *at <= context.now) else { return };
        // Only the leader knows how far the others are. A follower keeps its log for one that is away, in case it leads next.
        let present_up_to = |member: &Member| match self.raft.is_leader() {
            true => self.raft.flushed_at(member.replica),
            false if member.replica != self.id() && context.pairs.is_suspected(member.node) => LogIndex(0),
            false => expired,
        };
        let configuration = self.raft.configuration();
        let present = configuration.members.iter().chain(&configuration.outgoing).map(present_up_to);
        let to = present.chain(self.rebuilds.pinned(context.now)).fold(expired.min(self.checkpoints.durable), Ord::min);
        if to > self.raft.status().base.index && !self.rebuilds.installing() {
            self.release_log(context, to);
        }
        if self.checkpoints.durable > expired {
            self.checkpoints.expiry = Some((context.now + KEPT_FOR, self.checkpoints.durable));
        }
    }

    /// Starts a checkpoint if the disk asked for one, if it frees discarded blocks or memory, or if a start would have to
    /// apply too much again.
    pub(super) fn maybe_start_checkpoint(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        let checkpoints = &mut self.checkpoints;
        if std::mem::take(&mut checkpoints.has_discard) || checkpoints.applied_bytes >= FREED_BYTES_MIN {
            checkpoints.due_at.get_or_insert(context.now + CHECKPOINT_DELAY);
        }
        checkpoints.is_due |= checkpoints.due_at.take_if(|at| *at <= context.now).is_some();
        let is_due = checkpoints.is_due || checkpoints.applied_bytes >= CHECKPOINT_BYTES;
        if is_due && !self.rebuilds.installing() {
            self.start_checkpoint(context.store, outputs);
        }
    }

    pub(super) fn start_checkpoint(&mut self, store: &mut Store, outputs: &mut Vec<Output<S::Outcome>>) {
        if self.checkpoints.is_running || self.stopped == Some(Stopped::Failed) {
            return;
        }
        let state = self.group_state();
        let snapshot = state.state.clone();
        match store.checkpoint(self.group, self.applied.position.index.0, state) {
            Ok(()) => {
                self.rebuilds.note_checkpoint(self.applied.position, snapshot);
                self.checkpoints.is_running = true;
                self.checkpoints.is_due = false;
                self.checkpoints.applied_bytes = 0;
                self.checkpoints.due_at = None;
            }
            // The store has no space for the write-back now. The checkpoint is retried with the next event; no data is
            // lost meanwhile.
            Err(StoreError::Full | StoreError::Busy) => {}
            Err(error) => self.stop(Stopped::Failed, error.to_string(), outputs),
        }
    }

    /// The state of the group as of the last applied entry.
    pub(super) fn group_state(&self) -> GroupState {
        let configuration = self.applied.configuration.clone();
        GroupState {
            hard_state: self.queue.hard_state_beside_log(&self.raft),
            position: codec::encode_position(self.applied.position),
            state: Snapshot { configuration, state: self.applied.state_machine.encode_state() }.encode(),
        }
    }

    /// The lowest index to which the log has to be compacted so that at most [`KEPT_BYTES_MAX`] of it stay below the
    /// checkpoint, or [`LOG_KEPT_BYTES_MAX`] where a rebuild needs it. Also returns about how many bytes stay.
    fn kept_for_laggards(&self, now: Timestamp) -> (LogIndex, usize) {
        let base = self.raft.status().base.index;
        let pinned = self.rebuilds.pinned(now);
        let (mut index, mut bytes) = (self.checkpoints.durable, 0);
        while index > base {
            let Some(entry) = self.raft.entry(index) else { break };
            if let Body::Command(command) = &entry.body {
                bytes += command.header.len() + command.payload.len();
            }
            let needed = pinned.is_some_and(|pinned| index > pinned);
            if bytes > if needed { LOG_KEPT_BYTES_MAX } else { KEPT_BYTES_MAX } {
                return (index, bytes);
            }
            index = LogIndex(index.0 - 1);
        }
        (base, bytes)
    }

    fn release_log(&mut self, context: &mut Context<'_>, to: LogIndex) {
        // If the log was discarded after the checkpoint started, entries below the checkpoint may be arriving again.
        if to > self.raft.status().base.index && to <= self.raft.announced() {
            self.raft.compact(to);
        }
        self.release_on_disk(context, to);
    }

    /// Releases the records on the disk that the durable checkpoint covers. Those in memory may have to stay longer.
    pub(super) fn release_on_disk(&mut self, context: &mut Context<'_>, to: LogIndex) {
        assert!(to <= self.checkpoints.durable, "the log is released only up to a durable checkpoint");
        if self.queue.may_release_records() {
            context.store.release(self.group, to.0);
        }
    }
}

pub(super) fn is_wal_nearly_full(store: &Store) -> bool {
    let usage = store.usage();
    usage.wal_used >= usage.wal_total / 4 * 3
}
