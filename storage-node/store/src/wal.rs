//! The write-ahead log of one disk, shared by all its groups.
//!
//! A ring of segments, filled with batches in the order of their sequence. While one batch is written, appends of all
//! groups gather in the next. So there is one durable write per batch, and never more than one batch in flight:
//! whatever a crash leaves, every batch before the last was durable. This is how recovery distinguishes a torn tail
//! from damage.
//!
//! A long payload is not stored in its batch: the chunks allocate slots for it, and its record names them. The payload
//! writes start immediately, and a batch that has any is made durable by a flush that follows all of them; see
//! [`payload`].
//!
//! Generation `g` is stored in segment `g % segments`: each use of a segment has a new generation. Every batch and the
//! two marks name the oldest generation that some group needs. A segment is overwritten only after a durable batch or
//! mark shows that its old batches are no longer needed. The marks are also written when the WAL is idle: if the last
//! batch is bad later, the mark proves that it was whole. Records that no group can release are written again, see
//! [`repeating`].
//!
//! The store drives the WAL. The WAL knows checkpoints only by index and batch sequence, and reads at run time only to
//! verify what it has written, see [`scrub`].

mod batch;
mod extents;
mod format;
mod groups;
mod payload;
mod recovery;
mod repeating;
mod scrub;

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_types::id::{DiskId, GroupId, ReplicaId};

use self::batch::{Batch, encoded_bytes};
pub(crate) use self::extents::Extent;
use self::format::{BatchHeader, Mark};
use self::groups::Groups;
use self::payload::PayloadWrites;
pub(crate) use self::recovery::{GroupBase, Inspection, RecoveredLog, Slots, Stretch, inspect};
use self::scrub::Scrub;
use crate::bugs;
use crate::device::{BLOCK_BYTES, Device, Region};
use crate::group::{
    APPEND_BYTES_MAX, Append, AppendError, HARD_STATE_BYTES_MAX, HEADER_BYTES_MAX, OpenError, PAYLOAD_BYTES_MAX,
    RECORDS_MAX, StoreEvent,
};
use crate::ops::{AlignedBuffer, DeviceError, DeviceOp, OpId, OpIds, write_zeroes};
use crate::superblock::{MARKS, Superblock};

/// A batch is closed before it grows beyond this, or beyond half a segment. This limits the latency of the next batch.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Smallest allocation for a batch; later batches are allocated with twice the size of the batch before.
const BATCH_CAPACITY_MIN: usize = 64 << 10;

/// The WAL of an open disk.
pub(crate) struct Wal {
    /// Written to each batch and mark, so that recovery ignores those of an earlier disk in the same place.
    disk: DiskId,
    /// Written to each batch, so that recovery can count the starts since.
    boot_epoch: u64,
    /// Where the ring is on the device. It consists of `segments` times `segment_bytes`.
    region: Region,
    segment_bytes: u64,
    segments: u64,
    /// What the durable batches contain of each group, and which segments that pins.
    groups: Groups,
    /// No two operations of the WAL have the same identifier.
    ids: OpIds,
    /// The batch that receives appends. It has the highest sequence, and no place in the ring yet.
    open: Option<Batch>,
    /// Closed batches that have a place in the ring and wait until the one before is durable, ascending by sequence.
    queue: VecDeque<Placed>,
    /// The batch or mark that is being written. There is never a second one: recovery relies on it.
    in_flight: Option<InFlight>,
    /// Payload writes that are queued or in flight.
    payloads: PayloadWrites,
    /// The sequence of the next batch that is opened.
    next_sequence: u64,
    /// Where the next closed batch is placed if it fits in the segment. It is never before `flushed`.
    head: RingPosition,
    /// The last durable batch. It only rises; every batch up to it is durable, with its payloads.
    flushed_sequence: u64,
    /// The value of `flushed_sequence` when the disk was opened.
    sequence_at_open: u64,
    /// Where the last durable batch ends.
    flushed: RingPosition,
    /// Segments with batches that are still needed, ascending by generation.
    in_use: VecDeque<SegmentUse>,
    /// The oldest generation that the newest durable batch or mark names; older ones may be overwritten.
    durable_oldest_generation: u64,
    /// The last batch that contains repeated records.
    repeated_sequence: u64,
    /// Number of the last durable mark; `marked_sequence` is the batch that it names.
    marked_number: u64,
    marked_sequence: u64,
    /// What the next batch is allocated with. A batch that outgrows it is copied.
    batch_capacity: usize,
    /// Recovery found lost batches, and it is not known to which groups they belonged.
    lost_batches: bool,
    /// The position of the pass under way, and the segments that it found damaged.
    scrub: Scrub,
    /// Events for the next [`Wal::drain_events`].
    events: Vec<StoreEvent>,
    /// Set by the first failure, and never cleared. Nothing is written or reported as flushed afterwards.
    failed: bool,
}

