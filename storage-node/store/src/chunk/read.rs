//! Reads: from the overlay first, then through the map from the slots. Every block read from the disk is checked.
//!
//! The lists of a read have space for one range in themselves, so a short read within one slot allocates nothing here.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use holdfast_types::block::ZERO_BLOCK;
use holdfast_types::change::Checksums;
use holdfast_types::id::GroupId;
use smallvec::SmallVec;

use crate::chunk::header::Family;
use crate::chunk::layout::SLOT_BLOCKS;
use crate::chunk::overlay::{Content, Gaps, Piece, Pieces, gaps};
use crate::chunk::page::{LEAF_BLOCKS, Leaf, Root};
use crate::chunk::slot_copy::{RepairEvent, SlotCopy, copy_of};
use crate::chunk::walk::{Found, Waiter, Walk};
use crate::chunk::{Chunks, Pending, READ_BLOCKS_MAX};
use crate::device::BLOCK_BYTES;
use crate::group::{ReadError, StoreEvent};
use crate::ops::{DeviceError, DeviceOp};

/// A longer read bypasses the page cache: to fill the cache would cost more than the disk takes.
const CACHED_BLOCKS_MAX: u64 = 32;

/// A read in flight.
#[derive(Debug)]
pub struct ReadState {
    pub group: GroupId,
    pub family: Family,
    /// Index of the snapshot whose map is read. `None`: the group's map, or a frozen one.
    snapshot: Option<u64>,
    purpose: Purpose,
    first: u64,
    count: u64,
    /// Complete when no walk and no operation is under way.
    segments: Segments,
    /// Ranges that the overlay does not contain.
    gaps: Gaps,
    /// Number of walks and operations under way.
    waiting: usize,
    /// Blocks that are lost or did not match their checksum.
    corrupt: BTreeSet<u64>,
}

/// The map for the ranges that no layer hides.
#[derive(Clone, Copy, Debug)]
pub struct Map {
    pub group: GroupId,
    /// Index of the snapshot, if it is a snapshot's map.
    pub snapshot: Option<u64>,
    pub root: Root,
}

/// What the blocks are read for.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// `cached`: whether to cache the data, because a client is likely to read it again.
    Bytes { token: u64, cached: bool },
    /// A slot for another replica, as of the entry `index`.
    Copy { token: u64, index: u64 },
    /// Only checks that the blocks can be read.
    Scrub,
    /// Blocks that do not match are written again; see [`Rewrite`](crate::chunk::repair::Rewrite).
    Rewrite { token: u64 },
}

/// The parts of a read, each with its first block, in order.
#[derive(Debug)]
struct Segments(SmallVec<(u64, Segment), 1>);

#[derive(Debug)]
enum Segment {
    Data(Bytes),
    Zero(u64),
    /// Being read from the disk, with the checksums to compare it with.
    Awaited(Checksums),
    /// Number of blocks that could not be read, or whose data is not needed.
    Nothing(u64),
}

type Runs = SmallVec<Run, 1>;

/// Consecutive blocks of a leaf with one source.
#[derive(Debug, PartialEq, Eq)]
enum Run {
    Zero { first: u64, count: u64 },
    Lost { first: u64, count: u64 },
    Device { first: u64, offset: u64, checksums: Checksums },
}

impl Chunks {
    /// Reads blocks as of the last applied entry; [`StoreEvent::Read`] with the token follows.
    ///
    /// # Panics
    /// If the read is longer than [`READ_BLOCKS_MAX`].
    pub fn read(&mut self, group: GroupId, first_block: u64, count: u32, token: u64) {
        match self.start_read(group, first_block, u64::from(count), Purpose::Bytes { token, cached: true }) {
            Ok(()) => self.advance(),
            Err(error) => self.events.push(StoreEvent::Read { token, result: Err(error) }),
        }
    }

