//! A simulated backup store with its mover. It copies no data: a job takes two steps, and needs its snapshot in both.

mod mirrors;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use holdfast_reasons::Reason;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::mover_server::{self, MoverServer};
use holdfast_wire_api::v1::run_job_request::Work;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Response, Status};

pub use self::mirrors::Mirrors;
use crate::api_server::ApiServer;
use crate::faults::{Fault, Faults};
use crate::memory;
use crate::storage_cluster::StorageCluster;

const STORE_ID: &str = "0123abcd-0000-0000-0000-000000000000";
/// What the schedules of a test must keep: the last backups of each volume, until a day after its claim is gone.
pub const KEPT_BACKUPS: usize = 2;
const DAY_MS: u64 = 86_400_000;

#[derive(Clone)]
pub struct Mover {
    state: Arc<Mutex<State>>,
    api: ApiServer,
    storage: StorageCluster,
    pub mirrors: Mirrors,
}

#[derive(Default)]
struct State {
    /// The location is an empty directory.
    is_unmounted: bool,
    faults: Faults,
    jobs: BTreeMap<String, (Work, v1::RunJobResponse)>,
    complete: BTreeMap<String, v1::Backup>,
    deleted: BTreeSet<String>,
    /// The snapshot of every identifier that a job has had.
    snapshots: BTreeMap<String, String>,
    violation: Option<String>,
}

impl Mover {
    pub fn new(api: ApiServer, storage: StorageCluster, mirrors: Mirrors) -> Mover {
        Mover { state: Arc::default(), api, storage, mirrors }
    }

    pub fn channel(&self) -> Channel {
        let mover = self.clone();
        memory::channel(move || Server::builder().add_service(MoverServer::new(mover.clone())))
    }

    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// The mover starts again, and has forgotten its jobs.
    pub fn restart(&self, is_mounted: bool) {
        let mut state = self.lock();
        state.jobs.clear();
        state.is_unmounted = !is_mounted;
    }

    /// The complete backups, oldest first.
    pub fn backups(&self) -> Vec<v1::Backup> {
        self.lock().complete.values().cloned().collect()
    }

    pub fn violation(&self) -> Option<String> {
        self.lock().violation.clone()
    }

