//! Storage nodes, disks and replicas are added and removed while pods write to volumes. No request may fail, and all
//! replicas must end up on different nodes.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use holdfast_crds::{StorageDisk, StorageNode};
use holdfast_e2e::command::{kubectl, on_node};
use holdfast_e2e::progress::now_ms;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::objects::{CLUSTER, Mode, SYSTEM};
use crate::wait::{Seen, until, watch_until};

/// The first claim is created before the fourth storage node. The second one is created afterwards, with its pod on the
/// same Kubernetes node as the fourth storage node.
const CLAIMS: [&str; 2] = ["scale", "scale-new"];
const FURTHER: u64 = 200;
const MEMBERS: i32 = 3;

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if !cases.case("scale begin", async || begin(environment).await).await {
        return;
    }
    let mut passed = true;
    macro_rules! change {
        ($name:literal, $change:expr) => {
            passed = passed
                && cases.case(concat!("scale ", $name), async || written(environment, $name, $change).await).await;
        };
    }
    change!("members 3 to 4", async || scale_out(environment).await);
    change!("replicas 3 to 2 to 4 to 3", async || replicas(environment).await);
    change!("disk removed", async || remove_disk(environment).await);
    change!("disk replaced", async || replace_disk(environment).await);
    change!("members 4 to 3", async || scale_in(environment).await);
    change!("disk in a directory", async || disk_in_directory(environment).await);
    change!("disk on a device", async || disk_on_device(environment).await);
    if passed {
        cases.case("scale end", async || end(environment).await).await;
    }
}

async fn begin(environment: &Environment<'_>) -> Result<()> {
    let workers = environment.workers().await?.len();
    ensure!(workers > MEMBERS as usize, "{workers} workers are too few: cargo xtask cluster up --workers 4");
    environment.create_claim(CLAIMS[0], Mode::Ext4, "1Gi").await?;
    environment.start_writer(CLAIMS[0], Mode::Ext4, None).await?;
    environment.written(CLAIMS[0], FURTHER).await.map(drop)
}

async fn end(environment: &Environment<'_>) -> Result<()> {
    for claim in CLAIMS {
        environment.stop_writer(claim).await?;
        environment.progress(claim).await?.check()?;
    }
    environment.delete_claims(&CLAIMS).await
}

/// Makes a change. Then waits until all replicas are healthy and on different Kubernetes nodes, and until every volume
/// is written again.
async fn written(environment: &Environment<'_>, name: &str, change: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    let (from, started) = (now_ms(), Instant::now());
    let mut running = Vec::new();
    for claim in CLAIMS {
        running.push(environment.progress(claim).await?.acknowledged() > 0);
    }
    change().await?;
    environment.cluster_ready().await?;
    for (claim, running) in CLAIMS.into_iter().zip(running) {
        environment.whole(claim).await?;
        let replicas = environment.replica_locations(claim).await?;
        let (count, hosts) = (replicas.hosts.len(), replicas.distinct_hosts());
        ensure!(count == 3 && hosts == 3, "{claim}: {replicas:?}");
        let to = now_ms();
        let progress = environment.written(claim, FURTHER).await?;
        let stall = progress.span(from, to).gap_ms;
        let at = replicas.hosts.keys().cloned().collect::<Vec<_>>().join(" ");
        let stall = if running { format!(", longest stall {stall} ms") } else { String::new() };
        println!("{name}: {claim} on {at}{stall}, {:.0} s", started.elapsed().as_secs_f64());
    }
    Ok(())
}

pub async fn set_members(environment: &Environment<'_>, members: i32) -> Result<()> {
    environment.patch_cluster(json!({"members": {"replicas": members}})).await
}

fn member(ordinal: i32) -> String {
    format!("{CLUSTER}-main-{ordinal}")
}

/// State of each storage node.
pub async fn nodes(environment: &Environment<'_>) -> Result<BTreeMap<String, String>> {
    let nodes: Api<StorageNode> = environment.system();
    let state = |node: &StorageNode| node.status.as_ref().and_then(|status| status.state.clone()).unwrap_or_default();
    Ok(nodes.list(&ListParams::default()).await?.iter().map(|node| (node.name_any(), state(node))).collect())
}

