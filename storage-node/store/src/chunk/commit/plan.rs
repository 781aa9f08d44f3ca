//! Plans what a checkpoint writes: a place for every changed slot, and a new page for every changed page of the map.
//!
//! Planning goes level by level, from the leaves up, so that the places and checksums of a page's children are known
//! when the page is made. A plan only allocates places and queues jobs; no reader finds anything that it makes before
//! the header is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::bugs;
use crate::chunk::Chunks;
use crate::chunk::commit::{Commit, CopyJob, Job};
use crate::chunk::header::Header;
use crate::chunk::layout::{BlockNumber, Named, SLOT_BLOCKS};
use crate::chunk::overlay::{Content, Layer, Piece, Pieces};
use crate::chunk::page::{Child, FAN_OUT_BITS, LEAF_BLOCKS, Leaf, Page, PageRef, Root, SlotEntry};
use crate::chunk::walk::{Found, Waiter, Walk};

/// Planning pauses while more jobs than this wait to be submitted.
const JOBS_MAX: usize = 256;
/// Map pages searched for at the same time.
const WALKS_MAX: usize = 32;

/// Progress of the new map, level by level.
#[derive(Debug, Default)]
pub struct Plan {
    level: u8,
    /// Level of the new root.
    pub top: u8,
    pub todo: BTreeSet<u64>,
    walking: usize,
    /// References to the new pages of the level below. `None`: the page no longer exists.
    below: BTreeMap<u64, Option<Child>>,
    /// The same for the level being planned.
    done: BTreeMap<u64, Option<Child>>,
    pub finished: bool,
}

impl Plan {
    /// Whether a map page is being read for the plan.
    pub fn is_walking(&self) -> bool {
        self.walking > 0
    }
}

impl Chunks {
    pub(in crate::chunk) fn walk_for_commit(&mut self, walk: Walk) {
        let mut commit = self.commit.take().expect("a walk of a commit is under way");
        commit.plan.walking -= 1;
        if !commit.is_starved() {
            self.look_up(&mut commit, walk);
        }
        self.commit = Some(commit);
    }

    pub(super) fn plan(&mut self, commit: &mut Commit) {
        while !commit.plan.finished && !commit.is_starved() {
            let has_turn =
                |commit: &Commit| commit.plan.walking < WALKS_MAX && commit.jobs.len() + commit.copies.len() < JOBS_MAX;
            while has_turn(commit) && !commit.is_starved() {
                let Some(number) = commit.plan.todo.pop_first() else { break };
                let group = &self.groups[&commit.header.group];
                match Walk::new(group, group.header.root, commit.plan.level, number) {
                    Some(walk) => self.look_up(commit, walk),
                    None => self.plan_page(commit, number, &Found::Absent),
                }
            }
            if commit.plan.walking > 0 || !commit.plan.todo.is_empty() || commit.is_starved() {
                return;
            }
            self.finish_level(commit);
        }
    }

    fn look_up(&mut self, commit: &mut Commit, walk: Walk) {
        let number = walk.number;
        match self.find(walk, |walk| Waiter::Commit { walk }) {
            Some(found) => self.plan_page(commit, number, &found),
            None => commit.plan.walking += 1,
        }
    }

    /// Makes the new version of a page of the level being planned, if the page changes.
    fn plan_page(&mut self, commit: &mut Commit, number: u64, found: &Found) {
        let level = commit.plan.level;
        let (absent, lost) = (Page::empty(level), Page::lost(level));
        let (old, old_at) = match found {
            Found::Page { at, page } => (&**page, Some(*at)),
            Found::Absent => (&absent, None),
            Found::Lost { at } => (&lost, *at),
        };
        if matches!(found, Found::Lost { .. }) {
            commit.header.counts = None;
        }
        let mut new = if level == 0 {
            let Some(leaf) = self.plan_leaf(commit, number, old.leaf()) else { return };
            let slots = (number * leaf.slots.len() as u64..).zip(&leaf.slots);
            let lost = slots.filter(|(_, entry)| entry.lost != 0).map(|(slot, _)| slot);
            self.report_corrupt(commit.header.group, None, lost.collect());
            Page::Leaf(Box::new(leaf))
        } else {
            let mut inner = old.inner().clone();
            for (child, page) in commit.plan.below.range(number << FAN_OUT_BITS..(number + 1) << FAN_OUT_BITS) {
                inner.children[(child & 0xff) as usize] = *page;
            }
            Page::Inner(Box::new(inner))
        };
        if let Some(at) = old_at {
            let born = matches!(found, Found::Page { .. }).then(|| old.born());
            commit.free(Named::Page(at.block_number), born);
            commit.count(|counts| counts.pages -= 1);
        }
        if new.is_empty() {
            commit.plan.done.insert(number, None);
            return;
        }
        let Some(block_number) = self.allocator.take_page() else { return self.stop_without_space(commit) };
        new.set_born(commit.header.era);
        let data = new.encode(&commit.header.family.page(level, number), commit.header.generation);
        let page = PageRef { block_number, crc: crc32c::crc32c(&data) };
        commit.plan.done.insert(number, Some(Child { page, index: new.index() }));
        commit.taken.push(Named::Page(block_number));
        commit.count(|counts| counts.pages += 1);
        commit.jobs.push_back(Job { block_number, data: Bytes::from(data) });
        // No read finds the page in the cache before the header is durable, and by then the page is written.
        self.cache.insert(block_number, Arc::new(new));
    }

