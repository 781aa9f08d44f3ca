//! `holdfast serve share`: attaches the volume of every share through an agent, and runs a process for each.
//!
//! ext4 is used by those processes and not by the agent: a process that waits in the kernel for a device that it serves
//! itself could never be killed.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_attach_control::VolumeSpec;
use holdfast_attach_peers::AttachMode;
use holdfast_share_server::Directory;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

use crate::client::Cluster;
use crate::dev::layout::ClusterFile;
use crate::dev::{bootstrap, supervisor};
use crate::show;
use crate::volume::is_share;
use crate::volume::local_agent::{call_agent, ensure_agent, nodes_of, shut_down_agent, status_of};

/// The agent, and so the holder, of the server's volumes.
pub const AGENT: &str = "share-server";
/// How the directory begins the reason why a share's process could not start.
pub const FAILED: &str = "its process has failed";
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a process has failed. One that was killed is started again at once.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// One share, and what its task needs.
struct Served {
    dir: PathBuf,
    id: VolumeId,
    address: SocketAddr,
    directory: Directory,
    /// The volume as the catalogue has it. The sender is dropped when the share is to be given up.
    volume: watch::Receiver<v1::Volume>,
}

/// Runs until SIGINT or SIGTERM, and detaches all volumes then.
pub async fn run(dir: &Path) -> Result<()> {
    supervisor::check_user_for_shares()?;
    let stop = holdfast_daemon_process::signals::termination()?;
    let (address, directory) = (ClusterFile::load(dir)?.share_server(), Directory::default());
    let listener = holdfast_wire_transport::listen(address).with_context(|| format!("listen on {address}"))?;
    let (of_thread, credentials) = (directory.clone(), bootstrap::service_credentials(dir)?);
    std::thread::spawn(move || {
        let Err(error) = of_thread.serve(listener, credentials);
        tracing::error!(%error, "the directory of the shares has failed");
        std::process::exit(1);
    });
    let mut tasks = JoinSet::new();
    tokio::select! {
        () = stop => {}
        result = follow_catalogue(dir, address, &directory, &mut tasks) => result?,
    }
    tasks.join_all().await;
    // It runs only if there was a share.
    let _ = shut_down_agent(dir, AGENT);
    Ok(())
}

async fn follow_catalogue(
    dir: &Path,
    address: SocketAddr,
    directory: &Directory,
    tasks: &mut JoinSet<()>,
) -> Result<()> {
    let cluster = Cluster::open_unmade(dir)?;
    let mut shares: BTreeMap<String, watch::Sender<v1::Volume>> = BTreeMap::new();
    loop {
        // While the catalogue does not answer, the shares stay as they are.
        if let Ok(mut volumes) = show::volumes(&cluster, false).await {
            volumes.retain(|volume| is_share(volume) && volume.state() == v1::VolumeState::Ready);
            shares.retain(|id, _| volumes.iter().any(|volume| volume.volume_id == *id));
            for volume in volumes {
                let id = volume.volume_id.parse()?;
                let sender = shares.entry(volume.volume_id.clone()).or_insert_with(|| {
                    let (sender, volume) = watch::channel(volume.clone());
                    tasks
                        .spawn(Served { dir: dir.to_owned(), id, address, directory: directory.clone(), volume }.run());
                    sender
                });
                sender.send_replace(volume);
            }
        }
        while tasks.try_join_next().is_some() {}
        tokio::time::sleep(LIST_INTERVAL).await;
    }
}

impl Served {
    async fn run(mut self) {
        while self.volume.has_changed().is_ok() {
            if let Err(error) = self.run_process().await {
                let reason = format!("{FAILED}: {error:#}");
                tracing::error!(share = self.volume.borrow().name, reason, "cannot serve a share; trying again");
                self.directory.set(self.id.as_u128(), Err(reason));
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
        self.directory.remove(self.id.as_u128());
        let (dir, command) = (self.dir.clone(), json!({ "command": "detach", "volume": self.id, "force": true }));
        if let Ok(Err(error)) = spawn_blocking(move || call_agent(&dir, AGENT, command)).await {
            tracing::warn!(share = %self.id, "failed to detach a share: {error:#}");
        }
    }

    /// Returns when the process was killed, or had to end: a mounted file system grows only with a capability that
    /// containers lack.
    async fn run_process(&mut self) -> Result<()> {
        let (dir, volume) = (self.dir.clone(), self.volume.borrow().clone());
        let status = spawn_blocking(move || attach(&dir, &volume)).await??;
        let size_bytes = status["size_bytes"].as_u64().unwrap_or(0);
        let listener = TcpListener::bind((self.address.ip(), 0)).context("listen on a free port")?;
        self.directory.set(self.id.as_u128(), Ok(listener.local_addr()?.port()));
        let mut command = Command::new(std::env::current_exe().context("find the path of this program")?);
        command.args(["serve", "share-files", "--volume", &self.id.to_string(), "--dir"]).arg(&self.dir);
        command.stdin(OwnedFd::from(listener)).stdout(Stdio::piped());
        supervisor::end_with_this_process(&mut command, libc::SIGKILL);
        let mut process = command.spawn().context("start its process")?;
        // It has the listener too, at which agents would wait for a dead process.
        drop(command);
        let mut output = process.stdout.take().expect("it is piped");
        let status = tokio::select! {
            status = process.wait() => status?,
            () = grows_or_ends(&mut self.volume, size_bytes) => return Ok(process.kill().await?),
        };
        let mut reason = String::new();
        if status.code().is_some() && output.read_to_string(&mut reason).await.is_ok() {
            bail!("{}", reason.trim());
        }
        tracing::warn!(share = self.volume.borrow().name, %status, "the process of a share has died; starting another");
        Ok(())
    }
}

async fn grows_or_ends(volume: &mut watch::Receiver<v1::Volume>, size_bytes: u64) {
    while volume.changed().await.is_ok() && volume.borrow().size_bytes <= size_bytes {}
}

/// Returns the agent's status of the volume. A device that was fenced is replaced.
fn attach(dir: &Path, volume: &v1::Volume) -> Result<Value> {
    ensure!(volume.wrapped_key.is_empty(), "the volume is encrypted, and this server has no keys");
    ensure_agent(dir, AGENT)?;
    if status_of(dir, &volume.volume_id, AGENT)?.is_some_and(|status| status["state"] == "fenced") {
        call_agent(dir, AGENT, json!({ "command": "detach", "volume": volume.volume_id, "force": true }))?;
    }
    let spec = VolumeSpec {
        volume: volume.volume_id.parse()?,
        nodes: nodes_of(volume)?,
        mode: AttachMode::Attach,
        nbd_socket: None,
        device: true,
        read_only: false,
        unavailable_after_ms: None,
        key: None,
    };
    call_agent(dir, AGENT, json!({ "command": "attach", "volume": spec }))
}
