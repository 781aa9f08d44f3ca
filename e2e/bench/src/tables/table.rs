//! [`Table`]: the requests to a table, in DynamoDB's API.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, ensure};
use holdfast_testkit_cluster::WAIT_TIMEOUT;
use holdfast_testkit_tables::{Client, key};
use serde_json::{Value, json};

use super::{Items, PAUSE_BEFORE_REPETITION, SERVERS, VALUE_BYTES, new_text, reconnecting};
use crate::load;

const PLAIN_TABLE: &str = "plain";
const INDEXED_TABLE: &str = "indexed";
const ITEMS_PER_BATCH: usize = 25;
const FILLING_CLIENTS: usize = 12;
const TOKEN_BYTES: usize = 36;
/// A request is repeated after these, and counts once.
const PASSING_REFUSALS: [&str; 2] = ["ThrottlingException", "TransactionCanceledException"];

pub struct Table {
    name: &'static str,
    endpoints: [Client; SERVERS],
}

impl Table {
    pub async fn create(client: &Client) -> Result<Table> {
        client.create_table(PLAIN_TABLE).await?;
        Ok(Table::new(PLAIN_TABLE, client))
    }

    /// The index has whole items under another key. Each put replaces one of its rows.
    pub async fn create_with_index(client: &Client) -> Result<Table> {
        client.create_table_with_index(INDEXED_TABLE, "alias").await?;
        Ok(Table::new(INDEXED_TABLE, client))
    }

    /// The same table, with the endpoints in the order of this client.
    pub fn through(&self, client: &Client) -> Table {
        Table::new(self.name, client)
    }

    pub async fn fill(&self, items: Range<usize>) -> Result<()> {
        let first_item = |batch| items.start + batch * ITEMS_PER_BATCH;
        let write_batch = async |client, batch| {
            let numbers = (first_item(batch)..items.end).take(ITEMS_PER_BATCH);
            let puts: Value = numbers.map(|item| json!({ "PutRequest": { "Item": self.new_item(item) } })).collect();
            let mut rest = json!({ self.name: puts });
            while rest.get(self.name).is_some() {
                let mut answer = self.call(client, "BatchWriteItem", &json!({ "RequestItems": rest })).await?;
                rest = answer["UnprocessedItems"].take();
            }
            Ok(())
        };
        load::repeat_while(FILLING_CLIENTS, |batch| first_item(batch) < items.end, write_batch).await.map(drop)
    }

    /// Puts the item and the next one in a transaction. That has a token, since every SDK adds one.
    pub async fn put_with_next(&self, client: usize, item: usize) -> Result<()> {
        let puts = [item, item + 1].map(|item| json!({ "Put": self.new_put(item) }));
        let request = json!({ "TransactItems": puts, "ClientRequestToken": new_text(TOKEN_BYTES) });
        self.call(client, "TransactWriteItems", &request).await.map(drop)
    }

    fn new(name: &'static str, client: &Client) -> Table {
        Table { name, endpoints: std::array::from_fn(|number| client.at(number)) }
    }

    fn new_put(&self, item: usize) -> Value {
        json!({ "TableName": self.name, "Item": self.new_item(item) })
    }

    fn new_item(&self, number: usize) -> Value {
        let mut item = key(number);
        item["content"] = json!({ "S": new_text(VALUE_BYTES) });
        if self.name == INDEXED_TABLE {
            item["alias"] = json!({ "S": format!("alias-{number}") });
        }
        item
    }

    async fn call(&self, client: usize, operation: &str, request: &Value) -> Result<Value> {
        let started = Instant::now();
        loop {
            let reply = reconnecting(async || self.endpoints[client % SERVERS].send(operation, request).await).await?;
            if !PASSING_REFUSALS.contains(&reply.code()) || started.elapsed() > WAIT_TIMEOUT {
                return reply.success();
            }
            tokio::time::sleep(PAUSE_BEFORE_REPETITION).await;
        }
    }
}

impl Items for Table {
    async fn put(&self, client: usize, item: usize) -> Result<()> {
        self.call(client, "PutItem", &self.new_put(item)).await.map(drop)
    }

    async fn get(&self, client: usize, item: usize) -> Result<()> {
        let request = json!({ "TableName": self.name, "Key": key(item), "ConsistentRead": true });
        let answer = self.call(client, "GetItem", &request).await?;
        ensure!(answer["Item"]["content"]["S"].is_string(), "item {item} is missing");
        Ok(())
    }
}
