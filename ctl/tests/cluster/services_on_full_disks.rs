//! S3 stores, table stores and keyspaces while the disks below them are full.

use anyhow::{Context, Result};
use bytes::Bytes;
use holdfast_testkit_etcd::{Method, pb};
use tonic::Code;

use crate::harness::{Cluster, signal, until};
use crate::keyspaces::credentials;

const FULL: &str = "InsufficientStorage";

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn buckets_and_keyspaces_read_and_delete_on_full_disks_which_ends_the_shortage() -> Result<()> {
    let mut cluster = Cluster::start_with_disks("320MiB", &[], &[]);
    cluster.must(&["cluster", "set", "--overcommit", "1000"]);
    // This creates a store of 256 MiB, which is more than the disks can hold.
    cluster.restart(&["--serve", "s3", "--serve", "etcd"], None);
    cluster.must(&["s3", "key", "create", "default", "owner", "--create-buckets"]);
    let (store, _) = cluster.s3_store("default", "owner");
    until("the bucket exists", async || store.put("data", "").await.is_ok()).await?;
    let keyspace = credentials(&cluster, "default")?.client(0)?;
    keyspace.put("old", "value").await?;

    let object = Bytes::from(vec![7; 4 << 20]);
    let put = async |key: &str, body: Bytes| {
        let reply = store.send(&format!("PUT /data/{key}"), &[], body).await;
        reply.map(|reply| reply.code()).unwrap_or_default()
    };
    let mut objects = 0;
    while put(&objects.to_string(), object.clone()).await != FULL {
        objects += 1;
        assert!(objects < 200, "the disks must become full");
    }
    // An upload that is refused gives its segments back, so small objects take the rest.
    until("the index of the store stops growing", async || {
        objects += 1;
        put(&objects.to_string(), object.slice(..256 << 10)).await;
        put(&format!("empty-{objects}"), Bytes::new()).await == FULL
    })
    .await?;
    until("the keyspace refuses puts", async || {
        objects += 1;
        put(&objects.to_string(), object.slice(..256 << 10)).await;
        keyspace.put("new", "value").await.is_err_and(|status| status.code() == Code::ResourceExhausted)
    })
    .await?;

    let deletion = pb::DeleteRangeRequest { key: "old".into(), ..Default::default() };
    let deleted: pb::DeleteRangeResponse = keyspace.call(Method::DeleteRange, deletion).await?;
    assert_eq!(deleted.deleted, 1);
    let compaction = pb::CompactionRequest { revision: deleted.header.context("a header")?.revision, physical: true };
    keyspace.call::<pb::HeaderResponse>(Method::Compact, compaction).await?;

    signal(cluster.s3_store("default", "owner").1[0].pid, libc::SIGKILL);
    until("the next holder reads", async || store.get("data/0").await.is_ok_and(|body| body == object)).await?;
    for key in 1..9 {
        store.send(&format!("DELETE /data/{key}"), &[], "").await?.success()?;
    }
    until("an object fits again", async || put("again", object.slice(..1 << 20)).await == "OK").await?;
    store.send("DELETE /data/again", &[], "").await?.success()?;
    until("the keyspace accepts puts again", async || keyspace.put("new", "value").await.is_ok()).await?;
    cluster.must(&["s3", "check", "default"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn small_objects_free_their_space_on_full_disks_although_their_segments_stay_in_use() -> Result<()> {
    let mut cluster = Cluster::start_with_disks("256MiB", &[], &[]);
    cluster.must(&["cluster", "set", "--overcommit", "1000"]);
    cluster.restart(&["--serve", "s3"], None);
    cluster.must(&["s3", "key", "create", "default", "owner", "--create-buckets"]);
    let (store, _) = cluster.s3_store("default", "owner");
    until("the bucket exists", async || store.put("data", "").await.is_ok()).await?;
    let body = |key: usize| Bytes::from(vec![key as u8 | 1; 250_000]);
    let put = async |key| store.send(&format!("PUT /data/{key}"), &[], body(key)).await.map(|reply| reply.code());
    let mut objects = 0;
    loop {
        match &*put(objects).await? {
            FULL => break,
            code => assert_eq!(code, "OK"),
        }
        objects += 1;
    }
    // The segments stay more than half full, so they are not compacted, and none becomes free.
    let is_deleted = |key: &usize| key % 5 < 2;
    for key in (0..objects).filter(is_deleted) {
        store.send(&format!("DELETE /data/{key}"), &[], "").await?.success()?;
    }
    for key in objects..objects + objects / 5 {
        until("an object fits again", async || put(key).await.is_ok_and(|code| code == "OK")).await?;
    }
    for key in (0..objects).filter(|key| !is_deleted(key)) {
        assert!(store.get(&format!("data/{key}")).await? == body(key), "object {key} has changed");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tables_read_and_delete_on_full_disks_which_ends_the_shortage() -> Result<()> {
    let mut cluster = Cluster::start_with_disks("320MiB", &["--nodes=1"], &[]);
    cluster.must(&["cluster", "set", "--overcommit", "1000"]);
    // With this file, `dev up` creates no store.
    std::fs::write(cluster.dir().join("tables.env"), "")?;
    cluster.restart(&["--serve", "tables"], None);
    cluster.must(&["tables", "create", "shop", "--size", "256Mi", "--parts", "2", "--replicas", "1"]);
    cluster.must(&["tables", "key", "create", "shop", "owner"]);
    let (store, holders) = cluster.table_store("shop", "owner");
    store.create_table("data").await?;

    let text = "x".repeat(300_000);
    let mut items = 0;
    let refusal = loop {
        match store.put("data", &items.to_string(), &text).await {
            Ok(()) => items += 1,
            Err(refusal) => break refusal.to_string(),
        }
    };
    assert!(refusal.contains("TableStoreFull") && refusal.contains("disks"), "after {items} items: {refusal}");

    signal(holders[0].pid, libc::SIGKILL);
    until("the next holder reads", async || store.scan("data", "id").await.is_ok_and(|ids| ids.len() == items)).await?;
    for item in 1..items {
        store.delete("data", &item.to_string()).await?;
    }
    for item in items..items + items / 4 {
        until("an item fits again", async || store.put("data", &item.to_string(), &text).await.is_ok()).await?;
    }
    assert!(store.get("data", "0").await? == Some(text));
    cluster.must(&["tables", "check", "shop"]);
    Ok(())
}
