//! The load that the benchmarks of services have in common.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use holdfast_testkit_cluster::signal;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
pub const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Each client has one request under way, as long as `is_due` holds for the next serial number. `request` gets the number of
/// its client and that serial number. Returns the number of requests.
pub async fn repeat_while(
    clients: usize,
    is_due: impl Fn(usize) -> bool,
    request: impl AsyncFn(usize, usize) -> Result<()>,
) -> Result<usize> {
    let requests = Cell::new(0);
    let run_client = async |client| {
        while is_due(requests.get()) {
            request(client, requests.replace(requests.get() + 1)).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..clients).map(run_client)).await?;
    Ok(requests.get())
}

/// Requests per second. See [`repeat_while`].
pub async fn rate(clients: usize, length: Duration, request: impl AsyncFn(usize, usize) -> Result<()>) -> Result<f64> {
    let started = Instant::now();
    let requests = repeat_while(clients, |_| started.elapsed() < length, request).await?;
    Ok(requests as f64 / started.elapsed().as_secs_f64())
}

/// The time from a signal to the process until a put is acknowledged for each of so many keys. A put is sent again if
/// it fails, or has no answer after `put_within`.
pub async fn pause_ms(
    pid: u32,
    fault: libc::c_int,
    keys: usize,
    put_within: Duration,
    put: impl AsyncFn(usize) -> Result<()>,
) -> Result<f64> {
    try_join_all((0..keys).map(async |key| put(key).await)).await?;
    let started = Instant::now();
    signal(pid, fault)?;
    // A signal takes effect a moment after it was sent.
    sleep(2 * POLL_INTERVAL).await;
    let put_until_acknowledged = async |key| {
        while !matches!(timeout(put_within, put(key)).await, Ok(Ok(()))) {
            ensure!(started.elapsed() < PAUSE_MAX, "no put was acknowledged for {PAUSE_MAX:?} after the fault");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let outcome = try_join_all((0..keys).map(put_until_acknowledged)).await;
    let pause = started.elapsed();
    if fault == libc::SIGSTOP {
        signal(pid, libc::SIGCONT)?;
    }
    outcome.map(|_| pause.as_secs_f64() * 1000.0)
}