    /// Assigns every changed slot of a leaf its place and checksums. `None`: the leaf does not change.
    fn plan_leaf(&mut self, commit: &mut Commit, number: u64, old: &Leaf) -> Option<Leaf> {
        let group = &self.groups[&commit.header.group];
        let layer = group.frozen.clone().expect("a checkpoint plans a frozen layer");
        let mut leaf = old.clone();
        let first_slot = number * LEAF_BLOCKS / SLOT_BLOCKS;
        let mut later_pieces = layer.overlapping(number * LEAF_BLOCKS..(number + 1) * LEAF_BLOCKS).peekable();
        for (i, slot) in (first_slot..).take(leaf.slots.len()).enumerate() {
            if let Some(installed) = layer.installed(slot) {
                self.plan_installed(commit, &mut leaf, i, installed);
                let (before, after) = (old.slot_hash(number, i), leaf.slot_hash(number, i));
                commit.count(|counts| counts.hash = counts.hash.wrapping_sub(before).wrapping_add(after));
            }
            let pieces = take_pieces(&mut later_pieces, slot);
            if !pieces.is_empty() {
                self.plan_slot(commit, &layer, &mut leaf, i, slot, &pieces);
                let (before, after) = (old.slot_hash(number, i), leaf.slot_hash(number, i));
                commit.count(|counts| counts.hash = counts.hash.wrapping_sub(before).wrapping_add(after));
            }
            let entry = &mut leaf.slots[i];
            let forgotten = entry.index < commit.header.forget_below || bugs::TOMBSTONE_DROPPED_EARLY.is_planted();
            if entry.present == 0 && forgotten {
                entry.index = 0;
            }
        }
        (leaf != *old || layer.rewrites(number)).then_some(leaf)
    }

    fn plan_slot(
        &mut self,
        commit: &mut Commit,
        layer: &Layer,
        leaf: &mut Leaf,
        i: usize,
        slot: u64,
        pieces: &[Piece],
    ) {
        let SlotWrites { written, zeroed, mut changed } = SlotWrites::record(leaf, i, pieces);
        let entry = &mut leaf.slots[i];
        // Zeroing blocks that no replica ever stored is not a change. Blocks that this layer wrote and zeroed again are
        // a change, because another replica may have made a checkpoint in between: without a tombstone, a delta would
        // leave it the old bytes.
        if written == 0 && entry.block_number.is_none() && entry.lost == 0 && !layer.has_written(slot) {
            return;
        }
        let old = *entry;
        // Blocks taken from another replica keep an older index, and may be in the same slot as newer changes.
        entry.index = pieces.iter().map(|piece| piece.index).fold(entry.index, u64::max);
        entry.present = old.present & !zeroed | written;
        entry.lost &= !(zeroed | written);
        if entry.present == 0 {
            entry.block_number = BlockNumber::NONE;
        } else if let Some(home) = layer.home(slot) {
            // All sixteen blocks are changed here, and those written are stored in the home. From now on the map
            // references it.
            assert_eq!(written | zeroed, u16::MAX, "a payload with a home covers its slot");
            entry.block_number = home;
            changed.clear();
            commit.adopted.insert(home);
            commit.taken.push(Named::Slot(home));
            commit.count(|counts| counts.slots += 1);
        } else if old.block_number.is_none()
            || written != 0 && (layer.has_repaired(slot) || self.is_shared(commit, &old))
        {
            let Some(block_number) = self.allocator.take_slot() else { return self.stop_without_space(commit) };
            entry.block_number = block_number;
            commit.taken.push(Named::Slot(block_number));
            commit.count(|counts| counts.slots += 1);
        }
        if entry.block_number != old.block_number {
            entry.born = if entry.block_number.is_none() { 0 } else { commit.header.era };
        }
        let kept = old.present & entry.present & !written;
        let block_number = entry.block_number;
        if !old.block_number.is_none() && old.block_number != block_number {
            commit.free(Named::Slot(old.block_number), Some(old.born));
            commit.count(|counts| counts.slots -= 1);
        }
        if old.block_number != block_number && kept != 0 {
            let checksums = leaf.checksums[i * SLOT_BLOCKS as usize..][..SLOT_BLOCKS as usize].to_vec();
            commit.copies.push_back(CopyJob {
                slot,
                from: old.block_number,
                to: block_number,
                kept,
                checksums,
                changed: changed.into_vec(),
            });
        } else {
            let jobs = changed
                .into_iter()
                .map(|(block, data)| Job { block_number: BlockNumber(block_number.0 + block), data });
            commit.jobs.extend(jobs);
        }
    }

