//! Chooses the number of shards for an empty device. A device keeps the number that it was formatted with.

use std::num::NonZeroU8;

use holdfast_types::id::NODE_DISKS_MAX;

use crate::config::DISK_BYTES_MIN;

/// The default gives each shard this much: a volume has to fit into one, and few are larger.
const DEFAULT_PART_BYTES_MIN: u64 = 2 << 40;
/// The default leaves the other cores to the kernel's work for the shards, and to the users of the volumes.
const DEFAULT_CORES_PER_SHARD: usize = 4;
/// More shards than these wait for the one thread that has the sockets.
const DEFAULT_MAX: u64 = 4;

/// What decides the number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sharding {
    /// From the configuration; `None`: by cores and size.
    pub(crate) requested: Option<NonZeroU8>,
    pub(crate) cores: usize,
    /// All devices of the storage node, and those among them that are empty.
    pub(crate) devices: usize,
    pub(crate) empty_devices: usize,
    /// The shards of the other devices.
    pub(crate) shards: usize,
}

impl Sharding {
    /// At least 1.
    pub(crate) fn count(self, device_bytes: u64) -> u8 {
        let by_cores = (self.cores / DEFAULT_CORES_PER_SHARD / self.devices) as u64;
        let default = by_cores.min(device_bytes / DEFAULT_PART_BYTES_MIN).min(DEFAULT_MAX);
        // The default leaves half of the numbers to devices that are added later.
        let numbers = usize::from(if self.requested.is_some() { NODE_DISKS_MAX } else { NODE_DISKS_MAX / 2 });
        let free = numbers.saturating_sub(self.shards) / self.empty_devices;
        let requested = self.requested.map_or(default, |requested| requested.get().into());
        requested.min(device_bytes / DISK_BYTES_MIN).min(free as u64).max(1) as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIB: u64 = 1 << 40;

    fn node(requested: u8, cores: usize, devices: usize) -> Sharding {
        Sharding { requested: NonZeroU8::new(requested), cores, devices, empty_devices: devices, shards: 0 }
    }

    #[test]
    fn the_default_needs_cores_and_space() {
        for (cores, devices, bytes, expected) in
            [(2, 1, 16 * TIB, 1), (32, 1, 3 * TIB, 1), (32, 1, 7 * TIB, 3), (64, 1, 30 * TIB, 4), (32, 4, 16 * TIB, 2)]
        {
            assert_eq!(node(0, cores, devices).count(bytes), expected, "{cores} cores, {devices} times {bytes}");
        }
        assert_eq!(node(0, 256, 8).count(16 * TIB), 2);
    }

    #[test]
    fn a_requested_number_is_limited_by_size_and_by_the_disks_of_a_node() {
        assert_eq!(node(8, 2, 1).count(TIB), 8);
        assert_eq!(node(8, 2, 1).count(3 * DISK_BYTES_MIN + 4096), 3);
        assert_eq!(node(8, 2, 5).count(TIB), 6);
        assert_eq!(Sharding { shards: 32, ..node(8, 2, 1) }.count(TIB), 1);
    }
}
