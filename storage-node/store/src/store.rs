//! The store of one disk as its owner sees it: the WAL and the chunks, and the order between them.
//!
//! At run time it does no I/O: calls and completions are the input, operations and events the output, and the same
//! calls give the same results. Only the calls in `open`, and `note_at_start`, wait for the device.
//!
//! Invariants: an append is accepted only if there is space to apply it; a checkpoint names the last WAL batch whose
//! hard states it replaces; records leave the WAL only below a durable checkpoint; once the WAL or the chunks have
//! failed, the whole store has failed, and this is reported once.

mod below;
pub(crate) mod open;
mod replicas;
mod space;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use bytes::Bytes;
use holdfast_types::id::{GroupId, ReplicaId};
use holdfast_types::memory::recycle;

use crate::bugs;
use crate::chunk::{BlockNumber, Chunks, Conflict, Counters, Measured, RepairEvent, SnapshotInfo};
use crate::device::Device;
use crate::group::{Append, AppendError, GroupState, Mutation, StoreError, StoreEvent, Usage};
use crate::notes::Notes;
use crate::ops::{DeviceError, DeviceOp, OpId};
use crate::store::below::RefusedWrites;
use crate::superblock::Superblock;
use crate::wal::{Extent, Wal};

/// The store of one open disk; see the module.
pub struct Store {
    /// As on the disk. Only opening and closing change it.
    superblock: Superblock,
    /// The records above the last checkpoint of each group, and those kept for other replicas.
    wal: Wal,
    /// The last checkpoint of each group, and what was applied since. It has the same groups as `wal`, except for those
    /// that are damaged or whose creation is not durable yet.
    chunks: Chunks,
    /// Checkpoints in progress, in their order: the index, and the last WAL batch whose hard states the checkpoint
    /// replaces. A group is absent if it has none.
    checkpoints: BTreeMap<GroupId, VecDeque<(u64, u64)>>,
    /// Groups for which `CheckpointNeeded` was reported and that have started no checkpoint since. It is not reported
    /// again for them.
    checkpoints_requested: BTreeSet<GroupId>,
    /// Slots of truncated records, by rising sequence. They become free when the batch with this sequence, which
    /// contains the truncation, is durable: until then a crash could bring the records back.
    truncated: VecDeque<(u64, Vec<BlockNumber>)>,
    /// Slots that the chunks no longer keep for records, by rising number. They become free when every payload write
    /// below this number has completed: a write in flight would change the data of their next owner.
    orphans: VecDeque<(u64, Vec<BlockNumber>)>,
    /// The write of the WAL's flushed mark that `on_idle` requested, until `take_ops` returns it.
    idle_op: Option<DeviceOp>,
    /// Writes that were refused for lack of space below the disk.
    below: RefusedWrites,
    /// Refused writes that the next `take_ops` submits again.
    retries: Vec<DeviceOp>,
    /// The notes of the disk's owner, whose writes are independent of the groups.
    notes: Notes,
    /// Events for the next `take_events`.
    events: Vec<StoreEvent>,
    /// Empty between calls, which use their memory again: the events of the WAL and the chunks, and the extents of each
    /// record of an append.
    inner_events: Vec<StoreEvent>,
    placed: Vec<Vec<Extent>>,
    /// Set by the first failure, and never cleared. Nothing is written afterwards.
    failed: bool,
}

impl Store {
    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    pub fn usage(&self) -> Usage {
        let mut usage = self.chunks.usage();
        if self.lacks_space_below() {
            usage.data_reserved = usage.data_total - usage.data_used;
        }
        Usage { wal_total: self.wal.bytes_total(), wal_used: self.wal.bytes_used(), ..usage }
    }

    /// Whether a write was refused for lack of space below the disk and has not succeeded since. Until it succeeds the
    /// disk counts as full. The owner calls [`Store::retry_refused_writes`] from time to time.
    pub fn lacks_space_below(&self) -> bool {
        !self.failed && (self.below.has_refused() || self.chunks.lacks_space_below())
    }

    /// Whether such a write belongs to the log, which delays all groups.
    pub fn log_lacks_space(&self) -> bool {
        !self.failed && self.below.blocks_log()
    }

