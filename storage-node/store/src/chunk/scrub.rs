//! Scrub: reads everything that headers and maps reference, so that corruption is found while other replicas still have
//! the data.
//!
//! A pass checks one group after the other: both copies of the header, the slots of a long state, every page of the map
//! (from the disk, not from the cache), and every block of every leaf that the overlay does not hide. Then, from the
//! newest snapshot to the oldest, the places that each references and the next newer map does not. This module does not
//! decide when a pass begins or how fast it proceeds: the owner requests one step after the other. Corrupt slots are
//! reported as [`RepairEvent::Corrupt`]. Headers, states and cached pages that are still in memory are written again by
//! the group's next checkpoint, without another replica.
//!
//! If the counts and the hash of a group's map are unknown because a page was lost, they are known again after a pass
//! that could read all of the map, with no checkpoint in between.
//!
//! No state is locked between two steps. A step finds its position from the root that is current then, so a pass sees
//! each leaf in one of the versions that it had during the pass, and a version written during the pass is newer than
//! the pass.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::bugs;
use crate::chunk::difference::{Beside, FoundPages, PageAt, alone};
use crate::chunk::header::{Copy, Counts, Header, StateHome};
use crate::chunk::layout::{SLOT_BLOCKS, SLOT_BYTES};
use crate::chunk::page::{FAN_OUT, FAN_OUT_BITS, LEAF_BLOCKS, LEAF_SLOTS, LEVEL_MAX, Leaf, Page, PageId, PageRef};
use crate::chunk::read::{Map, Purpose};
use crate::chunk::repair::runs_of;
use crate::chunk::slot_copy::RepairEvent;
use crate::chunk::snapshot_table::Snapshot;
use crate::chunk::walk::Waiter;
use crate::chunk::{Chunks, Pending};
use crate::device::BLOCK_BYTES;
use crate::ops::{DeviceError, DeviceOp};

/// A step continues until it has read this much, because small objects (headers, sparse leaves) are not worth a wake-up
/// each.
const STEP_BYTES: u64 = 256 << 10;

/// The state of a pass between steps and within a step.
#[derive(Debug, Default)]
pub struct Scrub {
    /// `None`: no pass is under way.
    at: Option<At>,
    /// Serial number of the step under way. Places that it may still read are not reused.
    serial: Option<u64>,
    waiting: usize,
    /// Bytes read by the step under way.
    bytes: u64,
    /// Pages of the maps of snapshots that the step under way has found.
    held: FoundPages,
}

#[derive(Clone, Copy, Debug)]
struct At {
    group: GroupId,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Header,
    /// The slots of the state before `next` have this checksum. `generation`: the generation of the header that
    /// references them.
    State {
        next: usize,
        crc: u32,
        generation: u64,
    },
    /// Leaves below `next` are done; the last of them was `last`. `counts`: totals of these leaves and the pages above
    /// them, as of the header of `generation`. `None` if something is lost.
    Map {
        next: u64,
        last: Option<u64>,
        generation: u64,
        counts: Option<Counts>,
    },
    /// Leaves of this snapshot below `next` are done.
    Snapshot {
        index: u64,
        next: u64,
    },
}

/// The operation of a scrub that a completion belongs to.
#[derive(Debug)]
pub enum ScrubIo {
    Header {
        generation: u64,
    },
    State,
    /// `group`: the group whose map contains the page. The page's identity is that of the family, which may share it.
    Page {
        group: GroupId,
        id: PageId,
        at: PageRef,
        leaf: u64,
    },
}

/// Result of the search for the next leaf.
enum Next {
    /// A page has to be read first.
    Waits,
    Leaf {
        number: u64,
        leaf: Arc<Page>,
        path: Vec<(PageId, PageRef)>,
    },
    /// This leaf lies below a page that is lost.
    Lost {
        number: u64,
    },
    End,
}

/// Result of the search for the next leaf with slots that a snapshot references and the next newer map does not.
enum Apart {
    /// A page has to be read first.
    Waits,
    /// Bit n: the leaf's slot n.
    Leaf {
        number: u64,
        slots: u16,
    },
    /// All leaves below `end` are below a page that is lost.
    Lost {
        end: u64,
    },
    End,
}