    pub(super) fn start_slot_read(
        &mut self,
        group: GroupId,
        slot: u64,
        index: u64,
        token: u64,
    ) -> Result<(), ReadError> {
        // The finished install is visible here before the caller is notified that it is durable.
        let index = self.groups.get(&group).map_or(index, |found| index.max(found.applied));
        self.start_read(group, slot * SLOT_BLOCKS, SLOT_BLOCKS, Purpose::Copy { token, index })
    }

    pub(super) fn start_read(
        &mut self,
        group: GroupId,
        first: u64,
        count: u64,
        purpose: Purpose,
    ) -> Result<(), ReadError> {
        if self.failed {
            return Err(ReadError::Failed);
        }
        let found = self.groups.get(&group).filter(|found| !found.deleting).ok_or(ReadError::UnknownGroup)?;
        if found.installing {
            return Err(ReadError::Installing);
        }
        if found.applied < found.header.write_back_to {
            return Err(ReadError::Behind { needed: found.header.write_back_to });
        }
        self.start_layered_read(group, first, count, purpose);
        Ok(())
    }

    /// As [`Chunks::read`], but also after an interrupted checkpoint. Blocks that this has overwritten are then corrupt,
    /// and the caller takes them from the log.
    pub fn read_below_log(&mut self, group: GroupId, first_block: u64, count: u32, token: u64) {
        let purpose = Purpose::Bytes { token, cached: false };
        match self.start_read(group, first_block, u64::from(count), purpose) {
            Ok(()) => {}
            Err(ReadError::Behind { .. }) => self.start_layered_read(group, first_block, u64::from(count), purpose),
            Err(error) => return self.events.push(StoreEvent::Read { token, result: Err(error) }),
        }
        self.advance();
    }

    /// The slots with data that the map of the last checkpoint may lack, in any order and with repetitions.
    pub fn slots_above_map(&self, group: GroupId) -> impl Iterator<Item = u64> {
        let layers = self.groups.get(&group).into_iter().flat_map(|found| found.layers().chain([&found.repaired]));
        layers.flat_map(|layer| layer.written_slots().iter().copied())
    }

    fn start_layered_read(&mut self, group: GroupId, first: u64, count: u64, purpose: Purpose) {
        let found = &self.groups[&group];
        let end = first.saturating_add(count);
        let mut pieces = Pieces::new();
        for layer in found.layers().chain([&found.repaired]).filter(|layer| !layer.is_empty()) {
            let hidden = gaps(first..end, &pieces);
            for gap in hidden {
                pieces.extend(layer.overlapping(gap.clone()).map(|piece| piece.within(gap.clone())));
            }
            pieces.sort_unstable_by_key(|piece| piece.first);
        }
        let map = Map { group, snapshot: None, root: found.header.root };
        self.start_map_read(map, first, count, &pieces, purpose);
    }

    /// Reads the ranges that the pieces do not cover from a map.
    pub(super) fn start_map_read(&mut self, map: Map, first: u64, count: u64, pieces: &[Piece], purpose: Purpose) {
        let Map { group, snapshot, root } = map;
        assert!(count <= u64::from(READ_BLOCKS_MAX), "a read of {count} blocks");
        let found = &self.groups[&group];
        let family = found.header.family;
        let gaps = gaps(first..first.saturating_add(count), pieces);
        let mut walks: SmallVec<(u64, Option<Walk>), 2> = SmallVec::new();
        for leaf in gaps.iter().flat_map(|gap| gap.start / LEAF_BLOCKS..=(gap.end - 1) / LEAF_BLOCKS) {
            if walks.last().is_none_or(|(last, _)| *last < leaf) {
                walks.push((leaf, Walk::new(found, root, 0, leaf)));
            }
        }

        let segments = Segments(pieces.iter().map(|piece| (piece.first, Segment::from(piece))).collect());
        let serial = self.next_read;
        self.next_read += 1;
        // One more than the walks, so that the read cannot finish before all of them have begun.
        let waiting = walks.len() + 1;
        let corrupt = BTreeSet::new();
        let read = ReadState { group, family, snapshot, purpose, first, count, segments, gaps, waiting, corrupt };
        self.reads.insert(serial, read);
        for (leaf, walk) in walks {
            match walk {
                Some(walk) => self.walk_for_read(serial, walk),
                None => self.fill(serial, leaf, &Found::Absent),
            }
        }
        self.finish_step(serial);
    }

