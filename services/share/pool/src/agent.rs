//! [`Agent`]: the agent that serves the devices of this server.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use holdfast_attach_control::{AgentStatus, CallError, Code, VolumeSpec, VolumeStatus, WhenFull};
use holdfast_attach_peers::{AttachMode, NodeAddress};
use holdfast_daemon_process::supervisor::end_with_this_thread;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_host::mounts;
use holdfast_service_names::SHARE_POOL;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::config::{Config, mount_point};

/// How long the agent works on a command before it answers `pending`.
const WAIT_MS: u64 = 5_000;

const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// An older agent accepts sixteen connections, and the processes of the shares need some.
const CONNECTIONS_MAX: usize = 8;

const RESTART_AFTER: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Agent {
    socket: PathBuf,
    connections: Arc<Semaphore>,
}

impl Agent {
    pub fn new(dir: &Path) -> Agent {
        Agent { socket: dir.join("control.sock"), connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }
    }

    /// Starts the agent, and removes the devices of the server before this one. The returned task restarts the agent.
    pub async fn start(&self, config: &Config) -> Result<JoinHandle<()>> {
        std::fs::create_dir_all(&config.dir).with_context(|| format!("create {}", config.dir.display()))?;
        let mut command = Command::new(std::env::current_exe().context("find the path of this program")?);
        command.args(["agent", "--holder", SHARE_POOL]).arg("--dir").arg(&config.dir).arg("--pki").arg(&config.pki);
        if let Some(sockets) = &config.sockets {
            command.arg("--sockets").arg(sockets);
        }
        end_with_this_thread(&mut command, libc::SIGTERM);
        let running = tokio::spawn(async move {
            loop {
                let status = command.status().await;
                tracing::warn!(?status, "the agent of this server has ended; starting another");
                tokio::time::sleep(RESTART_AFTER).await;
            }
        });
        let status: AgentStatus = self.call(json!({ "command": "status" })).await.context("start the agent")?;
        for volume in status.volumes {
            self.release(volume.volume).await;
            remove_mount(&config.dir, volume.volume).await;
        }
        Ok(running)
    }

    /// Returns when the device is served in the volume's epoch. Its former device is removed first.
    pub async fn attach(&self, id: VolumeId, volume: &v1::PoolVolume, key: Option<VolumeKey>) -> Result<()> {
        self.release(id).await;
        let nodes = volume.replicas.iter().map(|replica| NodeAddress::parse(&replica.node_id, &replica.peer_address));
        let spec = VolumeSpec {
            volume: id,
            nodes: nodes.collect::<Result<_, _>>().map_err(anyhow::Error::msg)?,
            mode: AttachMode::Resume { epoch: volume.epoch },
            nbd_socket: None,
            device: true,
            read_only: false,
            unavailable_after_ms: None,
            key,
        };
        self.call::<Value>(json!({ "command": "attach", "volume": spec, "wait_ms": WAIT_MS })).await?;
        self.call::<()>(WhenFull::Wait.command(id)).await?;
        Ok(())
    }

    /// Removes the device, and so fails whatever waits for it. The next attachment of the volume ends the epoch.
    pub async fn release(&self, volume: VolumeId) {
        let command = json!({ "command": "detach", "volume": volume, "force": true, "keep": true, "wait_ms": WAIT_MS });
        match self.call::<Value>(command).await {
            Ok(_) | Err(CallError::Refused { code: Code::NotFound, .. }) => {}
            Err(error) => tracing::warn!(%volume, %error, "failed to remove the device of a share"),
        }
    }

    /// `None` if the agent does not answer within a second.
    pub async fn status(&self) -> Option<AgentStatus> {
        tokio::time::timeout(Duration::from_secs(1), self.call(json!({ "command": "status" }))).await.ok()?.ok()
    }

    /// `None` as for [`Agent::status`], or if the volume is not attached.
    pub async fn volume(&self, volume: VolumeId) -> Option<VolumeStatus> {
        self.status().await?.volumes.into_iter().find(|status| status.volume == volume)
    }

    pub async fn shut_down(&self) {
        // If this fails, the agent gets a signal at the end of this process.
        let _ = self.call::<Value>(json!({ "command": "shutdown" })).await;
    }

    /// Waits for an agent that is being restarted. Every command that a server sends can be repeated.
    pub fn call_blocking<T: DeserializeOwned>(&self, command: &Value) -> Result<T, CallError> {
        let until = Instant::now() + ANSWER_WITHIN;
        loop {
            match holdfast_attach_control::call(&self.socket, command.clone(), ANSWER_WITHIN) {
                Err(
                    CallError::Unreachable { .. }
                    | CallError::Silent(_)
                    | CallError::Refused { code: Code::ShuttingDown, .. },
                ) if Instant::now() < until => std::thread::sleep(RESTART_AFTER / 5),
                result => return result,
            }
        }
    }

    async fn call<T: DeserializeOwned + Send + 'static>(&self, command: Value) -> Result<T, CallError> {
        let (_turn, agent) = (self.connections.acquire().await, self.clone());
        spawn_blocking(move || agent.call_blocking(&command)).await.expect("the call does not panic")
    }
}

/// Removes the mount of a process that was killed before it had detached that. Its device has to be removed before.
pub(crate) async fn remove_mount(dir: &Path, volume: VolumeId) {
    let target = mount_point(dir, volume);
    let removed = spawn_blocking(move || mounts::unmount_lazily(&target).map(|()| drop(std::fs::remove_dir(&target))));
    if let Ok(Err(error)) = removed.await {
        tracing::warn!(%volume, %error, "failed to unmount the file system of a share");
    }
}
