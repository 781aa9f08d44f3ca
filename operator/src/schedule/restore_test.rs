//! Restore tests: a backup is restored to a volume with one replica, read back, and its file system is checked.
//!
//! Each schedule runs one test at a time, as a task. After a restart of the operator it begins again. The janitor deletes
//! the volume once no test has it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_crds::names::{VOLUME_FINALIZER, condition};
use holdfast_crds::{
    BackupSource, ClaimProtection, KeyProvider, Placement, RestoreTest, RestoreTestResult, Volume, VolumeBackup,
    VolumeBackupSchedule, VolumeSource, VolumeSpec, quantity,
};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_api::{calls, v1};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::backup_store::mover;
use crate::cluster::build::fingerprint;
use crate::context::{Context, Mover};
use crate::keys::Wrapping;
use crate::reconciler::RETRY_INTERVAL;
use crate::{apply, hosts};

/// Label of the Volume of a test.
pub const LABEL: &str = "holdfast.dev/restore-test";
/// A test fails if something prevents it for this long.
const HINDERED_MAX: Duration = Duration::from_secs(1800);
/// Enough for 50 TiB at 100 MiB/s.
const DURATION_MAX: Duration = Duration::from_hours(7 * 24);
/// Longer than a plugin checks a file system.
const CHECK_WITHIN: Duration = Duration::from_secs(2400);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type Outcome = (RestoreTestResult, String);

/// The tests that run or have just ended, by the UID of their schedule.
#[derive(Default)]
pub struct Tests(Mutex<BTreeMap<String, Running>>);

struct Running {
    backup: VolumeBackup,
    volume: String,
    begun: Timestamp,
    task: JoinHandle<Outcome>,
}

struct Test {
    context: Arc<Context>,
    source: BackupSource,
    volume: String,
}

impl Tests {
    pub fn is_running(&self, schedule: &VolumeBackupSchedule) -> bool {
        self.0.lock().contains_key(&schedule.uid().unwrap_or_default())
    }

    pub fn uses(&self, backup_id: &str) -> bool {
        self.0.lock().values().any(|test| test.backup.backup_id() == Some(backup_id))
    }

    pub fn has_volume(&self, name: &str) -> bool {
        self.0.lock().values().any(|test| test.volume == name)
    }

    /// Does nothing while the schedule has a test.
    pub fn begin(&self, context: &Arc<Context>, schedule: &VolumeBackupSchedule, backup: &VolumeBackup) {
        let uid = schedule.uid().unwrap_or_default();
        let status = backup.status.clone().unwrap_or_default();
        self.0.lock().entry(uid.clone()).or_insert_with(|| {
            let begun = context.now();
            let volume = format!("restore-test-{:016x}", fingerprint(&format!("{uid} {begun}")));
            let line = status.line.unwrap_or_default();
            let id = status.backup_id.unwrap_or_default();
            let source = BackupSource { store: backup.spec.store.clone(), line, id, read_back: true };
            let task = tokio::spawn(Test { context: Arc::clone(context), source, volume: volume.clone() }.run());
            Running { backup: backup.clone(), volume, begun, task }
        });
    }

    /// Records the result of a test that has ended.
    pub fn collect(&self, schedule: &VolumeBackupSchedule, claims: &mut [ClaimProtection]) {
        let uid = schedule.uid().unwrap_or_default();
        let ended = self.0.lock().extract_if(.., |of, test| *of == uid && test.task.is_finished()).next();
        let Some((_, Running { backup, begun, task, .. })) = ended else { return };
        let Some(Ok((result, message))) = task.now_or_never() else { return };
        tracing::info!(backup = backup.name_any(), ?result, "restore test ended: {message}");
        let time = Time(Timestamp::from_second(begun.as_second()).unwrap_or(begun));
        if let Some(claim) = claims.iter_mut().find(|claim| Some(&claim.name) == backup.spec.claim.as_ref()) {
            claim.restore_test = Some(RestoreTest { backup: backup.name_any(), time, result, message });
        }
    }

    /// Stops the tests of schedules that were deleted.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.0.lock().extract_if(.., |uid, _| !exists(uid)).for_each(|(_, test)| test.task.abort());
    }
}

