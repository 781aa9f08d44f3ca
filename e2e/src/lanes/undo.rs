//! The ways back of the guide: a scheduled snapshot, a revert to it, and the trash.

use anyhow::{Context, Result, ensure};
use holdfast_crds::names::{CSI_DRIVER, LABEL_SNAPSHOT_SCHEDULE};
use holdfast_crds::{VolumeRevert, VolumeSnapshotSchedule};
use holdfast_e2e::command::kubectl;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::api::{Api, PostParams};
use serde_json::json;

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::backup::run_plugin;
use crate::lanes::idle_pods::{in_pod, start_pod};
use crate::lanes::{Cases, services};
use crate::objects::{self, Mode};
use crate::wait::watch_until;

/// Also the name of its class, its pod, its schedule and its revert.
const CLAIM: &str = "undo";

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if cases.case("undo by a revert to a scheduled snapshot", async || revert(environment).await).await {
        cases.case("undo by a restore from the trash", async || trash(environment).await).await;
    }
}

async fn revert(environment: &Environment<'_>) -> Result<()> {
    let class = json!({ "metadata": { "name": CLAIM }, "provisioner": CSI_DRIVER, "parameters": { "holdfast.dev/trashPeriod": "1d" } });
    Api::<StorageClass>::all(environment.client.clone())
        .create(&PostParams::default(), &serde_json::from_value(class)?)
        .await?;
    let mut claim = objects::claim(CLAIM, Mode::Ext4, "64Mi", None)?;
    claim.spec.get_or_insert_default().storage_class_name = Some(CLAIM.into());
    environment.create(&claim).await?;
    start_pod(environment, CLAIM).await?;
    let first = schedule(environment, "0 0 29 2 *", "").await?;
    write(environment, "good").await?;
    let second = schedule(environment, "1 0 29 2 *", &first).await?;
    write(environment, "bad").await?;

    let reverts = environment.work::<VolumeRevert>();
    let waiting =
        services::apply(&reverts, CLAIM, &json!({ "claim": CLAIM, "volumeSnapshot": second }), "Attached").await?;
    ensure!(waiting.to_string().contains("stop the pods undo"), "{waiting}");
    in_namespace(environment, &["delete", "pod", CLAIM]).await?;
    let status = services::wait_for_reason(&reverts, CLAIM, "Reverted").await?;
    status["undoSnapshot"].as_str().context("the status names no snapshot with the former content")?;
    print!("{}", in_namespace(environment, &["get", "volumesnapshotschedules,volumesnapshots,volumereverts"]).await?);
    check_file(environment).await?;
    in_namespace(environment, &["delete", "volumereverts,volumesnapshotschedules", CLAIM]).await?;
    in_namespace(environment, &["delete", "volumesnapshot", &second]).await.map(drop)
}

/// Sets the times of the schedule, and returns the name of the snapshot that has taken the place of the former one.
async fn schedule(environment: &Environment<'_>, times: &str, former: &str) -> Result<String> {
    let spec = json!({ "schedule": times, "keep": 1 });
    services::apply(&environment.work::<VolumeSnapshotSchedule>(), CLAIM, &spec, "Scheduled").await?;
    let output = "--output=jsonpath={.items[?(@.status.readyToUse==true)].metadata.name}";
    let ready = async || {
        in_namespace(environment, &["get", "volumesnapshots", "--selector", LABEL_SNAPSHOT_SCHEDULE, output]).await
    };
    let is_new = |names: &String| names.split_whitespace().count() == 1 && names != former;
    watch_until("the schedule has one new snapshot", STEP_TIMEOUT, &ready, is_new).await?;
    ready().await
}

async fn trash(environment: &Environment<'_>) -> Result<()> {
    let volume = environment.volume_of(CLAIM).await?.name_any();
    let disk = format!("persistentvolume/{volume}");
    let wait_for_policy = async |policy: &str| {
        let read = async || kubectl(&["get", &disk, "--output=jsonpath={.spec.persistentVolumeReclaimPolicy}"]).await;
        watch_until("the policy of the PersistentVolume", STEP_TIMEOUT, read, |present: &String| present == policy)
            .await
    };
    in_namespace(environment, &["delete", "pvc", CLAIM]).await?;
    wait_for_policy("Retain").await?;
    let listed = run_plugin(&["trash", "list"]).await?;
    ensure!(listed.contains(&volume), "{listed}");
    print!("{listed}{}", run_plugin(&["trash", "restore", &volume]).await?);
    check_file(environment).await?;
    ensure!(run_plugin(&["trash", "purge", &volume]).await.is_err(), "a volume with a claim was purged");
    wait_for_policy("Delete").await?;

    in_namespace(environment, &["delete", "pvc", CLAIM]).await?;
    wait_for_policy("Retain").await?;
    run_plugin(&["trash", "purge", &volume]).await?;
    kubectl(&["delete", "storageclass", CLAIM]).await?;
    environment.no_volume_is_left().await
}

async fn write(environment: &Environment<'_>, text: &str) -> Result<()> {
    in_pod(environment, CLAIM, &format!("echo {text} > /volume/file && sync -f /volume/file")).await.map(drop)
}

async fn check_file(environment: &Environment<'_>) -> Result<()> {
    start_pod(environment, CLAIM).await?;
    let content = in_pod(environment, CLAIM, "cat /volume/file").await?;
    ensure!(content.trim() == "good", "the file has {content:?}");
    in_namespace(environment, &["delete", "pod", CLAIM]).await.map(drop)
}

async fn in_namespace(environment: &Environment<'_>, arguments: &[&str]) -> Result<String> {
    kubectl(&[&["--namespace", environment.namespace], arguments].concat()).await
}
