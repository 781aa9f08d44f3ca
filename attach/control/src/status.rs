//! What an agent reports about itself and its volumes.

use std::path::PathBuf;

use holdfast_attach_kernel::Recovery;
use holdfast_attach_peers::NodeStatus;
use holdfast_host::content::Note;
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_wire_protocol::session::Formatted;
use serde::{Deserialize, Serialize};

use crate::share::ShareStatus;

/// The result of the command `status`.
#[derive(Clone, Debug, Deserialize)]
pub struct AgentStatus {
    /// Whether every device would outlive this agent.
    #[serde(default)]
    pub has_keeper: bool,
    pub volumes: Vec<VolumeStatus>,
    #[serde(default)]
    pub shares: Vec<ShareStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeState {
    /// The agent requests the epoch, records it, or creates the device.
    Attaching,
    /// The device is served.
    Attached,
    Detaching,
    /// The epoch is lost; every request to the device fails until a command detaches the volume.
    Fenced,
    /// The cluster refused the attachment; this host has no epoch of the volume.
    Refused,
    /// The cluster granted the attachment, but this host failed to serve the device or to update its record.
    Failed,
}

/// [`Formatted`] as the control socket encodes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FormattedState {
    None,
    /// A file system is being created; the volume's contents are not a valid one yet.
    Formatting,
    Formatted,
}

impl From<FormattedState> for Formatted {
    fn from(state: FormattedState) -> Formatted {
        match state {
            FormattedState::None => Formatted::None,
            FormattedState::Formatting => Formatted::Formatting,
            FormattedState::Formatted => Formatted::Formatted,
        }
    }
}

impl From<FormattedState> for Note {
    fn from(state: FormattedState) -> Note {
        match state {
            FormattedState::None => Note::Nothing,
            FormattedState::Formatting => Note::Begun,
            FormattedState::Formatted => Note::Carries,
        }
    }
}

impl From<Note> for FormattedState {
    fn from(note: Note) -> FormattedState {
        match note {
            Note::Nothing => FormattedState::None,
            Note::Begun => FormattedState::Formatting,
            Note::Carries => FormattedState::Formatted,
        }
    }
}

impl From<Formatted> for FormattedState {
    fn from(formatted: Formatted) -> FormattedState {
        match formatted {
            Formatted::None => FormattedState::None,
            Formatted::Formatting => FormattedState::Formatting,
            Formatted::Formatted => FormattedState::Formatted,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    pub volume: VolumeId,
    pub state: VolumeState,
    /// Why the volume is not served, or why its requests get no answer.
    pub reason: Option<String>,
    pub epoch: Option<u64>,
    pub session: Option<u64>,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub outstanding: u64,
    /// How long the oldest outstanding request has been waiting.
    pub waiting_ms: u64,
    /// Writes wait because the disks of the storage nodes are full.
    #[serde(default)]
    pub waits_for_space: bool,
    /// Longest I/O stall: time without a completion while requests were outstanding, including a current one.
    pub longest_gap_ms: u64,
    /// Answered requests by how long they took, in the classes of [`holdfast_types::block::Latencies`].
    #[serde(default)]
    pub latency_counts: Vec<u64>,
    #[serde(default)]
    pub latency_sum_us: u64,
    /// Open NBD connections.
    pub connections: usize,
    /// Requests accepted from users of the device since the agent started.
    pub requests: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// Requests that had to wait for the volume's rate limits, since the agent started.
    #[serde(default)]
    pub throttled: u64,
    pub size_bytes: Option<u64>,
    pub nbd_socket: Option<PathBuf>,
    /// Path of the loop device, once it exists.
    pub device: Option<PathBuf>,
    /// Who keeps the device's unanswered requests while no agent runs; known once the device is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Known once the cluster has granted the epoch.
    pub formatted: Option<FormattedState>,
    pub nodes: Vec<NodeStatus>,
}
