//! Formats and opens the chunk region. Only this part of the module blocks.
//!
//! Open scans the group table and walks every map, because every place that no map references is free. It reads whole
//! slabs, in the order of their places: 64 KiB per sixteen pages, about 4 GiB per TiB of data.
//!
//! Open itself only reads. [`Chunks::finish_open`] then repairs what was unreadable or outdated, before any place that
//! was found free is allocated; `table` explains why.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::bugs;
use crate::chunk::cache::PageCache;
use crate::chunk::difference::Beside;
use crate::chunk::header::{Counts, Family, Header, StateHome, state_slots, table_slot};
use crate::chunk::layout::{BlockNumber, Layout, Named, SLOT_BYTES, SLOTS_MIN, read};
use crate::chunk::page::{FAN_OUT_BITS, Leaf, Page, PageId, PageRef, Root, SlotEntry};
use crate::chunk::snapshot_table::{Snapshot, decode_table};
use crate::chunk::table::{InForce, Table};
use crate::chunk::{CheckpointedGroup, Chunks, Group, Limits};
use crate::device::{BLOCK_BYTES, Device, Region};
use crate::group::{Damage, GroupState, OpenError};
use crate::ops::{AlignedBuffer, OpIds, write_zeroes};

/// Why a group is damaged.
type Reason = String;

impl Chunks {
    /// Bytes of the smallest region for this many groups.
    pub const fn region_bytes_min(groups_max: u32) -> u64 {
        Layout::bytes_min(groups_max)
    }

    /// Writes an empty group table for `groups_max` groups, then both copies of the region's header, and flushes them.
    pub fn format(device: &dyn Device, region: Region, groups_max: u32) -> io::Result<()> {
        let layout = Layout::new(region, groups_max).ok_or_else(|| {
            let reason = format!("the region is too small for {SLOTS_MIN} slots and a table of {groups_max} groups");
            io::Error::new(io::ErrorKind::InvalidInput, reason)
        })?;
        layout.check_fits(device.len()?)?;
        // The whole table is cleared before the region is valid, because headers of an earlier format would be found
        // again.
        let end = layout.offset(BlockNumber(layout.slots_start));
        write_zeroes(device, Region { start: region.start, end })?;
        device.flush()?;
        for block_number in layout.header_blocks() {
            device.write_at(layout.offset(block_number), &AlignedBuffer::padded(&layout.encode()))?;
        }
        device.flush()
    }

    /// Checks that this program can read the region.
    pub fn check_format(device: &dyn Device, region: Region) -> Result<(), OpenError> {
        Layout::read(device, region).map(|_| ())
    }

    /// Reads the groups that `format` and later checkpoints have left, and writes nothing. `region` must be the one
    /// given to `format`, or end later. Nothing can be created or written before [`Chunks::finish_open`].
    pub fn open(
        device: &dyn Device,
        region: Region,
        mut ids: OpIds,
        limits: Limits,
    ) -> Result<(Chunks, Vec<CheckpointedGroup>), OpenError> {
        let device_bytes = device.len()?;
        if region.end > device_bytes {
            return Err(OpenError::TooSmall { actual_bytes: device_bytes, needed_bytes: region.end });
        }
        let layout = Layout::read(device, region)?;
        let table = Table::scan(device, &layout)?;
        // Places that a damaged group marked before the damage was found may belong to others, so everything is read
        // again without that group.
        let mut damaged = BTreeMap::new();
        loop {
            let mut chunks = Chunks::new(layout, ids, limits, &table);
            match chunks.find_groups(device, &table, &damaged) {
                Ok(found) => {
                    chunks.cache = PageCache::new(limits.cached_pages);
                    return Ok((chunks, found));
                }
                Err((group, reason)) => damaged.insert(group, reason),
            };
            ids = chunks.ids;
        }
    }

    /// Writes the repairs of this start durably. After that, places that were found free can be allocated.
    pub fn finish_open(&mut self, device: &dyn Device) -> io::Result<()> {
        std::mem::take(&mut self.repairs).write(device, &self.layout)?;
        self.allocator.allow_allocation();
        Ok(())
    }

