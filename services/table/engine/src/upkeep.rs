//! What follows from a change of the catalogue, in short steps: new indexes are filled, and what was removed is deleted. The holder
//! repeats each call until it changes nothing.

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::derived::DerivedRows;
use crate::error::{Refusal, Reply};
use crate::part::{Part, Run};
use crate::position::{Interval, behind};
use crate::ranges::Range;
use crate::rows::{DATA, ITEMS, LOCKS, TABLES, TRASH, UNFILLED};
use crate::table::Table;

const STEP_BYTES: u64 = 1 << 20;
/// What a short row counts in a step.
const ROW_BYTES_MIN: u64 = STEP_BYTES / 500;

/// Gives some items their rows in the indexes, and for the expiry, that their range does not have yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FillIndexes;

impl Run for FillIndexes {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        for (table_id, ()) in part.all(UNFILLED)? {
            let table = part.get(TABLES, &table_id)?.ok_or_else(|| Refusal::damaged("the catalogue"))?;
            let version = table.filled_version();
            let mut ranges = part.ranges(table.space)?;
            let outdated = ranges.iter().find(|(_, range)| part.is_own(range.owner) && range.version < version);
            let Some((interval, range)) = outdated else {
                part.delete(UNFILLED, &table_id)?;
                continue;
            };
            let filled = part.fill(&table, interval, range.version)?;
            if !filled.is_empty() {
                ranges.set(&filled, Range { version, ..range });
                return part.set_ranges(table.space, &ranges);
            }
        }
        Ok(())
    }
}

impl Part<'_> {
    /// Returns the beginning of the interval that is done. It is empty while there is no room.
    fn fill(&mut self, table: &Table, interval: Interval, former_version: u64) -> Reply<Interval> {
        let span = interval.span_in(table.space.id);
        let items = self.first_rows(ITEMS, &span, STEP_BYTES, |_, item| item.bytes.max(ROW_BYTES_MIN))?;
        let Some(((_, last), _)) = items.last() else { return Ok(interval) };
        let rest = Interval { from: behind(last), to: interval.to.clone() };
        let next = self.list(DATA, &rest.span_in(table.space.id), 1)?.pop();
        for ((_, position), item) in items {
            if !self.has_budget() || !self.has_room_for_filling() {
                return Ok(Interval { to: position, ..interval });
            }
            let rows = DerivedRows::of(table, former_version + 1..=u64::MAX, &position, Some(&item.unpack()?));
            let changes = self.derive_changes(DerivedRows::default(), rows)?;
            if !self.has_room_for_upkeep(&changes)? {
                return Ok(Interval { to: position, ..interval });
            }
            self.apply_derived(changes)?;
            self.apply_own_messages()?;
        }
        Ok(Interval { from: interval.from, to: next.map_or(interval.to, |((_, position), ())| position) })
    }
}

/// Deletes some rows of a table, an index or an expiry that is no longer in the catalogue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EmptyTrash;

impl Run for EmptyTrash {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        // Locks come first, since what they reserve keeps out the transactions of other tables.
        if part.state.locks > 0 {
            for (space_id, ()) in part.all(TRASH.keys())? {
                let locks = part.first_keys(LOCKS, &Span::within(&space_id))?;
                if !locks.is_empty() {
                    return locks.iter().try_for_each(|key| part.remove_lock(key));
                }
            }
        }
        let Some((space_id, from)) = part.list(TRASH, &Span::ALL, 1)?.pop() else { return Ok(()) };
        let rest = Interval { from, ..Interval::all() };
        let keys = part.first_keys(DATA, &rest.span_in(space_id))?;
        if let Some((_, last)) = keys.last() {
            keys.iter().try_for_each(|key| part.delete(DATA, key))?;
            return part.put(TRASH, &space_id, last);
        }
        part.delete(TRASH, &space_id)
    }
}
