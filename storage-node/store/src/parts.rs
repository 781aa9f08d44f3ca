//! [`Layout`]: how a device is divided into parts, each of which is a store of its own.
//!
//! The superblock of the first part states the layout: the number of parts, and its own size, which all parts but the last
//! have. The last one ends with the device, and grows with it. A device whose first part is blank is empty, whatever the
//! other parts contain.

use crate::device::{Device, Region};
use crate::group::{FormatError, OpenError};
use crate::ops::AlignedBuffer;
use crate::superblock::{HEAD_BYTES, PARTS_MAX, Part, Superblock};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    count: u8,
    part_bytes: u64,
    device_bytes: u64,
}

impl Layout {
    /// Parts of equal size, which begin at multiples of 1 MiB.
    ///
    /// # Panics
    /// Unless `count` is 1 to [`PARTS_MAX`].
    pub fn even(device_bytes: u64, count: u8) -> Layout {
        assert!((1..=PARTS_MAX).contains(&count), "the caller has checked the number of parts");
        Layout { count, part_bytes: device_bytes / u64::from(count) / HEAD_BYTES * HEAD_BYTES, device_bytes }
    }

    /// `None` if the device is empty. Writes nothing.
    pub fn read(device: &dyn Device) -> Result<Option<Layout>, OpenError> {
        let Some(first) = Superblock::read(device)? else { return Ok(None) };
        // A copy of a later part, as `dd` makes it, says nothing about this device.
        if first.part.index != 0 {
            return Err(OpenError::Foreign);
        }
        let layout = Layout { count: first.part.count, part_bytes: first.device_bytes, device_bytes: device.len()? };
        Ok(Some(if layout.count == 1 { Layout::even(layout.device_bytes, 1) } else { layout }))
    }

    pub fn count(self) -> u8 {
        self.count
    }

    /// The parts in their order. Those that a device has lost by shrinking are shorter, or have no bytes.
    pub fn parts(self) -> impl Iterator<Item = (Part, Region)> {
        let start = move |index: u8| self.part_bytes.saturating_mul(index.into()).min(self.device_bytes);
        (0..self.count).map(move |index| {
            let part = Part { index, count: self.count };
            (part, Region::new(start(index), if part.is_last() { self.device_bytes } else { start(index + 1) }))
        })
    }

    /// Makes all parts of an empty device blank, durably. The first part is formatted after this, and the others after
    /// the first: what a former use has left in them is then never taken for a store of the new one.
    pub fn clear(self, device: &dyn Device) -> Result<(), FormatError> {
        Superblock::check_blank(device)?;
        let zeroes = AlignedBuffer::zeroed(HEAD_BYTES as usize);
        for (_, region) in self.parts().skip(1) {
            device.write_at(region.start, &zeroes)?;
        }
        Ok(device.flush()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn parts_cover_the_device_without_a_gap() {
        for (count, bytes) in (1..=PARTS_MAX).flat_map(|count| [1024 * MIB, 1000 * MIB + 4096].map(|it| (count, it))) {
            let mut end = 0;
            for (_, region) in Layout::even(bytes, count).parts() {
                assert!(region.start == end && region.bytes() + MIB > bytes / u64::from(count), "{count}: {region:?}");
                end = region.end;
            }
            assert_eq!(end, bytes);
        }
    }

    #[test]
    fn only_the_last_parts_change_with_the_size_of_the_device() {
        let sizes = |device_bytes| {
            let layout = Layout { device_bytes, ..Layout::even(30 * MIB, 3) };
            layout.parts().map(|(_, region)| region.bytes() / MIB).collect::<Vec<u64>>()
        };
        assert_eq!((sizes(45 * MIB), sizes(15 * MIB)), (vec![10, 10, 25], vec![10, 5, 0]));
    }
}
