//! Finds the places that one map references and others do not, by walking the maps side by side and skipping shared
//! parts.
//!
//! A map can also be walked without others beside it, which finds all of its places. They are freed page by page. A
//! crash in between does no harm, because open ignores a map that no header references.
//!
//! # Maps of other groups
//!
//! Groups of one family share places, always at the same position. When a group drops a map, or a part of one, it walks
//! that map beside every map that the other groups of the family have *at that moment*. A place that a map has dropped
//! never returns to it, and a new group references only what an older one references. So of all groups that ever
//! referenced a place, exactly one, the last to drop it, finds it in no other map, and frees it. No reference counts
//! are needed.
//!
//! The same walk measures how much would be freed: see [`Chunks::measure`].

use std::sync::Arc;

use holdfast_types::id::GroupId;

use crate::chunk::header::Family;
use crate::chunk::layout::{BlockNumber, Named, SLOT_BYTES};
use crate::chunk::page::{FAN_OUT, FAN_OUT_BITS, Page, PageId, PageRef, Root, SlotEntry};
use crate::chunk::walk::Waiter;
use crate::chunk::{Chunks, Kept};
use crate::group::ReadError;

/// Positions examined before other work has its turn, if there is any.
const STEPS_MAX: usize = 64;

/// A map, or a part of one, by its highest page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub level: u8,
    pub page: PageRef,
}

/// Parts of several maps at the same position. A part whose root is below the position's level is under its first
/// children.
#[derive(Clone, Debug)]
pub struct Beside {
    pub id: PageId,
    pub mine: Option<Part>,
    /// Without duplicates.
    pub others: Vec<Part>,
}

/// Selects places to free by the era in which they were allocated, in eras of the group that drops them.
#[derive(Clone, Copy, Debug)]
pub struct Born {
    /// An earlier map of the same group references places born in the eras up to this one, too.
    pub above: u32,
    pub up_to: u32,
}

/// What is done with the places that a walk finds.
#[derive(Debug)]
enum Purpose {
    Free,
    /// The group does not hold them any more, whether or not its relatives do.
    Release(GroupId),
    /// Both, for a group without relatives.
    ReleaseAndFree(GroupId),
    Measure {
        token: u64,
        allocated_bytes: Option<u64>,
        exclusive_slots: u64,
    },
}

/// Disk space that a map uses, in slots. The pages of the map itself are not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Size of the slots that it references, shared or not. `None`: parts of the map are lost.
    pub allocated_bytes: Option<u64>,
    /// Size of the slots that nothing else references: what is freed if only this map is deleted.
    pub exclusive_bytes: u64,
}

/// The answer to [`Chunks::measure`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measured {
    pub token: u64,
    /// `Corrupt` if parts are lost: it is then unknown what references the places there.
    pub result: Result<Space, ReadError>,
}

/// A walk in progress.
#[derive(Debug)]
pub struct Difference {
    purpose: Purpose,
    pub family: Family,
    born: Born,
    /// Positions still to be examined.
    todo: Vec<Beside>,
    /// Pages of the position examined last.
    held: FoundPages,
    /// Whether its next page is being read.
    pub waiting: bool,
    /// Places freed after this serial number are not reused before the walk ends, because the maps beside it may belong
    /// to other groups. `None`: no other map is involved.
    pub serial: Option<u64>,
}

/// Pages that a walk has found while others are being read. The cache may be too small for all of them.
pub type FoundPages = Vec<(BlockNumber, Arc<Page>)>;

/// A page at a position.
pub enum PageAt {
    Page(Arc<Page>),
    /// The part has no page at this position: it lies lower, or does not exist.
    None,
    Lost,
}

impl Part {
    pub fn of(root: Root) -> Option<Part> {
        root.page.map(|page| Part { level: root.level, page })
    }

