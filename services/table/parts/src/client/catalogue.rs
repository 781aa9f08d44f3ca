//! Tables, access keys and settings.

use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;
use holdfast_table_engine::catalogue::{
    Configure, CreateTable, DeleteTable, GetSettings, GetTable, ListTableNames, TABLES_MAX, UpdateTable,
};
use holdfast_table_engine::keys::{DeleteKey, GetKey, KEYS_MAX, ListKeys, PutKey};
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::{AccessKey, Call, Caller, Error, Refusal, Result, Table};
use holdfast_table_language::Definition;
use tokio::time::{Instant, sleep};

use super::Client;
use super::patience::Patience;
use crate::survey::wait_for_delivery;

/// Longer than a takeover. After it, the copy of the next part is read.
const PART_AWAITED_FOR: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It may be outdated. A request then fails without an effect, and the caller has to repeat it with the latest.
    Cached,
    Latest,
}

impl Client {
    pub async fn key(&self, id: &str, freshness: Freshness) -> Result<Arc<AccessKey>> {
        if let Some(key) = self.keys.lock().get(id).filter(|_| freshness == Freshness::Cached) {
            return Ok(Arc::clone(key));
        }
        let key = Box::pin(self.read_catalogue(&Caller::Server, GetKey(id.to_owned()))).await.map(Arc::new);
        let mut keys = self.keys.lock();
        // Those that were deleted and never asked for again would stay.
        if keys.len() >= 2 * KEYS_MAX {
            keys.clear();
        }
        match &key {
            Ok(key) => keys.insert(id.to_owned(), Arc::clone(key)),
            Err(Error::UnknownKey) => keys.remove(id),
            Err(_) => None,
        };
        key
    }

    pub async fn keys(&self) -> Result<Vec<AccessKey>> {
        self.ask(0, &Caller::Server, ListKeys).await
    }

    /// Replaces the key with the same name. It fails while a part may still accept the former one.
    pub async fn put_key(&self, key: AccessKey) -> Result<()> {
        self.ask(0, &Caller::Server, PutKey(key)).await?;
        self.wait_for_withdrawals().await
    }

    /// Returns whether it has existed. It fails while a part may still accept the key.
    pub async fn delete_key(&self, name: &str) -> Result<bool> {
        let has_existed = self.ask(0, &Caller::Server, DeleteKey(name.to_owned())).await?;
        self.wait_for_withdrawals().await.map(|()| has_existed)
    }

    pub async fn settings(&self) -> Result<Option<Vec<u8>>> {
        self.read_catalogue(&Caller::Server, GetSettings).await
    }

    pub async fn configure(&self, settings: Vec<u8>) -> Result<()> {
        self.ask(0, &Caller::Server, Configure(settings)).await
    }

    pub async fn table(&self, caller: &Caller, name: &str, freshness: Freshness) -> Result<Arc<Table>> {
        if let Some(table) = self.tables.lock().get(name).filter(|_| freshness == Freshness::Cached) {
            return Ok(Arc::clone(table));
        }
        let table = Box::pin(self.read_catalogue(caller, GetTable(name.to_owned()))).await;
        if matches!(table, Err(Error::NoTable)) {
            self.cache_table(name, None);
        }
        table.map(|table| self.remember(table))
    }

    pub async fn table_names(&self, caller: &Caller, after: &str, limit: usize) -> Result<Vec<String>> {
        self.read_catalogue(caller, ListTableNames { after: after.to_owned(), limit: limit as u64 }).await
    }

    /// It can be used at once: a request waits for a part that does not have it yet.
    pub async fn create_table(&self, caller: &Caller, definition: Definition) -> Result<Arc<Table>> {
        Ok(self.remember(self.ask(0, caller, CreateTable(definition)).await?))
    }

    /// `edit` runs again if the table was changed meanwhile.
    pub async fn update_table(
        &self,
        caller: &Caller,
        name: &str,
        edit: impl Fn(&Table) -> Result<Definition>,
    ) -> Result<Arc<Table>> {
        let mut patience = Patience::new();
        loop {
            let former = self.ask(0, caller, GetTable(name.to_owned())).await?;
            let definition = edit(&former)?;
            if let Some(table) = self.ask(0, caller, UpdateTable { former, definition }).await? {
                let table = self.remember(table);
                return self.wait_for_withdrawals().await.map(|()| table);
            }
            patience.wait_after(Refusal::Again).await?;
        }
    }

    pub async fn delete_table(&self, caller: &Caller, name: &str) -> Result<Arc<Table>> {
        let table = self.ask(0, caller, DeleteTable(name.to_owned())).await?;
        self.cache_table(name, None);
        self.wait_for_withdrawals().await.map(|()| Arc::new(table))
    }

    pub(super) fn forget_tables(&self) {
        self.tables.lock().clear();
        self.owners.lock().clear();
    }

    fn remember(&self, table: Table) -> Arc<Table> {
        // Those that were deleted through other gateways would stay.
        if self.tables.lock().len() as u64 >= 2 * TABLES_MAX {
            self.forget_tables();
        }
        let table = Arc::new(table);
        self.cache_table(&table.definition.name, Some(&table));
        table
    }

    fn cache_table(&self, name: &str, table: Option<&Arc<Table>>) {
        let former = match table {
            Some(table) => self.tables.lock().insert(name.to_owned(), Arc::clone(table)),
            None => self.tables.lock().remove(name),
        };
        let former_targets = former.iter().flat_map(|former| former.with_indexes().map(|index| former.target(index)));
        for target in former_targets.filter(|target| table.is_none_or(|table| !table.has(*target))) {
            self.owners.lock().remove(&target.space);
        }
    }

    /// Only part 0 can know that something is missing, so the errors of the others do not count.
    async fn read_catalogue<C: Call>(&self, caller: &Caller, call: C) -> Result<C::Answer> {
        let from_copies = async {
            sleep(PART_AWAITED_FOR).await;
            for part in self.holders.parts() {
                if part > 0
                    && let Ok(answer) = self.call(part, caller, call.clone(), Instant::now() + PART_AWAITED_FOR).await
                {
                    return Some(answer);
                }
            }
            None
        };
        tokio::select! {
            biased;
            answer = self.ask(0, caller, call.clone()) => answer,
            Some(answer) = from_copies => Ok(answer),
        }
    }

    async fn wait_for_withdrawals(&self) -> Result<()> {
        let report = || self.ask(0, &Caller::Server, GetReport).map_err(Refusal::Error);
        wait_for_delivery(report, |_, channel| channel.last_withdrawal).await.map_err(|refusal| {
            Error::Unavailable(format!("the change is stored, but not in force everywhere: {}", Error::from(refusal)))
        })
    }
}
