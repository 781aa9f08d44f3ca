//! A Kubernetes node dies while a pod on it writes, and nobody informs Kubernetes. The operator fences the volume, and
//! the pod continues on another node with all acknowledged writes. The time until its next write is printed, but not
//! asserted. If half of the nodes are cut off, no pod moves.

mod crowded;
mod placement;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_e2e::command::{REQUEST_TIMEOUT, on_node, run as command};
use holdfast_e2e::progress::{Progress, now_ms};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, ResourceExt as _};
use tokio::time::sleep;

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::lanes::node::{is_ready, no_mount};
use crate::objects::LOGS;
use crate::wait::{Seen, until};

const CLAIM: &str = "failover";
/// Number of writes before and after each failure.
const FURTHER: u64 = 200;
/// How long nodes are cut off: longer than the operator needs to move the pods of one dead node, and shorter than the
/// five minutes after which Kubernetes itself evicts pods.
const CUT_OFF: Duration = Duration::from_secs(100);
/// Drops all packets of a node and its pods. `docker exec` needs no network.
const CUT: &str = "for tables in iptables ip6tables; do $tables -w -t raw -I PREROUTING -i eth0 -j DROP && \
                   $tables -w -t mangle -I POSTROUTING -o eth0 -j DROP || exit; done";
const CONNECT: &str = "for tables in iptables ip6tables; do $tables -w -t raw -D PREROUTING -i eth0 -j DROP; \
                       $tables -w -t mangle -D POSTROUTING -o eth0 -j DROP; done";

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if !cases.case("failover begin", async || environment.begin_writing(CLAIM, FURTHER).await).await {
        return;
    }
    let mut outages: Vec<u64> = Vec::new();
    for round in 1..=environment.run.failovers {
        let passed = cases
            .case(&format!("failover {round}"), async || {
                placement::keep_away_from(&environment.writer_runs(CLAIM).await?).await?;
                outages.push(node_dies(environment).await?.1);
                Ok(())
            })
            .await;
        if !passed {
            return;
        }
    }
    summarize(outages);
    cases.case("failover of a node with everything", async || crowded::node_dies(environment).await).await;
    cases.case("failover half cut off", async || half_cut_off(environment).await).await;
    cases.case("failover end", async || environment.end_writing(CLAIM).await).await;
}

/// Kills the node of the writer. Returns when, and the milliseconds until its successor's first write was acknowledged.
async fn node_dies(environment: &Environment<'_>) -> Result<(u64, u64)> {
    environment.whole(CLAIM).await?;
    environment.written(CLAIM, FURTHER).await?;
    let old = environment.writer_runs(CLAIM).await?;
    let died_at = now_ms();
    command("docker", &["kill", &old], REQUEST_TIMEOUT).await?;
    let continued = continues(environment, &old, died_at).await;
    // Start the node in any case, because other tests need it.
    command("docker", &["start", &old], REQUEST_TIMEOUT).await?;
    let outage = continued?;
    println!("{old} died; next acknowledged write after {:.1} s", outage as f64 / 1000.0);

    is_ready(environment, &old, true).await?;
    environment.cluster_ready().await?;
    environment.whole(CLAIM).await?;
    // The reports of all nodes together show whether the successor found every acknowledged write.
    environment.written(CLAIM, FURTHER).await?;
    let now = environment.writer_runs(CLAIM).await?;
    ensure!(now != old, "the writer is on {old} again");
    no_mount(&old).await?;
    Ok((died_at, outage))
}

/// Waits until the writer runs on another node and writes.
async fn continues(environment: &Environment<'_>, old: &str, died_at: u64) -> Result<u64> {
    until("the writer continues on another node", STEP_TIMEOUT, async || {
        let now = environment.writer_runs(CLAIM).await?;
        if now == old {
            return Ok(Seen::Not(format!("it is on {old}")));
        }
        // The log also has the reports of earlier writers on this node.
        let progress = Progress::parse(&on_node(&now, &format!("cat {LOGS}/{CLAIM}.log")).await?);
        progress.check()?;
        let since = progress.span(died_at, died_at);
        Ok(if since.writes > 0 { Seen::Done(since.gap_ms) } else { Seen::Not(format!("no write on {now} yet")) })
    })
    .await
}

fn summarize(mut outages: Vec<u64>) {
    outages.sort_unstable();
    let seconds = |outage: Option<&u64>| outage.map_or(0.0, |outage| *outage as f64 / 1000.0);
    println!(
        "{} nodes died; next acknowledged write after {:.1} s at least, {:.1} s in the median, {:.1} s at most",
        outages.len(),
        seconds(outages.first()),
        seconds(outages.get(outages.len() / 2)),
        seconds(outages.last()),
    );
}

/// Cuts off half of the workers, among them that of the writer. It stays there, and continues afterwards.
async fn half_cut_off(environment: &Environment<'_>) -> Result<()> {
    environment.whole(CLAIM).await?;
    let pods: Api<Pod> = environment.work();
    let pod = format!("{CLAIM}-0");
    let uid = pods.get(&pod).await?.uid();
    let mut workers = environment.workers().await?;
    let own = environment.writer_runs(CLAIM).await?;
    workers.sort_by_key(|worker| *worker != own);
    workers.truncate(workers.len().div_ceil(2));
    println!("cutting off {}", workers.join(" and "));
    let mut stayed = Ok(());
    for worker in &workers {
        stayed = stayed.and(on_node(worker, CUT).await.map(drop));
    }
    if stayed.is_ok() {
        stayed = stays(environment, &workers, (&pod, uid.as_deref())).await;
    }
    for worker in &workers {
        on_node(worker, CONNECT).await?;
    }
    stayed?;
    for worker in &workers {
        is_ready(environment, worker, true).await?;
    }
    environment.cluster_ready().await?;
    environment.written(CLAIM, FURTHER).await?;
    ensure!(pods.get(&pod).await?.uid() == uid, "the writer was replaced after its node was back");
    environment.whole(CLAIM).await
}

/// Checks for a while that the pod is neither deleted nor replaced, and that the workers stay cut off.
async fn stays(environment: &Environment<'_>, workers: &[String], (name, uid): (&str, Option<&str>)) -> Result<()> {
    let pods: Api<Pod> = environment.work();
    let leases: Api<Lease> = Api::namespaced(pods.clone().into_client(), "kube-node-lease");
    let mut versions = BTreeMap::new();
    let begun = Instant::now();
    while begun.elapsed() < CUT_OFF {
        for worker in workers {
            let version = leases.get(worker).await?.resource_version();
            // A renewal may have been under way at the cut.
            let is_same = versions.insert(worker, version.clone()).is_none_or(|before| before == version);
            ensure!(
                is_same || begun.elapsed() < Duration::from_secs(5),
                "{worker} reaches Kubernetes although it is cut off"
            );
        }
        let pod = pods.get_opt(name).await?.context("the writer was deleted")?;
        let is_same = pod.uid().as_deref() == uid && pod.metadata.deletion_timestamp.is_none();
        ensure!(
            is_same,
            "the writer was deleted {:.0} s after half of the nodes were cut off",
            begun.elapsed().as_secs_f64()
        );
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
