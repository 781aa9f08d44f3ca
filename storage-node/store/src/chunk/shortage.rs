//! Checkpoints that find no space on the disk wait here, and continue when there is some.
//!
//! Lack of space is not a failure: no durable header references the places that the checkpoint has allocated, and its
//! intent covers the blocks that it has overwritten in place. A checkpoint that runs out of space frees what it has
//! allocated, and its layer stays where reads find it. Operations that free space need almost none themselves:
//! deletions, and checkpoints of other groups, overtake the waiting ones.
//!
//! Reservations exist to avoid this; see `space`. It still happens if an earlier version filled the log with smaller
//! reservations, and if the file system below the disk has less space than the disk reports.
//!
//! # Discards in parts
//!
//! A layer may discard more than there is space to record in one checkpoint, because its new map pages exist beside the
//! former ones until a header references them. In that case the leaves that the layer only zeroes are written first, as
//! many as there is space for, and each part frees more than it used. The header of a part is that of the last
//! checkpoint, P, with another map and `write_back_to` = W, the index of the layer's last change. That mark describes
//! the map correctly: blocks may be as of records of (P, W], nothing is read before those are applied again, and
//! applying them again gives exactly the state after each. Zeroing twice changes nothing, and a leaf that the layer
//! writes data to is in no part. If snapshots or other groups of the family keep the discarded data, parts would free
//! no space, and are not used.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use holdfast_types::id::GroupId;

use crate::chunk::commit::{Commit, CommitIo};
use crate::chunk::header::state_slots;
use crate::chunk::layout::{Named, SLOT_BLOCKS};
use crate::chunk::page::FAN_OUT_BITS;
use crate::chunk::{Chunks, Pending};
use crate::group::StoreEvent;
use crate::ops::OpId;

#[derive(Debug, Default)]
pub struct Shortage {
    waiting: VecDeque<Waiting>,
    /// Groups whose checkpoint was refused, with the number of blocks that it needs beside its layer's. It is requested
    /// again when they are free.
    refused: BTreeMap<GroupId, u64>,
    /// Groups whose checkpoint found no space below the disk (in the file system that contains it), until a checkpoint
    /// is done.
    below: BTreeSet<GroupId>,
}

/// A checkpoint that restarts once more blocks are free than when it returned its own.
#[derive(Debug)]
struct Waiting {
    commit: Commit,
    free_before: u64,
    /// Leaves below this one were already written in parts.
    next_leaf: u64,
    /// Whether a part of it is under way.
    in_parts: bool,
}

impl Shortage {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.refused.is_empty()
    }

    /// Records that the part under way is done. `None`: it found no space either, and there are no more parts.
    pub fn on_part(&mut self, group: GroupId, next_leaf: Option<u64>) {
        let waiting = self.waiting.iter_mut().find(|waiting| waiting.commit.group() == group);
        let waiting = waiting.expect("a checkpoint waits for its parts");
        (waiting.in_parts, waiting.next_leaf) = (false, next_leaf.unwrap_or(u64::MAX));
    }

    /// Records that the group makes a checkpoint, or tries to.
    pub fn on_attempt(&mut self, group: GroupId) {
        self.refused.remove(&group);
    }

    /// Records that a checkpoint of the group is done, or that the group is deleted.
    pub fn on_checkpoint(&mut self, group: GroupId) {
        self.below.remove(&group);
    }

    /// Whether the group's checkpoint is waiting for space.
    pub fn is_waiting(&self, group: GroupId) -> bool {
        self.waiting.iter().any(|waiting| waiting.commit.group() == group && !waiting.in_parts)
    }
}

impl Chunks {
    /// Cancels the checkpoint under way, which has found no space, once nothing of it is in flight.
    pub(super) fn hand_back(&mut self, commit: Commit) {
        if !commit.is_at_rest() {
            self.commit = Some(commit);
            return;
        }
        let (group, is_part) = (commit.group(), commit.is_part());
        let (commit, taken) = commit.restart();
        self.free_unused(taken);
        if is_part {
            self.shortage.on_part(group, None);
            return;
        }
        let free_before = self.allocator.free_blocks();
        self.shortage.waiting.push_back(Waiting { commit, free_before, next_leaf: 0, in_parts: false });
    }

    /// The next leaves that the group's layer only zeroes, as many as there are free blocks for their pages. `None` if
    /// there are none, or if they would free no space.
    fn next_part(&self, group: GroupId, from: u64) -> Option<BTreeSet<u64>> {
        let found = &self.groups[&group];
        let keeps = found.shared_to().is_some() || found.cloned_to > 0 || !found.freezes.is_empty();
        let layer = found.frozen.as_ref().filter(|layer| !keeps && !layer.has_installed())?;
        let (mut leaves, mut pages) = (BTreeSet::new(), 0);
        for leaf in layer.leaves().range(from..).filter(|leaf| layer.only_zeroes(**leaf)) {
            // The leaf's page, and those above it that it does not share with the previous leaf.
            let before = leaves.last().copied();
            let above = |leaf: u64, level: u8| leaf >> (FAN_OUT_BITS * u32::from(level));
            let is_new = |level: &u8| before.is_none_or(|before| above(before, *level) != above(*leaf, *level));
            pages += (0..=found.header.root.level).filter(is_new).count() as u64;
            if pages > self.allocator.free_blocks() {
                break;
            }
            leaves.insert(*leaf);
        }
        Some(leaves).filter(|leaves| !leaves.is_empty() && found.header.root.page.is_some())
    }

