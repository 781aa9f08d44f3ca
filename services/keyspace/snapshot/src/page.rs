//! The pages of bbolt's format 2, as its `internal/common` defines them. Numbers are little-endian.
//!
//! | Part | Fields, with their bytes |
//! |---|---|
//! | head of a page | number (8), kind (2), elements (2), further pages that it takes (4) |
//! | element of a branch | distance from the element to its key (4), length of the key (4), page (8) |
//! | element of a leaf | flags (4), distance to its key (4), length of the key (4), length of the value (4), which follows the key |
//! | value of a bucket | root page (8), a counter (8); if the root is zero, a leaf follows |
//! | pages 0 and 1 | magic (4), format (4), length of a page (4), flags (4), the bucket of buckets (16), page of the free list (8), number of pages (8), transaction (8), FNV-1a of these fields (8) |

pub(crate) const MAGIC: u32 = 0xED0C_DAED;
pub(crate) const FORMAT: u32 = 2;
/// Of the head of a page, of an element, and of the value of a bucket.
pub(crate) const PART_BYTES: usize = 16;
pub(crate) const META_CHECKED_BYTES: usize = 56;
pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREE_LIST: u16 = 0x10;
/// The flag of an element whose value is a bucket.
pub(crate) const BUCKET: u32 = 0x01;

pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
