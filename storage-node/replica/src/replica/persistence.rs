//! [`PersistQueue`]: the writes of a replica on their way to the write-ahead log, and the messages that wait for them.
//!
//! Each persist step of the core becomes one or more appends. The store may refuse an append while the disk lacks space,
//! so the appends wait here in their order. The core learns of a step when its last append is flushed, and only then a
//! message that depends on the step leaves.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use holdfast_storage_node_consensus::{Body, Entry, HardState, Message, Persist, PersistSequence, Raft, Shortage};
use holdfast_storage_node_store::chunk::Need;
use holdfast_storage_node_store::group::{
    APPEND_BYTES_MAX, Append, AppendError, Footprint, RECORDS_MAX, Record, SpaceAvailable,
};
use holdfast_storage_node_store::store::Store;
use holdfast_types::id::{GroupId, ReplicaId};
use holdfast_types::log::{LogIndex, Position};
use holdfast_types::memory::Arena;

use crate::bugs;
use crate::codec::{self, DurableState, LogCommand};
use crate::replica::{Context, Output, Replica, StateMachine, Stopped};

/// After this many log bytes the commit index is stored again. Without it, a replica that starts without a leader would
/// not know which entries above the checkpoint are committed, and a log full of them could not accept a leader's first
/// entry.
const HARD_STATE_INTERVAL_BYTES: usize = 1 << 20;
/// The disk space that the shortest write needs.
const ONE_BLOCK: Need = Need::of(1, Footprint::Payload);

/// The last append of a persist step that the store has not flushed yet, and that step.
#[derive(Debug)]
struct InFlight {
    append: u64,
    step: PersistSequence,
}

/// See the module documentation. Steps enter by [`PersistQueue::push`], when the core's effects are executed.
#[derive(Debug)]
pub(super) struct PersistQueue {
    /// The group to which the appends belong; never changes.
    group: GroupId,
    /// The newest term and vote that the core asked to persist; checkpoints store them too. Changed by `push`.
    hard_state: HardState,
    /// Log bytes since the hard state was last appended; at [`HARD_STATE_INTERVAL_BYTES`] it is appended again. Changed
    /// by `push`.
    bytes_since_hard_state: usize,
    /// Number of the newest append; the store reports flushes by these numbers. Rises with every append.
    newest: u64,
    /// Appends that the store has not accepted yet, in order. Every append passes through this queue, and stays in it
    /// while the disk lacks space; `submit` tries again with every event.
    waiting: VecDeque<Append>,
    /// Persist steps that are not durable yet, in order. Removed when the store reports them as flushed.
    in_flight: VecDeque<InFlight>,
    /// The newest persist step that is durable; messages that wait for it or an older one may be sent. Never falls.
    persisted: PersistSequence,
    /// Messages that wait for a persist step, in the order of the core. `take_sendable` removes them.
    messages: VecDeque<(PersistSequence, ReplicaId, Message<LogCommand>)>,
    /// Blocks needed by proposals since the last `push`; the store does not know of them yet.
    proposed_blocks: u64,
    /// The next record starts a new log: records of this group that the WAL still contains are not continuous with it.
    /// Set when the log was empty, discarded or replaced; reset by the next step with entries.
    restart_log: bool,
    /// The append that truncates a log to which the installed state does not belong; `None` once it is durable. Until
    /// then the records below that state stay on the disk: without them, a start would take the remaining records for a
    /// log that follows the state.
    truncating: Option<u64>,
}

impl PersistQueue {
    /// The queue of a replica that starts. `restart_log`: the write-ahead log has no record that its log continues.
    pub fn new(group: GroupId, hard_state: HardState, restart_log: bool) -> PersistQueue {
        PersistQueue {
            group,
            hard_state,
            bytes_since_hard_state: 0,
            newest: 0,
            // An idle group never needs more, and the first growth would make room for four.
            waiting: VecDeque::with_capacity(1),
            in_flight: VecDeque::new(),
            persisted: PersistSequence(0),
            messages: VecDeque::with_capacity(1),
            proposed_blocks: 0,
            restart_log,
            truncating: None,
        }
    }

