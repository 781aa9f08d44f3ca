//! [`ChangeIndex`]: parts of the history, each sorted by key. Watchers that are behind share them, so that the history is
//! read once, and each watcher reads only its own events. It is a cache, and nothing in it ever becomes wrong.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use crate::key_range::KeyRange;

/// About 150,000 changes. The part that was used last stays even if it is larger.
const BYTES_MAX: usize = 16 << 20;
/// Neighbours are joined up to this size, so that a watcher searches few parts.
const JOINED_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
pub(crate) struct ChangeIndex {
    /// By their first revisions, each with the number of its last use. They do not overlap.
    parts: BTreeMap<i64, (Arc<Part>, u64)>,
    bytes: usize,
    uses: u64,
}

/// All changes of the revisions `[from, through]`.
#[derive(Debug)]
pub(crate) struct Part {
    from: i64,
    pub through: i64,
    changes: Vec<(Bytes, ChangeId)>,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangeId {
    pub revision: i64,
    pub index: u32,
}

impl ChangeIndex {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn part_with(&mut self, revision: i64) -> Option<Arc<Part>> {
        let (_, (part, last_use)) =
            self.parts.range_mut(..=revision).next_back().filter(|(_, (part, _))| part.through >= revision)?;
        self.uses += 1;
        *last_use = self.uses;
        Some(Arc::clone(part))
    }

    /// The last revision before the next part.
    pub fn end_of_gap(&self, revision: i64) -> i64 {
        self.parts.range(revision + 1..).next().map_or(i64::MAX, |(from, _)| from - 1)
    }

    /// Does nothing if another reader has added some of these revisions meanwhile.
    pub fn insert(&mut self, mut part: Arc<Part>) {
        if self.part_with(part.from).is_some() || self.end_of_gap(part.from) < part.through {
            return;
        }
        while let Some(neighbour) = self.small_neighbour(&part) {
            self.remove(neighbour.from);
            let revisions = part.from.min(neighbour.from)..=part.through.max(neighbour.through);
            part = Arc::new(Part::new(revisions, [&part.changes[..], &neighbour.changes].concat()));
        }
        while self.bytes + part.bytes > BYTES_MAX
            && let Some((&oldest, _)) = self.parts.iter().min_by_key(|(_, (_, last_use))| *last_use)
        {
            self.remove(oldest);
        }
        self.bytes += part.bytes;
        self.uses += 1;
        self.parts.insert(part.from, (part, self.uses));
    }

    /// One that is much larger stays apart, or it would be sorted again for each few changes.
    fn small_neighbour(&mut self, part: &Part) -> Option<Arc<Part>> {
        let mut neighbours =
            [part.from - 1, part.through + 1].into_iter().filter_map(|revision| self.part_with(revision));
        neighbours.find(|other| other.bytes <= 2 * part.bytes && other.bytes + part.bytes <= JOINED_BYTES_MAX)
    }

    fn remove(&mut self, from: i64) {
        self.bytes -= self.parts.remove(&from).map_or(0, |(part, _)| part.bytes);
    }
}

impl Part {
    pub fn new(revisions: RangeInclusive<i64>, mut changes: Vec<(Bytes, ChangeId)>) -> Part {
        changes.sort();
        let keys_bytes: usize = changes.iter().map(|(key, _)| key.len()).sum();
        let bytes = size_of::<Part>() + size_of_val(&changes[..]) + keys_bytes;
        Part { from: *revisions.start(), through: *revisions.end(), changes, bytes }
    }

    /// In the order of the history.
    pub fn changes_of(&self, range: &KeyRange, revisions: RangeInclusive<i64>) -> Vec<ChangeId> {
        let first = self.changes.partition_point(|(key, _)| *key < range.start);
        let of_range = self.changes[first..].iter().take_while(|(key, _)| range.contains(key));
        let mut changes: Vec<ChangeId> =
            of_range.map(|(_, id)| *id).filter(|id| revisions.contains(&id.revision)).collect();
        changes.sort_unstable();
        changes
    }
}
