//! Tracks how much of the disk is reserved, so that applying a committed entry never fails for lack of space.
//!
//! Space is counted in blocks. The free slots are free. Reservations are upper bounds: for each appended entry that is
//! not applied, computed from the length of its payload alone, and for each layer of the overlay, computed from the
//! slots and pages that it touches. Both bounds count every touched slot as a new one, whether the map has a place for
//! it or not, because the map may not be in memory, and because a new slot is needed while a frozen map exists. So a
//! nearly full disk refuses appends slightly early, and requests checkpoints first.
//!
//! A layer needs less than the sum of the reservations for its entries, because the entries touch the same slots and
//! pages. After a restart all of these reservations are made again one by one, and the group may need to append a
//! little more before it knows what was committed. So reservations for applied entries count until a checkpoint passes
//! the entries, and a checkpoint is requested before they take half of the free space.
//!
//! # What still works on a full disk
//!
//! New data leaves a reserve free, so that operations that free space always find some. The reserve has four quarters,
//! which are used up in order. Each of these operations may use the quarters up to its own:
//!
//! 1. Data that the group's leader has accepted: the leader's disk had space, and this one may be slightly fuller.
//! 2. Operations that zero blocks and write no data. They need a new page for each MiB until the next checkpoint, which
//!    frees at least as much, unless a snapshot or a clone references it.
//! 3. The same operations, accepted by a leader whose disk has slightly more space.
//! 4. Checkpoints themselves, for what they write beside their layers before the previous checkpoint is freed: the
//!    state, the table of snapshots, and up to three pages once in a map's life, when it grows. Space for the disk's
//!    longest state is kept in addition.
//!
//! A service has to write in order to delete anything. So the data of all other groups also leaves the
//! *headroom* free, which lies above the reserve. A disk without a service has none.

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::bugs;
use crate::chunk::commit::Job;
use crate::chunk::difference::Difference;
use crate::chunk::header::{INLINE_STATE_BYTES_MAX, StateHome};
use crate::chunk::layout::{SLOT_BLOCKS, SLOT_BYTES};
use crate::chunk::page::{FAN_OUT, LEAF_BLOCKS, LEVEL_MAX};
use crate::chunk::{Chunks, Group, ZERO_BLOCKS_MAX};
use crate::device::BLOCK_BYTES;
use crate::group::{Footprint, Headroom, PAYLOAD_BYTES_MAX, StoreError, StoreEvent, Usage};

/// The reserve is this fraction of the slots.
const RESERVE_SHARE: u64 = 64;
/// A quarter of it has space for the longest discard.
const RESERVE_SLOTS_MIN: u64 = 20;
const _: () = assert!(RESERVE_SLOTS_MIN * SLOT_BLOCKS / 4 >= pages_for_run(ZERO_BLOCKS_MAX));
/// 256 MiB: an upper bound for the pages that writing back a whole overlay of scattered blocks needs.
const RESERVE_SLOTS_MAX: u64 = 4096;
/// 64 MiB for each group that may use the headroom: the longest journal of an index, and its checkpoint.
const HEADROOM_SLOTS_EACH: u64 = 1024;
/// The headroom is at most this fraction of the slots.
const HEADROOM_SHARE: u64 = 16;
/// 1 GiB, because few of many indexes need theirs at once.
const HEADROOM_SLOTS_MAX: u64 = 16 * HEADROOM_SLOTS_EACH;
/// The reservation of the longest payload.
pub const LONGEST_WRITE_BLOCKS: u64 = blocks_for_payload((PAYLOAD_BYTES_MAX / BLOCK_BYTES) as u64);

/// Disk space that an entry needs until a checkpoint has passed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    pub blocks: u64,
    /// The entry writes no data, and may therefore use more of the reserve.
    pub frees_space: bool,
}

