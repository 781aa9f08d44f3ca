//! The volumes of a table store. Each is a part with a quota, and the size of the store is the sum of those.

use std::ops::RangeInclusive;

use crate::{keyspace_quota_bytes, keyspace_volume_bytes};

pub const PARTS_MAX: usize = 32;
pub const PART_QUOTA_BYTES: RangeInclusive<u64> = 64 << 20..=256 << 30;
pub const STORE_BYTES: RangeInclusive<u64> = *PART_QUOTA_BYTES.start()..=PARTS_MAX as u64 * *PART_QUOTA_BYTES.end();

/// By default a store gets a part for each server, as long as each has this quota.
const DEFAULT_PART_BYTES_MIN: u64 = 256 << 20;

/// How many parts a store is to have at least. It gets more if its size needs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parts {
    Given(usize),
    /// The default in a pool with this many servers. It adds parts only while the store grows.
    ForServers(usize),
}

/// The sizes that the volumes of a store need, by their parts. `present`: those that it has. None shrinks or goes away.
///
/// Items spread evenly, so each part gets an equal share of the size, also beside a part that has more. A store that has its
/// size and its parts stays as it is. Values beyond the limits count as those limits.
pub fn volume_sizes(store_bytes: u64, parts: Parts, present: &[u64]) -> Vec<u64> {
    let store_bytes = store_bytes.clamp(*STORE_BYTES.start(), *STORE_BYTES.end());
    let has_size = size_of_store(present) >= store_bytes;
    let desired_count = match parts {
        Parts::Given(count) => count,
        Parts::ForServers(_) if has_size => present.len(),
        Parts::ForServers(servers) => servers.min((store_bytes / DEFAULT_PART_BYTES_MIN) as usize),
    };
    let needed_count = store_bytes.div_ceil(*PART_QUOTA_BYTES.end()) as usize;
    let count = desired_count.clamp(needed_count, PARTS_MAX).max(present.len());
    if has_size && count == present.len() {
        return present.to_vec();
    }
    let volume_bytes = part_volume_bytes(store_bytes.div_ceil(count as u64).max(*PART_QUOTA_BYTES.start()));
    (0..count).map(|part| volume_bytes.max(present.get(part).copied().unwrap_or(0))).collect()
}

/// What the rows can take in volumes of these sizes.
pub fn size_of_store(volumes: &[u64]) -> u64 {
    volumes.iter().copied().map(part_quota_bytes).sum()
}

pub fn part_volume_bytes(quota_bytes: u64) -> u64 {
    keyspace_volume_bytes(quota_bytes)
}

pub fn part_quota_bytes(volume_bytes: u64) -> u64 {
    keyspace_quota_bytes(volume_bytes).min(*PART_QUOTA_BYTES.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sizes and quotas are in mebibytes. A second plan has to change nothing.
    fn quotas(size: u64, parts: Parts, present: &[u64]) -> Vec<u64> {
        let present: Vec<_> = present.iter().map(|quota| part_volume_bytes(quota << 20)).collect();
        let sizes = volume_sizes(size << 20, parts, &present);
        assert!(size_of_store(&sizes) >= size << 20);
        assert_eq!(volume_sizes(size_of_store(&sizes), parts, &sizes), sizes);
        sizes.into_iter().map(|bytes| part_quota_bytes(bytes) >> 20).collect()
    }

    #[test]
    fn a_new_store_has_a_part_for_each_server_within_the_limits_of_a_part() {
        assert_eq!(quotas(1024, Parts::ForServers(3), &[]), [341; 3]);
        assert_eq!(quotas(600, Parts::ForServers(3), &[]), [300; 2]);
        assert_eq!(quotas(64, Parts::ForServers(0), &[]), [64]);
        assert_eq!(quotas(64, Parts::Given(99), &[]), [64; PARTS_MAX]);
        assert_eq!(quotas(1 << 20, Parts::Given(1), &[]), [256 << 10; 4]);
    }

    #[test]
    fn parts_only_rise_and_none_shrinks() {
        assert_eq!(quotas(900, Parts::Given(3), &[900]), [900, 300, 300]);
        assert_eq!(quotas(1800, Parts::Given(1), &[900, 300, 300]), [900, 600, 600]);
        assert_eq!(quotas(900, Parts::ForServers(3), &[900]), [900]);
        assert_eq!(quotas(900, Parts::ForServers(3), &[300]), [300; 3]);
    }
}