    /// Every job takes a step.
    pub fn run(&self) {
        let snapshots = self.storage.volumes().into_iter().flat_map(|volume| volume.snapshots);
        let snapshots: BTreeSet<String> = snapshots.map(|snapshot| snapshot.snapshot_id).collect();
        let State { jobs, complete, deleted, .. } = &mut *self.lock();
        for (work, job) in jobs.values_mut().filter(|(_, job)| !job.done) {
            if let Some(result) = self.mirrors.run(&self.storage, work) {
                job.done = result.is_ok();
                job.failure =
                    result.err().map(|reason| v1::Reason { code: reason.code().into(), ..Default::default() });
                continue;
            }
            let Work::Backup(v1::BackupJob { backup: Some(backup), .. }) = work else {
                job.done = true;
                continue;
            };
            let fail = |reason: Reason| Some(v1::Reason { code: reason.code().into(), ..Default::default() });
            job.failure = None;
            if complete.contains_key(&backup.backup_id) {
                job.done = true;
            } else if deleted.contains(&backup.backup_id) {
                job.failure = fail(Reason::BackupGone);
            } else if !snapshots.contains(&backup.snapshot_id) {
                job.failure = fail(Reason::SnapshotUnreadable);
            } else if job.done_bytes == 0 {
                job.done_bytes = backup.size_bytes / 2;
            } else {
                complete.insert(backup.backup_id.clone(), backup.clone());
                job.done = true;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn call<A>(
        &self,
        store_id: &str,
        run: impl FnOnce(&mut State) -> Result<A, Status>,
    ) -> Result<Response<A>, Status> {
        let mut state = self.lock();
        if state.is_unmounted {
            if store_id.is_empty() {
                state.violation.get_or_insert("a second store was begun in an empty directory".into());
            }
            return Err(refuse(Code::FailedPrecondition, Reason::OtherStore, "the location has no store"));
        }
        let late = || Err(Status::deadline_exceeded("no answer came in time"));
        match state.faults.draw() {
            Some(Fault::Refused) => late(),
            Some(Fault::AnswerLost) => run(&mut state).and_then(|_| late()),
            None => run(&mut state).map(Response::new),
        }
    }

    fn must_be_kept(&self, state: &State, backup: &v1::Backup) -> bool {
        let is_later = |other: &&v1::Backup| other.volume_id == backup.volume_id && other.backup_id > backup.backup_id;
        let claims = self.api.list("persistentvolumeclaims");
        let has_claim = claims.iter().any(|claim| claim["spec"]["volumeName"] == *backup.volume_name);
        let is_recent = backup.snapshot_unix_ms + DAY_MS > self.storage.unix_ms();
        state.complete.values().filter(is_later).count() < KEPT_BACKUPS && (has_claim || is_recent)
    }
}

#[tonic::async_trait]
impl mover_server::Mover for Mover {
    async fn open_store(
        &self,
        request: Request<v1::OpenStoreRequest>,
    ) -> Result<Response<v1::OpenStoreResponse>, Status> {
        self.call(&request.get_ref().store_id, |_| {
            Ok(v1::OpenStoreResponse { store_id: STORE_ID.into(), ..Default::default() })
        })
    }

    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        let v1::ListBackupsRequest { store_id, line } = request.into_inner();
        self.call(&store_id, |state| {
            let backups = state.complete.values().filter(|backup| backup.line == line).cloned().collect();
            Ok(v1::ListBackupsResponse { backups })
        })
    }

    async fn get_backup(
        &self,
        request: Request<v1::GetBackupRequest>,
    ) -> Result<Response<v1::GetBackupResponse>, Status> {
        let request = request.into_inner();
        self.call(&request.store_id, |state| {
            let gone = || refuse(Code::NotFound, Reason::BackupGone, "the store has no such backup");
            let backup = state.complete.get(&request.backup_id).ok_or_else(gone)?;
            Ok(v1::GetBackupResponse { backup: Some(backup.clone()), is_empty: false })
        })
    }

    async fn delete_backup(
        &self,
        request: Request<v1::DeleteBackupRequest>,
    ) -> Result<Response<v1::DeleteBackupResponse>, Status> {
        let v1::DeleteBackupRequest { store_id, backup_id, .. } = request.into_inner();
        self.call(&store_id, |state| {
            if let Some(backup) = state.complete.remove(&backup_id).filter(|backup| self.must_be_kept(state, backup)) {
                state.violation.get_or_insert(format!("a backup that must be kept was deleted: {backup:?}"));
            }
            self.mirrors.delete_backup(&backup_id);
            state.deleted.insert(backup_id);
            Ok(v1::DeleteBackupResponse {})
        })
    }

    async fn run_job(&self, request: Request<v1::RunJobRequest>) -> Result<Response<v1::RunJobResponse>, Status> {
        let v1::RunJobRequest { store_id, name, work } = request.into_inner();
        self.call(&store_id, |state| {
            if let Some(Work::Backup(v1::BackupJob { backup: Some(backup), .. })) = &work {
                let before = state.snapshots.insert(backup.backup_id.clone(), backup.snapshot_id.clone());
                if before.is_some_and(|before| before != backup.snapshot_id) {
                    state.violation.get_or_insert(format!("two snapshots are copied as {}", backup.backup_id));
                }
            }
            if let Some(work) = work {
                state.jobs.entry(name.clone()).or_insert((work, v1::RunJobResponse::default()));
            }
            state.jobs.get(&name).map(|(_, job)| job.clone()).ok_or_else(|| Status::not_found("there is no such job"))
        })
    }

    async fn get_mirror(
        &self,
        request: Request<v1::GetMirrorRequest>,
    ) -> Result<Response<v1::GetMirrorResponse>, Status> {
        self.call(&request.get_ref().store_id, |_| {
            Ok(v1::GetMirrorResponse {
                record: self.mirrors.last_record(&request.get_ref().mirror),
                ..Default::default()
            })
        })
    }

    async fn append_mirror(
        &self,
        request: Request<v1::AppendMirrorRequest>,
    ) -> Result<Response<v1::AppendMirrorResponse>, Status> {
        self.call(&request.get_ref().store_id, |_| {
            self.mirrors.append(request.get_ref());
            Ok(v1::AppendMirrorResponse {})
        })
    }

    /// Hints only save work, so a store may lose them all.
    async fn set_mirror_hints(
        &self,
        request: Request<v1::SetMirrorHintsRequest>,
    ) -> Result<Response<v1::SetMirrorHintsResponse>, Status> {
        self.call(&request.get_ref().store_id, |_| Ok(v1::SetMirrorHintsResponse {}))
    }
}
