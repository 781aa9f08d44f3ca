//! Items that expire. Each has a derived row, and those are ordered by the second of the expiry.

use holdfast_table_language::{Item, Value};
use serde::{Deserialize, Serialize};

use crate::error::{Refusal, Reply};
use crate::part::{Part, Run};
use crate::position::{Interval, Position};
use crate::rows::{DATA, EXPIRING, TABLES, TALLIES};
use crate::stored::Expiring;
use crate::table::Table;
use crate::tokens::TOKEN_TABLE;

const SECOND_BYTES: usize = 8;
/// As at Amazon, a time that is more than five years ago is taken for a mistake.
const AGE_SECONDS_MAX: u64 = 5 * 365 * 24 * 60 * 60;
const STEP_ITEMS: u64 = 250;
const PREFETCHED_BYTES: u64 = 4 << 20;

/// Deletes some expired items of the first table that has any. Returns where the next call should go on, so that all tables get
/// their turn.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Expire {
    pub from_space_id: u64,
}

impl Run for Expire {
    type Answer = u64;

    fn run(&self, part: &mut Part<'_>) -> Reply<u64> {
        let second = part.second_of_expiry();
        let due = Interval {
            from: expiry_position(second.saturating_sub(AGE_SECONDS_MAX), &[]),
            to: expiry_position(second + 1, &[]),
        };
        let mut spaces = part.all(EXPIRING)?;
        spaces.sort_by_key(|(space_id, _)| *space_id < self.from_space_id);
        for (space_id, Expiring { table_id, from }) in spaces {
            let span = due.intersection(&Interval { from, ..Interval::all() }).span_in(space_id);
            let rows = part.list(DATA, &span, STEP_ITEMS)?;
            let Some(((_, first), ())) = rows.first() else { continue };
            let positions: Vec<_> = rows.iter().map(|((_, position), ())| position[SECOND_BYTES..].to_vec()).collect();
            part.expire_items(table_id, &positions, second)?;
            if part.changed_bytes() > 0 {
                part.put(EXPIRING, &space_id, &Expiring { table_id, from: first.clone() })?;
                return Ok(space_id + 1);
            }
        }
        Ok(0)
    }
}

impl Part<'_> {
    pub(crate) fn second_of_expiry(&self) -> u64 {
        self.context.date_ms.min(self.context.now_ms) / 1000
    }

    /// For each new local row. It does nothing unless that is one of expiry, below those that were deleted.
    pub(crate) fn maybe_rewind_expiry(&mut self, space_id: u64, position: &Position) -> Reply<()> {
        match self.get(EXPIRING, &space_id)?.filter(|expiring| *position < expiring.from) {
            Some(expiring) => self.put(EXPIRING, &space_id, &Expiring { from: position.clone(), ..expiring }),
            None => Ok(()),
        }
    }

    fn expire_items(&mut self, table_id: u64, positions: &[Position], second: u64) -> Reply<()> {
        let table = self.get(TABLES, &table_id)?.ok_or_else(|| Refusal::damaged("the catalogue"))?;
        let row_keys = positions.iter().map(|position| DATA.row_key(&(table_id, position.clone())));
        // Only a few of them fit into a step if the items are long.
        let size = self.get(TALLIES, &table_id)?.unwrap_or_default().size;
        self.prefetch(
            &row_keys.take((PREFETCHED_BYTES * size.items / size.bytes.max(1)) as usize).collect::<Vec<_>>(),
        )?;
        for position in positions {
            if !self.has_budget() {
                break;
            }
            if self.lock_at(&table, position)?.is_some() {
                continue;
            }
            let place = self.place(&table, position)?;
            if place.item.as_ref().and_then(|item| second_of(&table, item)).is_none_or(|expiry| expiry > second) {
                return Err(Refusal::damaged("a row of expiry"));
            }
            let replacement = self.replacement(&place, None)?;
            if !self.has_room_for_upkeep(&replacement.derived)? {
                break;
            }
            self.replace(&place, replacement)?;
            self.apply_own_messages()?;
            self.state.expired_items += u64::from(table.definition.name != TOKEN_TABLE);
        }
        Ok(())
    }
}

/// Stores the date, from which the next holder goes on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SaveDate;

impl Run for SaveDate {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        part.state.date_ms = part.context.date_ms;
        Ok(())
    }
}

/// `None`: the item never expires.
pub(crate) fn second_of(table: &Table, item: &Item) -> Option<u64> {
    match item.get(table.definition.expiry_attribute.as_ref()?)? {
        // Like that of any other row, its position has to begin with a zero bit.
        Value::Number(number) => number.to_seconds().filter(|second| *second < 1 << 63),
        _ => None,
    }
}

pub(crate) fn expiry_position(second: u64, in_table: &[u8]) -> Position {
    [&second.to_be_bytes(), in_table].concat()
}
