//! Stages shares. The agent creates the file system, and this process gives it a place.
//!
//! A call on a share waits for as long as no server answers, so none is made here unless the agent reports that one does.

use std::path::Path;
use std::time::{Duration, Instant};

use holdfast_attach_control::{ShareSpec, ShareStatus};
use holdfast_attach_kernel::share_mount::{self, SOURCE};
use holdfast_host::mounts;
use holdfast_types::id::VolumeId;

use super::agent::Agent;
use super::error::NodeError;

/// How long a request waits for the server. Kubelet repeats it.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Mounts the share at `staging`, in place of a mount that has failed or has an earlier epoch.
pub fn stage(agent: &Agent, spec: &ShareSpec, staging: &Path, options: &[String]) -> Result<(), NodeError> {
    let present = agent.share(spec.volume)?;
    let is_new = !is_at(staging)? || present.as_ref().is_none_or(|share| share.spec.epoch != spec.epoch);
    if is_new {
        match present {
            // Its writes may be valid.
            Some(share) if share.spec.epoch == spec.epoch => end(agent, spec.volume)?,
            Some(_) => stop(agent, spec.volume)?,
            None => {}
        }
        if is_at(staging)? {
            share_mount::abort(staging)?;
        }
        share_mount::attach(&agent.mount_share(spec)?, staging)?;
    }
    let has = |option: &str| options.iter().flat_map(|options| options.split(',')).any(|given| given.trim() == option);
    share_mount::restrict(staging, has("ro"), !has("noexec"))?;
    let answered = wait_for(agent, spec.volume, |share| share.is_none_or(|share| share.reason.is_none()));
    if let Err(error) = answered.and_then(|share| share.ok_or(NodeError::NotAdmitted)) {
        // Kubelet does not unstage after a failure, and calls nothing more for a directory that it cannot read.
        if is_new || matches!(error, NodeError::NotAdmitted) {
            stop(agent, spec.volume)?;
            share_mount::abort(staging)?;
        }
        return Err(error);
    }
    share_mount::read_further_ahead(staging);
    Ok(())
}

/// The value of the option `context`. It is in quotes if it has a comma.
pub fn selinux_context(options: &[String]) -> Option<String> {
    let options = format!(",{}", options.iter().map(|option| option.trim()).collect::<Vec<_>>().join(","));
    let (_, value) = options.rsplit_once(",context=")?;
    let context = match value.strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => value.split(',').next(),
    };
    context.map(str::to_owned)
}

/// Ends the mount once its writes are durable. A container of the host may still have a copy of it.
pub fn end(agent: &Agent, volume: VolumeId) -> Result<(), NodeError> {
    wait_for(agent, volume, |share| share.is_none_or(|share| share.unanswered_writes == 0))?;
    stop(agent, volume)
}

/// Unmounts every share at `target`.
pub fn unmount(target: &Path) -> Result<(), NodeError> {
    while is_at(target)? {
        share_mount::unmount(target)?;
    }
    Ok(())
}

pub fn check_served(agent: &Agent, volume: VolumeId) -> Result<(), NodeError> {
    let share = agent.share(volume)?.ok_or(NodeError::NotAdmitted)?;
    share.reason.map_or(Ok(()), |why| Err(NodeError::ShareWaits(why)))
}

fn stop(agent: &Agent, volume: VolumeId) -> Result<(), NodeError> {
    agent.stop_share(volume)?;
    wait_for(agent, volume, |share| share.is_none()).map(drop)
}

fn is_at(target: &Path) -> Result<bool, NodeError> {
    Ok(mounts::at(target)?.is_some_and(|mount| mount.source == Path::new(SOURCE)))
}

fn wait_for(
    agent: &Agent,
    volume: VolumeId,
    is_done: impl Fn(Option<&ShareStatus>) -> bool,
) -> Result<Option<ShareStatus>, NodeError> {
    let (until, mut pause) = (Instant::now() + ANSWER_WITHIN, POLL_INTERVAL);
    loop {
        let share = agent.share(volume)?;
        if is_done(share.as_ref()) {
            return Ok(share);
        }
        if Instant::now() >= until {
            let why = share.and_then(|share| share.reason);
            return Err(NodeError::ShareWaits(why.unwrap_or_else(|| "its server has not answered all writes".into())));
        }
        std::thread::sleep(pause);
        pause = (2 * pause).min(10 * POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_is_found_among_other_options() {
        let context = |option: &str| selinux_context(&[option.to_owned(), "ro".to_owned()]);
        assert_eq!(context(r#"context="u:r:t:s0:c1,c2""#).as_deref(), Some("u:r:t:s0:c1,c2"));
        assert_eq!(context("noexec,context=u:r:t:s0").as_deref(), Some("u:r:t:s0"));
        assert_eq!(context("fscontext=u:r:t:s0"), None);
    }
}
