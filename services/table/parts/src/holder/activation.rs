//! Part 0 makes a new global index active once it has all items: every position of its table was seen in a range that is
//! filled, and the messages from before that are applied. No part passes those on, since the index does not move until then.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use holdfast_table_engine::catalogue::ActivateIndex;
use holdfast_table_engine::ranges::{ListRanges, Ranges};
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::{Reply, Table, Target};

use super::HeldPart;
use super::membership::{Surveys, next_survey};
use crate::bugs;
use crate::storage::Storage;
use crate::survey::{ask_each, wait_for_outboxes};

impl<S: Storage> HeldPart<S> {
    pub(super) async fn activate_indexes(self: Arc<Self>, mut surveys: Surveys) -> Infallible {
        // It is kept over the rounds, since each may miss a range that is moving.
        let mut progress: BTreeMap<Target, Ranges> = BTreeMap::new();
        loop {
            let survey = next_survey(&mut surveys).await;
            let mut former_progress = std::mem::take(&mut progress);
            for table in survey.tables.iter() {
                for index in 0..table.definition.indexes.len() {
                    if table.is_index_active(index) {
                        continue;
                    }
                    let target = table.target(Some(index));
                    let mut seen = former_progress.remove(&target).unwrap_or_else(|| Ranges::initial(target.space));
                    // After a failure, the next round tries again.
                    let _ = self.maybe_activate(table, index, survey.parts(), &mut seen).await;
                    progress.insert(target, seen);
                }
            }
        }
    }

    async fn maybe_activate(&self, table: &Table, index: usize, parts: u8, seen: &mut Ranges) -> Reply<()> {
        let version = table.index_version(index);
        let answers = ask_each(&*self.holders, parts, &ListRanges(table.target(None))).await;
        for (interval, range) in answers.into_iter().flatten().flatten() {
            if range.version >= version {
                seen.set(&interval, range);
            }
        }
        if seen.iter().any(|(_, range)| range.version < version) {
            return Ok(());
        }
        if !bugs::TABLES_INDEX_ACTIVE_EARLY.is_planted() {
            // A part that was added meanwhile may have filled a range too.
            let parts = self.ask(GetReport).await?.catalogue.parts;
            wait_for_outboxes(&*self.holders, parts).await?;
        }
        self.ask(ActivateIndex(table.target(Some(index)))).await
    }
}
