//! Why an RPC of the node service failed, and the gRPC code for each reason. Kubelet shows the text in the events of
//! the pod.

use std::io;
use std::path::PathBuf;

use holdfast_attach_control::{CallError, Code as AgentCode};
use holdfast_host::command::CommandError;
use holdfast_host::file_system::FileSystemError;
use holdfast_host::mounts::MountsError;
use tonic::{Code, Status};

use super::agent::AgentError;
use super::plan::Refusal;
use super::record::RecordError;
use crate::capability::CapabilityError;
use crate::locks::Locked;
use crate::rpc;

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("the request lacks {0}")]
    Missing(&'static str),
    #[error("invalid {what} in the request: {detail}")]
    Malformed { what: &'static str, detail: String },
    #[error("{what} is not an absolute path: {path:?}")]
    NotAbsolute { what: &'static str, path: PathBuf },
    #[error(transparent)]
    Capability(#[from] CapabilityError),
    #[error(transparent)]
    Locked(#[from] Locked),
    #[error("invalid volume name {0:?}")]
    InvalidName(String),
    #[error("volume {0} is not staged on this node")]
    NotStaged(String),
    #[error("volume {name} is neither staged nor published at {path}")]
    NotAtPath { name: String, path: PathBuf },
    #[error("volume {name} is already staged at {path} with other settings: unstage it first")]
    StagedDifferently { name: String, path: PathBuf },
    #[error("volume {name} is already published at {path}, and its access mode allows only one pod")]
    PublishedElsewhere { name: String, path: PathBuf },
    #[error("volume {name} is already published read-only at {path}")]
    PublishedReadOnly { name: String, path: PathBuf },
    #[error("cannot create or remove {path}")]
    Path { path: PathBuf, source: io::Error },
    #[error("the device has {now} of the requested {desired} bytes: the volume has not finished growing")]
    NotGrown { now: u64, desired: u64 },
    #[error("the device has {now} bytes, more than the requested limit of {limit}")]
    TooLarge { now: u64, limit: u64 },
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("cannot attach the volume: its device kept changing during the request")]
    DeviceChanging,
    #[error("the mount of the share has ended: this node was fenced, or its agent and its keeper have both died")]
    NotAdmitted,
    #[error("the share waits: {0}")]
    ShareWaits(String),
    #[error("{0}; to give these writes up, as by a loss of power, run `kubectl holdfast volume fence NAME`")]
    WaitsForSpace(String),
    #[error("cannot record when to trim the volume")]
    Trims(#[source] io::Error),
    #[error(transparent)]
    ShareMount(#[from] holdfast_attach_kernel::loop_device::DeviceError),
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error("cannot get the key of the volume; check spec.encryption of the StorageCluster")]
    Key(#[from] holdfast_encryption_keyring::KeyError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Mounts(#[from] MountsError),
    #[error(transparent)]
    FileSystem(#[from] FileSystemError),
    #[error(
        "volume {name}: {source}; to use the existing data, set its PersistentVolume's fsType to that file system, or \
         volumeMode: Block; to start empty, create a new claim"
    )]
    Content { name: String, source: FileSystemError },
    #[error(
        "volume {name}: {source}; take a snapshot, create a PersistentVolume for it with volumeMode: Block and run \
         `e2fsck -fy` in a pod, or restore a backup"
    )]
    Damaged { name: String, source: FileSystemError },
}

impl NodeError {
    /// Whether kubelet treats the error as final: it then assumes that nothing was done, and never calls the driver to
    /// undo it.
    pub fn is_final(&self) -> bool {
        !matches!(
            self.code(),
            Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::ResourceExhausted | Code::Aborted
        )
    }

    fn code(&self) -> Code {
        match self {
            NodeError::Missing(_)
            | NodeError::Malformed { .. }
            | NodeError::NotAbsolute { .. }
            | NodeError::Capability(_) => Code::InvalidArgument,
            NodeError::Locked(_) | NodeError::DeviceChanging | NodeError::Refused(Refusal::Detaching) => Code::Aborted,
            NodeError::InvalidName(_) | NodeError::NotAtPath { .. } => Code::NotFound,
            NodeError::StagedDifferently { .. } | NodeError::PublishedReadOnly { .. } => Code::AlreadyExists,
            NodeError::NotStaged(_)
            | NodeError::NotAdmitted
            | NodeError::Damaged { .. }
            | NodeError::PublishedElsewhere { .. }
            | NodeError::Refused(Refusal::Fenced { .. } | Refusal::Stale { .. }) => Code::FailedPrecondition,
            NodeError::Path { .. } | NodeError::Record(_) | NodeError::ShareMount(_) | NodeError::Trims(_) => {
                Code::Internal
            }
            NodeError::NotGrown { .. } | NodeError::Key(_) | NodeError::ShareWaits(_) | NodeError::WaitsForSpace(_) => {
                Code::Unavailable
            }
            NodeError::TooLarge { .. } => Code::OutOfRange,
            NodeError::Agent(error) => agent_code(error),
            NodeError::Mounts(MountsError::Read(_)) => Code::Internal,
            NodeError::Mounts(MountsError::Command(error)) => command_code(error),
            NodeError::FileSystem(error) | NodeError::Content { source: error, .. } => match error {
                FileSystemError::Unknown(_) => Code::InvalidArgument,
                FileSystemError::Missing(_)
                | FileSystemError::Other { .. }
                | FileSystemError::Holds { .. }
                | FileSystemError::Damaged { .. }
                | FileSystemError::NoBlkid(_)
                | FileSystemError::NotWhileMounted(_)
                | FileSystemError::TooSmall { .. } => Code::FailedPrecondition,
                FileSystemError::Command(error) => command_code(error),
                FileSystemError::Io { .. } | FileSystemError::Change { .. } => Code::Internal,
            },
        }
    }
}

impl From<NodeError> for Status {
    fn from(error: NodeError) -> Status {
        Status::new(error.code(), rpc::text(&error))
    }
}

fn agent_code(error: &AgentError) -> Code {
    match error {
        AgentError::Call(CallError::Unreachable { .. } | CallError::Silent(_)) | AgentError::Busy => Code::Unavailable,
        AgentError::Call(CallError::Garbled(_)) => Code::Internal,
        AgentError::Call(CallError::Refused { code, .. }) => match code {
            AgentCode::Malformed | AgentCode::Version => Code::Internal,
            AgentCode::NotFound => Code::NotFound,
            // Another attachment exists, is in use, or has taken over the volume.
            AgentCode::Exists | AgentCode::InUse | AgentCode::Refused | AgentCode::Fenced => Code::FailedPrecondition,
            AgentCode::Failed => Code::Internal,
            AgentCode::Pending | AgentCode::ShuttingDown => Code::Unavailable,
        },
    }
}

fn command_code(error: &CommandError) -> Code {
    match error {
        CommandError::Start { .. } | CommandError::Failed { .. } => Code::Internal,
        CommandError::TimedOut { .. } => Code::DeadlineExceeded,
        CommandError::Stuck => Code::Unavailable,
    }
}
