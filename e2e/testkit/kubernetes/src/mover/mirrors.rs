//! [`Mirrors`]: the part of a backup store that two sites share. The faults of a journal have a simulation of their own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use holdfast_reasons::Reason;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::run_job_request::Work;
use serde_json::{Value, json};

use crate::storage_cluster::{Content, StorageCluster};

#[derive(Clone, Default)]
pub struct Mirrors {
    last_records: Arc<Mutex<BTreeMap<String, Value>>>,
    backups: Arc<Mutex<BTreeMap<String, Content>>>,
}

impl Mirrors {
    pub(super) fn last_record(&self, mirror: &str) -> Vec<u8> {
        self.last_records.lock().unwrap().get(mirror).map(Value::to_string).unwrap_or_default().into_bytes()
    }

    /// Nothing happens if another record has got the number.
    pub(super) fn append(&self, request: &v1::AppendMirrorRequest) {
        let [last, state] =
            [&request.last, &request.state].map(|json| serde_json::from_slice::<Value>(json).unwrap_or_default());
        let mut records = self.last_records.lock().unwrap();
        if records.get(&request.mirror).unwrap_or(&Value::Null)["number"] == last["number"] {
            let previous = last["number"].as_u64().unwrap_or(0);
            let record =
                json!({ "number": previous + 1, "id": previous + 1, "previous": previous, "first": 1, "state": state });
            records.insert(request.mirror.clone(), record);
        }
    }

    pub(super) fn delete_backup(&self, id: &str) {
        self.backups.lock().unwrap().remove(id);
    }

    /// `None`: it is no job of a mirror.
    pub(super) fn run(&self, storage: &StorageCluster, work: &Work) -> Option<Result<(), Reason>> {
        match work {
            Work::Backup(v1::BackupJob { backup: Some(backup), mirror: Some(_), .. }) => {
                self.backups.lock().unwrap().insert(backup.backup_id.clone(), storage.content(&backup.snapshot_id));
                Some(Ok(()))
            }
            Work::Converge(job) => Some(self.converge(storage, job)),
            _ => None,
        }
    }

    fn converge(&self, storage: &StorageCluster, job: &v1::ConvergeJob) -> Result<(), Reason> {
        let content = match &job.base {
            _ if !job.backup_id.is_empty() => {
                self.backups.lock().unwrap().get(&job.backup_id).cloned().ok_or(Reason::BackupGone)?
            }
            Some(base) if !job.discard_only => storage.content(&base.snapshot_id),
            _ => Content::default(),
        };
        let target = job.target.as_ref().unwrap();
        storage.write(&target.volume_id, target.epoch, content).ok_or(Reason::RestoreFailed)
    }
}