/// A segment with batches that are still needed.
#[derive(Clone, Copy, Debug)]
struct SegmentUse {
    generation: u64,
    first_sequence: u64,
    /// Offset in the segment at which its last durable batch ends.
    end: u64,
}

/// A position in the ring: the byte `offset` of the segment that `generation` uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RingPosition {
    generation: u64,
    offset: u64,
}

struct Placed {
    batch: Batch,
    position: RingPosition,
    length: u64,
}

enum InFlight {
    Batch { id: OpId, batch: Placed, oldest_generation: u64, stage: Stage },
    Mark { id: OpId, mark: Mark },
}

/// How far a batch in flight is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Being written, without payloads in slots: the write itself is durable.
    Durable,
    /// Being written, with payloads in slots: a flush must follow.
    Writing,
    /// Written; payload writes must complete before the flush.
    Written,
    Flushing,
}

impl Wal {
    /// Fills the segments with zeroes, so that no write at run time changes the metadata of a file below the disk.
    pub(crate) fn format(device: &dyn Device, superblock: &Superblock) -> std::io::Result<()> {
        write_zeroes(device, superblock.wal)?;
        for mark in MARKS {
            device.write_at(mark, &AlignedBuffer::zeroed(BLOCK_BYTES))?;
        }
        device.flush()
    }

    /// Reads the log, makes its tail durable, and records damage that was not recorded before.
    pub(crate) fn open(
        device: &dyn Device,
        superblock: &Superblock,
        bases: &[GroupBase],
        slots: &mut dyn Slots,
    ) -> Result<(Wal, Vec<RecoveredLog>), OpenError> {
        recovery::open(device, superblock, bases, slots)
    }

    pub(crate) fn bytes_total(&self) -> u64 {
        self.region.bytes()
    }

    /// Bytes of the segments that cannot be overwritten, plus those of payloads in slots. The latter count because they
    /// cost as much memory and recovery time as payloads in the log.
    pub(crate) fn bytes_used(&self) -> u64 {
        let segments = (self.head.generation - self.oldest_generation() + 1).min(self.segments);
        (segments * self.segment_bytes + self.groups.slot_bytes()).min(self.bytes_total())
    }

    /// Every batch up to this sequence is durable, with its payloads.
    pub(crate) fn flushed_sequence(&self) -> u64 {
        self.flushed_sequence
    }

    pub(crate) fn sequence_at_open(&self) -> u64 {
        self.sequence_at_open
    }

    /// Sequence of the batch that contains the last append, flushed or not.
    pub(crate) fn appended_sequence(&self) -> u64 {
        let in_flight = match &self.in_flight {
            Some(InFlight::Batch { batch, .. }) => Some(batch),
            _ => None,
        };
        let closed = self.queue.back().or(in_flight).map(|placed| placed.batch.sequence);
        self.open.as_ref().map(|open| open.sequence).or(closed).unwrap_or(self.flushed_sequence)
    }

