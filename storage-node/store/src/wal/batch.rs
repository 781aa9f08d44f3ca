//! A batch that is being filled: it collects the appends of many groups while the batch before it is written.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_types::id::{GroupId, ReplicaId};
use smallvec::SmallVec;

use super::extents::{self, Extent};
use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, GROUPS_MAX, RECORD_HEADER_BYTES, TABLE_ENTRY_BYTES, TableEntry, anchor_header,
    entry_header, hard_state_header, truncate_header,
};
use crate::device::BLOCK_BYTES;
use crate::group::{Append, Record};
use crate::ops::AlignedBuffer;

/// Bytes that an anchor, or a truncation alone, adds to a batch.
pub(super) const ANCHOR_BYTES: usize = RECORD_HEADER_BYTES + TABLE_ENTRY_BYTES;

pub(super) struct Batch {
    pub sequence: u64,
    /// Space for the header, then the records; after `close` also the table and padding.
    buffer: AlignedBuffer,
    /// One entry for each group in the batch.
    pub table: SmallVec<TableEntry, 1>,
    /// For each entry of `table`: the sequence of the group's last append in this batch; `None` if the batch has only
    /// records written by the WAL itself.
    pub appended: SmallVec<Option<u64>, 1>,
    /// Index of each group's entry in `table`, except for the first one: many batches have no other.
    slots: BTreeMap<GroupId, u16>,
    table_offset: usize,
    /// Bytes of the records' payloads that are stored in slots.
    pub slot_bytes: usize,
}

/// Bytes that `append` adds to a batch, its table entry included. `placed`: the extents of each record's payload.
pub(super) fn encoded_bytes(append: &Append, placed: &[Vec<Extent>]) -> usize {
    let hard_state = append.hard_state.as_ref().map_or(0, |bytes| RECORD_HEADER_BYTES + bytes.len());
    let truncation = append.truncate_from.map_or(0, |_| RECORD_HEADER_BYTES);
    let records = append.records.iter().zip(placed).map(|(record, placed)| record_bytes(record, placed));
    hard_state + truncation + records.sum::<usize>() + TABLE_ENTRY_BYTES
}

/// Bytes that a record adds to a batch.
pub(super) fn record_bytes(record: &Record, placed: &[Extent]) -> usize {
    let payload = extents::encoded_bytes(placed) + extents::inline_bytes(placed, record.payload.len());
    RECORD_HEADER_BYTES + record.header.len() + payload
}

impl Batch {
    pub fn new(sequence: u64, capacity: usize) -> Batch {
        let mut buffer = AlignedBuffer::with_capacity(capacity);
        buffer.extend_from_slice(&[0; BATCH_HEADER_BYTES]);
        Batch {
            sequence,
            buffer,
            table: SmallVec::new(),
            appended: SmallVec::new(),
            slots: BTreeMap::new(),
            table_offset: 0,
            slot_bytes: 0,
        }
    }

    /// Length on disk if `extra` more bytes were added.
    pub fn length_with(&self, extra: usize) -> usize {
        (self.buffer.len() + self.table.len() * TABLE_ENTRY_BYTES + extra).next_multiple_of(BLOCK_BYTES)
    }

    pub fn has_space_for_a_group(&self) -> bool {
        self.table.len() < GROUPS_MAX
    }

    pub fn has_group(&self, group: GroupId) -> bool {
        self.find(group).is_some()
    }

    fn find(&self, group: GroupId) -> Option<u16> {
        if self.table.first()?.group == group { Some(0) } else { self.slots.get(&group).copied() }
    }

    pub fn append(&mut self, append: &Append, placed: &[Vec<Extent>], replica: ReplicaId) {
        let slot = self.slot(append.group, replica);
        self.appended[usize::from(slot)] = Some(append.sequence);
        // With one election each second, terms fit for more than a century.
        self.table[usize::from(slot)].term = u32::try_from(append.term).unwrap_or(0);
        if let Some(bytes) = &append.hard_state {
            self.table[usize::from(slot)].hard_state = true;
            self.buffer.extend_from_slice(&hard_state_header(slot, bytes.len()));
            self.buffer.extend_from_slice(bytes);
        }
        if let Some(from) = append.truncate_from {
            self.table[usize::from(slot)].note_truncation(from);
            self.buffer.extend_from_slice(&truncate_header(slot, from));
        }
        for (record, placed) in append.records.iter().zip(placed) {
            self.put_record(slot, record, placed, false);
            self.slot_bytes += placed.iter().map(Extent::bytes_in_slots).sum::<usize>();
        }
    }

