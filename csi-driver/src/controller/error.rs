//! Why an RPC of the controller service failed, and the gRPC code for each reason. The sidecars show the text in the
//! events of the claim, the pod or the snapshot.

use std::time::Duration;

use holdfast_reasons::Reason;
use tonic::{Code, Status};

use super::cluster::ClusterError;
use super::page::PageError;
use super::spec::SpecError;
use crate::capability::CapabilityError;
use crate::locks::Locked;
use crate::rpc;

#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    #[error("the request lacks {0}")]
    Missing(&'static str),
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(transparent)]
    Capability(#[from] CapabilityError),
    #[error(transparent)]
    Page(#[from] PageError),
    #[error(transparent)]
    Locked(#[from] Locked),
    #[error("volume {0:?} does not exist")]
    UnknownVolume(String),
    #[error("snapshot {0:?} does not exist")]
    UnknownSnapshot(String),
    #[error("snapshot {name} already exists, of volume {volume}")]
    OtherSource { name: String, volume: String },
    #[error("snapshot {snapshot} does not belong to group {group}")]
    OtherGroup { snapshot: String, group: String },
    #[error("starting_offset {0} is negative")]
    Offset(i64),
    #[error("group snapshot {0:?} does not exist")]
    UnknownGroup(String),
    #[error("snapshot {snapshot} is in use: volume {volume} is still being created from it")]
    SnapshotUsed { snapshot: String, volume: String },
    #[error("the VolumeSnapshotClass parameter {0} is not known; there is only holdfast.dev/store, and not for groups")]
    SnapshotParameter(String),
    #[error("backup {name}: {why}")]
    Backup { name: String, why: String },
    #[error("Kubernetes node {0:?} does not exist")]
    UnknownNode(String),
    #[error("volume {name} already exists, but {how}")]
    Differs { name: String, how: String },
    #[error("volume {name}: {message}")]
    Refused { name: String, code: Code, message: String },
    #[error("volume {name}: timed out after {} s, still in progress: {why}", .within.as_secs())]
    Pending { name: String, within: Duration, why: String },
    #[error("volume {name} is attached to node {node}")]
    Attached { name: String, node: String },
    #[error("volume {0} has no leader, so it is unknown which node has it attached")]
    NotLed(String),
    #[error(
        "volume {0} is shared, and a storage node of a former version does not report its holders: finish the update"
    )]
    HoldersUnknown(String),
    #[error("share {name} has no server, which alone knows its nodes: {why}")]
    Unserved { name: String, why: String },
    #[error(
        "volume {0} was not created as a file system for several nodes: clone it to a claim that is ReadWriteMany, or use \
         it as ReadWriteOnce"
    )]
    NoShare(String),
    #[error(
        "volume {0} is a file system for several nodes, and no raw device: clone it to a claim with volumeMode: Block"
    )]
    NoDevice(String),
    #[error(
        "volume {0} belongs to a Keyspace, an S3Store or a TableStore, so no pod can attach it: connect to the endpoint in the status of that"
    )]
    OnlyForServers(String),
    #[error(
        "a mirror holds volume {0}, because this site is not its primary; see: kubectl get volumemirrors --output wide"
    )]
    HeldByMirror(String),
    #[error("volume {0} is being reverted to a snapshot; see: kubectl get volumereverts --output wide")]
    Reverting(String),
    #[error("volume {0} is kept in the trash; see: kubectl holdfast trash list")]
    InTrash(String),
    #[error("the annotation holdfast.dev/trashPeriod of the PersistentVolume {name} is invalid: {expected}")]
    TrashPeriod { name: String, expected: &'static str },
    #[error("volume {0} is not created yet")]
    NotCreated(String),
    #[error("volume {0} lost its Volume object; it is deleted once the operator has created that object again")]
    NoObject(String),
    #[error(
        "another volume has the name {name} now, and is not deleted with this claim: copy it if it is needed, then run: \
         holdfast volume delete {other_id}"
    )]
    AnotherVolume { name: String, other_id: String },
    #[error("volume {0} is being deleted and cannot be attached any more")]
    Deleting(String),
    #[error("a volume cannot shrink: it has {now} bytes, and at most {limit} are requested")]
    Shrink { now: u64, limit: u64 },
    #[error("cannot grow the replica on disk {disk} of node {node}: {growth} bytes are needed, {space} are available")]
    NoSpace { node: String, disk: String, space: u64, growth: u64 },
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("Kubernetes API request failed")]
    Kubernetes(#[from] Box<kube::Error>),
    #[error("the Kubernetes API did not answer within {} s", .0.as_secs())]
    Silent(Duration),
}

