//! Clients that raise counters with `ADD`. Each counter has one client, which leaves it after a request without an answer. So
//! every answer shows whether its request has counted exactly once.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::client::{Client, key, number};
use crate::workload::{Summary, Worker, Workload};

/// Enough for each client to use every part of a small store.
const COUNTERS_OF_WORKER: usize = 16;

pub struct Counter {
    id: String,
    acknowledged: i64,
    /// One more request may have counted.
    is_uncertain: bool,
}

/// `table` must be new.
pub async fn start(client: &Client, table: &str) -> Result<Workload<Vec<Counter>>> {
    client.create_table(table).await?;
    Ok(Workload::start(client, |worker| raise(worker, table.to_owned())))
}

/// Stops the clients, and compares the table with their answers.
pub async fn finish(workload: Workload<Vec<Counter>>, client: &Client, table: &str) -> Result<Summary> {
    let (summary, counters) = workload.stop().await?;
    let mut values = BTreeMap::new();
    for item in client.scan(table, "id, hits").await? {
        values.insert(item["id"]["S"].as_str().context("an item has no key")?.to_owned(), number(&item["hits"])?);
    }
    for Counter { id, acknowledged, is_uncertain } in counters.into_iter().flatten() {
        let value = values.get(&id).copied().unwrap_or(0);
        let is_possible = value == acknowledged || is_uncertain && value == acknowledged + 1;
        ensure!(is_possible, "counter {id} ends at {value} after {acknowledged} acknowledged requests");
    }
    Ok(summary)
}

async fn raise(mut worker: Worker, table: String) -> Result<Vec<Counter>> {
    let owner = worker.number;
    let new_counter = |serial: usize| Counter { id: format!("{owner}-{serial}"), acknowledged: 0, is_uncertain: false };
    // Those that it has left follow those in use.
    let mut counters: Vec<_> = (0..COUNTERS_OF_WORKER).map(new_counter).collect();
    let mut place = 0;
    while !worker.is_stopping() {
        place = (place + 1) % COUNTERS_OF_WORKER;
        let counter = &mut counters[place];
        let request = json!({
            "TableName": table,
            "Key": key(&counter.id),
            "UpdateExpression": "ADD hits :one",
            "ExpressionAttributeValues": { ":one": { "N": "1" } },
            "ReturnValues": "UPDATED_NEW",
        });
        if let Some(reply) = worker.write("UpdateItem", &request).await {
            let value = number(&reply.success()?["Attributes"]["hits"])?;
            counter.acknowledged += 1;
            ensure!(
                value == counter.acknowledged,
                "counter {} is {value} after {} requests",
                counter.id,
                counter.acknowledged
            );
        } else {
            counter.is_uncertain = true;
            let serial = counters.len();
            counters.push(new_counter(serial));
            counters.swap(place, serial);
        }
    }
    Ok(counters)
}