    /// Fails with a group whose map cannot be its own, if there is one that is not in `damaged`.
    fn find_groups(
        &mut self,
        device: &dyn Device,
        table: &Table,
        damaged: &BTreeMap<GroupId, Reason>,
    ) -> Result<Vec<CheckpointedGroup>, (GroupId, Reason)> {
        let mut found = Vec::new();
        for in_force in &table.headers {
            let group = in_force.header.group;
            let parts = match damaged.get(&group) {
                Some(reason) => Err(reason.clone()),
                None => self.read_parts(device, &in_force.header),
            };
            let checkpointed = match parts {
                Ok((state, snapshots)) => {
                    self.open_group(device, in_force, state, snapshots).map_err(|reason| (group, reason))?
                }
                Err(reason) => self.open_damaged(in_force, reason),
            };
            found.push(checkpointed);
        }
        Ok(found)
    }

    fn open_group(
        &mut self,
        device: &dyn Device,
        in_force: &InForce,
        state: Bytes,
        mut snapshots: Vec<Snapshot>,
    ) -> Result<CheckpointedGroup, Reason> {
        let mut header = in_force.header.clone();
        let shares = in_force.is_sure() || !bugs::TORN_HEADER_SHARES_NOTHING.is_planted();
        let held_blocks = self.mark_group(device, &mut header, &mut snapshots, shares)?;
        header.generation = self.repairs.align_copies(in_force, &in_force.header);
        let family = header.family;
        let mut group = Group::new(header);
        group.snapshots = snapshots;
        group.installing = group.header.installing != 0;
        group.installing_to = group.header.installing;
        let header = &group.header;
        self.longest_state = self.longest_state.max(state_slots(&header.state).len() as u64);
        let checkpointed = CheckpointedGroup {
            group: header.group,
            replica: header.replica,
            index: header.index,
            wal_sequence: header.wal_sequence,
            write_back_to: header.write_back_to,
            installing: header.installing,
            state: GroupState { hard_state: header.hard_state.clone(), position: header.position.clone(), state },
            map_hash: header.counts.filter(|_| header.is_of_one_index()).map(|counts| counts.hash),
            damage: None,
        };
        self.groups.insert(header.group, Box::new(group));
        self.hold(checkpointed.group, held_blocks);
        self.update_sharing(family);
        Ok(checkpointed)
    }

    /// Opens a damaged group as one that references nothing, in memory and, once the start is finished, on the disk.
    /// The log releases its records, so its checkpoint must not come back if it becomes readable later; and the places
    /// that it may have referenced are allocated to others.
    fn open_damaged(&mut self, in_force: &InForce, reason: Reason) -> CheckpointedGroup {
        let mut header = in_force.header.clone().into_damaged(&reason);
        header.generation = self.repairs.align_copies(in_force, &header);
        // Its blocks read as lost, not as zeroes.
        (header.root.page, header.counts) = (Some(PageRef::LOST), None);
        if bugs::DAMAGED_REPLICA_FREES.is_planted() {
            header.state = in_force.header.state.clone();
        }
        let checkpointed = CheckpointedGroup {
            group: header.group,
            replica: header.replica,
            index: header.index,
            wal_sequence: header.wal_sequence,
            write_back_to: header.write_back_to,
            installing: header.installing,
            state: GroupState {
                hard_state: header.hard_state.clone(),
                position: header.position.clone(),
                state: Bytes::new(),
            },
            map_hash: None,
            damage: Some(Damage::Checkpoint { reason }),
        };
        let mut group = Group::new(header);
        group.damaged = true;
        self.groups.insert(checkpointed.group, Box::new(group));
        checkpointed
    }

    /// Reads the state and the snapshots that a header references. The error states what cannot be read.
    fn read_parts(&mut self, device: &dyn Device, header: &Header) -> Result<(Bytes, Vec<Snapshot>), Reason> {
        if let Some(reason) = header.damage() {
            return Err(reason);
        }
        let state = self.read_state(device, &header.state).ok_or("the state does not match its checksum")?;
        let Some(home) = header.table else { return Ok((state, Vec::new())) };
        let table = self.read_slot_of(device, home.block_number, home.bytes());
        let layout = self.layout;
        let snapshots = table.and_then(|table| {
            let state = |block_number, bytes| self.read_slot_of(device, block_number, bytes).map(Bytes::from);
            decode_table(&layout, &home, &table, state)
        });
        Ok((state, snapshots.ok_or("invalid or unreadable table of snapshots")?))
    }