    /// The part of it under the i-th child of a position at `level`. `page`: its page at that position, if it has one.
    fn child(&self, level: u8, i: usize, page: Option<&Page>) -> Option<Part> {
        if self.level < level {
            return (i == 0).then_some(*self);
        }
        page?.inner().children[i].map(|child| Part { level: level - 1, page: child.page })
    }
}

impl Beside {
    /// The position of the maps' roots.
    pub fn of(family: Family, mine: Root, others: &[Root]) -> Beside {
        let (mine, others) = (Part::of(mine), distinct(others.iter().filter_map(|other| Part::of(*other))));
        let level = mine.iter().chain(&others).map(|part| part.level).max().unwrap_or(0);
        Beside { id: family.page(level, 0), mine, others }
    }

    /// Whether nothing here differs from the others.
    pub fn is_shared(&self) -> bool {
        self.mine.map_or(self.others.is_empty(), |mine| self.others.contains(&mine))
    }

    /// The positions below that differ, given the pages at this one.
    pub fn children(&self, mine: Option<&Page>, others: &[Option<&Page>]) -> Vec<Beside> {
        let PageId { level, number, .. } = self.id;
        let below = (0..FAN_OUT).map(|i| Beside {
            id: PageId { level: level - 1, number: (number << FAN_OUT_BITS) + i as u64, ..self.id },
            mine: self.mine.and_then(|part| part.child(level, i, mine)),
            others: distinct(self.others.iter().zip(others).filter_map(|(part, page)| part.child(level, i, *page))),
        });
        below.filter(|below| !below.is_shared()).collect()
    }

    /// The part's page at this position, if it has one.
    pub fn page_of(&self, part: Option<Part>) -> Option<PageRef> {
        part.filter(|part| part.level == self.id.level).map(|part| part.page)
    }
}

/// The slots of a leaf, with their numbers in it, that no leaf beside it has at the same position.
pub fn alone<'a>(mine: Option<&'a Page>, others: &'a [Option<&Page>]) -> impl Iterator<Item = (usize, &'a SlotEntry)> {
    let slots = mine.into_iter().flat_map(|mine| mine.leaf().slots.iter().enumerate());
    slots.filter(move |(n, slot)| {
        let beside = |other: &&Page| other.leaf().slots[*n].block_number == slot.block_number;
        !slot.block_number.is_none() && !others.iter().flatten().any(beside)
    })
}

fn distinct(parts: impl Iterator<Item = Part>) -> Vec<Part> {
    let mut distinct = Vec::new();
    for part in parts {
        if !distinct.contains(&part) {
            distinct.push(part);
        }
    }
    distinct
}

impl Chunks {
    /// Every map that the groups of a family have now, except those of one group.
    fn maps_of_others(&self, family: Family, but: GroupId) -> Vec<Root> {
        let others = self.groups.iter().filter(|(id, group)| **id != but && group.header.family == family);
        others.flat_map(|(_, group)| group.maps()).collect()
    }

    /// Begins to free the places that a map of the group references, which the group has dropped. Skips places that the
    /// next newer map or any map of another group references.
    pub(super) fn drop_map(&mut self, group: GroupId, family: Family, map: Root, younger: Option<Root>, born: Born) {
        self.walk_difference(Purpose::Free, group, family, map, younger, born);
    }

    /// As [`Chunks::drop_map`], for a snapshot of a group that stays.
    pub(super) fn drop_snapshot(&mut self, group: GroupId, family: Family, map: Root, younger: Root, born: Born) {
        if self.maps_of_others(family, group).is_empty() {
            return self.walk_difference(Purpose::ReleaseAndFree(group), group, family, map, Some(younger), born);
        }
        self.walk_difference(Purpose::Release(group), group, family, map, Some(younger), born);
        self.drop_map(group, family, map, Some(younger), born);
    }

