//! Finds batches and marks in the bytes of the ring, without deciding which of them count.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use crate::bugs;
use crate::device::{BLOCK_BYTES, Device, is_gone};
use crate::ops::AlignedBuffer;
use crate::superblock::{MARKS, Superblock};
use crate::wal::format::{BATCH_HEADER_BYTES, BatchHeader, Mark, TableEntry, decode_table};

/// Upper bound of the starts of a disk since its last readable batch.
const LIVES_MAX: u64 = 1 << 16;

/// A batch whose header is whole.
pub(super) struct Found {
    pub header: BatchHeader,
    /// `None` where the table is damaged.
    pub table: Option<Vec<TableEntry>>,
    /// Whether the checksum of everything behind the header is right.
    pub whole: bool,
    pub bytes: Bytes,
}

pub(super) struct Scan {
    /// By sequence. Of two batches with the same sequence the whole one is kept, then the one of the later generation.
    pub found: BTreeMap<u64, Found>,
    pub marks: [Option<Mark>; 2],
    /// Device offsets of blocks that the device could not read, ascending except for those of the marks.
    pub unreadable: Vec<u64>,
    /// Whether the device could read any block.
    readable: bool,
    /// Why the device could not read the last of the `unreadable` blocks.
    error: Option<io::Error>,
    pub segment_bytes: u64,
    pub segments: u64,
    wal_start: u64,
    boot_epoch: u64,
}

impl Scan {
    pub fn read(device: &dyn Device, superblock: &Superblock) -> io::Result<Scan> {
        let segment_bytes = superblock.wal_segment_bytes;
        let mut scan = Scan {
            found: BTreeMap::new(),
            marks: [None, None],
            unreadable: Vec::new(),
            readable: false,
            error: None,
            segment_bytes,
            segments: superblock.segments(),
            wal_start: superblock.wal.start,
            boot_epoch: superblock.boot_epoch,
        };
        for (slot, offset) in MARKS.into_iter().enumerate() {
            let mut block = [0; BLOCK_BYTES];
            scan.read_range(device, offset, &mut block)?;
            scan.marks[slot] =
                Mark::decode(&block).filter(|mark| mark.disk == superblock.disk && mark.end <= segment_bytes);
        }
        // Batches are copied out of the buffer, so that a log that is hardly used needs hardly any memory.
        let mut buffer = AlignedBuffer::zeroed(segment_bytes as usize);
        for segment in 0..superblock.segments() {
            scan.read_segment(device, superblock, segment, &mut buffer)?;
        }
        match scan.error.take() {
            Some(error) if !scan.readable => Err(error),
            _ => Ok(scan),
        }
    }

    /// The newer of the valid marks.
    pub fn mark(&self) -> Option<&Mark> {
        self.marks.iter().flatten().max_by_key(|mark| mark.number)
    }

    /// The highest sequence that any batch on the disk can have, including batches that cannot be decoded now but may
    /// be readable another time. 0: nothing was ever written.
    ///
    /// Each such batch has at least one block. So for each life of the disk since the last readable batch, this adds as
    /// many sequences as the log has blocks, and no two lives use the same sequence.
    pub fn sequence_max(&self) -> u64 {
        let planted = bugs::SEQUENCE_USED_TWICE.is_planted();
        let blocks = if planted { 0 } else { self.segments * self.segment_bytes / BLOCK_BYTES as u64 };
        let marked = self.mark().map_or(0, |mark| mark.sequence);
        if self.found.is_empty() && marked == 0 && self.unreadable.is_empty() {
            return 0;
        }
        let above = |(sequence, found): (&u64, &Found)| {
            let lives = self.boot_epoch.saturating_sub(found.header.boot_epoch).min(LIVES_MAX);
            sequence + blocks * (1 + lives)
        };
        self.found.last_key_value().map_or(0, above).max(marked + blocks)
    }

    /// Whether the device cannot read some block of `[offset, offset + bytes)`.
    pub fn has_unreadable(&self, offset: u64, bytes: u64) -> bool {
        self.unreadable.iter().any(|at| (offset..offset + bytes).contains(at))
    }

    pub fn device_offset(&self, generation: u64, offset: u64) -> u64 {
        self.wal_start + generation % self.segments * self.segment_bytes + offset
    }

    pub fn offset_in_segment(&self, header: &BatchHeader) -> u64 {
        (header.offset - self.wal_start) % self.segment_bytes
    }

    fn read_segment(
        &mut self,
        device: &dyn Device,
        superblock: &Superblock,
        segment: u64,
        bytes: &mut [u8],
    ) -> io::Result<()> {
        let start = superblock.wal.start + segment * superblock.wal_segment_bytes;
        self.read_range(device, start, bytes)?;
        let mut at = 0;
        while at < bytes.len() {
            let header = BatchHeader::decode(&bytes[at..], bytes.len() - at).filter(|header| {
                header.disk == superblock.disk
                    && header.offset == start + at as u64
                    && header.generation % superblock.segments() == segment
            });
            let Some(header) = header else {
                // If there is another batch behind bad bytes, it starts at a block boundary.
                at += BLOCK_BYTES;
                continue;
            };
            let length = header.length as usize;
            self.add(header, AlignedBuffer::padded(&bytes[at..at + length]).into_bytes());
            at += length;
        }
        Ok(())
    }

    fn add(&mut self, header: BatchHeader, bytes: Bytes) {
        let whole = crc32c::crc32c(&bytes[BATCH_HEADER_BYTES..]) == header.body_checksum;
        let found = Found { table: decode_table(&header, &bytes), whole, header, bytes };
        let rank = |found: &Found| (found.whole, found.header.generation);
        match self.found.entry(found.header.sequence) {
            std::collections::btree_map::Entry::Vacant(entry) => {
                entry.insert(found);
            }
            std::collections::btree_map::Entry::Occupied(mut entry) => {
                if rank(&found) > rank(entry.get()) {
                    entry.insert(found);
                }
            }
        }
    }

    /// Reads a range, block by block if it cannot be read in one piece. Unreadable blocks are filled with zeroes, which
    /// are not a batch. It is an error if the device has disappeared, or if it cannot read anything at all.
    fn read_range(&mut self, device: &dyn Device, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if device.read_at(offset, buffer).is_ok() {
            self.readable = true;
            return Ok(());
        }
        for (number, block) in buffer.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().enumerate() {
            let at = offset + (number * BLOCK_BYTES) as u64;
            match device.read_at(at, block) {
                Ok(()) => self.readable = true,
                Err(error) if is_gone(&error) => return Err(error),
                Err(error) => {
                    block.fill(0);
                    self.unreadable.push(at);
                    self.error = Some(error);
                }
            }
        }
        Ok(())
    }
}
