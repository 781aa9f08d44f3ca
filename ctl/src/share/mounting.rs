//! `holdfast attach --share`, and `holdfast detach` for a share.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use holdfast_attach_control::{ShareSpec, ShareStatus};
use holdfast_attach_kernel::share_mount::{self, SOURCE};
use holdfast_host::mounts;
use holdfast_wire_api::v1;
use serde_json::json;

use super::{POLL_INTERVAL, pool};
use crate::dev::layout::ClusterFile;
use crate::device;
use crate::volume::is_share;
use crate::volume::local_agent::{call_agent, ensure_agent};

/// Time for the server to notice a new share, and to create its file system.
const SERVED_WITHIN: Duration = Duration::from_secs(60);
/// Time for the last writes after an unmount.
const ENDED_WITHIN: Duration = Duration::from_secs(20);
/// Each read of the kernel is a round trip, and by default it reads only 128 KiB ahead.
const READ_AHEAD_KIB: &str = "2048";

/// Mounts the share, and waits until its server answers.
pub fn mount(dir: &Path, volume: &v1::Volume, directory: &Path, cache_ms: u32, agent: &str) -> Result<ShareStatus> {
    let name = &volume.name;
    ensure!(is_share(volume), "volume {name} is not a share: use --mount, or create one with: holdfast share create");
    ensure!(agent != pool::AGENT, "the agent {agent} belongs to the server of the shares: choose another name");
    let server = ClusterFile::load(dir)?.share_server();
    ensure!(
        std::net::TcpStream::connect(server).is_ok(),
        "no server of shares runs: start the cluster with `holdfast dev up --serve share`, as root"
    );
    ensure_agent(dir, agent)?;
    let mounted_at = status(dir, &volume.volume_id, agent)?.map(|share| share.spec.directory);
    let is_new = mounted_at.is_none();
    // Inspecting a mounted share waits for its agent and its server.
    let mounted_at = mounted_at.filter(|at| std::path::absolute(directory).is_ok_and(|given| given == *at));
    let directory = &mounted_at.map_or_else(|| device::mount_directory(directory), Ok)?;
    if is_new {
        device::check_unused(directory, None)?;
    }
    let spec = ShareSpec { volume: volume.volume_id.parse()?, server, directory: directory.to_owned(), cache_ms };
    call_agent(dir, agent, json!({ "command": "mount-share", "share": spec }))?;
    let until = Instant::now() + SERVED_WITHIN;
    loop {
        let share = status(dir, &volume.volume_id, agent)?.context("the share was unmounted in the meantime")?;
        let Some(reason) = &share.reason else { return read_further_ahead(directory).map(|()| share) };
        if Instant::now() >= until || reason.contains(pool::FAILED) {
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
    let (volume, directory) = (share.spec.volume.to_string(), &share.spec.directory);
    let is_mounted = mounts::at(directory)?.is_some_and(|mount| mount.source == Path::new(SOURCE));
    if let Some(reason) = share.reason.as_ref().filter(|_| !force) {
        bail!("{reason}; to detach it anyway, add --force");
    }
    if force {
        call_agent(dir, agent, json!({ "command": "stop-share", "volume": volume }))?;
    } else if is_mounted {
        mounts::unmount_topmost(directory, false).context("end the programs that use the share, or add --force")?;
    }
    let until = Instant::now() + ENDED_WITHIN;
    while let Some(share) = status(dir, &volume, agent)? {
        ensure!(
            Instant::now() < until,
            "the share is still mounted elsewhere, or {} of its writes have no answer; to detach it anyway, add --force",
            share.unanswered_writes
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    if force && is_mounted {
        share_mount::abort(directory)?;
    }
    Ok(if force { share.unanswered_writes } else { 0 })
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
    let agents = std::fs::read_dir(dir.join("agents")).into_iter().flatten().flatten();
    let names = agents.filter_map(|agent| agent.file_name().into_string().ok());
    names.filter(|agent| matches!(status(dir, volume, agent), Ok(Some(_)))).collect()
}

fn read_further_ahead(directory: &Path) -> Result<()> {
    let device = std::fs::metadata(directory).context("inspect the mounted share")?.dev();
    let setting = format!("/sys/class/bdi/{}:{}/read_ahead_kb", libc::major(device), libc::minor(device));
    if let Err(error) = std::fs::write(&setting, READ_AHEAD_KIB) {
        tracing::debug!(%error, setting, "the share keeps the kernel's read-ahead");
    }
    Ok(())
}