    pub(super) fn walk_for_read(&mut self, read: u64, walk: Walk) {
        let leaf = walk.number;
        if let Some(found) = self.find(walk, |walk| Waiter::Read { read, walk }) {
            self.fill(read, leaf, &found);
        }
    }

    /// Starts reading the missing ranges of one leaf.
    fn fill(&mut self, serial: u64, leaf_number: u64, found: &Found) {
        let covered = leaf_number * LEAF_BLOCKS..(leaf_number + 1) * LEAF_BLOCKS;
        let read = self.reads.get_mut(&serial).expect("a read with a walk is in flight");
        let mut runs = Runs::new();
        for gap in &read.gaps {
            let range = gap.start.max(covered.start)..gap.end.min(covered.end);
            if range.is_empty() {
                continue;
            }
            let (first, count) = (range.start, range.end - range.start);
            match found {
                Found::Absent => runs.push(Run::Zero { first, count }),
                Found::Lost { .. } => runs.push(Run::Lost { first, count }),
                Found::Page { page, .. } => {
                    leaf_runs(page.leaf(), range, |block_number| self.layout.offset(block_number), &mut runs)
                }
            }
        }
        for run in runs {
            match run {
                Run::Zero { first, count } => {
                    read.segments.insert(first, Segment::Zero(count));
                }
                Run::Lost { first, count } => {
                    self.counters.corrupt_blocks += count;
                    read.corrupt.extend(first..first + count);
                }
                Run::Device { first, offset, checksums } => {
                    let length = (checksums.len() * BLOCK_BYTES) as u32;
                    let id = self.ids.take();
                    let is_short = read.count <= CACHED_BLOCKS_MAX;
                    let cached = is_short && matches!(read.purpose, Purpose::Bytes { cached: true, .. });
                    self.pending.insert(id, Pending::Blocks { read: serial, first_block: first, offset, cached });
                    self.ops.push(DeviceOp::Read { id, offset, length, cached });
                    read.waiting += 1;
                    read.segments.insert(first, Segment::Awaited(checksums));
                }
            }
        }
        self.finish_step(serial);
    }

