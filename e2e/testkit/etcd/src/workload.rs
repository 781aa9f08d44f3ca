//! Clients that put, get and watch a few keys through all endpoints, and that nobody else writes beside.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::client::Target;
use crate::history::{self, Change, Operation, Summary};

const CLIENTS: usize = 6;
const KEYS: usize = 3;
/// Half of the clients give a call up after the first, and the others outlast a paused server to get its late answer.
const PATIENCE: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(8)];
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(10);
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);

struct Workload<'a> {
    target: &'a Target,
    prefix: String,
    started: Instant,
    operations: RefCell<Vec<Operation>>,
    changes: RefCell<Vec<Change>>,
    puts: &'a Cell<usize>,
    has_to_end: Cell<bool>,
}

/// Runs the clients while `faults` runs, which can read the number of acknowledged puts.
///
/// # Errors
/// The history is not linearizable, a watcher has missed or repeated an event, or `faults` has failed.
pub async fn check_while(target: &Target, faults: impl AsyncFnOnce(&Cell<usize>) -> Result<()>) -> Result<Summary> {
    let start = present_revision(target).await?;
    let puts = &Cell::new(0);
    let (prefix, started, has_to_end) = (format!("workload/{start}/"), Instant::now(), Cell::new(false));
    let workload = Workload {
        target,
        prefix,
        started,
        operations: RefCell::default(),
        changes: RefCell::default(),
        puts,
        has_to_end,
    };
    let run = async {
        let faults = async { faults(puts).await.inspect(|()| workload.has_to_end.set(true)) };
        tokio::try_join!(faults, try_join_all((0..CLIENTS).map(|number| workload.run_client(number))))?;
        let last = workload.operations.borrow().iter().map(|operation| operation.revision).max().unwrap_or(start);
        let caught_up = async {
            while workload.changes.borrow().last().map_or(start, |change| change.revision) < last {
                sleep(PAUSE_AFTER_FAILURE).await;
            }
        };
        timeout(CAUGHT_UP_WITHIN, caught_up).await.with_context(|| format!("the watcher has not got revision {last}"))
    };
    tokio::select! {
        ended = run => ended?,
        ended = workload.run_watcher(start) => ended?,
    }
    history::check(start, workload.operations.take(), &workload.changes.take())
}

/// On a busy host, a takeover can cut off a call before any fault was injected.
async fn present_revision(target: &Target) -> Result<i64> {
    let began = Instant::now();
    loop {
        match target.client(0)?.get("start").await {
            Err(_) if began.elapsed() < CAUGHT_UP_WITHIN => sleep(PAUSE_AFTER_FAILURE).await,
            answer => return Ok(answer?.0),
        }
    }
}

impl Workload<'_> {
    async fn run_client(&self, number: usize) -> Result<()> {
        let mut client = self.target.client(number)?;
        for turn in (0..).take_while(|_| !self.has_to_end.get()) {
            let (key, is_put) = (format!("{}{}", self.prefix, turn % KEYS), (turn + number).is_multiple_of(2));
            let (began, value) = (self.started.elapsed(), format!("{number}/{turn}"));
            let call = async {
                if is_put {
                    return client.put(&key, value.clone()).await.map(|revision| (revision, value));
                }
                client.get(&key).await.map(|(revision, found)| (revision, text(&found.unwrap_or_default().value)))
            };
            if let Ok(Ok((revision, value))) = timeout(PATIENCE[number % 2], call).await {
                self.operations.borrow_mut().push(Operation {
                    began,
                    ended: self.started.elapsed(),
                    is_put,
                    key,
                    value,
                    revision,
                });
                self.puts.set(self.puts.get() + usize::from(is_put));
            } else {
                client = self.target.client(number + turn)?;
                sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
        Ok(())
    }

    /// Continues after the last event whenever its stream ends, as etcd's clients do.
    async fn run_watcher(&self, start: i64) -> Result<()> {
        for attempt in 0.. {
            let next = self.changes.borrow().last().map_or(start, |change| change.revision) + 1;
            let client = self.target.client(attempt)?;
            if let Ok(Ok(mut responses)) = timeout(PATIENCE[1], client.watch(&self.prefix, next, 1)).await {
                while let Ok(Ok(Some(response))) = timeout(PATIENCE[1], responses.message()).await {
                    ensure!(!response.canceled, "the watcher was cancelled: {response:?}");
                    let keys = response.events.into_iter().filter_map(|event| event.kv);
                    let changes =
                        keys.map(|it| Change { revision: it.mod_revision, key: text(&it.key), value: text(&it.value) });
                    self.changes.borrow_mut().extend(changes);
                }
            }
            sleep(PAUSE_AFTER_FAILURE).await;
        }
        Ok(())
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
