//! Reconciles one VolumeBackup: takes its snapshot, has it copied, and later checks that the backup still exists.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use holdfast_backup_repository::BackupId;
use holdfast_crds::names::{LABEL_SCHEDULE, condition};
use holdfast_crds::{ClaimSettings, VolumeBackup, VolumeBackupStatus, quantity};
use holdfast_types::reason::{Place, Reason};
use holdfast_wire_api::labels::line_of;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::run_job_request::Work;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};

use super::snapshot::{self, Locks};
use super::source::{Snapshot, Sources, not_ready};
use crate::backup_store::{access, mover};
use crate::calls;
use crate::cluster::build::fingerprint;
use crate::conditions::{Conditions, Obstacle};
use crate::context::{Context, Mover, cached};
use crate::keys::Wrapping;
use crate::kind::Kind as _;
use crate::metrics::Metrics;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};

/// A reconcile waits up to two seconds for its job.
const CONCURRENT_RECONCILES_MAX: u16 = 32;
/// A complete backup may be deleted by a command, or be found damaged.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const REQUEUE_AFTER_FAILED_CHECK: Duration = Duration::from_secs(300);
const REQUEUE_WHILE_STALLED: Duration = Duration::from_secs(30);
const REQUEUE_WHILE_COPYING: Duration = Duration::from_secs(1);

struct BackupReconciler {
    locks: Locks,
}

struct Making<'a> {
    backup: &'a VolumeBackup,
    sources: Sources<'a>,
    mover: &'a Mover,
    status: &'a mut VolumeBackupStatus,
}

impl Reconciler for BackupReconciler {
    type Object = VolumeBackup;
    type Error = kube::Error;

    /// The cache may lack the identifier that the last reconcile has written.
    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    fn error_counter(metrics: &Metrics) -> &AtomicU64 {
        &metrics.backup_errors
    }

    async fn apply(&self, context: &Arc<Context>, backup: &VolumeBackup) -> Result<Outcome<VolumeBackup>, kube::Error> {
        let mut status = backup.last_status();
        let was_complete = status.completion_time.is_some();
        status.claim = status.claim.or(backup.spec.claim.clone());
        let mut conditions = Conditions::default();
        let mut delay = CHECK_INTERVAL;
        match advance(context, backup, &self.locks, &mut status).await {
            Ok(()) => conditions.ready(Reason::Complete, "the backup is in the store"),
            // A store that does not answer says nothing about a complete backup.
            Err(obstacle) if was_complete && !is_verdict(obstacle.reason) => {
                return Ok(Outcome::KeepStatus(Action::requeue(REQUEUE_AFTER_FAILED_CHECK)));
            }
            Err(obstacle) => {
                delay = if obstacle.reason == Reason::Copying { REQUEUE_WHILE_COPYING } else { RETRY_INTERVAL };
                conditions.hindered(Place::Backup, obstacle);
            }
        }
        if conditions.holds(condition::STALLED) {
            delay = REQUEUE_WHILE_STALLED;
        }
        Ok(Outcome::WriteStatus(backup.complete_status(status, &conditions, Timestamp::now()), Action::requeue(delay)))
    }
}

/// Reconciles a VolumeBackup when it changes.
pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<VolumeBackup>::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    context.backups.get_or_init(|| controller.store());
    reconciler::run(BackupReconciler { locks: Locks::default() }, controller, Arc::clone(context), shutdown)
}

fn is_verdict(reason: Reason) -> bool {
    matches!(reason, Reason::BackupGone | Reason::BackupDamaged | Reason::StoreForbidden)
}

/// Takes the next step. Succeeds if the backup is complete.
async fn advance(
    context: &Context,
    backup: &VolumeBackup,
    locks: &Locks,
    status: &mut VolumeBackupStatus,
) -> Result<(), Obstacle> {
    let namespace = backup.namespace().unwrap_or_default();
    let is_to_make = backup.spec.existing.is_none() && status.completion_time.is_none();
    access::check_allowed(context, &backup.spec.store, &namespace, is_to_make)?;
    let mover = mover::of(context, &backup.spec.store)?;
    let client = context.running(&mover.cluster).ok_or_else(|| not_ready("the StorageCluster is not ready"))?.client;
    let sources = Sources { context, namespace: &namespace, cluster: &mover.cluster, client };
    let is_begun = status.backup_id.is_some();
    let mut making = Making { backup, sources, mover: &mover, status };
    match (is_to_make, is_begun) {
        (true, false) => making.begin(locks).await,
        (true, true) => making.copy().await,
        (false, _) => making.find().await,
    }
}

