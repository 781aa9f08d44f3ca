//! [`WorkerThread`]: the main thread's end of a worker.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{Builder, JoinHandle};

use holdfast_attach_peers::clock;
use holdfast_types::time::Timestamp;
use mio::Waker;

use super::shared::{Notice, Shared};
use super::{Call, Stage, Worker};
use crate::error::AgentError;
use crate::tokens::wake;

/// The thread ends when this is dropped.
pub(crate) struct WorkerThread {
    calls: Sender<Call>,
    waker: Arc<Waker>,
    /// `None` only while this is dropped.
    thread: Option<JoinHandle<()>>,
}

/// Reports the end of the thread, also after a panic.
struct EndNotice(Arc<Shared>);

impl WorkerThread {
    pub fn start(number: usize, shared: Arc<Shared>, stage: Stage) -> Result<WorkerThread, AgentError> {
        let (calls, received_calls) = channel();
        let (report_start, started) = channel();
        let run = move || match Worker::new(number, Arc::clone(&shared), stage) {
            Ok((worker, waker)) => {
                let _notice = EndNotice(shared);
                let _ = report_start.send(Ok(waker));
                if let Err(error) = worker.serve(&received_calls) {
                    tracing::error!(%error, "the event loop of a thread that serves volumes has failed");
                }
            }
            Err(error) => drop(report_start.send(Err(error))),
        };
        let thread = Builder::new().name(format!("volumes-{number}")).spawn(run);
        let thread = thread.map_err(AgentError::setup("start a thread for volumes"))?;
        match started.recv().unwrap_or(Err(AgentError::WorkerEnded)) {
            Ok(waker) => Ok(WorkerThread { calls, waker, thread: Some(thread) }),
            Err(error) => {
                // Until it has ended, it keeps the state directory locked.
                let _ = thread.join();
                Err(error)
            }
        }
    }

    /// Runs `work` between two turns of the worker, and waits for its result.
    pub fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Worker, Timestamp) -> T + Send + 'static,
    ) -> Result<T, AgentError> {
        let (sender, result) = channel();
        let call: Call = Box::new(move |worker| drop(sender.send(work(worker, clock::now()))));
        self.calls.send(call).map_err(|_| AgentError::WorkerEnded)?;
        wake(&self.waker);
        result.recv().map_err(|_| AgentError::WorkerEnded)
    }
}

impl Drop for WorkerThread {
    fn drop(&mut self) {
        // These fail only if the thread has ended already, and has logged why.
        let _ = self.call(|worker, _| worker.set_stage(Stage::Ended));
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for EndNotice {
    fn drop(&mut self) {
        self.0.notify(Notice::Ended);
    }
}
