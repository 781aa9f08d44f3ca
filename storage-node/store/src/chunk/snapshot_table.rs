//! The table of a group's snapshots: one slot, which the group's header references.

use bytes::Bytes;

use crate::bytes_at::{COUNT_MAX, put, u32_at, u64_at};
use crate::chunk::header::{Counts, SNAPSHOTS_MAX, TableHome, UNKNOWN};
use crate::chunk::layout::{BlockNumber, Layout, SLOT_BYTES};
use crate::chunk::page::{LEVEL_MAX, PageRef, Root};
use crate::group::POSITION_BYTES_MAX;

const ENTRY_BYTES: usize = 160;
const POSITION: usize = 88;
const _: () = assert!(SNAPSHOTS_MAX * ENTRY_BYTES <= SLOT_BYTES && POSITION + POSITION_BYTES_MAX <= ENTRY_BYTES);

/// One entry of the table, little-endian:
///
/// | offset | bytes | field |
/// |---|---|---|
/// | 0 | 8 | log index, rising from entry to entry |
/// | 8 | 4 | era, rising from entry to entry |
/// | 12 | 4 | level of the root |
/// | 16 | 8 | place of the map's root; zero: empty map |
/// | 24 | 4 | crc32c of the root page |
/// | 28 | 4 | zero |
/// | 32 | 8 | slots the map names; all ones: not known |
/// | 40 | 8 | pages the map names; all ones: not known |
/// | 48 | 16 | hash of the map; means nothing while the counts are not known |
/// | 64 | 8 | place of the slot with the state |
/// | 72 | 4 | bytes of the state |
/// | 76 | 4 | crc32c of the state |
/// | 80 | 4 | bytes of the position |
/// | 84 | 4 | zero |
/// | 88 | 64 | position |
/// | 152 | 8 | zero |
///
/// The header that names the table has its checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub index: u64,
    /// The highest era in which a place that it references was born.
    pub era: u32,
    pub root: Root,
    pub counts: Option<Counts>,
    /// As [`GroupState::position`](crate::group::GroupState::position) at its index.
    pub position: Bytes,
    /// As [`GroupState::state`](crate::group::GroupState::state) at its index, for bringing up another replica; kept in memory.
    pub state: Bytes,
    pub state_block: BlockNumber,
}

impl TableHome {
    pub fn bytes(&self) -> usize {
        self.snapshots as usize * ENTRY_BYTES
    }
}

impl Snapshot {
    fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut entry = [0; ENTRY_BYTES];
        put(&mut entry, 0, self.index.to_le_bytes());
        put(&mut entry, 8, self.era.to_le_bytes());
        put(&mut entry, 12, u32::from(self.root.level).to_le_bytes());
        if let Some(page) = self.root.page {
            put(&mut entry, 16, page.block_number.0.to_le_bytes());
            put(&mut entry, 24, page.crc.to_le_bytes());
        }
        put(&mut entry, 32, self.counts.map_or(UNKNOWN, |counts| counts.slots).to_le_bytes());
        put(&mut entry, 40, self.counts.map_or(UNKNOWN, |counts| counts.pages).to_le_bytes());
        put(&mut entry, 48, self.counts.map_or(0, |counts| counts.hash).to_le_bytes());
        put(&mut entry, 64, self.state_block.0.to_le_bytes());
        put(&mut entry, 72, (self.state.len() as u32).to_le_bytes());
        put(&mut entry, 76, crc32c::crc32c(&self.state).to_le_bytes());
        put(&mut entry, 80, (self.position.len() as u32).to_le_bytes());
        entry[POSITION..][..self.position.len()].copy_from_slice(&self.position);
        entry
    }

    /// `read`: returns at least the given number of bytes of a slot.
    fn decode(
        layout: &Layout,
        entry: &[u8],
        read: &mut impl FnMut(BlockNumber, usize) -> Option<Bytes>,
    ) -> Option<Snapshot> {
        let block_number = BlockNumber(u64_at(entry, 16));
        let page = (!block_number.is_none()).then_some(PageRef { block_number, crc: u32_at(entry, 24) });
        let (index, era, level) = (u64_at(entry, 0), u32_at(entry, 8), u32_at(entry, 12));
        let root_fits = page
            .is_none_or(|page| page.block_number == BlockNumber::LOST || layout.slot_of(page.block_number).is_some());
        if !root_fits || index > COUNT_MAX || era == 0 || level > u32::from(LEVEL_MAX) || u32_at(entry, 28) != 0 {
            return None;
        }
        let hash = u128::from_le_bytes(entry[48..64].try_into().ok()?);
        let counts = match (u64_at(entry, 32), u64_at(entry, 40)) {
            (UNKNOWN, _) | (_, UNKNOWN) => None,
            (slots, pages) => Some(Counts { slots, pages, hash }),
        };
        let (state_block, bytes, positions) =
            (BlockNumber(u64_at(entry, 64)), u32_at(entry, 72), u32_at(entry, 80) as usize);
        if !layout.is_slot(state_block) || bytes as usize > SLOT_BYTES || positions > POSITION_BYTES_MAX {
            return None;
        }
        let state =
            read(state_block, bytes as usize).filter(|slot| slot.len() >= bytes as usize)?.slice(..bytes as usize);
        let root = Root { page, level: level as u8 };
        let position = Bytes::copy_from_slice(&entry[POSITION..][..positions]);
        (crc32c::crc32c(&state) == u32_at(entry, 76)).then_some(Snapshot {
            index,
            era,
            root,
            counts,
            position,
            state,
            state_block,
        })
    }
}

pub fn encode_table(snapshots: &[Snapshot]) -> Bytes {
    snapshots.iter().flat_map(Snapshot::encode).collect()
}

/// `None`: the table or a state does not match its checksum, or violates a rule. `read`: returns at least the given
/// number of bytes of a slot.
pub fn decode_table(
    layout: &Layout,
    home: &TableHome,
    bytes: &[u8],
    mut read: impl FnMut(BlockNumber, usize) -> Option<Bytes>,
) -> Option<Vec<Snapshot>> {
    let table = bytes.get(..home.bytes()).filter(|table| crc32c::crc32c(table) == home.crc)?;
    let snapshots = table.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| Snapshot::decode(layout, entry, &mut read));
    let snapshots = snapshots.collect::<Option<Vec<Snapshot>>>()?;
    let rises = snapshots.windows(2).all(|pair| pair[0].era < pair[1].era && pair[0].index < pair[1].index);
    rises.then_some(snapshots)
}