impl Need {
    /// The need of an entry with this many blocks of payload, at an unknown position.
    pub const fn of(payload_blocks: u64, footprint: Footprint) -> Need {
        let blocks = blocks_for_payload(payload_blocks);
        match footprint {
            Footprint::Payload => Need { blocks, frees_space: payload_blocks == 0 },
            Footprint::Zeroes { blocks: zeroed } => {
                Need { blocks: blocks + pages_for_run(zeroed), frees_space: payload_blocks == 0 }
            }
            // The state of the snapshot, and a longer table.
            Footprint::Snapshot => Need { blocks: blocks + 2 * SLOT_BLOCKS, frees_space: false },
        }
    }
}

/// The reservation that a payload of n blocks at an unknown position needs: the slots and leaves that it may touch, and
/// the pages above them.
pub const fn blocks_for_payload(blocks: u64) -> u64 {
    if blocks == 0 {
        return 0;
    }
    let slots = (blocks - 1).div_ceil(SLOT_BLOCKS) + 1;
    slots * SLOT_BLOCKS + leaf_blocks_for_payload(blocks)
}

/// The part of this reservation that is for pages of the map.
pub const fn leaf_blocks_for_payload(blocks: u64) -> u64 {
    let leaves = (blocks - 1).div_ceil(LEAF_BLOCKS) + 1;
    leaves * (LEVEL_MAX as u64 + 1)
}

/// Most pages of a map that describe a run of consecutive blocks.
pub const fn pages_for_run(blocks: u64) -> u64 {
    if blocks == 0 {
        return 0;
    }
    // A run may begin and end within a page.
    let mut of_level = (blocks - 1).div_ceil(LEAF_BLOCKS) + 1;
    let (mut pages, mut level) = (of_level, 0);
    while level < LEVEL_MAX {
        of_level = (of_level - 1).div_ceil(FAN_OUT as u64) + 1;
        pages += of_level;
        level += 1;
    }
    pages
}

impl Chunks {
    pub fn usage(&self) -> Usage {
        let total = self.layout.slots;
        let headroom_left = self.headroom_blocks().min(self.available_blocks());
        Usage {
            data_total: total * SLOT_BYTES as u64,
            data_used: (total - self.allocator.free_slots()) * SLOT_BYTES as u64,
            data_reserved: (self.reserved_blocks + headroom_left) * BLOCK_BYTES as u64,
            promises: self.promise_usage(),
            ..Usage::default()
        }
    }

    /// [`Chunks::reserve_space_for`] with a payload that stays in the log.
    #[cfg(test)]
    pub fn reserve(&mut self, group: GroupId, index: u64, payload_blocks: u64) -> Result<(), StoreError> {
        self.reserve_space_for(group, index, 0, Need::of(payload_blocks, Footprint::Payload))
    }

    /// Reserves the space that the entry needs, before its append is accepted: `slots` are allocated immediately, the
    /// rest later. The reservation ends when the entry is applied, or with [`Chunks::unreserve`]. Returns `Full` if
    /// there is not enough space; a checkpoint is then requested if it would help.
    pub(super) fn reserve_space_for(
        &mut self,
        group: GroupId,
        index: u64,
        slots: u64,
        need: Need,
    ) -> Result<(), StoreError> {
        let all = Need { blocks: slots * SLOT_BLOCKS + need.blocks, ..need };
        if !self.has_space(group, all, if need.frees_space { 1 } else { 3 }) {
            return Err(StoreError::Full);
        }
        self.set_reservation(group, index, need.blocks)
    }

    /// Whether an entry that is not in the log yet would find space, after `proposed` blocks for the entries before it.
    pub fn has_space_for_new(&mut self, group: GroupId, proposed: u64, need: Need) -> bool {
        let all = Need { blocks: if need.blocks == 0 { 0 } else { proposed + need.blocks }, ..need };
        self.has_space(group, all, if need.frees_space { 2 } else { 4 })
    }

    /// Whether this much could be reserved now while this many quarters of the reserve stay free. If not, a checkpoint
    /// is requested if it would help.
    fn has_space(&mut self, group: GroupId, need: Need, quarters: u64) -> bool {
        let reserves_nothing = need.frees_space && bugs::FULL_DISK_FAILS.is_planted();
        let headroom = if need.frees_space { 0 } else { self.headroom_closed_to(group) };
        let needed = need.blocks + self.kept(quarters) + headroom;
        let has_space = need.blocks == 0 || reserves_nothing || self.available_blocks() >= needed;
        if !has_space {
            self.request_checkpoints();
        }
        has_space
    }