    /// `None` if the state cannot be read or does not match its checksum.
    fn read_state(&mut self, device: &dyn Device, home: &StateHome) -> Option<Bytes> {
        match home {
            StateHome::Inline(state) => Some(state.clone()),
            StateHome::Slots { block_numbers, bytes, crc } => {
                let mut state = Vec::with_capacity(block_numbers.len() * SLOT_BYTES);
                for block_number in block_numbers {
                    let left = *bytes as usize - state.len();
                    state.extend_from_slice(&self.read_slot_of(device, *block_number, left.min(SLOT_BYTES))?);
                }
                state.truncate(*bytes as usize);
                (crc32c::crc32c(&state) == *crc).then(|| Bytes::from(state))
            }
        }
    }

    /// Reads only the blocks that contain the first `bytes` bytes: those behind them may be unreadable, and are not
    /// needed.
    fn read_slot_of(&mut self, device: &dyn Device, block_number: BlockNumber, bytes: usize) -> Option<Vec<u8>> {
        let read = read(device, self.layout.offset(block_number), bytes.next_multiple_of(BLOCK_BYTES));
        self.repairs.unreadable += usize::from(read.is_err());
        read.ok()
    }

    /// Marks everything that a header references. The error says that a map cannot be this group's, or that it has
    /// changed. `shares`: whether the group may share places with other groups of its family. Returns the blocks that its
    /// maps reference.
    fn mark_group(
        &mut self,
        device: &dyn Device,
        header: &mut Header,
        snapshots: &mut [Snapshot],
        shares: bool,
    ) -> Result<u64, Reason> {
        let slots = state_slots(&header.state).into_iter().chain(table_slot(header.table));
        for named in slots.chain(snapshots.iter().map(|snapshot| Named::Slot(snapshot.state_block))) {
            self.allocator.mark(named).map_err(|_| claimed(named))?;
        }
        let (older, counts) = self.began_with(header);
        let relatives = self.groups.values().filter(|group| shares && group.header.family == header.family);
        let marked = relatives.flat_map(|group| group.maps()).collect();
        let mut maps =
            Maps { family: header.family, marked, older, era: 0, counts: Some(counts), whole: true, held_blocks: 0 };
        for snapshot in &mut *snapshots {
            let marked = self.mark_map(device, &mut maps, snapshot.root, snapshot.era, &mut snapshot.counts);
            marked.map_err(|reason| format!("snapshot {}: {reason}", snapshot.index))?;
        }
        if snapshots.last().is_some_and(|last| last.era >= header.era || last.index > header.index) {
            return Err("a snapshot is newer than the group".to_owned());
        }
        self.mark_map(device, &mut maps, header.root, header.era, &mut header.counts)?;
        Ok(maps.held_blocks)
    }

    /// The snapshot's map that a clone began with, if it still exists: the clone's first map differs least from it, so
    /// that the walk skips most of what they share.
    fn began_with(&self, header: &Header) -> (Root, Counts) {
        let family = self.groups.values().filter(|group| group.header.family == header.family && header.base_era > 0);
        let mut snapshots = family.flat_map(|group| &group.snapshots).filter(|held| held.era == header.base_era);
        snapshots.find_map(|held| Some((held.root, held.counts?))).unwrap_or_default()
    }

