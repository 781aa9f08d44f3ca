//! The state of a store, from the parts that answer.

use holdfast_service_names::tables::PARTS_MAX;
use holdfast_table_engine::admission::{foreign_volume, problems};
use holdfast_table_engine::report::{GetReport, GetTallies};
use holdfast_table_engine::{Report, Result, Size, Table};

use super::Client;
use crate::holders::Unanswered;
use crate::survey::ask_each;

#[derive(Clone, Debug)]
pub struct Status {
    /// Otherwise it is being created, or it was restored and is not admitted.
    pub is_served: bool,
    pub tables: u64,
    /// One for each part of the catalogue.
    pub parts: Vec<Option<Report>>,
    /// Each with its remedy.
    pub problems: Vec<String>,
}

impl Client {
    /// It needs only part 0.
    pub async fn status(&self) -> Result<Status> {
        let mut parts = ask_each(&*self.holders, self.volume_count(), &GetReport).await;
        let first = parts[0].clone().ok_or_else(|| Unanswered::timed_out().into_refusal(0))?;
        let count = usize::from(first.catalogue.parts.max(1));
        // A part that is being added may get its first rows while the reports are collected.
        let is_foreign =
            |report: &Report| report.used_bytes > 0 && (!report.is_served || report.store_id != first.store_id);
        let foreign_parts = (0..).zip(&parts).skip(count).filter(|(_, report)| report.as_ref().is_some_and(is_foreign));
        let of_foreign_parts: Vec<String> = foreign_parts.map(|(part, _)| foreign_volume(part)).collect();
        parts.resize(count, None);
        let mut problems = if first.store_id.is_some() { problems(&parts) } else { Vec::new() };
        problems.extend(of_foreign_parts);
        let is_served = parts.iter().flatten().all(|report| report.is_served);
        Ok(Status { is_served, tables: first.catalogue.tables, parts, problems })
    }

    /// That of the table, and then that of each index. Items that are moving may be missed or counted twice.
    pub async fn sizes(&self, table: &Table) -> Vec<Size> {
        let call = GetTallies(table.with_indexes().map(|index| table.target(index).space.id).collect());
        let mut sizes = vec![Size::default(); call.0.len()];
        for tallies in ask_each(&*self.holders, self.volume_count(), &call).await.into_iter().flatten() {
            sizes.iter_mut().zip(tallies).for_each(|(size, tally)| *size += tally.size);
        }
        sizes
    }

    /// With those that are missing below the last one.
    fn volume_count(&self) -> u8 {
        self.holders.parts().into_iter().filter(|part| usize::from(*part) < PARTS_MAX).max().unwrap_or(0) + 1
    }
}
