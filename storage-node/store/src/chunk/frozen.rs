//! Frozen maps: a checkpoint that is kept readable while later ones are made, for rebuilds.
//!
//! A freeze does not list the places that its map references. It lists the places that the group has allocated since
//! (`fresh`). If the group's map drops a place that is not in `fresh`, the place existed at the freeze and the frozen
//! map references it, so the place is added to `dead` and not freed. A freeze therefore uses memory for the changes
//! since, never for the size of the map, and no reference counts are stored. Freezes end with the process; open frees
//! the places that only they referenced.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_types::id::GroupId;

use crate::chunk::Chunks;
use crate::chunk::group::{Freeze, Frozen, FrozenId};
use crate::chunk::header::Family;
use crate::chunk::page::{Child, FAN_OUT_BITS, INDEX_MAX, LEAF_BLOCKS, LEAF_SLOTS, Page, PageId, Root};
use crate::chunk::read::{Map, Purpose};
use crate::chunk::walk::Waiter;
use crate::group::{ReadError, StoreError, StoreEvent};

/// Most freezes of one group at a time.
pub const FREEZES_MAX: usize = 4;
/// Most changes in one answer: about 128 KiB of memory.
pub const CHANGES_MAX: usize = 1024;
/// Pages that one query examines before it answers with what it has.
const STEPS_MAX: usize = 256;

/// A map that is kept beside the group's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    Frozen(FrozenId),
    /// Index of the snapshot.
    Snapshot(u64),
}

/// A slot that changed above the requested index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotChange {
    /// The slot covers blocks `[16 slot, 16 (slot + 1))`.
    pub slot: u64,
    pub index: u64,
    /// Bit i: block `16 slot + i` contains data; the others are zero.
    pub present: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// In rising order of slots.
    pub slots: Vec<SlotChange>,
    /// Where the next query should begin; `None`: there are no more changes.
    pub next_slot: Option<u64>,
}

/// The answer to [`Chunks::changed_since`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangesAnswer {
    pub token: u64,
    /// `Corrupt` if parts of a frozen map are lost: it is then unknown what changed there.
    pub result: Result<Changes, ReadError>,
}

/// A query in progress: a walk in slot order that skips unchanged subtrees.
#[derive(Debug)]
pub struct Query {
    token: u64,
    pub family: Family,
    above: u64,
    from_slot: u64,
    /// Whether lost slots are reported as changes.
    reports_lost: bool,
    /// Pages still to be examined; the last one is next.
    pages: Vec<(PageId, Child)>,
    slots: Vec<SlotChange>,
    steps: usize,
}

impl Chunks {
    /// Keeps the group's last checkpoint readable until [`Chunks::thaw`]. Returns `Busy` while a checkpoint is under
    /// way, a delta is being installed, or too many maps are frozen. Also after an interrupted write-back until a
    /// checkpoint passes it, because the slots of the last checkpoint then contain later changes too.
    pub fn freeze(&mut self, group: GroupId) -> Result<Frozen, StoreError> {
        self.check_running()?;
        let id = FrozenId(self.next_frozen);
        let found = self.groups.get_mut(&group).filter(|found| !found.deleting).ok_or(StoreError::UnknownGroup)?;
        if found.damaged {
            return Err(StoreError::Damaged);
        }
        let interrupted = found.installing || found.header.write_back_to > found.header.index;
        if found.is_committing() || interrupted || found.freezes.len() == FREEZES_MAX {
            return Err(self.refuse_as_busy(group));
        }
        self.next_frozen += 1;
        let hash = found.header.counts.map(|counts| counts.hash);
        let frozen = Frozen { id, index: found.header.index, hash };
        let root = found.header.root;
        found.freezes.push(Freeze { frozen, root, fresh: BTreeSet::new(), dead: Vec::new() });
        Ok(frozen)
    }

    /// Frees the places that only this frozen map references. Earlier queries and reads of it are still answered.
    pub fn thaw(&mut self, group: GroupId, id: FrozenId) {
        let Some(found) = self.groups.get_mut(&group) else { return };
        let Some(position) = found.freezes.iter().position(|freeze| freeze.frozen.id == id) else { return };
        let Freeze { fresh, dead, .. } = found.freezes.remove(position);
        let earlier = position.checked_sub(1).map(|earlier| &mut found.freezes[earlier]);
        let freed = match earlier {
            None => dead,
            Some(earlier) => {
                let freed = earlier.sort_dropped(dead);
                earlier.fresh.extend(fresh);
                freed
            }
        };
        let family = found.header.family;
        self.free_of_family(family, Some(group), freed);
        // A checkpoint that is already planned may now overwrite slots that reads of the frozen map still have to
        // fetch.
        let commits = self.commit.iter_mut().chain(&mut self.commits);
        commits.filter(|commit| commit.group() == group).for_each(|commit| commit.wait_for_reads_below(self.next_read));
        self.advance();
    }

    /// Queries which slots of a kept map (`None`: of the last checkpoint), from `from_slot` on, changed above an index;
    /// [`Chunks::take_changes`] returns the answer later. Tombstones are reported as slots without present blocks. For
    /// the last checkpoint, lost slots are reported as well, as changed at [`INDEX_MAX`]. No slot of another map has
    /// this index, so a comparison takes the other map's slot.
    pub fn changed_since(&mut self, group: GroupId, kept: Option<Kept>, above: u64, from_slot: u64, token: u64) {
        let (family, root) = match self.kept_root(group, kept) {
            Ok(found) => found,
            Err(error) => return self.changes.push(ChangesAnswer { token, result: Err(error) }),
        };
        let page_id = family.page(root.level, 0);
        let root = root.page.map(|page| (page_id, Child { page, index: u64::MAX }));
        let pages = root.into_iter().collect();
        let serial = self.next_read;
        self.next_read += 1;
        let reports_lost = kept.is_none();
        let query = Query { token, family, above, from_slot, reports_lost, pages, slots: Vec::new(), steps: 0 };
        self.queries.insert(serial, query);
        self.advance_query(serial);
        self.advance();
    }

