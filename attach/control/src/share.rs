//! Shares on the control socket: what to mount, and how a mount is.

use std::net::SocketAddr;
use std::path::PathBuf;

use holdfast_types::id::VolumeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShareSpec {
    pub volume: VolumeId,
    /// The directory of the share's server.
    pub server: SocketAddr,
    /// Where to mount it. It must not be inside another share of this agent.
    pub directory: PathBuf,
    /// How long the kernel keeps names and attributes.
    pub cache_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareStatus {
    pub spec: ShareSpec,
    /// Why no server answers; `None` while one does.
    pub reason: Option<String>,
    /// Calls that wait for the server, and the writes among them.
    pub waiting_calls: usize,
    pub unanswered_writes: usize,
}
