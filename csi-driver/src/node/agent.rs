//! Client of the attach agent on this node, by its control socket.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_attach_control::{
    AgentStatus, CallError, Code, FormattedState, ShareSpec, ShareStatus, VolumeSpec, VolumeStatus, WhenFull,
};
use holdfast_attach_peers::{AttachMode, NodeAddress};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_types::id::VolumeId;
use parking_lot::{Condvar, Mutex};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// How long the agent may work on a command before it answers `pending`. Kubelet allows two minutes for an RPC, and
/// then repeats it.
const WAIT: Duration = Duration::from_secs(30);
/// Timeout for the answer: longer than [`WAIT`].
const ANSWER_WITHIN: Duration = Duration::from_secs(40);
/// Connections at the same time: an older agent accepts sixteen, and some are left for administrators.
const CONNECTIONS_MAX: usize = 12;
/// How long a call waits until the number of connections allows another one.
const CONNECTION_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("too many requests to the attach agent: {CONNECTIONS_MAX} are in progress")]
    Busy,
}

pub struct Agent {
    socket: PathBuf,
    connections: Mutex<usize>,
    freed: Condvar,
}

impl Agent {
    pub fn new(socket: PathBuf) -> Agent {
        Agent { socket, connections: Mutex::new(0), freed: Condvar::new() }
    }

    /// Every volume that the agent has attached and not yet released, fenced and failed ones included.
    pub fn status(&self) -> Result<Vec<VolumeStatus>, AgentError> {
        Ok(self.call::<AgentStatus>(json!({ "command": "status" }))?.volumes)
    }

    pub fn volume(&self, volume: VolumeId) -> Result<Option<VolumeStatus>, AgentError> {
        Ok(self.status()?.into_iter().find(|status| status.volume == volume))
    }

    /// Serves the volume as a loop device in an epoch that was granted to this node.
    pub fn attach(
        &self,
        volume: VolumeId,
        epoch: u64,
        nodes: Vec<NodeAddress>,
        key: Option<VolumeKey>,
        read_only: bool,
    ) -> Result<VolumeStatus, AgentError> {
        let spec = VolumeSpec {
            volume,
            nodes,
            mode: AttachMode::Resume { epoch },
            nbd_socket: None,
            device: true,
            read_only,
            unavailable_after_ms: None,
            key,
        };
        self.call(json!({ "command": "attach", "volume": spec, "wait_ms": WAIT.as_millis() as u64 }))
    }

    /// Removes the device and keeps the epoch, which the controller ends. Succeeds if the agent does not have the
    /// volume.
    pub fn release(&self, volume: VolumeId, force: bool) -> Result<(), AgentError> {
        let wait_ms = WAIT.as_millis() as u64;
        let command =
            json!({ "command": "detach", "volume": volume, "force": force, "keep": true, "wait_ms": wait_ms });
        // If no storage node answers, the result has the number of writes that were given up.
        match self.call::<Value>(command) {
            Err(AgentError::Call(CallError::Refused { code: Code::NotFound, .. })) => Ok(()),
            result => result.map(drop),
        }
    }

    pub fn share(&self, volume: VolumeId) -> Result<Option<ShareStatus>, AgentError> {
        let shares = self.call::<AgentStatus>(json!({ "command": "status" }))?.shares;
        Ok(shares.into_iter().find(|share| share.spec.volume == volume))
    }

    /// Returns the mount, which is at no path yet.
    pub fn mount_share(&self, spec: &ShareSpec) -> Result<OwnedFd, AgentError> {
        let (_slot, command) = (self.slot()?, json!({ "command": "mount-share", "share": spec }));
        Ok(holdfast_attach_control::call_for_descriptor(&self.socket, command, ANSWER_WITHIN)?)
    }

    /// Succeeds if the agent does not have the share.
    pub fn stop_share(&self, volume: VolumeId) -> Result<(), AgentError> {
        match self.call::<()>(json!({ "command": "stop-share", "volume": volume })) {
            Err(AgentError::Call(CallError::Refused { code: Code::NotFound, .. })) => Ok(()),
            result => result,
        }
    }

    pub fn set_formatted(&self, volume: VolumeId, formatted: FormattedState) -> Result<(), AgentError> {
        self.call(json!({
            "command": "set-formatted", "volume": volume, "formatted": formatted, "wait_ms": WAIT.as_millis() as u64
        }))
    }

    /// During an upgrade the agent may not know the command yet. Its successor lets the writes of mounted devices wait.
    pub fn set_when_full(&self, volume: VolumeId, when_full: WhenFull) -> Result<(), AgentError> {
        match self.call::<()>(when_full.command(volume)) {
            Err(AgentError::Call(CallError::Refused { code: Code::Malformed, .. })) => {
                tracing::warn!(%volume, "writes fail on full disks until the agent of this node is updated");
                Ok(())
            }
            result => result,
        }
    }

    fn call<T: DeserializeOwned>(&self, command: Value) -> Result<T, AgentError> {
        let _slot = self.slot()?;
        Ok(holdfast_attach_control::call(&self.socket, command, ANSWER_WITHIN)?)
    }

    fn slot(&self) -> Result<Slot<'_>, AgentError> {
        let mut taken = self.connections.lock();
        if self.freed.wait_while_for(&mut taken, |taken| *taken >= CONNECTIONS_MAX, CONNECTION_WITHIN).timed_out() {
            return Err(AgentError::Busy);
        }
        *taken += 1;
        Ok(Slot(self))
    }
}

struct Slot<'a>(&'a Agent);

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        *self.0.connections.lock() -= 1;
        self.0.freed.notify_one();
    }
}