    /// Repeats the writes that were refused for lack of space below the disk.
    pub fn retry_refused_writes(&mut self) {
        self.retries.extend(self.below.take_refused());
        self.chunks.retry_waiting();
        self.process_events();
    }

    /// Every batch of the log up to this sequence is durable. The sequence rises over all starts of the disk.
    pub fn flushed_sequence(&self) -> u64 {
        self.wal.flushed_sequence()
    }

    /// The value of `flushed_sequence` before this start wrote anything.
    pub fn sequence_at_open(&self) -> u64 {
        self.wal.sequence_at_open()
    }

    /// The value that `flushed_sequence` reaches when everything appended so far is durable.
    pub fn appended_sequence(&self) -> u64 {
        self.wal.appended_sequence()
    }

    /// The notes that the owner wrote last; empty if there are none.
    pub fn notes(&self) -> &Bytes {
        self.notes.content()
    }

    /// Replaces the notes, at most [`NOTES_BYTES_MAX`](crate::notes::NOTES_BYTES_MAX) bytes. They are durable when
    /// [`Store::noted`] has reached the number that this returns.
    pub fn note(&mut self, content: Bytes) -> u64 {
        self.notes.set(content)
    }

    /// Number of the last durable notes; see [`Store::note`].
    pub fn noted(&self) -> u64 {
        self.notes.durable()
    }

    /// As [`Store::note`], but waits until the notes are durable. Only allowed before any other operation is requested
    /// from the disk.
    pub fn note_at_start(&mut self, device: &dyn Device, content: Bytes) -> io::Result<()> {
        self.notes.set(content);
        self.notes.write(device)
    }

    /// Index and hash of the group's last checkpoint; see [`Chunks::map_hash`].
    pub fn map_hash(&self, group: GroupId) -> Option<(u64, u128)> {
        self.chunks.map_hash(group)
    }

    /// See [`Chunks::check_owners`].
    ///
    /// # Errors
    /// A place with two owners, or a free place that has an owner.
    pub fn check_owners(&self, device: &dyn Device) -> Result<(), Conflict> {
        self.chunks.check_owners(device)
    }

    /// Whether the disk may have had replicas of which even the identity is lost.
    pub fn has_lost_groups(&self) -> bool {
        !self.chunks.damaged_entries().is_empty()
    }

    /// Damage found since open.
    pub fn counters(&self) -> Counters {
        let (corrupt_log_segments, replaced_log_segments) = self.wal.scrub_counters();
        Counters { corrupt_log_segments, replaced_log_segments, ..self.chunks.counters() }
    }

    /// Index of the last record appended, flushed or not; the next append continues from it.
    pub fn last_appended(&self, group: GroupId) -> Option<u64> {
        self.wal.last_appended(group)
    }

    /// Whether the owner should call [`Store::on_idle`] when nothing was appended for a while, at most 100 ms.
    pub fn wants_idle(&self) -> bool {
        !self.failed && self.wal.wants_idle()
    }

    /// Called when nothing was appended for a while: records durably up to where the WAL is whole.
    pub fn on_idle(&mut self) {
        if let Some(op) = self.wal.on_idle() {
            assert!(self.idle_op.is_none(), "one WAL operation is in flight");
            self.idle_op = Some(op);
        }
    }

    /// # Panics
    /// If `id` is not in flight.
    pub fn on_completion(&mut self, id: OpId, result: Result<Bytes, DeviceError>) {
        let refused =
            matches!(result, Err(DeviceError::NoSpaceBelow { .. })) && !bugs::NO_ROOM_BELOW_FAILS.is_planted();
        if refused && !self.failed && !self.chunks.is_of_checkpoint(id) {
            return self.below.on_refused(id);
        }
        self.below.on_done(id);
        if let Err(error @ DeviceError::Gone { .. }) = &result {
            self.fail(error.to_string());
        }
        if self.notes.on_completion(id, result.is_ok()) {
            if let Err(error) = result {
                self.report(StoreEvent::Failed { reason: error.to_string() });
            }
        } else if id.is_wal() {
            self.wal.on_completion(id, result);
        } else {
            self.chunks.on_completion(id, result);
        }
        self.process_events();
    }

    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// The device cannot be used any more, although no write has failed.
    pub fn fail(&mut self, reason: String) {
        self.report(StoreEvent::Failed { reason });
    }

