//! The rows that are derived from an item: those of its indexes, and that of its expiry.

use std::ops::RangeInclusive;

use holdfast_table_language::{Item, item_bytes};

use crate::encoding::PackedItem;
use crate::error::{Error, Refusal, Reply};
use crate::expiry::{expiry_position, second_of};
use crate::messages::{IndexUpdate, Message};
use crate::part::Part;
use crate::position::Position;
use crate::rows::LOCAL_ROWS;
use crate::table::{Table, Target};

/// The derived rows of one item.
#[derive(Default)]
pub(crate) struct DerivedRows {
    pub local: Vec<LocalRow>,
    pub global: Vec<GlobalRow>,
}

/// It lies in the part of its item, and changes in the same transaction.
#[derive(Clone, PartialEq)]
pub(crate) struct LocalRow {
    pub key: (u64, Position),
    pub value: Position,
    pub bytes: u64,
}

pub(crate) struct GlobalRow {
    pub target: Target,
    pub position: Position,
    pub projection: PackedItem,
}

/// What has to happen to the derived rows when an item changes.
pub(crate) struct DerivedChanges {
    removed_rows: Vec<LocalRow>,
    added_rows: Vec<LocalRow>,
    /// Each with the part that gets it first.
    updates: Vec<(u8, IndexUpdate)>,
}

impl DerivedRows {
    /// Those of the indexes, and of the expiry, that have one of these versions.
    pub fn of(table: &Table, versions: RangeInclusive<u64>, position: &Position, item: Option<&Item>) -> DerivedRows {
        let mut rows = DerivedRows::default();
        let Some(item) = item else { return rows };
        for (index, definition) in table.definition.indexes.iter().enumerate() {
            if !versions.contains(&table.index_version(index)) {
                continue;
            }
            let Some(in_index) = table.index_position(index, item, position) else { continue };
            let target = table.target(Some(index));
            let projection = definition.project(&table.definition.keys, item);
            if definition.is_global {
                rows.global.push(GlobalRow { target, position: in_index, projection: PackedItem::new(&projection) });
            } else {
                let bytes = item_bytes(&projection) as u64;
                rows.local.push(LocalRow { key: (target.space.id, in_index), value: position.clone(), bytes });
            }
        }
        if let Some(derivation) = table.expiry.filter(|derivation| versions.contains(&derivation.version))
            && let Some(second) = second_of(table, item)
        {
            let key = (derivation.space.id, expiry_position(second, position));
            rows.local.push(LocalRow { key, value: Position::new(), bytes: 0 });
        }
        rows
    }
}

impl DerivedChanges {
    pub fn sent_bytes(&self) -> u64 {
        self.updates.iter().map(|(_, update)| update.bytes()).sum()
    }
}

impl Part<'_> {
    pub(crate) fn derive_changes(&self, former: DerivedRows, new: DerivedRows) -> Reply<DerivedChanges> {
        let without =
            |rows: &[LocalRow], others: &[LocalRow]| rows.iter().filter(|row| !others.contains(row)).cloned().collect();
        self.count_work(former.global.iter().chain(&new.global).map(|row| row.projection.bytes).sum());
        let updates = updates_between(former.global, new.global).into_iter();
        Ok(DerivedChanges {
            removed_rows: without(&former.local, &new.local),
            added_rows: without(&new.local, &former.local),
            updates: updates.map(|update| Ok((self.route_of(&update)?, update))).collect::<Reply<_>>()?,
        })
    }

    /// Refuses changes for whose messages there is no room.
    pub(crate) fn check_receivers(&self, changes: &DerivedChanges) -> Reply<()> {
        changes.updates.iter().try_for_each(|(receiver, update)| self.check_outbox(*receiver, update.grows))
    }

    pub(crate) fn has_room_for_upkeep(&self, changes: &DerivedChanges) -> Reply<bool> {
        let mut updates = changes.updates.iter();
        match updates.try_for_each(|(receiver, update)| self.check_outbox_for_upkeep(*receiver, update.grows)) {
            Err(Refusal::AwaitsPart(_) | Refusal::Error(Error::Full(_))) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    pub(crate) fn apply_derived(&mut self, changes: DerivedChanges) -> Reply<()> {
        self.remove_local_rows(&changes.removed_rows)?;
        self.add_local_rows(&changes.added_rows)?;
        changes.updates.into_iter().try_for_each(|(receiver, update)| self.send(receiver, Message::IndexUpdate(update)))
    }

    pub(crate) fn remove_local_rows(&mut self, rows: &[LocalRow]) -> Reply<()> {
        for LocalRow { key: key @ (space_id, _), bytes, .. } in rows {
            self.delete(LOCAL_ROWS, key)?;
            self.tally(*space_id, Some(*bytes), None)?;
        }
        Ok(())
    }

    pub(crate) fn add_local_rows(&mut self, rows: &[LocalRow]) -> Reply<()> {
        for LocalRow { key: key @ (space_id, position), value, bytes } in rows {
            self.maybe_rewind_expiry(*space_id, position)?;
            self.put(LOCAL_ROWS, key, value)?;
            self.tally(*space_id, None, Some(*bytes))?;
        }
        Ok(())
    }
}

/// The updates that make the new rows of an item out of its former ones.
fn updates_between(mut former_rows: Vec<GlobalRow>, new_rows: Vec<GlobalRow>) -> Vec<IndexUpdate> {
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
