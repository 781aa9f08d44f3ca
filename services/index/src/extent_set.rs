//! [`ExtentSet`]: a part of a volume. Pure.

use std::collections::BTreeMap;

use crate::format::Extent;

#[derive(Default)]
pub(crate) struct ExtentSet {
    /// The end of each extent by its offset. No two touch each other.
    ends: BTreeMap<u64, u64>,
    bytes: u64,
}

impl ExtentSet {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn extents(&self) -> impl Iterator<Item = Extent> {
        self.ends.iter().map(|(offset, end)| Extent { offset: *offset, length: end - offset })
    }

    pub fn insert(&mut self, extent: Extent) {
        let mut start = extent.offset;
        let mut end = extent.end();
        while let Some((&other, &other_end)) = self.ends.range(..=end).next_back().filter(|(_, end)| **end >= start) {
            self.ends.remove(&other);
            self.bytes -= other_end - other;
            start = start.min(other);
            end = end.max(other_end);
        }
        self.bytes += end - start;
        self.ends.extend((start < end).then_some((start, end)));
    }

    /// Returns whether the set had all of the extent. Otherwise it stays as it is.
    pub fn remove(&mut self, extent: Extent) -> bool {
        let around = self.ends.range(..=extent.offset).next_back().filter(|(_, end)| **end >= extent.end());
        let Some((&start, &end)) = around else { return false };
        self.ends.remove(&start);
        self.ends.extend([(start, extent.offset), (extent.end(), end)].into_iter().filter(|(start, end)| start < end));
        self.bytes -= extent.length;
        true
    }

    /// Removes the lowest bytes, in as many extents as that takes. So no free space is ever too scattered to be used.
    pub fn take(&mut self, mut bytes: u64) -> Option<Vec<Extent>> {
        if bytes > self.bytes {
            return None;
        }
        let mut extents = Vec::new();
        while bytes > 0 {
            let first = self.extents().next().expect("the set has enough bytes");
            let extent = Extent { length: first.length.min(bytes), ..first };
            self.remove(extent);
            bytes -= extent.length;
            extents.push(extent);
        }
        Some(extents)
    }
}

impl FromIterator<Extent> for ExtentSet {
    fn from_iter<I: IntoIterator<Item = Extent>>(extents: I) -> ExtentSet {
        let mut set = ExtentSet::default();
        extents.into_iter().for_each(|extent| set.insert(extent));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(offset: u64, length: u64) -> Extent {
        Extent { offset, length }
    }

    #[test]
    fn neighbours_are_joined_and_scattered_bytes_are_taken_together() {
        let mut set = ExtentSet::from_iter([extent(8, 2), extent(0, 2), extent(3, 2), extent(1, 2), extent(6, 0)]);
        assert!(set.extents().eq([extent(0, 5), extent(8, 2)]));
        assert!(!set.remove(extent(4, 2)) && set.remove(extent(1, 2)));
        assert_eq!(set.take(6), None);
        assert_eq!(set.take(4), Some(vec![extent(0, 1), extent(3, 2), extent(8, 1)]));
        assert_eq!(set.bytes(), 1);
    }
}
