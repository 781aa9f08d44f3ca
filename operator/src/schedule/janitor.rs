//! Deletes what backups, mirrors and reverts leave behind: the kept snapshots of volumes that are being deleted, and the volumes of restore
//! tests that have ended.

use std::time::Duration;

use holdfast_backup_mirror::is_passing_snapshot;
use holdfast_crds::Volume;
use holdfast_service_names::hold::UNDO_SNAPSHOT_PREFIX;
use holdfast_wire_api::calls;
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams};

use super::restore_test::{self, Tests};
use crate::apply;
use crate::backup::snapshot;
use crate::context::{Context, cached, wait_until_filled};

/// It reads only caches unless there is something to delete.
const INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(context: &Context, tests: &Tests) -> ! {
    // With an empty cache, no snapshot would be needed.
    if let Some(backups) = context.backups.get() {
        wait_until_filled(backups).await;
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        sweep(context, tests).await;
    }
}

pub async fn sweep(context: &Context, tests: &Tests) {
    let schedules = cached(&context.schedules);
    tests.retain(|uid| schedules.iter().any(|schedule| schedule.metadata.uid.as_deref() == Some(uid)));
    for volume in cached(&context.volumes) {
        if let Err(error) = clean(context, tests, &volume).await {
            tracing::warn!(volume = volume.name_any(), "failed to clean up after backups, retrying: {error:#}");
        }
    }
}

async fn clean(context: &Context, tests: &Tests, volume: &Volume) -> anyhow::Result<()> {
    let is_of_test = volume.labels().contains_key(restore_test::LABEL);
    if volume.metadata.deletion_timestamp.is_none() {
        if is_of_test && !tests.has_volume(&volume.name_any()) {
            let volumes: Api<Volume> = Api::all(context.client.clone());
            apply::ignore_missing(volumes.delete(&volume.name_any(), &DeleteParams::default()).await.map(drop))?;
        }
        return Ok(());
    }
    let running = context.running(&volume.spec.cluster_ref).filter(|running| !running.paused);
    let (Some(running), Some(status)) = (running, &volume.status) else { return Ok(()) };
    let Some(id) = &status.volume_id else { return Ok(()) };
    if let Some(attachment) = status.attachment.as_ref().filter(|_| is_of_test) {
        calls::detach(&running.client, id, attachment.epoch.unsigned_abs()).await?;
    }
    // Only then is it decided that the volume is not kept for a PersistentVolume.
    let mut blocked = status.conditions.iter();
    if blocked.any(|condition| condition.reason == holdfast_reasons::Reason::HasSnapshots.code()) {
        for kept in status.snapshots.iter().filter(|kept| {
            is_passing_snapshot(&kept.name)
                || kept.name.starts_with(UNDO_SNAPSHOT_PREFIX)
                || snapshot::is_for_backup(&kept.name) && !snapshot::is_needed(context, &kept.name)
        }) {
            calls::delete_snapshot(&running.client, id, &kept.id).await?;
        }
    }
    Ok(())
}
