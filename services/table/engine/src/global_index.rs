//! Global indexes, which have ranges of their own and follow their items by messages.
//!
//! A write sends -1 for the former projection of its item, and +1 with the new one. Moves reorder these updates, but sums
//! commute, so no tombstone is needed: a projection with the count zero is forgotten.

use crate::bugs;
use crate::error::Reply;
use crate::messages::{IndexUpdate, Message};
use crate::part::Part;
use crate::rows::INDEX_ROWS;
use crate::stored::CountedProjection;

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