    /// Frees places that no durable header has ever referenced.
    fn free_unused(&mut self, taken: Vec<Named>) {
        for named in taken {
            if let Named::Page(block_number) = named {
                self.cache.forget(block_number);
            }
            self.allocator.free(named);
        }
    }

    /// Records that a checkpoint was refused because it needs this many slots beside those of its layer.
    pub(super) fn note_refused(&mut self, group: GroupId, slots: u64) {
        self.shortage.refused.insert(group, slots * SLOT_BLOCKS);
    }

    /// Continues the checkpoints that have space now.
    pub(super) fn continue_waiting(&mut self) {
        if self.shortage.is_empty() {
            return;
        }
        for waiting in std::mem::take(&mut self.shortage.waiting) {
            self.advance_waiting(waiting);
        }
        for (group, blocks) in std::mem::take(&mut self.shortage.refused) {
            let Some(found) = self.groups.get(&group).filter(|found| !found.deleting) else { continue };
            if found.is_committing() || self.free_beside(found.layer_needs()) < blocks {
                self.shortage.refused.insert(group, blocks);
            } else {
                self.events.push(StoreEvent::CheckpointNeeded { group });
            }
        }
    }

    /// Queues the checkpoint's next part, or the checkpoint itself if it has more space than before. Otherwise it keeps
    /// waiting.
    fn advance_waiting(&mut self, mut waiting: Waiting) {
        let group = waiting.commit.group();
        if !waiting.in_parts {
            let part = self.next_part(group, waiting.next_leaf);
            let header = &self.groups[&group].header;
            if let Some(leaves) = part {
                waiting.in_parts = true;
                self.commits.push_back(Commit::part(header.clone(), leaves, self.next_read));
            } else if self.allocator.free_blocks() > waiting.free_before {
                // Its parts have changed the map, and a thaw may have released slots that are still being read.
                (waiting.commit.header.root, waiting.commit.header.counts) = (header.root, header.counts);
                waiting.commit.wait_for_reads_below(self.next_read);
                self.commits.push_back(waiting.commit);
                return;
            } else {
                // Once space is freed, the checkpoint restarts with all its parts.
                waiting.next_leaf = u64::MAX;
            }
        }
        self.shortage.waiting.push_back(waiting);
    }

    /// Whether the operation writes data that a checkpoint would write elsewhere if it restarted.
    pub(crate) fn is_of_checkpoint(&self, id: OpId) -> bool {
        let writes = matches!(self.pending.get(&id), Some(Pending::Commit(CommitIo::Write)));
        writes && self.commit.as_ref().is_some_and(Commit::can_restart)
    }

    /// Stops a checkpoint for which the disk has space, but the file system below the disk has none.
    pub(super) fn stop_without_space_below(&mut self, commit: &mut Commit) {
        self.shortage.below.insert(commit.group());
        // Slots that were in use before have their space in the file system, and the first slots were used first.
        self.allocator.search_from_start();
        commit.starve();
    }

    pub(crate) fn lacks_space_below(&self) -> bool {
        !self.shortage.below.is_empty()
    }

    /// Restarts every waiting checkpoint, whatever has become free.
    pub(crate) fn retry_waiting(&mut self) {
        self.shortage.waiting.iter_mut().for_each(|waiting| waiting.free_before = 0);
        self.advance();
    }

    /// Cancels the waiting checkpoint of a group that is being deleted. Returns whether there was one.
    pub(super) fn drop_waiting(&mut self, group: GroupId) -> bool {
        let of_group = |waiting: &Waiting| waiting.commit.group() == group && !waiting.in_parts;
        let Some(at) = self.shortage.waiting.iter().position(of_group) else { return false };
        let Waiting { commit, .. } = self.shortage.waiting.remove(at).expect("it was found above");
        let found = self.groups.get_mut(&group).expect("a commit belongs to a group");
        let layer = found.frozen.take().expect("a checkpoint has frozen a layer");
        self.reserved_blocks -= layer.blocks_needed();
        let mut unused: Vec<Named> = commit.table.iter().map(|block_number| Named::Slot(*block_number)).collect();
        if commit.header.state != found.header.state {
            unused.extend(state_slots(&commit.header.state));
        }
        self.free_unused(unused);
        self.shortage.on_checkpoint(group);
        true
    }
}
