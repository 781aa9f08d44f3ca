//! The header of a group: the one block whose durable write completes a checkpoint.
//!
//! Each entry of the table has two copies; generation g is stored in copy `g % 2`, so that writing one never endangers
//! the other. The valid copy with the higher generation is in force. Unless a write is under way, the other copy has
//! the same contents. An entry whose copies are both zero was never used.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `HFGROUP1` |
//! | 8 | 4 | version, 3 |
//! | 12 | 4 | crc32c of the block with this field zero |
//! | 16 | 18 | group |
//! | 34 | 2 | flags: 1 deleted |
//! | 36 | 4 | number of the entry in the table |
//! | 40 | 16 | replica |
//! | 56 | 8 | generation, from 1 |
//! | 64 | 8 | checkpoint index |
//! | 72 | 8 | WAL sequence: batches up to it contain no newer hard state of this group |
//! | 80 | 8 | write-back index: blocks changed by records up to it may already be overwritten; zero: none above the checkpoint |
//! | 88 | 8 | place of the map's root; zero: empty map |
//! | 96 | 4 | crc32c of the root page |
//! | 100 | 4 | level of the root |
//! | 104 | 8 | slots that the map references; all ones: unknown |
//! | 112 | 8 | pages that the map references; all ones: unknown |
//! | 120 | 2 | bytes of the hard state |
//! | 122 | 2 | bytes of the position |
//! | 124 | 4 | bytes of the state |
//! | 128 | 4 | crc32c of the state |
//! | 132 | 4 | slots of the state; zero: it is inline |
//! | 136 | 8 | tombstones below this index are removed |
//! | 144 | 16 | hash of the map; undefined while the counts are unknown |
//! | 160 | 256 | hard state |
//! | 416 | 64 | position |
//! | 480 | 8 | installing: a delta up to this index was being installed, blocks have different indices; zero: none |
//! | 488 | 4 | era: places that the next checkpoint allocates are born in it, from 1 |
//! | 492 | 4 | snapshots in the table |
//! | 496 | 8 | place of the table's slot; zero: no snapshots |
//! | 504 | 4 | crc32c of the table |
//! | 508 | 4 | zero |
//! | 512 | 18 | family: group that the maps of the family began with; all zero: this group |
//! | 530 | 2 | zero |
//! | 532 | 4 | places born in the eras up to this one were not allocated by this group; zero: all were |
//! | 536 | 16 | family: replica |
//! | 552 | 3544 | the state, or the places u64 of its slots |

use bytes::Bytes;
use holdfast_types::block::is_zero;
use holdfast_types::id::{GroupId, ID_BYTES, ReplicaId};

use crate::bytes_at::{COUNT_MAX, put, u16_at, u32_at, u64_at};
use crate::chunk::layout::{BlockNumber, HEADER_MAGIC, Layout, Named, SLOT_BLOCKS, SLOT_BYTES};
use crate::chunk::page::{LEVEL_MAX, PageId, PageRef, Root};
use crate::device::BLOCK_BYTES;
use crate::group::{HARD_STATE_BYTES_MAX, POSITION_BYTES_MAX, STATE_BYTES_MAX};

const VERSION: u32 = 3;
const FLAG_DELETED: u16 = 1;
/// Stands for an unknown count.
pub const UNKNOWN: u64 = u64::MAX;
const HARD_STATE: usize = 160;
const POSITION: usize = HARD_STATE + HARD_STATE_BYTES_MAX;
const INSTALLING: usize = POSITION + POSITION_BYTES_MAX;
const ERA: usize = INSTALLING + 8;
const TABLE: usize = ERA + 4;
const FAMILY: usize = TABLE + 20;
const BASE_ERA: usize = FAMILY + 20;
const STATE: usize = FAMILY + 40;

/// Most snapshots of one group: their table fits a slot, and open reads each of them.
pub const SNAPSHOTS_MAX: usize = 256;
/// Longest state that lies in the header itself.
pub const INLINE_STATE_BYTES_MAX: usize = BLOCK_BYTES - STATE;
const STATE_SLOTS_MAX: usize = STATE_BYTES_MAX / SLOT_BYTES;