    /// Whether a slot must not be overwritten although the group's own map references it, because a snapshot, another
    /// group's map or a frozen map may reference it too.
    fn is_shared(&self, commit: &Commit, slot: &SlotEntry) -> bool {
        let latest = self.groups[&commit.header.group].freezes.last();
        commit.is_shared(slot.born)
            || commit.is_cloned(Some(slot.born))
            || latest.is_some_and(|freeze| !freeze.fresh.contains(&Named::Slot(slot.block_number)))
    }

    fn finish_level(&mut self, commit: &mut Commit) {
        let Header { root, index, write_back_to, installing, .. } = self.groups[&commit.header.group].header;
        let plan = &mut commit.plan;
        if plan.done.is_empty() {
            plan.finished = true;
            return;
        }
        if plan.level == root.level && plan.level < plan.top && root.page.is_some() {
            // The map grows: the old root, unless it was itself rewritten, becomes the first child. Parts of a
            // checkpoint or of an install may have changed it since the last checkpoint.
            let index = index.max(write_back_to).max(installing);
            plan.done.entry(0).or_insert(root.page.map(|page| Child { page, index }));
        }
        if plan.level == plan.top {
            assert_eq!(plan.done.len(), 1, "one page covers the map");
            commit.header.root = match plan.done[&0] {
                Some(child) => Root { page: Some(child.page), level: plan.top },
                None => Root::default(),
            };
            plan.finished = true;
            return;
        }
        plan.below = std::mem::take(&mut plan.done);
        plan.todo = plan.below.keys().map(|number| number >> FAN_OUT_BITS).collect();
        plan.level += 1;
    }

    /// Stops a commit whose layer needs more space than was reserved for it. The disk stays consistent: see `shortage`.
    pub(in crate::chunk) fn stop_without_space(&mut self, commit: &mut Commit) {
        commit.starve();
        if bugs::FULL_DISK_FAILS.is_planted() {
            self.fail("a checkpoint found no space that was reserved for it".to_owned());
        }
    }
}

/// Takes what the next pieces have in the slot. A piece that continues in the next slot stays.
fn take_pieces<'a>(later_pieces: &mut Peekable<impl Iterator<Item = &'a Piece>>, slot: u64) -> Pieces {
    let blocks = slot * SLOT_BLOCKS..(slot + 1) * SLOT_BLOCKS;
    let mut pieces = Pieces::new();
    while let Some(piece) = later_pieces.next_if(|piece| piece.end() <= blocks.end) {
        pieces.push(piece.within(blocks.clone()));
    }
    pieces.extend(later_pieces.peek().filter(|piece| piece.first < blocks.end).map(|piece| piece.within(blocks)));
    pieces
}

/// Lowest level of a root that covers a leaf.
pub fn level_for(leaf: u64) -> u8 {
    (0..).find(|level| leaf >> (FAN_OUT_BITS * u32::from(*level)) == 0).expect("the shift ends at zero")
}

/// What the pieces of a layer do to one slot. Bit i stands for block i.
#[derive(Default)]
struct SlotWrites {
    written: u16,
    zeroed: u16,
    /// The new data, each run with its first block in the slot.
    changed: SmallVec<(u64, Bytes), 4>,
}

impl SlotWrites {
    /// Also stores the checksums of the changed blocks in the leaf, in which the slot has the index `i`.
    fn record(leaf: &mut Leaf, i: usize, pieces: &[Piece]) -> SlotWrites {
        let mut writes = SlotWrites::default();
        for piece in pieces {
            for n in 0..piece.count as usize {
                let block = (piece.first + n as u64) % SLOT_BLOCKS;
                let checksum = match &piece.content {
                    Content::Data { checksums, .. } => {
                        writes.written |= 1 << block;
                        checksums[n]
                    }
                    Content::Zero => {
                        writes.zeroed |= 1 << block;
                        0
                    }
                };
                leaf.checksums[i * SLOT_BLOCKS as usize + block as usize] = checksum;
            }
            if let Content::Data { data, .. } = &piece.content {
                writes.changed.push((piece.first % SLOT_BLOCKS, data.clone()));
            }
        }
        writes
    }
}
