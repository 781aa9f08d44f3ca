//! Waits for a condition.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// Time limit of every wait. Only what hangs reaches it, also on a loaded host or an emulated processor.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Polls until `condition` succeeds. Its error describes the present state.
///
/// # Errors
/// The last error of the condition, after [`WAIT_TIMEOUT`].
pub fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        let result = condition();
        if result.is_ok() || began.elapsed() >= WAIT_TIMEOUT {
            return result.with_context(|| format!("not within {WAIT_TIMEOUT:?}: {what}"));
        }
        // Most conditions start a process. The slower the host is, the less of its time they must take.
        thread::sleep((began.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}
