//! The gRPC service of a mover.

use std::sync::Arc;
use std::time::Duration;

use holdfast_backup_mover::{BackupState, ListedBackup};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::mover_server::Mover;
use tonic::{Request, Response, Status};

use super::convert::{self, Failure, parse};
use super::jobs::Jobs;
use super::mirrors;
use super::work::Worker;

const STOP_INTERVAL: Duration = Duration::from_secs(10);

type Answer<T> = Result<Response<T>, Status>;

pub struct Service {
    worker: Arc<Worker>,
    jobs: Arc<Jobs>,
}

impl Service {
    pub fn new(worker: Arc<Worker>) -> Service {
        Service { worker, jobs: Arc::default() }
    }

    pub async fn stop_forgotten_jobs(&self) -> ! {
        loop {
            tokio::time::sleep(STOP_INTERVAL).await;
            self.jobs.stop_forgotten();
        }
    }
}

#[tonic::async_trait]
impl Mover for Service {
    async fn open_store(&self, request: Request<v1::OpenStoreRequest>) -> Answer<v1::OpenStoreResponse> {
        let expected = Some(request.get_ref().store_id.as_str()).filter(|id| !id.is_empty());
        let store_id = self.worker.store_with_key(expected).await?.id().to_string();
        Ok(Response::new(v1::OpenStoreResponse { store_id, warning: self.worker.checks.warning().unwrap_or_default() }))
    }

    async fn list_backups(&self, request: Request<v1::ListBackupsRequest>) -> Answer<v1::ListBackupsResponse> {
        let v1::ListBackupsRequest { store_id, line } = request.into_inner();
        let listed = self.worker.store(Some(&store_id)).await?.list(parse(&line)?).await.map_err(Failure::from)?;
        let complete = |ListedBackup { line, id, state }| match state {
            BackupState::Complete(summary) => Some(convert::message(line, id, *summary)),
            BackupState::Unfinished | BackupState::Unreadable(_) => None,
        };
        Ok(Response::new(v1::ListBackupsResponse { backups: listed.into_iter().filter_map(complete).collect() }))
    }

    async fn get_backup(&self, request: Request<v1::GetBackupRequest>) -> Answer<v1::GetBackupResponse> {
        let v1::GetBackupRequest { store_id, line, backup_id, read_map } = request.into_inner();
        let store = self.worker.store(Some(&store_id)).await?;
        let id = parse(&backup_id)?;
        let line = if line.is_empty() { store.find(id).await.map_err(Failure::from)? } else { parse(&line)? };
        let summary = store.summary(line, id).await.map_err(Failure::from)?;
        let is_empty = read_map && store.manifest(line, id).await.map_err(Failure::from)?.pages.entries.is_empty();
        Ok(Response::new(v1::GetBackupResponse { backup: Some(convert::message(line, id, summary)), is_empty }))
    }

    async fn delete_backup(&self, request: Request<v1::DeleteBackupRequest>) -> Answer<v1::DeleteBackupResponse> {
        let v1::DeleteBackupRequest { store_id, line, backup_id } = request.into_inner();
        let store = self.worker.store(Some(&store_id)).await?;
        store.delete(parse(&line)?, parse(&backup_id)?).await.map_err(Failure::from)?;
        tracing::info!(backup = backup_id, line, "backup deleted");
        Ok(Response::new(v1::DeleteBackupResponse {}))
    }

    async fn run_job(&self, request: Request<v1::RunJobRequest>) -> Answer<v1::RunJobResponse> {
        let state = self.jobs.run(&self.worker, request.into_inner()).await;
        state.map(Response::new).ok_or_else(|| Status::not_found("the job is not known; describe its work"))
    }

    async fn get_mirror(&self, request: Request<v1::GetMirrorRequest>) -> Answer<v1::GetMirrorResponse> {
        let store = self.worker.store(Some(&request.get_ref().store_id)).await?;
        Ok(Response::new(mirrors::get(&store, request.into_inner()).await?))
    }

    async fn append_mirror(&self, request: Request<v1::AppendMirrorRequest>) -> Answer<v1::AppendMirrorResponse> {
        let store = self.worker.store(Some(&request.get_ref().store_id)).await?;
        self.worker.check_atomic(&store).await.map_err(Failure::from)?;
        mirrors::append(&store, request.into_inner()).await?;
        Ok(Response::new(v1::AppendMirrorResponse {}))
    }

    async fn set_mirror_hints(
        &self,
        request: Request<v1::SetMirrorHintsRequest>,
    ) -> Answer<v1::SetMirrorHintsResponse> {
        let store = self.worker.store(Some(&request.get_ref().store_id)).await?;
        mirrors::set_hints(&store, request.into_inner()).await?;
        Ok(Response::new(v1::SetMirrorHintsResponse {}))
    }
}