impl Scrub {
    pub fn oldest(&self, none: u64) -> u64 {
        self.serial.unwrap_or(none)
    }
}

impl Stage {
    const fn map(generation: u64) -> Stage {
        Stage::Map { next: 0, last: None, generation, counts: Some(Counts { slots: 0, pages: 0, hash: 0 }) }
    }
}

impl Counts {
    fn add_leaf(&mut self, number: u64, leaf: &Leaf) {
        for (n, _) in leaf.slots.iter().enumerate().filter(|(_, slot)| !slot.block_number.is_none()) {
            self.slots += 1;
            self.hash = self.hash.wrapping_add(leaf.slot_hash(number, n));
        }
    }
}

impl Chunks {
    /// Begins a pass, or restarts it.
    pub fn scrub_from_start(&mut self) {
        self.scrub.at = self.groups.keys().next().map(|group| At { group: *group, stage: Stage::Header });
    }

    /// Executes the next step of the pass; [`RepairEvent::Scrubbed`] follows, unless the disk fails.
    ///
    /// # Panics
    /// If a step is under way.
    pub fn scrub_step(&mut self) {
        assert!(self.scrub.serial.is_none(), "a step of the scrub is under way");
        if self.failed {
            return;
        }
        self.scrub.serial = Some(self.next_read);
        self.next_read += 1;
        self.scrub.bytes = 0;
        self.advance_scrub();
        self.advance();
    }

    /// Continues until it has to wait for a read.
    fn advance_scrub(&mut self) {
        while self.scrub.waiting == 0 && self.scrub.bytes < STEP_BYTES {
            let Some(at) = self.scrub.at else { break };
            match at.stage {
                Stage::Header => self.scrub_header(at.group),
                Stage::State { next, crc, generation } => self.scrub_state(at.group, next, crc, generation),
                Stage::Map { next, last, generation, counts } => {
                    self.scrub_map(at.group, next, last, generation, counts);
                }
                Stage::Snapshot { index, next } => self.scrub_snapshot(at.group, index, next),
            }
        }
        if self.scrub.waiting == 0 && self.scrub.serial.take().is_some() {
            self.repair_events
                .push(RepairEvent::Scrubbed { bytes: self.scrub.bytes, finished: self.scrub.at.is_none() });
        }
    }

    fn scrub_on(&mut self, group: GroupId, stage: Stage) {
        self.scrub.at = Some(At { group, stage });
    }

    fn scrub_next_group(&mut self, group: GroupId) {
        let next = self.groups.range((Bound::Excluded(group), Bound::Unbounded)).next();
        self.scrub.at = next.map(|(group, _)| At { group: *group, stage: Stage::Header });
    }

    /// Finishes a group's map, all of which was read.
    fn finish_scrubbed_map(&mut self, group: GroupId, counts: Option<Counts>) {
        if let (Some(counts), Some(found)) = (counts, self.groups.get_mut(&group)) {
            // Counts that were already known are equal to these: open has compared them, and commits update them.
            found.header.counts.get_or_insert(counts);
            let root = found.header.root;
            // Snapshots that were taken before the counts were known, if nothing has changed since.
            for snapshot in found.snapshots.iter_mut().filter(|snapshot| snapshot.root == root) {
                snapshot.counts.get_or_insert(counts);
            }
        }
        self.scrub_next_snapshot(group, u64::MAX);
    }

    fn scrub_next_snapshot(&mut self, group: GroupId, younger: u64) {
        let snapshots = self.groups.get(&group).map_or(&[][..], |found| &found.snapshots);
        match snapshots.iter().rfind(|snapshot| snapshot.index < younger) {
            Some(Snapshot { index, .. }) => self.scrub_on(group, Stage::Snapshot { index: *index, next: 0 }),
            None => self.scrub_next_group(group),
        }
    }

