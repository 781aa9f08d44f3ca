//! What `attach` and `detach` do about writes that wait for space.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use holdfast_attach_control::WhenFull;
use serde_json::Value;

use super::local_agent::{call_agent, status_of};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub fn set(dir: &Path, volume: &str, agent: &str, when_full: WhenFull) -> Result<()> {
    match call_agent(dir, agent, when_full.command(volume.parse()?)) {
        Err(error) if error.to_string().ends_with("(malformed)") => {
            if when_full == WhenFull::Wait {
                eprintln!("warning: agent {agent} has a former version, so writes fail on full disks: restart it");
            }
            Ok(())
        }
        result => result.map(drop),
    }
}

/// The cause and its remedy, if the agent's status of a volume says that writes wait for space.
pub fn reason(status: &Value) -> Option<&str> {
    status["reason"].as_str().filter(|_| status["waits_for_space"] == true)
}

/// Runs `work`, and prints why it does not end if that is a lack of space.
pub fn reporting<T>(dir: &Path, volume: &str, agent: &str, work: impl FnOnce() -> T) -> T {
    let (end, ended) = channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Ok(Some(status)) = status_of(dir, volume, agent)
                    && let Some(reason) = reason(&status)
                {
                    eprintln!("warning: {reason}");
                    return;
                }
            }
        });
        let result = work();
        drop(end);
        result
    })
}