    /// Creates a group at index 0, without records. `GroupCreated` follows when it is durable; from then on appends are
    /// accepted.
    pub fn create_group(&mut self, group: GroupId, replica: ReplicaId, initial: GroupState) -> Result<(), StoreError> {
        self.chunks.create_group(group, replica, initial)?;
        self.process_events();
        Ok(())
    }

    /// Creates a group from a snapshot of another one, at the snapshot's index, without records; otherwise as
    /// [`Store::create_group`]. See [`Chunks::create_clone`].
    pub fn create_clone(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        initial: GroupState,
        origin: (GroupId, u64),
    ) -> Result<(), StoreError> {
        self.chunks.create_clone(group, replica, initial, origin)?;
        self.process_events();
        Ok(())
    }

    /// Deletes a replica; `GroupDeleted` follows when the deletion is durable.
    pub fn delete_group(&mut self, group: GroupId, replica: ReplicaId) -> Result<(), StoreError> {
        self.chunks.delete_group(group, replica)?;
        self.process_events();
        Ok(())
    }

    /// Appends to a group's log; `Flushed` follows when the whole append is durable.
    ///
    /// # Panics
    /// If the records do not continue the group's log.
    pub fn append(&mut self, append: impl Borrow<Append>) -> Result<(), AppendError> {
        if self.failed {
            return Err(AppendError::Failed);
        }
        let (append, mut placed) = (append.borrow(), std::mem::take(&mut self.placed));
        let group = append.group;
        let accepted = self.place(append, &mut placed).and_then(|()| self.wal.append(append, &placed));
        match (&accepted, append.truncate_from) {
            (Ok(sequence), Some(from)) => {
                // The records beyond the new end are deleted, so the space that was reserved for them is released.
                let end = append.records.last().map_or(from, |record| record.index + 1);
                self.chunks.unreserve(group, end);
                let slots = self.chunks.truncate_payloads(group, from);
                if bugs::REUSE_SLOT_UNDER_LOG.is_planted() {
                    self.chunks.free_slots(slots);
                } else if !slots.is_empty() {
                    self.truncated.push_back((*sequence, slots));
                }
            }
            // If an append with a truncation was refused, the old records remain and may still need the space reserved
            // for them.
            (Err(_), None) => {
                if let Some(first) = append.records.first() {
                    self.chunks.unreserve(group, first.index);
                }
            }
            (Ok(_), None) | (Err(_), Some(_)) => {}
        }
        match &accepted {
            Ok(_) => {
                for (record, placed) in append.records.iter().zip(&placed) {
                    self.chunks.assign_slots(group, record.index, placed);
                }
            }
            Err(_) => placed.iter().for_each(|placed| self.chunks.release(placed)),
        }
        recycle(&mut placed);
        self.placed = placed;
        self.process_events();
        accepted.map(|_| ())
    }

    /// Applies an entry that is committed and flushed on this disk; reads see it immediately. Entries are applied in
    /// the order of the log.
    pub fn apply(&mut self, group: GroupId, index: u64, mutations: impl IntoIterator<Item = Mutation>) {
        self.chunks.apply(group, index, mutations);
        self.process_events();
    }

    /// Reads blocks; `Read` with this token follows. The caller chooses the tokens.
    pub fn read(&mut self, group: GroupId, first_block: u64, count: u32, token: u64) {
        self.chunks.read(group, first_block, count, token);
        self.process_events();
    }

    /// Makes everything that was applied durable in its place, with `state` as of `index`; `CheckpointDone` follows.
    ///
    /// # Panics
    /// If entries above `index` were applied, or `index` is below the last checkpoint.
    pub fn checkpoint(&mut self, group: GroupId, index: u64, state: GroupState) -> Result<(), StoreError> {
        let wal_sequence = self.wal.checkpoint_sequence(group);
        // If the checkpoint is refused for lack of space, it is requested again when there is some.
        self.checkpoints_requested.remove(&group);
        self.chunks.checkpoint(group, index, wal_sequence, state)?;
        self.checkpoints.entry(group).or_default().push_back((index, wal_sequence));
        self.process_events();
        Ok(())
    }