    fn scrub_snapshot(&mut self, group: GroupId, index: u64, next: u64) {
        let found = self.groups.get(&group).filter(|found| !found.deleting);
        let at = found.and_then(|found| found.snapshots.iter().position(|snapshot| snapshot.index == index));
        let (Some(found), Some(at)) = (found, at) else { return self.scrub_next_snapshot(group, index) };
        let root = found.snapshots[at].root;
        let younger = found.snapshots.get(at + 1).map_or(found.header.root, |younger| younger.root);
        let apart = self.next_apart(&Beside::of(found.header.family, root, &[younger]), next);
        if !matches!(apart, Apart::Waits) {
            self.scrub.held.clear();
        }
        match apart {
            Apart::Waits => self.scrub.waiting += 1,
            Apart::Lost { end } => self.scrub_on(group, Stage::Snapshot { index, next: end }),
            Apart::End => self.scrub_next_snapshot(group, index),
            Apart::Leaf { number, slots } => {
                self.scrub_on(group, Stage::Snapshot { index, next: number + 1 });
                self.scrub.bytes += BLOCK_BYTES as u64;
                let first = number * LEAF_SLOTS as u64;
                let runs = runs_of(slots);
                self.scrub.waiting += runs.len();
                for run in runs {
                    let (start, count) = ((first + run.start) * SLOT_BLOCKS, (run.end - run.start) * SLOT_BLOCKS);
                    let map = Map { group, snapshot: Some(index), root };
                    self.start_map_read(map, start, count, &[], Purpose::Scrub);
                }
            }
        }
    }

    /// Finds the first leaf at or after `from` with slots that the other map does not have.
    fn next_apart(&mut self, maps: &Beside, from: u64) -> Apart {
        let PageId { level, number, .. } = maps.id;
        let end = (number + 1) << (FAN_OUT_BITS * u32::from(level));
        if end <= from || maps.mine.is_none() || maps.is_shared() {
            return Apart::End;
        }
        let mut held = std::mem::take(&mut self.scrub.held);
        let examined = self.pages_at(maps, &mut held, Waiter::Scrub);
        self.scrub.held = held;
        let Some(examined) = examined else { return Apart::Waits };
        if let PageAt::Lost = examined[0] {
            return Apart::Lost { end };
        }
        // If the leaf of the other map is lost, all slots are examined.
        let pages: Vec<Option<&Page>> = examined.iter().map(PageAt::page).collect();
        let (mine, others) = (pages[0], &pages[1..]);
        if level > 0 {
            let below = maps.children(mine, others);
            let mut apart = below.iter().map(|below| self.next_apart(below, from));
            return apart.find(|apart| !matches!(apart, Apart::End)).unwrap_or(Apart::End);
        }
        Apart::Leaf { number, slots: alone(mine, others).fold(0, |mask, (n, _)| mask | 1 << n) }
    }

    fn scrub_read(&mut self, offset: u64, length: usize, io: ScrubIo) {
        let id = self.ids.take();
        self.pending.insert(id, Pending::Scrub(io));
        self.ops.push(DeviceOp::Read { id, offset, length: length as u32, cached: false });
        self.scrub.waiting += 1;
        self.scrub.bytes += length as u64;
    }

    fn scrub_header(&mut self, group: GroupId) {
        let Some(found) = self.groups.get(&group).filter(|found| !found.deleting && !found.damaged) else {
            return self.scrub_next_group(group);
        };
        let header = &found.header;
        let generation = header.generation;
        let stage = match &header.state {
            StateHome::Inline(_) => Stage::map(generation),
            StateHome::Slots { .. } => Stage::State { next: 0, crc: 0, generation },
        };
        // Headers that are being written need no check.
        let offset = (!found.is_committing()).then(|| self.layout.header_offset(header.entry, 0));
        self.scrub_on(group, stage);
        if let Some(offset) = offset {
            self.scrub_read(offset, 2 * BLOCK_BYTES, ScrubIo::Header { generation });
        }
    }

