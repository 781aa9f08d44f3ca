//! Blocks that are applied and not yet in the map. The overlay refers to the buffers that `apply` received and copies
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use holdfast_types::change::Checksums;
use smallvec::SmallVec;

use crate::chunk::homes::Homes;
use crate::chunk::layout::{BlockNumber, SLOT_BLOCKS};
use crate::chunk::page::{FAN_OUT_BITS, LEAF_BLOCKS, LEVEL_MAX};
use crate::device::BLOCK_BYTES;
use crate::group::{InstalledSlot, Mutation};

/// Memory that a range uses beside its data; chosen above the size of a tree node's share.
const PIECE_BYTES: u64 = 256;
/// Memory that a touched leaf or slot uses.
const TOUCHED_BYTES: u64 = 32;

/// Pieces that do not overlap, in order.
pub type Pieces = SmallVec<Piece, 4>;
/// Ranges of blocks that do not overlap, in order.
pub type Gaps = SmallVec<Range<u64>, 1>;

/// A range of blocks with one source.
#[derive(Clone, Debug)]
pub struct Piece {
    pub first: u64,
    pub count: u64,
    /// Log index of the entry that changed it.
    pub index: u64,
    pub content: Content,
}

#[derive(Clone, Debug)]
pub enum Content {
    Data { data: Bytes, checksums: Checksums },
    Zero,
}

impl Piece {
    pub fn end(&self) -> u64 {
        self.first + self.count
    }

    /// The part of the piece within `range`, which must overlap it.
    pub fn within(&self, range: Range<u64>) -> Piece {
        let first = self.first.max(range.start);
        let end = self.end().min(range.end);
        assert!(first < end, "the ranges overlap");
        let (from, to) = ((first - self.first) as usize, (end - self.first) as usize);
        let content = match &self.content {
            Content::Zero => Content::Zero,
            Content::Data { data, checksums } => Content::Data {
                data: data.slice(from * BLOCK_BYTES..to * BLOCK_BYTES),
                checksums: Checksums::from(&checksums[from..to]),
            },
        };
        Piece { first, count: end - first, index: self.index, content }
    }
}

/// The changes of one group between two checkpoints. Pieces never overlap.
#[derive(Debug, Default)]
pub struct Layer {
    pieces: BTreeMap<u64, Piece>,
    /// Slots to which data was written in this layer, even if a later zero hides it. Exactly these slots may need a
    /// place, or a tombstone although the map has no entry for them.
    slots: BTreeSet<u64>,
    /// Slots whose data is already stored in a disk slot of its own, with that place. The payload written there covers
    /// the whole slot; later zeroes may hide parts of it. A subset of `slots`.
    homes: BTreeMap<u64, BlockNumber>,
    leaves: BTreeSet<u64>,
    /// Number of pages to write: `leaves`, and all pages above them up to the highest level.
    pages: u64,
    /// Slots with blocks that were taken from another replica. They are written to a new place.
    repaired: BTreeSet<u64>,
    /// Leaves to write even if nothing in them changes.
    rewritten: BTreeSet<u64>,
    /// Slots of a delta, by number. A layer contains these or pieces, never both.
    installed: BTreeMap<u64, InstalledSlot>,
    /// Upper bound of the memory used. Data that later pieces hide counts too, since a buffer lives as long as any part
    /// of it.
    bytes: u64,
    /// Index of the last mutation.
    last_index: u64,
}

