//! [`Keyspaces`]: three keyspaces, each with a third of the keys, through their JSON gateway.
//!
//! The client is that of the tables. It signs its requests here too, so that it takes the same share of the processors.

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_s3::Client;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::{Items, SERVERS, VALUE_BYTES, new_text, reconnecting};

const NAMES: [&str; SERVERS] = ["first", "second", "third"];

pub struct Keyspaces {
    /// The process that holds the first keyspace. It has the first endpoint of each.
    pub first_holder: u32,
    /// For each keyspace, one for each server.
    endpoints: Vec<[Client; SERVERS]>,
}

impl Keyspaces {
    /// They replace the keyspace of `dev up`.
    pub fn create(cluster: &Cluster) -> Result<()> {
        cluster.run(&["keyspace", "delete", "default"])?;
        for name in NAMES {
            cluster.run(&["keyspace", "create", name, "--size", "1Gi", "--tls", "none"])?;
        }
        Ok(())
    }

    pub fn connect(cluster: &Cluster, runtime: &Runtime) -> Result<Keyspaces> {
        let host = |url: &str| url.rsplit_once(':').map(|(host, _)| host.to_owned());
        wait_for("all three endpoints serve each keyspace", || {
            let (first_urls, first_holder) = cluster.keyspace(NAMES[0])?;
            let mut keyspaces = Keyspaces { first_holder, endpoints: Vec::new() };
            for (number, name) in NAMES.iter().enumerate() {
                let (mut urls, _) = cluster.keyspace(name)?;
                ensure!(urls.len() == SERVERS, "only {urls:?} do");
                urls.sort_by_key(|url| first_urls.iter().position(|first_url| host(first_url) == host(url)));
                let client = Client::new(urls, "unused", "unused", "")?.for_service("dynamodb");
                keyspaces.endpoints.push(std::array::from_fn(|endpoint| client.at(endpoint)));
                (0..SERVERS).try_for_each(|endpoint| runtime.block_on(keyspaces.put(endpoint, number)))?;
            }
            Ok(keyspaces)
        })
    }

    async fn call(&self, client: usize, item: usize, line: &str, mut request: Value) -> Result<Value> {
        request["key"] = BASE64_STANDARD.encode(item.to_string()).into();
        let endpoint = &self.endpoints[item % NAMES.len()][client % SERVERS];
        let headers = [("content-type", "application/json")];
        let reply = reconnecting(async || endpoint.send(line, &headers, serde_json::to_vec(&request)?).await).await?;
        Ok(serde_json::from_slice(&reply.success()?.body)?)
    }
}

impl Items for Keyspaces {
    async fn put(&self, client: usize, item: usize) -> Result<()> {
        let request = json!({ "value": BASE64_STANDARD.encode(new_text(VALUE_BYTES)) });
        self.call(client, item, "POST /v3/kv/put", request).await.map(drop)
    }

    async fn get(&self, client: usize, item: usize) -> Result<()> {
        let answer = self.call(client, item, "POST /v3/kv/range", json!({})).await?;
        ensure!(answer["kvs"][0]["value"].is_string(), "key {item} is missing");
        Ok(())
    }
}
