//! [`Space`]: how full one disk is, and what that costs.

use crate::catalogue::{Catalogue, Disk, Placed};
use crate::load::{DiskLoad, excess_bytes};
use crate::spec::OVERCOMMIT_PERCENT_MIN;

/// Replicas leave a disk that is fuller than this.
pub(crate) const PRESSURE_PERCENT: u64 = 85;
/// A move fills its target at most this far, so that nothing has to leave it soon.
pub(crate) const TARGET_PERCENT: u64 = 80;
/// The unit of a fill is a millionth of the capacity.
pub(crate) const FILL_PER_PERCENT: i64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    capacity_bytes: u64,
    usable_bytes: u64,
    promised_bytes_max: u64,
    overcommit_percent: u16,
    promised_bytes: u64,
    used_bytes: u64,
    /// What snapshots take beyond the sizes of their volumes. It counts only without overcommit.
    excess_bytes: u64,
}

/// What one replica adds to a disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weight {
    pub promised_bytes: u64,
    pub used_bytes: u64,
    pub excess_bytes: u64,
}

impl Space {
    /// Without a load, the catalogue's coarser figures are used.
    pub fn new(catalogue: &Catalogue, disk: &Disk, placed: Placed, load: Option<&DiskLoad>) -> Space {
        let capacity_bytes = disk.capacity_bytes.max(1);
        Space {
            capacity_bytes,
            usable_bytes: load.map_or(disk.capacity_bytes, |load| load.usable_bytes),
            promised_bytes_max: catalogue.promised_bytes_max(disk),
            overcommit_percent: catalogue.overcommit_percent(),
            promised_bytes: placed.bytes,
            used_bytes: load.map_or(capacity_bytes - disk.free_bytes, |load| load.taken_bytes.min(load.held_bytes)),
            excess_bytes: load.map_or(0, |load| load.excess_bytes),
        }
    }

    pub fn with(self, weight: Weight) -> Space {
        Space {
            promised_bytes: self.promised_bytes.saturating_add(weight.promised_bytes),
            used_bytes: self.used_bytes.saturating_add(weight.used_bytes),
            excess_bytes: self.excess_bytes.saturating_add(weight.excess_bytes),
            ..self
        }
    }

    pub fn without(self, weight: Weight) -> Space {
        Space {
            promised_bytes: self.promised_bytes.saturating_sub(weight.promised_bytes),
            used_bytes: self.used_bytes.saturating_sub(weight.used_bytes),
            excess_bytes: self.excess_bytes.saturating_sub(weight.excess_bytes),
            ..self
        }
    }

    /// The share of the disk that is promised or used, whichever is more.
    pub fn fill(self) -> i64 {
        (self.load_bytes() / self.capacity_bytes as f64 * (100 * FILL_PER_PERCENT) as f64) as i64
    }

    /// The capacity times the square of the fill. The sum over all disks is least if they are equally full.
    pub fn fill_cost(self) -> i64 {
        let load_bytes = self.load_bytes();
        (load_bytes * load_bytes / self.capacity_bytes as f64) as i64
    }

    /// The bytes that are used, or claimed by snapshots, above this share, and those promised above the limit.
    pub fn pressure(self, percent: u64) -> i64 {
        let mark = self.capacity_bytes / 100 * percent;
        let used = self.used_bytes.saturating_sub(mark);
        let claimed = self.claimed_bytes().saturating_sub(mark.max(self.promised_bytes));
        let promised = self.promised_bytes.saturating_sub(self.promised_bytes_max);
        i64::try_from(used.saturating_add(claimed).saturating_add(promised)).unwrap_or(i64::MAX)
    }

    /// Whether the copy of a replica can end, if this includes its weight.
    pub fn holds(self, weight: Weight) -> bool {
        let needs_spare = self.keeps_promises() && weight.excess_bytes > 0;
        let lacks_spare = needs_spare && self.claimed_bytes() > self.usable_bytes;
        weight.used_bytes == 0 || self.used_bytes <= self.usable_bytes && !lacks_spare
    }

    /// Whether more is promised than may be.
    pub fn is_overdrawn(self) -> bool {
        self.promised_bytes > self.promised_bytes_max
    }

    /// Whether a volume may grow by this much, if this includes the growth.
    pub fn allows_growth(self, growth_bytes: u64) -> bool {
        let free_bytes = self.capacity_bytes.saturating_sub(self.used_bytes);
        let lacks_spare = self.claimed_bytes() > self.promised_bytes.max(self.usable_bytes);
        !self.is_overdrawn()
            && growth_bytes <= (free_bytes / 100).saturating_mul(self.overcommit_percent.into())
            && !lacks_spare
    }

    /// What is left for the blocks of another replica.
    pub fn room_bytes(self) -> u64 {
        let claimed_bytes = if self.keeps_promises() { self.claimed_bytes() } else { 0 };
        self.usable_bytes.saturating_sub(self.used_bytes.max(claimed_bytes))
    }

    fn keeps_promises(self) -> bool {
        self.overcommit_percent == OVERCOMMIT_PERCENT_MIN
    }

    fn claimed_bytes(self) -> u64 {
        self.promised_bytes.saturating_add(if self.keeps_promises() { self.excess_bytes } else { 0 })
    }

    fn load_bytes(self) -> f64 {
        (self.claimed_bytes() as f64 * 100.0 / f64::from(self.overcommit_percent)).max(self.used_bytes as f64)
    }
}

impl Weight {
    pub fn new(size_bytes: u64, footprint_bytes: u64) -> Weight {
        let excess_bytes = excess_bytes(size_bytes, footprint_bytes);
        Weight { promised_bytes: size_bytes, used_bytes: footprint_bytes, excess_bytes }
    }

    pub fn of_promise(promised_bytes: u64) -> Weight {
        Weight { promised_bytes, ..Weight::default() }
    }
}