impl Layer {
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.rewritten.is_empty() && self.installed.is_empty()
    }

    pub fn has_installed(&self) -> bool {
        !self.installed.is_empty()
    }

    pub fn installed(&self, slot: u64) -> Option<&InstalledSlot> {
        self.installed.get(&slot)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Index of the last change.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    pub fn leaves(&self) -> &BTreeSet<u64> {
        &self.leaves
    }

    pub fn written_slots(&self) -> &BTreeSet<u64> {
        &self.slots
    }

    pub fn has_written(&self, slot: u64) -> bool {
        self.slots.contains(&slot)
    }

    pub fn rewrite(&mut self, leaf: u64) {
        self.rewritten.insert(leaf);
        self.touch(leaf);
    }

    /// Adds a leaf. Returns whether it is new to the layer.
    fn touch(&mut self, leaf: u64) -> bool {
        if self.leaves.contains(&leaf) {
            return false;
        }
        let before = self.leaves.range(..leaf).next_back().copied();
        let behind = self.leaves.range(leaf..).next().copied();
        // If any leaf shares a page above with this one, then one of its neighbours does.
        let shares = |level: u8| {
            let above = |leaf: u64| leaf >> (FAN_OUT_BITS * u32::from(level));
            [before, behind].into_iter().flatten().any(|other| above(other) == above(leaf))
        };
        self.pages += 1 + (1..=LEVEL_MAX).filter(|level| !shares(*level)).count() as u64;
        self.leaves.insert(leaf)
    }

    /// Whether no data was written to the leaf in this layer.
    pub fn only_zeroes(&self, leaf: u64) -> bool {
        let first = leaf * LEAF_BLOCKS / SLOT_BLOCKS;
        let written = self.slots.range(first..first + LEAF_BLOCKS / SLOT_BLOCKS).next();
        written.is_none() && !self.rewrites(leaf)
    }

    pub fn rewrites(&self, leaf: u64) -> bool {
        self.rewritten.contains(&leaf)
    }

    pub fn has_repaired(&self, slot: u64) -> bool {
        self.repaired.contains(&slot)
    }

    /// The highest leaf that contains data, or a slot of a delta.
    pub fn last_written_leaf(&self) -> Option<u64> {
        let last = self.slots.last().copied().max(self.installed.keys().next_back().copied());
        last.map(|slot| slot * SLOT_BLOCKS / LEAF_BLOCKS)
    }

    /// The place where all data of a slot is already stored, if there is one.
    pub fn home(&self, slot: u64) -> Option<BlockNumber> {
        self.homes.get(&slot).copied()
    }

    /// Upper bound of the disk blocks needed to write this layer back: a new slot for each slot written that has no
    /// home, and a new page for each touched leaf and each page above one. It falls when a payload with a home covers
    /// data that was written without one.
    pub fn blocks_needed(&self) -> u64 {
        (self.slots.len() - self.homes.len()) as u64 * SLOT_BLOCKS + self.pages
    }

    /// `homes`: the slots that the payload of the entry was written to.
    pub fn apply(&mut self, index: u64, mutation: Mutation, homes: Option<&Homes>) {
        let piece = match mutation {
            Mutation::Write { first_block, data, checksums } => {
                let count = (data.len() / BLOCK_BYTES) as u64;
                assert!(data.len().is_multiple_of(BLOCK_BYTES) && checksums.len() as u64 == count);
                self.bytes += data.len() as u64;
                let content = Content::Data { data, checksums };
                Piece { first: first_block, count, index, content }
            }
            Mutation::Zero { first_block, count, discard: _ } => {
                Piece { first: first_block, count, index, content: Content::Zero }
            }
        };
        if piece.count == 0 {
            return;
        }
        self.last_index = index;
        self.clear(piece.first..piece.end());
        if matches!(piece.content, Content::Data { .. }) {
            let touched = piece.first / SLOT_BLOCKS..=(piece.end() - 1) / SLOT_BLOCKS;
            self.slots.extend(touched.clone());
            for slot in touched {
                match homes.and_then(|homes| homes.of_slot(piece.first, slot)) {
                    Some(block_number) => self.homes.insert(slot, block_number),
                    None => self.homes.remove(&slot),
                };
            }
        }
        let leaves = piece.first / LEAF_BLOCKS..=(piece.end() - 1) / LEAF_BLOCKS;
        self.bytes += PIECE_BYTES + TOUCHED_BYTES * (leaves.end() - leaves.start() + 1);
        for leaf in leaves {
            self.touch(leaf);
        }
        self.pieces.insert(piece.first, piece);
    }

    /// Adds the blocks of `below` that this layer does not have. They are not changes: the last index stays.
    pub fn underlay(&mut self, below: Layer) {
        self.bytes += below.bytes;
        self.repaired.extend(below.pieces.keys().map(|first| first / SLOT_BLOCKS));
        self.slots.extend(below.slots);
        self.rewritten.extend(below.rewritten);
        for leaf in below.leaves {
            self.touch(leaf);
        }
        for piece in below.pieces.into_values() {
            for gap in gaps(piece.first..piece.end(), &self.range(piece.first..piece.end())) {
                self.pieces.insert(gap.start, piece.within(gap));
            }
        }
    }

    pub fn into_pieces(self) -> impl Iterator<Item = Piece> {
        self.pieces.into_values()
    }

    /// Adds a slot of a delta.
    pub fn install(&mut self, installed: InstalledSlot) {
        assert!(self.pieces.is_empty(), "a delta is not mixed with entries");
        let leaf = installed.slot * SLOT_BLOCKS / LEAF_BLOCKS;
        self.bytes += installed.data.len() as u64 + PIECE_BYTES;
        self.bytes += if self.touch(leaf) { TOUCHED_BYTES } else { 0 };
        if installed.present != 0 {
            self.slots.insert(installed.slot);
        }
        self.installed.insert(installed.slot, installed);
    }

    /// The pieces that overlap the range, cut to it, in order.
    pub fn range(&self, range: Range<u64>) -> Pieces {
        self.overlapping(range.clone()).map(|piece| piece.within(range.clone())).collect()
    }

    /// The whole pieces that overlap the range, in order.
    pub fn overlapping(&self, range: Range<u64>) -> impl Iterator<Item = &Piece> {
        let before = self.pieces.range(..range.start).next_back().map(|(_, piece)| piece);
        let before = before.filter(|piece| piece.end() > range.start);
        before.into_iter().chain(self.pieces.range(range).map(|(_, piece)| piece))
    }

    /// Removes the range from every piece, beginning with the last one.
    fn clear(&mut self, range: Range<u64>) {
        let mut end = range.end;
        while end > range.start
            && let Some((&first, _)) = self.pieces.range(..end).next_back().filter(|(_, last)| last.end() > range.start)
        {
            let piece = self.pieces.remove(&first).expect("it was found above");
            if piece.end() > range.end {
                self.pieces.insert(range.end, piece.within(range.end..piece.end()));
            }
            if first < range.start {
                self.pieces.insert(first, piece.within(first..range.start));
            }
            end = first;
        }
    }
}

