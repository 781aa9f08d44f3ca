//! The layout of the chunk region, and the types for positions in it.
//!
//! ```text
//! block 0        1                      1 + 2 * groups      rounded up to a whole slot
//!       | region | group table          | unused   | region | slot | slot | slot | ...
//!       | header | entry 0: A B, 1: A B |          | header | 64 KiB each
//! ```
//! A slot contains sixteen blocks of one group's data, or a slab of sixteen map pages of any groups, or a part of a
//! state too long for its group's header. The slot itself does not say which: the headers and maps that reference it
//! do.

use std::io;

use holdfast_types::block::is_zero;

use crate::bytes_at::{put, u32_at, u64_at};
use crate::device::{BLOCK_BYTES, Device, Region};
use crate::group::OpenError;
use crate::ops::AlignedBuffer;

/// Blocks of a slot.
pub const SLOT_BLOCKS: u64 = 16;
pub const SLOT_BYTES: usize = SLOT_BLOCKS as usize * BLOCK_BYTES;
/// Most groups of one disk; the table takes 8 KiB for each.
pub const GROUPS_MAX: u32 = 1 << 16;
/// Fewest slots of a region: in a smaller one the reserve would take most of the space.
pub const SLOTS_MIN: u64 = 64;
/// Most slots of one disk (64 TiB). Bounds the allocator's memory, which is one bit per slot.
pub const SLOTS_MAX: u64 = 1 << 30;

/// First slot's block behind the largest table.
const SLOTS_START_MAX: u64 = (1 + 2 * GROUPS_MAX as u64).next_multiple_of(SLOT_BLOCKS);

const MAGIC: [u8; 8] = *b"HFCHUNKS";
const VERSION: u32 = 3;
/// First bytes of every used block of the group table.
pub const HEADER_MAGIC: [u8; 8] = *b"HFGROUP1";

/// A block of the region, counted from its start; not a block of a volume. Zero, the region's header, stands for
/// "nowhere".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BlockNumber(pub u64);

impl BlockNumber {
    pub const NONE: BlockNumber = BlockNumber(0);
    /// Stands in a map for a page that could not be read when its parent was rewritten: everything below it is lost.
    pub const LOST: BlockNumber = BlockNumber(u64::MAX);

    pub const fn is_none(self) -> bool {
        self.0 == 0
    }
}

impl std::fmt::Debug for BlockNumber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BlockNumber({:#x})", self.0)
    }
}

/// A slot or page that the allocator hands out, and that maps and headers reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Named {
    Slot(BlockNumber),
    Page(BlockNumber),
}

impl Named {
    pub fn blocks(&self) -> u64 {
        match self {
            Named::Slot(_) => SLOT_BLOCKS,
            Named::Page(_) => 1,
        }
    }
}

/// The sizes of a region. Only its end changes after it was formatted, when the device has grown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pub region: Region,
    pub groups_max: u32,
    /// First block of the first slot; a multiple of [`SLOT_BLOCKS`].
    pub slots_start: u64,
    pub slots: u64,
}

impl Layout {
    /// `None` if the region has fewer than [`SLOTS_MIN`] slots or the table exceeds its limit.
    pub fn new(region: Region, groups_max: u32) -> Option<Layout> {
        if groups_max == 0 || groups_max > GROUPS_MAX {
            return None;
        }
        let slots_start = (1 + 2 * u64::from(groups_max)).next_multiple_of(SLOT_BLOCKS);
        let blocks = region.bytes() / BLOCK_BYTES as u64;
        let slots = (blocks.checked_sub(slots_start)? / SLOT_BLOCKS).min(SLOTS_MAX);
        (slots >= SLOTS_MIN).then_some(Layout { region, groups_max, slots_start, slots })
    }

    /// Bytes of the smallest region for this many groups.
    pub const fn bytes_min(groups_max: u32) -> u64 {
        let slots_start = (1 + 2 * groups_max as u64).next_multiple_of(SLOT_BLOCKS);
        (slots_start + SLOTS_MIN * SLOT_BLOCKS) * BLOCK_BYTES as u64
    }

    /// Offset on the device where a place starts, in bytes.
    pub fn offset(&self, block_number: BlockNumber) -> u64 {
        self.region.start + block_number.0 * BLOCK_BYTES as u64
    }

    /// The place that starts at an offset on the device; `None` if no place starts there.
    pub fn block_at(&self, offset: u64) -> Option<BlockNumber> {
        let within = offset.checked_sub(self.region.start).filter(|_| offset < self.region.end)?;
        within.is_multiple_of(BLOCK_BYTES as u64).then_some(BlockNumber(within / BLOCK_BYTES as u64))
    }

    /// Offset on the device of one of the two headers of a table entry. Headers alternate by generation.
    pub fn header_offset(&self, entry: u32, generation: u64) -> u64 {
        assert!(entry < self.groups_max);
        self.offset(BlockNumber(1 + 2 * u64::from(entry) + generation % 2))
    }

