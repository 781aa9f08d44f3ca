//! [`Header`]: the first block of the volume. It has one copy, since a write to a volume is atomic.
//!
//! | Offset | Bytes | Field; numbers are little-endian |
//! |--:|--:|---|
//! | 0 | 8 | `HFINDEX` and a zero byte |
//! | 8 | 4 | format: 2 if the root of the tree follows this block, otherwise 1 |
//! | 12 | 4 | openings that were begun and not finished, in a row |
//! | 16 | 8 | kind of the service, which also names the format of its rows |
//! | 24 | 8 | salt of the checksums of the journal |
//! | 32 | 8 | length of the ring, which begins at 1 MiB |
//! | 40 | 8 | length of the file of redb, the tree of format 1; zero: there is none |
//! | 48 | 8 | XXH3 of the bytes before |

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use twox_hash::XxHash3_64;

pub const BLOCK_BYTES: u64 = 4096;
pub const RING_OFFSET: u64 = 1 << 20;
const MAGIC: [u8; 8] = *b"HFINDEX\0";
const FORMAT_WITHOUT_ROOT: u32 = 1;
const FORMAT: u32 = 2;
const CHECKED_BYTES: usize = 48;
/// A replay may have to keep this much in memory.
const RING_BYTES_MAX: u64 = 256 << 20;
/// The longest request to a volume.
const EXTENT_BYTES_MAX: u64 = 1 << 20;

pub type Kind = [u8; 8];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub unfinished_openings: u32,
    pub kind: Kind,
    /// Unknown to users, so that no value of theirs can pass for a record.
    pub salt: u64,
    pub ring_bytes: u64,
    pub redb_bytes: u64,
    pub has_root: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error(
        "the volume has other data, such as a file system; use an empty one, or a snapshot of the same kind of service"
    )]
    Foreign,
    #[error("the volume has the format {0} of a later version; update the servers")]
    Later(u32),
    #[error("the first block of the volume is damaged; restore a snapshot or a backup")]
    Damaged,
}

impl Header {
    /// `None`: the volume is new.
    pub fn decode(block: &[u8], kind: Kind) -> Result<Option<Header>, HeaderError> {
        assert_eq!(block.len() as u64, BLOCK_BYTES);
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let mut fields = block.strip_prefix(&MAGIC).ok_or(HeaderError::Foreign)?;
        let format = fields.get_u32_le();
        if format > FORMAT {
            return Err(HeaderError::Later(format));
        }
        let header = Header {
            unfinished_openings: fields.get_u32_le(),
            kind: fields.get_u64_le().to_le_bytes(),
            salt: fields.get_u64_le(),
            ring_bytes: fields.get_u64_le(),
            redb_bytes: fields.get_u64_le(),
            has_root: format == FORMAT,
        };
        let has_ring = (BLOCK_BYTES..=RING_BYTES_MAX).contains(&header.ring_bytes)
            && header.ring_bytes.is_multiple_of(BLOCK_BYTES);
        if fields.get_u64_le() != XxHash3_64::oneshot(&block[..CHECKED_BYTES]) || !has_ring {
            return Err(HeaderError::Damaged);
        }
        if header.kind == kind { Ok(Some(header)) } else { Err(HeaderError::Foreign) }
    }

    pub fn encode(&self) -> Bytes {
        let mut block = MAGIC.to_vec();
        block.put_u32_le(if self.has_root { FORMAT } else { FORMAT_WITHOUT_ROOT });
        block.put_u32_le(self.unfinished_openings);
        block.put_slice(&self.kind);
        [self.salt, self.ring_bytes, self.redb_bytes].into_iter().for_each(|field| block.put_u64_le(field));
        block.put_u64_le(XxHash3_64::oneshot(&block));
        block.resize(BLOCK_BYTES as usize, 0);
        block.into()
    }

    pub fn tree_offset(&self) -> u64 {
        RING_OFFSET + self.ring_bytes
    }

    /// Where a part of the endless journal lies on the volume, as offsets and lengths of requests.
    pub fn extents(&self, mut part: Range<u64>) -> Vec<(u64, u32)> {
        let mut extents = Vec::new();
        while !part.is_empty() {
            let in_ring = part.start % self.ring_bytes;
            let length = (part.end - part.start).min(self.ring_bytes - in_ring).min(EXTENT_BYTES_MAX);
            extents.push((RING_OFFSET + in_ring, length as u32));
            part.start += length;
        }
        extents
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: Header = Header {
        unfinished_openings: 2,
        kind: *b"testing1",
        salt: 7,
        ring_bytes: 2 << 20,
        redb_bytes: 9,
        has_root: false,
    };

    #[test]
    fn only_an_intact_header_of_this_kind_and_format_is_accepted() {
        let changed = |at: usize, byte| {
            let mut block = HEADER.encode().to_vec();
            block[at] = byte;
            Header::decode(&block, HEADER.kind)
        };
        assert_eq!(Header::decode(&HEADER.encode(), HEADER.kind), Ok(Some(HEADER)));
        assert_eq!(Header::decode(&[0; 4096], HEADER.kind), Ok(None));
        assert_eq!(Header::decode(&HEADER.encode(), *b"another1"), Err(HeaderError::Foreign));
        assert_eq!(changed(0, 0), Err(HeaderError::Foreign));
        assert_eq!(changed(8, 3), Err(HeaderError::Later(3)));
        assert_eq!(changed(24, 8), Err(HeaderError::Damaged));
    }

    #[test]
    fn a_part_of_the_journal_is_split_at_the_end_of_the_ring_and_at_the_longest_request() {
        let extents = HEADER.extents((4 << 20) - 4096..(5 << 20) + 8192);
        assert_eq!(extents, [((3 << 20) - 4096, 4096), (1 << 20, 1 << 20), (2 << 20, 8192)]);
    }
}