    pub(super) fn on_blocks(
        &mut self,
        serial: u64,
        first: u64,
        offset: u64,
        cached: bool,
        result: Result<Bytes, DeviceError>,
    ) {
        let read = self.reads.get_mut(&serial).expect("a read with an operation is in flight");
        let segment = read.segments.get_mut(first).expect("an operation fills a segment");
        let Segment::Awaited(checksums) = segment else { panic!("a segment is filled once") };
        match result {
            Ok(data) => {
                assert_eq!(data.len(), checksums.len() * BLOCK_BYTES, "a read completes in full");
                let blocks = data.as_chunks::<BLOCK_BYTES>().0.iter().zip(checksums.iter()).zip(first..);
                let bad = blocks.filter(|((block, sum), _)| holdfast_types::block::checksum(*block) != **sum);
                let bad: Vec<(u64, u32)> = bad.map(|((_, sum), number)| (number, *sum)).collect();
                if cached && !bad.is_empty() {
                    // The page cache of a block device keeps old bytes that were read during a direct write.
                    let id = self.ids.take();
                    self.pending
                        .insert(id, Pending::Blocks { read: serial, first_block: first, offset, cached: false });
                    return self.ops.push(DeviceOp::Read { id, offset, length: data.len() as u32, cached: false });
                }
                self.counters.corrupt_blocks += bad.len() as u64;
                read.corrupt.extend(bad.iter().map(|(number, _)| number));
                *segment = match read.purpose {
                    Purpose::Scrub | Purpose::Rewrite { .. } => Segment::Nothing(checksums.len() as u64),
                    Purpose::Bytes { .. } | Purpose::Copy { .. } => Segment::Data(data),
                };
                for (number, checksum) in bad {
                    self.rewrite(serial, number, offset + (number - first) * BLOCK_BYTES as u64, checksum);
                }
            }
            Err(_) if checksums.len() > 1 => {
                // One bad sector fails the whole operation. Its neighbours may be readable one by one.
                self.counters.read_errors += 1;
                for ((checksum, block), offset) in
                    std::mem::take(checksums).into_iter().zip(first..).zip((offset..).step_by(BLOCK_BYTES))
                {
                    let id = self.ids.take();
                    self.pending
                        .insert(id, Pending::Blocks { read: serial, first_block: block, offset, cached: false });
                    self.ops.push(DeviceOp::Read { id, offset, length: BLOCK_BYTES as u32, cached: false });
                    read.waiting += 1;
                    read.segments.insert(block, Segment::Awaited(Checksums::from([checksum])));
                }
            }
            Err(_) => {
                // A sector that cannot be read is treated like one with wrong contents: other replicas have the data.
                self.counters.read_errors += 1;
                self.counters.corrupt_blocks += 1;
                read.corrupt.insert(first);
                let checksum = checksums[0];
                *segment = Segment::Nothing(1);
                self.rewrite(serial, first, offset, checksum);
            }
        }
        self.finish_step(serial);
    }

    /// Counts one walk or operation as finished. The last one completes the read.
    pub(super) fn finish_step(&mut self, serial: u64) {
        let read = self.reads.get_mut(&serial).expect("a read with a step under way is in flight");
        read.waiting -= 1;
        if read.waiting == 0 {
            let read = self.reads.remove(&serial).expect("it was found above");
            let mut slots: Vec<u64> = read.corrupt.iter().map(|block| block / SLOT_BLOCKS).collect();
            slots.dedup();
            self.report_corrupt(read.group, read.snapshot, slots);
            match read.purpose {
                Purpose::Bytes { token, .. } => {
                    self.events.push(StoreEvent::Read { token, result: read.into_result() });
                }
                Purpose::Copy { token, index } => {
                    let result = Ok(read.into_copy(index));
                    self.repair_events.push(RepairEvent::SlotRead { token, result });
                }
                Purpose::Scrub => self.on_scrubbed_blocks(read.blocks_read()),
                Purpose::Rewrite { token } => self.finish_rewrite(serial, token, read.bad()),
            }
        }
    }
}

impl ReadState {
    /// The answer to the caller after the disk has failed.
    pub fn into_failed(self) -> Option<StoreEvent> {
        match self.purpose {
            Purpose::Bytes { token, .. } => Some(StoreEvent::Read { token, result: Err(ReadError::Failed) }),
            Purpose::Copy { .. } | Purpose::Scrub | Purpose::Rewrite { .. } => None,
        }
    }

    fn blocks_read(&self) -> u64 {
        let read = |segment: &Segment| if let Segment::Nothing(count) = segment { *count } else { 0 };
        self.segments.0.iter().map(|(_, segment)| read(segment)).sum()
    }

    /// Waits for one more operation, which repairs one of the read's blocks.
    pub fn await_rewrite(&mut self, block: u64) {
        self.waiting += 1;
        self.corrupt.remove(&block);
    }

    /// Bit i: block i is corrupt. Only for a read of one slot.
    fn bad(&self) -> u16 {
        self.corrupt.iter().fold(0, |mask, block| mask | 1 << (block - self.first))
    }

