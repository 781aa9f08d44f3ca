//! Payloads that are written only once: directly to the slots where their blocks will stay.
//!
//! An append allocates new slots for the parts of its payload that cover whole slots, and its record references them.
//! From then on the group owns these slots: until the record is truncated, durably, or a checkpoint passes it, they are
//! neither changed nor freed. When the record is applied, they become the *homes* of their blocks in the overlay; reads
//! are still served from memory, like everything else in the overlay. The checkpoint adopts a home without writing if
//! nothing was written to its slot since. Otherwise it writes the slot elsewhere as usual, and the home is freed
//! when the checkpoint is durable. A home that a checkpoint passed and did not adopt is an *orphan*.

use std::collections::BTreeSet;

use holdfast_types::block::is_zero;
use holdfast_types::id::GroupId;

use crate::chunk::homes::Homes;
use crate::chunk::layout::{BlockNumber, Named, SLOT_BLOCKS, SLOT_BYTES};
use crate::chunk::space::{Need, leaf_blocks_for_payload};
use crate::chunk::{Chunks, Group};
use crate::device::BLOCK_BYTES;
use crate::group::{OUT_OF_PLACE_BYTES_MIN, Record, StoreError};
use crate::wal::{Extent, Slots};

/// Checksum of a block of zeroes.
const ZERO_BLOCK_CHECKSUM: u32 = 0xdb11_e65b;

const _: () = assert!(OUT_OF_PLACE_BYTES_MIN >= SLOT_BYTES, "a payload stored outside the log covers a slot");

impl Group {
    /// Removes the slots of records up to `index`, which a checkpoint has passed. Returns their number, and those that
    /// its map did not adopt.
    pub fn pass_payloads(&mut self, index: u64, adopted_slots: &BTreeSet<BlockNumber>) -> (u64, Vec<BlockNumber>) {
        let later_payloads = self.payloads.split_off(&(index + 1));
        let passed_payloads = std::mem::replace(&mut self.payloads, later_payloads);
        let mut block_numbers: Vec<BlockNumber> =
            passed_payloads.into_values().flat_map(|homes| homes.0).map(|(_, block_number)| block_number).collect();
        let slots = block_numbers.len() as u64;
        block_numbers.retain(|block_number| !adopted_slots.contains(block_number));
        (slots, block_numbers)
    }

    /// Removes the slots of records from `index` on, which are truncated, or whose group is deleted.
    pub fn drop_payloads(&mut self, index: u64) -> Vec<BlockNumber> {
        let dropped_payloads = self.payloads.split_off(&index);
        dropped_payloads.into_values().flat_map(|homes| homes.0).map(|(_, block_number)| block_number).collect()
    }
}

impl Chunks {
    /// Reserves the space that a record needs, as [`Chunks::reserve_space_for`], and immediately allocates the slots
    /// that its payload is written to. An empty result means that all of the payload stays in the log. The slots stay
    /// allocated until [`Chunks::assign_slots`] or [`Chunks::release`] is called.
    pub(crate) fn place_record(&mut self, group: GroupId, record: &Record) -> Result<Vec<Extent>, StoreError> {
        let extents = plan_extents(record);
        let slots: usize = extents.iter().map(|extent| extent.bytes_in_slots() / SLOT_BYTES).sum();
        self.reserve_space_for(group, record.index, slots as u64, space_needed(record, &extents))?;
        let mut placed_extents = Vec::new();
        for extent in extents {
            match extent {
                Extent::Slots { checksums, .. } => {
                    for slot_checksums in checksums.chunks(SLOT_BLOCKS as usize) {
                        let block_number = self.allocator.take_slot().expect("the free slots were counted above");
                        let offset = self.layout.offset(block_number);
                        match placed_extents.last_mut() {
                            Some(last @ Extent::Slots { .. }) if end_offset(last) == offset => {
                                let Extent::Slots { checksums, .. } = last else { unreachable!("it matched above") };
                                checksums.extend_from_slice(slot_checksums);
                            }
                            _ => placed_extents.push(Extent::Slots { offset, checksums: slot_checksums.to_vec() }),
                        }
                    }
                }
                extent_in_log => placed_extents.push(extent_in_log),
            }
        }
        Ok(placed_extents)
    }

    /// Assigns the slots of a record to the group, after the record was appended or found at open.
    pub(crate) fn assign_slots(&mut self, group_id: GroupId, index: u64, placed_extents: &[Extent]) {
        let homes = self.homes(placed_extents);
        if !homes.0.is_empty() {
            let group = self.groups.get_mut(&group_id).expect("a record is of a group");
            self.payload_slots += homes.0.len() as u64;
            let former_homes = group.payloads.insert(index, homes);
            assert!(former_homes.is_none(), "two records at one index");
        }
    }

    /// Reserves space for the payload of a record found at open. Only the caller knows what else the record needs.
    pub(crate) fn reserve_recovered(&mut self, group: GroupId, record: &Record, placed_extents: &[Extent]) {
        let reservation = self.set_reservation(group, record.index, space_needed(record, placed_extents).blocks);
        reservation.expect("recovered records belong to open groups");
    }

    /// Frees the slots of an append that was refused. Nothing was written to them.
    pub(crate) fn release(&mut self, placed_extents: &[Extent]) {
        let block_numbers = self.homes(placed_extents).0.into_iter().map(|(_, block_number)| block_number).collect();
        self.free_slots(block_numbers);
    }