    fn walk_difference(
        &mut self,
        purpose: Purpose,
        group: GroupId,
        family: Family,
        map: Root,
        younger: Option<Root>,
        born: Born,
    ) {
        let mut others =
            if let Purpose::Release(_) = purpose { Vec::new() } else { self.maps_of_others(family, group) };
        others.extend(younger);
        let maps = Beside::of(family, map, &others);
        let todo = if maps.mine.is_none() || maps.is_shared() { Vec::new() } else { vec![maps] };
        // If a dropped map has no others beside it, no other group can free its places meanwhile.
        let owned = purpose.frees() && others.is_empty();
        let serial = (!owned).then_some(self.next_read);
        self.next_read += 1;
        self.drops.push_back(Difference {
            purpose,
            family,
            born,
            todo,
            held: FoundPages::new(),
            waiting: false,
            serial,
        });
    }

    /// Measures how much of the disk a group uses as of its last checkpoint, or one of its snapshots, given by its
    /// index; [`Chunks::take_measured`] returns the answer later. The duration depends on the number of pages that no
    /// other map references.
    pub fn measure(&mut self, group: GroupId, snapshot: Option<u64>, token: u64) {
        let (family, map) = match self.kept_root(group, snapshot.map(Kept::Snapshot)) {
            Ok(found) => found,
            Err(error) => return self.measured.push(Measured { token, result: Err(error) }),
        };
        let found = &self.groups[&group];
        let at = found.snapshots.iter().position(|held| Some(held.index) == snapshot).unwrap_or(found.snapshots.len());
        // The places that deleting a snapshot would free. For the group's map, the newest, those that deleting it
        // without its snapshots would free.
        let above = at.checked_sub(1).map_or(0, |older| found.snapshots[older].era);
        let counts = found.snapshots.get(at).map_or(found.header.counts, |held| held.counts);
        let younger = snapshot.map(|_| found.snapshots.get(at + 1).map_or(found.header.root, |younger| younger.root));
        let allocated_bytes = counts.map(|counts| counts.slots * SLOT_BYTES as u64);
        let purpose = Purpose::Measure { token, allocated_bytes, exclusive_slots: 0 };
        self.walk_difference(purpose, group, family, map, younger, Born { above, up_to: u32::MAX });
        self.advance();
    }

    pub fn take_measured(&mut self) -> Vec<Measured> {
        std::mem::take(&mut self.measured)
    }

    /// Finishes the first walk, which is complete or cannot continue.
    fn finish_drop(&mut self, lost: Option<PageId>) {
        let drop = self.drops.pop_front().expect("it was first above");
        if let Purpose::Measure { token, allocated_bytes, exclusive_slots } = drop.purpose {
            let exclusive_bytes = exclusive_slots * SLOT_BYTES as u64;
            let result = lost.map_or(Ok(Space { allocated_bytes, exclusive_bytes }), |page| Err(page.corrupt()));
            self.measured.push(Measured { token, result });
        }
    }

    pub(super) fn advance_drops(&mut self) {
        // Without an operation under way, no event may ever continue the walk.
        let mut steps = 0;
        while steps < STEPS_MAX || self.pending.is_empty() {
            steps += 1;
            let Some(drop) = self.drops.front_mut().filter(|drop| !drop.waiting) else { return };
            let Some(maps) = drop.todo.pop() else {
                self.finish_drop(None);
                continue;
            };
            let mut held = std::mem::take(&mut drop.held);
            let examined = self.pages_at(&maps, &mut held, Waiter::Drop);
            let drop = self.drops.front_mut().expect("it was first above");
            let Some(mut examined) = examined else {
                drop.todo.push(maps);
                drop.held = held;
                drop.waiting = true;
                return;
            };
            if !drop.frees() && examined.iter().any(|page| matches!(page, PageAt::Lost)) {
                self.finish_drop(Some(maps.id));
                continue;
            }
            let mine = examined.remove(0);
            if examined.iter().any(|other| matches!(other, PageAt::Lost)) {
                // It is unknown which places that map still references.
                continue;
            }
            if let PageAt::Lost = mine {
                // The era in which the page was allocated cannot be read.
                let selected = drop.born.above == 0 && drop.born.up_to == u32::MAX;
                let page = maps.page_of(maps.mine).filter(|page| selected && page.block_number != BlockNumber::LOST);
                self.drop_named(page.into_iter().map(|page| Named::Page(page.block_number)).collect());
                continue;
            }
            let others: Vec<Option<&Page>> = examined.iter().map(PageAt::page).collect();
            self.drop_beside(&maps, mine.page(), &others);
        }
    }

