//! Snapshots of a VolumeSnapshotClass with `holdfast.dev/store`: each is a backup, which a VolumeBackup makes.

use std::time::Duration;

use holdfast_crds::names::condition;
use holdfast_crds::{BackupSource, Volume, VolumeBackup, VolumeBackupSpec, quantity};
use holdfast_reasons::Reason;
use holdfast_wire_api::v1;
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Api, ResourceExt as _};
use tokio::time::{Instant, sleep};

use super::error::ControllerError;
use super::objects::{is_conflict, is_not_found, within};
use super::{Inner, handle};
use crate::names;

/// Label of the VolumeBackups that this driver has created.
const LABEL: &str = "holdfast.dev/snapshot";
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Inner {
    /// Returns once the snapshot is taken. It is ready when the backup is complete.
    pub(super) async fn back_up(
        &self,
        name: &str,
        volume: &Volume,
        store: &str,
    ) -> Result<v1::Snapshot, ControllerError> {
        let failed = |why: &str| ControllerError::Backup { name: name.to_owned(), why: why.to_owned() };
        let claim = self.objects.claim_of(&volume.name_any()).await?;
        let (namespace, claim) = claim.ok_or_else(|| failed("the volume is bound to no claim"))?;
        let spec = VolumeBackupSpec { store: store.trim().into(), claim: Some(claim), ..VolumeBackupSpec::default() };
        let backup = self.ensure_backup(&namespace, &names::object_name(name), spec).await?;
        match backup.holding(condition::STALLED) {
            Some(stalled) => self.delete_backup_object(&backup).await.and(Err(failed(&stalled.message))),
            None => Ok(snapshot(&backup, volume.name_any())),
        }
    }

    /// `None`: the store does not have the backup.
    pub(super) async fn backup(&self, source: &BackupSource) -> Result<Option<v1::Snapshot>, ControllerError> {
        let backup = match self.objects_of(source).await?.pop() {
            Some(backup) => backup,
            None => {
                let (store, existing) = (source.store.clone(), Some(format!("{}/{}", source.line, source.id)));
                let name = format!("snapshot-{}-{}", source.store, source.id);
                self.ensure_backup(
                    &self.ours.namespace,
                    &name,
                    VolumeBackupSpec { store, existing, ..Default::default() },
                )
                .await?
            }
        };
        match backup.holding(condition::STALLED) {
            None => Ok(Some(snapshot(
                &backup,
                backup.status.as_ref().and_then(|status| status.line.clone()).unwrap_or_default(),
            ))),
            Some(stalled) if stalled.reason == Reason::BackupGone.code() => {
                self.delete_backup_object(&backup).await.map(|()| None)
            }
            Some(stalled) => Err(ControllerError::Backup { name: backup.name_any(), why: stalled.message.clone() }),
        }
    }

    /// Deletes only objects. The backup stays in its store.
    pub(super) async fn forget_backup(&self, source: &BackupSource) -> Result<(), ControllerError> {
        for backup in self.objects_of(source).await? {
            self.delete_backup_object(&backup).await?;
        }
        Ok(())
    }

    async fn objects_of(&self, source: &BackupSource) -> Result<Vec<VolumeBackup>, ControllerError> {
        let all: Api<VolumeBackup> = Api::all(self.objects.client.clone());
        let mut ours = within(all.list(&ListParams::default().labels(LABEL))).await?.items;
        ours.retain(|backup| handle::source(backup).as_ref() == Some(source));
        Ok(ours)
    }

    /// Creates the object unless it exists, and waits until it has an identifier or is stalled.
    async fn ensure_backup(
        &self,
        namespace: &str,
        name: &str,
        spec: VolumeBackupSpec,
    ) -> Result<VolumeBackup, ControllerError> {
        let backups: Api<VolumeBackup> = Api::namespaced(self.objects.client.clone(), namespace);
        let mut new = VolumeBackup::new(name, spec);
        new.labels_mut().insert(LABEL.into(), "true".into());
        match within(backups.create(&PostParams::default(), &new)).await {
            Err(ControllerError::Kubernetes(error)) if is_conflict(&error) => {}
            created => drop(created?),
        }
        let until = Instant::now() + self.objects.patience;
        loop {
            let backup = within(backups.get(name)).await?;
            if backup.spec != new.spec {
                return Err(ControllerError::Backup {
                    name: name.into(),
                    why: "another VolumeBackup has this name".into(),
                });
            }
            if backup.backup_id().is_some() || backup.holding(condition::STALLED).is_some() {
                return Ok(backup);
            }
            if Instant::now() >= until {
                let (name, within, why) = (name.to_owned(), self.objects.patience, backup.message().to_owned());
                return Err(ControllerError::Pending { name, within, why });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn delete_backup_object(&self, backup: &VolumeBackup) -> Result<(), ControllerError> {
        let backups: Api<VolumeBackup> =
            Api::namespaced(self.objects.client.clone(), &backup.namespace().unwrap_or_default());
        match within(backups.delete(&backup.name_any(), &DeleteParams::default())).await {
            Err(ControllerError::Kubernetes(error)) if is_not_found(&error) => Ok(()),
            deleted => deleted.map(drop),
        }
    }
}

pub(super) fn size_bytes(backup: &VolumeBackup) -> u64 {
    backup.status.as_ref().and_then(|status| quantity::bytes(status.size.as_ref()?).ok()).unwrap_or_default()
}

fn snapshot(backup: &VolumeBackup, volume_name: String) -> v1::Snapshot {
    let time = backup.status.as_ref().and_then(|status| status.snapshot_time.as_ref());
    v1::Snapshot {
        snapshot_id: handle::source(backup).as_ref().map(handle::of).unwrap_or_default(),
        volume_name,
        size_bytes: size_bytes(backup),
        created_unix_ms: time.map_or(0, |time| time.0.as_millisecond().unsigned_abs()),
        ready: backup.holding(condition::READY).is_some(),
        ..v1::Snapshot::default()
    }
}
