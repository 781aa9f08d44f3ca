//! A claim becomes a volume in a pod, with its replicas on different nodes. The pod moves, and the volume is grown and
//! deleted.

use std::time::Instant;

use anyhow::{Result, bail, ensure};
use holdfast_e2e::command::{REQUEST_TIMEOUT, kubectl, run as command};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::objects::{Mode, WORK};
use crate::wait::{Seen, until};

/// The three volumes exist at the same time, and each has a replica on every disk.
const FIRST_SIZE: &str = "384Mi";
const GROWN_SIZE: &str = "768Mi";
const GROWN_USABLE_BYTES_MIN: u64 = 675 << 20;

pub async fn run(cases: &Cases<'_>) {
    let environment = &cases.environment.beside_others(WORK);
    let case = async |name: &str, mode| {
        cases.case(&format!("smoke {name}"), async || volume(environment, &format!("smoke-{name}"), mode).await).await
    };
    tokio::join!(case("ext4", Mode::Ext4), case("xfs", Mode::Xfs), case("block", Mode::Block));
    cases.case("smoke support bundle", async || support_bundle(environment).await).await;
    cases.case("smoke leftovers", async || environment.no_volume_is_left().await).await;
}

async fn volume(environment: &Environment<'_>, claim: &str, mode: Mode) -> Result<()> {
    let started = Instant::now();
    environment.create_claim(claim, mode, FIRST_SIZE).await?;
    let first = environment.start_writer(claim, mode, None).await?;
    println!("{claim}: claim to running pod {:.1} s, on {first}", started.elapsed().as_secs_f64());
    let replicas = environment.replica_locations(claim).await?;
    println!("{claim}: replicas {:?}, led by {:?}", replicas.hosts, replicas.leader);
    ensure!(
        replicas.hosts.len() == 3 && replicas.distinct_hosts() == 3,
        "the replicas are not on three different nodes: {replicas:?}"
    );
    ensure!(replicas.hosts.values().any(|host| *host == first), "no replica is on the node of the pod: {replicas:?}");
    environment.written(claim, 1000).await?;
    explained(environment, claim).await?;

    let claims: Api<PersistentVolumeClaim> = environment.work();
    let patch = json!({"spec": {"resources": {"requests": {"storage": GROWN_SIZE}}}});
    claims.patch(claim, &PatchParams::default(), &Patch::Merge(&patch)).await?;
    // ext4 may be able to grow only at the next mount: see e2e/values.yaml.
    if mode != Mode::Ext4 {
        grown(environment, claim, mode).await?;
    }
    environment.written(claim, 100).await?;

    environment.stop_writer(claim).await?;
    let workers = environment.workers().await?;
    let other = workers.iter().find(|worker| **worker != first).expect("there are three workers");
    let started = Instant::now();
    environment.start_writer(claim, mode, Some(other)).await?;
    println!("{claim}: running on {other} after {:.1} s", started.elapsed().as_secs_f64());
    // The second writer verifies every block before it writes.
    let progress = environment.written(claim, 100).await?;
    ensure!(progress.starts() == 2, "not two writers but {} have verified the volume", progress.starts());
    grown(environment, claim, mode).await?;

    environment.stop_writer(claim).await?;
    environment.progress(claim).await?.check()?;
    environment.delete_claims(&[claim]).await
}

/// Tests `explain` with the kubectl plugin that the command line prints.
async fn explained(environment: &Environment<'_>, claim: &str) -> Result<()> {
    let plugin = environment.holdfast(&["kubectl-plugin"]).await?;
    let ask = |claim: String| {
        let plugin = plugin.clone();
        async move { command("sh", &["-c", &plugin, "kubectl-holdfast", "explain", "pvc", &claim], REQUEST_TIMEOUT).await }
    };
    environment.whole(claim).await?;
    until("the plugin reports no problem of the claim", STEP_TIMEOUT, async || {
        let output = ask(format!("{WORK}/{claim}")).await?;
        Ok(if output.trim() == "no problems found" { Seen::Done(()) } else { Seen::Not(output) })
    })
    .await?;
    let Err(error) = ask(format!("{WORK}/nobody")).await else { bail!("a claim that does not exist was explained") };
    ensure!(format!("{error:#}").contains("NotFound"), "{error:#}");
    Ok(())
}

async fn support_bundle(environment: &Environment<'_>) -> Result<()> {
    let plugin = environment.holdfast(&["kubectl-plugin"]).await?;
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("a bundle.tar.gz").display().to_string();
    command("sh", &["-c", &plugin, "kubectl-holdfast", "support-bundle", "--to", &archive], STEP_TIMEOUT).await?;
    let files = command("tar", &["-tzf", &archive], REQUEST_TIMEOUT).await?;
    ensure!(files.contains(".driver.log"), "the bundle must have the logs: {files}");
    let content = command("tar", &["-xzOf", &archive], REQUEST_TIMEOUT).await?;
    for expected in ["kind: StorageCluster", "\"overcommitPercent\"", "ProvisioningSucceeded"] {
        ensure!(content.contains(expected), "the bundle must contain {expected}");
    }
    ensure!(!content.contains("PRIVATE KEY") && !content.contains("kind: Secret"), "the bundle must have no keys");
    Ok(())
}

/// Waits until the claim and its pod have the new size.
async fn grown(environment: &Environment<'_>, claim: &str, mode: Mode) -> Result<()> {
    let claims: Api<PersistentVolumeClaim> = environment.work();
    until(&format!("{claim} has grown"), STEP_TIMEOUT, async || {
        let status = claims.get(claim).await?.status.unwrap_or_default();
        let capacity = status.capacity.as_ref().and_then(|capacity| capacity.get("storage")).map(|size| size.0.clone());
        let pod = format!("{claim}-0");
        let question = match mode {
            // A file system uses some space of its device for itself.
            Mode::Ext4 | Mode::Xfs | Mode::Share => "df --block-size=1 --output=size /volume | tail -n 1",
            Mode::Block => "blockdev --getsize64 /dev/volume",
        };
        let words = ["exec", "--namespace", WORK, &pod, "--", "sh", "-c", question];
        let bytes: u64 = kubectl(&words).await?.trim().parse()?;
        if capacity.as_deref() == Some(GROWN_SIZE) && bytes > GROWN_USABLE_BYTES_MIN {
            return Ok(Seen::Done(()));
        }
        Ok(Seen::Not(format!("the claim has {capacity:?}, the pod has {bytes} bytes; {:?}", status.conditions)))
    })
    .await
}
