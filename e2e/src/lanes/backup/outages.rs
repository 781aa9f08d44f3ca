//! Backups that fail must be noticed, and must not hold up a pod.

use std::time::Instant;

use anyhow::{Result, bail, ensure};
use holdfast_e2e::command::{kubectl, on_node};
use holdfast_e2e::progress::now_ms;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::json;

use super::world::World;
use crate::environment::STEP_TIMEOUT;
use crate::lanes::faults;
use crate::objects::SYSTEM;
use crate::wait::{Seen, until};

const PLUGIN: &str = "holdfast-csi node .*";
const ATTEMPTS: u32 = 10;

/// The operator and the CSI plugin are killed while the file system is frozen.
pub async fn frozen(world: &World<'_>) -> Result<()> {
    let node = &world.start_writer("frozen", "holdfast").await?;
    let volume = world.environment.volume_of("frozen").await?.name_any();
    let plugin = faults::process(node, PLUGIN).await?;
    // The plugin is stopped once it has begun to freeze. Only a frozen file system refuses to be frozen.
    let catch = format!(
        r#"mount=$(findmnt --noheadings --output TARGET --types ext4 --list | grep 'csi.holdfast.dev.*globalmount')
        note=$(find /var/lib/kubelet/plugins/csi.holdfast.dev -name frozen)/{volume}
        timeout 20 sh -c "until [ -e $note ]; do :; done" || exit 0
        sleep 0.005; kill -STOP {plugin}
        if fsfreeze --freeze $mount; then fsfreeze --unfreeze $mount; kill -CONT {plugin}; else echo frozen; fi"#
    );
    for attempt in 1.. {
        let name = format!("frozen-{attempt}");
        let backup = world.apply("VolumeBackup", &name, json!({"claim": "frozen", "consistency": "Freeze"}));
        let (caught, applied) = tokio::join!(on_node(node, &catch), backup);
        if applied.and(caught)?.contains("frozen") {
            break;
        } else if attempt == ATTEMPTS {
            bail!("the file system was never found frozen");
        }
        world.wait_for_reason(&format!("volumebackup/{name}"), "Ready", "Complete").await?;
    }
    for (_, node) in operators(world).await? {
        faults::kill(&node, "holdfast-operator").await?;
    }
    on_node(node, &format!("kill -9 {plugin}")).await?;
    until("the plugin runs again", STEP_TIMEOUT, async || {
        let now = faults::process(node, PLUGIN).await?;
        Ok(if now == plugin { Seen::Not(now) } else { Seen::Done(()) })
    })
    .await?;
    let returned = Instant::now();
    world.environment.written("frozen", 100).await?;
    println!("writes continued {:.1} s after the return of the plugin", returned.elapsed().as_secs_f64());
    world.back_up("thawed", "frozen", "Freeze").await?;
    world.delete(&["volumebackups", "--all"]).await?;
    world.environment.end_writing("frozen").await
}

pub async fn hanging(world: &World<'_>) -> Result<()> {
    const SCHEDULE: &str = "volumebackupschedule/often";
    world.start_writer("busy", "holdfast").await?;
    let spec = json!({"schedule": "* * * * *", "keep": {"last": 1}});
    world.apply("VolumeBackupSchedule", "often", spec).await?;
    world.wait_for_reason(SCHEDULE, "Protected", "BackedUp").await?;
    world.inject_fault("hangs").await?;
    let from = now_ms();
    world.wait_for_reason(SCHEDULE, "Protected", "BackupOld").await?;
    println!("Protected was false after {} s", (now_ms() - from) / 1000);
    let mut metrics = String::new();
    for (pod, _) in operators(world).await? {
        metrics +=
            &kubectl(&["get", "--raw", &format!("/api/v1/namespaces/{SYSTEM}/pods/{pod}:7722/proxy/metrics")]).await?;
    }
    let namespace = world.environment.namespace;
    let overdue = format!("holdfast_backup_overdue{{claim=\"{namespace}/busy\",schedule=\"often\"}} 1");
    ensure!(metrics.contains(&overdue), "the metric of the alert is missing: {metrics}");
    // The operator still creates volumes.
    world.start_writer("meanwhile", "holdfast").await?;
    let span = world.environment.written("busy", 100).await?.span(from, now_ms());
    println!("while the store hung: {} writes, longest stall {} ms", span.writes, span.gap_ms);
    world.inject_fault("none").await?;
    world.wait_for_reason(SCHEDULE, "Protected", "BackedUp").await?;
    world.delete(&[SCHEDULE]).await?;
    world.delete(&["volumebackups", "--all"]).await?;
    for claim in ["busy", "meanwhile"] {
        world.environment.stop_writer(claim).await?;
        world.environment.progress(claim).await?.check()?;
    }
    world.environment.delete_claims(&["busy", "meanwhile"]).await
}

/// The pods of the operator, with their Kubernetes nodes.
async fn operators(world: &World<'_>) -> Result<Vec<(String, String)>> {
    let pods = world
        .environment
        .system::<Pod>()
        .list(&ListParams::default().labels("app.kubernetes.io/component=operator"))
        .await?;
    Ok(pods.iter().filter_map(|pod| Some((pod.name_any(), pod.spec.as_ref()?.node_name.clone()?))).collect())
}
