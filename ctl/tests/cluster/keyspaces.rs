//! Keyspaces, through etcd's API.

mod clients;
mod coordination;
mod relaying;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt as _, stream};
use holdfast_testkit_etcd::{Client, Method, Target, check_while, pb};
use tokio::task::block_in_place;
use tokio::time::sleep;
use tonic::Code;

use crate::harness::{Cluster, Process, holdfast, signal, temporary_directory, until, wait_for};
use crate::refusals::{refused, refused_without_deletion};

const SERVE: [&str; 2] = ["--serve", "etcd"];

fn start() -> Cluster {
    start_with(&[])
}

/// The disks have room for two keyspaces beside the first.
fn start_with(environment: &[(&'static str, &'static str)]) -> Cluster {
    Cluster::start_with_disks("2GiB", &SERVE, environment)
}

fn create(cluster: &Cluster, name: &str, options: &[&str]) -> Result<Target> {
    cluster.must(&[&["keyspace", "create", name, "--size", "2Mi"], options].concat());
    credentials(cluster, name)
}

/// They are in the directory that is named like the keyspace.
pub fn credentials(cluster: &Cluster, name: &str) -> Result<Target> {
    let dir = cluster.dir().join(name);
    cluster.must(&["keyspace", "credentials", name, "--dir", dir.to_str().context("UTF-8")?]);
    Target::with_tls(cluster.keyspace(name).0, &dir, &dir)
}

async fn further_puts(puts: &Cell<usize>) -> Result<()> {
    let before = puts.get();
    until("clients write again", async || puts.get() > before + 100).await
}

