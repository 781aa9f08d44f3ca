//! [`ReadCache`]: what reads have found out about past revisions, for later reads of the same opening of a keyspace.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::change_index::ChangeIndex;
use crate::key_range::KeyRange;

/// So many lists can be read in pages at the same time.
const COUNTS_MAX: usize = 256;
const COUNTED_RANGE_BYTES_MAX: usize = 4096;
/// A watcher passes this many changes of other keys before it uses the index of changes.
const FOREIGN_CHANGES_MAX: usize = 32;

#[derive(Debug)]
pub struct ReadCache {
    changes: Mutex<ChangeIndex>,
    pub(crate) foreign_changes_max: usize,
    /// Each page of a list reports how many keys follow. The latest comes first.
    counts: Mutex<VecDeque<Count>>,
}

#[derive(Debug)]
struct Count {
    revision: i64,
    range: KeyRange,
    keys: i64,
}

impl Default for ReadCache {
    fn default() -> ReadCache {
        ReadCache::new(FOREIGN_CHANGES_MAX)
    }
}

impl ReadCache {
    /// With a low number, the short histories of a simulation use the index of changes too.
    pub fn new(foreign_changes_max: usize) -> ReadCache {
        ReadCache { changes: Mutex::default(), foreign_changes_max, counts: Mutex::default() }
    }

    pub fn memory_bytes(&self) -> usize {
        self.changes().bytes()
    }

    /// Frees its memory.
    pub fn clear(&self) {
        *self.changes() = ChangeIndex::default();
        self.counts().clear();
    }

    /// The number of keys in `[start, end)`.
    pub(crate) fn count(&self, revision: i64, start: &[u8], end: Option<&Bytes>) -> Option<i64> {
        let is_it = |count: &&Count| {
            count.revision == revision && count.range.start == start && count.range.end.as_ref() == end
        };
        self.counts().iter().find(is_it).map(|count| count.keys)
    }

    pub(crate) fn insert_count(&self, revision: i64, range: KeyRange, keys: i64) {
        if range.bytes() <= COUNTED_RANGE_BYTES_MAX {
            let mut counts = self.counts();
            counts.truncate(COUNTS_MAX - 1);
            counts.push_front(Count { revision, range, keys });
        }
    }

    pub(crate) fn changes(&self) -> MutexGuard<'_, ChangeIndex> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn counts(&self) -> MutexGuard<'_, VecDeque<Count>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
