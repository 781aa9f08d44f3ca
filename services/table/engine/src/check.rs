//! Checks the rows of a part, a few at a time.
//!
//! The rows of an index may lie on any part, so they are compared by sums: each item adds the hashes of the rows that it should
//! have, and each row that exists subtracts its own.

use std::collections::BTreeMap;
use std::num::Wrapping;

use serde::{Deserialize, Serialize};

use crate::derived::DerivedRows;
use crate::encoding::{PackedItem, hash};
use crate::error::{Error, Reply};
use crate::part::{Part, Run};
use crate::position::{Interval, Position, behind};
use crate::ranges::Ranges;
use crate::rows::{DATA, INDEX_ROWS, ITEMS, LOCAL_ROWS, TABLES};
use crate::stored::Size;
use crate::table::Table;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckRows {
    pub table_id: u64,
    /// One of [`Table::space_ids`].
    pub space_id: u64,
    pub from: Position,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CheckedRows {
    /// Those that do not match their positions, or that lie outside the ranges of their part.
    pub misplaced_rows: u64,
    /// By the space. Over all rows of a table at rest, each is zero.
    pub sums: BTreeMap<u64, Wrapping<u64>>,
    /// By the space: what the tallies of this part should count for these rows.
    pub sizes: BTreeMap<u64, Size>,
    /// `None`: there are no further rows.
    pub next: Option<Position>,
}

impl Run for CheckRows {
    type Answer = CheckedRows;

    fn run(&self, part: &mut Part<'_>) -> Reply<CheckedRows> {
        let table = part.get(TABLES, &self.table_id)?.ok_or(Error::NoTable)?;
        let mut owned_spaces = table.with_indexes().map(|index| table.owned_space(index));
        let owned_space = owned_spaces.find(|space| space.id == self.space_id);
        let ranges = owned_space.map(|space| part.ranges(space)).transpose()?;
        if !table.space_ids().contains(&self.space_id) {
            return Err(Error::NoIndex.into());
        }
        let rest = Interval { from: self.from.clone(), ..Interval::all() };
        let mut checked = CheckedRows::default();
        for key @ (_, position) in &part.first_keys(DATA, &rest.span_in(self.space_id))? {
            checked.next = Some(behind(position));
            let Some(ranges) = &ranges else {
                let value = part.get(LOCAL_ROWS, key)?.unwrap_or_default();
                checked.add_hash(self.space_id, position, hash(part.context.part.into(), &value), -1);
                continue;
            };
            checked.misplaced_rows += u64::from(!part.is_own(ranges.at(position).owner));
            if self.space_id != self.table_id {
                let row = part.get(INDEX_ROWS, key)?.unwrap_or_default();
                checked.add_size(self.space_id, row.bytes());
                row.0
                    .iter()
                    .for_each(|counted| checked.add_hash(self.space_id, position, counted.hash, -counted.count));
            } else if let Some(item) = part.get(ITEMS, key)? {
                checked.add_item(&table, ranges, position, &item)?;
            }
        }
        Ok(checked)
    }
}

impl CheckedRows {
    fn add_item(&mut self, table: &Table, ranges: &Ranges, position: &Position, packed: &PackedItem) -> Reply<()> {
        let item = packed.unpack()?;
        let range = ranges.at(position);
        self.misplaced_rows += u64::from(table.position(None, &item).as_ref() != Ok(position));
        self.add_size(table.space.id, Some(packed.bytes));
        let derived = DerivedRows::of(table, 0..=range.version, position, Some(&item));
        for row in derived.local {
            let (space_id, position) = row.key;
            self.add_size(space_id, Some(row.bytes));
            self.add_hash(space_id, &position, hash(range.owner.into(), &row.value), 1);
        }
        for row in derived.global {
            self.add_hash(row.target.space.id, &row.position, row.projection.hash(row.target.space.seed), 1);
        }
        Ok(())
    }

    fn add_size(&mut self, space_id: u64, bytes: Option<u64>) {
        *self.sizes.entry(space_id).or_default() += Size::of_item(bytes);
    }

    fn add_hash(&mut self, space_id: u64, position: &Position, value_hash: u64, count: i64) {
        *self.sums.entry(space_id).or_default() += hash(value_hash, position).wrapping_mul(count as u64);
    }
}