    /// Payload writes that are requested from now on have this number or a higher one.
    pub(crate) fn next_payload_write(&self) -> u64 {
        self.payloads.next_number()
    }

    /// Whether every payload write with a lower number has completed.
    pub(crate) fn payloads_written_below(&self, number: u64) -> bool {
        self.payloads.completed_below(number)
    }

    /// Whether the mark is out of date while nothing is in flight: [`Wal::on_idle`] should be called soon.
    pub(crate) fn wants_idle(&self) -> bool {
        let behind = self.marked_sequence < self.flushed_sequence || self.has_replaced();
        !self.failed && self.in_flight.is_none() && behind
    }

    /// Whether a batch is on its way to the disk.
    pub(crate) fn is_writing(&self) -> bool {
        matches!(self.in_flight, Some(InFlight::Batch { .. }))
    }

    /// Index of the last record appended, flushed or not.
    pub(crate) fn last_appended(&self, group: GroupId) -> Option<u64> {
        self.groups.get(group).map(|log| log.last_appended)
    }

    pub(crate) fn on_completion(&mut self, id: OpId, result: Result<Bytes, DeviceError>) {
        // A batch that cannot be read back is damage, and no reason to fail the disk.
        if self.on_scrubbed(id, &result) {
            return;
        }
        let of_payload = self.payloads.complete(id);
        let in_flight = if of_payload { None } else { self.in_flight.take() };
        if self.failed {
            return;
        }
        if let Err(error) = result {
            self.fail(&error.to_string());
            return;
        }
        if of_payload {
            return;
        }
        match in_flight.expect("a completion belongs to an operation in flight") {
            InFlight::Batch { id: submitted, batch, oldest_generation, stage } => {
                assert_eq!(id, submitted, "only one operation is in flight");
                if stage == Stage::Writing {
                    self.in_flight = Some(InFlight::Batch { id, batch, oldest_generation, stage: Stage::Written });
                    return;
                }
                assert_ne!(stage, Stage::Written, "a batch that waits for payloads has no operation in flight");
                self.on_batch_durable(&batch, oldest_generation);
                if !bugs::ACKNOWLEDGE_BEFORE_FLUSH.is_planted() {
                    self.report_flushed(&batch.batch);
                }
            }
            InFlight::Mark { id: submitted, mark } => {
                assert_eq!(id, submitted, "only one operation is in flight");
                self.on_mark_durable(&mark);
            }
        }
        self.drive_replacing();
    }

    /// Called when nothing was appended for a while: writes the mark if it is out of date.
    pub(crate) fn on_idle(&mut self) -> Option<DeviceOp> {
        self.wants_idle().then(|| self.submit_mark())
    }

    /// Stops the WAL: queued batches and payloads are not written, and no further append is reported as flushed.
    pub(crate) fn fail(&mut self, reason: &str) {
        if !self.failed {
            self.failed = true;
            self.open = None;
            self.queue.clear();
            self.payloads.clear_queue();
            self.events.push(StoreEvent::Failed { reason: reason.to_owned() });
        }
    }

    /// Adds a durable group without records, whose log continues after `index`.
    pub(crate) fn add_group(&mut self, group: GroupId, replica: ReplicaId, index: u64) {
        self.groups.insert(group, replica, index, 0);
        if self.lost_batches {
            // Without an anchor, a later recovery would assume that the lost batches also had records of this group,
            // and that its log ended there.
            self.anchor_in_open(group, replica, index + 1);
        }
    }

    pub(crate) fn remove_group(&mut self, group: GroupId) {
        self.groups.remove(group);
    }