impl Making<'_> {
    /// Takes the snapshot and chooses the identifier. Copying begins once both are in the status.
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
        self.status.snapshot_time = time(snapshot.created_unix_ms);
        self.status.size = Some(quantity::exact(snapshot.size_bytes));
        self.status.snapshot_id = Some(snapshot.snapshot_id);
        Err(Obstacle::new(Reason::Copying, "the snapshot is taken"))
    }

    async fn copy(&mut self) -> Result<(), Obstacle> {
        let id = self.status.backup_id.clone().unwrap_or_default();
        let snapshot = self.status.snapshot_id.clone().unwrap_or_default();
        if let Some(earlier) = self.earlier(&id, &snapshot) {
            return Err(Obstacle::new(Reason::Copying, format!("it waits for the earlier backup {earlier}")));
        }
        let state = match self.mover.run(&format!("backup/{id}"), self.work(&id, &snapshot)).await {
            // The backup may have been committed just before its snapshot was deleted.
            Err(gone) if gone.reason == Reason::BackupGone => {
                return self
                    .find()
                    .await
                    .map_err(|other| if other.reason == Reason::BackupGone { gone } else { other });
            }
            state => state?,
        };
        if let Some(failure) = mover::failure(&state) {
            return Err(failure);
        }
        let done = Some(quantity::readable(state.done_bytes));
        if done != self.status.done {
            self.status.progress_time = time(Timestamp::now().as_millisecond().unsigned_abs() / 60_000 * 60_000);
        }
        self.status.done = done;
        if !state.done {
            return Err(Obstacle::new(Reason::Copying, "the snapshot is being copied"));
        }
        (self.status.claim_settings, self.status.progress_time) = (None, None);
        self.status.sent = Some(quantity::readable(state.sent_bytes));
        self.status.root_hash = Some(state.root_hash);
        self.status.completion_time = Some(Time(Timestamp::now()));
        if let Ok(volume) = self.sources.volume(volume_of(&snapshot)).await
            && let Err(error) = snapshot::delete_former(&self.sources, &volume, &self.mover.store_id, &snapshot).await
        {
            tracing::warn!(%error, volume = volume.name, "failed to delete the snapshots of former backups; the next backup will");
        }
        Ok(())
    }

    /// A backup of the same volume that this one can build on when it is complete.
    fn earlier(&self, id: &str, snapshot: &str) -> Option<String> {
        let is_earlier = |other: &Arc<VolumeBackup>| {
            let of = other.status.as_ref().and_then(|status| status.snapshot_id.as_deref());
            let is_same = other.spec.store == self.backup.spec.store && of.map(volume_of) == Some(volume_of(snapshot));
            is_same && other.is_under_way() && other.backup_id().is_some_and(|other| other < id)
        };
        cached(&self.sources.context.backups).into_iter().filter(is_earlier).map(|other| other.name_any()).min()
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
            volume_key: Wrapping { context: self.sources.context, cluster: self.sources.cluster }
                .field_of(&volume)
                .await?,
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
        let cluster = self.sources.context.cluster(self.sources.cluster);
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

    /// Reads a backup that is complete from the store.
    async fn find(&mut self) -> Result<(), Obstacle> {
        let existing = self.backup.spec.existing.as_deref().unwrap_or_default().to_ascii_lowercase();
        let (line, id) = existing.split_once('/').unwrap_or(("", &existing));
        let line = self.status.line.as_deref().unwrap_or(line);
        let id = self.status.backup_id.as_deref().unwrap_or(id);
        let stored_backup = self.mover.get(line, id).await?;
        let name = &self.backup.spec.store;
        let namespace = self.sources.namespace;
        let store = self
            .sources
            .context
            .store(name)
            .ok_or_else(|| Obstacle::new(Reason::StoreNotReady, "its store was deleted"))?;
        let claim = stored_backup.claim.unwrap_or_default();
        if claim.namespace != namespace
            && self.sources.cluster.namespace != namespace
            && !store.spec.restore_across_namespaces
        {
            let message = format!(
                "the backup is not of this namespace, and the BackupStore {name} lacks spec.restoreAcrossNamespaces"
            );
            return Err(Obstacle::new(Reason::StoreForbidden, message));
        }
        if store.status.as_ref().is_some_and(|status| status.damaged_backups.contains(&stored_backup.backup_id)) {
            return Err(Obstacle::new(
                Reason::BackupDamaged,
                "the store has lost data of this backup; restore another one",
            ));
        }
        let named = |text: String| Some(text).filter(|text| !text.is_empty());
        self.status.backup_id = Some(stored_backup.backup_id);
        self.status.line = Some(stored_backup.line);
        self.status.encrypted = stored_backup.encrypted;
        self.status.claim = named(claim.name);
        self.status.volume_mode = named(claim.volume_mode);
        self.status.snapshot_time = time(stored_backup.snapshot_unix_ms);
        self.status.size = Some(quantity::exact(stored_backup.size_bytes));
        self.status.completion_time.get_or_insert(Time(Timestamp::now()));
        Ok(())
    }
}

fn volume_of(snapshot_id: &str) -> &str {
    snapshot_id.split('@').next().unwrap_or_default()
}

/// In whole seconds, as the API server stores it.
fn time(unix_ms: u64) -> Option<Time> {
    Timestamp::from_second((unix_ms / 1000).cast_signed()).ok().map(Time)
}
