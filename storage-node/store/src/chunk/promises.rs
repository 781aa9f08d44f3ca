//! Keeps the snapshots of one group out of the space that is promised to the others.
//!
//! A group *holds* the places that its maps reference. That includes those which it shares with a clone or an origin, so
//! all replicas of a volume hold about as much. It *claims* what it holds or what it is promised, whichever is more. What
//! no group claims is *spare*. A group with snapshots grows beyond its promise only into spare space.
//!
//! This module only counts. A follower that declined an entry would never get the deletion behind it, so it is the
//! leader that holds writes back, for its own disk and for those of its voters. Nothing is stored: open counts what each
//! group holds, and the owner repeats the promises.

use holdfast_types::id::GroupId;

use crate::bugs;
use crate::chunk::difference::Difference;
use crate::chunk::layout::SLOT_BLOCKS;
use crate::chunk::overlay::Layer;
use crate::chunk::space::{LONGEST_WRITE_BLOCKS, pages_for_run};
use crate::chunk::{Chunks, Group};
use crate::device::BLOCK_BYTES;
use crate::group::{Promise, PromiseUsage, SpaceLeft};

/// The sums over all groups of a disk.
#[derive(Debug, Default)]
pub struct Promises {
    /// See [`Chunks::keep_promises`].
    is_enabled: bool,
    promised_blocks: u64,
    claimed_blocks: u64,
    groups_with_promise: u64,
}

impl Group {
    /// With the states of its snapshots.
    fn stored_blocks(&self) -> u64 {
        self.account.held_blocks + self.snapshots.len() as u64 * SLOT_BLOCKS
    }

    /// An upper bound for what it will store when checkpoints have passed its whole log.
    fn expected_blocks(&self) -> u64 {
        let layers: u64 = self.layers().map(Layer::blocks_needed).sum();
        let payload_slots: usize = self.payloads.values().map(|homes| homes.0.len()).sum();
        self.stored_blocks() + layers + self.reservations.values().sum::<u64>() + payload_slots as u64 * SLOT_BLOCKS
    }

    fn has_snapshots(&self) -> bool {
        self.live_snapshots().next().is_some()
    }
}

impl Chunks {
    /// Sets whether promises count, which they do not in a cluster with overcommit.
    pub fn keep_promises(&mut self, is_enabled: bool) {
        self.promises.is_enabled = is_enabled;
    }

    pub fn promise(&mut self, group_id: GroupId, promise: Promise) {
        let Some(group) = self.groups.get_mut(&group_id) else { return };
        let data_blocks = promise.bytes.div_ceil(BLOCK_BYTES as u64).next_multiple_of(SLOT_BLOCKS);
        let blocks = data_blocks + pages_for_run(data_blocks);
        let former_blocks = std::mem::replace(&mut group.account.promised_blocks, blocks);
        group.account.limits_install = promise.limits_install;
        let sums = &mut self.promises;
        sums.promised_blocks = sums.promised_blocks + blocks - former_blocks;
        sums.groups_with_promise = sums.groups_with_promise + u64::from(blocks > 0) - u64::from(former_blocks > 0);
        self.update_claim(group_id);
    }

    /// `None` while promises do not count.
    pub(super) fn promise_usage(&self) -> Option<PromiseUsage> {
        let Promises { promised_blocks, claimed_blocks, .. } = self.promises;
        self.keeps_promises().then(|| PromiseUsage {
            excess_bytes: (claimed_blocks - promised_blocks) * BLOCK_BYTES as u64,
            spare_bytes: self.stored_spare() * BLOCK_BYTES as u64,
        })
    }

    /// About what a copy of the group with its snapshots takes. An idle group may go without a checkpoint for long, so
    /// the slots that long writes have got since then count as new, as far as that is possible.
    pub fn held_bytes(&self, group: GroupId) -> u64 {
        let Some(group) = self.groups.get(&group) else { return 0 };
        let stored_blocks = group.stored_blocks();
        let payload_slots: usize = group.payloads.values().map(|homes| homes.0.len()).sum();
        let blocks = stored_blocks + payload_slots as u64 * SLOT_BLOCKS;
        let blocks_max =
            if group.has_snapshots() { u64::MAX } else { stored_blocks.max(group.account.promised_blocks) };
        blocks.min(blocks_max) * BLOCK_BYTES as u64
    }

    /// What all groups together can claim.
    pub fn usable_bytes(&self) -> u64 {
        self.usable_blocks() * BLOCK_BYTES as u64
    }

    /// Whether the checkpoints of this group leave too little of its promise for the longest write.
    pub fn is_promise_used_up(&self, group: GroupId) -> bool {
        let is_used_up = |group: &Group| group.stored_blocks() + LONGEST_WRITE_BLOCKS > group.account.promised_blocks;
        self.groups.get(&group).is_some_and(|group| group.has_snapshots() && is_used_up(group))
    }

    /// The same for the spare space of the disk.
    pub fn is_spare_used_up(&self) -> bool {
        self.keeps_promises() && self.stored_spare() < LONGEST_WRITE_BLOCKS && !self.drops.iter().any(Difference::frees)
    }

