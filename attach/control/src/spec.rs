//! [`VolumeSpec`]: the description of a volume to attach.

use std::path::PathBuf;

use holdfast_attach_handover::NODES_MAX;
use holdfast_attach_peers::{AttachMode, NodeAddress};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_types::id::VolumeId;
use serde::{Deserialize, Serialize};

/// Maximum number of volumes, and so of devices, on one host: for the agent, for its keeper, and as reported to
/// Kubernetes.
pub const VOLUMES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeSpec {
    pub volume: VolumeId,
    /// The nodes with its replicas, 1 to 16.
    pub nodes: Vec<NodeAddress>,
    /// How to attach if no epoch is recorded; a recorded epoch is resumed regardless of this.
    #[serde(default)]
    pub mode: AttachMode,
    /// Serve the volume over NBD on this Unix socket. Either this or `device` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nbd_socket: Option<PathBuf>,
    /// Serve the volume as a loop device of this host, which outlives the agent.
    #[serde(default)]
    pub device: bool,
    /// Refuse the writes of the volume's users. An epoch that may only read needs it: its first write would fence it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Fail a request that has waited this long; without it, requests wait indefinitely.
    #[serde(default)]
    pub unavailable_after_ms: Option<u64>,
    /// The key of an encrypted volume. It stays in the memory of the agent and of the keeper, so that the next agent
    /// needs no wrapping key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<VolumeKey>,
}

impl VolumeSpec {
    /// Returns what is invalid, as text for people.
    pub fn check(&self) -> Result<(), String> {
        if self.nodes.is_empty() || self.nodes.len() > NODES_MAX {
            return Err(format!("a volume has 1 to {NODES_MAX} nodes, not {}", self.nodes.len()));
        }
        match &self.nbd_socket {
            None if !self.device => Err("neither nbd_socket nor device is set: one of them is required".into()),
            Some(_) if self.device => Err("both nbd_socket and device are set: only one of them is allowed".into()),
            Some(path) if !path.is_absolute() => Err(format!("the socket path {} is not absolute", path.display())),
            _ => Ok(()),
        }
    }
}