    /// Appends to the open batch, and returns its sequence. `placed`: for each record the extents of its payload.
    ///
    /// # Panics
    /// If the records do not continue the group's log.
    pub(crate) fn append(&mut self, append: &Append, placed: &[Vec<Extent>]) -> Result<u64, AppendError> {
        assert_eq!(append.records.len(), placed.len(), "each record has its extents");
        if self.failed {
            return Err(AppendError::Failed);
        }
        let log = self.groups.get(append.group).ok_or(AppendError::UnknownGroup)?;
        let replica = log.replica;
        let last = last_after(append, log.last_appended, log.checkpoint_index);
        let bytes = self.check_limits(append, placed)?;
        let slot_bytes: usize = placed.iter().flatten().map(Extent::bytes_in_slots).sum();
        if !self.groups.has_space_for(slot_bytes as u64, self.region.bytes()) {
            self.request_checkpoints();
            return Err(AppendError::Full);
        }
        let closes = self.open.as_ref().is_some_and(|open| {
            let new_group = !open.has_group(append.group) && !open.has_space_for_a_group();
            let with_payloads = open.length_with(bytes) + open.slot_bytes + slot_bytes;
            new_group || open.length_with(bytes) > self.batch_bytes_max() || with_payloads > BATCH_BYTES_MAX
        });
        let position = self.position_with(bytes, closes);
        if !self.may_use(position, append) {
            self.request_checkpoints();
            return Err(AppendError::Full);
        }
        if closes {
            self.close_open();
        }
        let batch = self.open_batch(bytes);
        batch.append(append, placed, replica);
        let sequence = batch.sequence;
        self.groups.get_mut(append.group).expect("looked up above").last_appended = last;
        if let Some(from) = append.truncate_from {
            self.groups.forget_records(append.group, from);
        }
        for (record, placed) in append.records.iter().zip(placed) {
            self.groups.note_record(append.group, record, placed);
            let mut at = 0;
            for extent in placed {
                if let Extent::Slots { offset, .. } = extent {
                    self.payloads.push(sequence, *offset, record.payload.slice(at..at + extent.bytes()));
                }
                at += extent.bytes();
            }
        }
        Ok(sequence)
    }

    /// Batches up to the returned sequence contain no hard state that the group appends after this call.
    pub(crate) fn checkpoint_sequence(&mut self, group: GroupId) -> u64 {
        if self.open.as_ref().is_some_and(|open| open.has_group(group)) {
            self.close_open();
        }
        match &self.open {
            Some(open) => open.sequence - 1,
            None => self.next_sequence - 1,
        }
    }

    /// Called when a checkpoint is durable; `sequence` is what [`Wal::checkpoint_sequence`] returned for it.
    pub(crate) fn on_checkpoint(&mut self, group: GroupId, index: u64, sequence: u64) {
        self.groups.on_checkpoint(group, index, sequence);
        self.repeat_oldest();
        self.drive_replacing();
    }

    pub(crate) fn release(&mut self, group: GroupId, to: u64) {
        self.groups.release(group, to);
        self.repeat_oldest();
        self.drive_replacing();
    }

    /// Returns the next writes of payloads; called after each completion and each append.
    pub(crate) fn take_payload_ops(&mut self) -> Vec<DeviceOp> {
        if self.failed { Vec::new() } else { self.payloads.take_ops(&mut self.ids) }
    }

    /// Returns the next operation on the log itself, of which at most one is in flight; called after each completion
    /// and each append.
    pub(crate) fn take_ops(&mut self) -> Option<DeviceOp> {
        if self.failed {
            return None;
        }
        if self.in_flight.is_some() {
            return self.flush_written();
        }
        if self.queue.is_empty() {
            self.close_open();
        }
        let generation = self.queue.front()?.position.generation;
        if generation >= self.durable_oldest_generation + self.segments {
            // The segment may have been released without a durable batch or mark that names it as free: then a mark is
            // written. If it is not released, the batch has to wait.
            return (self.oldest_generation() > self.durable_oldest_generation).then(|| self.submit_mark());
        }
        Some(self.submit_batch())
    }

    pub(crate) fn drain_events(&mut self) -> impl Iterator<Item = StoreEvent> {
        self.events.drain(..)
    }

