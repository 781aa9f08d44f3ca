//! [`Table`]: the changes since a checkpoint, in memory.
//!
//! It keeps every version of a row, so that a view stays as it is while transactions go on. Its lock is held for one step at
//! a time, and never while the volume is read.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;

use crate::rows::Direction;

/// Each with the number of its transaction, which rises. `None` is a deletion.
type Versions = Vec<(u64, Option<Bytes>)>;

#[derive(Default)]
pub(crate) struct Table {
    rows: RwLock<BTreeMap<Bytes, Versions>>,
}

impl Table {
    pub fn len(&self) -> usize {
        self.rows().len()
    }

    /// `None`: the row was not changed up to this transaction.
    pub fn get(&self, key: &[u8], sequence: u64) -> Option<Option<Bytes>> {
        as_of(self.rows().get(key)?, sequence)
    }

    /// The rows of `[from, to)` that were changed up to this transaction. Without `to`, all from `from` on.
    pub fn changes<'a>(
        &'a self,
        direction: Direction,
        from: &'a [u8],
        to: Option<&'a [u8]>,
        sequence: u64,
    ) -> impl Iterator<Item = (Bytes, Option<Bytes>)> + 'a {
        let mut last_key: Option<Bytes> = None;
        std::iter::from_fn(move || {
            let mut start = Bound::Included(from);
            let mut end = to.map_or(Bound::Unbounded, |to| Bound::Excluded(to.max(from)));
            match (last_key.as_deref(), direction) {
                (None, _) => {}
                (Some(key), Direction::Forward) => start = Bound::Excluded(key),
                (Some(key), Direction::Backward) => end = Bound::Excluded(key),
            }
            let rows = self.rows();
            let change = direction
                .order(rows.range::<[u8], _>((start, end)))
                .find_map(|(key, versions)| Some((key.clone(), as_of(versions, sequence)?)))?;
            last_key = Some(change.0.clone());
            Some(change)
        })
    }

    pub fn insert(&self, sequence: u64, key: Bytes, value: Option<Bytes>) {
        let mut rows = self.rows.write().unwrap_or_else(PoisonError::into_inner);
        let versions = rows.entry(key).or_insert_with(|| Vec::with_capacity(1));
        versions.pop_if(|(latest, _)| *latest == sequence);
        versions.push((sequence, value));
    }

    fn rows(&self) -> RwLockReadGuard<'_, BTreeMap<Bytes, Versions>> {
        self.rows.read().unwrap_or_else(PoisonError::into_inner)
    }
}

fn as_of(versions: &Versions, sequence: u64) -> Option<Option<Bytes>> {
    versions[..versions.partition_point(|(version, _)| *version <= sequence)].last().map(|(_, value)| value.clone())
}