/// State of each disk of a storage node.
async fn disks(environment: &Environment<'_>, node: &str) -> Result<BTreeMap<String, String>> {
    let disks: Api<StorageDisk> = environment.system();
    let state = |disk: &StorageDisk| disk.status.as_ref().and_then(|status| status.state.clone()).unwrap_or_default();
    let of_node =
        disks.list(&ListParams::default()).await?.items.into_iter().filter(|disk| disk.spec.storage_node == node);
    Ok(of_node.map(|disk| (disk.name_any(), state(&disk))).collect())
}

async fn scale_out(environment: &Environment<'_>) -> Result<()> {
    set_members(environment, MEMBERS + 1).await?;
    let new = member(MEMBERS);
    watch_until(
        "the fourth storage node joins",
        ROLLOUT_TIMEOUT,
        async || nodes(environment).await,
        |nodes| nodes.get(&new).is_some_and(|state| state == "Active"),
    )
    .await?;
    let all: Api<StorageNode> = environment.system();
    let host = all
        .get(&new)
        .await?
        .status
        .and_then(|status| status.node)
        .context("the storage node has no Kubernetes node")?;
    environment.create_claim(CLAIMS[1], Mode::Ext4, "1Gi").await?;
    environment.start_writer(CLAIMS[1], Mode::Ext4, Some(&host)).await?;
    let replicas = environment.replica_locations(CLAIMS[1]).await?;
    ensure!(replicas.hosts.contains_key(&new), "no replica is on {new}, next to the pod: {replicas:?}");
    environment.written(CLAIMS[1], FURTHER).await.map(drop)
}

async fn replicas(environment: &Environment<'_>) -> Result<()> {
    for replicas in [2, 4, 3] {
        set_replicas(environment, replicas).await?;
    }
    Ok(())
}

/// Sets the number of replicas. Waits until there are as many and the volume is written again.
async fn set_replicas(environment: &Environment<'_>, replicas: usize) -> Result<()> {
    let name = environment.volume_of(CLAIMS[0]).await?.name_any();
    let patch = json!({"spec": {"replicas": replicas}});
    environment.volumes().patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await?;
    let desired = format!("{replicas}/{replicas}");
    let poll = async || {
        let status = environment.volume_of(CLAIMS[0]).await?.status.unwrap_or_default();
        let current = status.replicas.len();
        Ok((status.ready_replicas.unwrap_or_default(), status.health.unwrap_or_default(), current))
    };
    let done = |(ready, health, count): &(String, String, usize)| {
        *ready == desired && health == "Healthy" && *count == replicas
    };
    watch_until(&format!("{replicas} replicas"), ROLLOUT_TIMEOUT, poll, done).await?;
    environment.written(CLAIMS[0], FURTHER).await.map(drop)
}

/// Removes a disk. Its replicas move to the fourth storage node.
async fn remove_disk(environment: &Environment<'_>) -> Result<()> {
    let node = member(1);
    environment.holdfast(&["disk", "remove", &node]).await?;
    watch_until("the disk is removed", ROLLOUT_TIMEOUT, async || disks(environment, &node).await, BTreeMap::is_empty)
        .await?;
    let nodes: Api<StorageNode> = environment.system();
    let schedulable = async || {
        let conditions = nodes.get(&node).await?.status.map(|status| status.conditions).unwrap_or_default();
        let found = conditions.into_iter().find(|condition| condition.type_ == "Schedulable");
        found.map(|condition| condition.reason).context("the StorageNode has no condition Schedulable")
    };
    watch_until("its StorageNode reports that it has no disk", ROLLOUT_TIMEOUT, schedulable, |reason| {
        reason == "NoDisk"
    })
    .await
}

