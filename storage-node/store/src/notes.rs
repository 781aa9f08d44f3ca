//! `Notes`: up to 64 KiB that the owner of a disk stores on it beside the groups. The store does not interpret them.
//!
//! Writes alternate between two places, so that one of them is whole after a torn write. The whole one with the higher
//! number is used. A disk on which neither is whole has no notes, like one that never had any: the owner can work
//! without them. The layout is drawn in `docs/internals/formats/superblock.md`.
//!
//! The recovery of the log has notes of its own, in another area.

use std::io;

use bytes::Bytes;
use holdfast_types::id::{DiskId, ID_BYTES};

use crate::bytes_at::{COUNT_MAX, put, take, u32_at, u64_at};
use crate::device::{BLOCK_BYTES, Device, is_gone};
use crate::ops::{AlignedBuffer, DeviceOp, OpId};
use crate::superblock::{HEAD_BYTES, MARKS};

const MAGIC: [u8; 8] = *b"HFNOTES1";
const PLACES: [u64; 2] = [256 << 10, 320 << 10];
/// Size of a place, header included.
const PLACE_BYTES: usize = 64 << 10;

const CHECKSUM_AT: usize = 8;
const CHECKED_FROM: usize = 12;
const LENGTH_AT: usize = 12;
const DISK_AT: usize = 16;
const NUMBER_AT: usize = 32;
const HEADER_BYTES: usize = 40;

/// The longest notes there can be.
pub const NOTES_BYTES_MAX: usize = PLACE_BYTES - HEADER_BYTES;

const _: () = assert!(DISK_AT + ID_BYTES == NUMBER_AT && NUMBER_AT + 8 == HEADER_BYTES);
const _: () = assert!(PLACES[0] >= MARKS[1] + BLOCK_BYTES as u64 && PLACES[0] + PLACE_BYTES as u64 <= PLACES[1]);
const _: () = assert!(PLACES[1] + PLACE_BYTES as u64 <= HEAD_BYTES && PLACE_BYTES.is_multiple_of(BLOCK_BYTES));

/// First operation identifier of the notes: above all those of the WAL and the chunks.
const OP_FIRST: u64 = 1 << 63;

/// Where notes are stored.
#[derive(Clone, Copy)]
pub(crate) struct Area {
    places: [u64; 2],
    place_bytes: usize,
    /// A place that the device cannot read counts as not whole. Otherwise the disk is not opened.
    may_be_unreadable: bool,
}

impl Area {
    const OWNER: Area = Area { places: PLACES, place_bytes: PLACE_BYTES, may_be_unreadable: false };
    pub(crate) const RECOVERY: Area =
        Area { places: [512 << 10, 768 << 10], place_bytes: 256 << 10, may_be_unreadable: true };

    pub(crate) const fn content_bytes_max(self) -> usize {
        self.place_bytes - HEADER_BYTES
    }

    /// Reads as much of a place as its header claims.
    fn read(self, device: &dyn Device, at: u64) -> io::Result<AlignedBuffer> {
        let mut bytes = AlignedBuffer::zeroed(BLOCK_BYTES);
        device.read_at(at, &mut bytes)?;
        let end = HEADER_BYTES + u32_at(&bytes, LENGTH_AT) as usize;
        if BLOCK_BYTES < end && end <= self.place_bytes {
            bytes = AlignedBuffer::zeroed(end.next_multiple_of(BLOCK_BYTES));
            device.read_at(at, &mut bytes)?;
        }
        Ok(bytes)
    }
}

const _: () = assert!(PLACES[1] + PLACE_BYTES as u64 <= Area::RECOVERY.places[0]);
const _: () = assert!(Area::RECOVERY.places[1] + Area::RECOVERY.place_bytes as u64 <= HEAD_BYTES);

pub(crate) struct Notes {
    area: Area,
    disk: DiskId,
    content: Bytes,
    /// Number of the newest content, whether written or not.
    number: u64,
    /// Content up to this number is durable, or superseded by durable content.
    durable: u64,
    /// The write in progress, and the number of the content that it writes.
    in_flight: Option<(OpId, u64)>,
    next_op: u64,
    /// Index of the place that does not contain the durable content.
    next_place: usize,
}

impl Notes {
    pub(crate) fn open(device: &dyn Device, disk: DiskId) -> io::Result<Notes> {
        Notes::open_area(device, disk, Area::OWNER)
    }

    pub(crate) fn open_area(device: &dyn Device, disk: DiskId, area: Area) -> io::Result<Notes> {
        let mut notes = Notes {
            area,
            disk,
            content: Bytes::new(),
            number: 0,
            durable: 0,
            in_flight: None,
            next_op: OP_FIRST,
            next_place: 0,
        };
        for (place, at) in area.places.into_iter().enumerate() {
            let bytes = match area.read(device, at) {
                Err(error) if area.may_be_unreadable && !is_gone(&error) => continue,
                result => result?,
            };
            if let Some((number, content)) = decode(&bytes, disk).filter(|(number, _)| *number > notes.number) {
                notes = Notes { content, number, durable: number, next_place: 1 - place, ..notes };
            }
        }
        Ok(notes)
    }