const _: () = assert!(POSITION == 416 && FAMILY == 512 && INLINE_STATE_BYTES_MAX == 3544);
const _: () = assert!(STATE_SLOTS_MAX * 8 <= INLINE_STATE_BYTES_MAX, "the longest state's slots fit the header");
const _: () = assert!(16 + GroupId::BYTES == 34 && 40 + ID_BYTES == 56);

/// Totals of a map. Open compares them with what it finds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub slots: u64,
    pub pages: u64,
    /// Hash of the map. Equal on every replica with the same checkpoint index.
    pub hash: u128,
}

impl Counts {
    /// Stored with an empty map in the headers of a damaged group. No map has these totals, so a version that does not
    /// know this value also treats the group as damaged, and none of the disk's places as referenced by it.
    const OF_DAMAGED: Counts = Counts { slots: UNKNOWN - 1, pages: UNKNOWN - 1, hash: 0 };

    pub fn blocks(self) -> u64 {
        self.slots * SLOT_BLOCKS + self.pages
    }
}

/// A group and those that began with a snapshot of it, or of each other: their maps share pages and slots. The family
/// is identified by its first group, whether or not that group still exists. The pages of all of them carry this
/// identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Family {
    pub group: GroupId,
    pub replica: ReplicaId,
}

impl Family {
    pub fn page(&self, level: u8, number: u64) -> PageId {
        PageId { group: self.group, replica: self.replica, level, number }
    }
}

/// Where the caller's state is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateHome {
    Inline(Bytes),
    Slots { block_numbers: Vec<BlockNumber>, bytes: u32, crc: u32 },
}

/// Location of a group's table of snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableHome {
    pub block_number: BlockNumber,
    pub snapshots: u32,
    pub crc: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub family: Family,
    /// Era of the snapshot that the group began with: places born up to it were allocated by other groups.
    pub base_era: u32,
    pub deleted: bool,
    pub entry: u32,
    pub generation: u64,
    pub index: u64,
    pub wal_sequence: u64,
    pub write_back_to: u64,
    pub root: Root,
    /// Totals of what the map references. `None` once a page was lost together with its references, until the next open
    /// or a pass of the scrub has counted again.
    pub counts: Option<Counts>,
    pub forget_below: u64,
    /// Above zero: a delta is being installed. Slots contain changes up to other indices than `index`, the highest of
    /// them at most this one.
    pub installing: u64,
    pub era: u32,
    pub table: Option<TableHome>,
    pub hard_state: Bytes,
    pub position: Bytes,
    pub state: StateHome,
}

/// The contents of one copy of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copy {
    Unused,
    Valid(Box<Header>),
    /// Torn or corrupt.
    Invalid,
}

impl Header {
    /// Whether every block of the map is as of the checkpoint's index, and none is newer.
    pub fn is_of_one_index(&self) -> bool {
        self.installing == 0 && self.write_back_to <= self.index
    }

    /// The header of a deleted group.
    pub fn into_deleted(self) -> Header {
        Header { deleted: true, ..self.naming_nothing(Counts::default(), Bytes::new()) }
    }

    /// The header of a group of which only the identity can still be used.
    pub fn into_damaged(self, reason: &str) -> Header {
        let reason = reason.as_bytes();
        let reason = Bytes::copy_from_slice(&reason[..reason.len().min(INLINE_STATE_BYTES_MAX)]);
        let family = Family { group: self.group, replica: self.replica };
        let header = self.naming_nothing(Counts::OF_DAMAGED, reason);
        Header { family, base_era: 0, write_back_to: 0, installing: 0, ..header }
    }

    /// The reason that was given to [`Header::into_damaged`].
    pub fn damage(&self) -> Option<String> {
        let StateHome::Inline(reason) = &self.state else { return None };
        (self.counts == Some(Counts::OF_DAMAGED)).then(|| String::from_utf8_lossy(reason).into_owned())
    }

    fn naming_nothing(self, counts: Counts, state: Bytes) -> Header {
        Header { root: Root::default(), counts: Some(counts), table: None, state: StateHome::Inline(state), ..self }
    }

