//! An installation of the last release is upgraded as docs/operations/upgrade.md describes it, while pods write to volumes
//! and a share and verify them. No request may fail, and no pod may restart. Other [`services`] are in use too. Snapshots and
//! data from before the upgrade are read after it. The longest pause of each writer is printed, but not asserted.
//!
//! Before that, an upgrade whose image is missing is rolled back. Afterwards the same build is installed again, and an update
//! that skips a version is requested. Neither may change a pod.

mod services;

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use holdfast_crds::StorageCluster;
use holdfast_e2e::command::run as command;
use holdfast_e2e::progress::now_ms;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use self::services::Services;
use crate::environment::{Environment, RELEASE, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::{Cases, faults, snapshots};
use crate::objects::{CLUSTER, Mode, SYSTEM, WORK};
use crate::wait::{Seen, until};

/// Claims whose writers run during the upgrade.
const IN_USE: [(&str, Mode); 4] = [
    ("upgrade-ext4", Mode::Ext4),
    ("upgrade-xfs", Mode::Xfs),
    ("upgrade-block", Mode::Block),
    ("upgrade-share", Mode::Share),
];
/// A claim that no pod uses during the upgrade.
const IDLE: (&str, Mode) = ("upgrade-idle", Mode::Ext4);
/// A claim with the content of a snapshot of the former version.
const RESTORED: &str = "upgrade-restored";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The writes that show that a writer continues. On two busy cores, each writer makes only one or two in a second.
const FURTHER: u64 = 100;
/// An image that need not exist: its tag alone makes the operator refuse it.
const TOO_NEW: &str = "holdfast:99.0.0";

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    let services = &Services::new(environment);
    if !cases.case("upgrade begins with the release", async || begin(environment, services).await).await {
        return;
    }
    if !cases.case("upgrade rolled back", async || rolled_back(environment).await).await {
        return;
    }
    let mut snapshot = Value::Null;
    let upgraded = async || {
        snapshot = snapshots::taken(environment, IN_USE[0].0).await?;
        services.check_during(upgraded(environment)).await?;
        // The volumes claim nearly all space, and the later cases make copies of some.
        environment.patch_cluster(json!({"overcommitPercent": 200})).await
    };
    if !cases.case("upgrade under load", upgraded).await {
        return;
    }
    cases.case("upgrade to the same build", async || repeated(environment).await).await;
    cases.case("upgrade that skips versions", async || too_new(environment).await).await;
    cases.case("upgrade keeps the bucket", async || services.check_bucket().await).await;
    cases.case("upgrade keeps the mirror", async || services.check_mirror().await).await;
    let end_all = async || {
        end(&environment.beside_others(WORK), &snapshot).await?;
        services.end().await?;
        environment.patch_cluster(json!({"overcommitPercent": 100})).await
    };
    cases.case("upgrade ends", end_all).await;
}

async fn begin(environment: &Environment<'_>, services: &Services<'_>) -> Result<()> {
    if environment.is_installed().await? {
        println!("uninstalling the present version first");
        environment.uninstall().await?;
    }
    let (chart, image) = (&environment.run.released_chart, &environment.run.released_image);
    let chart = chart.as_deref().context("the lane needs --released-chart")?;
    environment.install_chart(chart, image.as_deref().context("the lane needs --released-image")?).await?;
    services.begin().await?;
    for (claim, mode) in IN_USE.into_iter().chain([IDLE]) {
        environment.create_claim(claim, mode, "512Mi").await?;
        environment.start_writer(claim, mode, None).await?;
        environment.written(claim, FURTHER).await?;
    }
    environment.stop_writer(IDLE.0).await
}