    fn scrub_state(&mut self, group: GroupId, next: usize, crc: u32, generation: u64) {
        let header = self.groups.get(&group).map(|found| &found.header).filter(|h| h.generation == generation);
        match header.map(|header| &header.state) {
            Some(StateHome::Slots { block_numbers, bytes, crc: expected }) => {
                if let Some(block_number) = block_numbers.get(next) {
                    let (offset, left) = (self.layout.offset(*block_number), *bytes as usize - next * SLOT_BYTES);
                    // Only whole blocks were written, up to the end of the state.
                    let length = left.min(SLOT_BYTES).next_multiple_of(BLOCK_BYTES);
                    self.scrub_read(offset, length, ScrubIo::State);
                    return;
                }
                if crc != *expected {
                    self.counters.corrupt_headers += 1;
                    self.request_checkpoint_for_repairs(group);
                }
            }
            // A checkpoint has written another state.
            Some(StateHome::Inline(_)) | None => {}
        }
        let generation = self.groups.get(&group).map_or(0, |found| found.header.generation);
        self.scrub_on(group, Stage::map(generation));
    }

    fn scrub_map(&mut self, group: GroupId, next: u64, last: Option<u64>, generation: u64, mut counts: Option<Counts>) {
        let Some(found) = self.groups.get(&group).filter(|found| !found.deleting) else {
            return self.scrub_next_group(group);
        };
        let (root, family) = (found.header.root, found.header.family);
        if found.is_committing() || found.header.generation != generation {
            counts = None;
        }
        let Some(at) = root.page else { return self.finish_scrubbed_map(group, counts) };
        let id = family.page(root.level, 0);
        match self.next_leaf(id, at, next, &mut Vec::new()) {
            Next::Waits => self.scrub.waiting += 1,
            Next::End => self.finish_scrubbed_map(group, counts),
            Next::Lost { number } => {
                self.report_leaf_lost(group, number);
                self.scrub_on(group, Stage::Map { next: number + 1, last, generation, counts: None });
                // Counted as if the leaf were read, because repairing it has that cost.
                self.scrub.bytes += LEAF_BLOCKS * BLOCK_BYTES as u64;
            }
            Next::Leaf { number, leaf, path } => {
                if let Some(counts) = &mut counts {
                    counts.add_leaf(number, leaf.leaf());
                }
                let lost = leaf.leaf().slots.iter().any(|slot| slot.lost != 0);
                for (id, at) in path {
                    let shift = FAN_OUT_BITS * u32::from(id.level);
                    if last.is_none_or(|last| last >> shift != number >> shift) {
                        if let Some(counts) = &mut counts {
                            counts.pages += 1;
                        }
                        let offset = self.layout.offset(at.block_number);
                        self.scrub_read(offset, BLOCK_BYTES, ScrubIo::Page { group, id, at, leaf: number });
                    }
                }
                let counts = counts.filter(|_| !lost);
                self.scrub_on(group, Stage::Map { next: number + 1, last: Some(number), generation, counts });
                self.scrub.waiting += 1;
                if self.start_read(group, number * LEAF_BLOCKS, LEAF_BLOCKS, Purpose::Scrub).is_err() {
                    self.scrub.waiting -= 1;
                }
            }
        }
    }

    /// Finds the first leaf at or after `from` below a page. Pages come from the cache, because this only finds the way
    /// to the leaf.
    fn next_leaf(&mut self, id: PageId, at: PageRef, from: u64, path: &mut Vec<(PageId, PageRef)>) -> Next {
        let shift = FAN_OUT_BITS * u32::from(id.level);
        if (id.number + 1) << shift <= from {
            return Next::End;
        }
        if self.is_lost(at) {
            return Next::Lost { number: from.max(id.number << shift) };
        }
        let Some(page) = self.cache.get(at.block_number) else {
            self.read_page(id, at, Waiter::Scrub);
            return Next::Waits;
        };
        path.push((id, at));
        if id.level == 0 {
            return Next::Leaf { number: id.number, leaf: page, path: std::mem::take(path) };
        }
        for i in 0..FAN_OUT {
            let Some(child) = page.inner().children[i] else { continue };
            let below = PageId { level: id.level - 1, number: (id.number << FAN_OUT_BITS) + i as u64, ..id };
            match self.next_leaf(below, child.page, from, path) {
                Next::End => {}
                next => return next,
            }
        }
        path.pop();
        Next::End
    }