/// The parts of the range that sorted pieces do not cover.
pub fn gaps(range: Range<u64>, pieces: &[Piece]) -> Gaps {
    let mut gaps = Gaps::new();
    let mut next = range.start;
    for piece in pieces {
        if piece.first > next {
            gaps.push(next..piece.first);
        }
        next = piece.end();
    }
    if next < range.end {
        gaps.push(next..range.end);
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(first_block: u64, blocks: u8, fill: u8) -> Mutation {
        let data = Bytes::from(vec![fill; usize::from(blocks) * BLOCK_BYTES]);
        Mutation::Write { first_block, data, checksums: (0..u32::from(blocks)).collect() }
    }

    fn shape(layer: &Layer, range: Range<u64>) -> Vec<(u64, u64, u64, Option<usize>)> {
        let checksum = |piece: &Piece| match &piece.content {
            Content::Data { checksums, .. } => Some(checksums[0] as usize),
            Content::Zero => None,
        };
        layer.range(range).iter().map(|piece| (piece.first, piece.count, piece.index, checksum(piece))).collect()
    }

    #[test]
    fn later_pieces_cut_earlier_ones() {
        let mut layer = Layer::default();
        layer.apply(1, write(10, 10, 1), None);
        layer.apply(2, Mutation::Zero { first_block: 12, count: 2, discard: true }, None);
        layer.apply(3, write(18, 4, 3), None);
        let all = vec![(10, 2, 1, Some(0)), (12, 2, 2, None), (14, 4, 1, Some(4)), (18, 4, 3, Some(0))];
        assert_eq!(shape(&layer, 0..100), all);
        assert_eq!(shape(&layer, 15..19), vec![(15, 3, 1, Some(5)), (18, 1, 3, Some(0))]);
        layer.apply(4, Mutation::Zero { first_block: 0, count: 1 << 14, discard: false }, None);
        assert_eq!(shape(&layer, 0..100), vec![(0, 100, 4, None)]);
        assert!(layer.has_written(1), "a hidden write needs a tombstone");
        assert_eq!(layer.leaves().len(), 64);
    }

    #[test]
    fn each_page_that_a_layer_touches_is_counted_once() {
        let mut layer = Layer::default();
        let leaves = [5, 3, 255, 256, 300, 4, 70_000, 5, 1 << 20, 69_999, (1 << 32) - 1, 0];
        for (touched, leaf) in leaves.into_iter().enumerate() {
            let first_block = leaf * LEAF_BLOCKS;
            layer.apply(touched as u64 + 1, Mutation::Zero { first_block, count: 1, discard: true }, None);
            let pages: BTreeSet<(u8, u64)> = leaves[..=touched]
                .iter()
                .flat_map(|leaf| (0..=LEVEL_MAX).map(move |level| (level, leaf >> (FAN_OUT_BITS * u32::from(level)))))
                .collect();
            assert_eq!(layer.blocks_needed(), pages.len() as u64, "after leaf {leaf}");
        }
    }
}
