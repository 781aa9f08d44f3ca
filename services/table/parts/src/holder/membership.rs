//! Part 0 creates the store, admits a restored one, and adds the parts whose volumes appear.

use std::sync::Arc;
use std::time::Duration;

use holdfast_service_names::tables::PARTS_MAX;
use holdfast_table_engine::admission::{AddPart, Admit, Join, problems};
use holdfast_table_engine::catalogue::ListTables;
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::{Refusal, Reply, Report, Table};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::HeldPart;
use crate::holders::ask_once;
use crate::storage::Storage;
use crate::survey::ask_each;

const SURVEYED_EVERY: Duration = Duration::from_secs(1);
/// The volumes of a new or restored store appear one after the other, so the first pauses are shorter.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// The store as part 0 has last seen it.
#[derive(Default)]
pub(super) struct Survey {
    catalogue_version: u64,
    pub tables: Arc<[Table]>,
    /// For each part of the catalogue that answers.
    pub reports: Vec<Option<Report>>,
}

pub(super) type Surveys = watch::Receiver<Arc<Survey>>;

impl Survey {
    pub fn parts(&self) -> u8 {
        self.reports.len() as u8
    }
}

impl<S: Storage> HeldPart<S> {
    pub(super) async fn follow_parts(self: Arc<Self>, surveys: watch::Sender<Arc<Survey>>) -> ! {
        let began = Instant::now();
        loop {
            let former = Arc::clone(&surveys.borrow());
            // The status of the store names what keeps it from being served.
            if let Ok(survey) = self.survey(&former).await {
                surveys.send_replace(Arc::new(survey));
            }
            sleep((began.elapsed() / 10).clamp(FIRST_PAUSE, SURVEYED_EVERY)).await;
        }
    }

    async fn survey(&self, former: &Survey) -> Reply<Survey> {
        if self.peek(GetReport).await?.store_id.is_none() {
            self.create_store().await?;
        }
        while self.maybe_add_part().await == Ok(true) {}
        let catalogue = self.ask(GetReport).await?.catalogue;
        let reports = ask_each(&*self.holders, catalogue.parts, &GetReport).await;
        if problems(&reports).is_empty() {
            // Part 0 comes last, so that the store counts as served only with all parts.
            for report in reports.iter().flatten().rev() {
                if !report.is_served {
                    ask_once(&*self.holders, report.part, Admit { opening: report.opening }).await?;
                }
            }
        }
        let is_unchanged = catalogue.version == former.catalogue_version;
        let tables = if is_unchanged { Arc::clone(&former.tables) } else { self.ask(ListTables).await?.into() };
        Ok(Survey { catalogue_version: catalogue.version, tables, reports })
    }

    /// Not beside parts with data: this volume would stand in for a lost one.
    async fn create_store(&self) -> Reply<()> {
        for part in self.holders.parts() {
            if part > 0 && ask_once(&*self.holders, part, GetReport).await?.used_bytes > 0 {
                return Err(Refusal::NotServed);
            }
        }
        self.ask(Join { store_id: self.storage.random(), opening: self.opening }).await
    }

    async fn maybe_add_part(&self) -> Reply<bool> {
        let own_report = self.peek(GetReport).await?;
        let part = own_report.catalogue.parts;
        let Some(store_id) = own_report.store_id.filter(|_| own_report.is_served) else { return Ok(false) };
        if usize::from(part) >= PARTS_MAX || !self.holders.parts().contains(&part) {
            return Ok(false);
        }
        let opening = ask_once(&*self.holders, part, GetReport).await?.opening;
        // A holder that was replaced may not know that the catalogue has this part.
        self.ask(GetReport).await?;
        ask_once(&*self.holders, part, Join { store_id, opening }).await?;
        self.ask(AddPart(part)).await?;
        tracing::info!(part, "added a part to the store");
        Ok(true)
    }
}

pub(super) async fn next_survey(surveys: &mut Surveys) -> Arc<Survey> {
    if surveys.changed().await.is_err() {
        return std::future::pending().await;
    }
    Arc::clone(&surveys.borrow_and_update())
}
