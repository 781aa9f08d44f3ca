//! Calls of a mover, with their failures as reasons of conditions.

use holdfast_crds::BackupStore;
use holdfast_crds::names::condition;
use holdfast_reasons::{Obstacle, Reason, ReasonCode};
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_api::{refusal, v1};
use kube::ResourceExt as _;
use tonic::{Code, Status};

use crate::context::{Context, Mover};

/// Begins the name of every mover as a holder. No Kubernetes node has a slash in its name.
pub const HOLDER_PREFIX: &str = "mover/";

/// The name of the mover as the holder of volumes that it restores.
pub fn holder(store: &BackupStore) -> String {
    format!("{HOLDER_PREFIX}{}", store.name_any())
}

/// The mover of a store that is ready.
pub fn of(context: &Context, store: &str) -> Result<Mover, Obstacle> {
    let not_ready = |why: &str| Obstacle::new(Reason::StoreNotReady, format!("the BackupStore {store} {why}"));
    let object = context.store(store).ok_or_else(|| not_ready("does not exist"))?;
    let mut conditions = object.status.iter().flat_map(|status| &status.conditions);
    let why = conditions.find(|condition| condition.type_ == condition::READY && condition.status != "True");
    let why = why.map_or("is not ready yet".into(), |condition| format!("is not ready: {}", condition.message));
    context.shared().movers.get(store).cloned().ok_or_else(|| not_ready(&why))
}

pub fn obstacle(status: Status) -> Obstacle {
    match refusal::reason(&status) {
        Some(ReasonCode::Known(reason)) => Obstacle::new(reason, status.message()),
        // The mover answers within seconds unless it waits for the store.
        _ if matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded) => {
            Obstacle::new(Reason::StoreFailing, "the store does not answer")
        }
        _ => Obstacle::new(Reason::MoverNotReady, format!("the mover does not answer: {}", status.message())),
    }
}

/// Why the last attempt of a job has failed.
pub fn failure(state: &v1::RunJobResponse) -> Option<Obstacle> {
    let failure = state.failure.as_ref()?;
    let reason = match failure.code.parse() {
        // The BackupStore reports these itself.
        Ok(Reason::InvalidStore | Reason::WrongKey | Reason::OtherStore | Reason::NotAtomic) | Err(_) => {
            Reason::StoreNotReady
        }
        Ok(reason) => reason,
    };
    Some(Obstacle::new(reason, &failure.message))
}

impl Mover {
    /// Returns the state of a job. `work` is awaited only if the mover needs it, because it may call a KMS.
    pub async fn run(
        &self,
        name: &str,
        work: impl Future<Output = Result<Work, Obstacle>>,
    ) -> Result<v1::RunJobResponse, Obstacle> {
        let request = |work| v1::RunJobRequest { store_id: self.store_id.clone(), name: name.to_owned(), work };
        match self.client.clone().run_job(request(None)).await.map(tonic::Response::into_inner) {
            Ok(state) if state.done || state.failure.is_none() => return Ok(state),
            Err(status) if status.code() != Code::NotFound => return Err(obstacle(status)),
            Ok(_) | Err(_) => {}
        }
        Ok(self.client.clone().run_job(request(Some(work.await?))).await.map_err(obstacle)?.into_inner())
    }

    pub async fn knows_job(&self, name: &str) -> Result<bool, Obstacle> {
        let request = v1::RunJobRequest { store_id: self.store_id.clone(), name: name.to_owned(), work: None };
        match self.client.clone().run_job(request).await {
            Err(status) if status.code() == Code::NotFound => Ok(false),
            answer => answer.map(|_| true).map_err(obstacle),
        }
    }

    /// `line` may be empty.
    pub async fn get(&self, line: &str, id: &str) -> Result<v1::Backup, Obstacle> {
        Ok(self.describe(line, id, false).await?.backup.unwrap_or_default())
    }

    /// Whether the backup has only zeroes.
    pub async fn is_empty(&self, line: &str, id: &str) -> Result<bool, Obstacle> {
        Ok(self.describe(line, id, true).await?.is_empty)
    }

    async fn describe(&self, line: &str, id: &str, read_map: bool) -> Result<v1::GetBackupResponse, Obstacle> {
        let request =
            v1::GetBackupRequest { store_id: self.store_id.clone(), line: line.into(), backup_id: id.into(), read_map };
        Ok(self.client.clone().get_backup(request).await.map_err(obstacle)?.into_inner())
    }

    pub async fn list(&self, line: &str) -> Result<Vec<v1::Backup>, Obstacle> {
        let request = v1::ListBackupsRequest { store_id: self.store_id.clone(), line: line.into() };
        Ok(self.client.clone().list_backups(request).await.map_err(obstacle)?.into_inner().backups)
    }

    pub async fn delete(&self, line: &str, id: &str) -> Result<(), Obstacle> {
        let request =
            v1::DeleteBackupRequest { store_id: self.store_id.clone(), line: line.into(), backup_id: id.into() };
        self.client.clone().delete_backup(request).await.map(drop).map_err(obstacle)
    }
}
