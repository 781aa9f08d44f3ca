//! The damage that a host's disk does to its contents: blocks that become corrupt, are lost, or cannot be read.
//!
//! `faults` decides which host and how often. The places of structures, and what protects them, are described in
//! `docs/internals/formats`; nothing here asks the store.

use std::ops::Range;
use std::time::Duration;

use holdfast_storage_node_store::device::{BLOCK_BYTES, Device};
use holdfast_storage_node_store::ops::{AlignedBuffer, WriteBytes};
use holdfast_testkit_random::{MILLION, Prng};
use holdfast_types::id::VolumeId;

use crate::disk::SectorFault;
use crate::host::{Host, SECTOR_BYTES};

/// Corruption hits one of this many newest writes to the log, except the last of them.
pub(super) const LOG_WRITES_KEPT: usize = 200;
const LOG_WRITES_SPARED: usize = 3;
/// The header of a batch, and two of its fields.
const BATCH_HEADER_BYTES: u64 = 128;
const SEQUENCE_AT: Range<usize> = 40..48;
const TABLE_OFFSET_AT: Range<usize> = 60..64;
/// Corruption hits one of this many newest writes of data.
const DATA_WRITES_KEPT: usize = 2000;
/// Most blocks that become damaged for a time at once.
const BAD_FOR_NOW_MAX: u64 = 6;
/// How many of the newest writes of data are searched for blocks of a slow volume.
const SLOW_BLOCKS_MAX: usize = 500;
/// The first bytes of blocks that a peer can restore: a client's blocks, leaves, and other pages of the map.
const SPOILED: [&[u8]; 3] = [b"HFSTAMP1", b"HFLF", b"HFIN"];

/// The fault of a write of data that completes without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spoiling {
    /// One of its sectors contains something else.
    Corrupt,
    /// The disk keeps the old contents.
    Lost,
    /// It is written to another place, over other data.
    Misdirected,
}

impl Host {
    /// Changes a bit in the records of the last batch. Only while the host has no power. Header and table stay: without
    /// them the batch leaves no trace, which is the limit in `docs/guarantees.md`.
    pub fn rot_last_batch(&mut self, prng: &mut Prng) -> bool {
        let read = |&(offset, bytes): &(u64, u64)| {
            let mut batch = AlignedBuffer::zeroed(bytes as usize);
            self.disk.read_at(offset, &mut batch).ok()?;
            batch.starts_with(b"HFBATCH1").then_some((offset, batch))
        };
        let field = |batch: &[u8], at: Range<usize>| batch[at].iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
        // The newest write may not have reached the disk.
        let batches = self.log_writes.iter().rev().take(2).filter_map(read);
        let Some((offset, mut batch)) = batches.max_by_key(|(_, batch)| field(batch, SEQUENCE_AT)) else {
            return false;
        };
        let records_end = field(&batch, TABLE_OFFSET_AT).min(batch.len() as u64);
        if records_end <= BATCH_HEADER_BYTES {
            return false;
        }
        batch[prng.between(BATCH_HEADER_BYTES, records_end - 1) as usize] ^= 0x10;
        self.has_spoiled_batch = true;
        self.note_damage(SectorFault::Corrupt, 1);
        self.disk.write_at(offset, &batch).and_then(|()| self.disk.flush()).is_ok()
    }

    /// Corrupts a sector of the log before the last batches, which [`Host::rot_last_batch`] is for.
    pub fn rot_log(&mut self, prng: &mut Prng) -> bool {
        let tenth = prng.below(10) as usize;
        self.rot_log_at(tenth, prng)
    }

    /// The same in one tenth of the log.
    pub fn rot_log_at(&mut self, tenth: usize, prng: &mut Prng) -> bool {
        let last = self.log_writes.len().saturating_sub(LOG_WRITES_SPARED);
        if last == 0 {
            return false;
        }
        let number = (last * tenth + prng.below(last as u64) as usize) / 10;
        let (offset, bytes) = self.log_writes[number];
        let spared =
            |at: u64| self.log_writes.iter().skip(last).any(|(start, length)| (*start..start + length).contains(&at));
        let sector = offset + prng.below(bytes / SECTOR_BYTES) * SECTOR_BYTES;
        if spared(sector) {
            return false;
        }
        self.disk.corrupt(sector, SECTOR_BYTES);
        self.note_damage(SectorFault::Corrupt, 1);
        true
    }

    /// Corrupts data on the disk, or the next write of data.
    pub fn rot_data(&mut self, prng: &mut Prng) -> bool {
        let block = BLOCK_BYTES as u64;
        let Some(offset) = self.pick_data(prng) else { return false };
        match prng.below(6) {
            0 => {
                self.disk.corrupt(offset + prng.below(8) * SECTOR_BYTES, SECTOR_BYTES);
                self.note_damage(SectorFault::Corrupt, 1);
            }
            1 => {
                // Like data that was written over the middle of a file by mistake; only where blocks of data are.
                let near = self.data_writes.iter().filter(|at| (offset..offset + 16 * block).contains(at)).copied();
                let near: Vec<u64> = near.filter(|at| self.has_client_data(*at)).collect();
                self.note_damage(SectorFault::Corrupt, near.len() as u64);
                near.into_iter().for_each(|at| self.disk.corrupt(at, block));
            }
            2 => {
                self.disk.make_unreadable(offset + prng.below(8) * SECTOR_BYTES, SECTOR_BYTES);
                self.note_damage(SectorFault::Unreadable, 1);
            }
            3 => self.spoiling = Some(Spoiling::Corrupt),
            4 => self.spoiling = Some(Spoiling::Lost),
            _ => self.spoiling = Some(Spoiling::Misdirected),
        }
        true
    }

