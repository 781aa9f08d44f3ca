//! Part 0 makes a new global index active once it has all items: every position of its table was seen in a range that is
//! filled, and the messages from before that are applied.
//! If a former owner has passed any on meanwhile, it has to wait once more.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use holdfast_table_engine::catalogue::ActivateIndex;
use holdfast_table_engine::owners::ListRanges;
use holdfast_table_engine::ranges::Ranges;
use holdfast_table_engine::report::{GetReport, GetTallies};
use holdfast_table_engine::{Reply, Table, Target};

use super::HeldPart;
use super::membership::{Surveys, next_survey};
use crate::bugs;
use crate::holders::ask_once;
use crate::storage::Storage;
use crate::survey::{ask_each, wait_for_outboxes};

impl<S: Storage> HeldPart<S> {
    pub(super) async fn activate_indexes(self: Arc<Self>, mut surveys: Surveys) -> ! {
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
        let target = table.target(Some(index));
        if !bugs::TABLES_INDEX_ACTIVE_EARLY.is_planted() {
            let forwarded_updates = self.forwarded_updates(target).await?;
            wait_for_outboxes(&*self.holders, forwarded_updates.len() as u8).await?;
            if self.forwarded_updates(target).await? != forwarded_updates {
                return Ok(());
            }
        }
        self.ask(ActivateIndex(target)).await
    }

    /// For each part, also one that was added after the survey.
    async fn forwarded_updates(&self, target: Target) -> Reply<Vec<u64>> {
        let parts = self.ask(GetReport).await?.catalogue.parts;
        let calls = (0..parts).map(|part| ask_once(&*self.holders, part, GetTallies(vec![target.space.id])));
        Ok(try_join_all(calls).await?.iter().flatten().map(|tally| tally.forwarded_updates).collect())
    }
}
