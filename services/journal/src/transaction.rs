//! [`Transaction`]: changes on top of a view. Dropping it undoes them.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::record::CHANGE_BYTES;
use crate::rows::{Direction, ReadError, Rows, Visit, bounds, scan_with_changes};

/// It reads its own changes.
pub struct Transaction<'a> {
    below: &'a dyn Rows,
    changes: Changes,
}

#[derive(Debug, Default)]
pub struct Changes {
    /// `None` is a deletion.
    pub(crate) rows: BTreeMap<Bytes, Option<Bytes>>,
    pub(crate) bytes: u64,
}

impl<'a> Transaction<'a> {
    pub fn new(below: &'a dyn Rows) -> Transaction<'a> {
        Transaction { below, changes: Changes::default() }
    }

    /// No less than it takes in the journal.
    pub fn bytes(&self) -> u64 {
        self.changes.bytes
    }

    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(key.into(), Some(value.into()));
    }

    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.change(key.into(), None);
    }

    pub fn finish(self) -> Changes {
        self.changes
    }

    fn change(&mut self, key: Bytes, value: Option<Bytes>) {
        self.changes.bytes += (CHANGE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)) as u64;
        self.changes.rows.insert(key, value);
    }
}

impl Changes {
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// For a map that has no journal.
    pub fn apply_to(self, map: &mut BTreeMap<Bytes, Bytes>) {
        for (key, value) in self.rows {
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
    }
}

impl Rows for Transaction<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.changes.rows.get(key).cloned().map_or_else(|| self.below.get(key), Ok)
    }

    fn prefetch(&self, keys: &[Vec<u8>]) -> Result<(), ReadError> {
        self.below.prefetch(keys)
    }

    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        let changes = self.changes.rows.range::<[u8], _>(bounds(from, to));
        let changes = direction.order(changes).map(|(key, value)| (key.clone(), value.clone()));
        scan_with_changes(direction, changes, |visit| self.below.scan_in(direction, from, to, visit), visit)
    }
}