    /// The blocks that new data may take. If the longest write would not fit, a checkpoint is requested if it would help.
    pub fn blocks_for_new(&mut self) -> u64 {
        let blocks = self.available_blocks().saturating_sub(self.kept(4) + self.headroom_blocks());
        if blocks < LONGEST_WRITE_BLOCKS {
            self.request_checkpoints();
        }
        blocks
    }

    /// Whether anything is under way that may free space.
    pub fn may_get_space(&self) -> bool {
        self.commit.is_some()
            || !self.commits.is_empty()
            || !self.frees.is_empty()
            || self.drops.iter().any(Difference::frees)
            || self.groups.iter().any(|(id, group)| group.holds_reservations() && !self.is_halted(*id, group))
    }

    /// Whether the longest write would find no space, and nothing is under way that may free some.
    pub fn is_full(&self) -> bool {
        self.has_only_headroom() || self.available_blocks() < self.full_below() && !self.may_get_space()
    }

    /// Whether an entry of this group that finds no space now should wait for what is under way.
    pub fn may_get_space_for(&self, group: GroupId, need: Need) -> bool {
        if need.frees_space || self.may_use_headroom(group) || !self.has_only_headroom() {
            return self.may_get_space();
        }
        let mut others = self.groups.iter().filter(|(id, _)| !self.may_use_headroom(**id));
        self.drops.iter().any(Difference::frees)
            || others
                .any(|(id, other)| (other.is_committing() || other.holds_reservations()) && !self.is_halted(*id, other))
    }

    /// Whether the group keeps its reservations until it gets space or a leader.
    fn is_halted(&self, id: GroupId, group: &Group) -> bool {
        self.shortage.is_waiting(id) || self.waiting_cuts.contains(&id) || self.waits_for_leader(id, group)
    }

    pub(super) fn waits_for_leader(&self, id: GroupId, group: &Group) -> bool {
        self.leaderless.contains(&id) && !group.is_committing() && !group.has_changes()
    }

    /// A group without a leader applies no more entries, so others must not wait for the space that those have reserved.
    pub fn set_leaderless(&mut self, group: GroupId, is_leaderless: bool) {
        if is_leaderless && self.groups.get(&group).is_some_and(|group| !group.deleting) {
            self.leaderless.insert(group);
        } else {
            self.leaderless.remove(&group);
        }
    }

    /// Something is always under way while the headroom is written, so only what checkpoints have stored counts.
    fn has_only_headroom(&self) -> bool {
        let unstored_blocks = (self.allocator.free_slots() + self.payload_slots) * SLOT_BLOCKS;
        !self.headroom_users.is_empty() && unstored_blocks < self.full_below()
    }

    /// With fewer available blocks, the longest write is refused.
    fn full_below(&self) -> u64 {
        LONGEST_WRITE_BLOCKS + self.kept(4) + self.headroom_blocks()
    }

    fn may_use_headroom(&self, group: GroupId) -> bool {
        matches!(self.headroom_users.get(&group), Some(Headroom::Open | Headroom::Shared { is_open: true }))
            && !bugs::HEADROOM_STAYS_CLOSED.is_planted()
    }

    /// This is not stored.
    pub fn set_headroom(&mut self, group: GroupId, headroom: Headroom) {
        if headroom != Headroom::Unneeded && self.groups.get(&group).is_some_and(|group| !group.deleting) {
            self.headroom_users.insert(group, headroom);
        } else {
            self.headroom_users.remove(&group);
        }
        let sharing = self.headroom_users.values().filter(|it| matches!(it, Headroom::Shared { .. })).count();
        self.headroom_parts = (self.headroom_users.len() - sharing + sharing.min(1)) as u64;
    }

    /// The blocks above the reserve that the data of this group must leave free.
    pub(super) fn headroom_closed_to(&self, group: GroupId) -> u64 {
        if self.may_use_headroom(group) { 0 } else { self.headroom_blocks() }
    }

