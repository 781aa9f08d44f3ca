//! [`Jobs`]: runs each job until it succeeds, or until nobody asks for it any more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_backup_repository::BackupId;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::run_job_request::Work;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::work::Worker;

/// Longer than the operator takes to change its leader.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(300);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Jobs(Mutex<BTreeMap<String, Job>>);

struct Job {
    /// The last one. The replicas of a volume may move between two attempts.
    request: v1::RunJobRequest,
    asked_at: Instant,
    done_bytes: Arc<AtomicU64>,
    /// The result of the last attempt.
    result: watch::Receiver<v1::RunJobResponse>,
    task: AbortHandle,
}

impl Jobs {
    /// `None`: the job is not known, and the request does not describe it.
    pub async fn run(self: &Arc<Jobs>, worker: &Arc<Worker>, request: v1::RunJobRequest) -> Option<v1::RunJobResponse> {
        let (mut result, done_bytes) = {
            let mut jobs = self.lock();
            if request.work.is_none() && !jobs.contains_key(&request.name) {
                return None;
            }
            let job = jobs.entry(request.name.clone()).or_insert_with(|| {
                let (sender, result) = watch::channel(Default::default());
                let done_bytes = Arc::default();
                let repeat =
                    Arc::clone(self).repeat(Arc::clone(worker), request.name.clone(), Arc::clone(&done_bytes), sender);
                let task = tokio::spawn(repeat).abort_handle();
                Job { request: request.clone(), asked_at: Instant::now(), done_bytes, result, task }
            });
            job.asked_at = Instant::now();
            if request.work.is_some() {
                job.request = request;
            }
            (job.result.clone(), Arc::clone(&job.done_bytes))
        };
        _ = tokio::time::timeout(ANSWER_WITHIN, result.wait_for(|result| result.done)).await;
        let last = result.borrow().clone();
        let done_bytes = done_bytes.load(Ordering::Relaxed);
        let has_advanced = !last.done && done_bytes > last.done_bytes;
        Some(if has_advanced { v1::RunJobResponse { done_bytes, ..Default::default() } } else { last })
    }

    pub fn stop_forgotten(&self) {
        for (name, job) in self.lock().extract_if(.., |_, job| job.asked_at.elapsed() > FORGOTTEN_AFTER) {
            if !job.result.borrow().done {
                tracing::info!(job = name, "stopping a job that the operator does not ask for any more");
            }
            job.task.abort();
        }
    }

    async fn repeat(
        self: Arc<Jobs>,
        worker: Arc<Worker>,
        name: String,
        done_bytes: Arc<AtomicU64>,
        result: watch::Sender<v1::RunJobResponse>,
    ) {
        let mut pause = PAUSE_MIN;
        tracing::info!(job = name, "job started");
        while let Some(request) = self.request(&name) {
            let failure = match worker.attempt(request, &done_bytes, |backup| self.has_backup(backup)).await {
                Ok(done) => {
                    tracing::info!(
                        job = name,
                        read_bytes = done.read_bytes,
                        sent_bytes = done.sent_bytes,
                        "job complete"
                    );
                    result.send_replace(done);
                    return;
                }
                Err(failure) => failure,
            };
            tracing::warn!(job = name, reason = %failure.reason, ?pause, "job failed, trying again: {}", failure.message);
            worker.metrics.failures.fetch_add(1, Ordering::Relaxed);
            let failure = Some(failure.into());
            let done_bytes = done_bytes.load(Ordering::Relaxed);
            result.send_replace(v1::RunJobResponse { failure, done_bytes, ..v1::RunJobResponse::default() });
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    fn request(&self, name: &str) -> Option<v1::RunJobRequest> {
        Some(self.lock().get(name)?.request.clone())
    }

    fn has_backup(&self, id: BackupId) -> bool {
        self.lock().values().any(|job| match &job.request.work {
            Some(Work::Backup(job)) => job.backup.as_ref().is_some_and(|backup| backup.backup_id.parse() == Ok(id)),
            _ => false,
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Job>> {
        self.0.lock()
    }
}
