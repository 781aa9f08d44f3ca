//! Copies of slots, with which replicas repair each other, and the events about them.

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::device::BLOCK_BYTES;
use crate::group::ReadError;

/// The contents of a slot on one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotCopy {
    /// The copy contains all entries up to this index, and none above it.
    pub index: u64,
    /// Bit i: block i contains data; others are zero, unless in `bad`.
    pub present: u16,
    /// Bit i: the replica that sent the copy cannot read block i either.
    pub bad: u16,
    /// The blocks present and not bad, in order.
    pub data: Bytes,
}

impl SlotCopy {
    /// Whether the length of the data matches the bits.
    pub fn is_consistent(&self) -> bool {
        self.data.len() == (self.present & !self.bad).count_ones() as usize * BLOCK_BYTES
    }

    pub fn block(&self, block: u64) -> Option<Bytes> {
        let held = self.present & !self.bad;
        let at = (held & ((1 << block) - 1)).count_ones() as usize * BLOCK_BYTES;
        (held & (1 << block) != 0).then(|| self.data.slice(at..at + BLOCK_BYTES))
    }
}

/// The result of a repair with a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairResult {
    /// This many blocks are readable again. The copy did not have the blocks in `missing`.
    Repaired { blocks: u32, missing: u16 },
    /// This replica has not applied all entries that the copy contains. The same copy can be used later.
    Behind,
    /// This replica has made a checkpoint above the copy's index, so a newer copy is needed.
    Stale,
    /// The copy contradicts what the map here knows.
    Mismatch,
    /// Not enough memory or disk space at the moment.
    Full,
}

/// Events for the store's owner, which organizes repairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairEvent {
    /// Blocks of these slots are lost or do not match. `snapshot`: the snapshot whose version of the slots is damaged.
    Corrupt { group: GroupId, snapshot: Option<u64>, slots: Vec<u64> },
    /// The answer to [`Chunks::read_slot`](crate::chunk::Chunks::read_slot).
    SlotRead { token: u64, result: Result<SlotCopy, ReadError> },
    /// The answer to [`Chunks::repair`](crate::chunk::Chunks::repair).
    Repaired { token: u64, result: RepairResult },
    /// An install cannot finish before a pass of the scrub has counted the whole map, because a page of it was lost.
    Unknown { group: GroupId },
    /// A step of the scrub is done. `finished`: so is the pass.
    Scrubbed { bytes: u64, finished: bool },
}

/// Builds a copy from the blocks that a read of a slot returned.
pub fn copy_of(index: u64, pieces: Vec<(u64, u64, Option<Bytes>)>, bad: u16) -> SlotCopy {
    let mut present = 0;
    let mut data = Vec::new();
    for (start, count, bytes) in pieces {
        let Some(bytes) = bytes else { continue };
        for (block, bytes) in (start..start + count).zip(bytes.as_chunks::<BLOCK_BYTES>().0) {
            present |= 1 << block;
            if bad & (1 << block) == 0 {
                data.extend_from_slice(bytes);
            }
        }
    }
    SlotCopy { index, present, bad, data: Bytes::from(data) }
}
