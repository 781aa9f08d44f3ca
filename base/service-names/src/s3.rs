//! The volumes of an S3 store. Part 0 has its index. The others are data volumes, whose space is given out in segments.

use std::ops::RangeInclusive;

/// Clients sign for it. Any other one is accepted too.
pub const REGION: &str = "holdfast";
pub const SEGMENT_BYTES: u64 = 4 << 20;
/// The header of a data volume, and its table of generations.
pub const DATA_HEAD_BYTES: u64 = 2 * SEGMENT_BYTES;
/// What that table has room for: 4 TiB.
pub const SEGMENTS_MAX: u64 = 1 << 20;
/// A group snapshot has 64 volumes.
pub const DATA_VOLUMES_MAX: usize = 63;
/// Only compaction gets the last free segments, so that a full store can free more.
pub const RESERVED_SEGMENTS: u64 = 4;
pub const STORE_BYTES: RangeInclusive<u64> = 64 << 20..=250 << 40;
pub const INDEX_QUOTA_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 30;
/// The names of its volumes, claims and Services are longer.
pub const STORE_NAME_BYTES_MAX: usize = 40;

/// The ring of the journal, and room for a checkpoint beside its predecessor.
const INDEX_FIXED_BYTES: u64 = 128 << 20;
/// Pages of a tree may be half empty, and a long row takes the next power of two.
const INDEX_BYTES_PER_BYTE: u64 = 4;
/// The rows grow to a sixteenth of the store, which is enough for objects of 4 KiB.
const INDEX_DIVISOR: u64 = 16;
/// Beyond this size they begin with enough for objects of 64 KiB.
const FIRST_INDEX_BYTES: u64 = 32 << 20;
const FIRST_INDEX_DIVISOR: u64 = 256;

/// What the rows of a store should be allowed to take, if they have this many bytes: at least twice as many.
pub fn desired_index_quota(store_bytes: u64, index_bytes: u64) -> u64 {
    let doubled = (2 * index_bytes.min(*INDEX_QUOTA_BYTES.end())).next_power_of_two();
    let quota = doubled.max(FIRST_INDEX_BYTES).max(store_bytes / FIRST_INDEX_DIVISOR).min(store_bytes / INDEX_DIVISOR);
    quota.clamp(*INDEX_QUOTA_BYTES.start(), *INDEX_QUOTA_BYTES.end())
}

/// The inverse of [`index_quota_bytes`].
pub fn index_volume_bytes(quota_bytes: u64) -> u64 {
    INDEX_FIXED_BYTES + INDEX_BYTES_PER_BYTE * quota_bytes.next_multiple_of(1 << 20)
}

/// What objects can take in data volumes of these sizes.
pub fn size_of_store(data_volumes: &[u64]) -> u64 {
    data_volumes.iter().copied().map(segments_of).sum::<u64>().saturating_sub(RESERVED_SEGMENTS) * SEGMENT_BYTES
}

pub fn segments_of(data_volume_bytes: u64) -> u64 {
    SEGMENTS_MAX.min(data_volume_bytes.saturating_sub(DATA_HEAD_BYTES) / SEGMENT_BYTES)
}

/// The limit of the rows in an index volume of this size.
pub fn index_quota_bytes(index_volume_bytes: u64) -> u64 {
    index_volume_bytes.saturating_sub(INDEX_FIXED_BYTES) / INDEX_BYTES_PER_BYTE
}
