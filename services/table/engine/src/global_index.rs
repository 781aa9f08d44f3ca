//! Global indexes, which have ranges of their own and follow their items by messages.
//!
//! A write sends -1 for the former projection of its item, and +1 with the new one. Moves reorder these updates, but sums
//! commute, so no tombstone is needed: a projection with the count zero is forgotten.

use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::channels::Message;
use crate::derived::GlobalRow;
use crate::encoding::PackedItem;
use crate::error::Reply;
use crate::part::Part;
use crate::position::Position;
use crate::rows::INDEX_ROWS;
use crate::table::Target;

/// In the order of their arrival. At rest it has one projection, with the count 1.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct IndexRow(pub Vec<CountedProjection>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CountedProjection {
    pub hash: u64,
    pub count: i64,
    /// There if the count is positive.
    pub projection: Option<PackedItem>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexUpdate {
    pub target: Target,
    pub position: Position,
    removed_hash: Option<u64>,
    added: Option<PackedItem>,
    /// Only the part of the item knows it.
    #[serde(skip)]
    pub grows: bool,
}

impl IndexRow {
    /// What a reader sees.
    pub fn projection(&self) -> Option<&PackedItem> {
        self.0.iter().rev().find_map(|counted| counted.projection.as_ref())
    }

    pub fn bytes(&self) -> Option<u64> {
        self.projection().map(|projection| projection.bytes)
    }

    fn add(&mut self, mut change: CountedProjection) {
        if let Some(index) = self.0.iter().position(|counted| counted.hash == change.hash) {
            let former = self.0.remove(index);
            change.count += former.count;
            change.projection = change.projection.or(former.projection).filter(|_| change.count > 0);
        }
        if change.count != 0 {
            self.0.push(change);
        }
    }
}

impl IndexUpdate {
    /// The updates that make the new rows of an item out of its former ones.
    pub fn between(mut former_rows: Vec<GlobalRow>, new_rows: Vec<GlobalRow>) -> Vec<IndexUpdate> {
        let hash = |row: &GlobalRow| row.projection.hash(row.target.space.seed);
        let mut updates = Vec::new();
        for GlobalRow { target, position, projection } in new_rows {
            let former = former_rows.extract_if(.., |row| row.target == target && row.position == position).next();
            if former.as_ref().is_some_and(|former| former.projection == projection) {
                continue;
            }
            let grows = former.as_ref().is_none_or(|former| former.projection.bytes < projection.bytes);
            let removed_hash = former.as_ref().map(hash);
            updates.push(IndexUpdate { target, position, removed_hash, added: Some(projection), grows });
        }
        for former in former_rows {
            let removed_hash = Some(hash(&former));
            let GlobalRow { target, position, .. } = former;
            updates.push(IndexUpdate { target, position, removed_hash, added: None, grows: false });
        }
        updates
    }

    pub fn bytes(&self) -> u64 {
        self.position.len() as u64 + self.added.as_ref().map_or(0, PackedItem::stored_bytes)
    }
}

impl Part<'_> {
    pub(crate) fn route_of(&self, update: &IndexUpdate) -> Reply<u8> {
        Ok(self.ranges(update.target.space)?.at(&update.position).owner)
    }

    pub(crate) fn on_index_update(&mut self, update: IndexUpdate) -> Reply<()> {
        let target = update.target;
        if self.resolve_if_present(target)?.is_none() {
            return Ok(());
        }
        let owner = self.route_of(&update)?;
        if !self.is_own(owner) && !bugs::TABLES_INDEX_NOT_FORWARDED.is_planted() {
            self.tally_forwarded_update(target.space.id)?;
            return self.send(owner, Message::IndexUpdate(update));
        }
        let key = (target.space.id, update.position);
        let mut row = self.get(INDEX_ROWS, &key)?.unwrap_or_default();
        let former_bytes = row.bytes();
        if bugs::TABLES_INDEX_LAST_WINS.is_planted() {
            row.0.clear();
        } else if let Some(hash) = update.removed_hash {
            row.add(CountedProjection { hash, count: -1, projection: None });
        }
        if let Some(projection) = update.added {
            row.add(CountedProjection {
                hash: projection.hash(target.space.seed),
                count: 1,
                projection: Some(projection),
            });
        }
        self.tally(target.space.id, former_bytes, row.bytes())?;
        if row.0.is_empty() { self.delete(INDEX_ROWS, &key) } else { self.put(INDEX_ROWS, &key, &row) }
    }
}
