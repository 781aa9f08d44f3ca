//! The first process of a container. It starts the process that serves, and restarts it immediately if it dies.
//!
//! kubelet takes more than a second to restart a container, and every user of a device would wait for its agent that
//! long. A process that dies repeatedly is still left to kubelet, which waits longer each time and reports it.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Maximum number of restarts within [`DEATHS_WINDOW`]. After one more death this process exits, too.
const DEATHS_MAX: usize = 5;
const DEATHS_WINDOW: Duration = Duration::from_secs(60);

/// Runs until the process exits successfully, or until it exits after a SIGTERM that this process has forwarded.
///
/// # Errors
/// The process cannot be started, or has died more than five times within a minute.
pub fn run(words: &[OsString]) -> Result<()> {
    let program = std::env::current_exe().context("find the path of this program")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut deaths = VecDeque::new();
        loop {
            let (status, got_sigterm) = run_once(Command::new(&program).args(words), &mut terminate).await?;
            if got_sigterm || status.success() {
                return Ok(());
            }
            let now = Instant::now();
            deaths.retain(|death| now.duration_since(*death) < DEATHS_WINDOW);
            deaths.push_back(now);
            ensure!(deaths.len() <= DEATHS_MAX, "the process died {} times within a minute: {status}", deaths.len());
            tracing::warn!(%status, "the process died: restarting it");
        }
    })
}

/// Runs the process once. Returns its exit status, and whether it had received SIGTERM.
async fn run_once(command: &mut Command, terminate: &mut Signal) -> Result<(ExitStatus, bool)> {
    let mut process = command.spawn().context("start the process")?;
    let mut got_sigterm = false;
    loop {
        tokio::select! {
            status = process.wait() => return Ok((status?, got_sigterm)),
            _ = terminate.recv() => got_sigterm = true,
        }
        // The process has an id until it was waited for.
        if let Some(number) = process.id() {
            // SAFETY: kill(2) touches no memory, and the id still belongs to our own process.
            unsafe { libc::kill(number as libc::pid_t, libc::SIGTERM) };
        }
    }
}

/// The kernel sends the process this signal when the calling thread ends for any reason, so that none is left running.
pub fn end_with_this_thread(command: &mut Command, signal: libc::c_int) {
    // SAFETY: prctl is async-signal-safe and touches only the child.
    unsafe {
        command.pre_exec(move || match libc::prctl(libc::PR_SET_PDEATHSIG, signal) {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        });
    }
}
