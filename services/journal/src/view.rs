//! [`View`]: the map after one transaction.

use std::sync::Arc;

use bytes::Bytes;

use crate::rows::{Direction, ReadError, Rows, Tree, Visit, scan_with_changes};
use crate::table::Table;

/// It never changes. It keeps the space of its rows, and its reads fail if that is needed for new ones.
#[derive(Clone)]
pub struct View {
    pub(crate) layers: Arc<Layers>,
    pub(crate) sequence: u64,
}

/// From the latest changes to the oldest.
pub(crate) struct Layers {
    pub active: Arc<Table>,
    /// It is being written to the tree.
    pub frozen: Option<Arc<Table>>,
    pub tree: Tree,
}

impl Rows for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let Layers { active, frozen, tree } = &*self.layers;
        let changed = active.get(key, self.sequence).or_else(|| frozen.as_ref()?.get(key, self.sequence));
        changed.map_or_else(|| tree.get(key), Ok)
    }

    fn prefetch(&self, keys: &[Vec<u8>]) -> Result<(), ReadError> {
        self.layers.tree.prefetch(keys)
    }

    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        let Layers { active, frozen, tree } = &*self.layers;
        let frozen = frozen.iter().flat_map(|table| table.changes(direction, from, Some(to), self.sequence));
        let below = |visit: Visit<'_>| {
            scan_with_changes(direction, frozen, |visit| tree.scan_in(direction, from, to, visit), visit)
        };
        scan_with_changes(direction, active.changes(direction, from, Some(to), self.sequence), below, visit)
    }
}