    /// Continues after a page that was needed to find the way has been read, or is lost.
    pub(super) fn on_scrub_page(&mut self) {
        self.scrub.waiting -= 1;
        self.advance_scrub();
    }

    pub(super) fn on_scrubbed_blocks(&mut self, blocks: u64) {
        self.scrub.bytes += blocks * BLOCK_BYTES as u64;
        self.scrub.waiting -= 1;
        self.advance_scrub();
    }

    pub(super) fn on_scrub_io(&mut self, io: ScrubIo, result: Result<Bytes, DeviceError>) {
        self.scrub.waiting -= 1;
        self.counters.read_errors += u64::from(result.is_err());
        let data = result.ok();
        match (io, self.scrub.at) {
            (ScrubIo::Header { generation }, Some(At { group, .. })) => self.check_headers(group, generation, data),
            (ScrubIo::State, Some(At { group, stage: Stage::State { next, crc, generation } })) => {
                let bytes = match self.groups.get(&group).map(|found| &found.header.state) {
                    Some(StateHome::Slots { bytes, .. }) => (*bytes as usize).saturating_sub(next * SLOT_BYTES),
                    _ => 0,
                };
                let crc = data.map_or(!crc, |data| crc32c::crc32c_append(crc, &data[..bytes.min(data.len())]));
                self.scrub_on(group, Stage::State { next: next + 1, crc, generation });
            }
            (ScrubIo::Page { group, id, at, leaf }, _) => {
                let group = if bugs::CLONE_MAP_NOT_REWRITTEN.is_planted() { id.group } else { group };
                self.check_page(group, id, at, leaf, data);
            }
            (ScrubIo::Header { .. } | ScrubIo::State, _) => {}
        }
        self.advance_scrub();
    }

    /// Checks that both copies of a header contain the last two generations, as they were written one after the other.
    fn check_headers(&mut self, group: GroupId, generation: u64, data: Option<Bytes>) {
        let Some(found) = self.groups.get(&group) else { return };
        if found.is_committing() || found.header.generation != generation {
            return;
        }
        let entry = found.header.entry;
        let copies = data.map(|data| {
            let (even, odd) = data.split_at(BLOCK_BYTES);
            [Header::decode(&self.layout, entry, even), Header::decode(&self.layout, entry, odd)]
        });
        let whole = copies.is_some_and(|copies| {
            let generations = copies.map(|copy| match copy {
                Copy::Valid(header) => Some(header.generation),
                Copy::Unused | Copy::Invalid => None,
            });
            [generation, generation - 1].iter().all(|written| generations.contains(&Some(*written)))
        });
        if !whole {
            self.counters.corrupt_headers += 1;
            self.request_checkpoint_for_repairs(group);
        }
    }

    fn check_page(&mut self, group: GroupId, id: PageId, at: PageRef, leaf: u64, data: Option<Bytes>) {
        if data.is_some_and(|data| Page::decode(&self.layout, &id, at.crc, &data).is_ok()) {
            return;
        }
        self.counters.corrupt_pages += 1;
        if self.cache.get(at.block_number).is_some() {
            // The page is still in memory: the next checkpoint writes it, and the pages above it, to new places.
            self.rewrite_leaf(group, leaf);
            return;
        }
        self.bad_pages.insert(at.block_number);
        if id.level == 0 {
            self.report_leaf_lost(group, id.number);
        }
    }

    fn rewrite_leaf(&mut self, group: GroupId, leaf: u64) {
        if self.available_blocks() < u64::from(LEVEL_MAX) + 1 + self.kept(1) {
            // The next pass will find the page again.
            return self.request_checkpoints();
        }
        let Some(found) = self.groups.get_mut(&group).filter(|found| !found.installing) else { return };
        let blocks = found.repaired.blocks_needed();
        found.repaired.rewrite(leaf);
        self.reserved_blocks += found.repaired.blocks_needed() - blocks;
        self.request_checkpoint_for_repairs(group);
    }
}

const _: () = assert!(LEAF_BLOCKS < super::READ_BLOCKS_MAX as u64 && SLOT_BLOCKS < LEAF_BLOCKS);
