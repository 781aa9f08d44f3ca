//! Shares, keyspaces, S3 stores and mirrors of released versions have the same content, and go on working.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_etcd::{Method, pb};
use holdfast_testkit_stored::{buckets, keyspace, mirror, share};
use serde_json::Value;
use tempfile::TempDir;

use super::{Unpacked, archives, unpack};
use crate::harness::{HOLDFAST, signal, temporary_directory, until};

/// Starts each archived cluster with the servers of a service.
async fn with_each_archive(service: &str, test: impl AsyncFn(&Cluster, &Value) -> Result<()>) -> Result<()> {
    for archive in archives("tests/stored/services") {
        println!("{}", archive.display());
        let Unpacked { dir, expected, turn: _turn } = unpack(&archive);
        test(&start(dir, service)?, &expected).await?;
    }
    Ok(())
}

fn start(dir: TempDir, service: &str) -> Result<Cluster> {
    // Without these, `dev up` would create the services or change their settings.
    for exports in ["etcd.env", "s3.env"] {
        fs::write(dir.path().join(exports), "")?;
    }
    Cluster::start_in(dir, HOLDFAST, &["--nodes=1", "--disk-size=4Gi", "--sparse", "--serve", service], &[])
}

/// With fewer than three servers, a store waits for minutes before it changes its format. They end with the cluster.
fn start_two_more_s3_servers(cluster: &Cluster) -> Result<()> {
    let (_, servers) = cluster.s3_store("default")?;
    let arguments = &servers[0].arguments;
    let address = servers[0].option("--address").context("find the address")?;
    for number in 1..=2 {
        let mut octets = address.parse::<Ipv4Addr>()?.octets();
        octets[2] = octets[2].wrapping_add(number);
        let new_address = Ipv4Addr::from(octets).to_string();
        let with_new_address = |word: &String| word.replace(address, &new_address);
        cluster.spawn_node(&format!("s3-{number}"), &arguments.iter().map(with_new_address).collect::<Vec<_>>())?;
    }
    Ok(())
}

async fn connect_to_keyspace(cluster: &Cluster) -> Result<holdfast_testkit_etcd::Client> {
    let client = keyspace::connect(cluster)?;
    until("the keyspace answers", async || client.get("/").await.is_ok()).await?;
    Ok(client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_keyspace_has_its_history_and_continues_it() -> Result<()> {
    with_each_archive("etcd", async |cluster, expected| {
        let client = connect_to_keyspace(cluster).await?;
        assert_eq!(keyspace::read(cluster, &client).await?, expected["keyspace"]);
        let (revision, _) = client.get("/").await?;
        assert_eq!(client.put("/new", "value").await?, revision + 1);

        // These make two checkpoints, between which a tree of format 1 is converted.
        let keys = keyspace::keys_at(&client, 0).await;
        for _ in 0..20 {
            let revision = client.put("other", vec![7; 1 << 20]).await?;
            client
                .call::<pb::HeaderResponse>(Method::Compact, pb::CompactionRequest { revision, physical: true })
                .await?;
        }
        let (_, holder) = cluster.keyspace("default")?;
        signal(holder, libc::SIGKILL);
        until("the successor has the same keys", async || keyspace::keys_at(&client, 0).await == keys).await?;
        wait_for("the keyspace passes its check", || cluster.run(&["keyspace", "check", "default"])).map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_s3_store_has_its_versions_and_enforces_its_locks() -> Result<()> {
    with_each_archive("s3", async |cluster, expected| {
        let client = buckets::connect(cluster)?;
        until("the gateway answers", async || client.get("plain").await.is_ok()).await?;
        assert_eq!(buckets::read(cluster, &client).await?, expected["buckets"]);
        start_two_more_s3_servers(cluster)?;
        let set_limit = ["s3", "set", "default", "--allow-public", "list"];
        until("the store has the latest format", async || cluster.run(&set_limit).is_ok()).await?;
        for key in buckets::LOCKED_KEYS {
            let version =
                client.send(&format!("HEAD /locked/{key}"), &[], "").await?.success()?.header("x-amz-version-id");
            let deletion = client.send(&format!("DELETE /locked/{key}?versionId={version}"), &[], "").await?;
            assert_eq!(deletion.code(), "AccessDenied", "{key}");
        }
        client.put("new", "").await?;
        client.put("new/object", vec![7; 9 << 20]).await?;
        assert_eq!(buckets::read(cluster, &client).await?, expected["buckets"], "new data must take only free space");
        cluster.run(&["s3", "check", "default", "--data"]).map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_mirror_continues_its_journal_and_hands_over_to_a_new_standby() -> Result<()> {
    with_each_archive("etcd", async |cluster, expected| {
        connect_to_keyspace(cluster).await?;
        assert_eq!(mirror::read(cluster)?, expected["mirror"]);
        let standby = start(temporary_directory(), "etcd")?;
        mirror::run(&standby, cluster.dir(), &["create", "--standby"])?;
        mirror::run(cluster, cluster.dir(), &["demote"])?;
        assert_eq!(mirror::run(&standby, cluster.dir(), &["promote"])?["term"], 4);
        let client = connect_to_keyspace(&standby).await?;
        // In another cluster the revision jumps ahead, so only the keys are the same.
        let last_keys = expected["keyspace"]["revisions"].as_array().and_then(|revisions| revisions.last());
        assert_eq!(Some(&keyspace::keys_at(&client, 0).await), last_keys);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_share_has_its_files_and_takes_more_needs_root_needs_fuse_needs_mkfs() -> Result<()> {
    with_each_archive("share", async |cluster, expected| {
        assert_eq!(share::read(cluster)?, expected["share"]);
        share::run_in(cluster, "cp tree/numbers copy")?;
        share::run_in(cluster, "cmp tree/numbers copy").map(drop)
    })
    .await
}
