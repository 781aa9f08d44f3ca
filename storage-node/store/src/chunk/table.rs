//! Reads the group table when a disk is opened, and collects what has to be written before space is allocated.
//!
//! Open treats every place as free that nothing it has read references. So whatever it could not read, and every
//! outdated copy, must not be found by the next open either:
//!
//! - A copy of a header that is older than the one in force, or unreadable, is replaced with the same contents.
//!   Otherwise it would be in force as soon as the other copy rots, and would reference places that have new owners by
//!   then, or contain a vote older than one that the log has released. This also completes an interrupted deletion, and
//!   undoes an interrupted creation.
//! - A page of a map that cannot be read is overwritten, because the places that it referenced cannot be distinguished
//!   from free ones.
//! - A damaged group gets headers that reference nothing.
//! - An entry of which neither copy can be read remains unreadable.
//!
//! The first writes touch no copy in force and share one flush. Copies in force are replaced only after it, so that an
//! entry has a valid copy at all times.

use std::collections::BTreeMap;
use std::io;

use holdfast_types::block::is_zero;

use crate::bugs;
use crate::chunk::header::{Copy, Header};
use crate::chunk::layout::{BlockNumber, Layout, read};
use crate::device::{BLOCK_BYTES, Device};
use crate::group::OpenError;
use crate::ops::AlignedBuffer;

/// Bytes per read while the table is scanned.
const CHUNK_BYTES: u64 = 1 << 20;
/// Disks lose single sectors. If more objects than this cannot be read in one start, the connection to the disk is
/// probably broken, and nothing may be discarded for that.
const UNREADABLE_MAX: usize = 64;

/// The group table as open has read it.
pub struct Table {
    /// Headers whose both copies are valid come first. If the other copy is invalid, an earlier version of this program
    /// may have left the valid one outdated; it then references places that have new owners.
    pub headers: Vec<InForce>,
    /// Unused entries, with the last generation written to each.
    pub unused: BTreeMap<u32, u64>,
    pub damaged: Vec<u32>,
    pub repairs: Repairs,
}

/// The valid header of a group with the highest generation.
pub struct InForce {
    pub header: Header,
    /// The other copy, if it is valid.
    other: Option<Box<Header>>,
}

impl InForce {
    /// Whether both copies are valid, so that this one is certainly the latest.
    pub fn is_sure(&self) -> bool {
        self.other.is_some()
    }
}

/// What the start has to write; see the module.
#[derive(Clone, Debug, Default)]
pub struct Repairs {
    /// Headers for the copies that are not in force.
    behind: Vec<Header>,
    /// Headers that replace copies in force.
    replaced: Vec<Header>,
    /// Blocks to overwrite with zeroes.
    cleared: Vec<BlockNumber>,
    /// Entries whose group is lost.
    lost: Vec<u32>,
    /// Copies of the region's header to write again.
    region: Vec<BlockNumber>,
    /// Number of objects that the disk failed to read and that would be discarded.
    pub unreadable: usize,
}

impl Table {
    /// # Errors
    /// Two entries of the same group, neither of which is the remainder of a deletion.
    pub fn scan(device: &dyn Device, layout: &Layout) -> Result<Table, OpenError> {
        let (headers, unused, repairs) = (Vec::new(), BTreeMap::new(), Repairs::of_region(device, layout));
        let mut table = Table { headers, unused, damaged: Vec::new(), repairs };
        let (start, end) =
            (layout.offset(BlockNumber(1)), layout.offset(BlockNumber(1 + 2 * u64::from(layout.groups_max))));
        let mut entry = 0;
        // One buffer serves all reads, because many long buffers make a storage node turn on huge pages.
        let mut buffer = AlignedBuffer::zeroed(CHUNK_BYTES as usize);
        for offset in (start..end).step_by(CHUNK_BYTES as usize) {
            let blocks = read_blocks(device, offset, &mut buffer[..CHUNK_BYTES.min(end - offset) as usize]);
            for copies in blocks.as_chunks::<2>().0 {
                table.add(layout, entry, copies);
                entry += 1;
            }
        }
        // Groups that share places are sorted by when they began, so that the places a later one shares are marked
        // already.
        table.headers.sort_by_key(|found| (found.other.is_none(), found.header.base_era));
        table.drop_remainders(layout)?;
        Ok(table)
    }

    /// `copies`: `None` where a block cannot be read.
    fn add(&mut self, layout: &Layout, entry: u32, copies: &[Option<Vec<u8>>]) {
        let copy = |n: usize| copies[n].as_ref().map_or(Copy::Invalid, |block| Header::decode(layout, entry, block));
        let (header, other) = match (copy(0), copy(1)) {
            (Copy::Valid(a), Copy::Valid(b)) if a.generation > b.generation => (a, Some(b)),
            (Copy::Valid(a), Copy::Valid(b)) => (b, Some(a)),
            // The other copy was never written only if this is the first generation.
            (Copy::Valid(only), Copy::Unused) | (Copy::Unused, Copy::Valid(only)) if only.generation > 1 => {
                (only, None)
            }
            // A creation writes the second copy only when the first is durable, so this creation was never completed.
            (Copy::Unused, other) | (other, Copy::Unused) => {
                self.unused.insert(entry, 0);
                if other != Copy::Unused {
                    self.repairs.cleared.extend(layout.copies(entry));
                }
                return;
            }
            (Copy::Valid(only), Copy::Invalid) | (Copy::Invalid, Copy::Valid(only)) => (only, None),
            (Copy::Invalid, Copy::Invalid) => {
                self.damaged.push(entry);
                if copies.iter().any(|copy| copy.as_deref() != Some(&Header::lost()[..])) {
                    self.repairs.lost.push(entry);
                    self.repairs.unreadable += usize::from(copies.iter().any(Option::is_none));
                }
                return;
            }
        };
        let found = InForce { header: *header, other };
        if found.header.deleted {
            let half = bugs::DELETION_LEFT_HALF.is_planted();
            let generation =
                if half { found.header.generation } else { self.repairs.align_copies(&found, &found.header) };
            self.unused.insert(entry, generation);
        } else {
            self.headers.push(found);
        }
    }

