//! The superblock: the identity and layout of a disk, in two copies.
//!
//! A change writes one copy, flushes, writes the other copy, flushes: whichever write is torn, one copy stays whole.
//! The valid copy with the higher generation is used. The fields are drawn in `docs/internals/formats/superblock.md`.

use std::io;

use holdfast_types::block::is_zero;
use holdfast_types::id::{ClusterId, DiskId, ID_BYTES, NodeId};

use crate::bugs;
use crate::bytes_at::{COUNT_MAX, put, take, u32_at, u64_at};
use crate::device::{BLOCK_BYTES, Device, Region};
use crate::group::{FormatError, OpenError};
use crate::ops::AlignedBuffer;

/// First bytes of every superblock.
const MAGIC: [u8; 8] = *b"HOLDFAST";
/// The versions that this program writes for a whole device and for a part of one, for people. A program that reads the
/// disk checks the feature bits instead.
pub const VERSION: u32 = 1;
const VERSION_OF_PARTS: u32 = 2;
/// The store is one of several on its device. A program that did not know would grow the first over the others.
const INCOMPAT_PARTS: u64 = 1;
/// Features a program must know to read the disk.
const INCOMPAT_KNOWN: u64 = INCOMPAT_PARTS;
/// Features a program must know to write the disk.
const RO_COMPAT_KNOWN: u64 = 0;
/// Where the two copies are.
const COPIES: [u64; 2] = [0, 32 << 10];
/// Where the two flushed marks of the WAL are.
pub(crate) const MARKS: [u64; 2] = [128 << 10, 192 << 10];
/// Size of the head, which is everything before the WAL. It has space for data that later versions keep outside the
/// regions.
pub(crate) const HEAD_BYTES: u64 = 1 << 20;

const CHECKSUM_AT: usize = 8;
const CHECKED_FROM: usize = 12;
const VERSION_AT: usize = 12;
const INCOMPAT_AT: usize = 16;
const RO_COMPAT_AT: usize = 24;
const CLUSTER_AT: usize = 32;
const NODE_AT: usize = 48;
const DISK_AT: usize = 64;
const LANES_AT: usize = 80;
const CLEAN_AT: usize = 84;
const BOOT_EPOCH_AT: usize = 88;
const GENERATION_AT: usize = 96;
const DEVICE_BYTES_AT: usize = 104;
const WAL_START_AT: usize = 112;
const WAL_END_AT: usize = 120;
const SEGMENT_BYTES_AT: usize = 128;
const CHUNKS_START_AT: usize = 136;
const CHUNKS_END_AT: usize = 144;
const PART_INDEX_AT: usize = 152;
const PART_COUNT_AT: usize = 153;
const FIELDS_END: usize = 154;

const _: () = assert!(CHECKED_FROM == CHECKSUM_AT + 4 && VERSION_AT == CHECKED_FROM);
const _: () =
    assert!(NODE_AT == CLUSTER_AT + ID_BYTES && DISK_AT == NODE_AT + ID_BYTES && LANES_AT == DISK_AT + ID_BYTES);
const _: () =
    assert!(PART_INDEX_AT == CHUNKS_END_AT + 8 && FIELDS_END == PART_COUNT_AT + 1 && FIELDS_END <= BLOCK_BYTES);
const _: () = assert!(COPIES[1] + BLOCK_BYTES as u64 <= MARKS[0] && MARKS[1] + BLOCK_BYTES as u64 <= HEAD_BYTES);

/// Smallest and largest size of a WAL segment.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;
const SEGMENT_BYTES_MAX: u64 = 256 << 20;
/// Fewest segments: one being written, one in reserve, two so that writing and checkpointing overlap.
const SEGMENTS_MIN: u64 = 4;
const SEGMENTS_MAX: u64 = 1 << 16;
/// Most parts of a device. One thread moves the messages of all of them, and is the limit long before that.
pub const PARTS_MAX: u8 = 16;

/// Which part of its device a store is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Below `count`.
    pub index: u8,
    pub count: u8,
}

/// Options of `format`.
#[derive(Clone, Debug)]
pub struct FormatOptions {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub disk: DiskId,
    /// Bytes of one WAL segment, whole blocks, 64 KiB to 256 MiB. An append takes at most half a segment.
    pub wal_segment_bytes: u64,
    /// At least 4.
    pub wal_segments: u64,
    /// Most groups that the disk can have; each takes 8 KiB of it, used or not.
    pub groups_max: u32,
    /// The boot epoch of the first start is one higher. Peers ignore a node with a lower boot epoch as an earlier life
    /// of itself, so a node that returns with a new disk needs a higher one than it ever had.
    pub boot_epoch: u64,
    /// The device that is formatted is this part of a larger one.
    pub part: Part,
}

