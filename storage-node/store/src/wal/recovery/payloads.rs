//! Reads the payloads that records have in slots, and distinguishes a torn payload from a lost one.
//!
//! A batch is durable only together with the payloads of its records. So above a group's checkpoint a payload that does
//! not match its checksums is damage. The exception is the last batch if nothing proves that it was flushed: there the
//! payload is torn, and the group's log is cut at it, as if the batch had been torn there. A payload that the device
//! cannot read is damage in the last batch too, since a torn write can be read.
//!
//! At and below the checkpoint a slot may have been reused. Such records are kept only for other replicas. If one of
//! them is lost, those before it are left out too.

use crate::device::{BLOCK_BYTES, Device};
use crate::group::{Footprint, Record};
use crate::ops::AlignedBuffer;
use crate::wal::extents::Extent;
use crate::wal::format::StoredPayload;

/// Knows which parts of the disk are slots, and who owns them.
pub(crate) trait Slots {
    /// Whether `[offset, offset + bytes)` of the device are whole slots.
    fn are_slots(&self, offset: u64, bytes: usize) -> bool;
    /// Allocates the slots for a record. False: one of them has another owner, and none was allocated.
    fn claim(&mut self, offset: u64, bytes: usize) -> bool;
}

/// A record as stored in the log.
#[derive(Debug)]
pub(super) struct StoredRecord {
    pub index: u64,
    pub header: bytes::Bytes,
    pub payload: StoredPayload,
    /// Sequence of its batch; 0 if it repeats a record of an earlier batch, with which its payload became durable.
    pub sequence: u64,
}

/// The records of a group with their payloads.
#[derive(Debug, Default)]
pub(super) struct Resolved {
    pub records: Vec<Record>,
    /// See [`crate::group::RecoveredGroup`]. Their slots are not allocated: the records contain what was in them.
    pub stranded: Vec<Record>,
    /// The extents of the records that have any, by index.
    pub placed: Vec<(u64, Vec<Extent>)>,
    /// Why records were left out; `None`: none were.
    pub cut: Option<Cut>,
    /// Payloads of the last batch, with their device offsets. They may exist only in a page cache.
    pub tail: Vec<(u64, AlignedBuffer)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    Torn,
    Damaged,
}

/// Why a payload is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    /// The device cannot read it.
    Unreadable,
    /// The slots contain other data or have another owner.
    Other,
}

/// The state of the disk that `resolve` needs.
pub(super) struct Source<'a> {
    pub device: &'a dyn Device,
    pub slots: &'a mut dyn Slots,
    /// The last whole batch of the log.
    pub last_sequence: u64,
    /// Whether a mark or a later batch proves that the last batch was flushed.
    pub was_flushed: bool,
    /// Bytes of payloads below checkpoints that may still be read. This limits memory, as the size of the WAL does for
    /// inline payloads.
    pub below_bytes: usize,
}

impl Source<'_> {
    /// Reads the payloads of `stored`, and allocates the slots of those above `checkpoint`. `stranded`: the records
    /// that the log has behind damage.
    pub fn resolve(&mut self, stored: &[StoredRecord], stranded: &[StoredRecord], checkpoint: u64) -> Resolved {
        let mut resolved = Resolved::default();
        let above = stored.partition_point(|record| record.index <= checkpoint);
        let mut kept = Vec::new();
        for record in stored[..above].iter().rev() {
            let in_slots: usize = record.payload.extents.iter().map(Extent::bytes_in_slots).sum();
            if in_slots > self.below_bytes {
                break;
            }
            self.below_bytes -= in_slots;
            let Ok((found, _)) = self.read(record) else { break };
            kept.push((found, record));
        }
        for (found, record) in kept.into_iter().rev() {
            resolved.keep(found, record);
        }
        let mut stranded = stranded;
        for (n, record) in stored.iter().enumerate().skip(above) {
            let found = self.read(record);
            let found = if found.is_ok() && !self.claim(&record.payload) { Err(Missing::Other) } else { found };
            let (found, written) = match found {
                Ok(found) => found,
                Err(missing) => {
                    let may_be_torn = !self.was_flushed && record.sequence == self.last_sequence;
                    let torn = may_be_torn && missing == Missing::Other;
                    resolved.cut = Some(if torn { Cut::Torn } else { Cut::Damaged });
                    if !torn && stranded.is_empty() {
                        stranded = &stored[n + 1..];
                    }
                    break;
                }
            };
            if record.sequence == self.last_sequence {
                resolved.tail.extend(written);
            }
            resolved.keep(found, record);
        }
        resolved.stranded = stranded.iter().filter_map(|record| Some(self.read(record).ok()?.0)).collect();
        resolved
    }

    /// Reads a record with its payload. Also returns the parts that were in slots, with their device offsets.
    fn read(&self, stored: &StoredRecord) -> Result<(Record, Vec<(u64, AlignedBuffer)>), Missing> {
        let StoredPayload { bytes, extents, inline } = &stored.payload;
        let (mut payload, mut inline_rest) = (AlignedBuffer::with_capacity(*bytes), &inline[..]);
        let mut written = Vec::new();
        for extent in extents {
            match extent {
                Extent::Inline { .. } => {
                    let (part, rest) = inline_rest.split_at(extent.bytes());
                    payload.extend_from_slice(part);
                    inline_rest = rest;
                }
                Extent::Zero { .. } => payload.extend_from_slice(&AlignedBuffer::zeroed(extent.bytes())),
                Extent::Slots { offset, checksums } => {
                    if !self.slots.are_slots(*offset, extent.bytes()) {
                        return Err(Missing::Other);
                    }
                    let mut buffer = AlignedBuffer::zeroed(extent.bytes());
                    self.device.read_at(*offset, &mut buffer).map_err(|_| Missing::Unreadable)?;
                    let mut blocks = buffer.as_chunks::<BLOCK_BYTES>().0.iter().zip(checksums);
                    if !blocks.all(|(block, checksum)| holdfast_types::block::checksum(block) == *checksum) {
                        return Err(Missing::Other);
                    }
                    payload.extend_from_slice(&buffer);
                    written.push((*offset, buffer));
                }
            }
        }
        let payload = if extents.is_empty() { inline.clone() } else { payload.into_bytes() };
        let record = Record {
            index: stored.index,
            header: stored.header.clone(),
            payload,
            at: None,
            footprint: Footprint::Payload,
        };
        Ok((record, written))
    }

    fn claim(&mut self, payload: &StoredPayload) -> bool {
        payload.extents.iter().all(|extent| match extent {
            Extent::Slots { offset, .. } => self.slots.claim(*offset, extent.bytes()),
            Extent::Inline { .. } | Extent::Zero { .. } => true,
        })
    }
}

impl Resolved {
    fn keep(&mut self, found: Record, stored: &StoredRecord) {
        if !stored.payload.extents.is_empty() {
            self.placed.push((stored.index, stored.payload.extents.clone()));
        }
        self.records.push(found);
    }
}