    /// Takes a snapshot of the blocks as of `index`, with a checkpoint of its own; see [`Chunks::take_snapshot`].
    ///
    /// # Panics
    /// As [`Store::checkpoint`].
    pub fn take_snapshot(&mut self, group: GroupId, index: u64, state: GroupState) -> Result<(), StoreError> {
        let wal_sequence = self.wal.checkpoint_sequence(group);
        self.chunks.take_snapshot(group, index, wal_sequence, state)?;
        self.checkpoints.entry(group).or_default().push_back((index, wal_sequence));
        self.process_events();
        Ok(())
    }

    /// Deletes the snapshot as of the entry at `index`; see [`Chunks::delete_snapshot`].
    pub fn delete_snapshot(&mut self, group: GroupId, snapshot: u64, index: u64) {
        self.chunks.delete_snapshot(group, snapshot, index);
        self.process_events();
    }

    /// The group's snapshots on this disk, the oldest first.
    pub fn snapshots(&self, group: GroupId) -> Vec<SnapshotInfo> {
        self.chunks.snapshots(group)
    }

    /// Position and state that were stored with the snapshot.
    pub fn snapshot_state(&self, group: GroupId, snapshot: u64) -> Option<(Bytes, Bytes)> {
        self.chunks.snapshot_state(group, snapshot)
    }

    /// Allows the WAL to discard records up to `to`, but none above the last checkpoint.
    pub fn release(&mut self, group: GroupId, to: u64) {
        self.wal.release(group, to);
    }

    /// Tombstones of changes below `index` are no longer needed: every configured replica has a checkpoint at or above
    /// it.
    pub fn forget_tombstones(&mut self, group: GroupId, index: u64) {
        self.chunks.forget_tombstones(group, index);
    }

    /// Requests how much of the disk a group or one of its snapshots uses; [`Store::take_measured`] returns the answer
    /// later.
    pub fn measure(&mut self, group: GroupId, snapshot: Option<u64>, token: u64) {
        self.chunks.measure(group, snapshot, token);
        self.process_events();
    }

    pub fn take_measured(&mut self) -> Vec<Measured> {
        self.chunks.take_measured()
    }

    pub fn has_snapshot(&self, group: GroupId, snapshot: u64) -> bool {
        self.chunks.snapshots(group).iter().any(|existing| existing.index == snapshot)
    }

    /// Starts a scrub, or restarts it: first of the log, if `with_log`, then of the chunks.
    pub fn scrub_from_start(&mut self, with_log: bool) {
        if with_log {
            self.wal.scrub_from_start();
        }
        self.chunks.scrub_from_start();
    }

    /// See [`Chunks::scrub_step`].
    pub fn scrub_step(&mut self) {
        if !self.failed && !self.wal.scrub_step() {
            self.chunks.scrub_step();
        }
        self.process_events();
    }

    /// Events of the scrub and of repairs since the last call.
    pub fn take_repair_events(&mut self) -> Vec<RepairEvent> {
        let mut events = self.chunks.take_repair_events();
        events.extend(self.wal.take_scrubbed().map(|bytes| RepairEvent::Scrubbed { bytes, finished: false }));
        events
    }

    /// Returns the operations to perform. Called after every batch of calls and completions: all appends since the last
    /// batch of the WAL form the next one.
    pub fn take_ops(&mut self) -> Vec<DeviceOp> {
        let mut ops = Vec::new();
        self.take_ops_into(&mut ops);
        ops
    }

    /// As [`Store::take_ops`], behind the elements of a list that the caller uses again.
    pub fn take_ops_into(&mut self, ops: &mut Vec<DeviceOp>) {
        if self.failed {
            return;
        }
        let first = ops.len();
        ops.append(&mut self.retries);
        ops.extend(self.chunks.drain_ops());
        ops.extend(self.wal.take_payload_ops());
        ops.extend(self.wal.take_scrub_op());
        ops.extend(self.idle_op.take());
        ops.extend(self.notes.take_op());
        ops.extend(self.wal.take_ops());
        self.chunks.set_log_busy(self.wal.is_writing() && !self.below.blocks_log());
        ops.extend(self.chunks.drain_ops());
        self.below.note(&ops[first..]);
    }