    #[cfg(test)]
    pub(crate) fn take_events(&mut self) -> Vec<StoreEvent> {
        self.drain_events().collect()
    }

    fn anchor_in_open(&mut self, group: GroupId, replica: ReplicaId, from: u64) {
        self.batch_for_one_record().anchor(group, replica, from);
    }

    fn batch_for_one_record(&mut self) -> &mut Batch {
        let full = self.open.as_ref().is_some_and(|open| {
            !open.has_space_for_a_group() || open.length_with(batch::ANCHOR_BYTES) > self.batch_bytes_max()
        });
        if full {
            self.close_open();
        }
        self.open_batch(batch::ANCHOR_BYTES)
    }

    fn open_batch(&mut self, bytes: usize) -> &mut Batch {
        self.open.get_or_insert_with(|| {
            let sequence = self.next_sequence;
            self.next_sequence += 1;
            Batch::new(sequence, self.batch_capacity.max(bytes + BLOCK_BYTES))
        })
    }

    /// Records that the log of `group` ends before `from`, because the records from there on were torn.
    fn truncate_in_open(&mut self, group: GroupId, replica: ReplicaId, from: u64) {
        self.batch_for_one_record().truncate(group, replica, from);
    }

    fn check_limits(&self, append: &Append, placed: &[Vec<Extent>]) -> Result<usize, AppendError> {
        let limit = |fits: bool, what, limit| if fits { Ok(()) } else { Err(AppendError::TooLarge { what, limit }) };
        limit(append.records.len() <= RECORDS_MAX, "records", RECORDS_MAX)?;
        let hard_state = append.hard_state.as_ref().map_or(0, |bytes| bytes.len());
        limit(hard_state <= HARD_STATE_BYTES_MAX, "bytes of hard state", HARD_STATE_BYTES_MAX)?;
        let mut data = 0;
        for record in &append.records {
            limit(record.header.len() <= HEADER_BYTES_MAX, "bytes of a record's header", HEADER_BYTES_MAX)?;
            limit(record.payload.len() <= PAYLOAD_BYTES_MAX, "bytes of a record's payload", PAYLOAD_BYTES_MAX)?;
            data += record.header.len() + record.payload.len();
        }
        limit(data <= APPEND_BYTES_MAX, "bytes of an append", APPEND_BYTES_MAX)?;
        let bytes = encoded_bytes(append, placed);
        let most = self.batch_bytes_max() - format::BATCH_HEADER_BYTES;
        limit(bytes <= most, "bytes of an append on a disk with these segments", most)?;
        Ok(bytes)
    }

