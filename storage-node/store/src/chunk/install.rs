//! Installs a delta: slots of another replica replace a group's own, each with its own index.
//!
//! This module does not decide what to fetch, or from which replica. The caller compares maps with
//! [`Chunks::changed_since`], passes in the slots that differ, and finishes with the sender's state.
//!
//! # Why an install survives a crash at any point
//!
//! Let P be the checkpoint before the install and S the sender's. Installed slots are collected in a layer of their
//! own, which any number of calls of [`Chunks::commit_install`] write out. Each call makes a checkpoint that keeps P's
//! index, position and state, and sets the mark `installing` in the header, because slots as of P are from then on
//! mixed with slots as of S. Installed slots are always written to new places, so the map before a commit stays intact
//! until the header after it is durable. No intent is needed, and no block is in doubt. [`Chunks::finish_install`]
//! writes only a header, which sets S and removes the mark. It refuses a map whose hash is not the sender's.
//!
//! A crash therefore leaves P as it was, or P with the mark and some newer slots, or S. With the mark, nothing is read
//! or applied, before or after a restart. The indices in the map show which slots have arrived, so an install that
//! continues, with the same delta or a later one, need not copy them again. While the mark is set, records above P stay
//! in the WAL, as after any checkpoint at P.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::chunk::commit::{Commit, Job, Kind};
use crate::chunk::header::{Header, state_slots};
use crate::chunk::layout::{BlockNumber, Named, SLOT_BLOCKS, SLOT_BYTES};
use crate::chunk::overlay::Layer;
use crate::chunk::page::{BLOCKS_MAX, INDEX_MAX, LEVEL_MAX, Leaf};
use crate::chunk::slot_copy::RepairEvent;
use crate::chunk::{Chunks, check_state};
use crate::device::BLOCK_BYTES;
use crate::group::{GroupState, InstallError, InstalledSlot, StoreError};

/// The first slot number that no map can contain.
pub const SLOT_NUMBERS_MAX: u64 = BLOCKS_MAX / SLOT_BLOCKS;

impl Chunks {
    /// Adds a slot of a delta towards the index `towards`. The slot is in memory until [`Chunks::commit_install`]. The
    /// group is neither read nor applied to until [`Chunks::finish_install`]. Returns `Busy` if an entry above the last
    /// checkpoint is applied, and `Full` if the disk has no space for the slot: the group is then unchanged, and
    /// checkpoints of other groups may free space. Reservations for records up to `towards` end, because these records
    /// will not be applied any more.
    ///
    /// # Panics
    /// If the slot lies beyond every map, its index is above `towards`, or data and checksums are not those of the
    /// present blocks.
    pub fn install(&mut self, group: GroupId, towards: u64, slot: InstalledSlot) -> Result<(), StoreError> {
        self.check_running()?;
        let present = slot.present.count_ones() as usize;
        assert!(slot.slot < SLOT_NUMBERS_MAX, "slot {} is beyond every map", slot.slot);
        assert!(slot.index <= towards && towards < INDEX_MAX, "index {} in a delta to {towards}", slot.index);
        assert!(
            slot.data.len() == present * BLOCK_BYTES && slot.checksums.len() == present,
            "data and checksums for each present block"
        );
        let found = self.groups.get(&group).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        if found.damaged {
            return Err(StoreError::Damaged);
        }
        let layers = found.active.is_empty() && found.repaired.is_empty();
        let idle = !found.is_committing() && layers && found.applied == found.header.index;
        if !found.installing && !idle {
            return Err(self.refuse_as_busy(group));
        }
        // Entries up to `towards` will not be applied. A slot without data needs no more space than a discard.
        let reserved =
            found.reservations.iter().take_while(|(index, _)| **index <= towards).map(|(_, blocks)| blocks).sum();
        let pages = u64::from(LEVEL_MAX) + 1;
        let kept_from_data = self.kept(4) + self.headroom_closed_to(group);
        let needed = if present > 0 { SLOT_BLOCKS + pages + kept_from_data } else { pages + self.kept(1) };
        if self.available_without(reserved) < needed {
            self.request_checkpoints();
            return Err(StoreError::Full);
        }
        if present > 0 && self.install_breaks_promise(group, SLOT_BLOCKS + pages) {
            return Err(StoreError::Full);
        }
        self.end_reservations(group, towards);
        let found = self.groups.get_mut(&group).expect("it was found above");
        found.installing = true;
        found.installing_to = found.installing_to.max(towards);
        let (blocks_before, bytes_before) = (found.active.blocks_needed(), found.active.bytes());
        found.active.install(slot);
        self.count_change(group, blocks_before, bytes_before);
        self.request_checkpoints();
        Ok(())
    }

