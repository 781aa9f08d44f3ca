//! Chooses the number of shards for an empty device. A device keeps the number that it was formatted with.

use std::num::NonZeroU8;

use holdfast_types::id::NODE_DISKS_MAX;

use crate::config::DISK_BYTES_MIN;

/// What decides the number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sharding {
    /// From the configuration; `None`: one, because a replica has to fit into the part of one shard.
    pub(crate) requested: Option<NonZeroU8>,
    /// The empty devices of the storage node.
    pub(crate) empty_devices: usize,
    /// The shards of its other devices.
    pub(crate) shards: usize,
}

impl Sharding {
    /// At least 1.
    pub(crate) fn count(self, device_bytes: u64) -> u8 {
        let free = usize::from(NODE_DISKS_MAX).saturating_sub(self.shards) / self.empty_devices;
        let requested = u64::from(self.requested.map_or(1, NonZeroU8::get));
        requested.min(device_bytes / DISK_BYTES_MIN).min(free as u64).max(1) as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIB: u64 = 1 << 40;

    fn node(requested: u8, empty_devices: usize) -> Sharding {
        Sharding { requested: NonZeroU8::new(requested), empty_devices, shards: 0 }
    }

    #[test]
    fn by_default_a_large_device_takes_a_volume_of_nearly_its_size() {
        assert_eq!(node(0, 1).count(30 * TIB), 1);
    }

    #[test]
    fn a_requested_number_is_limited_by_size_and_by_the_disks_of_a_node() {
        assert_eq!(node(8, 1).count(TIB), 8);
        assert_eq!(node(8, 1).count(3 * DISK_BYTES_MIN + 4096), 3);
        assert_eq!(node(8, 5).count(TIB), 6);
        assert_eq!(Sharding { shards: 32, ..node(8, 1) }.count(TIB), 1);
    }
}