    pub(super) fn headroom_blocks(&self) -> u64 {
        let slots_max = HEADROOM_SLOTS_MAX.min(self.layout.slots / HEADROOM_SHARE);
        slots_max.min(self.headroom_parts * HEADROOM_SLOTS_EACH) * SLOT_BLOCKS
    }

    /// Cancels the reservations for entries from `index` on, which were truncated, or whose append was refused.
    pub fn unreserve(&mut self, group: GroupId, index: u64) {
        let Some(found) = self.groups.get_mut(&group) else { return };
        let dropped: u64 = found.reservations.split_off(&index).values().sum();
        self.reserved_blocks -= dropped;
        self.reserved_blocks_at_restart -= dropped + found.applied_reservations.split_off(&index).values().sum::<u64>();
    }

    pub(super) fn set_reservation(&mut self, group: GroupId, index: u64, blocks: u64) -> Result<(), StoreError> {
        let found = self.groups.get_mut(&group).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        if blocks > 0 && index > found.applied {
            let replaced = found.reservations.insert(index, blocks).unwrap_or(0);
            self.reserved_blocks = self.reserved_blocks + blocks - replaced;
            self.reserved_blocks_at_restart = self.reserved_blocks_at_restart + blocks - replaced;
        }
        Ok(())
    }

    /// See [`Store::reserve_recovered_footprint`](crate::store::Store::reserve_recovered_footprint).
    pub(crate) fn reserve_recovered_footprint(&mut self, group: GroupId, index: u64, footprint: Footprint) {
        let payload = self.groups.get(&group).and_then(|found| found.reservations.get(&index)).copied().unwrap_or(0);
        let blocks = payload + Need::of(0, footprint).blocks;
        // A group that does not exist needs nothing.
        let _ = self.set_reservation(group, index, blocks);
    }

    /// Ends the reservations for entries up to `index`, which are applied: their layer needs the space now.
    pub(super) fn end_reservations(&mut self, group: GroupId, index: u64) {
        let Some(found) = self.groups.get_mut(&group) else { return };
        while let Some((index, blocks)) = found.reservations.pop_first_if(|first, _| *first <= index) {
            self.reserved_blocks -= blocks;
            found.applied_reservations.insert(index, blocks);
        }
    }

    /// The entry was applied without effect, as a fenced write or a repeated snapshot is. No checkpoint follows from it,
    /// so writes on a full disk must not wait for one.
    pub fn end_unused_reservation(&mut self, group: GroupId, index: u64) {
        if self.groups.get(&group).is_some_and(|found| found.reservations.contains_key(&index)) {
            self.end_reservations(group, index);
        }
    }

    /// Ends all reservations for entries up to `index`, which a checkpoint has passed.
    pub(super) fn pass_reservations(&mut self, group: GroupId, index: u64) {
        self.end_reservations(group, index);
        let Some(found) = self.groups.get_mut(&group) else { return };
        while let Some((_, blocks)) = found.applied_reservations.pop_first_if(|first, _| *first <= index) {
            self.reserved_blocks_at_restart -= blocks;
        }
    }

    /// Behaves as if other groups had used everything except the reserve. Simulations fill disks this way in no time.
    pub fn set_full(&mut self, full: bool) {
        self.full = full;
    }

    pub(super) fn available_blocks(&self) -> u64 {
        self.available_without(0)
    }

    /// The available blocks after reservations of `ended` blocks have ended.
    pub(super) fn available_without(&self, ended: u64) -> u64 {
        let reserved = (self.reserved_blocks - ended).max(self.reserved_blocks_at_restart);
        let available = (self.allocator.free_slots() * SLOT_BLOCKS).saturating_sub(reserved);
        if self.full { available.min(self.kept(4)) } else { available }
    }