    /// Whether appends wait for space in the log.
    pub fn is_stalled(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn proposed_blocks(&self) -> u64 {
        self.proposed_blocks
    }

    /// Whether records on the disk may be released. Not while a log is being truncated that contradicts the checkpoint.
    pub fn may_release_records(&self) -> bool {
        self.truncating.is_none() || bugs::RELEASED_BEFORE_TRUNCATION.is_planted()
    }

    /// The hard state for writes beside the log, which may become durable before the log. The log on the disk may still
    /// have other entries in place of committed ones; the hard state must not mark those as committed.
    pub fn hard_state_beside_log(&self, raft: &Raft<LogCommand>) -> Bytes {
        let unflushed = bugs::CHECKPOINT_COMMITS_UNFLUSHED.is_planted();
        self.encoded_hard_state(raft, if unflushed { raft.committed() } else { raft.committed_here() })
    }

    fn encoded_hard_state(&self, raft: &Raft<LogCommand>, committed: LogIndex) -> Bytes {
        codec::encode_hard_state(&DurableState {
            hard_state: self.hard_state,
            damaged: !raft.may_vote(),
            forgotten: raft.forgotten(),
            committed,
        })
    }

    pub fn assert_invariants(&self) {
        if let (Some(oldest), Some(newest)) = (self.in_flight.front(), self.in_flight.back()) {
            assert!(self.persisted < oldest.step, "a step in flight is not durable");
            assert!(oldest.append <= newest.append && newest.append <= self.newest, "steps are in order");
        }
        assert!(self.waiting.back().is_none_or(|append| append.sequence <= self.newest));
        assert!(self.truncating.is_none_or(|append| append <= self.newest));
    }

    /// All appends up to this number are durable. Returns the newest persist step that became durable by that.
    pub fn on_flushed(&mut self, append: u64) -> Option<PersistSequence> {
        assert!(append <= self.newest, "only submitted appends are flushed");
        assert!(
            self.waiting.front().is_none_or(|waiting| append < waiting.sequence),
            "a waiting append is not flushed"
        );
        let mut persisted = None;
        while self.in_flight.front().is_some_and(|step| step.append <= append) {
            persisted = self.in_flight.pop_front().map(|step| step.step);
        }
        self.persisted = persisted.unwrap_or(self.persisted);
        persisted
    }

    /// Whether the flush of this append completes a truncation after an install.
    pub fn on_truncation_flushed(&mut self, append: u64) -> bool {
        self.truncating.take_if(|truncation| *truncation <= append).is_some()
    }

    pub fn on_proposed(&mut self, blocks: u64) {
        self.proposed_blocks += blocks;
    }

    /// The next persist step also stores the hard state.
    pub fn store_hard_state_next(&mut self) {
        self.bytes_since_hard_state = HARD_STATE_INTERVAL_BYTES;
    }

    /// The core has discarded its log; what it appends next does not continue the records on the disk.
    pub fn restart_log(&mut self) {
        self.restart_log = true;
    }

    /// Queues a persist step of the core as appends. `checkpoint` is the index of the last durable checkpoint.
    fn push<S: StateMachine>(
        &mut self,
        raft: &Raft<LogCommand>,
        checkpoint: LogIndex,
        persist: Persist<LogCommand>,
        headers: &mut Arena,
    ) {
        assert!(persist.sequence > self.persisted, "steps are queued in order");
        self.proposed_blocks = 0;
        let hard_state = self.due_hard_state(raft, &persist);
        let mut append = self.next_append();
        append.hard_state = hard_state;
        append.truncate_from = self.truncation(checkpoint, &persist);
        if let Some(from) = append.truncate_from {
            for waiting in &mut self.waiting {
                waiting.records.retain(|record| record.index < from);
            }
            // The truncation is a separate append, because alone it is never refused for lack of space, and it may free
            // the space that the records need.
            let next = self.next_append();
            self.waiting.push_back(std::mem::replace(&mut append, next));
        }
        let mut bytes = 0;
        append.records.reserve(persist.entries.len().min(RECORDS_MAX));
        for record in persist.entries.into_iter().map(|entry| record::<S>(entry, headers)) {
            let length = record.header.len() + record.payload.len();
            if bytes + length > APPEND_BYTES_MAX || append.records.len() == RECORDS_MAX {
                let next = self.next_append();
                self.waiting.push_back(std::mem::replace(&mut append, next));
                bytes = 0;
            }
            bytes += length;
            append.records.push(record);
        }
        self.in_flight.push_back(InFlight { append: append.sequence, step: persist.sequence });
        self.waiting.push_back(append);
    }

    /// The hard state, if it has changed or was not appended for long.
    fn due_hard_state(&mut self, raft: &Raft<LogCommand>, persist: &Persist<LogCommand>) -> Option<Bytes> {
        self.hard_state = persist.hard_state.unwrap_or(self.hard_state);
        let bytes = |entry: &Entry<LogCommand>| match &entry.body {
            Body::Command(command) => command.header.len() + command.payload.len(),
            Body::Noop | Body::Configuration(_) => 0,
        };
        self.bytes_since_hard_state += persist.entries.iter().map(bytes).sum::<usize>();
        if persist.hard_state.is_none() && self.bytes_since_hard_state < HARD_STATE_INTERVAL_BYTES {
            return None;
        }
        self.bytes_since_hard_state = 0;
        Some(self.encoded_hard_state(raft, raft.committed()))
    }

    /// The index from which the records on the disk have to be removed before those of this step.
    fn truncation(&mut self, checkpoint: LogIndex, persist: &Persist<LogCommand>) -> Option<u64> {
        if self.restart_log && !persist.entries.is_empty() {
            self.restart_log = false;
            return Some(1);
        }
        // Entries at or below the checkpoint are truncated only if the installed state does not belong to the log: then
        // all of the log is removed.
        persist.truncate_from.map(|from| if from <= checkpoint { 1 } else { from.0 })
    }

    fn next_append(&mut self) -> Append {
        self.newest += 1;
        Append {
            group: self.group,
            sequence: self.newest,
            term: self.hard_state.term.0,
            hard_state: None,
            truncate_from: None,
            records: Vec::new(),
        }
    }

    /// Passes the waiting appends to the store, up to the first that it refuses.
    fn submit(&mut self, store: &mut Store) -> Result<(), AppendError> {
        while let Some(append) = self.waiting.front() {
            store.append(append)?;
            self.waiting.pop_front();
        }
        Ok(())
    }

    /// The state at `position` was installed. The waiting appends have records that it covers; or, if the log was
    /// replaced (not `log_continues`), only records of a log that does not exist any more.
    pub fn on_installed(&mut self, position: Position, log_continues: bool) {
        self.restart_log = !log_continues;
        for append in &mut self.waiting {
            append.records.retain(|record| log_continues && record.index > position.index.0);
            append.truncate_from = append.truncate_from.filter(|from| log_continues && *from > position.index.0);
        }
    }

    /// Queues the removal of all records of the log that an installed state has replaced.
    pub fn truncate_replaced_log(&mut self) {
        let mut truncation = self.next_append();
        truncation.truncate_from = Some(1);
        self.truncating = Some(truncation.sequence);
        self.waiting.push_back(truncation);
    }
}

impl<S: StateMachine> Replica<S> {
    /// The store reports that all appends up to `store_sequence` are durable.
    pub fn on_flushed(&mut self, context: &mut Context<'_>, store_sequence: u64) {
        if self.queue.on_truncation_flushed(store_sequence) {
            context.store.release(self.group, self.raft.status().base.index.0);
        }
        if let Some(persisted) = self.queue.on_flushed(store_sequence) {
            self.call(context, |raft, now, view| raft.on_persisted(now, view, persisted));
        }
        self.assert_invariants();
    }

