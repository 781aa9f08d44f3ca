//! Carries out the step of a VolumeBackup. I/O.

use holdfast_backup_repository::BackupId;
use holdfast_crds::names::{BACKUP_ID, LABEL_SCHEDULE};
use holdfast_crds::{ClaimSettings, VolumeBackup, VolumeBackupStatus, quantity};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::labels::line_of;
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_api::{calls, v1};
use kube::ResourceExt as _;

use super::plan::{self, Step, volume_of};
use super::snapshot::{self, Locks};
use super::source::{Snapshot, Sources, not_ready};
use super::{parts, status};
use crate::backup_store::mover;
use crate::cluster::build::fingerprint;
use crate::context::Mover;
use crate::keys::Wrapping;
use crate::recorded;

pub struct Making<'a> {
    pub backup: &'a VolumeBackup,
    pub sources: Sources<'a>,
    pub mover: Mover,
    pub status: &'a mut VolumeBackupStatus,
}

impl Making<'_> {
    /// Succeeds if the backup is complete.
    pub async fn act(&mut self, step: Step, locks: &Locks) -> Result<(), Obstacle> {
        match step {
            Step::Begin => self.begin(locks).await,
            Step::Record(fact) => {
                recorded::set(&self.sources.context.client, self.backup, BACKUP_ID, &fact).await.map_err(not_ready)?;
                Err(Obstacle::new(Reason::Copying, "the snapshot is taken"))
            }
            Step::WaitFor(earlier) => {
                Err(Obstacle::new(Reason::Copying, format!("it waits for the earlier backup {earlier}")))
            }
            Step::Copy { id, snapshot_id } => self.copy(&id, &snapshot_id).await,
            Step::Find { line, id } => self.find(&line, &id).await,
        }
    }

    /// Takes the snapshot and chooses the identifier. Copying begins once both are recorded.
    async fn begin(&mut self, locks: &Locks) -> Result<(), Obstacle> {
        let spec = &self.backup.spec;
        let sources = &self.sources;
        let mut volume_mode = None;
        let (volume, snapshot, claim) = if let Some(name) = &spec.volume_snapshot {
            let Snapshot { id, claim, volume_mode: mode } = sources.snapshot_of(name).await?;
            volume_mode = Some(mode);
            let volume = sources.volume(volume_of(&id)).await?;
            let snapshot = volume.snapshots.iter().find(|snapshot| snapshot.snapshot_id == id).cloned();
            (volume, snapshot.ok_or_else(|| Obstacle::new(Reason::InvalidSource, "the snapshot was deleted"))?, claim)
        } else {
            let volume = sources.volume_of(spec.claim.as_deref().unwrap_or_default()).await?;
            let (snapshot, achieved) =
                snapshot::take(sources, locks, (self.backup, &self.mover.store_id), &volume).await?;
            parts::check_group(&sources.client, self.backup, &volume).await?;
            self.status.consistency = achieved.or(self.status.consistency);
            (volume, snapshot, spec.claim.clone())
        };
        let line = line_of(&volume).to_owned();
        let newest = self.mover.list(&line).await?.iter().filter_map(|other| other.backup_id.parse().ok()).max();
        // The random part comes from the snapshot, so that no other snapshot is ever copied under this identifier.
        let random = fingerprint(&format!("{} {:?}", snapshot.snapshot_id, self.backup.uid()));
        let id = BackupId::after(newest, snapshot.created_unix_ms, random);
        self.status.claim = claim;
        let (settings, mode) = self.present_claim().await?;
        self.status.volume_mode = volume_mode.or(mode).or(Some("Block".into()));
        self.status.claim_settings = Some(settings);
        self.status.encrypted = !volume.wrapped_key.is_empty();
        self.status.backup_id = Some(id.to_string());
        self.status.line = Some(line);
        self.status.snapshot_time = status::time(snapshot.created_unix_ms);
        self.status.size = Some(quantity::exact(snapshot.size_bytes));
        self.status.snapshot_id = Some(snapshot.snapshot_id);
        Err(Obstacle::new(Reason::Copying, "the snapshot is taken"))
    }

    async fn copy(&mut self, id: &str, snapshot: &str) -> Result<(), Obstacle> {
        let state = match self.mover.run(&format!("backup/{id}"), self.work(id, snapshot)).await {
            // The backup may have been committed just before its snapshot was deleted.
            Err(gone) if gone.reason == Reason::BackupGone => {
                let found = self.find(&self.status.line.clone().unwrap_or_default(), id).await;
                return found.map_err(|other| if other.reason == Reason::BackupGone { gone } else { other });
            }
            state => state?,
        };
        if let Some(failure) = mover::failure(&state) {
            return Err(failure);
        }
        status::copied(self.status, state, self.sources.context.now());
        if self.status.completion_time.is_none() {
            return Err(Obstacle::new(Reason::Copying, "the snapshot is being copied"));
        }
        if let Ok(volume) = self.sources.volume(volume_of(snapshot)).await
            && let Err(error) = snapshot::delete_former(&self.sources, &volume, &self.mover.store_id, snapshot).await
        {
            tracing::warn!(%error, volume = volume.name, "failed to delete the snapshots of former backups; the next backup will");
        }
        Ok(())
    }

    async fn work(&self, id: &str, snapshot_id: &str) -> Result<Work, Obstacle> {
        let gone = || Obstacle::new(Reason::BackupGone, "its snapshot was deleted before the backup was complete");
        let volume = self.sources.volume(volume_of(snapshot_id)).await;
        let volume =
            volume.map_err(|obstacle| if obstacle.reason == Reason::InvalidSource { gone() } else { obstacle })?;
        let position =
            volume.snapshots.iter().position(|snapshot| snapshot.snapshot_id == snapshot_id).ok_or_else(gone)?;
        let snapshot = &volume.snapshots[position];
        let backup = v1::Backup {
            line: self.status.line.clone().unwrap_or_default(),
            backup_id: id.to_owned(),
            volume_id: volume.volume_id.clone(),
            volume_name: volume.name.clone(),
            snapshot_id: snapshot_id.to_owned(),
            snapshot_unix_ms: snapshot.created_unix_ms,
            size_bytes: snapshot.size_bytes,
            logical_block_bytes: volume.logical_block_bytes,
            replicas: volume.replicas_wanted,
            labels: volume.labels.clone(),
            encrypted: !volume.wrapped_key.is_empty(),
            claim: Some(self.claim().await?),
        };
        Ok(Work::Backup(v1::BackupJob {
            backup: Some(backup),
            replicas: calls::replicas(&self.sources.client, &volume).await.map_err(not_ready)?,
            base_snapshot_ids: volume.snapshots[..position].iter().map(|older| older.snapshot_id.clone()).collect(),
            volume_key: Wrapping { context: self.sources.context, cluster: &self.sources.cluster }
                .field_of(&volume)
                .await?,
            mirror: None,
        }))
    }

    /// The settings of the claim, and its volume mode if it exists.
    async fn present_claim(&self) -> Result<(ClaimSettings, Option<String>), Obstacle> {
        let claim = match &self.status.claim {
            Some(name) => self.sources.claim(name).await?,
            None => None,
        };
        let mode = claim.as_ref().map(|claim| claim.spec.as_ref().and_then(|spec| spec.volume_mode.clone()));
        let claim = claim.unwrap_or_default();
        let spec = claim.spec.unwrap_or_default();
        let settings = ClaimSettings {
            storage_class: spec.storage_class_name.unwrap_or_default(),
            access_modes: spec.access_modes.unwrap_or_else(|| vec!["ReadWriteOnce".into()]),
            labels: claim.metadata.labels.unwrap_or_default(),
        };
        Ok((settings, mode.map(|mode| mode.unwrap_or_else(|| "Filesystem".into()))))
    }

    async fn claim(&self) -> Result<v1::BackupClaim, Obstacle> {
        let ClaimSettings { storage_class, access_modes, labels } = match self.status.claim_settings.clone() {
            Some(settings) => settings,
            // A released version has begun the backup.
            None => self.present_claim().await?.0,
        };
        let cluster = self.sources.context.cluster(&self.sources.cluster);
        let group = self.backup.spec.group.as_ref();
        let schedule = self.backup.labels().get(LABEL_SCHEDULE);
        Ok(v1::BackupClaim {
            cluster_id: cluster.and_then(|cluster| cluster.status.as_ref()?.cluster_id.clone()).unwrap_or_default(),
            namespace: self.sources.namespace.to_owned(),
            name: self.status.claim.clone().or(self.backup.spec.volume_snapshot.clone()).unwrap_or_default(),
            storage_class,
            access_modes,
            volume_mode: self.status.volume_mode.clone().unwrap_or_else(|| "Block".into()),
            labels: labels.into_iter().collect(),
            schedule: schedule.cloned().unwrap_or_default(),
            group: group.map(|group| group.name.clone()).unwrap_or_default(),
            group_size: group.map_or(0, |group| group.claims.len() as u32),
        })
    }

    async fn find(&mut self, line: &str, id: &str) -> Result<(), Obstacle> {
        let found = self.mover.get(line, id).await?;
        let Sources { context, namespace, cluster, .. } = &self.sources;
        let store = context.store(&self.backup.spec.store);
        let store = store.ok_or_else(|| Obstacle::new(Reason::StoreNotReady, "its store was deleted"))?;
        plan::check_found(&found, &store, namespace, &cluster.namespace)?;
        status::found(self.status, found, context.now());
        Ok(())
    }
}
