//! [`Checkpoint`]: what the tree has to store of the journal.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::bugs;
use crate::record::Position;
use crate::rows::Direction;
use crate::table::Table;

/// Changes that the tree has to store in one commit, together with `position`.
pub struct Checkpoint {
    pub(crate) table: Arc<Table>,
    /// The table of the transactions after it.
    pub(crate) later_table: Arc<Table>,
    /// Their deletions are included up to this transaction. `None`: the checkpoint has not lacked space.
    pub(crate) later_sequence: Option<u64>,
    pub position: Position,
    /// The offsets and lengths of the records that are needless afterwards.
    pub released: Vec<(u64, u32)>,
}

impl Checkpoint {
    /// In the order of their keys. `None` is a deletion.
    pub fn changes(&self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> + '_ {
        self.table.changes(Direction::Forward, &[], None, u64::MAX).map(|(key, value)| {
            let value = value.filter(|_| !self.is_deleted_later(&key));
            (key, value)
        })
    }

    fn is_deleted_later(&self, key: &[u8]) -> bool {
        self.later_sequence.is_some_and(|sequence| self.later_table.get(key, sequence) == Some(None))
    }

    /// The tree may delete these before it stores the checkpoint. Every view and every replay has a change of each of them
    /// above the tree, so none shows other rows then.
    pub fn deleted_keys(&self) -> BTreeSet<Bytes> {
        let later_changes = self
            .later_sequence
            .into_iter()
            .flat_map(|sequence| self.later_table.changes(Direction::Forward, &[], None, sequence));
        self.changes().chain(later_changes).filter(|(_, value)| value.is_none()).map(|(key, _)| key).collect()
    }

    /// For a checkpoint that lacks space. A crash must not undo these deletions, so it takes only the durable ones.
    pub fn include_later_deletions(&mut self, durable_sequence: u64) {
        self.later_sequence =
            Some(if bugs::JOURNAL_DELETES_BEFORE_DURABLE.is_planted() { u64::MAX } else { durable_sequence });
    }
}