    fn batch_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX.min(self.segment_bytes as usize / 2)
    }

    /// Where a batch that contains `bytes` more would end. `closes`: the bytes start a new batch behind the open one.
    fn position_with(&self, bytes: usize, closes: bool) -> RingPosition {
        let (start, length) = match &self.open {
            Some(open) if closes => {
                (self.behind(self.head, open.length_with(0) as u64), format::BATCH_HEADER_BYTES + bytes)
            }
            Some(open) => (self.head, open.length_with(bytes)),
            None => (self.head, format::BATCH_HEADER_BYTES + bytes),
        };
        self.behind(start, length.next_multiple_of(BLOCK_BYTES) as u64)
    }

    /// The end of a batch of `length` that is placed at `head`, or at the start of the next segment if it does not fit.
    fn behind(&self, head: RingPosition, length: u64) -> RingPosition {
        if head.offset + length <= self.segment_bytes {
            RingPosition { generation: head.generation, offset: head.offset + length }
        } else {
            RingPosition { generation: head.generation + 1, offset: length }
        }
    }

    /// Records with payloads may not use the last free segment. Records without payloads may use half of it: a leader
    /// whose log is full of entries that it cannot yet regard as committed needs its first entry on the disk to make
    /// progress. Hard states may use another quarter, and the last quarter is reserved for recovery.
    fn may_use(&self, end: RingPosition, append: &Append) -> bool {
        self.has_space(
            end,
            match append.records.as_slice() {
                [] => 3,
                records if records.iter().all(|record| record.payload.is_empty()) => 2,
                _ => 0,
            },
        )
    }

    /// Whether a batch may end there, if it may use this many quarters of the last free segment.
    fn has_space(&self, end: RingPosition, quarters: u64) -> bool {
        let last = self.oldest_generation() + self.segments - 1;
        end.generation < last || end.generation == last && end.offset <= self.segment_bytes / 4 * quarters
    }

    /// The oldest generation that some group needs, or that of the last flushed batch if there is none.
    fn oldest_generation(&self) -> u64 {
        self.groups.oldest_pin().map_or(self.flushed.generation, |pin| pin.min(self.flushed.generation))
    }

    fn first_sequence(&self, generation: u64) -> Option<u64> {
        self.in_use.iter().find(|segment| segment.generation >= generation).map(|segment| segment.first_sequence)
    }

    /// Requests checkpoints from the groups that pin the oldest segments when more than half of the ring is in use, and
    /// from the group with the most payload in slots when those exceed three quarters of the log's size.
    fn request_checkpoints(&mut self) {
        if let Some(generation) = self.head.generation.checked_sub(self.segments / 2) {
            let groups = self.groups.request_checkpoints(generation);
            self.events.extend(groups.into_iter().map(|group| StoreEvent::CheckpointNeeded { group }));
        }
        if self.groups.slot_bytes() > self.bytes_total() / 4 * 3 {
            let group = self.groups.request_checkpoint_for_payloads();
            self.events.extend(group.map(|group| StoreEvent::CheckpointNeeded { group }));
        }
    }

    fn close_open(&mut self) {
        let Some(mut batch) = self.open.take() else { return };
        let length = batch.close() as u64;
        let end = self.behind(self.head, length);
        let rolled = end.generation != self.head.generation;
        let slot_bytes = batch.slot_bytes;
        let position = RingPosition { generation: end.generation, offset: end.offset - length };
        self.head = end;
        self.batch_capacity = (2 * length as usize).clamp(BATCH_CAPACITY_MIN, BATCH_BYTES_MAX);
        self.queue.push_back(Placed { batch, position, length });
        if rolled || slot_bytes > 0 {
            self.request_checkpoints();
        }
    }

    fn submit_batch(&mut self) -> DeviceOp {
        let mut placed = self.queue.pop_front().expect("the caller checked that the queue is not empty");
        self.note_use(&placed);
        let oldest_generation = self.oldest_generation();
        let (offset, data) = self.finish(&mut placed, oldest_generation);
        let id = self.ids.take();
        if bugs::ACKNOWLEDGE_BEFORE_FLUSH.is_planted() {
            self.report_flushed(&placed.batch);
        }
        let flushed_later = placed.batch.slot_bytes > 0 && !bugs::SKIP_PAYLOAD_FLUSH.is_planted();
        let stage = if flushed_later { Stage::Writing } else { Stage::Durable };
        self.in_flight = Some(InFlight::Batch { id, batch: placed, oldest_generation, stage });
        let durable = stage == Stage::Durable && !bugs::SKIP_WAL_FLUSH.is_planted();
        DeviceOp::Write { id, offset, data: data.into(), durable }
    }

    /// Notes the segment of a batch that is about to be written.
    fn note_use(&mut self, placed: &Placed) {
        let generation = placed.position.generation;
        if self.in_use.back().is_none_or(|segment| segment.generation < generation) {
            self.in_use.push_back(SegmentUse { generation, first_sequence: placed.batch.sequence, end: 0 });
        }
    }

    /// Returns the flush of the batch in flight, once its write and those of its payloads have completed.
    fn flush_written(&mut self) -> Option<DeviceOp> {
        match &mut self.in_flight {
            Some(InFlight::Batch { id, batch, stage: stage @ Stage::Written, .. })
                if !self.payloads.pending(batch.batch.sequence) =>
            {
                *id = self.ids.take();
                *stage = Stage::Flushing;
                Some(DeviceOp::Flush { id: *id })
            }
            _ => None,
        }
    }

    /// Returns the device offset and the bytes of a placed batch.
    fn finish(&self, placed: &mut Placed, oldest_generation: u64) -> (u64, AlignedBuffer) {
        let offset = self.device_offset(placed.position);
        let header = BatchHeader {
            disk: self.disk,
            generation: placed.position.generation,
            sequence: 0,
            offset,
            length: 0,
            table_offset: 0,
            groups: 0,
            table_checksum: 0,
            body_checksum: 0,
            previous: self.flushed_sequence,
            oldest_sequence: self.first_sequence(oldest_generation).unwrap_or(placed.batch.sequence),
            oldest_generation,
            boot_epoch: self.boot_epoch,
        };
        (offset, placed.batch.finish(header))
    }

    fn device_offset(&self, position: RingPosition) -> u64 {
        self.region.start + position.generation % self.segments * self.segment_bytes + position.offset
    }

    fn on_batch_durable(&mut self, placed: &Placed, oldest_generation: u64) {
        self.flushed_sequence = placed.batch.sequence;
        self.flushed = RingPosition { offset: placed.position.offset + placed.length, ..placed.position };
        self.in_use.back_mut().expect("the segment was added before the batch was written").end = self.flushed.offset;
        self.durable_oldest_generation = self.durable_oldest_generation.max(oldest_generation);
        for entry in &placed.batch.table {
            self.groups.on_durable(entry, placed.position.generation, placed.batch.sequence);
        }
        self.forget_released();
    }

    fn report_flushed(&mut self, batch: &Batch) {
        for (entry, sequence) in batch.table.iter().zip(&batch.appended) {
            let known = self.groups.get(entry.group).is_some_and(|log| log.replica == entry.replica);
            if let (true, Some(sequence)) = (known, *sequence) {
                self.events.push(StoreEvent::Flushed { group: entry.group, sequence });
            }
        }
    }

    fn submit_mark(&mut self) -> DeviceOp {
        let oldest_generation = self.oldest_generation();
        let mark = Mark {
            disk: self.disk,
            number: self.marked_number + 1,
            sequence: self.flushed_sequence,
            generation: self.flushed.generation,
            end: self.flushed.offset,
            oldest_sequence: self.first_sequence(oldest_generation).unwrap_or(self.flushed_sequence),
            oldest_generation,
        };
        let id = self.ids.take();
        let data = AlignedBuffer::padded(&mark.encode()).into();
        let offset = mark.device_offset();
        self.in_flight = Some(InFlight::Mark { id, mark });
        DeviceOp::Write { id, offset, data, durable: !bugs::SKIP_WAL_FLUSH.is_planted() }
    }

    fn on_mark_durable(&mut self, mark: &Mark) {
        self.marked_number = mark.number;
        self.marked_sequence = mark.sequence;
        self.durable_oldest_generation = self.durable_oldest_generation.max(mark.oldest_generation);
        self.forget_released();
    }

    fn forget_released(&mut self) {
        let oldest = self.durable_oldest_generation;
        while self.in_use.pop_front_if(|segment| segment.generation < oldest).is_some() {}
    }
}

/// The index of the last record after `append` has taken effect.
fn last_after(append: &Append, last_appended: u64, checkpoint_index: u64) -> u64 {
    let mut last = last_appended;
    if let Some(from) = append.truncate_from {
        // A truncation below the checkpoint deletes a log that the installed state does not result from.
        last = last.min(from - 1).max(checkpoint_index);
    }
    for record in &append.records {
        assert_eq!(record.index, last + 1, "{}: records are contiguous", append.group);
        last = record.index;
    }
    last
}

#[cfg(test)]
mod tests;