/// Upgrades to an image that only the operator's Kubernetes node has. The update stops at the first storage node, and
/// `helm rollback` restores the release.
async fn rolled_back(environment: &Environment<'_>) -> Result<()> {
    let from = now_ms();
    let control_plane = environment.nodes(CONTROL_PLANE).await?.pop().context("no control plane")?;
    let missing = format!("{}-missing", environment.run.image);
    faults::give_another_name(&control_plane, &environment.run.image, &missing).await?;
    let label = CONTROL_PLANE.replace('.', "\\.");
    let selector = format!("operator.nodeSelector.{label}=");
    let there = ["--set-string", &selector, "--set", "operator.tolerations[0].operator=Exists"];
    environment.helm(&environment.run.chart, &missing, &there).await?;
    let pods: Api<Pod> = environment.system();
    until("a storage node lacks the image", ROLLOUT_TIMEOUT, async || {
        let nodes = pods.list(&ListParams::default().labels("app.kubernetes.io/component=storage-node")).await?;
        let containers =
            nodes.iter().flat_map(|pod| pod.status.iter().flat_map(|s| s.container_statuses.iter().flatten()));
        let waits: Vec<String> =
            containers.filter_map(|c| c.state.as_ref()?.waiting.as_ref()?.reason.clone()).collect();
        let lacks = waits.iter().any(|reason| ["ErrImagePull", "ImagePullBackOff"].contains(&reason.as_str()));
        Ok(if lacks { Seen::Done(()) } else { Seen::Not(format!("{waits:?}")) })
    })
    .await?;
    for (claim, _) in IN_USE {
        environment.written(claim, FURTHER).await?;
    }
    let words = ["rollback", RELEASE, "--namespace", SYSTEM, "--wait", "--timeout", "10m"];
    command("helm", &words, ROLLOUT_TIMEOUT).await?;
    environment.runs(environment.run.released_image.as_deref().unwrap_or_default()).await?;
    updated(environment, from).await
}

async fn upgraded(environment: &Environment<'_>) -> Result<()> {
    for (claim, _) in IN_USE {
        environment.whole(claim).await?;
    }
    let from = now_ms();
    environment.install(&environment.run.image).await?;
    updated(environment, from).await?;
    let plan = environment.holdfast(&["balance", "plan"]).await?;
    ensure!(plan.starts_with("the mode is needed"), "an upgrade must start only the moves that are needed: {plan}");
    Ok(())
}

/// Waits until every process is the desired one and every volume is healthy. Then reports the writers since `from`.
async fn updated(environment: &Environment<'_>, from: u64) -> Result<()> {
    faults::storage_nodes_updated(environment).await?;
    faults::daemons_updated(environment).await?;
    environment.cluster_ready().await?;
    let to = now_ms();
    println!("all processes replaced after {:.1} s", (to - from) as f64 / 1000.0);
    for (claim, _) in IN_USE {
        environment.whole(claim).await?;
        let progress = environment.written(claim, FURTHER).await?;
        let span = progress.span(from, to);
        println!("{claim:<14} {:>7} writes, 0 errors, longest pause {:>6} ms", span.writes, span.gap_ms);
        ensure!(progress.starts() == 1, "the writer of {claim} was restarted");
    }
    Ok(())
}

/// Installs the same build again. No pod and no workload may change.
async fn repeated(environment: &Environment<'_>) -> Result<()> {
    let before = objects(environment).await?;
    environment.install(&environment.run.image).await?;
    reconciled(environment).await?;
    unchanged(environment, &before).await
}

/// Requests an image whose version is not the next one. The operator must refuse it and change no pod.
async fn too_new(environment: &Environment<'_>) -> Result<()> {
    let before = objects(environment).await?;
    let clusters: Api<StorageCluster> = environment.system();
    environment.patch_cluster(json!({"image": TOO_NEW})).await?;
    until("the operator refuses the image", STEP_TIMEOUT, async || {
        let conditions = clusters.get(CLUSTER).await?.status.unwrap_or_default().conditions;
        let refused = conditions.iter().any(|c| c.type_ == "Stalled" && c.reason == "UnsupportedVersion");
        Ok(if refused { Seen::Done(()) } else { Seen::Not(format!("{conditions:?}")) })
    })
    .await?;
    for (claim, _) in IN_USE {
        environment.written(claim, FURTHER).await?;
    }
    unchanged(environment, &before).await?;
    environment.patch_cluster(json!({"image": null})).await?;
    reconciled(environment).await?;
    unchanged(environment, &before).await
}