    pub(crate) fn content(&self) -> &Bytes {
        &self.content
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    /// Replaces the content. Returns the number that `durable` reaches when this content is durable.
    pub(crate) fn set(&mut self, content: Bytes) -> u64 {
        assert!(content.len() <= self.area.content_bytes_max(), "{} bytes of notes", content.len());
        self.number += 1;
        self.content = content;
        self.number
    }

    /// Writes the content and waits for it. Must not be called while an operation is in flight.
    pub(crate) fn write(&mut self, device: &dyn Device) -> io::Result<()> {
        device.write_at(self.area.places[self.next_place], &AlignedBuffer::padded(&self.encode()))?;
        device.flush()?;
        self.on_durable(self.number);
        Ok(())
    }

    pub(crate) fn take_op(&mut self) -> Option<DeviceOp> {
        if self.in_flight.is_some() || self.durable == self.number {
            return None;
        }
        let id = OpId(self.next_op);
        self.next_op += 1;
        self.in_flight = Some((id, self.number));
        let data = AlignedBuffer::padded(&self.encode()).into();
        Some(DeviceOp::Write { id, offset: self.area.places[self.next_place], data, durable: true })
    }

    /// Whether the operation was a write of notes.
    pub(crate) fn on_completion(&mut self, id: OpId, written: bool) -> bool {
        let Some((_, number)) = self.in_flight.take_if(|(of, _)| *of == id) else { return false };
        if written {
            self.on_durable(number);
        }
        true
    }

    fn on_durable(&mut self, number: u64) {
        self.durable = number;
        self.next_place = 1 - self.next_place;
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_BYTES];
        put(&mut bytes, 0, MAGIC);
        let length = u32::try_from(self.content.len()).expect("checked when it was set");
        put(&mut bytes, LENGTH_AT, length.to_le_bytes());
        put(&mut bytes, DISK_AT, self.disk.to_bytes());
        put(&mut bytes, NUMBER_AT, self.number.to_le_bytes());
        bytes.extend_from_slice(&self.content);
        let checksum = crc32c::crc32c(&bytes[CHECKED_FROM..]);
        put(&mut bytes, CHECKSUM_AT, checksum.to_le_bytes());
        bytes
    }
}

fn decode(bytes: &[u8], disk: DiskId) -> Option<(u64, Bytes)> {
    let length = u32_at(bytes, LENGTH_AT) as usize;
    if take(bytes, 0) != MAGIC || length > bytes.len() - HEADER_BYTES {
        return None;
    }
    let end = HEADER_BYTES + length;
    let number = u64_at(bytes, NUMBER_AT);
    let whole = u32_at(bytes, CHECKSUM_AT) == crc32c::crc32c(&bytes[CHECKED_FROM..end]);
    let ours = take(bytes, DISK_AT) == disk.to_bytes() && number <= COUNT_MAX;
    (whole && ours).then(|| (number, Bytes::copy_from_slice(&bytes[HEADER_BYTES..end])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::memory::MemoryDevice;

    fn disk(number: u8) -> DiskId {
        DiskId::from_bytes([number; 16]).unwrap()
    }

    fn content(fill: u8, length: usize) -> Bytes {
        Bytes::from(vec![fill; length])
    }

    #[test]
    fn written_notes_survive_a_torn_write_of_the_next_ones() {
        let device = MemoryDevice::new(1 << 20);
        let mut notes = Notes::open(&device, disk(1)).unwrap();
        assert!(notes.content().is_empty(), "a new disk has no notes");
        for fill in 1..6 {
            notes.set(content(fill, NOTES_BYTES_MAX >> (fill % 3)));
            notes.write(&device).unwrap();
            assert_eq!(Notes::open(&device, disk(1)).unwrap().content(), notes.content());
            let mut next = Notes::open(&device, disk(1)).unwrap();
            next.set(content(0xff, 5000));
            let Some(DeviceOp::Write { offset, data, .. }) = next.take_op() else {
                panic!("the new content has not been written yet")
            };
            device.write_at(offset, &data[..4096]).unwrap();
            assert_eq!(
                Notes::open(&device, disk(1)).unwrap().content(),
                notes.content(),
                "after a torn write of the next notes"
            );
        }
        assert!(Notes::open(&device, disk(2)).unwrap().content().is_empty(), "notes of another disk are ignored");
    }

    #[test]
    fn notes_changed_during_a_write_are_written_next() {
        let device = MemoryDevice::new(1 << 20);
        let mut notes = Notes::open(&device, disk(1)).unwrap();
        let first = notes.set(content(1, 10));
        let op = notes.take_op().unwrap();
        let second = notes.set(content(2, 10));
        assert_eq!(notes.take_op(), None, "one write at a time");
        op.perform(&device).unwrap();
        assert!(notes.on_completion(op.id(), true));
        assert_eq!(notes.durable(), first);
        let op = notes.take_op().unwrap();
        op.perform(&device).unwrap();
        assert!(notes.on_completion(op.id(), true) && !notes.on_completion(op.id(), true));
        assert_eq!(notes.durable(), second);
        assert_eq!(*Notes::open(&device, disk(1)).unwrap().content(), content(2, 10));
    }
}
