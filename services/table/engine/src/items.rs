//! Reading and changing one item.

use holdfast_table_language::{Item, item_bytes};
use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::derived::{DerivedChanges, DerivedRows};
use crate::encoding::PackedItem;
use crate::error::{Refusal, Reply};
use crate::part::{Part, Run};
use crate::position::Position;
use crate::rows::ITEMS;
use crate::table::{Table, Target};
use crate::write::{Change, Write, Written};

/// The number of the latest lock that this part had when a read first met one. The read precedes all later transactions, so a
/// series of them cannot keep it waiting.
pub type KnownLocks = Option<u64>;

/// A position that this part owns, with its item.
pub(crate) struct Place<'a> {
    pub table: &'a Table,
    pub position: &'a Position,
    /// That of its range.
    version: u64,
    pub item: Option<Item>,
    bytes: Option<u64>,
}

/// The change of an item, before any row is written.
pub(crate) struct Replacement {
    /// `None` deletes it.
    pub item: Option<PackedItem>,
    pub derived: DerivedChanges,
}

impl Part<'_> {
    pub(crate) fn place<'a>(&self, table: &'a Table, position: &'a Position) -> Reply<Place<'a>> {
        let version = self.own_range(table.space, position)?.version;
        let packed = self.get(ITEMS, &(table.space.id, position.clone()))?;
        let item = packed.as_ref().map(PackedItem::unpack).transpose()?;
        let bytes = packed.map(|packed| packed.bytes);
        self.count_work(bytes.unwrap_or(0));
        Ok(Place { table, position, version, item, bytes })
    }

    /// Checks all that can refuse the write, except for locks. There is no replacement if the item stays as it is.
    pub(crate) fn evaluate(
        &self,
        place: &Place<'_>,
        write: &Write,
    ) -> Reply<(Written<PackedItem>, Option<Replacement>)> {
        let definition = &place.table.definition;
        let old = place.item.as_ref();
        if write.change == Change::Put {
            definition.check_item(&write.item, None)?;
        }
        if let Some(condition) = &write.condition
            && !condition.holds(old.unwrap_or(&Item::new()))?
        {
            return Err(Refusal::ConditionFailed(old.filter(|_| write.returns_old_on_failure).map(PackedItem::new)));
        }
        let updated;
        let new = match &write.change {
            Change::Put => Some(&write.item),
            Change::Update(update) => {
                updated = update.apply(&write.item, old)?;
                updated.iter().try_for_each(|item| definition.check_item(item, old.or(Some(&Item::new()))))?;
                updated.as_ref()
            }
            Change::Delete => None,
            Change::Check | Change::Get => old,
        };
        let new_bytes = new.map(|item| item_bytes(item) as u64);
        let written = Written {
            old: old.filter(|_| write.returns_old || write.change == Change::Get).map(PackedItem::new),
            new: new.filter(|_| write.returns_new).map(PackedItem::new),
            bytes: new_bytes.max(place.bytes).unwrap_or(0) as usize,
        };
        if matches!(write.change, Change::Put | Change::Update(_)) {
            self.check_room(new_bytes > place.bytes)?;
        }
        if new == old {
            return Ok((written, None));
        }
        let replacement = self.replacement(place, new)?;
        self.check_receivers(&replacement.derived)?;
        Ok((written, Some(replacement)))
    }

    pub(crate) fn replacement(&self, place: &Place<'_>, new: Option<&Item>) -> Reply<Replacement> {
        let rows_of = |item| DerivedRows::of(place.table, 0..=place.version, place.position, item);
        let derived = self.derive_changes(rows_of(place.item.as_ref()), rows_of(new))?;
        Ok(Replacement { item: new.map(PackedItem::new), derived })
    }

    pub(crate) fn replace(&mut self, place: &Place<'_>, replacement: Replacement) -> Reply<()> {
        let space_id = place.table.space.id;
        let key = (space_id, place.position.clone());
        match &replacement.item {
            Some(item) => self.put(ITEMS, &key, item)?,
            None => self.delete(ITEMS, &key)?,
        }
        self.tally(space_id, place.bytes, replacement.item.map(|item| item.bytes))?;
        self.apply_derived(replacement.derived)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetItem {
    pub target: Target,
    pub position: Position,
    pub known_locks: KnownLocks,
}

impl Run for GetItem {
    type Answer = Option<PackedItem>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Self::Answer> {
        let (table, _) = part.resolve(self.target)?;
        part.own_range(table.space, &self.position)?;
        if let Some(lock) = part.lock_at(&table, &self.position)? {
            part.check_readable(&lock, self.known_locks)?;
        }
        part.get(ITEMS, &(table.space.id, self.position.clone()))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteItem {
    pub target: Target,
    pub write: Write,
}

impl Run for WriteItem {
    type Answer = Written<PackedItem>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Self::Answer> {
        let (table, _) = part.resolve(self.target)?;
        let position = table.position(None, &self.write.item)?;
        let place = part.place(&table, &position)?;
        if !bugs::TABLES_WRITE_IGNORES_LOCK.is_planted() {
            part.check_unlocked(&place)?;
        }
        let (written, replacement) = part.evaluate(&place, &self.write)?;
        if let Some(replacement) = replacement {
            part.replace(&place, replacement)?;
        }
        Ok(written)
    }
}
