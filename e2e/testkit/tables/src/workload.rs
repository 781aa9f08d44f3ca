//! [`Workload`]: clients that work through all endpoints, in tasks of their own, until they are stopped.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::{Client, Reply};

const WORKERS: usize = 6;
/// Longer than a gateway waits for a part. Then a client turns to another endpoint.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);
/// Only a store that hangs reaches this.
const PROGRESS_WITHIN: Duration = Duration::from_secs(180);

/// Each of its workers ends with a `T`.
pub struct Workload<T> {
    workers: JoinSet<Result<T>>,
    state: watch::Sender<State>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    pub writes: usize,
    /// Requests whose connection has failed, or was silent.
    pub unanswered: usize,
    /// Answers with a status from 500 on.
    pub failures: usize,
    /// Between two acknowledged writes.
    pub longest_pause: Duration,
}

pub(crate) struct Worker {
    pub number: usize,
    client: Client,
    state: watch::Sender<State>,
}

struct State {
    summary: Summary,
    written_at: Instant,
    is_stopping: bool,
}

impl<T: Send + 'static> Workload<T> {
    pub(crate) fn start<F: Future<Output = Result<T>> + Send + 'static>(
        client: &Client,
        work: impl Fn(Worker) -> F,
    ) -> Workload<T> {
        let state =
            watch::Sender::new(State { summary: Summary::default(), written_at: Instant::now(), is_stopping: false });
        let workers =
            (0..WORKERS).map(|number| work(Worker { number, client: client.at(number), state: state.clone() }));
        Workload { workers: workers.collect(), state }
    }

    /// Waits until so many further writes are acknowledged.
    ///
    /// # Errors
    /// An answer contradicts another one, or the store hangs.
    pub async fn wait_for_writes(&mut self, count: usize) -> Result<()> {
        let mut state = self.state.subscribe();
        let goal = state.borrow().summary.writes + count;
        let progress = async { drop(state.wait_for(|state| state.summary.writes >= goal).await) };
        tokio::select! {
            result = timeout(PROGRESS_WITHIN, progress) => result.context("the clients do not write any more"),
            Some(result) = self.workers.join_next() => {
                result??;
                bail!("a client has ended early")
            }
        }
    }

    pub(crate) async fn stop(self) -> Result<(Summary, Vec<T>)> {
        self.state.send_modify(|state| state.is_stopping = true);
        let results =
            timeout(PROGRESS_WITHIN, self.workers.join_all()).await.context("a last request gets no answer")?;
        Ok((self.state.borrow().summary, results.into_iter().collect::<Result<_>>()?))
    }
}

impl Worker {
    pub fn is_stopping(&self) -> bool {
        self.state.borrow().is_stopping
    }

    /// `None`: its fate is unknown, and the next one goes to another endpoint.
    pub async fn write(&mut self, operation: &str, request: &Value) -> Option<Reply> {
        let reply = timeout(ANSWER_WITHIN, self.client.send(operation, request)).await.ok().and_then(Result::ok);
        self.state.send_modify(|state| state.count(reply.as_ref()));
        let reply = reply.filter(|reply| reply.status < 500);
        if reply.is_none() {
            self.client = self.client.at(1);
            sleep(PAUSE_AFTER_FAILURE).await;
        }
        reply
    }
}

impl State {
    fn count(&mut self, reply: Option<&Reply>) {
        match reply.map(|reply| reply.status) {
            None => self.summary.unanswered += 1,
            Some(500..) => self.summary.failures += 1,
            Some(200) => {
                self.summary.writes += 1;
                self.summary.longest_pause = self.summary.longest_pause.max(self.written_at.elapsed());
                self.written_at = Instant::now();
            }
            Some(_) => {}
        }
    }
}