/// Deletes the claim of a storage node, which restarts with an empty disk.
async fn replace_disk(environment: &Environment<'_>) -> Result<()> {
    let node = member(1);
    let claims: Api<k8s_openapi::api::core::v1::PersistentVolumeClaim> = environment.system();
    let ours = |name: &String| name.ends_with(&format!("-{node}"));
    let claim = claims.list(&ListParams::default()).await?.iter().map(|claim| claim.name_any()).find(ours);
    let claim = claim.with_context(|| format!("{node} has no claim"))?;
    kubectl(&["delete", "pvc", "--namespace", SYSTEM, "--wait=false", &claim]).await?;
    kubectl(&["delete", "pod", "--namespace", SYSTEM, &node]).await?;
    watch_until(
        "the storage node has another disk",
        ROLLOUT_TIMEOUT,
        async || disks(environment, &node).await,
        |disks| disks.values().any(|state| state == "Active"),
    )
    .await
}

async fn scale_in(environment: &Environment<'_>) -> Result<()> {
    set_members(environment, MEMBERS).await?;
    let last = member(MEMBERS);
    watch_until(
        "the fourth storage node leaves",
        ROLLOUT_TIMEOUT,
        async || nodes(environment).await,
        |nodes| !nodes.contains_key(&last),
    )
    .await?;
    for claim in CLAIMS {
        // A Volume's status is some seconds old.
        until(&format!("{claim} has no replica on {last}"), STEP_TIMEOUT, async || {
            let replicas = environment.replica_locations(claim).await?;
            let left = !replicas.hosts.contains_key(&last);
            Ok(if left { Seen::Done(()) } else { Seen::Not(format!("{replicas:?}")) })
        })
        .await?;
    }
    Ok(())
}

async fn disk_in_directory(environment: &Environment<'_>) -> Result<()> {
    const DIRECTORY: &str = "/var/lib/holdfast-e2e";
    further_group(environment, "directory", json!({"hostPath": {"path": DIRECTORY, "size": "2Gi"}})).await?;
    environment.on_workers(&format!("rm -rf {DIRECTORY}")).await
}

/// Tests a storage node on a loop device. All nodes of the kind cluster see this device, so it gets its own name.
async fn disk_on_device(environment: &Environment<'_>) -> Result<()> {
    const FILE: &str = "/var/lib/holdfast-e2e.disk";
    const DEVICE: &str = "/dev/holdfast-e2e";
    let worker = environment.workers().await?.pop().context("no workers")?;
    let device = on_node(&worker, &format!("truncate -s 2G {FILE} && losetup --find --show {FILE}")).await?;
    let device = device.trim();
    environment.on_workers(&format!("ln -s {device} {DEVICE}")).await?;
    further_group(environment, "device", json!({"devices": [{"path": DEVICE}]})).await?;
    environment.on_workers(&format!("rm -rf {DEVICE} /var/lib/holdfast/{SYSTEM}.{CLUSTER}/device")).await?;
    on_node(&worker, &format!("losetup --detach {device} && rm {FILE}")).await.map(drop)
}

/// Adds a storage node in another node group with another kind of disk. It joins, has a replica during a restart, and
/// leaves.
async fn further_group(environment: &Environment<'_>, name: &str, storage: Value) -> Result<()> {
    let set = async |groups: Value| environment.patch_cluster(json!({"nodeGroups": groups})).await;
    let node = format!("{CLUSTER}-{name}-0");
    set(json!([{"name": name, "replicas": 1, "storage": storage}])).await?;
    let active = |nodes: &BTreeMap<String, String>| nodes.get(&node).is_some_and(|state| state == "Active");
    watch_until(&format!("{node} joins"), ROLLOUT_TIMEOUT, async || nodes(environment).await, active).await?;
    set_replicas(environment, 4).await?;
    let replicas = environment.replica_locations(CLAIMS[0]).await?;
    ensure!(replicas.hosts.contains_key(&node), "{node} has no replica: {replicas:?}");
    kubectl(&["delete", "pod", "--namespace", SYSTEM, &node]).await?;
    environment.cluster_ready().await?;
    environment.whole(CLAIMS[0]).await?;
    set_replicas(environment, 3).await?;
    set(Value::Null).await?;
    watch_until(
        &format!("{node} leaves"),
        ROLLOUT_TIMEOUT,
        async || nodes(environment).await,
        |nodes| !nodes.contains_key(&node),
    )
    .await
}
