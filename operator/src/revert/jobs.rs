//! [`Jobs`]: the copies that run beside the reconciles. One that is lost with the process begins again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use futures::FutureExt as _;
use holdfast_attach_peers::IdentityPaths;
use holdfast_backup_cluster::revert::{Attempt, Direction};
use holdfast_service_names::hold::RevertHolder;
use holdfast_wire_api::v1;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::backup::source::Sources;
use crate::reconciler::RETRY_INTERVAL;

/// Each has tens of MiB in flight, and the operator has little memory.
const JOBS_MAX: usize = 2;
/// Every pod has this directory in memory, so the key reaches no disk.
const MEMORY_DIRECTORY: &str = "/dev/shm";

pub struct Jobs {
    /// By the UID of the VolumeRevert.
    jobs: Mutex<BTreeMap<String, Job>>,
    turns: Arc<Semaphore>,
}

struct Job {
    direction: Direction,
    done_bytes: Arc<AtomicU64>,
    task: JoinHandle<Result<(), String>>,
    /// When and why it has failed.
    failure: Option<(Instant, String)>,
}

impl Jobs {
    pub fn new() -> Jobs {
        Jobs { jobs: Mutex::default(), turns: Arc::new(Semaphore::new(JOBS_MAX)) }
    }

    /// Starts the copy for the present holder of the volume, unless it runs. Returns the offset that it has reached.
    pub fn drive(
        &self,
        uid: &str,
        sources: &Sources<'_>,
        volume: &v1::Volume,
        direction: Direction,
    ) -> Result<u64, String> {
        let mut jobs = self.jobs();
        let Some(job) = jobs.get_mut(uid).filter(|job| job.direction == direction) else {
            jobs.insert(uid.to_owned(), self.start(sources, volume, direction).map_err(|error| format!("{error:#}"))?);
            return Ok(0);
        };
        if let Some((failed_at, message)) = job.failure.clone() {
            if failed_at.elapsed() >= RETRY_INTERVAL {
                jobs.remove(uid);
            }
            return Err(message);
        }
        let Some(ended) = (&mut job.task).now_or_never() else { return Ok(job.done_bytes.load(Ordering::Relaxed)) };
        if let Err(message) = ended.map_err(|panic| panic.to_string()).flatten() {
            job.failure = Some((Instant::now(), message.clone()));
            return Err(message);
        }
        jobs.remove(uid);
        Ok(volume.size_bytes)
    }

    /// Whether no job of this object is left. One that has released its volume may still delete a snapshot.
    pub fn forget_if_ended(&self, uid: &str) -> bool {
        let mut jobs = self.jobs();
        jobs.retain(|other, job| other != uid || !job.task.is_finished());
        !jobs.contains_key(uid)
    }

    fn start(&self, sources: &Sources<'_>, volume: &v1::Volume, direction: Direction) -> anyhow::Result<Job> {
        let directory = tempfile::tempdir_in(MEMORY_DIRECTORY).context("create a directory for the certificate")?;
        let file = |name| directory.path().join(name);
        let identity = IdentityPaths { certificate: file("tls.pem"), key: file("tls.key"), roots: file("ca.pem") };
        let shared = sources.context.shared();
        let credentials = shared.admins.get(&sources.cluster).zip(shared.authorities.get(&sources.cluster));
        let (admin, authorities) = credentials.context("the operator has no certificate yet")?;
        admin.save(&identity.certificate, &identity.key)?;
        std::fs::write(&identity.roots, authorities)?;
        let done_bytes = Arc::default();
        let attempt =
            Attempt { client: sources.client.clone(), identity, direction, done_bytes: Arc::clone(&done_bytes) };
        let turns = Arc::clone(&self.turns);
        let v1::Volume { volume_id, attached_to, .. } = volume.clone();
        let task = tokio::spawn(async move {
            let _directory = directory;
            let _turn = turns.acquire().await;
            let holder = RevertHolder::parse(&attached_to).expect("the plan has compared the holder");
            attempt.run(&volume_id, holder).await.map_err(|failure| failure.message)
        });
        Ok(Job { direction, done_bytes, task, failure: None })
    }

    fn jobs(&self) -> MutexGuard<'_, BTreeMap<String, Job>> {
        self.jobs.lock()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.task.abort();
    }
}