    /// An earlier version of this program could leave a deletion half done. A live copy may then remain, and is in
    /// force once the other one rots. The group may have been created again in another entry since.
    fn drop_remainders(&mut self, layout: &Layout) -> Result<(), OpenError> {
        // By group: whether both copies of its first entry are valid.
        let mut seen = BTreeMap::new();
        for found in std::mem::take(&mut self.headers) {
            let Header { group, entry, generation, .. } = found.header;
            match seen.get(&group) {
                None => {
                    seen.insert(group, found.other.is_some());
                    self.headers.push(found);
                }
                Some(true) if found.other.is_none() => {
                    let generation = self.repairs.align_copies(&found, &found.header.clone().into_deleted());
                    self.unused.insert(entry, generation);
                }
                Some(_) => {
                    return Err(OpenError::Damaged {
                        what: "the group table",
                        offset: layout.header_offset(entry, generation),
                        reason: format!("duplicate entry of group {group}"),
                    });
                }
            }
        }
        Ok(())
    }
}

impl Repairs {
    fn of_region(device: &dyn Device, layout: &Layout) -> Repairs {
        let whole = |block_number: &BlockNumber| {
            let block = read(device, layout.offset(*block_number), BLOCK_BYTES);
            block.is_ok_and(|block| block == layout.encode())
        };
        Repairs {
            region: layout.header_blocks().into_iter().filter(|block_number| !whole(block_number)).collect(),
            ..Repairs::default()
        }
    }

    /// Makes both copies of an entry equal to `desired`, except for the generation. Returns the higher generation.
    pub fn align_copies(&mut self, found: &InForce, desired: &Header) -> u64 {
        let generation = found.header.generation;
        let is_equal = |copy: &Header| Header { generation: desired.generation, ..copy.clone() } == *desired;
        let in_force = is_equal(&found.header);
        if in_force && (found.other.as_deref().is_some_and(is_equal) || bugs::HEADER_LEFT_BEHIND.is_planted()) {
            return generation;
        }
        self.behind.push(Header { generation: generation + 1, ..desired.clone() });
        if in_force {
            return generation + 1;
        }
        self.replaced.push(Header { generation: generation + 2, ..desired.clone() });
        generation + 2
    }

    /// Discards a page that cannot be used. `block`: the contents of its place, if they could be read.
    pub fn discard_page(&mut self, block_number: BlockNumber, block: Option<Vec<u8>>) {
        self.unreadable += usize::from(block.is_none());
        let is_cleared = block.as_deref().is_some_and(is_zero);
        if !is_cleared && !bugs::LOST_PAGE_COMES_BACK.is_planted() {
            self.cleared.push(block_number);
        }
    }

    /// Writes all repairs. Everything is durable when this returns.
    ///
    /// # Errors
    /// Errors of the device. Nothing is written if the device could not read too many objects.
    pub fn write(self, device: &dyn Device, layout: &Layout) -> io::Result<()> {
        if self.unreadable > UNREADABLE_MAX {
            let reason = format!("{} objects on it cannot be read; nothing was discarded", self.unreadable);
            return Err(io::Error::other(reason));
        }
        let put = |block_number: BlockNumber, block: &[u8]| {
            device.write_at(layout.offset(block_number), &AlignedBuffer::padded(block))
        };
        let put_header = |header: &Header| {
            let offset = layout.header_offset(header.entry, header.generation);
            device.write_at(offset, &AlignedBuffer::padded(&header.encode()))
        };
        let first = [self.region.len(), self.cleared.len(), self.lost.len(), self.behind.len()];
        if first.iter().sum::<usize>() == 0 {
            return Ok(());
        }
        self.region.iter().try_for_each(|block_number| put(*block_number, &layout.encode()))?;
        self.cleared.iter().try_for_each(|block_number| put(*block_number, &[0; BLOCK_BYTES]))?;
        let lost = self.lost.iter().flat_map(|entry| layout.copies(*entry));
        lost.into_iter().try_for_each(|block_number| put(block_number, &Header::lost()))?;
        self.behind.iter().try_for_each(put_header)?;
        device.flush()?;
        if self.replaced.is_empty() {
            return Ok(());
        }
        self.replaced.iter().try_for_each(put_header)?;
        device.flush()
    }
}

/// Reads block by block if the blocks cannot be read together. `None`: the block cannot be read.
fn read_blocks(device: &dyn Device, offset: u64, buffer: &mut [u8]) -> Vec<Option<Vec<u8>>> {
    if device.read_at(offset, buffer).is_ok() {
        return buffer.as_chunks::<BLOCK_BYTES>().0.iter().map(|block| Some(block.to_vec())).collect();
    }
    (0..buffer.len())
        .step_by(BLOCK_BYTES)
        .map(|within| read(device, offset + within as u64, BLOCK_BYTES).ok())
        .collect()
}
