//! Caches decoded map pages by place, and evicts the least recently used.
//!
//! A page is never changed in place, so a cached page is valid until its place is freed; the caller that frees a place
//! calls [`PageCache::forget`]. A checkpoint inserts a new page before it is written. No read finds such a page before
//! the checkpoint's header is durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::chunk::layout::BlockNumber;
use crate::chunk::page::Page;

/// An inner page takes the memory of this many leaves. In a large volume that is written at random, half of the pages are.
const INNER_WEIGHT: usize = 5;
/// Pages that stay whatever they weigh: those on the way from a root to a leaf.
const PAGES_MIN: usize = 3;

#[derive(Debug)]
pub struct PageCache {
    /// In leaves.
    weight_max: usize,
    weight: usize,
    pages: BTreeMap<BlockNumber, CachedPage>,
    /// Each page by its `queued_at`; no two pages have the same.
    queue: BTreeMap<u64, BlockNumber>,
    time: u64,
}

#[derive(Debug)]
struct CachedPage {
    page: Arc<Page>,
    used_at: u64,
    /// An earlier use, or the last one. A page moves in the queue only when it would be evicted, not at each use.
    queued_at: u64,
}

impl PageCache {
    pub fn new(leaves_max: usize) -> PageCache {
        PageCache { weight_max: leaves_max, weight: 0, pages: BTreeMap::new(), queue: BTreeMap::new(), time: 0 }
    }

    pub fn get(&mut self, block_number: BlockNumber) -> Option<Arc<Page>> {
        let cached = self.pages.get_mut(&block_number)?;
        self.time += 1;
        cached.used_at = self.time;
        Some(cached.page.clone())
    }

    pub fn insert(&mut self, block_number: BlockNumber, page: Arc<Page>) {
        self.forget(block_number);
        self.weight += weight(&page);
        while self.weight > self.weight_max
            && self.pages.len() >= PAGES_MIN
            && let Some((_, first)) = self.queue.pop_first()
        {
            let cached = self.pages.get_mut(&first).expect("the queue has only cached pages");
            if cached.used_at == cached.queued_at {
                self.forget(first);
            } else {
                cached.queued_at = cached.used_at;
                self.queue.insert(cached.used_at, first);
            }
        }
        self.time += 1;
        self.pages.insert(block_number, CachedPage { page, used_at: self.time, queued_at: self.time });
        self.queue.insert(self.time, block_number);
    }

    pub fn forget(&mut self, block_number: BlockNumber) {
        if let Some(CachedPage { page, queued_at, .. }) = self.pages.remove(&block_number) {
            self.weight -= weight(&page);
            self.queue.remove(&queued_at);
        }
    }
}

fn weight(page: &Page) -> usize {
    if matches!(page, Page::Leaf(_)) { 1 } else { INNER_WEIGHT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inner_page_displaces_the_leaves_whose_memory_it_takes() {
        let mut cache = PageCache::new(8);
        (0..8).for_each(|block_number| cache.insert(BlockNumber(block_number), Arc::new(Page::empty(0))));
        cache.get(BlockNumber(0));
        cache.insert(BlockNumber(8), Arc::new(Page::empty(1)));
        assert_eq!(
            (0..9).filter(|block_number| cache.get(BlockNumber(*block_number)).is_some()).collect::<Vec<_>>(),
            [0, 6, 7, 8]
        );
    }
}