    /// The pages at a position, with the map's own first. `None`: one of them has to be read first.
    pub(super) fn pages_at(&mut self, maps: &Beside, held: &mut FoundPages, waiter: Waiter) -> Option<Vec<PageAt>> {
        let mut examined = Vec::new();
        for part in std::iter::once(maps.mine).chain(maps.others.iter().copied().map(Some)) {
            examined.push(match maps.page_of(part) {
                None => PageAt::None,
                Some(at) if self.is_lost(at) => PageAt::Lost,
                Some(at) => {
                    PageAt::Page(match held.iter().find(|(block_number, _)| *block_number == at.block_number) {
                        Some((_, page)) => Arc::clone(page),
                        None => {
                            let Some(page) = self.cache.get(at.block_number) else {
                                self.read_page(maps.id, at, waiter);
                                return None;
                            };
                            held.push((at.block_number, Arc::clone(&page)));
                            page
                        }
                    })
                }
            });
        }
        Some(examined)
    }

    fn drop_beside(&mut self, maps: &Beside, mine: Option<&Page>, others: &[Option<&Page>]) {
        let drop = self.drops.front_mut().expect("the drop under way is the first");
        let Born { above, up_to } = drop.born;
        let selected = |born: u32| born > above && born <= up_to;
        let mut named = Vec::new();
        if maps.id.level == 0 {
            let alone = alone(mine, others).filter(|(_, slot)| selected(slot.born));
            named.extend(alone.map(|(_, slot)| Named::Slot(slot.block_number)));
        } else {
            drop.todo.extend(maps.children(mine, others).into_iter().filter(|below| below.mine.is_some()));
        }
        if let (Some(page), Some(at)) = (mine, maps.page_of(maps.mine))
            && selected(page.born())
        {
            named.push(Named::Page(at.block_number));
        }
        self.drop_named(named);
    }

    fn drop_named(&mut self, named: Vec<Named>) {
        let drop = self.drops.front_mut().expect("the drop under way is the first");
        if let Purpose::Measure { exclusive_slots, .. } = &mut drop.purpose {
            *exclusive_slots += named.iter().filter(|named| matches!(named, Named::Slot(_))).count() as u64;
            return;
        }
        let family = drop.family;
        let frees = drop.frees();
        if let Purpose::Release(group) | Purpose::ReleaseAndFree(group) = drop.purpose {
            self.stop_holding(group, named.iter().map(Named::blocks).sum());
        }
        if frees {
            self.free_of_family(family, None, named);
        }
    }

    /// Frees places that no map of a family references any more. If a frozen map of one of its groups may still
    /// reference a place, the place is freed when that map is thawed.
    pub(super) fn free_of_family(&mut self, family: Family, but: Option<GroupId>, mut named: Vec<Named>) {
        if named.is_empty() {
            return;
        }
        for (id, group) in &mut self.groups {
            if group.header.family == family && Some(*id) != but {
                named = group.retire_blocks(Vec::new(), named);
            }
        }
        self.free_later(family, named);
    }
}

impl Purpose {
    fn frees(&self) -> bool {
        matches!(self, Purpose::Free | Purpose::ReleaseAndFree(_))
    }
}

impl Difference {
    pub fn frees(&self) -> bool {
        self.purpose.frees()
    }

    pub fn into_failed(self) -> Option<Measured> {
        let Purpose::Measure { token, .. } = self.purpose else { return None };
        Some(Measured { token, result: Err(ReadError::Failed) })
    }
}

impl PageAt {
    pub fn page(&self) -> Option<&Page> {
        if let PageAt::Page(page) = self { Some(page) } else { None }
    }
}