    /// An offset where the disk has something that peers can restore: a state may have taken the place of a block
    /// meanwhile.
    fn pick_data(&mut self, prng: &mut Prng) -> Option<u64> {
        let writes = self.data_writes.make_contiguous();
        let offset = (!writes.is_empty()).then(|| *prng.pick(writes))?;
        self.has_client_data(offset).then_some(offset)
    }

    fn has_client_data(&self, offset: u64) -> bool {
        let mut block = AlignedBuffer::zeroed(BLOCK_BYTES);
        // A block that cannot be read was picked before.
        self.disk.read_at(offset, &mut block).is_err() || self.is_spoiled(&block)
    }

    fn is_spoiled(&self, block: &[u8]) -> bool {
        let spoiled = if self.rots_pages { &SPOILED[..] } else { &SPOILED[..1] };
        spoiled.iter().any(|magic| block.starts_with(magic))
    }

    /// Damages some blocks of data or of maps until [`Host::restore`].
    pub fn rot_for_now(&mut self, prng: &mut Prng) -> bool {
        let struck = self.passing.len();
        for _ in 0..prng.between(1, BAD_FOR_NOW_MAX) {
            if let Some(offset) = self.pick_data(prng) {
                self.spoil_sector(offset, prng);
                self.passing.push(offset);
            }
        }
        self.passing.len() > struck
    }

    pub fn has_passing_errors(&self) -> bool {
        !self.passing.is_empty()
    }

    /// Undoes the damage that lasts for a time.
    pub fn restore(&mut self) {
        for offset in std::mem::take(&mut self.passing) {
            self.disk.restore(offset, BLOCK_BYTES as u64);
        }
    }

    /// From now on the disk works correctly, and no power cut is pending.
    pub fn spare(&mut self) {
        self.spoiling = None;
        self.headers_left = None;
        self.start_writes_left = None;
        self.restore();
    }

    /// Makes reads of the volume's blocks, as far as they are known, take this long from now on.
    pub fn slow_volume(&mut self, volume: VolumeId, latency: Duration) -> bool {
        let mut block = AlignedBuffer::zeroed(BLOCK_BYTES);
        let mut is_of_volume = |offset: &u64| {
            let stamped = self.disk.read_at(*offset, &mut block).is_ok() && block.starts_with(SPOILED[0]);
            stamped && block[8..24] == volume.to_bytes()
        };
        let newest = self.data_writes.iter().rev().take(SLOW_BLOCKS_MAX);
        let slow = newest.copied().filter(|offset| is_of_volume(offset)).collect();
        self.disk.set_slow_reads(slow, latency)
    }

    pub(super) fn spoil_sector(&mut self, block: u64, prng: &mut Prng) {
        let sector = block + prng.below(BLOCK_BYTES as u64 / SECTOR_BYTES) * SECTOR_BYTES;
        if prng.chance(MILLION / 2) {
            self.disk.corrupt(sector, SECTOR_BYTES);
            self.note_damage(SectorFault::Corrupt, 1);
        } else {
            self.disk.make_unreadable(sector, SECTOR_BYTES);
            self.note_damage(SectorFault::Unreadable, 1);
        }
    }

    pub(super) fn note_damage(&mut self, fault: SectorFault, blocks: u64) {
        if blocks > 0 {
            *self.damaged_blocks.entry(fault).or_default() += blocks;
        }
    }

    /// Returns what the disk really writes, and where.
    pub(super) fn spoil(&mut self, mut offset: u64, data: WriteBytes) -> (u64, WriteBytes) {
        if !data.chunks(BLOCK_BYTES).all(|block| self.is_spoiled(block)) {
            return (offset, data);
        }
        let data = match self.spoiling.take() {
            None => data,
            Some(Spoiling::Corrupt) => {
                let mut bytes = AlignedBuffer::padded(&data);
                bytes[self.prng.below(data.len() as u64) as usize] ^= 0x10;
                self.note_damage(SectorFault::Corrupt, 1);
                bytes.into()
            }
            Some(Spoiling::Lost) => {
                let mut old = AlignedBuffer::zeroed(data.len());
                if self.disk.read_at(offset, &mut old).is_ok() {
                    self.note_damage(SectorFault::Lost, (data.len() / BLOCK_BYTES) as u64);
                    old.into()
                } else {
                    data
                }
            }
            // The fault waits for a write that fits into another one's place.
            Some(Spoiling::Misdirected) if data.len() != BLOCK_BYTES => {
                self.spoiling = Some(Spoiling::Misdirected);
                data
            }
            Some(Spoiling::Misdirected) => {
                let others = self.data_writes.iter().rev().copied();
                let elsewhere = others.filter(|other| other.abs_diff(offset) >= data.len() as u64).nth(20);
                if let Some(other) = elsewhere.filter(|other| self.has_client_data(*other)) {
                    offset = other;
                    self.note_damage(SectorFault::Misdirected, 1);
                }
                data
            }
        };
        for at in (offset..offset + data.len() as u64).step_by(BLOCK_BYTES) {
            self.data_writes.push_back(at);
        }
        while self.data_writes.len() > DATA_WRITES_KEPT {
            self.data_writes.pop_front();
        }
        (offset, data)
    }
}
