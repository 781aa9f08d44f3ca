//! [`Extents`]: where on the volume each part of redb's file lies. Pure.
//!
//! redb doubles its file long before it needs the space, and then writes near both ends of the new half. So an extent of the
//! file gets its place when it is first written, and the volume has to be only as large as what redb uses.
//!
//! The table lies at place 0. It has four bytes for each extent of the file, little-endian: its place, or zero for none.
//! What it says about extents beyond the length of the file means nothing.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use holdfast_service_journal::BLOCK_BYTES;

pub(crate) const EXTENT_BYTES: u64 = 4 << 20;
const ENTRY_BYTES: u64 = 4;
/// 4 TiB.
pub(crate) const FILE_BYTES_MAX: u64 = EXTENT_BYTES / ENTRY_BYTES * EXTENT_BYTES;

#[derive(Default)]
pub(crate) struct Extents {
    places: Vec<u32>,
}

impl Extents {
    /// `table`: at least the blocks of [`table_blocks`] for the whole file.
    pub fn decode(table: &[u8], file_bytes: u64) -> Extents {
        let entries = table.as_chunks().0.iter().take(file_bytes.div_ceil(EXTENT_BYTES) as usize);
        Extents { places: entries.copied().map(u32::from_le_bytes).collect() }
    }

    /// These blocks of the table.
    pub fn encode(&self, blocks: Range<u64>) -> Bytes {
        let entries = blocks.start / ENTRY_BYTES..blocks.end / ENTRY_BYTES;
        entries.flat_map(|extent| self.places.get(extent as usize).copied().unwrap_or(0).to_le_bytes()).collect()
    }

    /// The offset of a byte of the file from the start of the table. `None`: its extent was never written.
    pub fn locate(&self, offset: u64) -> Option<u64> {
        let place = self.places.get((offset / EXTENT_BYTES) as usize).filter(|place| **place > 0)?;
        Some(u64::from(*place) * EXTENT_BYTES + offset % EXTENT_BYTES)
    }

    /// The bytes of the first place that no extent has.
    pub fn first_free(&self) -> Range<u64> {
        let taken: BTreeSet<u32> = self.places.iter().copied().collect();
        let start = u64::from((1..u32::MAX).find(|place| !taken.contains(place)).unwrap_or(u32::MAX)) * EXTENT_BYTES;
        start..start + EXTENT_BYTES
    }

    /// Gives the extent with this offset of the file a place of [`Extents::first_free`].
    pub fn assign(&mut self, offset: u64, place: &Range<u64>) {
        let extent = (offset / EXTENT_BYTES) as usize;
        self.places.resize(self.places.len().max(extent + 1), 0);
        self.places[extent] = (place.start / EXTENT_BYTES) as u32;
    }

    pub fn truncate(&mut self, file_bytes: u64) {
        self.places.truncate(file_bytes.div_ceil(EXTENT_BYTES) as usize);
    }
}

/// The blocks of the table that describe this part of the file.
pub(crate) fn table_blocks(part: Range<u64>) -> Range<u64> {
    let (start, end) = (part.start / EXTENT_BYTES * ENTRY_BYTES, part.end.div_ceil(EXTENT_BYTES) * ENTRY_BYTES);
    start / BLOCK_BYTES * BLOCK_BYTES..end.next_multiple_of(BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_take_the_first_free_places_and_give_them_up_with_the_end_of_the_file() {
        let (mut extents, far) = (Extents::default(), 2000 * EXTENT_BYTES);
        for offset in [0, far, EXTENT_BYTES] {
            extents.assign(offset, &extents.first_free());
        }
        let table = extents.encode(table_blocks(0..far + 1));
        assert_eq!((table.len(), &table[..12]), (8192, &[1, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0][..]));
        let whole = Extents::decode(&table, far + 1);
        assert_eq!([whole.locate(far + 7), whole.locate(far - 1)], [Some(2 * EXTENT_BYTES + 7), None]);
        let shorter = Extents::decode(&table, far);
        assert_eq!((shorter.locate(far), shorter.first_free().start), (None, 2 * EXTENT_BYTES));
    }
}