    /// Makes every slot added so far durable, with the mark; `CheckpointDone` at the index of the last checkpoint
    /// follows.
    ///
    /// # Panics
    /// If no slot was ever added.
    pub fn commit_install(&mut self, group: GroupId, wal_sequence: u64, hard_state: Bytes) -> Result<(), StoreError> {
        self.check_running()?;
        let found = self.groups.get(&group).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        assert!(found.installing, "{group} has no slot of a delta");
        let mut header = found.header.clone();
        header.installing = found.installing_to;
        header.wal_sequence = wal_sequence;
        header.hard_state = hard_state;
        let state = GroupState { hard_state: header.hard_state.clone(), position: Bytes::new(), state: Bytes::new() };
        check_state(&state)?;
        self.queue_checkpoint(group, header, VecDeque::new(), None)
    }

    /// Finishes the install: the group has the sender's contents at `index`, with `state` as of it; `CheckpointDone`
    /// follows. Every slot must be committed before. Also used for a delta without any slot.
    ///
    /// `snapshots`: the snapshots that the state lists. One at `index` itself is taken now if it does not exist here.
    /// In that case older ones may be missing, because the log deletes them later. Otherwise all of them must exist
    /// here. Any other snapshot here is deleted.
    ///
    /// # Panics
    /// If `index` is below the last checkpoint.
    pub fn finish_install(
        &mut self,
        group: GroupId,
        index: u64,
        wal_sequence: u64,
        state: GroupState,
        hash: u128,
        snapshots: &[u64],
    ) -> Result<(), InstallError> {
        self.check_running()?;
        check_state(&state)?;
        let found = self.groups.get(&group).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        if found.damaged {
            return Err(StoreError::Damaged.into());
        }
        if found.is_committing() || !found.active.is_empty() || found.applied != found.header.index {
            return Err(self.refuse_as_busy(group).into());
        }
        assert!(index >= found.header.index, "{group} is installed at {index}, behind {}", found.header.index);
        let Some(counts) = found.header.counts else {
            self.repair_events.push(RepairEvent::Unknown { group });
            return Err(InstallError::MapLost);
        };
        if counts.hash != hash && !crate::bugs::INSTALL_ANY_MAP.is_planted() {
            return Err(InstallError::Hash { found: counts.hash, expected: hash });
        }
        let held: BTreeSet<u64> = found.live_snapshots().filter(|held| !found.deletions.contains_key(held)).collect();
        let requested: BTreeSet<u64> = snapshots.iter().copied().collect();
        let missing: Vec<u64> = requested.difference(&held).copied().filter(|missing| *missing != index).collect();
        let taken = requested.contains(&index) && !held.contains(&index);
        if let Some(first) = missing.first().filter(|_| !requested.contains(&index)) {
            return Err(InstallError::Snapshots { first: *first, count: missing.len() });
        }
        let snapshot = taken.then(|| (state.position.clone(), state.state.clone()));
        if snapshot.is_some() && state.state.len() > SLOT_BYTES {
            return Err(StoreError::TooLarge { what: "state with a snapshot", limit: SLOT_BYTES }.into());
        }
        let removed: Vec<u64> = held.difference(&requested).copied().collect();
        let mut header = found.header.clone();
        let blocks_max = self.free_beside(found.layer_needs());
        let (home, jobs) = self.place_state(&state.state, blocks_max)?;
        header.index = index;
        header.installing = 0;
        header.wal_sequence = wal_sequence;
        header.hard_state = state.hard_state;
        header.position = state.position;
        header.state = home;
        let deletions = &mut self.groups.get_mut(&group).expect("it was found above").deletions;
        deletions.extend(removed.into_iter().map(|removed| (removed, index)));
        self.queue_checkpoint(group, header, jobs, snapshot)?;
        // Records up to `index` will not be applied any more.
        self.end_reservations(group, index);
        Ok(())
    }