    /// Marks what a map references beside the next older map of the group, and compares its totals with `expected`.
    fn mark_map(
        &mut self,
        device: &dyn Device,
        maps: &mut Maps,
        root: Root,
        era: u32,
        expected: &mut Option<Counts>,
    ) -> Result<(), Reason> {
        let mut counts = maps.counts.unwrap_or_default();
        let (mut mine, mut other) = (Slab::default(), Slab::default());
        let first = Beside::of(maps.family, root, &[maps.older]);
        // Each position, and whether a map that was marked before references everything there.
        let mut level: Vec<(Beside, bool)> =
            Some((first, false)).filter(|(pair, _)| !pair.is_shared()).into_iter().collect();
        while !level.is_empty() {
            level.sort_unstable_by_key(|(pair, _)| pair.mine.map(|part| part.page.block_number));
            let mut next = Vec::new();
            for (pair, shared) in level {
                let older = pair.page_of(pair.others.first().copied());
                let beside = older.and_then(|at| self.read_marked(device, &mut other, &pair.id, at));
                // Below a page that cannot be read, shared places cannot be distinguished from others.
                maps.whole &= older.is_some() == beside.is_some();
                let at = pair.page_of(pair.mine).filter(|at| at.block_number != BlockNumber::LOST);
                maps.whole &= pair.page_of(pair.mine).is_none_or(|at| at.block_number != BlockNumber::LOST);
                let shared = shared
                    || match at {
                        Some(at) => !self.mark_or_share(device, maps, &pair.id, None, Named::Page(at.block_number))?,
                        None => false,
                    };
                counts.pages += u64::from(at.is_some());
                maps.held_blocks += u64::from(at.is_some());
                let page = at.and_then(|at| self.read_marked(device, &mut mine, &pair.id, at));
                if at.is_some() && page.is_none() {
                    self.counters.corrupt_pages += 1;
                    maps.whole = false;
                }
                if let Some(page) = page.as_ref().filter(|page| maps.is_misplaced(page.born(), era)) {
                    return Err(format!("a page of era {} should be shared, or is newer than its map", page.born()));
                }
                counts.pages = counts.pages.saturating_sub(u64::from(beside.is_some()));
                if pair.id.level > 0 {
                    let below = pair.children(page.as_ref(), &[beside.as_ref()]);
                    next.extend(below.into_iter().map(|below| (below, shared)));
                    continue;
                }
                let leaves = (page.as_ref().map(Page::leaf), beside.as_ref().map(Page::leaf));
                self.mark_leaf(device, maps, era, (&pair.id, shared), leaves, &mut counts)?;
            }
            level = next;
        }
        if maps.era == 0 {
            // The walk of a clone's first map has skipped what it shares with the origin.
            maps.held_blocks = counts.blocks();
        }
        maps.older = root;
        maps.era = era;
        maps.marked.push(root);
        maps.counts = maps.whole.then_some(counts);
        if maps.whole {
            if let Some(expected) = expected.filter(|expected| *expected != counts) {
                return Err(format!("the map contains {counts:?}, but its header states {expected:?}"));
            }
            *expected = Some(counts);
        }
        Ok(())
    }

    fn mark_leaf(
        &mut self,
        device: &dyn Device,
        maps: &mut Maps,
        era: u32,
        (id, shared): (&PageId, bool),
        (mine, other): (Option<&Leaf>, Option<&Leaf>),
        counts: &mut Counts,
    ) -> Result<(), Reason> {
        let empty = Leaf::empty();
        let (mine, other) = (mine.unwrap_or(&empty), other.unwrap_or(&empty));
        maps.whole &= mine.slots.iter().all(|slot| slot.lost == 0);
        for (n, (slot, older)) in mine.slots.iter().zip(&other.slots).enumerate() {
            let (is, was) = (!slot.block_number.is_none(), !older.block_number.is_none());
            let named = Named::Slot(slot.block_number);
            if slot.block_number == older.block_number {
                if slot.born != older.born && maps.whole {
                    return Err(claimed(named));
                }
            } else if is {
                maps.held_blocks += named.blocks();
                if !shared {
                    self.mark_or_share(device, maps, id, Some((n, slot)), named)?;
                }
                if maps.is_misplaced(slot.born, era) {
                    return Err(claimed(named));
                }
            }
            counts.slots = (counts.slots + u64::from(is)).saturating_sub(u64::from(was));
            let (hash, former) = (mine.slot_hash(id.number, n), other.slot_hash(id.number, n));
            counts.hash = counts.hash.wrapping_add(hash).wrapping_sub(former);
        }
        Ok(())
    }

    /// Marks a place that a map references. Returns false if it was already marked for a map that references it at the
    /// same position, which only an older map of the group or a map of the same family may do. Any other owner is an
    /// error.
    fn mark_or_share(
        &mut self,
        device: &dyn Device,
        maps: &Maps,
        id: &PageId,
        slot: Option<(usize, &SlotEntry)>,
        named: Named,
    ) -> Result<bool, Reason> {
        if self.allocator.mark(named).is_ok() {
            return Ok(true);
        }
        let shared = maps.marked.iter().any(|root| self.names(device, maps.family, *root, id, slot, named));
        if shared { Ok(false) } else { Err(claimed(named)) }
    }

