//! The volumes of an S3 store. Part 0 has its index. The others are data volumes, whose space is given out in segments.

use std::ops::RangeInclusive;

/// Clients sign for it. With `us-east-1`, boto3 would presign in a version that is not supported.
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
/// The names of its volumes, claims and Services are longer.
pub const STORE_NAME_BYTES_MAX: usize = 40;

/// A store gets a data volume for each storage node, up to this number, as long as each has this size.
const SPREAD_VOLUMES_MAX: u64 = 16;
const SPREAD_VOLUME_BYTES_MIN: u64 = 256 << 20;
/// The ring of the journal, and room for a checkpoint beside its predecessor.
const INDEX_FIXED_BYTES: u64 = 128 << 20;
/// Pages of a tree may be half empty, and a long row takes the next power of two.
const INDEX_BYTES_PER_BYTE: u64 = 4;
/// The rows may take a sixteenth of the store, which is enough for objects of 4 KiB.
const INDEX_QUOTA_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 30;

/// The sizes that the volumes of a store need, by their parts. `present`: those that they have. None shrinks.
pub fn volume_sizes(store_bytes: u64, storage_nodes: usize, present: &[u64]) -> Vec<u64> {
    let store_bytes = store_bytes.min(*STORE_BYTES.end());
    let segments = store_bytes.div_ceil(SEGMENT_BYTES) + RESERVED_SEGMENTS;
    let quota =
        (store_bytes / 16).next_multiple_of(1 << 20).clamp(*INDEX_QUOTA_BYTES.start(), *INDEX_QUOTA_BYTES.end());
    let mut sizes = if present.is_empty() { vec![0] } else { present.to_vec() };
    sizes[0] = sizes[0].max(INDEX_FIXED_BYTES + INDEX_BYTES_PER_BYTE * quota);
    if size_of_store(&sizes[1..]) < store_bytes {
        let spread = (storage_nodes as u64).min(SPREAD_VOLUMES_MAX).min(store_bytes / SPREAD_VOLUME_BYTES_MIN);
        let volumes = spread.max(segments.div_ceil(SEGMENTS_MAX)).max(sizes.len() as u64 - 1);
        sizes.resize(1 + volumes as usize, 0);
        let each = DATA_HEAD_BYTES + segments.div_ceil(volumes) * SEGMENT_BYTES;
        sizes[1..].iter_mut().for_each(|size| *size = each.max(*size));
    }
    sizes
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_of_any_size_fits_its_volumes_and_growth_shrinks_none() {
        let mut present = Vec::new();
        for (size, nodes, volumes) in
            [(64 << 20, 3, 1), (1 << 30, 3, 3), (1 << 30, 9, 3), (2 << 30, 5, 5), (250 << 40, 3, 63)]
        {
            let sizes = volume_sizes(size, nodes, &present);
            assert_eq!(sizes.len() - 1, volumes, "{size}");
            assert!((size..size + size / 10).contains(&size_of_store(&sizes[1..])), "{sizes:?}");
            assert!(sizes.iter().zip(&present).all(|(size, former)| size >= former));
            assert_eq!(volume_sizes(size, nodes, &sizes), sizes);
            present = sizes;
        }
        assert_eq!(index_quota_bytes(volume_sizes(1 << 30, 3, &[])[0]), 64 << 20);
    }
}
