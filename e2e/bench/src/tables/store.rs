//! [`Store`]: the commands on the table store that is measured.

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_tables::Client;
use serde_json::json;
use tokio::runtime::Runtime;

use super::SERVERS;
use super::table::Table;

const NAME: &str = "bench";
const KEY: &str = "bench";

pub struct Store<'a>(&'a Cluster);

#[derive(Debug)]
pub struct Part {
    used_bytes: u64,
    pub moved_bytes: u64,
    outbox_bytes: u64,
}

impl<'a> Store<'a> {
    /// It replaces the store of `dev up`.
    pub fn create(cluster: &'a Cluster, parts: usize) -> Result<Store<'a>> {
        cluster.run(&["tables", "delete", "default"])?;
        cluster.run(&[
            "tables",
            "create",
            NAME,
            "--size",
            "3Gi",
            "--parts",
            &parts.to_string(),
            "--tls",
            "optional",
        ])?;
        cluster.run(&["tables", "key", "create", NAME, KEY])?;
        Ok(Store(cluster))
    }

    pub fn parts(&self) -> Result<Vec<Part>> {
        let store = self.0.json(&["tables", "get", NAME, "--json"])?;
        let parts = store["status"]["parts"].as_array().context("the store must have parts")?.iter().map(|part| {
            let number = |field| part[field].as_u64().with_context(|| format!("{part} must have the number {field}"));
            Ok(Part {
                used_bytes: number("usedBytes")?,
                moved_bytes: number("movedBytes")?,
                outbox_bytes: number("outboxBytes")?,
            })
        });
        parts.collect()
    }

    /// Waits until all endpoints serve. Returns a client, and the holder of part 0, which has its first endpoint.
    pub fn connect(&self, runtime: &Runtime) -> Result<(Client, u32)> {
        wait_for("all three endpoints serve", || {
            let (urls, holders) = self.0.store("tables", NAME)?;
            ensure!(urls.len() == SERVERS, "only {urls:?} do");
            let [id, secret, _] = self.0.store_key("tables", NAME, KEY)?;
            let client = Client::new(urls, &id, &secret, "")?;
            for endpoint in 0..SERVERS {
                runtime.block_on(client.at(endpoint).call("ListTables", &json!({})))?;
            }
            Ok((client, holders[0].pid))
        })
    }

    /// Returns when its items are spread over all parts.
    pub fn create_table(&self, runtime: &Runtime, items: usize) -> Result<Table> {
        let (client, _) = self.connect(runtime)?;
        let table = runtime.block_on(Table::create(&client))?;
        runtime.block_on(table.fill(0..items))?;
        self.wait_for_parts("the parts have similar sizes", are_similar)?;
        Ok(table)
    }

    pub fn grow_to(&self, parts: usize) -> Result<()> {
        self.0.run(&["tables", "set", NAME, "--parts", &parts.to_string()]).map(drop)
    }

    pub fn wait_for_empty_outboxes(&self) -> Result<()> {
        self.wait_for_parts("the outboxes are empty", |parts| parts.iter().all(|part| part.outbox_bytes == 0))
    }

    pub fn wait_for_parts(&self, what: &str, condition: fn(&[Part]) -> bool) -> Result<()> {
        wait_for(what, || {
            let parts = self.parts()?;
            ensure!(condition(&parts), "{parts:?}");
            Ok(())
        })
    }
}

/// No part has half as much again as another one.
pub fn are_similar(parts: &[Part]) -> bool {
    let sizes = || parts.iter().map(|part| part.used_bytes);
    2 * sizes().max().unwrap_or(0) <= 3 * sizes().min().unwrap_or(0)
}