    fn into_copy(self, index: u64) -> SlotCopy {
        let bad = self.bad();
        let piece = |(first, segment)| match segment {
            Segment::Data(data) => (first - self.first, (data.len() / BLOCK_BYTES) as u64, Some(data)),
            Segment::Zero(count) | Segment::Nothing(count) => (first - self.first, count, None),
            Segment::Awaited(_) => panic!("a finished read has no segment in flight"),
        };
        copy_of(index, self.segments.0.into_iter().map(piece).collect(), bad)
    }

    fn into_result(self) -> Result<Bytes, ReadError> {
        if let Some(first_block) = self.corrupt.first().copied() {
            let count =
                self.corrupt.iter().zip(first_block..).take_while(|(block, expected)| *block == expected).count();
            return Err(ReadError::Corrupt { first_block, count: count as u32 });
        }
        let Segments(mut segments) = self.segments;
        if let [(_, Segment::Data(data))] = &mut segments[..] {
            return Ok(std::mem::take(data));
        }
        let mut bytes = Vec::with_capacity(self.count as usize * BLOCK_BYTES);
        for (first, segment) in segments {
            assert_eq!(bytes.len(), (first - self.first) as usize * BLOCK_BYTES, "segments are contiguous");
            match segment {
                Segment::Data(data) => bytes.extend_from_slice(&data),
                Segment::Zero(count) => (0..count).for_each(|_| bytes.extend_from_slice(&ZERO_BLOCK)),
                Segment::Awaited(_) | Segment::Nothing(_) => panic!("a read without corrupt blocks has all data"),
            }
        }
        assert_eq!(bytes.len(), self.count as usize * BLOCK_BYTES, "segments cover the read");
        Ok(Bytes::from(bytes))
    }
}

impl Segments {
    fn get_mut(&mut self, first: u64) -> Option<&mut Segment> {
        let place = self.find(first).ok()?;
        Some(&mut self.0[place].1)
    }

    /// Replaces the segment that begins at the same block.
    fn insert(&mut self, first: u64, segment: Segment) {
        match self.find(first) {
            Ok(place) => self.0[place].1 = segment,
            Err(place) => self.0.insert(place, (first, segment)),
        }
    }

    fn find(&self, first: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&first, |(first, _)| *first)
    }
}

impl From<&Piece> for Segment {
    fn from(piece: &Piece) -> Segment {
        match &piece.content {
            Content::Data { data, .. } => Segment::Data(data.clone()),
            Content::Zero => Segment::Zero(piece.count),
        }
    }
}

/// Splits a range of a leaf's blocks at every change of source.
fn leaf_runs(leaf: &Leaf, range: Range<u64>, offset_of: impl Fn(crate::chunk::BlockNumber) -> u64, runs: &mut Runs) {
    for block in range {
        let within = (block % LEAF_BLOCKS) as usize;
        let slot = &leaf.slots[within / 16];
        let bit = 1u16 << (within % 16);
        if slot.present & bit != 0 {
            let at = offset_of(slot.block_number) + (within % 16 * BLOCK_BYTES) as u64;
            let checksum = leaf.checksums[within];
            match runs.last_mut() {
                Some(Run::Device { first, offset, checksums })
                    if *first + checksums.len() as u64 == block
                        && *offset + (checksums.len() * BLOCK_BYTES) as u64 == at =>
                {
                    checksums.push(checksum);
                }
                _ => runs.push(Run::Device { first: block, offset: at, checksums: Checksums::from([checksum]) }),
            }
        } else if slot.lost & bit != 0 {
            match runs.last_mut() {
                Some(Run::Lost { first, count }) if *first + *count == block => *count += 1,
                _ => runs.push(Run::Lost { first: block, count: 1 }),
            }
        } else {
            match runs.last_mut() {
                Some(Run::Zero { first, count }) if *first + *count == block => *count += 1,
                _ => runs.push(Run::Zero { first: block, count: 1 }),
            }
        }
    }
}
