//! Waits until a condition is true, by polling with a time limit. The error contains the last state.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::time::sleep;

const PERIOD: Duration = Duration::from_millis(500);
/// Most polls start kubectl or docker. If they are slow, the host is busy, and polling less often leaves it to the cluster.
const PERIOD_MAX: Duration = Duration::from_secs(2);

/// The result of one poll.
pub enum Seen<T> {
    Done(T),
    /// Not done yet, with the current state.
    Not(String),
}

/// Polls until the result is `Done`. An error counts as not done yet, because API servers are stopped in these tests.
pub async fn until<T>(what: &str, limit: Duration, mut poll: impl AsyncFnMut() -> Result<Seen<T>>) -> Result<T> {
    let started = Instant::now();
    loop {
        let poll_started = Instant::now();
        let seen = match poll().await {
            Ok(Seen::Done(value)) => return Ok(value),
            Ok(Seen::Not(seen)) => seen,
            Err(error) => format!("{error:#}"),
        };
        if started.elapsed() >= limit {
            bail!("{what}: not true after {limit:?}; last state: {seen}");
        }
        sleep((3 * poll_started.elapsed()).clamp(PERIOD, PERIOD_MAX)).await;
    }
}

/// Waits for a state, and prints every change on the way.
pub async fn watch_until<T: PartialEq + std::fmt::Debug>(
    what: &str,
    limit: Duration,
    mut poll: impl AsyncFnMut() -> Result<T>,
    done: impl Fn(&T) -> bool,
) -> Result<()> {
    let mut last: Option<T> = None;
    until(what, limit, async || {
        let now = poll().await?;
        if last.as_ref() != Some(&now) {
            println!("{what}: {now:?}");
        }
        let seen = if done(&now) { Seen::Done(()) } else { Seen::Not(format!("{now:?}")) };
        last = Some(now);
        Ok(seen)
    })
    .await
}

/// Waits until the file exists, and 100 further writes have succeeded after that.
pub async fn for_file_and_progress(file: &Path, writes: &Cell<usize>) -> Result<()> {
    let mut at_end = None;
    while at_end.is_none_or(|at_end| writes.get() < at_end + 100) {
        at_end = at_end.or(file.exists().then(|| writes.get()));
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
