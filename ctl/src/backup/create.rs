//! `holdfast backup create`.
//!
//! The snapshot of a backup is named after the store and the backup. So the volume itself records which backup is
//! unfinished, and against which snapshot the next one is compared. Only the snapshot of the last backup is kept.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::{Context, Result, ensure};
use holdfast_backup_cluster::{Source, unix_ms};
use holdfast_backup_format::{Manifest, Summary};
use holdfast_backup_mover::{BackupStore, Copied, Error, Run};
use holdfast_backup_repository::{BackupId, State};
use holdfast_encryption_cipher::{Cipher, VolumeKey};
use holdfast_types::id::VolumeId;
use holdfast_types::units::format_size;
use holdfast_wire_api::labels::{LINE_LABEL, RESTORE_LABEL, line_of};
use holdfast_wire_api::v1;
use serde_json::json;

use super::set::{SIZE_LABEL, Set};
use crate::args::CreateBackup;
use crate::client::Cluster;
use crate::named::Named;
use crate::output::{print_error, print_result};
use crate::{keys, progress, snapshot, volume};

struct Job<'a> {
    cluster: &'a Cluster,
    store: &'a Arc<BackupStore>,
    volume: v1::Volume,
    key: Option<VolumeKey>,
    line: VolumeId,
    /// Begins the names of the snapshots for this store.
    prefix: String,
    read_limit: Option<NonZeroU64>,
    /// The volume is the only part of its store.
    is_whole_store: bool,
}

pub async fn run(cluster: &Cluster, store: &Arc<BackupStore>, options: &CreateBackup) -> Result<()> {
    let named = Named::find(cluster, &options.volume).await?;
    named.warn_of_single_part();
    ensure!(
        !named.lacks_volume(cluster).await,
        "{} lacks a volume, so its backup could not be restored; to keep the others, back up each by its name",
        named.title
    );
    let mut jobs = Vec::new();
    let mut newest = None;
    // The backup of the first volume stands for all, so it is made last.
    for volume in named.volumes.iter().rev() {
        let mut job = Job::new(cluster, store, volume.clone(), options).await?;
        job.is_whole_store = named.has_parts && named.volumes.len() == 1;
        let parent = job.complete_interrupted_backups().await?;
        newest = newest.max(store.newest(job.line, None).await?).max(job.own_snapshots(volume).into_keys().last());
        jobs.push((job, parent));
    }
    let first = BackupId::after(newest, unix_ms(), u64::from_le_bytes(holdfast_encryption_cipher::seal::random()));
    let set = Set { first, size: jobs.len().try_into()? };
    let snapshots = named.take_snapshots(cluster, &format!("{}{}", jobs[0].0.prefix, set.name())).await?;
    let mut total = Copied::default();
    let mut root_hash = None;
    for ((job, parent), snapshot) in jobs.iter().zip(snapshots.iter().rev()) {
        let backup = job.backup_in(set);
        let (manifest, copied) = job.copy(backup, snapshot, *parent, false).await?;
        if let Err(error) = job.delete_snapshots_before(backup).await {
            print_error(&format!(
                "warning: failed to delete the snapshots of older backups; the next backup tries again: {error:#}"
            ));
        }
        total.read_bytes += copied.read_bytes;
        total.sent_bytes += copied.sent_bytes;
        total.read_all |= copied.read_all;
        root_hash = Some(store.root_hash(&manifest));
    }
    let result = json!({
        "backup": first.to_string(),
        "rootHash": root_hash,
        "readBytes": total.read_bytes,
        "sentBytes": total.sent_bytes,
        "incremental": !total.read_all,
    });
    print_result(
        options.format,
        &format!("created the backup {first} of {}: {}", named.title, describe(&total)),
        &result,
    )
}

fn describe(copied: &Copied) -> String {
    format!("read {}, sent {}", format_size(copied.read_bytes), format_size(copied.sent_bytes))
}