    /// Blocks that remain free for an operation that must leave this many quarters of the reserve.
    pub(super) fn kept(&self, quarters: u64) -> u64 {
        let reserve = (self.layout.slots / RESERVE_SHARE).clamp(RESERVE_SLOTS_MIN, RESERVE_SLOTS_MAX) * SLOT_BLOCKS;
        reserve / 4 * quarters + self.longest_state * SLOT_BLOCKS
    }

    /// Blocks that a checkpoint may use beside those that its layer needs, which are `own`. The layer's reservation is
    /// an upper bound. Other reservations are left untouched.
    pub(super) fn free_beside(&self, own: u64) -> u64 {
        let own = if bugs::CHECKPOINT_WAITS_FOR_ITSELF.is_planted() { 0 } else { own };
        (self.allocator.free_slots() * SLOT_BLOCKS).saturating_sub(self.reserved_blocks - own)
    }

    /// Requests the checkpoints that memory or space require. Cheap while neither is short.
    pub(super) fn request_checkpoints(&mut self) {
        let owed = self.reserved_blocks_at_restart + self.payload_slots * SLOT_BLOCKS;
        let half = (self.allocator.free_slots() + self.payload_slots) * SLOT_BLOCKS / 2;
        let tight = self.available_blocks() < 2 * self.kept(4) + self.headroom_blocks()
            || owed > half && !self.groups.values().any(|group| group.requested);
        while self.unrequested_bytes > self.limits.overlay_bytes || tight && self.unrequested_bytes > 0 {
            // The group with the largest overlay; of equal ones the first.
            let largest = self.groups.iter().rev().filter(|(_, group)| !group.requested);
            let largest = largest.max_by_key(|(_, group)| group.active.bytes()).map(|(group, _)| *group);
            self.request_checkpoint(largest.expect("the bytes belong to some group"));
            if tight {
                return;
            }
        }
    }

    pub(super) fn request_checkpoint(&mut self, group: GroupId) {
        let found = self.groups.get_mut(&group).expect("it was found by the caller");
        found.requested = true;
        self.unrequested_bytes -= found.active.bytes();
        self.events.push(StoreEvent::CheckpointNeeded { group });
    }

    /// Chooses where a state is stored, using at most `blocks_max` blocks, and returns the writes that store it. The slots
    /// are allocated immediately, so that a checkpoint that was accepted has them.
    pub(super) fn place_state(
        &mut self,
        state: &Bytes,
        blocks_max: u64,
    ) -> Result<(StateHome, VecDeque<Job>), StoreError> {
        let slots = slots_for_state(state);
        if slots == 0 {
            return Ok((StateHome::Inline(state.clone()), VecDeque::new()));
        }
        self.longest_state = self.longest_state.max(slots);
        if blocks_max < slots * SLOT_BLOCKS {
            return Err(StoreError::Full);
        }
        let mut jobs = VecDeque::new();
        let mut block_numbers = Vec::new();
        for start in (0..state.len()).step_by(SLOT_BYTES) {
            let block_number = self.allocator.take_slot().expect("the free slots were counted above");
            block_numbers.push(block_number);
            jobs.push_back(Job { block_number, data: state.slice(start..state.len().min(start + SLOT_BYTES)) });
        }
        let home = StateHome::Slots { block_numbers, bytes: state.len() as u32, crc: crc32c::crc32c(state) };
        Ok((home, jobs))
    }
}

impl Group {
    /// Blocks that were reserved for the layer of the next checkpoint.
    pub fn layer_needs(&self) -> u64 {
        self.active.blocks_needed() + self.repaired.blocks_needed()
    }

    /// Whether anything here is still to be written back, or to be applied.
    pub fn holds_reservations(&self) -> bool {
        self.has_changes() || !self.reservations.is_empty()
    }

    /// Whether anything here is still to be written back.
    fn has_changes(&self) -> bool {
        !self.active.is_empty() || !self.repaired.is_empty() || self.frozen.is_some() || !self.cuts.is_empty()
    }
}

/// Number of slots for a state; zero if it fits the header.
pub fn slots_for_state(state: &Bytes) -> u64 {
    if state.len() <= INLINE_STATE_BYTES_MAX { 0 } else { state.len().div_ceil(SLOT_BYTES) as u64 }
}