    /// Written to both copies of an entry if neither can be read: a header that is permanently invalid.
    pub fn lost() -> [u8; BLOCK_BYTES] {
        let mut block = [0; BLOCK_BYTES];
        block[..8].copy_from_slice(&HEADER_MAGIC);
        block
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut block = vec![0; BLOCK_BYTES];
        block[..8].copy_from_slice(&HEADER_MAGIC);
        put(&mut block, 8, VERSION.to_le_bytes());
        block[16..34].copy_from_slice(&self.group.to_bytes());
        put(&mut block, 34, (if self.deleted { FLAG_DELETED } else { 0 }).to_le_bytes());
        put(&mut block, 36, self.entry.to_le_bytes());
        block[40..56].copy_from_slice(&self.replica.to_bytes());
        put(&mut block, 56, self.generation.to_le_bytes());
        put(&mut block, 64, self.index.to_le_bytes());
        put(&mut block, 72, self.wal_sequence.to_le_bytes());
        put(&mut block, 80, self.write_back_to.to_le_bytes());
        if let Some(root) = self.root.page {
            put(&mut block, 88, root.block_number.0.to_le_bytes());
            put(&mut block, 96, root.crc.to_le_bytes());
        }
        put(&mut block, 100, u32::from(self.root.level).to_le_bytes());
        put(&mut block, 104, self.counts.map_or(UNKNOWN, |counts| counts.slots).to_le_bytes());
        put(&mut block, 112, self.counts.map_or(UNKNOWN, |counts| counts.pages).to_le_bytes());
        put(&mut block, 120, (self.hard_state.len() as u16).to_le_bytes());
        put(&mut block, 122, (self.position.len() as u16).to_le_bytes());
        put(&mut block, 136, self.forget_below.to_le_bytes());
        put(&mut block, INSTALLING, self.installing.to_le_bytes());
        put(&mut block, ERA, self.era.to_le_bytes());
        if let Some(table) = self.table {
            put(&mut block, TABLE, table.snapshots.to_le_bytes());
            put(&mut block, TABLE + 4, table.block_number.0.to_le_bytes());
            put(&mut block, TABLE + 12, table.crc.to_le_bytes());
        }
        if self.family != (Family { group: self.group, replica: self.replica }) {
            block[FAMILY..][..GroupId::BYTES].copy_from_slice(&self.family.group.to_bytes());
            put(&mut block, BASE_ERA, self.base_era.to_le_bytes());
            block[BASE_ERA + 4..STATE].copy_from_slice(&self.family.replica.to_bytes());
        }
        block[144..HARD_STATE].copy_from_slice(&self.counts.map_or(0, |counts| counts.hash).to_le_bytes());
        block[HARD_STATE..][..self.hard_state.len()].copy_from_slice(&self.hard_state);
        block[POSITION..][..self.position.len()].copy_from_slice(&self.position);
        match &self.state {
            StateHome::Inline(state) => {
                put(&mut block, 124, (state.len() as u32).to_le_bytes());
                put(&mut block, 128, crc32c::crc32c(state).to_le_bytes());
                block[STATE..][..state.len()].copy_from_slice(state);
            }
            StateHome::Slots { block_numbers, bytes, crc } => {
                put(&mut block, 124, bytes.to_le_bytes());
                put(&mut block, 128, (*crc).to_le_bytes());
                put(&mut block, 132, (block_numbers.len() as u32).to_le_bytes());
                for (i, block_number) in block_numbers.iter().enumerate() {
                    put(&mut block, STATE + 8 * i, block_number.0.to_le_bytes());
                }
            }
        }
        let crc = crc32c::crc32c(&block);
        put(&mut block, 12, crc.to_le_bytes());
        block
    }

    /// `entry`: the entry that the block was read from. A header that belongs to another entry is invalid here.
    pub fn decode(layout: &Layout, entry: u32, block: &[u8]) -> Copy {
        if is_zero(block) {
            return Copy::Unused;
        }
        Self::decode_used(layout, entry, block).map_or(Copy::Invalid, |header| Copy::Valid(Box::new(header)))
    }