impl Part {
    pub const WHOLE: Part = Part { index: 0, count: 1 };

    pub fn is_last(self) -> bool {
        self.index + 1 == self.count
    }
}

impl FormatOptions {
    /// Default sizes for production; a WAL of 128 MiB has space for a tenth of a second of writes of a fast disk.
    pub fn new(cluster: ClusterId, node: NodeId, disk: DiskId) -> FormatOptions {
        FormatOptions {
            cluster,
            node,
            disk,
            wal_segment_bytes: 8 << 20,
            wal_segments: 16,
            groups_max: 4096,
            boot_epoch: 0,
            part: Part::WHOLE,
        }
    }
}

/// The decoded superblock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Superblock {
    pub version: u32,
    pub incompat: u64,
    pub ro_compat: u64,
    pub cluster: ClusterId,
    pub node: NodeId,
    pub disk: DiskId,
    /// Independent WALs of this disk; always 1 so far.
    pub lanes: u32,
    /// Whether the store was closed in order. It is only shown to people; nothing else depends on it.
    pub clean: bool,
    /// Raised durably by every open, before the node sends anything to a peer.
    pub boot_epoch: u64,
    /// Raised by every write of the superblock.
    pub generation: u64,
    /// The device's size when it was formatted or last grown; a device may grow, never shrink.
    pub device_bytes: u64,
    pub wal: Region,
    pub wal_segment_bytes: u64,
    pub chunks: Region,
    /// All offsets count from the start of the part.
    pub part: Part,
}

/// The content of one superblock copy.
enum Copy {
    Valid(Superblock),
    /// The device cannot read the copy, so its content is not known.
    Unreadable(io::Error),
    /// It has the magic of a superblock, but is damaged.
    Damaged,
    /// All zeroes.
    Empty,
    /// Data of another program.
    Foreign,
}

