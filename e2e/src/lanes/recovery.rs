//! Objects, node disks and the whole installation are deleted, by mistake or as planned, and all data must be there
//! afterwards.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use holdfast_e2e::command::{drained, kubectl, on_node, run as command};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Api;

use crate::environment::{Environment, RELEASE, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::objects::{CLUSTER, Mode, SYSTEM, WORK};
use crate::wait::{Seen, until};

const CLAIM: &str = "recovery";
const TYPE: &str = "volumes.holdfast.dev";
/// Number of writes between two deletions.
const FURTHER: u64 = 200;

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if !cases.case("recovery begins", async || environment.begin_writing(CLAIM, FURTHER).await).await {
        return;
    }
    cases.case("recovery of objects and their type", async || objects_deleted(environment).await).await;
    cases.case("recovery of reinstalled nodes", async || nodes_reinstalled(environment).await).await;
    cases.case("recovery of a deleted namespace", async || namespace_deleted(environment).await).await;
    cases.case("recovery ends", async || environment.end_writing(CLAIM).await).await;
}

/// Deletes all Volumes and then their CustomResourceDefinition while a pod writes. An upgrade restores them, and then
/// the pod is restarted.
async fn objects_deleted(environment: &Environment<'_>) -> Result<()> {
    kubectl(&["delete", TYPE, "--all", "--wait=false"]).await?;
    environment.written(CLAIM, FURTHER).await?;
    command("kubectl", &["delete", "crd", TYPE], ROLLOUT_TIMEOUT).await?;
    environment.written(CLAIM, FURTHER).await?;
    environment.install(&environment.run.image).await?;
    until("the Volume exists again", STEP_TIMEOUT, async || {
        Ok(match environment.volume_of(CLAIM).await {
            Ok(_) => Seen::Done(()),
            Err(error) => Seen::Not(format!("{error:#}")),
        })
    })
    .await?;
    environment.whole(CLAIM).await?;
    moved(environment).await
}

/// Restarts the writer. The new one verifies every block before it writes.
async fn moved(environment: &Environment<'_>) -> Result<()> {
    let before = environment.progress(CLAIM).await?.starts();
    kubectl(&["delete", "pod", "--namespace", WORK, &format!("{CLAIM}-0")]).await?;
    environment.writer_runs(CLAIM).await?;
    let progress = environment.written(CLAIM, FURTHER).await?;
    ensure!(progress.starts() > before, "no new writer has verified the volume");
    Ok(())
}

/// Drains each Kubernetes node with a storage node and deletes the content of its disk, one after the other and as fast
/// as the disruption budget allows.
async fn nodes_reinstalled(environment: &Environment<'_>) -> Result<()> {
    let started = Instant::now();
    for number in 0..3 {
        let member = format!("{CLUSTER}-main-{number}");
        let pods: Api<Pod> = environment.system();
        let node = pods.get(&member).await?.spec.and_then(|spec| spec.node_name).context("its pod is on no node")?;
        drained(&node, async || erase_disk(environment, &member, &node).await).await?;
        println!("{node}: content of the disk deleted after {:.1} s", started.elapsed().as_secs_f64());
    }
    environment.cluster_ready().await?;
    environment.whole(CLAIM).await?;
    println!("all replicas healthy after {:.1} s", started.elapsed().as_secs_f64());
    moved(environment).await
}

/// Returns the directory on the Kubernetes node in which a storage node has its disk.
async fn disk_directory(environment: &Environment<'_>, member: &str) -> Result<String> {
    let claims: Api<PersistentVolumeClaim> = environment.system();
    let claim = claims.get(&format!("disk-{member}")).await?;
    let name = claim.spec.and_then(|spec| spec.volume_name).context("the claim is not bound")?;
    let volumes: Api<PersistentVolume> = Api::all(environment.client.clone());
    let spec = volumes.get(&name).await?.spec.context("a PersistentVolume has a spec")?;
    let path = spec.host_path.map(|host| host.path).or(spec.local.map(|local| local.path));
    path.context("the disk is not a directory of the node")
}

/// Deletes the content of a storage node's disk, which is on this Kubernetes node.
pub async fn erase_disk(environment: &Environment<'_>, member: &str, node: &str) -> Result<()> {
    let directory = disk_directory(environment, member).await?;
    on_node(node, &format!("find '{directory}' -mindepth 1 -delete")).await.map(drop)
}

/// Runs `helm uninstall`, moves the writer, deletes the namespace, and installs Holdfast again under the same name.
async fn namespace_deleted(environment: &Environment<'_>) -> Result<()> {
    command("helm", &["uninstall", RELEASE, "--namespace", SYSTEM, "--wait"], ROLLOUT_TIMEOUT).await?;
    let former = environment.writer_runs(CLAIM).await?;
    let other = environment.workers().await?.into_iter().find(|worker| *worker != former).context("one worker")?;
    environment.stop_writer(CLAIM).await?;
    environment.start_writer(CLAIM, Mode::Ext4, Some(&other)).await?;
    environment.written(CLAIM, FURTHER).await?;
    println!("without the operator, the writer has moved from {former} to {other}");
    environment.stop_writer(CLAIM).await?;
    let started = Instant::now();
    let patch = r#"{"metadata": {"finalizers": null}}"#;
    let cluster = format!("storageclusters.holdfast.dev/{CLUSTER}");
    kubectl(&["patch", "--namespace", SYSTEM, &cluster, "--type=merge", "--patch", patch]).await?;
    command("kubectl", &["delete", "namespace", SYSTEM], ROLLOUT_TIMEOUT).await?;
    environment.install(&environment.run.image).await?;
    println!("installed again after {:.1} s", started.elapsed().as_secs_f64());
    let before = environment.progress(CLAIM).await?.starts();
    environment.start_writer(CLAIM, Mode::Ext4, None).await?;
    let progress = environment.written(CLAIM, FURTHER).await?;
    ensure!(progress.starts() > before, "no new writer has verified the volume");
    environment.whole(CLAIM).await
}
