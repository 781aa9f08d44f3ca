//! Locks, elections and the JSON gateway, with contenders at different servers.

use anyhow::{Context, Result};
use futures::stream;
use holdfast_testkit_cluster::WAIT_TIMEOUT;
use holdfast_testkit_etcd::{Client, Method, Target, pb};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Streaming;

use super::{start, value};
use crate::harness::until;

/// No lease expires during the test.
const LEASE_SECONDS: i64 = 3600;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn locks_and_elections_have_one_winner_at_a_time_in_grpc_and_in_json() -> Result<()> {
    let cluster = start();
    cluster.must(&["keyspace", "create", "open", "--size", "2Mi", "--tls", "none"]);
    let target = Target::without_tls(cluster.keyspace("open").0);
    for endpoint in 0..3 {
        assert_eq!(value(&target.client(endpoint)?, "key").await?, None);
    }
    timeout(WAIT_TIMEOUT, check_lock(&target)).await.context("the lock hangs")??;
    timeout(WAIT_TIMEOUT, check_election(&target)).await.context("the election hangs")??;
    timeout(WAIT_TIMEOUT, check_gateway(&target)).await.context("the gateway hangs")?
}

/// The lock passes on in the order of the calls: by an unlock, and by the end of a lease.
async fn check_lock(target: &Target) -> Result<()> {
    let client = target.client(0)?;
    let first: pb::LockResponse = client.call(Method::Lock, contender(&client, "lock", 1, "").await?).await?;
    assert_eq!(first.key, "lock/1");
    let mut waiters = Vec::new();
    for (endpoint, lease) in [(1, 2), (2, 3)] {
        let waiter = target.client(endpoint)?;
        let request = contender(&client, "lock", lease, "").await?;
        waiters.push(tokio::spawn(async move { waiter.call::<pb::LockResponse>(Method::Lock, request).await }));
        until_queued(&client, &format!("lock/{lease}")).await?;
    }

    let release: pb::HeaderResponse = client.call(Method::Unlock, pb::UnlockRequest { key: first.key }).await?;
    let second = waiters.remove(0).await??;
    assert_eq!(second.key, "lock/2");
    assert!(revision(second.header) >= revision(release.header), "the second had the lock beside the first");

    let last_write = client.put("guarded", "by the second").await?;
    client.call::<pb::HeaderResponse>(Method::LeaseRevoke, pb::LeaseRequest { id: 2 }).await?;
    let third = waiters.remove(0).await??;
    assert_eq!(third.key, "lock/3");
    assert!(revision(third.header) > last_write, "the third had the lock beside the second");
    Ok(())
}

async fn check_election(target: &Target) -> Result<()> {
    let client = target.client(0)?;
    let election = || pb::LeaderRequest { name: "vote".into() };
    let first: pb::CampaignResponse = client.call(Method::Campaign, contender(&client, "vote", 4, "a").await?).await?;
    let observer = target.client(2)?;
    let mut leaders = observer.stream::<pb::LeaderResponse>(Method::Observe, stream::iter([election()])).await?;
    assert_eq!(next_leader(&mut leaders).await?.value, "a");
    let rival = target.client(1)?;
    let request = contender(&client, "vote", 5, "b").await?;
    let campaign = tokio::spawn(async move { rival.call::<pb::CampaignResponse>(Method::Campaign, request).await });
    until_queued(&client, "vote/5").await?;

    let proclamation = pb::ProclaimRequest { leader: first.leader, value: "still a".into() };
    client.call::<pb::HeaderResponse>(Method::Proclaim, proclamation.clone()).await?;
    assert_eq!(next_leader(&mut leaders).await?.value, "still a");

    let resignation: pb::HeaderResponse = client.call(Method::Resign, proclamation.clone()).await?;
    let second = campaign.await??;
    assert!(revision(second.header) >= revision(resignation.header), "the second has led beside the first");
    assert_eq!(next_leader(&mut leaders).await?.value, "b");
    let refusal = client.call::<pb::HeaderResponse>(Method::Proclaim, proclamation).await.expect_err("it has resigned");
    assert_eq!(refusal.message(), "election: not leader");
    let leader: pb::LeaderResponse = client.call(Method::Leader, election()).await?;
    assert_eq!(leader.kv.context("there is no leader")?.key, "vote/5");
    Ok(())
}

/// The gateway has the same keys and locks as gRPC. Its bytes are in base64, and its numbers are strings.
async fn check_gateway(target: &Target) -> Result<()> {
    const KEY: &str = "a2V5";
    const ONE: &str = "b25l";
    const TWO: &str = "dHdv";
    const DOOR: &str = "ZG9vcg==";
    let client = target.client(0)?;
    post(&target.urls[1], "kv/put", json!({ "key": KEY, "value": ONE })).await?;
    assert_eq!(value(&client, "key").await?, Some("one".into()));
    let put_revision = client.put("key", "two").await?;
    let range = post(&target.urls[2], "kv/range", json!({ "key": KEY })).await?;
    assert_eq!(range["kvs"][0]["value"], TWO);
    assert_eq!(range["kvs"][0]["mod_revision"], json!(put_revision.to_string()));

    let lease = contender(&client, "door", 6, "").await?.lease;
    let first = post(&target.urls[1], "lock/lock", json!({ "name": DOOR, "lease": lease.to_string() })).await?;
    let waiter = target.client(2)?;
    let request = contender(&client, "door", 7, "").await?;
    let second = tokio::spawn(async move { waiter.call::<pb::LockResponse>(Method::Lock, request).await });
    until_queued(&client, "door/7").await?;
    let last_write = client.put("guarded", "by the first").await?;
    post(&target.urls[0], "lock/unlock", json!({ "key": first["key"] })).await?;
    assert!(revision(second.await??.header) > last_write, "the second had the lock beside the first");
    Ok(())
}

/// Grants the lease, and returns the request of its owner. That gets the key `NAME/LEASE`.
async fn contender(client: &Client, name: &'static str, lease: i64, value: &'static str) -> Result<pb::LockRequest> {
    client
        .call::<pb::LeaseResponse>(Method::LeaseGrant, pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: lease })
        .await?;
    Ok(pb::LockRequest { name: name.into(), lease, value: value.into() })
}

async fn until_queued(client: &Client, key: &str) -> Result<()> {
    until("the contender is in the queue", async || client.get(key).await.is_ok_and(|(_, key)| key.is_some())).await
}

/// That of a won lock or election is the revision at which it was won, however late the answer arrives.
fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.expect("an answer has a header").revision
}

async fn next_leader(leaders: &mut Streaming<pb::LeaderResponse>) -> Result<pb::KeyValue> {
    leaders.message().await?.and_then(|response| response.kv).context("the observer gets no leader")
}

/// A call of the gateway in HTTP/1.1, which must succeed.
async fn post(url: &str, method: &str, request: Value) -> Result<Value> {
    let (_, address) = url.split_once("://").context("the URL has no scheme")?;
    let body = request.to_string();
    let headers = format!("host: {address}\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("POST /v3/{method} HTTP/1.1\r\n{headers}\r\n{body}").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    assert!(response.starts_with("HTTP/1.1 200"), "{method}: {response}");
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("the response has no body")?.1)?)
}