impl From<kube::Error> for ControllerError {
    fn from(error: kube::Error) -> ControllerError {
        ControllerError::Kubernetes(Box::new(error))
    }
}

impl ControllerError {
    fn code(&self) -> Code {
        match self {
            ControllerError::Missing(_)
            | ControllerError::Capability(_)
            | ControllerError::NoShare(_)
            | ControllerError::NoDevice(_)
            | ControllerError::OnlyForServers(_)
            | ControllerError::SnapshotParameter(_)
            | ControllerError::OtherGroup { .. } => Code::InvalidArgument,
            ControllerError::Spec(error) => match error {
                SpecError::Range | SpecError::Size { .. } | SpecError::SmallerThanSource { .. } => Code::OutOfRange,
                SpecError::NoName
                | SpecError::Capability(_)
                | SpecError::Parameter { .. }
                | SpecError::UnknownParameter(_)
                | SpecError::ForeignParameter { .. }
                | SpecError::OtherCluster { .. }
                | SpecError::Source
                | SpecError::Apart(_)
                | SpecError::UnknownMutable(_) => Code::InvalidArgument,
            },
            ControllerError::Page(PageError::Negative) => Code::InvalidArgument,
            ControllerError::Offset(_) => Code::OutOfRange,
            ControllerError::Page(PageError::Token(_)) | ControllerError::Locked(_) => Code::Aborted,
            ControllerError::UnknownVolume(_)
            | ControllerError::UnknownSnapshot(_)
            | ControllerError::UnknownGroup(_)
            | ControllerError::UnknownNode(_) => Code::NotFound,
            ControllerError::Differs { .. } | ControllerError::OtherSource { .. } => Code::AlreadyExists,
            ControllerError::Refused { code, .. } => *code,
            ControllerError::Pending { .. } | ControllerError::Silent(_) => Code::DeadlineExceeded,
            ControllerError::Attached { .. }
            | ControllerError::AnotherVolume { .. }
            | ControllerError::Backup { .. }
            | ControllerError::SnapshotUsed { .. }
            | ControllerError::Deleting(_) => Code::FailedPrecondition,
            ControllerError::NotLed(_)
            | ControllerError::HoldersUnknown(_)
            | ControllerError::Unserved { .. }
            | ControllerError::HeldByMirror(_)
            | ControllerError::Reverting(_)
            | ControllerError::InTrash(_)
            | ControllerError::TrashPeriod { .. }
            | ControllerError::NotCreated(_)
            | ControllerError::NoObject(_) => Code::Unavailable,
            // The resizer treats this code as final, and reports it in the claim.
            ControllerError::Shrink { .. } | ControllerError::NoSpace { .. } => Code::OutOfRange,
            ControllerError::Cluster(error) => match error {
                ClusterError::File { .. } | ClusterError::Credentials(_) => Code::Unavailable,
                ClusterError::Call(error) if error.reason() == Some(Reason::UnknownVolume) => Code::NotFound,
                ClusterError::Call(error) => error.code(),
            },
            ControllerError::Kubernetes(error) => match &**error {
                kube::Error::Api(status) if status.code == 404 => Code::NotFound,
                kube::Error::Api(status) if status.code == 409 => Code::Aborted,
                // The object's validation rules refused the change.
                kube::Error::Api(status) if status.code == 422 => Code::InvalidArgument,
                kube::Error::Api(status) if status.code == 403 => Code::PermissionDenied,
                _ => Code::Unavailable,
            },
        }
    }
}

impl From<ControllerError> for Status {
    fn from(error: ControllerError) -> Status {
        Status::new(error.code(), rpc::text(&error))
    }
}