    fn decode_used(layout: &Layout, entry: u32, block: &[u8]) -> Option<Header> {
        let mut unsummed = block.to_vec();
        put(&mut unsummed, 12, 0u32.to_le_bytes());
        if block[..8] != HEADER_MAGIC || u32_at(block, 12) != crc32c::crc32c(&unsummed) || u32_at(block, 8) != VERSION {
            return None;
        }
        let hash = u128::from_le_bytes(block[144..HARD_STATE].try_into().ok()?);
        let flags = u16_at(block, 34);
        let block_number = BlockNumber(u64_at(block, 88));
        let page = (!block_number.is_none()).then_some(PageRef { block_number, crc: u32_at(block, 96) });
        let level = u32_at(block, 100);
        let (hard_state, position) = (usize::from(u16_at(block, 120)), usize::from(u16_at(block, 122)));
        let root_fits = page
            .is_none_or(|page| page.block_number == BlockNumber::LOST || layout.slot_of(page.block_number).is_some());
        let counts = [56, 64, 72, 80, 136, INSTALLING].map(|at| u64_at(block, at));
        let (snapshots, block_number) = (u32_at(block, TABLE), BlockNumber(u64_at(block, TABLE + 4)));
        let table =
            (!block_number.is_none()).then_some(TableHome { block_number, snapshots, crc: u32_at(block, TABLE + 12) });
        let table_fits = if table.is_some() { layout.is_slot(block_number) } else { snapshots == 0 };
        let fits = flags & !FLAG_DELETED == 0
            && table_fits
            && snapshots as usize <= SNAPSHOTS_MAX
            && u32_at(block, ERA) > u32_at(block, BASE_ERA)
            && counts.iter().all(|count| *count <= COUNT_MAX)
            && u32_at(block, 36) == entry
            && level <= u32::from(LEVEL_MAX)
            && root_fits
            && hard_state <= HARD_STATE_BYTES_MAX
            && position <= POSITION_BYTES_MAX;
        if !fits {
            return None;
        }
        let group = GroupId::from_bytes(block[16..34].try_into().ok()?)?;
        let replica = ReplicaId::from_bytes(block[40..56].try_into().ok()?)?;
        let base_era = u32_at(block, BASE_ERA);
        let family = match base_era {
            0 => Family { group, replica },
            _ => Family {
                group: GroupId::from_bytes(block[FAMILY..][..GroupId::BYTES].try_into().ok()?)?,
                replica: ReplicaId::from_bytes(block[BASE_ERA + 4..STATE].try_into().ok()?)?,
            },
        };
        Some(Header {
            group,
            replica,
            family,
            base_era,
            deleted: flags & FLAG_DELETED != 0,
            entry,
            generation: u64_at(block, 56),
            index: u64_at(block, 64),
            wal_sequence: u64_at(block, 72),
            write_back_to: u64_at(block, 80),
            root: Root { page, level: level as u8 },
            counts: match (u64_at(block, 104), u64_at(block, 112)) {
                (UNKNOWN, _) | (_, UNKNOWN) => None,
                (slots, pages) => Some(Counts { slots, pages, hash }),
            },
            forget_below: u64_at(block, 136),
            installing: u64_at(block, INSTALLING),
            era: u32_at(block, ERA),
            table,
            hard_state: Bytes::copy_from_slice(&block[HARD_STATE..][..hard_state]),
            position: Bytes::copy_from_slice(&block[POSITION..][..position]),
            state: Self::decode_state(layout, block)?,
        })
    }

    fn decode_state(layout: &Layout, block: &[u8]) -> Option<StateHome> {
        let (bytes, crc, slots) = (u32_at(block, 124), u32_at(block, 128), u32_at(block, 132) as usize);
        if slots == 0 {
            let state = block.get(STATE..)?.get(..bytes as usize)?;
            return (crc32c::crc32c(state) == crc).then(|| StateHome::Inline(Bytes::copy_from_slice(state)));
        }
        if slots > STATE_SLOTS_MAX || slots != (bytes as usize).div_ceil(SLOT_BYTES) {
            return None;
        }
        let block_numbers: Vec<BlockNumber> = (0..slots).map(|i| BlockNumber(u64_at(block, STATE + 8 * i))).collect();
        block_numbers.iter().all(|block_number| layout.is_slot(*block_number)).then_some(StateHome::Slots {
            block_numbers,
            bytes,
            crc,
        })
    }
}

/// The slots that a stored state uses.
pub fn state_slots(home: &StateHome) -> Vec<Named> {
    match home {
        StateHome::Inline(_) => Vec::new(),
        StateHome::Slots { block_numbers, .. } => {
            block_numbers.iter().map(|block_number| Named::Slot(*block_number)).collect()
        }
    }
}

/// The slot that a table of snapshots uses.
pub fn table_slot(home: Option<TableHome>) -> Option<Named> {
    home.map(|home| Named::Slot(home.block_number))
}
