//! Finds pages of a map, from the root down. Pages missing from the cache are read from the disk.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::id::GroupId;

use crate::bugs;
use crate::chunk::header::Family;
use crate::chunk::layout::{BlockNumber, Named};
use crate::chunk::page::{FAN_OUT_BITS, Page, PageId, PageRef, Root};
use crate::chunk::{Chunks, Group, Pending};
use crate::device::BLOCK_BYTES;
use crate::ops::{DeviceError, DeviceOp};

/// A search for a page from a root down. It keeps its position, so a small cache slows it down but never stops it.
#[derive(Clone, Debug)]
pub struct Walk {
    /// Identity of the page that `at` references.
    id: PageId,
    at: PageRef,
    pub level: u8,
    pub number: u64,
}

/// Result of a walk.
#[derive(Debug)]
pub enum Found {
    Page {
        at: PageRef,
        page: Arc<Page>,
    },
    /// The page does not exist: nothing below it was ever written.
    Absent,
    /// The page, or one above it, cannot be read. `at`: the page's own place, if known.
    Lost {
        at: Option<PageRef>,
    },
}

/// What continues when a page has been read.
#[derive(Debug)]
pub enum Waiter {
    Read { read: u64, walk: Walk },
    Commit { walk: Walk },
    Query { serial: u64 },
    SlotRepair { serial: u64, walk: Walk },
    Scrub,
    Drop,
}

#[derive(Debug)]
pub struct PageRead {
    id: PageId,
    crc: u32,
    waiters: Vec<Waiter>,
}

impl Walk {
    /// `None`: the map does not reach that far.
    pub fn new(group: &Group, root: Root, level: u8, number: u64) -> Option<Walk> {
        let at = root.page.filter(|_| root.covers(level, number))?;
        Some(Walk { id: group.header.family.page(root.level, 0), at, level, number })
    }
}

impl Chunks {
    /// Continues a walk. `None`: the page it needs is being read, and `waiter` continues the walk afterwards.
    pub(super) fn find(&mut self, mut walk: Walk, waiter: impl FnOnce(Walk) -> Waiter) -> Option<Found> {
        loop {
            if self.is_lost(walk.at) {
                let itself = walk.id.level == walk.level && walk.at.block_number != BlockNumber::LOST;
                return Some(Found::Lost { at: itself.then_some(walk.at) });
            }
            let Some(page) = self.cache.get(walk.at.block_number) else {
                self.read_page(walk.id, walk.at, waiter(walk));
                return None;
            };
            if walk.id.level == walk.level {
                return Some(Found::Page { at: walk.at, page });
            }
            let level = walk.id.level - 1;
            let number = walk.number >> (FAN_OUT_BITS * u32::from(level - walk.level));
            let Some(child) = page.inner().children[(number & 0xff) as usize] else { return Some(Found::Absent) };
            walk.id = PageId { level, number, ..walk.id };
            walk.at = child.page;
        }
    }

    pub(super) fn is_lost(&self, at: PageRef) -> bool {
        at.block_number == BlockNumber::LOST || self.bad_pages.contains(&at.block_number)
    }

    pub(super) fn read_page(&mut self, id: PageId, at: PageRef, waiter: Waiter) {
        if let Some(read) = self.page_reads.get_mut(&at.block_number) {
            assert_eq!((read.id, read.crc), (id, at.crc), "a place contains one page while it is referenced");
            read.waiters.push(waiter);
            return;
        }
        self.page_reads.insert(at.block_number, PageRead { id, crc: at.crc, waiters: vec![waiter] });
        let op = self.ids.take();
        self.pending.insert(op, Pending::Page(at.block_number));
        let offset = self.layout.offset(at.block_number);
        self.ops.push(DeviceOp::Read { id: op, offset, length: BLOCK_BYTES as u32, cached: false });
    }

    pub(super) fn on_page(&mut self, block_number: BlockNumber, result: Result<Bytes, DeviceError>) {
        let read = self.page_reads.remove(&block_number).expect("a page read in flight has an entry");
        let page = match result {
            Ok(block) => Page::decode(&self.layout, &read.id, read.crc, &block).ok(),
            Err(_) => {
                self.counters.read_errors += 1;
                None
            }
        };
        match page {
            Some(page) => self.cache.insert(block_number, Arc::new(page)),
            None => {
                self.counters.corrupt_pages += 1;
                self.bad_pages.insert(block_number);
            }
        }
        for waiter in read.waiters {
            match waiter {
                Waiter::Read { read, walk } => self.walk_for_read(read, walk),
                Waiter::Commit { walk } => self.walk_for_commit(walk),
                Waiter::Query { serial } => self.advance_query(serial),
                Waiter::SlotRepair { serial, walk } => self.walk_for_repair(serial, walk),
                Waiter::Scrub => self.on_scrub_page(),
                Waiter::Drop => self.drops.front_mut().expect("a drop waits until it is done").waiting = false,
            }
        }
    }

    /// Frees places that no map of the family references, once every read and query of the family that began before now
    /// has finished.
    pub(super) fn free_later(&mut self, family: Family, named: Vec<Named>) {
        if !named.is_empty() {
            self.frees.entry(family).or_default().push_back((self.next_read, named));
        }
    }

    /// Whether a read of the group with a lower serial number is still in flight.
    pub(super) fn is_read_below(&self, group: GroupId, serial: u64) -> bool {
        let all = bugs::EVERY_READ_WAITED_FOR.is_planted();
        self.reads.iter().take_while(|(number, _)| **number < serial).any(|(_, read)| all || read.group == group)
    }

    /// The lowest serial number of a reader that may still access places of the family.
    fn oldest_reader(&self, family: Family) -> u64 {
        let of_group = |group: &GroupId| self.groups.get(group).is_none_or(|found| found.header.family == family);
        let read = self.reads.iter().find(|(_, read)| read.family == family).map(|(serial, _)| *serial);
        let query = self.queries.iter().find(|(_, query)| query.family == family).map(|(serial, _)| *serial);
        let repair = self.pending_repairs.iter().find(|(_, repair)| of_group(&repair.group)).map(|(serial, _)| *serial);
        let drop = self.drops.iter().filter(|drop| drop.family == family).find_map(|drop| drop.serial);
        let oldest = [read, query, repair, drop].into_iter().flatten().min().unwrap_or(self.next_read);
        oldest.min(self.scrub.oldest(self.next_read))
    }

    pub(super) fn process_frees(&mut self) {
        let families: Vec<Family> = self.frees.keys().copied().collect();
        for family in families {
            let oldest = self.oldest_reader(family);
            let mut dying = self.frees.remove(&family).expect("its key was copied above");
            while let Some((_, freed)) = dying.pop_front_if(|(below, _)| *below <= oldest) {
                freed.into_iter().for_each(|named| self.free_now(named));
            }
            if !dying.is_empty() {
                self.frees.insert(family, dying);
            }
        }
    }

    fn free_now(&mut self, named: Named) {
        if let Named::Page(block_number) = named {
            self.cache.forget(block_number);
            self.bad_pages.remove(&block_number);
        }
        self.allocator.free(named);
    }
}