    /// The places of the two headers of a table entry.
    pub fn copies(&self, entry: u32) -> [BlockNumber; 2] {
        assert!(entry < self.groups_max);
        [0, 1].map(|copy| BlockNumber(1 + 2 * u64::from(entry) + copy))
    }

    /// The places of the two copies of the region's header: the first block, and the last one before the slots. The
    /// latter is behind the table because the number of blocks up to the table's end is odd.
    pub fn header_blocks(&self) -> [BlockNumber; 2] {
        [BlockNumber(0), BlockNumber(self.slots_start - 1)]
    }

    pub fn slot_start(&self, slot: u64) -> BlockNumber {
        assert!(slot < self.slots);
        BlockNumber(self.slots_start + slot * SLOT_BLOCKS)
    }

    /// The number of the slot that contains a place; `None` for places outside the slots.
    pub fn slot_of(&self, block_number: BlockNumber) -> Option<u64> {
        let slot = block_number.0.checked_sub(self.slots_start)? / SLOT_BLOCKS;
        (slot < self.slots).then_some(slot)
    }

    /// Whether the place is the first block of a slot.
    pub fn is_slot(&self, block_number: BlockNumber) -> bool {
        block_number.0.is_multiple_of(SLOT_BLOCKS) && self.slot_of(block_number).is_some()
    }

    /// Reads the layout of a region from whichever copy of its header is readable.
    pub fn read(device: &dyn Device, region: Region) -> Result<Layout, OpenError> {
        let first = read(device, region.start, BLOCK_BYTES).map_err(OpenError::from);
        match first.and_then(|block| Layout::decode(region, &block)) {
            Err(error @ (OpenError::Io(_) | OpenError::Damaged { .. })) => Self::find_copy(device, region).ok_or(error),
            decoded => decoded,
        }
    }

    /// Searches for the second copy, whose place depends on the sizes that it contains. Only headers of groups lie
    /// before it. Any other block ends the search, because user data begins behind the table.
    fn find_copy(device: &dyn Device, region: Region) -> Option<Layout> {
        for slots_start in (SLOT_BLOCKS..).step_by(SLOT_BLOCKS as usize).take_while(|start| *start <= SLOTS_START_MAX) {
            let offset = region.start + (slots_start - 1) * BLOCK_BYTES as u64;
            let block = read(device, offset, BLOCK_BYTES).ok()?;
            match Layout::decode(region, &block) {
                Ok(layout) => return Some(layout).filter(|layout| layout.slots_start == slots_start),
                Err(_) if is_of_table(&block) => {}
                Err(_) => return None,
            }
        }
        None
    }

    /// The region's header. Offsets: 0 magic (8), 8 version u32, 12 crc32c of the block with this field zero,
    /// 16 groups u32, 20 zero, 24 start u64, 32 end u64 (bytes of the device); the rest is zero.
    pub fn encode(&self) -> Vec<u8> {
        let mut block = vec![0; BLOCK_BYTES];
        block[..8].copy_from_slice(&MAGIC);
        put(&mut block, 8, VERSION.to_le_bytes());
        put(&mut block, 16, self.groups_max.to_le_bytes());
        put(&mut block, 24, self.region.start.to_le_bytes());
        put(&mut block, 32, self.region.end.to_le_bytes());
        let crc = crc32c::crc32c(&block);
        put(&mut block, 12, crc.to_le_bytes());
        block
    }

    pub fn decode(region: Region, block: &[u8]) -> Result<Layout, OpenError> {
        let damaged = |reason: &str| OpenError::Damaged {
            what: "the header of the chunk region",
            offset: region.start,
            reason: reason.to_owned(),
        };
        let mut unsummed = block.to_vec();
        put(&mut unsummed, 12, 0u32.to_le_bytes());
        if block[..8] != MAGIC {
            return Err(damaged("invalid magic number"));
        }
        if crc32c::crc32c(&unsummed) != u32_at(block, 12) {
            return Err(damaged("checksum mismatch"));
        }
        let found = u32_at(block, 8);
        if found != VERSION {
            return Err(OpenError::OtherFormat { found, known: VERSION });
        }
        // A region grows in the superblock first. Until the next start has written the header again, it ends earlier.
        if u64_at(block, 24) != region.start || u64_at(block, 32) > region.end {
            return Err(damaged("header of another region"));
        }
        Layout::new(region, u32_at(block, 16)).ok_or_else(|| damaged("invalid sizes"))
    }

    pub fn check_fits(&self, device_bytes: u64) -> io::Result<()> {
        if self.region.end > device_bytes {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the region ends beyond the device"));
        }
        Ok(())
    }
}

/// Whether a block can belong to the group table, valid or not.
fn is_of_table(block: &[u8]) -> bool {
    block[..8] == HEADER_MAGIC || is_zero(block)
}

/// Reads from the device. The length must be a multiple of [`BLOCK_BYTES`].
pub fn read(device: &dyn Device, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut buffer = AlignedBuffer::zeroed(length);
    device.read_at(offset, &mut buffer)?;
    Ok(buffer.to_vec())
}