/// Changes the StorageCluster and back, and waits until the operator has handled both: whatever else it had to change is
/// then changed, too.
async fn reconciled(environment: &Environment<'_>) -> Result<()> {
    for waits in [false, true] {
        environment.patch_cluster(json!({"update": {"requireHealthyVolumes": waits}})).await?;
        environment.cluster_ready().await?;
    }
    Ok(())
}

/// Every pod with the number of its restarts, and every workload and definition with its generation.
async fn objects(environment: &Environment<'_>) -> Result<BTreeMap<String, String>> {
    let all = ListParams::default();
    let mut found = BTreeMap::new();
    for pod in environment.system::<Pod>().list(&all).await? {
        let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        let restarts: i32 = containers.map(|container| container.restart_count).sum();
        found.insert(format!("pod {}", pod.name_any()), format!("{:?}, {restarts} restarts", pod.uid()));
    }
    macro_rules! generations {
        ($($api:expr),*) => {$(
            for object in $api.list(&all).await? {
                let generation = format!("{:?}, generation {:?}", object.uid(), object.metadata.generation);
                found.insert(object.name_any(), generation);
            }
        )*};
    }
    generations!(
        environment.system::<StatefulSet>(),
        environment.system::<DaemonSet>(),
        environment.system::<Deployment>(),
        Api::<CustomResourceDefinition>::all(environment.client.clone())
    );
    Ok(found)
}

async fn unchanged(environment: &Environment<'_>, before: &BTreeMap<String, String>) -> Result<()> {
    let now = objects(environment).await?;
    let names = before.keys().chain(now.keys());
    let changed = names.filter(|name| before.get(*name) != now.get(*name));
    let changed: Vec<String> =
        changed.map(|name| format!("{name}: {:?}, now {:?}", before.get(name), now.get(name))).collect();
    ensure!(changed.is_empty(), "changed: {}", changed.join("; "));
    Ok(())
}

/// Moves every pod to another Kubernetes node, where its writer verifies all data first. Then reads what the former
/// version wrote last: the idle volume and the snapshot.
async fn end(environment: &Environment<'_>, snapshot: &Value) -> Result<()> {
    let workers = environment.workers().await?;
    for (claim, mode) in IN_USE {
        let former = environment.writer_runs(claim).await?;
        environment.stop_writer(claim).await?;
        let other = workers.iter().find(|worker| **worker != former).context("there is one worker only")?;
        environment.start_writer(claim, mode, Some(other)).await?;
        let progress = environment.written(claim, FURTHER).await?;
        ensure!(progress.starts() == 2, "not two writers but {} have verified {claim}", progress.starts());
    }
    let acknowledged = environment.progress(IDLE.0).await?.acknowledged();
    environment.start_writer(IDLE.0, IDLE.1, None).await?;
    let found = environment.written(IDLE.0, FURTHER).await?.verified();
    ensure!(found == Some(acknowledged), "{acknowledged} writes were acknowledged, and {found:?} found");
    let (origin, mode) = IN_USE[0];
    let node = environment.writer_runs(origin).await?;
    let held = snapshots::held(environment, RESTORED, mode, &node, snapshot).await?;
    ensure!(held >= FURTHER, "the snapshot has only {held} writes");
    snapshots::delete(environment, origin).await?;
    let claims = IN_USE.map(|(claim, _)| claim).into_iter().chain([IDLE.0, RESTORED]);
    for claim in claims.clone() {
        environment.stop_writer(claim).await?;
        environment.progress(claim).await?.check()?;
    }
    environment.delete_claims(&claims.collect::<Vec<_>>()).await
}
