//! A keyspace with a history, a compaction, a lease and a user.

use std::fs;

use anyhow::{Result, ensure};
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_etcd::{Client, Method, Target, pb, prefix_end};
use serde_json::{Value, json};

use crate::{FIRST, content, summary};

const CREDENTIALS: &str = "credentials";
const LEASE: i64 = 7;
const CENTURY_SECONDS: i64 = 100 * 365 * 24 * 3600;
const COMPACTED_REVISION: i64 = 3;

pub fn connect(cluster: &Cluster) -> Result<Client> {
    let (urls, _) = wait_for("the keyspace has a server", || cluster.keyspace(FIRST))?;
    let directory = cluster.dir().join(CREDENTIALS);
    cluster.run(&["keyspace", "credentials", FIRST, "--dir", &directory.to_string_lossy()])?;
    Target::with_tls(urls, &directory, &directory)?.client(0)
}

/// Writes enough for a checkpoint of the index.
pub async fn fill(client: &Client) -> Result<()> {
    for value in ["first", "second", "third"] {
        client.put("/changed", value).await?;
    }
    client.put("/deleted", "until the checkpoint").await?;
    client.put("/large", content("large", 1200 << 10)).await?;
    let lease = pb::LeaseGrantRequest { id: LEASE, ttl: CENTURY_SECONDS };
    client.call::<pb::LeaseResponse>(Method::LeaseGrant, lease).await?;
    let leased = pb::PutRequest { key: "/leased".into(), lease: LEASE, ..Default::default() };
    client.call::<pb::PutResponse>(Method::Put, leased).await?;
    let user = pb::UserAddRequest { name: "reader".into(), password: "of a test".into(), ..Default::default() };
    client.call::<pb::HeaderResponse>(Method::UserAdd, user).await?;
    let compaction = pb::CompactionRequest { revision: COMPACTED_REVISION, physical: true };
    client.call::<pb::HeaderResponse>(Method::Compact, compaction).await?;
    Ok(())
}

/// Writes so little that it stays in the journal.
pub async fn change(client: &Client) -> Result<()> {
    client.put("/changed", "after the checkpoint").await?;
    let deletion = pb::DeleteRangeRequest { key: "/deleted".into(), ..Default::default() };
    client.call::<pb::DeleteRangeResponse>(Method::DeleteRange, deletion).await?;
    Ok(())
}

/// All keys at every revision, the lease, the users, and the authority that clients trust.
pub async fn read(cluster: &Cluster, client: &Client) -> Result<Value> {
    let (last_revision, _) = client.get("/changed").await?;
    ensure!(last_revision < 100, "the revision has jumped to {last_revision}");
    let mut revisions = Vec::new();
    for revision in 1..=last_revision {
        revisions.push(keys_at(client, revision).await);
    }
    let lease: pb::LeaseTimeToLiveResponse =
        client.call(Method::LeaseTimeToLive, pb::LeaseTimeToLiveRequest { id: LEASE, keys: true }).await?;
    let users: pb::UsersResponse = client.call(Method::UserList, pb::Empty {}).await?;
    Ok(json!({
        "revisions": revisions,
        "leaseSeconds": lease.granted_ttl,
        "leasedKeys": summary(&lease.keys.concat()),
        "users": users.users,
        "authority": fs::read_to_string(cluster.dir().join(CREDENTIALS).join("ca.crt"))?,
    }))
}

/// All keys at a revision, or why they cannot be read. Zero is the present revision.
pub async fn keys_at(client: &Client, revision: i64) -> Value {
    let all = pb::RangeRequest { key: "/".into(), range_end: prefix_end("/").into(), revision, ..Default::default() };
    match client.call::<pb::RangeResponse>(Method::Range, all).await {
        Ok(range) => range.kvs.iter().map(describe).collect(),
        Err(refusal) => json!(refusal.message()),
    }
}

fn describe(pair: &pb::KeyValue) -> Value {
    json!({
        "key": summary(&pair.key),
        "value": summary(&pair.value),
        "created": pair.create_revision,
        "modified": pair.mod_revision,
        "version": pair.version,
        "lease": pair.lease,
    })
}
