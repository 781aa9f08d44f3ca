//! [`Context`]: what an operation has besides its parameters.

use std::sync::Arc;
use std::time::Duration;

use holdfast_table_engine::{Caller, Error, Table};
use holdfast_table_language::{Item, item_memory_bytes};
use holdfast_table_parts::{Client, Freshness};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::refusal::Result;
use crate::resources::{Lease, Workers};

/// A bad request gets its refusal after this time even if the catalogue does not answer.
const REFRESH_TIME_MAX: Duration = Duration::from_secs(5);

pub struct Context<'a> {
    pub client: &'a Client,
    pub caller: Caller,
    pub host: &'a str,
    /// The region that the request is signed for. Any is accepted.
    pub region: &'a str,
    pub lease: &'a Lease,
    pub workers: &'a Workers,
    pub pages: &'a Semaphore,
    pub body_bytes: usize,
    /// The definitions that the request has relied on.
    pub cached_tables: Mutex<Vec<Arc<Table>>>,
}

impl Context<'_> {
    /// The definition of a table, which may be outdated. It stays the same until [`Self::refresh_tables`].
    pub async fn table(&self, name: &str) -> Result<Arc<Table>> {
        if let Some(table) = self.cached_tables.lock().iter().find(|table| table.definition.name == name) {
            return Ok(Arc::clone(table));
        }
        let table = match self.client.table(&self.caller, name, Freshness::Cached).await {
            Err(Error::NoTable) => self.client.table(&self.caller, name, Freshness::Latest).await?,
            result => result?,
        };
        self.cached_tables.lock().push(Arc::clone(&table));
        Ok(table)
    }

    /// Reads the definitions again that the request has relied on. Returns whether one has changed.
    ///
    /// # Errors
    /// The access key was withdrawn, so its client must learn nothing from the cached definitions.
    pub async fn refresh_tables(&self) -> Result<bool> {
        let tables = std::mem::take(&mut *self.cached_tables.lock());
        Ok(futures::future::try_join_all(tables.iter().map(|table| self.has_changed(table))).await?.contains(&true))
    }

    /// Runs work whose time grows with the body of the request.
    pub async fn work_on_body<T>(&self, work: impl FnOnce() -> T) -> T {
        self.workers.run(self.body_bytes, work).await
    }

    /// Runs work that consumes items which were read, and passes over them about `passes` times.
    pub async fn work_on_items<C, T>(&self, items: C, passes: usize, work: impl FnOnce(C) -> Result<T>) -> Result<T>
    where
        for<'i> &'i C: IntoIterator<Item = &'i Item>,
    {
        let bytes = (&items).into_iter().map(item_memory_bytes).sum();
        self.lease.charge(bytes)?;
        let result = self.workers.run(bytes * passes, || work(items)).await;
        self.lease.release(bytes);
        result
    }

    async fn has_changed(&self, table: &Table) -> Result<bool> {
        let lookup = self.client.table(&self.caller, &table.definition.name, Freshness::Latest);
        match tokio::time::timeout(REFRESH_TIME_MAX, lookup).await {
            Ok(Ok(latest_table)) => Ok(*latest_table != *table),
            Ok(Err(error @ Error::UnknownKey)) => Err(error.into()),
            Ok(Err(error)) => Ok(matches!(error, Error::NoTable)),
            Err(_) => Ok(false),
        }
    }
}
