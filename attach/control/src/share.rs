//! Shares on the control socket: what to mount, and how a mount is.

use std::path::PathBuf;

use holdfast_types::id::VolumeId;
use serde::{Deserialize, Serialize};

/// How long the kernel keeps names and attributes at most, unless the user wants otherwise.
pub const SHARE_CACHE_MS: u32 = 1000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShareSpec {
    pub volume: VolumeId,
    /// Directories of servers of its pool, as `HOST:PORT`. One that answers names the others.
    pub servers: Vec<String>,
    /// The epoch with which this host was admitted; needed by the agent of a Kubernetes node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// Where to mount it. It must not be inside another share of this agent. `None`: the answer has a descriptor of the
    /// mount, for a client in another mount namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
    /// How long the kernel keeps names and attributes at most. With zero, the agent keeps none either.
    pub cache_ms: u32,
    /// The label of all its files on this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selinux_context: Option<String>,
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
