//! Connections to a server that is not the holder.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use futures::channel::mpsc;
use holdfast_testkit_cluster::WAIT_TIMEOUT;
use holdfast_testkit_etcd::{Client, Method, Target, pb};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::cluster_client::tls_from_files;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::{Status, Streaming};

use super::{credentials, start, value};
use crate::harness::{Cluster, signal, until};

/// Longer than what a holder sends unasked, and than one part.
const LONG_VALUE_BYTES: usize = 700_000;

/// Calls that stay open. This client repeats none of them by itself.
struct OpenCalls {
    client: Client,
    lease: i64,
    busy: Streaming<pb::WatchResponse>,
    quiet: Streaming<pb::WatchResponse>,
    leaders: Streaming<pb::LeaderResponse>,
    renewals: mpsc::UnboundedSender<pb::LeaseRequest>,
    renewed: Streaming<pb::LeaseResponse>,
    campaign: JoinHandle<Result<pb::CampaignResponse, Status>>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_calls_of_healthy_servers_go_on_when_the_holder_is_paused_killed_or_stopped() -> Result<()> {
    let cluster = start();
    for fault in [libc::SIGSTOP, libc::SIGKILL, libc::SIGTERM] {
        let target = served_by_all(&cluster).await?;
        let holder = block_in_place(|| cluster.keyspace("default").1);
        let writer = target.client(1)?;
        let name = format!("election-{fault}");
        let first: pb::CampaignResponse =
            writer.call(Method::Campaign, candidate(&name, grant(&writer).await?)).await?;
        // One of the two becomes the holder, and the other has to find it.
        let mut open =
            [OpenCalls::new(target.client(1)?, &name).await?, OpenCalls::new(target.client(2)?, &name).await?];
        writer.put("other", "").await?;
        let revision = check_all(&writer, &mut open).await?;
        writer.call::<pb::HeaderResponse>(Method::Compact, pb::CompactionRequest { revision, physical: true }).await?;
        check_all(&writer, &mut open).await?;

        signal(holder, fault);
        until("a successor answers", async || block_in_place(|| cluster.keyspace_holder("default")) != holder).await?;
        writer.get("busy").await?;
        check_all(&writer, &mut open).await?;
        let revision = writer.put("quiet", "").await?;
        let mut leader = first.leader;
        let next_lease = open[0].lease;
        for mut calls in open {
            assert_eq!(revisions(&next(&mut calls.quiet).await?), [revision]);
            writer
                .call::<pb::HeaderResponse>(Method::Resign, pb::ProclaimRequest { leader, ..Default::default() })
                .await?;
            leader = timeout(WAIT_TIMEOUT, calls.campaign).await???.leader;
            assert!([next_lease, calls.lease].contains(&next(&mut calls.leaders).await?.kv.context("a leader")?.lease));
        }
        if fault == libc::SIGSTOP {
            signal(holder, libc::SIGCONT);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn revoked_credentials_end_the_watches_at_all_servers() -> Result<()> {
    let cluster = start();
    let former = served_by_all(&cluster).await?;
    let mut watches = Vec::new();
    for server in 0..3 {
        watches.push(former.client(server)?.watch("secret", 0, 1).await?);
        assert!(next(&mut watches[server]).await?.created);
    }
    cluster.must(&["keyspace", "set", "default", "--revoke-credentials"]);
    let present = credentials(&cluster, "default")?;
    for (server, mut watch) in watches.into_iter().enumerate() {
        present.client(server)?.put("secret", "").await?;
        assert!(timeout(WAIT_TIMEOUT, watch.message()).await?.is_err());
        assert!(former.client(server)?.get("secret").await.is_err());
    }
    Ok(())
}

/// The first frame of a link has the keys of the keyspace.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_the_certificate_of_the_pool_opens_a_link() -> Result<()> {
    let cluster = start();
    let volume: VolumeId = cluster.volume("default")["id"].as_str().context("its identifier")?.parse()?;
    let pki = cluster.dir().join("pki");
    for (name, is_admitted) in [("agent-keyspaces", true), ("node-0", false), ("admin", false)] {
        let holder = served_by_all(&cluster).await?.urls.swap_remove(0);
        let file = |extension| pki.join(name).with_extension(extension);
        let tls = tls_from_files(&file("pem"), &file("key"), &pki.join("ca.pem"))?;
        let mut stream = TcpStream::connect(holder.trim_start_matches("https://")).await?;
        stream.write_all(&[b"\0HF2", &volume.to_bytes()[..], &[0; 16]].concat()).await?;
        stream.read_u8().await?;
        let mut link = TlsConnector::from(tls.client_of_any_role()).connect("any".try_into()?, stream).await?;
        assert_eq!(timeout(WAIT_TIMEOUT, link.read_u32()).await?.is_ok(), is_admitted, "{name}");
    }
    Ok(())
}

impl OpenCalls {
    async fn new(client: Client, election: &str) -> Result<OpenCalls> {
        let lease = grant(&client).await?;
        let (renewals, requests) = mpsc::unbounded();
        let observation = futures::stream::iter([pb::LeaderRequest { name: election.to_owned().into() }]);
        let request = candidate(election, lease);
        let of_campaign = client.clone();
        let mut calls = OpenCalls {
            lease,
            busy: client.watch("busy", 0, 2).await?,
            quiet: client.watch("quiet", 0, 1).await?,
            leaders: client.stream(Method::Observe, observation).await?,
            renewals,
            renewed: client.stream(Method::LeaseKeepAlive, requests).await?,
            campaign: tokio::spawn(async move { of_campaign.call(Method::Campaign, request).await }),
            client,
        };
        assert!(next(&mut calls.busy).await?.created && next(&mut calls.busy).await?.created);
        assert!(next(&mut calls.quiet).await?.created);
        next(&mut calls.leaders).await?;
        let place = format!("{election}/{lease:x}");
        until("the candidate waits", async || matches!(calls.client.get(&place).await, Ok((_, Some(_))))).await?;
        Ok(calls)
    }
}

/// A server is listed before it listens, and for a moment after its death. The first endpoint is the holder's.
async fn served_by_all(cluster: &Cluster) -> Result<Target> {
    let target = block_in_place(|| credentials(cluster, "default"))?;
    for server in 0..3 {
        value(&target.client(server)?, "any").await?;
    }
    block_in_place(|| credentials(cluster, "default"))
}

/// Puts a key, which each watcher has to get next, and renews the leases. Returns the revision.
async fn check_all(writer: &Client, open: &mut [OpenCalls]) -> Result<i64> {
    let value: Vec<u8> = (0..LONG_VALUE_BYTES).map(|index| (index % 251) as u8).collect();
    let revision = writer.put("busy", value.clone()).await?;
    for calls in open {
        let mut watchers = BTreeSet::from([0, 1]);
        while !watchers.is_empty() {
            let response = next(&mut calls.busy).await?;
            assert_eq!(revisions(&response), [revision]);
            assert!(watchers.remove(&response.watch_id));
        }
        assert!(calls.client.get("busy").await?.1.is_some_and(|key| key.value == value));
        calls.renewals.unbounded_send(pb::LeaseRequest { id: calls.lease })?;
        assert!(next(&mut calls.renewed).await?.ttl > 0);
    }
    Ok(revision)
}

async fn grant(client: &Client) -> Result<i64> {
    Ok(client.call::<pb::LeaseResponse>(Method::LeaseGrant, pb::LeaseGrantRequest { ttl: 3600, id: 0 }).await?.id)
}

fn candidate(election: &str, lease: i64) -> pb::LockRequest {
    pb::LockRequest { name: election.to_owned().into(), lease, ..Default::default() }
}

async fn next<T>(stream: &mut Streaming<T>) -> Result<T> {
    timeout(WAIT_TIMEOUT, stream.message()).await??.context("the stream has ended")
}

fn revisions(response: &pb::WatchResponse) -> Vec<i64> {
    response.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision)).collect()
}
