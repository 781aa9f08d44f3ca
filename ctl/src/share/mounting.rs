//! `holdfast attach --share`, and `holdfast detach` for a share.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use holdfast_attach_control::{ShareSpec, ShareStatus};
use holdfast_attach_kernel::share_mount::{self, SOURCE};
use holdfast_host::mounts;
use holdfast_reasons::Reason;
use holdfast_service_names::Kind;
use holdfast_wire_api::v1;
use holdfast_wire_share::message;
use serde_json::json;

use crate::dev::layout::ClusterFile;
use crate::device;
use crate::volume::local_agent::{agent_dir, agent_names, call_agent, ensure_agent};

/// Time for the server to notice a new share, and to create its file system.
const SERVED_WITHIN: Duration = Duration::from_secs(60);
/// Time for the last writes after an unmount.
const ENDED_WITHIN: Duration = Duration::from_secs(20);
/// Enough for a takeover, or for the start of a server after a check.
const RESTARTED_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Mounts the share, and waits until its server answers.
pub fn mount(dir: &Path, volume: &v1::Volume, directory: &Path, cache_ms: u32, agent: &str) -> Result<ShareStatus> {
    let name = &volume.name;
    ensure!(volume.is_share(), "volume {name} is not a share: use --mount, or create one with: holdfast share create");
    ensure!(Kind::of_pool(agent).is_none(), "the name {agent} belongs to a pool of servers: choose another agent");
    let servers: Vec<_> = ClusterFile::load(dir)?.share_servers().map(message::directory_of).collect();
    ensure!(
        servers.iter().any(|server| std::net::TcpStream::connect(server).is_ok()),
        "no server of shares runs: start the cluster with `holdfast dev up --serve share`, as root"
    );
    ensure_agent(dir, agent)?;
    remove_revoked(dir, &volume.volume_id, agent)?;
    let mounted_at = status(dir, &volume.volume_id, agent)?.and_then(|share| share.spec.directory);
    let is_new = mounted_at.is_none();
    // Inspecting a mounted share waits for its agent and its server.
    let mounted_at = mounted_at.filter(|at| std::path::absolute(directory).is_ok_and(|given| given == *at));
    let directory = &mounted_at.map_or_else(|| device::mount_directory(directory), Ok)?;
    if is_new {
        device::check_unused(directory, None)?;
    }
    let servers = servers.iter().map(ToString::to_string).collect();
    let spec = ShareSpec {
        volume: volume.volume_id.parse()?,
        servers,
        epoch: None,
        directory: Some(directory.to_owned()),
        cache_ms,
        selinux_context: None,
    };
    call_agent(dir, agent, json!({ "command": "mount-share", "share": spec }))?;
    let until = Instant::now() + SERVED_WITHIN;
    loop {
        let share = status(dir, &volume.volume_id, agent)?.context("the share was unmounted in the meantime")?;
        let Some(reason) = &share.reason else {
            share_mount::read_further_ahead(directory);
            return Ok(share);
        };
        let has_failed =
            [Reason::ServerFailed, Reason::UnsuitableFileSystem].iter().any(|it| reason.contains(it.code()));
        if Instant::now() >= until || has_failed {
            if is_new {
                unmount(dir, &share, agent, true)?;
            }
            bail!("cannot mount share {name}: {reason}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the number of writes that were given up.
pub fn unmount(dir: &Path, share: &ShareStatus, agent: &str, force: bool) -> Result<usize> {
    let volume = share.spec.volume.to_string();
    let directory = directory_of(share)?;
    let is_mounted = is_mounted(directory)?;
    let until = Instant::now() + RESTARTED_WITHIN;
    while !force && let Some(reason) = status(dir, &volume, agent)?.and_then(|share| share.reason) {
        ensure!(Instant::now() < until, "{reason}; to detach it anyway, add --force");
        std::thread::sleep(POLL_INTERVAL);
    }
    if force {
        call_agent(dir, agent, json!({ "command": "stop-share", "volume": volume }))?;
    } else if is_mounted {
        mounts::unmount_topmost(directory, false).context("end the programs that use the share, or add --force")?;
    }
    let until = Instant::now() + ENDED_WITHIN;
    while let Some(share) = status(dir, &volume, agent)? {
        match share.unanswered_writes {
            _ if Instant::now() < until => {}
            0 => bail!(
                "a container or a bind mount on this host still has the share, which is detached when that ends; to \
                 detach it now, add --force"
            ),
            writes => bail!("{writes} writes to the share have no answer; to give them up, add --force"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    if force && is_mounted {
        share_mount::abort(directory)?;
    }
    Ok(if force { share.unanswered_writes } else { 0 })
}

/// Makes the calls of all mounts on this host fail. They stay until `detach`, or programs would write to the directory below.
pub fn revoke(dir: &Path, volume: &str) -> Result<()> {
    for agent in agents_with(dir, volume) {
        let Some(share) = status(dir, volume, &agent)? else { continue };
        std::fs::write(revocation_note(dir, volume, &agent), serde_json::to_vec(&share)?)?;
        call_agent(dir, &agent, json!({ "command": "stop-share", "volume": volume }))?;
    }
    Ok(())
}

/// Removes a mount that [`revoke`] has left, if there is one. Returns the number of writes that were given up.
pub fn remove_revoked(dir: &Path, volume: &str, agent: &str) -> Result<Option<usize>> {
    let note = revocation_note(dir, volume, agent);
    let Ok(content) = std::fs::read(&note) else { return Ok(None) };
    std::fs::remove_file(&note)?;
    let share: ShareStatus = serde_json::from_slice(&content)?;
    let directory = directory_of(&share)?;
    // A person may have unmounted it, and mounted another share there.
    if is_mounted(directory)? && std::fs::read_dir(directory).is_err() {
        share_mount::abort(directory)?;
    }
    Ok(Some(share.unanswered_writes))
}

/// All shares that an agent has mounted.
pub fn all(dir: &Path, agent: &str) -> Result<Vec<ShareStatus>> {
    let mut status = call_agent(dir, agent, json!({ "command": "status" }))?;
    Ok(serde_json::from_value::<Option<_>>(status["shares"].take())?.unwrap_or_default())
}

pub fn status(dir: &Path, volume: &str, agent: &str) -> Result<Option<ShareStatus>> {
    Ok(all(dir, agent)?.into_iter().find(|share| share.spec.volume.to_string() == volume))
}

/// The agents of this host that have the share mounted.
pub fn agents_with(dir: &Path, volume: &str) -> Vec<String> {
    agent_names(dir).filter(|agent| matches!(status(dir, volume, agent), Ok(Some(_)))).collect()
}

pub fn directory_of(share: &ShareStatus) -> Result<&Path> {
    share.spec.directory.as_deref().context("another program has mounted the share through this agent")
}

fn is_mounted(directory: &Path) -> Result<bool> {
    Ok(mounts::at(directory)?.is_some_and(|mount| mount.source == Path::new(SOURCE)))
}

fn revocation_note(dir: &Path, volume: &str, agent: &str) -> PathBuf {
    agent_dir(dir, agent).join(format!("{volume}.revoked"))
}