/// Repeats the read until it is answered.
async fn value(client: &Client, key: &str) -> Result<Option<Vec<u8>>> {
    let mut found = None;
    until("a read is answered", async || client.get(key).await.map(|(_, key)| found = key).is_ok()).await?;
    Ok(found.map(|key| key.value.to_vec()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_history_is_linearizable_while_holders_and_storage_nodes_are_killed_and_paused() -> Result<()> {
    let cluster = start();
    let target = credentials(&cluster, "default")?;
    let summary = check_while(&target, async |puts| {
        for (fault, with_node) in [
            (libc::SIGKILL, false),
            (libc::SIGSTOP, false),
            (libc::SIGKILL, true),
            (libc::SIGSTOP, true),
            (libc::SIGTERM, false),
        ] {
            let holder = block_in_place(|| cluster.keyspace("default").1);
            let node = with_node.then(|| cluster.leader("default"));
            let victims: Vec<u32> = node.iter().map(|node| cluster.pid(node)).chain([holder]).collect();
            // So that calls are under way when the fault comes.
            further_puts(puts).await?;
            victims.iter().for_each(|pid| signal(*pid, fault));
            further_puts(puts).await?;
            victims.iter().filter(|_| fault == libc::SIGSTOP).for_each(|pid| signal(*pid, libc::SIGCONT));
            further_puts(puts).await?;
            node.iter().for_each(|node| cluster.wait_healthy("default", node));
        }
        Ok(())
    });
    let summary = summary.await?;
    assert!(summary.puts > 1000 && summary.gets > 500, "{summary:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_pool_spreads_its_keyspaces_again_when_its_servers_return() -> Result<()> {
    let cluster = start();
    let targets = [credentials(&cluster, "default")?, create(&cluster, "a", &[])?, create(&cluster, "b", &[])?];
    for target in &targets {
        target.client(0)?.put("key", "kept").await?;
    }
    let holders = || BTreeSet::from(["default", "a", "b"].map(|name| block_in_place(|| cluster.keyspace_holder(name))));
    let absent = &cluster.servers()[1..];
    absent.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    until("one server has all", async || holders().len() == 1).await?;
    absent.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    // The servers must stay the same for this long first, which `until` would not wait for.
    sleep(Duration::from_secs(60)).await;
    until("each server has one", async || holders().len() == 3).await?;
    for target in &targets {
        assert_eq!(value(&target.client(0)?, "key").await?, Some(b"kept".to_vec()));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_lease_outlasts_a_pause_of_all_servers_and_a_take_over_and_then_expires() -> Result<()> {
    // The least that the guide advises. The client's server is paused too, and may need seconds to reach the holder again.
    const TTL: i64 = 10;
    let cluster = start();
    let client = credentials(&cluster, "default")?.client(1)?;
    let (_, holder) = cluster.keyspace("default");
    let lease: pb::LeaseResponse = client.call(Method::LeaseGrant, pb::LeaseGrantRequest { ttl: TTL, id: 0 }).await?;
    let (renewer, renewal) = (client.clone(), pb::LeaseRequest { id: lease.id });
    let renewing = tokio::spawn(async move {
        loop {
            let _ = renewer.call::<pb::LeaseResponse>(Method::LeaseKeepAlive, renewal).await;
            sleep(Duration::from_millis(200)).await;
        }
    });
    let put = pb::PutRequest { key: "leader".into(), value: "a".into(), lease: lease.id, ..Default::default() };
    client.call::<pb::PutResponse>(Method::Put, put).await?;

    let servers = cluster.servers();
    servers.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    // The length of the pause is the fault.
    sleep(Duration::from_secs(TTL.unsigned_abs() + 2)).await;
    servers.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
    assert_eq!(value(&client, "leader").await?, Some("a".into()));
    signal(holder, libc::SIGKILL);
    assert_eq!(value(&client, "leader").await?, Some("a".into()));

    renewing.abort();
    until("the key ends with its lease", async || client.get("leader").await.is_ok_and(|(_, key)| key.is_none())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn credentials_open_only_their_own_keyspace_until_they_are_revoked() -> Result<()> {
    let cluster = start();
    let own = create(&cluster, "own", &[])?;
    let revision = own.client(0)?.put("secret", "a").await?;
    cluster.must(&["keyspace", "create", "clone", "--from-volume", "own"]);
    let clone = credentials(&cluster, "clone")?;
    let (revision_of_clone, found) = clone.client(1)?.get("secret").await?;
    assert_eq!(found.map(|key| key.mod_revision), Some(revision));
    assert!(revision_of_clone > revision + 1_000_000, "a restore must not give out revisions again");

    let [of_own, of_clone] = ["own", "clone"].map(|name| cluster.dir().join(name));
    for endpoint in 0..3 {
        let stranger = Target::with_tls(own.urls.clone(), &of_own, &of_clone)?;
        assert!(stranger.client(endpoint)?.get("secret").await.is_err());
        assert!(Target::without_tls(own.urls.clone()).client(endpoint)?.get("secret").await.is_err());
    }

    let connected = own.client(2)?;
    connected.get("secret").await?;
    refused(&cluster.run(&["keyspace", "delete", "own"]), "connections of clients");
    cluster.must(&["keyspace", "set", "own", "--revoke-credentials"]);
    until("the former credentials fail", async || connected.get("secret").await.is_err()).await?;
    assert_eq!(value(&credentials(&cluster, "own")?.client(0)?, "secret").await?, Some("a".into()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_full_keyspace_refuses_puts_until_it_grows_and_others_do_not_notice() -> Result<()> {
    let cluster = start();
    let client = create(&cluster, "small", &[])?.client(1)?;
    let too_large = client.put("large", vec![0; 2 << 20]).await.expect_err("it is above 1.5 MiB");
    assert_eq!((too_large.code(), too_large.message()), (Code::InvalidArgument, "etcdserver: request is too large"));

    // This watcher never reads.
    let _watcher = client.watch("key", 0, 1000).await?;
    let other = credentials(&cluster, "small")?.client(0)?;
    let puts = stream::iter(0..30).then(|_| other.put("key", vec![1; 100 << 10])).collect::<Vec<_>>().await;
    let full = puts.into_iter().find_map(Result::err).context("3 MiB do not fit")?;
    assert_eq!((full.code(), full.message()), (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"));
    assert_eq!(value(&other, "key").await?.map(|value| value.len()), Some(100 << 10));
    assert!(cluster.must(&["keyspace", "list"]).contains("full"));
    credentials(&cluster, "default")?.client(0)?.put("key", "a").await?;

    let created_again = cluster.run(&["keyspace", "create", "small", "--size", "2Mi", "--server-name", "no name"]);
    refused_without_deletion(&created_again, "`holdfast keyspace set small`");
    refused(&cluster.run(&["keyspace", "set", "small", "--size", "1Mi"]), "cannot shrink");
    cluster.must(&["keyspace", "set", "small", "--size", "8Mi"]);
    until("puts succeed again", async || other.put("key", "b").await.is_ok()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_snapshot_is_imported_with_its_revisions_and_a_damaged_one_is_refused() -> Result<()> {
    let mut cluster = start();
    let source = credentials(&cluster, "default")?.client(1)?;
    let (first, second) = (source.put("key", "a").await?, source.put("key", vec![2; 1 << 20]).await?);
    let mut parts = source.stream::<pb::SnapshotResponse>(Method::Snapshot, stream::iter([pb::Empty {}])).await?;
    let mut snapshot = Vec::new();
    while let Some(part) = parts.message().await? {
        snapshot.extend(part.blob);
    }
    create(&cluster, "copy", &[])?;
    let file = cluster.dir().join("snapshot.db");
    let import = ["keyspace", "import", "copy", file.to_str().context("UTF-8")?];
    std::fs::write(&file, &snapshot[..snapshot.len() / 2])?;
    refused(&cluster.run(&import), "cannot import");
    std::fs::write(&file, &snapshot)?;
    cluster.must(&import);
    // A keyspace with keys is not overwritten.
    refused(&cluster.run(&import), "cannot import");

    cluster.restart(&SERVE, None);
    let copy = credentials(&cluster, "copy")?.client(0)?;
    assert_eq!(copy.get("key").await?.0, second);
    let past: pb::RangeResponse =
        copy.call(Method::Range, pb::RangeRequest { key: "key".into(), revision: first, ..Default::default() }).await?;
    assert_eq!(past.kvs[0].value, "a");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_encrypted_keyspace_is_served_only_by_servers_with_its_wrapping_key() -> Result<()> {
    let home = temporary_directory();
    let [key, other] = ["key", "other"].map(|name| &*home.path().join(name).display().to_string().leak());
    for path in [key, other] {
        assert!(holdfast().args(["backup", "key", "new", "--output", path]).output()?.status.success());
    }
    let cluster = start_with(&[("HOLDFAST_WRAPPING_KEY", key)]);
    let client = create(&cluster, "sealed", &["--encrypt", "--wrapping-key", key])?.client(1)?;
    client.put("key", "a").await?;
    signal(cluster.keyspace("sealed").1, libc::SIGKILL);
    assert_eq!(value(&client, "key").await?, Some("a".into()));

    let mut creation = holdfast();
    creation.args([
        "keyspace",
        "create",
        "foreign",
        "--size",
        "2Mi",
        "--encrypt",
        "--wrapping-key",
        other,
        "--cluster",
    ]);
    let _creation = Process(creation.arg(cluster.dir()).spawn()?);
    wait_for("the list names the cause", || {
        cluster.must(&["keyspace", "list"]).contains("unwrap its key").then_some(())
    });
    Ok(())
}