    pub fn take_events(&mut self) -> Vec<StoreEvent> {
        let mut events = Vec::new();
        self.take_events_into(&mut events);
        events
    }

    /// As [`Store::take_events`], into a list that the caller uses again.
    pub fn take_events_into(&mut self, events: &mut Vec<StoreEvent>) {
        // `take_ops` may have closed a batch of the WAL, which can request checkpoints.
        self.process_events();
        events.append(&mut self.events);
    }

    /// Reserves the space of every record, and allocates the slots of their payloads.
    fn place(&mut self, append: &Append, placed: &mut Vec<Vec<Extent>>) -> Result<(), AppendError> {
        for record in &append.records {
            if self.lacks_space_below() && !record.payload.is_empty() {
                return Err(AppendError::NoSpace);
            }
            let extents = self.chunks.place_record(append.group, record).map_err(|error| match error {
                StoreError::Full => AppendError::NoSpace,
                _ => AppendError::UnknownGroup,
            })?;
            placed.push(extents);
        }
        Ok(())
    }

    /// Passes the events of the chunks to the WAL and those of both to the owner, then frees slots.
    fn process_events(&mut self) {
        let mut events = std::mem::take(&mut self.inner_events);
        events.extend(self.chunks.drain_events());
        for event in events.drain(..) {
            match &event {
                StoreEvent::GroupCreated { group, replica } => {
                    let index = self.chunks.checkpoint_index(*group).expect("the group was just created");
                    self.wal.add_group(*group, *replica, index);
                }
                StoreEvent::GroupDeleted { group, .. } => {
                    self.wal.remove_group(*group);
                    self.checkpoints.remove(group);
                    self.checkpoints_requested.remove(group);
                }
                StoreEvent::CheckpointDone { group, index } => self.on_checkpoint_done(*group, *index),
                _ => {}
            }
            self.report(event);
        }
        events.extend(self.wal.drain_events());
        events.drain(..).for_each(|event| self.report(event));
        recycle(&mut events);
        self.inner_events = events;
        self.free_slots();
    }

    /// Frees the slots of deleted records, once no durable record names them and no write to them is in flight.
    fn free_slots(&mut self) {
        let orphans = self.chunks.take_orphans();
        if !orphans.is_empty() {
            self.orphans.push_back((self.wal.next_payload_write(), orphans));
        }
        let (wal, chunks) = (&self.wal, &mut self.chunks);
        while let Some((_, slots)) = self.truncated.pop_front_if(|(sequence, _)| *sequence <= wal.flushed_sequence()) {
            chunks.free_slots(slots);
        }
        while let Some((_, slots)) = self.orphans.pop_front_if(|(number, _)| wal.payloads_written_below(*number)) {
            chunks.free_slots(slots);
        }
    }

    fn on_checkpoint_done(&mut self, group: GroupId, index: u64) {
        let in_progress = self.checkpoints.get_mut(&group).expect("a checkpoint completes once");
        let (started, wal_sequence) = in_progress.pop_front().expect("a checkpoint completes once");
        if in_progress.is_empty() {
            self.checkpoints.remove(&group);
        }
        assert_eq!(index, started, "checkpoints of a group complete in their order");
        self.wal.on_checkpoint(group, index, wal_sequence);
        self.checkpoints_requested.remove(&group);
    }

    fn report(&mut self, event: StoreEvent) {
        match &event {
            StoreEvent::Failed { .. } if self.failed => return,
            StoreEvent::Failed { reason } => {
                self.failed = true;
                self.wal.fail(reason);
                self.chunks.fail(reason.clone());
                // Reads that ended with the failure are reported before it.
                self.events.extend(self.chunks.drain_events().filter(|event| matches!(event, StoreEvent::Read { .. })));
            }
            // The checkpoint in progress may suffice; if it does not, the WAL or the chunks request another one.
            StoreEvent::CheckpointNeeded { group } if self.checkpoints.contains_key(group) => return,
            StoreEvent::CheckpointNeeded { group } if !self.checkpoints_requested.insert(*group) => return,
            _ => {}
        }
        self.events.push(event);
    }
}

#[cfg(test)]
pub(crate) mod tests;