    /// Whether a map that was marked references a place at a position, with the same birth.
    fn names(
        &mut self,
        device: &dyn Device,
        family: Family,
        root: Root,
        id: &PageId,
        slot: Option<(usize, &SlotEntry)>,
        named: Named,
    ) -> bool {
        let Some(mut at) = root.page.filter(|_| root.covers(id.level, id.number)) else { return false };
        let mut level = root.level;
        loop {
            if level == id.level && slot.is_none() {
                return named == Named::Page(at.block_number);
            }
            if self.is_lost(at) {
                return false;
            }
            let position = family.page(level, id.number >> (FAN_OUT_BITS * u32::from(level - id.level)));
            // The page was readable when it was marked.
            let Some(page) = self.read_again(device, &position, at) else { return true };
            if let (0, Some((n, slot))) = (level, slot) {
                let other = &page.leaf().slots[n];
                return (other.block_number, other.born) == (slot.block_number, slot.born);
            }
            level -= 1;
            let number = id.number >> (FAN_OUT_BITS * u32::from(level - id.level));
            let Some(child) = page.inner().children[(number & 0xff) as usize] else { return false };
            at = child.page;
        }
    }

    fn read_again(&mut self, device: &dyn Device, id: &PageId, at: PageRef) -> Option<Arc<Page>> {
        if let Some(page) = self.cache.get(at.block_number) {
            return Some(page);
        }
        let block = read(device, self.layout.offset(at.block_number), BLOCK_BYTES).ok()?;
        let page = Arc::new(Page::decode(&self.layout, id, at.crc, &block).ok()?);
        self.cache.insert(at.block_number, Arc::clone(&page));
        Some(page)
    }

    /// Reads a page whose place is marked for a map that references it. A page that cannot be read is lost, now and at
    /// later starts.
    fn read_marked(&mut self, device: &dyn Device, slab: &mut Slab, id: &PageId, at: PageRef) -> Option<Page> {
        let start = self.layout.slot_start(self.layout.slot_of(at.block_number)?);
        if self.bad_pages.contains(&at.block_number) {
            return None;
        }
        if slab.start != start {
            // If a slab contains an unreadable sector, its pages are read one by one below.
            *slab = Slab { start, data: read(device, self.layout.offset(start), SLOT_BYTES).unwrap_or_default() };
        }
        let within = (at.block_number.0 - start.0) as usize * BLOCK_BYTES;
        let decode = |block: &[u8]| Page::decode(&self.layout, id, at.crc, block).ok();
        if let Some(page) = slab.data.get(within..within + BLOCK_BYTES).and_then(decode) {
            return Some(page);
        }
        let block = read(device, self.layout.offset(at.block_number), BLOCK_BYTES);
        let page = block.as_deref().ok().and_then(decode);
        if page.is_none() {
            self.bad_pages.insert(at.block_number);
            self.repairs.discard_page(at.block_number, block.ok());
        }
        page
    }
}

/// The maps of a group that is being opened, the oldest first.
struct Maps {
    family: Family,
    /// Maps of the family's other groups and older ones of this group: they may reference the same places, at the same
    /// positions.
    marked: Vec<Root>,
    /// The map marked last, and its era.
    older: Root,
    era: u32,
    /// Totals of the map marked last, while everything was readable.
    counts: Option<Counts>,
    /// No page or slot of the maps marked so far was lost.
    whole: bool,
    /// What those maps reference together.
    held_blocks: u64,
}

impl Maps {
    /// Whether something that the older map does not have was born at a time when the older map would have it, or later
    /// than the map was made. Unknown, and therefore false, for the older map once a part of it is lost.
    fn is_misplaced(&self, born: u32, era: u32) -> bool {
        self.whole && born <= self.era || born > era
    }
}

/// The slot read last: pages that were written together are stored together.
#[derive(Default)]
struct Slab {
    start: BlockNumber,
    data: Vec<u8>,
}

fn claimed(named: Named) -> Reason {
    format!("{named:?} has another owner too")
}