    pub(super) fn persist(
        &mut self,
        context: &mut Context<'_>,
        persist: Persist<LogCommand>,
        outputs: &mut Vec<Output<S::Outcome>>,
    ) {
        self.queue.push::<S>(&self.raft, self.checkpoints.durable, persist, &mut context.buffers.headers);
        self.submit_appends(context.store, outputs);
    }

    /// Passes the waiting appends to the store. While it has no space for them, the core declines a leader's entries.
    pub(super) fn submit_appends(&mut self, store: &mut Store, outputs: &mut Vec<Output<S::Outcome>>) {
        let shortage = match self.queue.submit(store) {
            Ok(()) => return self.raft.set_full(self.rebuilds.installing().then_some(Shortage::Passing)),
            Err(AppendError::NoSpace) if store.space_for(self.group, 0, ONE_BLOCK) == SpaceAvailable::Never => {
                Shortage::Data
            }
            Err(AppendError::NoSpace | AppendError::Full) => Shortage::Passing,
            Err(error) => return self.stop(Stopped::Failed, error.to_string(), outputs),
        };
        self.raft.set_full(Some(shortage));
        // This replica cannot answer a leader before its term is durable, and a leader may be needed to free space.
        if self.raft.awaits_hard_state_flush() {
            self.raft.drop_unflushed();
        }
    }

    /// Sends a message of the core, now or once the persist step is durable that it depends on.
    pub(super) fn send_after(
        &mut self,
        after: Option<PersistSequence>,
        to: ReplicaId,
        message: Message<LogCommand>,
        outputs: &mut Vec<Output<S::Outcome>>,
    ) {
        match after {
            Some(step) if step > self.queue.persisted && !bugs::VOTE_NOT_FLUSHED.is_planted() => {
                self.queue.messages.push_back((step, to, message));
            }
            _ => outputs.push(Output::Send { to, message }),
        }
    }

    pub(super) fn send_flushed(&mut self, outputs: &mut Vec<Output<S::Outcome>>) {
        while self.queue.messages.front().is_some_and(|(after, _, _)| *after <= self.queue.persisted) {
            if let Some((_, to, message)) = self.queue.messages.pop_front() {
                outputs.push(Output::Send { to, message });
            }
        }
    }
}

fn record<S: StateMachine>(entry: Entry<LogCommand>, headers: &mut Arena) -> Record {
    let mut header = match &entry.body {
        Body::Command(command) if !command.payload.is_empty() => {
            headers.take(codec::ENTRY_FIXED_BYTES + command.header.len())
        }
        // An idle group keeps such a record for days, and would keep a chunk of the arena with it.
        _ => BytesMut::with_capacity(64),
    };
    codec::put_entry_header(&mut header, &entry);
    let (at, footprint, payload) = match entry.body {
        Body::Command(command) => (S::payload_at(&command), S::footprint(&command), command.payload),
        Body::Noop | Body::Configuration(_) => (None, Footprint::Payload, Bytes::new()),
    };
    Record { index: entry.position.index.0, header: header.freeze(), payload, at, footprint }
}