    /// Freezes the active layer and queues the checkpoint that writes it out.
    pub(super) fn queue_checkpoint(
        &mut self,
        group: GroupId,
        header: Header,
        jobs: VecDeque<Job>,
        snapshot: Option<(Bytes, Bytes)>,
    ) -> Result<(), StoreError> {
        let found = self.groups.get_mut(&group).ok_or(StoreError::UnknownGroup)?;
        if found.is_committing() {
            return Err(self.refuse_as_busy(group));
        }
        let (applied, bytes) = (header.index, found.active.bytes());
        let layer = std::mem::take(&mut found.active);
        if let Err(refused) = self.queue_layer(group, header, jobs, layer, snapshot) {
            let (layer, error) = *refused;
            self.groups.get_mut(&group).expect("it was found above").active = layer;
            return Err(error);
        }
        let found = self.groups.get_mut(&group).expect("it was found above");
        found.applied = applied;
        if !found.requested {
            self.unrequested_bytes -= bytes;
        }
        self.advance();
        Ok(())
    }

    /// Queues the checkpoint that writes a layer out. If there is no space for what it writes beside the layer, the
    /// layer is returned, and the slots allocated for the state are freed.
    pub(super) fn queue_layer(
        &mut self,
        group: GroupId,
        header: Header,
        jobs: VecDeque<Job>,
        layer: Layer,
        snapshot: Option<(Bytes, Bytes)>,
    ) -> Result<(), Box<(Layer, StoreError)>> {
        let blocks_max = self.free_beside(layer.blocks_needed() + self.groups[&group].repaired.blocks_needed());
        let table = match self.place_table(group, header.index, snapshot.is_some(), blocks_max) {
            Ok(table) => table,
            Err(error) => {
                if header.state != self.groups[&group].header.state {
                    state_slots(&header.state).into_iter().for_each(|named| self.allocator.free(named));
                }
                return Err(Box::new((layer, error)));
            }
        };
        let barrier = self.next_read;
        let found = self.groups.get_mut(&group).expect("the caller has checked the group");
        found.begin_commit();
        found.snapshot_under_way = snapshot.as_ref().map(|_| header.index);
        let layer = Arc::new(self.with_repaired(group, layer));
        self.groups.get_mut(&group).expect("it was found above").frozen = Some(layer);
        let mut commit = Commit::new(Kind::Checkpoint, header, jobs, barrier);
        commit.snapshot = snapshot;
        commit.table = table;
        self.commits.push_back(commit);
        Ok(())
    }

    /// Replaces the i-th slot of a leaf with an installed one.
    pub(super) fn plan_installed(&mut self, commit: &mut Commit, leaf: &mut Leaf, i: usize, installed: &InstalledSlot) {
        let first = i * SLOT_BLOCKS as usize;
        leaf.checksums[first..first + SLOT_BLOCKS as usize].fill(0);
        let entry = &mut leaf.slots[i];
        if !entry.block_number.is_none() {
            commit.free(Named::Slot(entry.block_number), Some(entry.born));
            commit.count(|counts| counts.slots -= 1);
        }
        (entry.index, entry.present, entry.lost) = (installed.index, installed.present, 0);
        (entry.block_number, entry.born) = (BlockNumber::NONE, 0);
        if installed.present == 0 {
            return;
        }
        let Some(block_number) = self.allocator.take_slot() else { return self.stop_without_space(commit) };
        (entry.block_number, entry.born) = (block_number, commit.header.era);
        commit.taken.push(Named::Slot(block_number));
        commit.count(|counts| counts.slots += 1);
        let blocks = (0..SLOT_BLOCKS).filter(|block| installed.present & (1 << block) != 0);
        for (n, block) in blocks.enumerate() {
            leaf.checksums[first + block as usize] = installed.checksums[n];
            // Adjacent blocks are written together; see `submit`.
            let data = installed.data.slice(n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES);
            commit.jobs.push_back(Job { block_number: BlockNumber(block_number.0 + block), data });
        }
    }
}