    /// What is left of the group's promise. If that is at least `needed_blocks`, it may be more.
    pub fn promise_left(&self, group: GroupId, needed_blocks: u64) -> SpaceLeft {
        let Some(group) = self.groups.get(&group).filter(|group| group.has_snapshots()) else {
            return SpaceLeft::UNLIMITED;
        };
        let stored_left = group.account.promised_blocks.saturating_sub(group.stored_blocks());
        let mut blocks = stored_left.saturating_sub(self.pending_blocks());
        if blocks < needed_blocks && stored_left > 0 {
            blocks = group.account.promised_blocks.saturating_sub(group.expected_blocks());
        }
        let is_freeing = !group.deletions.is_empty() || self.drops.iter().any(Difference::frees);
        SpaceLeft { blocks, may_grow: is_freeing || group.is_committing() || group.holds_reservations() }
    }

    /// What is left of the spare space. If reservations take most of it, checkpoints are requested, because these replace
    /// upper bounds by what is used.
    pub fn spare_left(&mut self) -> SpaceLeft {
        if !self.keeps_promises() {
            return SpaceLeft::UNLIMITED;
        }
        let stored_spare = self.stored_spare();
        let may_grow = !self.is_spare_used_up();
        let ample_blocks = LONGEST_WRITE_BLOCKS.max(stored_spare / 2);
        let at_least = stored_spare.saturating_sub(self.pending_blocks());
        if at_least >= ample_blocks || stored_spare == 0 {
            return SpaceLeft { blocks: at_least, may_grow };
        }
        let mut blocks = stored_spare;
        let mut growing_groups = Vec::new();
        for (id, group) in self.groups.iter().filter(|(id, it)| it.has_snapshots() && !self.waits_for_leader(**id, it))
        {
            let growth = group.expected_blocks().saturating_sub(group.account.claimed_blocks);
            blocks = blocks.saturating_sub(growth);
            growing_groups.extend((growth > 0).then_some(*id));
        }
        if blocks < ample_blocks {
            growing_groups.into_iter().for_each(|group| self.request_write_back(group));
        }
        SpaceLeft { blocks, may_grow }
    }

    /// Requests a checkpoint of the group, if it has changes and none was requested.
    pub fn request_write_back(&mut self, group_id: GroupId) {
        if self.groups.get(&group_id).is_some_and(|group| !group.requested && !group.active.is_empty()) {
            self.request_checkpoint(group_id);
        }
    }

    /// Whether installing these blocks would take space that is promised to another group, and must not.
    pub(super) fn install_breaks_promise(&mut self, group: GroupId, blocks: u64) -> bool {
        self.groups[&group].account.limits_install
            && self.promise_left(group, blocks).blocks < blocks
            && self.spare_left().blocks < blocks
    }

    /// The maps of the group reference so many more blocks.
    pub(super) fn hold(&mut self, group_id: GroupId, blocks: u64) {
        self.groups.get_mut(&group_id).expect("the caller has found the group").account.held_blocks += blocks;
        self.update_claim(group_id);
    }

    /// No map of the group references these blocks any more. A start has not counted those below a lost page.
    pub(super) fn stop_holding(&mut self, group_id: GroupId, blocks: u64) {
        let Some(group) = self.groups.get_mut(&group_id) else { return };
        group.account.held_blocks = group.account.held_blocks.saturating_sub(blocks);
        self.update_claim(group_id);
    }

    /// The group was deleted.
    pub(super) fn close_account(&mut self, group: &Group) {
        self.promises.promised_blocks -= group.account.promised_blocks;
        self.promises.claimed_blocks -= group.account.claimed_blocks;
        self.promises.groups_with_promise -= u64::from(group.account.promised_blocks > 0);
    }

    pub(super) fn update_claim(&mut self, group_id: GroupId) {
        let Some(group) = self.groups.get_mut(&group_id) else { return };
        let claim = group.stored_blocks().max(group.account.promised_blocks);
        let former_claim = std::mem::replace(&mut group.account.claimed_blocks, claim);
        self.promises.claimed_blocks = self.promises.claimed_blocks + claim - former_claim;
    }

    /// A single group takes nothing from another, and more than the disk has cannot be kept.
    fn keeps_promises(&self) -> bool {
        self.promises.is_enabled
            && self.promises.groups_with_promise > 1
            && self.promises.promised_blocks <= self.layout.slots * SLOT_BLOCKS
            && !bugs::SNAPSHOTS_TAKE_PROMISED_SPACE.is_planted()
    }

    /// The reserve counts twice: groups that have filled their promises still need reservations to overwrite their data.
    fn usable_blocks(&self) -> u64 {
        (self.layout.slots * SLOT_BLOCKS).saturating_sub(2 * self.kept(4) + self.headroom_blocks())
    }

    fn stored_spare(&self) -> u64 {
        self.usable_blocks().saturating_sub(self.promises.claimed_blocks)
    }

    /// What the logs of all groups may add to what is stored.
    fn pending_blocks(&self) -> u64 {
        self.reserved_blocks + self.payload_slots * SLOT_BLOCKS
    }
}
