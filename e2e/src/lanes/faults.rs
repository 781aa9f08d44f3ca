//! Processes of Holdfast and Kubernetes are killed, updated or stopped while a pod writes to a volume and verifies it.
//! No request may fail, and no data may be wrong. The longest stall of each case is printed in a table, but not
//! asserted.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use holdfast_e2e::command::{drained, kubectl, on_node};
use holdfast_e2e::progress::{Span, now_ms};
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use tokio::time::sleep;

use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::objects::{CLUSTER, SYSTEM};
use crate::wait::{Seen, until};

const CLAIM: &str = "faults";
/// Number of writes between two faults.
const FURTHER: u64 = 200;
const API_AWAY: Duration = Duration::from_secs(60);
const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";

/// A fault with its name. It does not start before it is awaited.
type Fault<'a> = (&'static str, LocalBoxFuture<'a, Result<()>>);

pub async fn run_kills(cases: &Cases<'_>) {
    let environment = cases.environment;
    let faults = vec![
        ("leader killed", kill_storage_node(environment, true).boxed_local()),
        ("follower killed", kill_storage_node(environment, false).boxed_local()),
        ("csi node plugin killed", kill_beside_writer(environment, "holdfast-csi node").boxed_local()),
        ("agent killed", kill_beside_writer(environment, "holdfast agent").boxed_local()),
        ("operator killed", kill_operator(environment).boxed_local()),
    ];
    write_during(cases, "kills", faults).await;
}

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    let faults = vec![
        ("storage nodes restarted", restart_storage_nodes(environment).boxed_local()),
        ("agents updated", update_agents(environment).boxed_local()),
        ("helm upgrade", upgrade(environment).boxed_local()),
        ("nodes drained", drain(environment).boxed_local()),
        ("api server away", api_server_away(environment).boxed_local()),
    ];
    write_during(cases, "faults", faults).await;
}

async fn write_during(cases: &Cases<'_>, lane: &str, faults: Vec<Fault<'_>>) {
    let environment = cases.environment;
    if !cases.case(&format!("{lane} begin"), async || environment.begin_writing(CLAIM, FURTHER).await).await {
        return;
    }
    let mut table: Vec<(&str, Span)> = Vec::new();
    for (name, fault) in faults {
        let strike = async || struck(environment, async || fault.await).await.map(|span| table.push((name, span)));
        cases.case(&format!("{lane} {name}"), strike).await;
    }
    println!("{:<26} {:>10} {:>12}", "fault", "writes", "longest stall");
    for (name, span) in &table {
        println!("{name:<26} {:>10} {:>9} ms", span.writes, span.gap_ms);
    }
    cases.case(&format!("{lane} end"), async || environment.end_writing(CLAIM).await).await;
}

/// Causes a fault while all replicas of the volume are healthy. Then waits until the writer continues and all replicas
/// are healthy again.
async fn struck(environment: &Environment<'_>, strike: impl AsyncFnOnce() -> Result<()>) -> Result<Span> {
    environment.whole(CLAIM).await?;
    let from = now_ms();
    strike().await?;
    environment.written(CLAIM, FURTHER).await?;
    environment.whole(CLAIM).await?;
    environment.cluster_ready().await?;
    let to = now_ms();
    let progress = environment.written(CLAIM, FURTHER).await?;
    Ok(progress.span(from, to))
}

/// Kills the process with this command line on a node. There must be exactly one.
pub async fn kill(node: &str, command_line: &str) -> Result<()> {
    on_node(node, &format!("kill -9 {}", process(node, command_line).await?)).await.map(drop)
}

pub async fn process(node: &str, command_line: &str) -> Result<String> {
    process_of_pod(node, "", command_line).await
}

