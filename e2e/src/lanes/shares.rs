//! Pods on three nodes write to one claim, each to a file of its own, while the node of the share's server is killed. The
//! pause of the other two is printed, but not asserted.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use holdfast_crds::names::SHARES;
use holdfast_e2e::command::{REQUEST_TIMEOUT, kubectl, on_node, run as command};
use holdfast_e2e::progress::{Progress, now_ms};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, PostParams};
use kube::{Api, ResourceExt as _};

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::lanes::node::is_ready;
use crate::objects::{self, LOGS, Mode, SYSTEM};
use crate::wait::{Seen, until};

const CLAIM: &str = "shared";
const WRITERS: [&str; 3] = ["shared-a", "shared-b", "shared-c"];
/// Number of writes before and after the failure.
const FURTHER: u64 = 50;

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if cases.case("shares begin", async || begin(environment).await).await {
        cases.case("shares lose the node of their server", async || node_dies(environment).await).await;
        cases.case("shares end", async || end(environment).await).await;
    }
}

async fn begin(environment: &Environment<'_>) -> Result<()> {
    environment.forget_progress(&WRITERS).await?;
    environment.create_claim(CLAIM, Mode::Share, "1Gi").await?;
    let sets: Api<StatefulSet> = environment.work();
    for (writer, node) in WRITERS.into_iter().zip(environment.workers().await?) {
        let set = objects::named_writer(writer, CLAIM, Mode::Share, &environment.run.tests_image, Some(&node))?;
        sets.create(&PostParams::default(), &set).await?;
    }
    all_write(environment).await?;
    environment.whole(CLAIM).await
}

async fn all_write(environment: &Environment<'_>) -> Result<()> {
    try_join_all(WRITERS.map(|writer| environment.written(writer, FURTHER))).await.map(drop)
}

async fn node_dies(environment: &Environment<'_>) -> Result<()> {
    let (dead, workers) = (node_of_server(environment).await?, environment.workers().await?);
    let others = WRITERS.into_iter().zip(&workers).filter(|(_, node)| **node != dead);
    let died_at = now_ms();
    command("docker", &["kill", &dead], REQUEST_TIMEOUT).await?;
    let killed_at = now_ms();
    let pauses = try_join_all(others.map(|(writer, node)| pause(writer, node, died_at, killed_at))).await;
    // Start the node in any case, because other tests need it.
    command("docker", &["start", &dead], REQUEST_TIMEOUT).await?;
    println!("{dead} died; the writers on the other nodes paused for {:?} ms", pauses?);
    is_ready(environment, &dead, true).await?;
    // The writer of the dead node starts again, and has to find all its acknowledged writes.
    all_write(environment).await?;
    environment.cluster_ready().await
}

/// Waits until every server is ready, and returns the Kubernetes node of the one whose metrics have the share.
async fn node_of_server(environment: &Environment<'_>) -> Result<String> {
    let pods: Api<Pod> = environment.system();
    let servers = ListParams::default().labels(&format!("app.kubernetes.io/component={SHARES}"));
    until("all servers of shares are ready, and one has the share", STEP_TIMEOUT, async || {
        let mut holder = None;
        for pod in pods.list(&servers).await? {
            let name = pod.name_any();
            if !pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten()).any(|it| it.ready) {
                return Ok(Seen::Not(format!("{name} is not ready")));
            }
            let path = format!("/api/v1/namespaces/{SYSTEM}/pods/{name}:7772/proxy/metrics");
            let is_holder = kubectl(&["get", "--raw", &path]).await?.contains("holdfast_share_served{");
            holder = holder.or(pod.spec.filter(|_| is_holder).and_then(|pod| pod.node_name));
        }
        Ok(holder.map_or_else(|| Seen::Not("none has the share".into()), Seen::Done))
    })
    .await
}

/// Waits until the writer goes on without a restart. Returns its longest wait for a write, in milliseconds.
async fn pause(writer: &str, node: &str, died_at: u64, killed_at: u64) -> Result<u64> {
    until(&format!("the writer {writer} continues"), STEP_TIMEOUT, async || {
        let progress = Progress::parse(&on_node(node, &format!("cat {LOGS}/{writer}.log")).await?);
        progress.check()?;
        ensure!(progress.starts() == 1, "{writer} was restarted");
        let now = now_ms();
        if progress.span(killed_at, now).writes < FURTHER {
            return Ok(Seen::Not("too few writes".into()));
        }
        Ok(Seen::Done(progress.span(died_at, now).gap_ms))
    })
    .await
}

async fn end(environment: &Environment<'_>) -> Result<()> {
    try_join_all(WRITERS.map(|writer| environment.stop_writer(writer))).await?;
    for writer in WRITERS {
        environment.progress(writer).await?.check()?;
    }
    environment.forget_progress(&WRITERS).await?;
    environment.delete_claims(&[CLAIM]).await
}
