//! [`Workers`]: the threads that serve volumes. All but the first one start when a volume needs them.

use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;

use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;

use crate::error::AgentError;
use crate::worker::shared::Shared;
use crate::worker::thread::WorkerThread;
use crate::worker::{Stage, Worker};

/// Each thread has its own connections and buffers, and this many carry more than the network of most hosts.
const DEFAULT_THREADS_MAX: usize = 8;

pub(super) struct Workers {
    threads: Vec<WorkerThread>,
    threads_max: usize,
    /// The stage in which a new worker begins.
    stage: Stage,
    shared: Arc<Shared>,
}

impl Workers {
    pub fn start(shared: Arc<Shared>, threads_max: Option<NonZeroU8>) -> Result<Workers, AgentError> {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let threads_max = threads_max.map_or(cores.min(DEFAULT_THREADS_MAX), |count| count.get().into());
        let stage = Stage::Starting;
        Ok(Workers { threads: vec![WorkerThread::start(0, Arc::clone(&shared), stage)?], threads_max, stage, shared })
    }

    pub fn count(&self) -> usize {
        self.threads.len()
    }

    /// The worker that has the volume. If none has, any of them can say so.
    pub fn of(&self, volume: VolumeId) -> &WorkerThread {
        &self.threads[self.shared.placement().worker_of(volume).unwrap_or(0)]
    }

    /// The worker that has the volume, or that is to get it.
    pub fn choose(&mut self, volume: VolumeId) -> &WorkerThread {
        let desired_number = self.shared.placement().choose(volume, self.threads_max);
        if desired_number == self.count() {
            match WorkerThread::start(desired_number, Arc::clone(&self.shared), self.stage) {
                Ok(thread) => self.threads.push(thread),
                Err(error) => tracing::warn!(%volume, %error, "cannot start another thread; the volume shares one"),
            }
        }
        &self.threads[self.shared.placement().choose(volume, self.count())]
    }

    /// Calls one worker after the other.
    pub fn call_each<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Worker, Timestamp) -> T + Clone + Send + 'static,
    ) -> Result<Vec<T>, AgentError> {
        self.threads.iter().map(|thread| thread.call(work.clone())).collect()
    }

    pub fn set_stage(&mut self, stage: Stage) -> Result<(), AgentError> {
        self.stage = stage;
        self.call_each(move |worker, _| worker.set_stage(stage)).map(drop)
    }
}
