//! The configuration of an agent.

use std::num::NonZeroU8;
use std::path::PathBuf;

use holdfast_attach_control::VolumeSpec;
use holdfast_attach_peers::PeersConfig;

#[derive(Clone, Debug)]
pub struct AgentConfig {
    pub peers: PeersConfig,
    /// The directory with the attachment records; used by one agent at a time.
    pub state_directory: PathBuf,
    pub control_socket: PathBuf,
    /// `None`: the agent refuses volumes with `device`.
    pub keeper: Option<KeeperConfig>,
    pub volumes: Vec<VolumeSpec>,
    /// Shut down after a minute without volumes and control connections. `false`: only by command or signal.
    pub until_idle: bool,
    /// The most threads that serve volumes. `None`: one for each core that the process may use, up to eight.
    pub threads: Option<NonZeroU8>,
}

/// The process that keeps devices alive while no agent runs.
#[derive(Clone, Debug)]
pub struct KeeperConfig {
    /// One socket per agent: the devices of a keeper belong to one agent and its successors.
    pub socket: PathBuf,
    /// Started as `PROGRAM keeper --socket SOCKET --until-idle` if no keeper runs. `None`: the keeper is managed
    /// externally, under the user that owns the socket's directory, and the agent only connects.
    pub program: Option<PathBuf>,
    /// Keep unanswered requests of new devices in memory that is shared with the keeper, even if the kernel can send
    /// them again.
    pub keeps_requests: bool,
    /// Create new devices with the kernel's nbd driver where it is loaded, even if the host has FUSE.
    pub prefers_nbd: bool,
}
