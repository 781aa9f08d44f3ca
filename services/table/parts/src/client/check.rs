//! Reads all rows of a store, and compares its parts with each other.

use std::collections::BTreeMap;
use std::num::Wrapping;

use futures::future::try_join_all;
use holdfast_table_engine::catalogue::ListTables;
use holdfast_table_engine::check::CheckRows;
use holdfast_table_engine::owners::ListRanges;
use holdfast_table_engine::position::{Interval, Position};
use holdfast_table_engine::report::{GetReport, GetTallies};
use holdfast_table_engine::tokens::TOKEN_TABLE;
use holdfast_table_engine::{Call, Caller, Error, Result, Size, Table, Tally};

use super::Client;
use crate::survey::wait_for_outboxes;

#[derive(Clone, Debug)]
pub struct Check {
    pub problems: Vec<String>,
    pub items: u64,
    /// Otherwise a table was in use. Its rows were read, but not compared with its indexes and sizes.
    pub is_complete: bool,
}

/// What the rows of one table add up to.
#[derive(Default)]
struct Totals {
    /// By the space.
    sums: BTreeMap<u64, Wrapping<u64>>,
    /// By the part and the space.
    sizes: BTreeMap<(u8, u64), Size>,
}

impl Client {
    /// It takes as long as a scan of all tables and indexes.
    pub async fn check(&self) -> Result<Check> {
        let problems = self.status().await?.problems;
        let mut check = Check { is_complete: problems.is_empty(), problems, items: 0 };
        if !check.is_complete {
            return Ok(check);
        }
        for table in self.ask(0, &Caller::Server, ListTables).await? {
            let mut problems = Vec::new();
            let (items, is_compared) = match self.check_table(&table, &mut problems).await {
                Err(Error::NoTable | Error::NoIndex) => (0, false),
                checked => checked?,
            };
            let name = &table.definition.name;
            let subject = if name == TOKEN_TABLE { "tokens of transactions".into() } else { format!("table {name}") };
            problems.dedup();
            check.problems.extend(problems.iter().map(|problem| format!("{subject}: {problem}")));
            // Tokens go on expiring in a store that nobody uses.
            if name != TOKEN_TABLE {
                check.items += items;
                check.is_complete &= is_compared;
            }
        }
        Ok(check)
    }

    /// Returns the number of its items, and whether it was at rest.
    async fn check_table(&self, table: &Table, problems: &mut Vec<String>) -> Result<(u64, bool)> {
        let get_tallies = GetTallies(table.space_ids());
        let tallies = self.ask_all(&get_tallies).await?;
        let parts = tallies.len() as u8;
        // A message for this table that is still under way then shows in the tallies.
        wait_for_outboxes(&*self.holders, parts).await?;
        let mut totals = Totals::default();
        for part in 0..parts {
            for space_id in table.space_ids() {
                let call = CheckRows { table_id: table.target(None).table_id, space_id, from: Position::new() };
                if self.read_rows(part, call, &mut totals).await? > 0 {
                    problems.push(format!("part {part} has rows that do not belong where they are"));
                }
            }
        }
        let mut differences = totals.differences(table, &tallies);
        for index in table.with_indexes() {
            let ranges = self.ask_all(&ListRanges(table.target(index))).await?;
            if !cover_all_once(ranges.into_iter().flatten().map(|(interval, _)| interval).collect()) {
                differences.push("some keys have no part, or several".into());
            }
        }
        let is_at_rest = self.ask_all(&get_tallies).await? == tallies;
        if is_at_rest {
            problems.extend(differences);
        }
        let of_table = totals.sizes.iter().filter(|((_, space_id), _)| *space_id == table.target(None).table_id);
        Ok((of_table.map(|(_, size)| size.items).sum(), is_at_rest))
    }

    /// Returns the number of misplaced rows.
    async fn read_rows(&self, part: u8, mut call: CheckRows, totals: &mut Totals) -> Result<u64> {
        let mut misplaced_rows = 0;
        loop {
            let rows = self.ask(part, &Caller::Server, call.clone()).await?;
            misplaced_rows += rows.misplaced_rows;
            rows.sums.into_iter().for_each(|(space_id, sum)| *totals.sums.entry(space_id).or_default() += sum);
            rows.sizes
                .into_iter()
                .for_each(|(space_id, size)| *totals.sizes.entry((part, space_id)).or_default() += size);
            let Some(next) = rows.next else { return Ok(misplaced_rows) };
            call.from = next;
        }
    }

    async fn ask_all<C: Call>(&self, call: &C) -> Result<Vec<C::Answer>> {
        let parts = self.ask(0, &Caller::Server, GetReport).await?.catalogue.parts;
        try_join_all((0..parts).map(|part| self.ask(part, &Caller::Server, call.clone()))).await
    }
}

impl Totals {
    fn differences(&self, table: &Table, tallies_of_parts: &[Vec<Tally>]) -> Vec<String> {
        let mut differences = Vec::new();
        for (number, space_id) in table.space_ids().into_iter().enumerate() {
            if self.sums.get(&space_id).is_some_and(|sum| sum.0 != 0) {
                differences.push(match table.definition.indexes.get(number - 1) {
                    Some(index) => format!("the index {} does not match the items", index.name),
                    None => "the times of expiry do not match the items".into(),
                });
            }
            for (part, tallies) in (0..).zip(tallies_of_parts) {
                if tallies[number].size != self.sizes.get(&(part, space_id)).copied().unwrap_or_default() {
                    differences.push(format!("part {part} has other items than it has counted"));
                }
            }
        }
        differences
    }
}

fn cover_all_once(mut intervals: Vec<Interval>) -> bool {
    intervals.sort_by(|one, other| one.from.cmp(&other.from));
    let all = Interval::all();
    intervals.into_iter().try_fold(all.from, |border, next| (next.from == border).then_some(next.to)) == Some(all.to)
}