    /// Removes the slots of records from `index` on, which are truncated. The caller frees them when that is durable.
    pub(crate) fn truncate_payloads(&mut self, group_id: GroupId, index: u64) -> Vec<BlockNumber> {
        let dropped_slots = self.groups.get_mut(&group_id).map_or(Vec::new(), |group| group.drop_payloads(index));
        self.payload_slots -= dropped_slots.len() as u64;
        dropped_slots
    }

    /// Slots that a checkpoint passed and did not adopt, or that belonged to a deleted group. The caller frees them
    /// when no write to them is in flight any more.
    pub(crate) fn take_orphans(&mut self) -> Vec<BlockNumber> {
        std::mem::take(&mut self.orphans)
    }

    pub(crate) fn free_slots(&mut self, block_numbers: Vec<BlockNumber>) {
        block_numbers.into_iter().for_each(|block_number| self.allocator.free(Named::Slot(block_number)));
        if !self.waiting_cuts.is_empty() || !self.shortage.is_empty() {
            self.advance();
        }
    }

    fn homes(&self, placed_extents: &[Extent]) -> Homes {
        let mut homes = Vec::new();
        let mut block = 0;
        for extent in placed_extents {
            let blocks = (extent.bytes() / BLOCK_BYTES) as u64;
            if let Extent::Slots { offset, .. } = extent {
                let start = self.layout.block_at(*offset).expect("payloads are placed in slots");
                let starts = (0..blocks).step_by(SLOT_BLOCKS as usize);
                homes.extend(
                    starts.map(|block_in_extent| (block + block_in_extent, BlockNumber(start.0 + block_in_extent))),
                );
            }
            block += blocks;
        }
        Homes(homes)
    }

    fn slots_at(&self, offset: u64, bytes: usize) -> Option<Vec<BlockNumber>> {
        let start = self.layout.block_at(offset).filter(|_| bytes.is_multiple_of(SLOT_BYTES))?;
        let slots = (bytes / SLOT_BYTES) as u64;
        let block_numbers: Vec<BlockNumber> = (0..slots).map(|n| BlockNumber(start.0 + n * SLOT_BLOCKS)).collect();
        block_numbers.iter().all(|block_number| self.layout.is_slot(*block_number)).then_some(block_numbers)
    }
}

impl Slots for Chunks {
    fn are_slots(&self, offset: u64, bytes: usize) -> bool {
        self.slots_at(offset, bytes).is_some()
    }

    fn claim(&mut self, offset: u64, bytes: usize) -> bool {
        let Some(block_numbers) = self.slots_at(offset, bytes) else { return false };
        for (n, block_number) in block_numbers.iter().enumerate() {
            if self.allocator.mark(Named::Slot(*block_number)).is_err() {
                self.free_slots(block_numbers[..n].to_vec());
                return false;
            }
        }
        true
    }
}

/// Decides which parts of a payload are written to slots; the slots are not chosen yet. Empty: it stays in the log.
fn plan_extents(record: &Record) -> Vec<Extent> {
    let Some(at) = record.at.as_ref().filter(|_| record.payload.len() >= OUT_OF_PLACE_BYTES_MIN) else {
        return Vec::new();
    };
    let blocks = at.checksums.len();
    assert_eq!(blocks * BLOCK_BYTES, record.payload.len(), "a payload has a checksum for each block");
    let slot_blocks = SLOT_BLOCKS as usize;
    let head_blocks = (SLOT_BLOCKS - at.first_block % SLOT_BLOCKS) as usize % slot_blocks;
    let whole_slot_blocks = (blocks - head_blocks) / slot_blocks * slot_blocks;
    if whole_slot_blocks * BLOCK_BYTES < OUT_OF_PLACE_BYTES_MIN {
        return Vec::new();
    }
    let inline = |blocks: usize| (blocks > 0).then_some(Extent::Inline { blocks: blocks as u32 });
    let mut extents: Vec<Extent> = inline(head_blocks).into_iter().collect();
    for start in (head_blocks..head_blocks + whole_slot_blocks).step_by(slot_blocks) {
        let slot_checksums = &at.checksums[start..start + slot_blocks];
        let data = &record.payload[start * BLOCK_BYTES..][..SLOT_BYTES];
        if slot_checksums.iter().all(|sum| *sum == ZERO_BLOCK_CHECKSUM) && is_zero(data) {
            extents.push(Extent::Zero { blocks: slot_blocks as u32 });
        } else {
            extents.push(Extent::Slots { offset: 0, checksums: slot_checksums.to_vec() });
        }
    }
    extents.extend(inline(blocks - head_blocks - whole_slot_blocks));
    extents
}

/// Upper bound of the space for writing back a record, beside the slots that its payload already has: the slots that
/// its other parts cover or touch, and the pages of the map.
fn space_needed(record: &Record, extents: &[Extent]) -> Need {
    let blocks = (record.payload.len() / BLOCK_BYTES) as u64;
    if extents.is_empty() {
        return Need::of(blocks, record.footprint);
    }
    let other_extents = extents.iter().filter(|extent| !matches!(extent, Extent::Slots { .. }));
    let slots: u64 = other_extents.map(|extent| (extent.bytes() as u64).div_ceil(SLOT_BYTES as u64)).sum();
    Need { blocks: slots * SLOT_BLOCKS + leaf_blocks_for_payload(blocks), frees_space: false }
}

/// Offset on the device where an extent in slots ends.
fn end_offset(extent: &Extent) -> u64 {
    match extent {
        Extent::Slots { offset, .. } => offset + extent.bytes() as u64,
        Extent::Inline { .. } | Extent::Zero { .. } => 0,
    }
}