    /// Adds a record that an earlier, durable batch already contains: its payload is in its slots already.
    pub fn repeat(&mut self, group: GroupId, record: &Record, placed: &[Extent], replica: ReplicaId) {
        let slot = self.slot(group, replica);
        self.put_record(slot, record, placed, true);
    }

    fn put_record(&mut self, slot: u16, record: &Record, placed: &[Extent], repeated: bool) {
        let Record { index, header, payload, .. } = record;
        self.table[usize::from(slot)].note_record(*index);
        let lengths = [header.len(), payload.len(), extents::encoded_bytes(placed)];
        self.buffer.extend_from_slice(&entry_header(slot, lengths, *index, repeated));
        self.buffer.extend_from_slice(header);
        extents::encode(placed, &mut self.buffer);
        if placed.is_empty() {
            self.buffer.extend_from_slice(payload);
        }
        let mut at = 0;
        for extent in placed {
            if matches!(extent, Extent::Inline { .. }) {
                self.buffer.extend_from_slice(&payload[at..at + extent.bytes()]);
            }
            at += extent.bytes();
        }
    }

    /// Records that the log of `group` ends before `from`, and that damage before this batch was reported.
    pub fn anchor(&mut self, group: GroupId, replica: ReplicaId, from: u64) {
        let slot = self.slot(group, replica);
        let entry = &mut self.table[usize::from(slot)];
        entry.anchor = true;
        entry.note_truncation(from);
        self.buffer.extend_from_slice(&anchor_header(slot, from));
    }

    /// Records that the log of `group` ends before `from`: later records were never durable.
    pub fn truncate(&mut self, group: GroupId, replica: ReplicaId, from: u64) {
        let slot = self.slot(group, replica);
        self.table[usize::from(slot)].note_truncation(from);
        self.buffer.extend_from_slice(&truncate_header(slot, from));
    }

    fn slot(&mut self, group: GroupId, replica: ReplicaId) -> u16 {
        self.find(group).unwrap_or_else(|| {
            assert!(self.table.len() < GROUPS_MAX, "the caller closes a batch of {GROUPS_MAX} groups");
            let slot = self.table.len() as u16;
            self.slots.extend((slot > 0).then_some((group, slot)));
            self.table.push(TableEntry::new(group, replica));
            self.appended.push(None);
            slot
        })
    }

    /// Appends the table and the padding, and returns the final length.
    pub fn close(&mut self) -> usize {
        self.table_offset = self.buffer.len();
        for entry in &self.table {
            self.buffer.extend_from_slice(&entry.encode());
        }
        self.buffer.pad_to_block();
        self.buffer.len()
    }

    /// Completes `header` with the fields that the batch knows, writes it to the front and returns the bytes.
    pub fn finish(&mut self, mut header: BatchHeader) -> AlignedBuffer {
        let mut buffer = std::mem::take(&mut self.buffer);
        header.sequence = self.sequence;
        header.length = u32::try_from(buffer.len()).expect("a batch is no longer than a segment");
        header.table_offset = u32::try_from(self.table_offset).expect("the table lies within the batch");
        header.groups = u32::try_from(self.table.len()).expect("a batch has at most GROUPS_MAX groups");
        header.table_checksum = crc32c::crc32c(&buffer[header.table_range()]);
        header.body_checksum = crc32c::crc32c(&buffer[BATCH_HEADER_BYTES..]);
        header.encode(&mut buffer);
        buffer
    }
}

/// The records of a whole batch, without a copy.
pub(super) fn records_of(header: &BatchHeader, batch: &Bytes) -> Bytes {
    batch.slice(BATCH_HEADER_BYTES..header.table_offset as usize)
}