/// As [`process`], among those of the pods whose names begin with `pod_prefix`.
pub async fn process_of_pod(node: &str, pod_prefix: &str, command_line: &str) -> Result<String> {
    // The anchor prevents that the shell finds its own command line.
    let find = format!(
        r"for process in /proc/[0-9]*; do
            tr '\0' ' ' <$process/cmdline 2>/dev/null | grep -qE '^([^ ]*/)?{command_line}( |$)' &&
                grep -qz '^HOSTNAME={pod_prefix}' $process/environ && echo ${{process#/proc/}}
        done; true"
    );
    let found = on_node(node, &find).await?;
    let processes: Vec<&str> = found.split_whitespace().collect();
    ensure!(processes.len() == 1, "{node}: found not one process `{command_line}` but {processes:?}");
    Ok(processes[0].to_owned())
}

async fn kill_storage_node(environment: &Environment<'_>, leader: bool) -> Result<()> {
    let replicas = environment.replica_locations(CLAIM).await?;
    let leads = replicas.leader.context("the volume has no leader")?;
    let name = if leader {
        &leads
    } else {
        replicas.hosts.keys().find(|name| **name != leads).context("the volume has no follower")?
    };
    kill_storage_node_named(environment, name).await
}

pub async fn kill_storage_node_named(environment: &Environment<'_>, name: &str) -> Result<()> {
    let pods: Api<Pod> = environment.system();
    let node = pods.get(name).await?.spec.and_then(|spec| spec.node_name).context("its pod is on no node")?;
    kill(&node, &format!("holdfast storage-node .*--name={name} .*")).await
}

async fn kill_beside_writer(environment: &Environment<'_>, command_line: &str) -> Result<()> {
    let node = environment.writer_runs(CLAIM).await?;
    kill(&node, &format!("{command_line} .*")).await?;
    until("its successor is ready", STEP_TIMEOUT, async || {
        Ok(match running_daemons(environment).await? {
            None => Seen::Done(()),
            Some(missing) => Seen::Not(missing),
        })
    })
    .await
}

/// Returns what is missing in the first DaemonSet that is not up to date and ready.
async fn running_daemons(environment: &Environment<'_>) -> Result<Option<String>> {
    let sets: Api<DaemonSet> = environment.system();
    for set in sets.list(&ListParams::default()).await? {
        let status = set.status.clone().unwrap_or_default();
        let desired = status.desired_number_scheduled;
        let current = status.observed_generation == set.metadata.generation;
        if !current || status.number_ready != desired || status.updated_number_scheduled != Some(desired) {
            let updated = status.updated_number_scheduled;
            return Ok(Some(format!(
                "{}: {} ready, {updated:?} updated of {desired}",
                set.name_any(),
                status.number_ready
            )));
        }
    }
    Ok(None)
}

async fn kill_operator(environment: &Environment<'_>) -> Result<()> {
    let pods: Api<Pod> = environment.system();
    let selector = ListParams::default().labels("app.kubernetes.io/component=operator");
    let pod = pods.list(&selector).await?.items.pop().context("no operator")?;
    let node = pod.spec.and_then(|spec| spec.node_name).context("the operator is on no node")?;
    kill(&node, "holdfast-operator").await
}

/// Waits until all storage nodes have the current revision of their StatefulSet.
pub async fn storage_nodes_updated(environment: &Environment<'_>) -> Result<()> {
    let name = format!("{CLUSTER}-main");
    let sets: Api<StatefulSet> = environment.system();
    let pods: Api<Pod> = environment.system();
    until("the storage nodes are updated", ROLLOUT_TIMEOUT, async || {
        let set = sets.get(&name).await?;
        let desired = set.spec.replicas.unwrap_or_default();
        let status = set.status.unwrap_or_default();
        if status.observed_generation != set.metadata.generation || status.ready_replicas != Some(desired) {
            return Ok(Seen::Not(format!("{:?} ready of {desired}", status.ready_replicas)));
        }
        for number in 0..desired {
            let pod = pods.get(&format!("{name}-{number}")).await?;
            let revision = pod.labels().get("controller-revision-hash").cloned();
            if revision != status.update_revision {
                return Ok(Seen::Not(format!("{name}-{number} is not updated")));
            }
        }
        Ok(Seen::Done(()))
    })
    .await
}

pub async fn daemons_updated(environment: &Environment<'_>) -> Result<()> {
    until("the daemons are updated", ROLLOUT_TIMEOUT, async || {
        Ok(match running_daemons(environment).await? {
            None => Seen::Done(()),
            Some(missing) => Seen::Not(missing),
        })
    })
    .await
}

async fn restart_storage_nodes(environment: &Environment<'_>) -> Result<()> {
    kubectl(&["rollout", "restart", "--namespace", SYSTEM, &format!("statefulset/{CLUSTER}-main")]).await?;
    storage_nodes_updated(environment).await
}

async fn update_agents(environment: &Environment<'_>) -> Result<()> {
    kubectl(&["rollout", "restart", "--namespace", SYSTEM, &format!("daemonset/{CLUSTER}-agent")]).await?;
    daemons_updated(environment).await
}

/// Upgrades to the same image under another name, which restarts every pod.
async fn upgrade(environment: &Environment<'_>) -> Result<()> {
    let image = &environment.run.image;
    let next = format!("{image}-next");
    // Agents also run on the nodes of the control plane.
    for node in environment.nodes("").await? {
        give_another_name(&node, image, &next).await?;
    }
    environment.install(&next).await?;
    storage_nodes_updated(environment).await?;
    daemons_updated(environment).await
}

/// Gives an image of a Kubernetes node another name there.
pub async fn give_another_name(node: &str, image: &str, name: &str) -> Result<()> {
    let full = |image: &str| format!("docker.io/library/{image}");
    let tag = ["ctr", "--namespace", "k8s.io", "images", "tag", "--force", &full(image), &full(name)].join(" ");
    on_node(node, &tag).await.map(drop)
}

async fn drain(environment: &Environment<'_>) -> Result<()> {
    for node in environment.workers().await? {
        let goes_on = async || {
            environment.writer_runs(CLAIM).await?;
            environment.written(CLAIM, FURTHER).await.map(drop)
        };
        drained(&node, goes_on).await?;
        storage_nodes_updated(environment).await?;
        environment.whole(CLAIM).await?;
    }
    Ok(())
}

async fn api_server_away(environment: &Environment<'_>) -> Result<()> {
    let control_plane = "node-role.kubernetes.io/control-plane";
    let node = environment.nodes(control_plane).await?.pop().context("no control plane")?;
    on_node(&node, &format!("mv {API_SERVER} /root/kube-apiserver.yaml")).await?;
    sleep(API_AWAY).await;
    on_node(&node, &format!("mv /root/kube-apiserver.yaml {API_SERVER}")).await?;
    until("the API server is back", ROLLOUT_TIMEOUT, async || {
        Ok(Seen::Done(environment.nodes(control_plane).await.map(drop)?))
    })
    .await
}