impl Superblock {
    /// Computes the layout of the regions, of which that of the chunks needs `chunk_bytes_min`. Writes nothing.
    pub(crate) fn lay_out(
        device_bytes: u64,
        chunk_bytes_min: u64,
        options: &FormatOptions,
    ) -> Result<Superblock, FormatError> {
        let block = BLOCK_BYTES as u64;
        let segment = options.wal_segment_bytes;
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment) || !segment.is_multiple_of(block) {
            let expected = format!("a multiple of {block} from {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}");
            return Err(FormatError::InvalidOption { option: "wal_segment_bytes", expected });
        }
        if !(SEGMENTS_MIN..=SEGMENTS_MAX).contains(&options.wal_segments) {
            let expected = format!("from {SEGMENTS_MIN} to {SEGMENTS_MAX}");
            return Err(FormatError::InvalidOption { option: "wal_segments", expected });
        }
        let wal = Region::new(HEAD_BYTES, HEAD_BYTES + segment * options.wal_segments);
        let device_bytes = device_bytes - device_bytes % block;
        let needed_bytes = wal.end + chunk_bytes_min;
        if device_bytes < needed_bytes {
            return Err(FormatError::TooSmall { actual_bytes: device_bytes, needed_bytes });
        }
        let (version, incompat) =
            if options.part == Part::WHOLE { (VERSION, 0) } else { (VERSION_OF_PARTS, INCOMPAT_PARTS) };
        Ok(Superblock {
            version,
            incompat,
            ro_compat: 0,
            cluster: options.cluster,
            node: options.node,
            disk: options.disk,
            lanes: 1,
            clean: true,
            boot_epoch: options.boot_epoch,
            generation: 1,
            device_bytes,
            wal,
            wal_segment_bytes: segment,
            chunks: Region::new(wal.end, device_bytes),
            part: options.part,
        })
    }

    /// Refuses a device that contains any data in its head: a store, a file system, a partition table.
    pub(crate) fn check_blank(device: &dyn Device) -> Result<(), FormatError> {
        match Self::read(device) {
            Ok(Some(found)) => {
                return Err(FormatError::AlreadyFormatted { disk: found.disk, cluster: found.cluster });
            }
            Err(OpenError::Io(error)) => return Err(FormatError::Io(error)),
            Err(_) => return Err(FormatError::Foreign),
            Ok(None) => {}
        }
        let mut head = AlignedBuffer::zeroed(HEAD_BYTES as usize);
        device.read_at(0, &mut head)?;
        if is_zero(&head) { Ok(()) } else { Err(FormatError::Foreign) }
    }

    /// Reads the superblock; `None` if both copies are blank. Checks features and size.
    pub(crate) fn read(device: &dyn Device) -> Result<Option<Superblock>, OpenError> {
        let actual_bytes = device.len()?;
        if actual_bytes < COPIES[1] + BLOCK_BYTES as u64 {
            return Err(OpenError::TooSmall { actual_bytes, needed_bytes: HEAD_BYTES });
        }
        let copies = [0, 1].map(|copy| Self::read_copy(device, copy));
        let best = match copies {
            [Copy::Unreadable(error), _] | [_, Copy::Unreadable(error)]
                if bugs::UNREADABLE_SUPERBLOCK_COPY.is_planted() =>
            {
                return Err(OpenError::Io(error));
            }
            [Copy::Valid(a), Copy::Valid(b)] => {
                if a.generation >= b.generation {
                    a
                } else {
                    b
                }
            }
            [Copy::Valid(one), _] | [_, Copy::Valid(one)] => one,
            [Copy::Unreadable(error), _] | [_, Copy::Unreadable(error)] => return Err(OpenError::Io(error)),
            [Copy::Damaged, _] | [_, Copy::Damaged] => return Err(OpenError::SuperblockDamaged),
            [Copy::Empty, Copy::Empty] => return Ok(None),
            [Copy::Foreign, _] | [_, Copy::Foreign] => return Err(OpenError::Foreign),
        };
        let unknown_bits = best.incompat & !INCOMPAT_KNOWN;
        if unknown_bits != 0 {
            return Err(OpenError::NewerFormat { unknown_bits });
        }
        if actual_bytes < best.device_bytes {
            return Err(OpenError::TooSmall { actual_bytes, needed_bytes: best.device_bytes });
        }
        Ok(Some(best))
    }

    /// Refuses to write a disk that has features which this program does not support and would break.
    pub(crate) fn check_writable(&self) -> Result<(), OpenError> {
        match self.ro_compat & !RO_COMPAT_KNOWN {
            0 => Ok(()),
            unknown_bits => Err(OpenError::NewerFormat { unknown_bits }),
        }
    }

    /// Whether each of the two copies is whole; also used by the offline checker.
    pub(crate) fn whole_copies(device: &dyn Device) -> [bool; 2] {
        [0, 1].map(|copy| matches!(Self::read_copy(device, copy), Copy::Valid(_)))
    }

    /// Writes both copies; the first is durable before the second is written.
    pub(crate) fn write(&self, device: &dyn Device) -> io::Result<()> {
        let block = AlignedBuffer::padded(&self.encode());
        // The copy that was written last before may be torn. It is written first, while the other one is whole.
        let first = match Self::whole_copies(device) {
            [true, false] => 1,
            [false, true] => 0,
            _ => (self.generation % 2) as usize,
        };
        for copy in [COPIES[first], COPIES[1 - first]] {
            device.write_at(copy, &block)?;
            device.flush()?;
        }
        Ok(())
    }

    pub(crate) fn segments(&self) -> u64 {
        self.wal.bytes() / self.wal_segment_bytes
    }

    fn read_copy(device: &dyn Device, copy: usize) -> Copy {
        let mut block = AlignedBuffer::zeroed(BLOCK_BYTES);
        match device.read_at(COPIES[copy], &mut block) {
            Ok(()) => Self::decode(&block),
            Err(error) => Copy::Unreadable(error),
        }
    }

    fn encode(&self) -> [u8; BLOCK_BYTES] {
        let mut block = [0; BLOCK_BYTES];
        put(&mut block, 0, MAGIC);
        put(&mut block, VERSION_AT, self.version.to_le_bytes());
        put(&mut block, INCOMPAT_AT, self.incompat.to_le_bytes());
        put(&mut block, RO_COMPAT_AT, self.ro_compat.to_le_bytes());
        put(&mut block, CLUSTER_AT, self.cluster.to_bytes());
        put(&mut block, NODE_AT, self.node.to_bytes());
        put(&mut block, DISK_AT, self.disk.to_bytes());
        put(&mut block, LANES_AT, self.lanes.to_le_bytes());
        put(&mut block, CLEAN_AT, u32::from(self.clean).to_le_bytes());
        put(&mut block, BOOT_EPOCH_AT, self.boot_epoch.to_le_bytes());
        put(&mut block, GENERATION_AT, self.generation.to_le_bytes());
        put(&mut block, DEVICE_BYTES_AT, self.device_bytes.to_le_bytes());
        put(&mut block, WAL_START_AT, self.wal.start.to_le_bytes());
        put(&mut block, WAL_END_AT, self.wal.end.to_le_bytes());
        put(&mut block, SEGMENT_BYTES_AT, self.wal_segment_bytes.to_le_bytes());
        put(&mut block, CHUNKS_START_AT, self.chunks.start.to_le_bytes());
        put(&mut block, CHUNKS_END_AT, self.chunks.end.to_le_bytes());
        if self.incompat & INCOMPAT_PARTS != 0 {
            (block[PART_INDEX_AT], block[PART_COUNT_AT]) = (self.part.index, self.part.count);
        }
        let checksum = crc32c::crc32c(&block[CHECKED_FROM..]);
        put(&mut block, CHECKSUM_AT, checksum.to_le_bytes());
        block
    }

    fn decode(block: &[u8]) -> Copy {
        if block[..MAGIC.len()] != MAGIC {
            return if is_zero(block) { Copy::Empty } else { Copy::Foreign };
        }
        if crc32c::crc32c(&block[CHECKED_FROM..]) != u32_at(block, CHECKSUM_AT) {
            return Copy::Damaged;
        }
        Self::decode_fields(block).map_or(Copy::Damaged, Copy::Valid)
    }

    /// `None` if the fields contradict each other, whatever the checksum is.
    fn decode_fields(block: &[u8]) -> Option<Superblock> {
        let region = |start_at, end_at| {
            let (start, end) = (u64_at(block, start_at), u64_at(block, end_at));
            let aligned = start.is_multiple_of(BLOCK_BYTES as u64) && end.is_multiple_of(BLOCK_BYTES as u64);
            (start <= end && aligned).then_some(Region { start, end })
        };
        let found = Superblock {
            version: u32_at(block, VERSION_AT),
            incompat: u64_at(block, INCOMPAT_AT),
            ro_compat: u64_at(block, RO_COMPAT_AT),
            cluster: ClusterId::from_bytes(take(block, CLUSTER_AT))?,
            node: NodeId::from_bytes(take(block, NODE_AT))?,
            disk: DiskId::from_bytes(take(block, DISK_AT))?,
            lanes: u32_at(block, LANES_AT),
            clean: u32_at(block, CLEAN_AT) != 0,
            boot_epoch: u64_at(block, BOOT_EPOCH_AT),
            generation: u64_at(block, GENERATION_AT),
            device_bytes: u64_at(block, DEVICE_BYTES_AT),
            wal: region(WAL_START_AT, WAL_END_AT)?,
            wal_segment_bytes: u64_at(block, SEGMENT_BYTES_AT),
            chunks: region(CHUNKS_START_AT, CHUNKS_END_AT)?,
            part: match u64_at(block, INCOMPAT_AT) & INCOMPAT_PARTS {
                0 => Part::WHOLE,
                _ => Part { index: block[PART_INDEX_AT], count: block[PART_COUNT_AT] },
            },
        };
        // A newer format may have another layout; its feature bits cause the refusal, not this check.
        if found.incompat & !INCOMPAT_KNOWN != 0 {
            return Some(found);
        }
        let segment = found.wal_segment_bytes;
        let plausible = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment)
            && segment.is_multiple_of(BLOCK_BYTES as u64)
            && found.wal.bytes().is_multiple_of(segment)
            && (SEGMENTS_MIN..=SEGMENTS_MAX).contains(&found.segments())
            && found.wal.start >= HEAD_BYTES
            && found.chunks.start >= found.wal.end
            && found.chunks.end <= found.device_bytes
            && found.boot_epoch.max(found.generation) <= COUNT_MAX
            && found.lanes == 1
            && found.part.index < found.part.count
            && found.part.count <= PARTS_MAX
            && (found.part == Part::WHOLE || found.device_bytes.is_multiple_of(BLOCK_BYTES as u64));
        plausible.then_some(found)
    }
}

#[cfg(test)]
mod tests;