    pub fn take_changes(&mut self) -> Vec<ChangesAnswer> {
        std::mem::take(&mut self.changes)
    }

    /// As [`Chunks::read`], for a kept map. Returns `UnknownGroup` for a map that was thawed or deleted, and for a
    /// snapshot whose checkpoint is not done.
    pub fn read_kept(&mut self, group: GroupId, kept: Kept, first_block: u64, count: u32, token: u64) {
        match self.kept_root(group, Some(kept)) {
            Ok((_, root)) => {
                let snapshot = if let Kept::Snapshot(index) = kept { Some(index) } else { None };
                let purpose = Purpose::Bytes { token, cached: false };
                self.start_map_read(Map { group, snapshot, root }, first_block, u64::from(count), &[], purpose);
                self.advance();
            }
            Err(error) => self.events.push(StoreEvent::Read { token, result: Err(error) }),
        }
    }

    pub(super) fn kept_root(&self, group: GroupId, kept: Option<Kept>) -> Result<(Family, Root), ReadError> {
        if self.failed {
            return Err(ReadError::Failed);
        }
        let found = self.groups.get(&group).filter(|found| !found.deleting).ok_or(ReadError::UnknownGroup)?;
        let root = match kept {
            None => Some(found.header.root),
            Some(Kept::Frozen(id)) => {
                found.freezes.iter().find(|freeze| freeze.frozen.id == id).map(|freeze| freeze.root)
            }
            Some(Kept::Snapshot(index)) => {
                found.snapshots.iter().find(|snapshot| snapshot.index == index).map(|snapshot| snapshot.root)
            }
        };
        Ok((found.header.family, root.ok_or(ReadError::UnknownGroup)?))
    }

    pub(super) fn advance_query(&mut self, serial: u64) {
        let mut query = self.queries.remove(&serial).expect("a query exists until it is answered");
        while let Some((id, child)) = query.pages.last().copied() {
            if query.slots.len() + LEAF_SLOTS > CHANGES_MAX || query.steps == STEPS_MAX {
                break;
            }
            let lost = self.is_lost(child.page);
            let page = self.cache.get(child.page.block_number).filter(|_| !lost);
            if !lost && page.is_none() {
                self.queries.insert(serial, query);
                self.read_page(id, child.page, Waiter::Query { serial });
                return;
            }
            query.pages.pop();
            query.steps += 1;
            let page = page.or_else(|| query.reports_lost.then(|| Arc::new(Page::lost(id.level))));
            let Some(page) = page else {
                self.changes.push(ChangesAnswer { token: query.token, result: Err(id.corrupt()) });
                return;
            };
            if let Err(error) = query.examine(id, &page) {
                self.changes.push(ChangesAnswer { token: query.token, result: Err(error) });
                return;
            }
        }
        let next_slot = query.pages.last().map(|(id, _)| id.first_slot().max(query.from_slot));
        let result = Ok(Changes { slots: query.slots, next_slot });
        self.changes.push(ChangesAnswer { token: query.token, result });
    }
}

impl Query {
    pub fn into_failed(self) -> ChangesAnswer {
        ChangesAnswer { token: self.token, result: Err(ReadError::Failed) }
    }

    fn examine(&mut self, id: PageId, page: &Page) -> Result<(), ReadError> {
        match page {
            Page::Inner(inner) => {
                for (i, child) in inner.children.iter().enumerate().rev() {
                    let below = PageId { level: id.level - 1, number: (id.number << FAN_OUT_BITS) + i as u64, ..id };
                    // Released versions stored too low an index for a former root, if the map grew during an install.
                    let may_have_changed = |child: &Child| child.index > self.above || below.number == 0;
                    let changed = child.filter(|child| may_have_changed(child) && below.end_slot() > self.from_slot);
                    self.pages.extend(changed.map(|child| (below, child)));
                }
            }
            Page::Leaf(leaf) => {
                for (slot, entry) in (id.first_slot()..).zip(&leaf.slots) {
                    if slot < self.from_slot {
                        continue;
                    }
                    if entry.lost != 0 && self.reports_lost {
                        self.slots.push(SlotChange { slot, index: INDEX_MAX, present: 0 });
                        continue;
                    }
                    if entry.lost != 0 {
                        let first = u64::from(entry.lost.trailing_zeros());
                        let count = (entry.lost >> first).trailing_ones();
                        return Err(ReadError::Corrupt { first_block: slot * 16 + first, count });
                    }
                    if entry.index > self.above {
                        self.slots.push(SlotChange { slot, index: entry.index, present: entry.present });
                    }
                }
            }
        }
        Ok(())
    }
}

impl PageId {
    /// Slots `[first_slot, end_slot)` are below the page.
    fn first_slot(&self) -> u64 {
        (self.number * LEAF_SLOTS as u64) << (FAN_OUT_BITS * u32::from(self.level))
    }

    fn end_slot(&self) -> u64 {
        ((self.number + 1) * LEAF_SLOTS as u64) << (FAN_OUT_BITS * u32::from(self.level))
    }

    /// The error for a lost page: everything below it is unknown.
    pub fn corrupt(&self) -> ReadError {
        let blocks = LEAF_BLOCKS << (FAN_OUT_BITS * u32::from(self.level));
        ReadError::Corrupt { first_block: self.number * blocks, count: u32::try_from(blocks).unwrap_or(u32::MAX) }
    }
}
