//! Single backups and their restores. A writer that starts on a restored claim verifies every block.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::world::{self, STORE, apply, back_up, becomes, delete, field, has};
use crate::environment::{Environment, SOON};
use crate::lanes::snapshots;
use crate::objects::{Mode, WORK};
use crate::servers::BUCKET;
use crate::wait::{Seen, until};

pub async fn wrong_stores(environment: &Environment<'_>) -> Result<()> {
    let key = json!({"key": world::new_key(environment).await?});
    let cases = [("other-key", BUCKET, "does not open the backup store"), ("no-bucket", "none", "NoSuchBucket")];
    for (name, bucket, _) in cases {
        apply(&[world::secret(name, &key), world::store(name, bucket, &json!({}))]).await?;
    }
    for (name, _, cause) in cases {
        let store = format!("backupstore/{name}");
        until(&format!("{store} names the cause"), SOON, async || {
            let message = field(&store, ".status.conditions[?(@.type==\"Ready\")].message").await?;
            Ok(if message.contains(cause) { Seen::Done(()) } else { Seen::Not(message) })
        })
        .await?;
        delete(&[&store]).await?;
    }
    Ok(())
}

/// The origin is encrypted, and the restored claim is not.
pub async fn cut(environment: &Environment<'_>) -> Result<()> {
    world::writing(environment, "origin", "secret").await?;
    back_up("first", "origin", "Sync").await?;
    let before = environment.written("origin", 4096).await?.acknowledged();
    back_up("second", "origin", "Freeze").await?;
    let after = environment.written("origin", 100).await?.acknowledged();
    becomes("volumebackup/second", ".status.consistency", "Freeze").await?;
    environment.end_writing("origin").await?;
    delete(&["volumebackup/first"]).await?;
    let listed = world::plugin(&["backup", "list", &format!("{WORK}/origin")]).await?;
    ensure!(listed.matches("complete").count() == 2, "a backup was deleted with its object or its claim: {listed}");

    world::claim(environment, "small", "holdfast", "128Mi", Some("second")).await?;
    world::reports("small", "at least 256Mi").await?;
    delete(&["pvc/small"]).await?;

    // With this limit, the restore takes minutes.
    world::limit(&json!({"downloadBps": "64Ki"})).await?;
    world::claim(environment, "restored", "holdfast", "300Mi", Some("second")).await?;
    let volume = format!("volumes.holdfast.dev/pvc-{}", field("pvc/restored", ".metadata.uid").await?);
    becomes(&volume, ".status.state", "Restoring").await?;
    world::kill_mover().await?;
    world::reports("restored", "Restoring").await?;
    world::limit(&json!({"downloadBps": "65Ki"})).await?;
    becomes(&volume, ".status.state", "Restoring").await?;
    ensure!(field("pvc/restored", ".status.phase").await? == "Pending", "the claim is bound before it is restored");
    world::limit(&json!({})).await?;
    environment.start_writer("restored", Mode::Ext4, None).await?;
    let held = environment.written("restored", 100).await?.verified().context("nothing was verified")?;
    ensure!(
        (before..=after).contains(&held),
        "the last write in the backup is {held}, expected one of {before} to {after}"
    );
    delete(&["volumebackup/second"]).await?;
    environment.end_writing("restored").await
}

pub async fn snapshot_class(environment: &Environment<'_>) -> Result<()> {
    const API: &str = "snapshot.storage.k8s.io/v1";
    let node = world::writing(environment, "shot", "holdfast").await?;
    let before = environment.written("shot", 100).await?.acknowledged();
    apply(&[
        json!({"apiVersion": API, "kind": "VolumeSnapshotClass", "metadata": {"name": STORE}, "driver": "csi.holdfast.dev",
            "deletionPolicy": "Delete", "parameters": {"holdfast.dev/store": STORE}}),
        json!({"apiVersion": API, "kind": "VolumeSnapshot", "metadata": {"name": "shot", "namespace": WORK},
            "spec": {"volumeSnapshotClassName": STORE, "source": {"persistentVolumeClaimName": "shot"}}}),
    ])
    .await?;
    becomes("volumesnapshot/shot", ".status.readyToUse", "true").await?;
    has(&format!("volumebackup/{}", field("volumebackups", ".items[0].metadata.name").await?), "Ready", "Complete")
        .await?;
    environment.end_writing("shot").await?;
    let source = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "shot"});
    let held = snapshots::held(environment, "shot-again", Mode::Ext4, &node, &source).await?;
    ensure!(held >= before, "the last write in the backup is {held}, expected at least {before}");
    delete(&["volumesnapshot/shot"]).await?;
    becomes("volumebackups", ".items[*].metadata.name", "").await?;
    delete(&[&format!("volumesnapshotclass/{STORE}")]).await?;
    environment.end_writing("shot-again").await
}

/// A schedule for two claims at one instant, which is invalid at first.
pub async fn group(environment: &Environment<'_>) -> Result<()> {
    const SCHEDULE: &str = "volumebackupschedule/both";
    const CLAIMS: [&str; 2] = ["left", "right"];
    for claim in CLAIMS {
        world::writing(environment, claim, "holdfast").await?;
    }
    for (schedule, reason) in [("61 * * * *", "InvalidSchedule"), ("@monthly", "BackedUp")] {
        let spec = json!({"store": STORE, "schedule": schedule, "keep": {"last": 1}, "together": true, "consistency": "Freeze"});
        apply(&[world::object("VolumeBackupSchedule", "both", &spec)]).await?;
        has(SCHEDULE, "Protected", reason).await?;
    }
    becomes("volumebackups", ".items[*].status.conditions[?(@.type==\"Ready\")].reason", "Complete Complete").await?;
    // Only one of them has taken the snapshots.
    becomes("volumebackups", ".items[*].status.consistency", "Freeze Freeze").await?;
    delete(&[SCHEDULE]).await?;
    delete(&["volumebackups", "--all"]).await?;
    for claim in CLAIMS {
        environment.stop_writer(claim).await?;
        environment.progress(claim).await?.check()?;
    }
    environment.delete_claims(&CLAIMS).await
}
