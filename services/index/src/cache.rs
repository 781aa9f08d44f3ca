//! [`Cache`]: the blocks and branches of all indexes of a process.

use std::collections::HashSet;
use std::sync::Arc;

use quick_cache::{OptionsBuilder, Weighter};

use crate::block::Block;
use crate::format::{Branch, Pointer};

/// Few, because a page has to fit into one of them.
const SHARDS: usize = 4;
const USUAL_PAGE_BYTES: u64 = 8 << 10;
/// What an entry takes beside its page.
const ENTRY_BYTES: usize = 160;

/// It takes memory only for what the indexes have now. A long scan does not displace what is read again and again.
#[derive(Clone)]
pub struct Cache(Arc<quick_cache::sync::Cache<PageId, Page, ByMemory>>);

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PageId {
    pub area: u64,
    pub offset: u64,
}

#[derive(Clone)]
pub(crate) enum Page {
    Block(Arc<Block>),
    Branch(Arc<Branch>),
}

#[derive(Clone)]
struct ByMemory;

impl Cache {
    pub fn new(bytes: u64) -> Cache {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .weight_capacity(bytes)
            .estimated_items_capacity((bytes / USUAL_PAGE_BYTES) as usize)
            .build()
            .expect("both capacities are set");
        Cache(Arc::new(quick_cache::sync::Cache::with_options(
            options,
            ByMemory,
            Default::default(),
            Default::default(),
        )))
    }

    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.0.capacity()
    }

    pub(crate) fn contains(&self, id: PageId) -> bool {
        self.0.contains_key(&id)
    }

    pub(crate) fn get(&self, id: PageId) -> Option<Page> {
        self.0.get(&id)
    }

    pub(crate) fn insert(&self, id: PageId, page: Page) {
        self.0.insert(id, page);
    }

    pub(crate) fn remove_areas(&self, areas: &HashSet<u64>) {
        if !areas.is_empty() {
            self.0.retain(|id, _| !areas.contains(&id.area));
        }
    }
}

impl Weighter<PageId, Page> for ByMemory {
    fn weight(&self, _: &PageId, page: &Page) -> u64 {
        let bytes = match page {
            Page::Block(block) => block.memory_bytes(),
            Page::Branch(branch) => {
                let children = branch.children.iter().map(|child| size_of::<Pointer>() + child.last_key.len());
                branch.filter.len() + children.sum::<usize>()
            }
        };
        (ENTRY_BYTES + bytes) as u64
    }
}
