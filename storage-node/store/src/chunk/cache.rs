//! Caches decoded map pages by place, and evicts the least recently used.
//!
//! A page is never changed in place, so a cached page is valid until its place is freed; the caller that frees a place
//! calls [`PageCache::forget`]. A checkpoint inserts a new page before it is written. No read finds such a page before
//! the checkpoint's header is durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::chunk::layout::Place;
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
    pages: BTreeMap<Place, (u64, Arc<Page>)>,
    /// By time of last use; no two pages have the same.
    used: BTreeMap<u64, Place>,
    time: u64,
}

impl PageCache {
    pub fn new(leaves_max: usize) -> PageCache {
        PageCache { weight_max: leaves_max, weight: 0, pages: BTreeMap::new(), used: BTreeMap::new(), time: 0 }
    }

    pub fn get(&mut self, place: Place) -> Option<Arc<Page>> {
        let (used, page) = self.pages.get_mut(&place)?;
        self.used.remove(used);
        self.time += 1;
        *used = self.time;
        self.used.insert(self.time, place);
        Some(page.clone())
    }

    pub fn insert(&mut self, place: Place, page: Arc<Page>) {
        self.forget(place);
        self.weight += weight(&page);
        while self.weight > self.weight_max
            && self.pages.len() >= PAGES_MIN
            && let Some((_, oldest)) = self.used.first_key_value()
        {
            self.forget(*oldest);
        }
        self.time += 1;
        self.pages.insert(place, (self.time, page));
        self.used.insert(self.time, place);
    }

    pub fn forget(&mut self, place: Place) {
        if let Some((used, page)) = self.pages.remove(&place) {
            self.weight -= weight(&page);
            self.used.remove(&used);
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
        (0..8).for_each(|place| cache.insert(Place(place), Arc::new(Page::empty(0))));
        cache.get(Place(0));
        cache.insert(Place(8), Arc::new(Page::empty(1)));
        assert_eq!((0..9).filter(|place| cache.get(Place(*place)).is_some()).collect::<Vec<_>>(), [0, 6, 7, 8]);
    }
}