impl Test {
    async fn run(self) -> Outcome {
        let (begun, mut hindered_since) = (Instant::now(), None);
        loop {
            if begun.elapsed() > DURATION_MAX {
                return (
                    RestoreTestResult::Failed,
                    "it has not ended within a week; test less often, or fewer claims".into(),
                );
            }
            match self.step().await {
                Ok(Some(outcome)) => return outcome,
                Ok(None) => {
                    hindered_since = None;
                    sleep(POLL_INTERVAL).await;
                }
                Err(Obstacle { reason, message }) => {
                    let is_final = matches!(reason, Reason::BackupDamaged | Reason::BackupGone);
                    if is_final || hindered_since.get_or_insert_with(Instant::now).elapsed() > HINDERED_MAX {
                        return (RestoreTestResult::Failed, message);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// `None`: the test makes progress.
    async fn step(&self) -> Result<Option<Outcome>, Obstacle> {
        let mover = mover::of(&self.context, &self.source.store)?;
        let volumes: Api<Volume> = Api::all(self.context.client.clone());
        let Some(volume) = volumes.get_opt(&self.volume).await.map_err(failed)? else {
            let created = volumes.create(&PostParams::default(), &self.object(&mover).await?).await;
            return created
                .map(|_| None)
                .or_else(|error| if apply::is_conflict(&error) { Ok(None) } else { Err(failed(error)) });
        };
        let conditions = volume.status.map(|status| status.conditions).unwrap_or_default();
        let Some(ready) = conditions.iter().find(|condition| condition.type_ == condition::READY) else {
            return Ok(None);
        };
        match ready.reason.parse().unwrap_or(Reason::Unknown) {
            _ if ready.status == "True" => self.check(&mover).await.map(Some),
            Reason::Restoring => Ok(None),
            Reason::NoPlacement | Reason::NoSpace | Reason::LimitReached => self.read(&mover).await,
            Reason::Creating if self.context.now().duration_since(ready.last_transition_time.0).as_secs() < 60 => {
                Ok(None)
            }
            reason => Err(Obstacle::new(reason, &ready.message)),
        }
    }

    async fn object(&self, mover: &Mover) -> Result<Volume, Obstacle> {
        let backup = mover.get(&self.source.line, &self.source.id).await?;
        let settings = self.context.cluster(&mover.cluster).and_then(|cluster| cluster.spec.encryption.clone());
        let provider =
            if settings.is_some_and(|of| of.kms_socket.is_some()) { KeyProvider::Kms } else { KeyProvider::Secret };
        let spec = VolumeSpec {
            cluster_ref: mover.cluster.clone(),
            size: quantity::exact(backup.size_bytes),
            replicas: Some(1),
            logical_block_size: None,
            placement: Placement::default(),
            qos: None,
            source: Some(VolumeSource { backup: Some(self.source.clone()), ..VolumeSource::default() }),
            encryption: backup.encrypted.then_some(provider),
            service: None,
        };
        let mut volume = Volume::new(&self.volume, spec);
        volume.labels_mut().insert(LABEL.into(), "true".into());
        volume.finalizers_mut().push(VOLUME_FINALIZER.into());
        Ok(volume)
    }

    async fn read(&self, mover: &Mover) -> Result<Option<Outcome>, Obstacle> {
        let job =
            v1::RestoreJob { line: self.source.line.clone(), backup_id: self.source.id.clone(), ..Default::default() };
        let state = mover.run(&format!("read/{}", self.volume), async { Ok(Work::Restore(job)) }).await?;
        let message = "all data was read and has its hashes; the cluster has no space to restore it";
        mover::failure(&state).map_or(Ok(state.done.then(|| (RestoreTestResult::OnlyRead, message.into()))), Err)
    }

    async fn check(&self, mover: &Mover) -> Result<Outcome, Obstacle> {
        let passed =
            |more: &str| (RestoreTestResult::Passed, format!("restored, and read back with the right hashes; {more}"));
        let backup = mover.get(&self.source.line, &self.source.id).await?;
        // The content of a raw device is its user's, and no kernel should parse it.
        if backup.claim.is_none_or(|claim| claim.volume_mode == "Block") {
            return Ok(passed("it is a raw device"));
        }
        let context = &*self.context;
        let cluster = &mover.cluster;
        let client = context.running(cluster).ok_or_else(|| failed("the StorageCluster is not ready"))?.client;
        let volume = calls::volume(&client, &self.volume)
            .await
            .map_err(failed)?
            .ok_or_else(|| failed("its volume was deleted"))?;
        let key = Wrapping { context, cluster }.field_of(&volume).await?;
        let mut holder = (!volume.attached_to.is_empty()).then_some(volume.epoch);
        let mut failure = String::new();
        for mut host in hosts::connect(context, cluster, None, CHECK_WITHIN).await.map_err(failed)? {
            if let Some(epoch) = holder {
                calls::detach(&client, &volume.volume_id, epoch).await.map_err(failed)?;
            }
            let grant = calls::grant(&client, &volume, &host.node, key.clone()).await.map_err(failed)?;
            holder = Some(grant.epoch);
            match host.client.check_file_system(v1::CheckFileSystemRequest { volume: Some(grant) }).await {
                Ok(answer) if answer.get_ref().file_system.is_empty() => {
                    let destroyed = "the backup has data, but no file system that a pod could mount";
                    return Ok(match mover.is_empty(&self.source.line, &self.source.id).await? {
                        true => passed("it has no file system yet"),
                        false => (RestoreTestResult::Failed, destroyed.into()),
                    });
                }
                Ok(answer) => return Ok(passed(&format!("its {} has no errors", answer.get_ref().file_system))),
                Err(status) if status.code() == Code::DataLoss => {
                    return Ok((RestoreTestResult::Failed, status.message().into()));
                }
                Err(status) => {
                    failure = format!("the CSI plugin on {} cannot check it: {}", host.node, status.message())
                }
            }
        }
        Err(failed(failure))
    }
}

fn failed(error: impl ToString) -> Obstacle {
    Obstacle::new(Reason::RestoreTestFailed, error)
}