impl<'a> Job<'a> {
    async fn new(
        cluster: &'a Cluster,
        store: &'a Arc<BackupStore>,
        volume: v1::Volume,
        options: &CreateBackup,
    ) -> Result<Job<'a>> {
        volume::ensure_not_deleting(&volume)?;
        let name = &volume.name;
        ensure!(
            !volume.leader_node_id.is_empty(),
            "cannot back up volume {name}, because it has no leader; `holdfast explain volume {name}` says what to do"
        );
        ensure!(
            !volume.labels.contains_key(RESTORE_LABEL),
            "cannot back up volume {name}, which is still being restored"
        );
        volume::ensure_not_held(&volume, "backed up")?;
        let line = line_of(&volume).parse().with_context(|| format!("invalid label {LINE_LABEL} of volume {name}"))?;
        let key = keys::unwrap(&options.keys, &volume).await?;
        let prefix = format!("backup-{:.8}-", store.id().to_string());
        let read_limit = options.max_read_bps.and_then(NonZeroU64::new);
        Ok(Job { cluster, store, volume, key, line, prefix, read_limit, is_whole_store: false })
    }

    /// Returns the last backup of the volume whose snapshot exists.
    async fn complete_interrupted_backups(&self) -> Result<Option<BackupId>> {
        self.cancel_runs_without_snapshot().await?;
        let former = self.own_snapshots(&self.volume);
        let mut parent = None;
        for (backup, snapshot) in &former {
            match self.state(*backup).await? {
                State::Gone => continue,
                State::Committed(_) => {}
                State::Open if self.stands_for_incomplete_set(*backup, snapshot).await? => {
                    self.store.cancel(self.line, *backup).await?;
                    eprintln!("cancelled the interrupted backup {backup}, because that of another volume is missing");
                    continue;
                }
                State::Open => {
                    let hint = || {
                        format!(
                            "failed to complete the interrupted backup {backup}, which `holdfast backup delete` cancels"
                        )
                    };
                    match self.copy(*backup, snapshot, parent, true).await {
                        Ok((_, copied)) => {
                            eprintln!("completed the interrupted backup {backup}: {}", describe(&copied))
                        }
                        Err(error) if matches!(error.downcast_ref(), Some(Error::SnapshotDamaged(_))) => {
                            self.store.cancel(self.line, *backup).await?;
                            eprintln!("cancelled the interrupted backup {backup}, because its snapshot has lost data");
                            continue;
                        }
                        Err(error) => return Err(error).with_context(hint),
                    }
                }
            }
            parent = Some(*backup);
        }
        Ok(parent)
    }

    async fn stands_for_incomplete_set(&self, backup: BackupId, snapshot: &v1::Snapshot) -> Result<bool> {
        let Some(set) = self.set_of(snapshot).filter(|set| set.first == backup) else { return Ok(false) };
        for part in 1..set.size {
            if Set::of_complete(self.store, set.backup_of(part)).await?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn set_of(&self, snapshot: &v1::Snapshot) -> Option<Set> {
        Set::parse(snapshot.name.strip_prefix(&self.prefix)?)
    }

    fn backup_in(&self, set: Set) -> BackupId {
        set.backup_of(self.volume.part().map_or(0, |part| part.number))
    }

    fn own_snapshots(&self, volume: &v1::Volume) -> BTreeMap<BackupId, v1::Snapshot> {
        let own = |snapshot: &v1::Snapshot| Some((self.backup_in(self.set_of(snapshot)?), snapshot.clone()));
        volume.snapshots.iter().filter_map(own).collect()
    }

    /// A backup whose manifest cannot be read counts as gone, so that the next one does not build on it.
    async fn state(&self, backup: BackupId) -> Result<State, Error> {
        self.store
            .state(self.line, backup)
            .await
            .or_else(|error| if error.is_damage() { Ok(State::Gone) } else { Err(error) })
    }

    /// The volume as it is now, if it has a leader: only that knows the snapshots.
    async fn present_volume(&self) -> Result<Option<v1::Volume>> {
        let volume = volume::get(self.cluster, &self.volume.volume_id).await?;
        Ok(Some(volume).filter(|volume| !volume.leader_node_id.is_empty()))
    }

    /// Nobody can complete such a run, and it keeps its packs and those of its parent.
    async fn cancel_runs_without_snapshot(&self) -> Result<()> {
        // A run is noted after its snapshot is taken, so the snapshots are listed after the runs.
        let open = self.store.open_runs_of(self.line, self.volume.volume_id.parse()?).await?;
        let Some(volume) = (if open.is_empty() { None } else { self.present_volume().await? }) else { return Ok(()) };
        let snapshots = self.own_snapshots(&volume);
        for backup in open.into_iter().filter(|backup| !snapshots.contains_key(backup)) {
            if self.state(backup).await? == State::Open {
                self.store.cancel(self.line, backup).await?;
                eprintln!("cancelled the interrupted backup {backup}, because its snapshot was deleted");
            }
        }
        Ok(())
    }

    /// `parent`: the last backup of this volume whose snapshot exists.
    async fn copy(
        &self,
        backup: BackupId,
        snapshot: &v1::Snapshot,
        parent: Option<BackupId>,
        mut is_resumed: bool,
    ) -> Result<(Manifest, Copied)> {
        let Job { store, volume, line, .. } = self;
        let set_label = self
            .set_of(snapshot)
            .filter(|set| set.size > 1 || self.is_whole_store)
            .map(|set| (SIZE_LABEL.into(), set.size.to_string()));
        let summary = Summary {
            volume_id: volume.volume_id.parse()?,
            volume_name: volume.name.clone(),
            snapshot_id: snapshot.snapshot_id.clone(),
            snapshot_unix_ms: snapshot.created_unix_ms,
            size_bytes: snapshot.size_bytes,
            logical_block_bytes: volume.logical_block_bytes,
            replicas: volume.replicas_wanted,
            labels: volume.labels.clone().into_iter().chain(set_label).collect(),
            encrypted: self.key.is_some(),
            claim: None,
        };
        let parent = if parent.is_some() { parent } else { store.newest(*line, Some(backup)).await? };
        store.note_source(*line, summary.volume_id, backup).await?;
        let ids =
            |volume: &v1::Volume| -> Vec<String> { volume.snapshots.iter().map(|of| of.snapshot_id.clone()).collect() };
        let (id, mut bases) = (&snapshot.snapshot_id, ids(volume));
        bases.retain(|other| other != id);
        let mut nodes = self.replica_nodes(&self.volume).await?;
        let made = loop {
            let snapshot = Arc::new(self.source(nodes.clone(), id, bases.clone()));
            let (read_limit, done, summary) = (self.read_limit, Arc::<AtomicU64>::default(), summary.clone());
            let (size_bytes, done_bytes) = (summary.size_bytes, Arc::clone(&done));
            let run = Run { line: *line, backup, parent, is_resumed, summary, snapshot, read_limit, done_bytes };
            let error =
                match progress::show("backing up", &done, size_bytes, holdfast_backup_mover::back_up(store, run)).await
                {
                    Err(error @ Error::Snapshot(_)) => error,
                    result => break result?,
                };
            // Another process may have completed the backup, and then deleted the snapshots.
            if let Ok(manifest) = store.manifest(*line, backup).await {
                break (manifest, Copied::default());
            }
            // Or it has deleted only the snapshot that this one is compared with, or the replicas have moved.
            let Ok(Some(volume)) = self.present_volume().await else { return Err(error.into()) };
            let present = ids(&volume);
            let former_nodes = std::mem::replace(&mut nodes, self.replica_nodes(&volume).await?);
            let has_moved = nodes.iter().any(|node| !former_nodes.contains(node));
            if !present.contains(id) || !has_moved && bases.iter().all(|base| present.contains(base)) {
                return Err(error.into());
            }
            bases.retain(|base| present.contains(base));
            is_resumed = true;
        };
        let locked = store.lock(*line, Some(backup), unix_ms()).await;
        let locked = locked.with_context(|| format!("backup {backup} is complete, but not locked"))?;
        locked.warning().inspect(|warning| print_error(&format!("warning: {warning}")));
        Ok(made)
    }

    /// Their names and addresses, in the order for reading.
    async fn replica_nodes(&self, volume: &v1::Volume) -> Result<Vec<(String, String)>> {
        Ok(self
            .cluster
            .client()
            .nodes_of(volume)
            .await?
            .into_iter()
            .map(|node| (node.name, node.api_address))
            .collect())
    }

    fn source(&self, nodes: Vec<(String, String)>, snapshot_id: &str, bases: Vec<String>) -> Source {
        let cipher = self.key.clone().map(|key| Cipher::new(key, self.volume.logical_block_bytes));
        Source::new(self.cluster.client().clone(), nodes, snapshot_id.to_owned(), bases, cipher)
    }

    async fn delete_snapshots_before(&self, backup: BackupId) -> Result<()> {
        let mut older = self.own_snapshots(&volume::get(self.cluster, &self.volume.volume_id).await?);
        older.split_off(&backup);
        for other in older.keys() {
            // Another process is at work, and needs its snapshot and the base.
            if self.state(*other).await? == State::Open {
                return Ok(());
            }
        }
        for snapshot in older.into_values() {
            snapshot::delete_by_id(self.cluster, &self.volume.volume_id, snapshot.snapshot_id).await?;
        }
        Ok(())
    }
}
