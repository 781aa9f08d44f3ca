//! Single backups and their restores. A writer that starts on a restored claim verifies every block.

use anyhow::{Context, Result, ensure};
use holdfast_e2e::command::kubectl;
use serde_json::json;

use super::objects::{apply, new_key, secret, store};
use super::world::{World, run_plugin};
use crate::environment::STEP_TIMEOUT;
use crate::lanes::snapshots;
use crate::objects::Mode;
use crate::wait::{Seen, until};

pub async fn wrong_stores(world: &World<'_>) -> Result<()> {
    let key = json!({"key": new_key(&world.environment).await?});
    let cases = [("other-key", world.store, "does not open the backup store"), ("no-bucket", "none", "NoSuchBucket")];
    for (name, bucket, _) in cases {
        apply(&[secret(name, &key), store(name, bucket, &world.credentials_secret(), &json!({}))]).await?;
    }
    for (name, _, cause) in cases {
        let store = format!("backupstore/{name}");
        until(&format!("{store} names the cause"), STEP_TIMEOUT, async || {
            let message = world.field(&store, ".status.conditions[?(@.type==\"Ready\")].message").await?;
            Ok(if message.contains(cause) { Seen::Done(()) } else { Seen::Not(message) })
        })
        .await?;
        world.delete(&[&store]).await?;
    }
    Ok(())
}

/// The origin is encrypted, and the restored claim is not.
pub async fn cut(world: &World<'_>) -> Result<()> {
    world.start_writer("origin", "secret").await?;
    world.back_up("first", "origin", "Sync").await?;
    let before = world.environment.written("origin", 4096).await?.acknowledged();
    world.back_up("second", "origin", "Freeze").await?;
    let after = world.environment.written("origin", 100).await?.acknowledged();
    world.wait_for_field("volumebackup/second", ".status.consistency", "Freeze").await?;
    world.environment.end_writing("origin").await?;
    world.delete(&["volumebackup/first"]).await?;
    let claim = format!("{}/origin", world.environment.namespace);
    let listed = run_plugin(&["backup", "list", "--store", world.store, &claim]).await?;
    ensure!(listed.matches("complete").count() == 2, "a backup was deleted with its object or its claim: {listed}");

    world.create_claim("small", "holdfast", "128Mi", Some("second")).await?;
    world.wait_for_event("small", "at least 256Mi").await?;
    world.delete(&["pvc/small"]).await?;

    // With this limit, the restore takes minutes.
    world.set_store_limits(&json!({"downloadBps": "64Ki"})).await?;
    world.create_claim("restored", "holdfast", "300Mi", Some("second")).await?;
    world.wait_for_event("restored", "the StorageClass does not encrypt").await?;
    kubectl(&["--namespace", world.environment.namespace, "annotate", "pvc/restored", "holdfast.dev/decrypt=true"])
        .await?;
    let volume = format!("volumes.holdfast.dev/pvc-{}", world.field("pvc/restored", ".metadata.uid").await?);
    world.wait_for_field(&volume, ".status.state", "Restoring").await?;
    world.kill_mover().await?;
    world.wait_for_event("restored", "Restoring").await?;
    world.set_store_limits(&json!({"downloadBps": "65Ki"})).await?;
    world.wait_for_field(&volume, ".status.state", "Restoring").await?;
    ensure!(
        world.field("pvc/restored", ".status.phase").await? == "Pending",
        "the claim is bound before it is restored"
    );
    world.set_store_limits(&json!({})).await?;
    world.environment.start_writer("restored", Mode::Ext4, None).await?;
    let held = world.environment.written("restored", 100).await?.verified().context("nothing was verified")?;
    ensure!(
        (before..=after).contains(&held),
        "the last write in the backup is {held}, expected one of {before} to {after}"
    );
    world.delete(&["volumebackup/second"]).await?;
    world.environment.end_writing("restored").await
}

pub async fn snapshot_class(world: &World<'_>) -> Result<()> {
    const API: &str = "snapshot.storage.k8s.io/v1";
    let node = world.start_writer("shot", "holdfast").await?;
    let before = world.environment.written("shot", 100).await?.acknowledged();
    apply(&[
        json!({"apiVersion": API, "kind": "VolumeSnapshotClass", "metadata": {"name": world.store}, "driver": "csi.holdfast.dev",
            "deletionPolicy": "Delete", "parameters": {"holdfast.dev/store": world.store}}),
        json!({"apiVersion": API, "kind": "VolumeSnapshot", "metadata": {"name": "shot", "namespace": world.environment.namespace},
            "spec": {"volumeSnapshotClassName": world.store, "source": {"persistentVolumeClaimName": "shot"}}}),
    ])
    .await?;
    world.wait_for_field("volumesnapshot/shot", ".status.readyToUse", "true").await?;
    world
        .wait_for_reason(
            &format!("volumebackup/{}", world.field("volumebackups", ".items[0].metadata.name").await?),
            "Ready",
            "Complete",
        )
        .await?;
    world.environment.end_writing("shot").await?;
    let source = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "shot"});
    let held = snapshots::held(&world.environment, "shot-again", Mode::Ext4, &node, &source).await?;
    ensure!(held >= before, "the last write in the backup is {held}, expected at least {before}");
    world.delete(&["volumesnapshot/shot"]).await?;
    world.wait_for_field("volumebackups", ".items[*].metadata.name", "").await?;
    world.delete(&[&format!("volumesnapshotclass/{}", world.store)]).await?;
    world.environment.end_writing("shot-again").await
}

/// A schedule for two claims at one instant, which is invalid at first.
pub async fn group(world: &World<'_>) -> Result<()> {
    const SCHEDULE: &str = "volumebackupschedule/both";
    const CLAIMS: [&str; 2] = ["left", "right"];
    let [left, right] = CLAIMS.map(|claim| world.start_writer(claim, "holdfast"));
    tokio::try_join!(left, right)?;
    for (schedule, reason) in [("61 * * * *", "InvalidSchedule"), ("@monthly", "BackedUp")] {
        let spec = json!({"schedule": schedule, "keep": {"last": 1}, "together": true, "consistency": "Freeze"});
        world.apply("VolumeBackupSchedule", "both", spec).await?;
        world.wait_for_reason(SCHEDULE, "Protected", reason).await?;
    }
    world
        .wait_for_field(
            "volumebackups",
            ".items[*].status.conditions[?(@.type==\"Ready\")].reason",
            "Complete Complete",
        )
        .await?;
    // Only one of them has taken the snapshots.
    world.wait_for_field("volumebackups", ".items[*].status.consistency", "Freeze Freeze").await?;
    world.delete(&[SCHEDULE]).await?;
    world.delete(&["volumebackups", "--all"]).await?;
    for claim in CLAIMS {
        world.environment.stop_writer(claim).await?;
        world.environment.progress(claim).await?.check()?;
    }
    world.environment.delete_claims(&CLAIMS).await
}
