//! Commands that change the catalogue, and their encoding in the log.
//!
//! ```text
//! {"version":1,"command":{"kind":"delete_volume","body":{...}}}
//! ```
//!
//! JSON: the metadata plane has a few writes per second, and a person can read its log. Every command is idempotent:
//! applied twice, the second time changes nothing. Unknown fields, kinds and versions are errors, and are never
//! skipped.

use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};
use serde::{Deserialize, Serialize};

use crate::catalogue::{DiskState, Member, NodeState, Obstacle, Origin, is_zero};
use crate::error::DecodeError;
use crate::spec::{BalanceSettings, Goal, Labels, Limits, Name, Policy, VolumeSpec, WrappedKey, is_default};

/// Version of the commands that this build writes, and the newest that it can apply.
pub const COMMAND_VERSION: u32 = 1;
/// Longer commands are refused before they are proposed. The largest is a volume with five members, labels and a key,
/// about 4 KiB.
pub const COMMAND_BYTES_MAX: usize = 16 << 10;

/// The first version of log entries, and so of nodes, that knows nodes with several disks.
pub const SEVERAL_DISKS_VERSION: u16 = 4;
/// The first one that knows encrypted volumes and updates.
pub const KEYS_VERSION: u16 = 5;
/// The first one that allows [`crate::catalogue::VOLUMES_MAX`] volumes.
pub const MORE_VOLUMES_VERSION: u16 = 6;
/// The first version in which a removal can be changed to another replica.
pub const OTHER_REMOVAL_VERSION: u16 = 7;
/// The first version with moves, policies and surveys.
pub const MOVES_VERSION: u16 = 10;

/// The kinds of `COMMAND_VERSION`, to distinguish a newer command from a damaged one.
const KINDS: [&str; 27] = [
    "register_node",
    "set_node_state",
    "register_disk",
    "update_disk",
    "create_volume",
    "volume_replica_created",
    "volume_replica_refused",
    "resize_volume",
    "volume_resized",
    "volume_described",
    "set_volume_replicas",
    "set_volume_limits",
    "delete_volume",
    "volume_replica_deleted",
    "set_disk_state",
    "replace_replica",
    "replica_replaced",
    "set_overcommit",
    "forget_volume",
    "update_volume",
    "allow_more_volumes",
    "move_replica",
    "cancel_move",
    "move_cancelled",
    "set_balance",
    "set_disk_class",
    "set_volume_policy",
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "body", rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// A node registers its name and addresses: when it first joins, and whenever they have changed.
    RegisterNode(RegisterNode),
    SetNodeState(SetNodeState),
    /// A formatted disk joins; its whole capacity is free.
    RegisterDisk(RegisterDisk),
    /// Figures that a disk reports. Propose it when they have changed enough to matter for placement, not with every
    /// heartbeat.
    UpdateDisk(UpdateDisk),
    /// Creates a volume with the members that the planner chose.
    CreateVolume(CreateVolume),
    VolumeReplicaCreated(VolumeReplicaCreated),
    VolumeReplicaRefused(VolumeReplicaRefused),
    ResizeVolume(ResizeVolume),
    /// The volume's group has committed the new size.
    VolumeResized(VolumeResized),
    /// The volume's group has recorded the volume's description.
    VolumeDescribed(VolumeDescribed),
    /// Sets the number of replicas. Members are then added or removed one after the other.
    SetVolumeReplicas(SetVolumeReplicas),
    /// Sets the limits for the volume's I/O rates.
    SetVolumeLimits(SetVolumeLimits),
    /// Deletes a volume: every member becomes a tombstone.
    DeleteVolume(DeleteVolume),
    VolumeReplicaDeleted(VolumeReplicaDeleted),
    /// Sets the state of a disk: requested by an operator, or the end of a removal.
    SetDiskState(SetDiskState),
    /// Starts to replace, add or remove a replica, as planned.
    ReplaceReplica(ReplaceReplica),
    /// The group has committed the change of its members; a former replica becomes a tombstone.
    ReplicaReplaced(ReplicaReplaced),
    /// Sets the overcommit ratio. Existing volumes stay as they are.
    SetOvercommit(SetOvercommit),
    /// Removes a volume that is being deleted, and frees its name, although nodes that are away still have replicas of
    /// it. They delete these when they are back.
    ForgetVolume(ForgetVolume),
    /// Replaces the wrapped key of a volume, or removes a label.
    UpdateVolume(UpdateVolume),
    /// Raises the limit of volumes to [`crate::catalogue::VOLUMES_MAX`].
    AllowMoreVolumes(AllowMoreVolumes),
    /// Starts to replace a replica whose disk stays in use.
    MoveReplica(MoveReplica),
    /// Asks the group to give up the new replica of a move, or of another replacement.
    CancelMove(NewReplica),
    /// The group has done so; the replica becomes a tombstone.
    MoveCancelled(NewReplica),
    SetBalance(BalanceSettings),
    SetDiskClass(SetDiskClass),
    SetVolumePolicy(SetVolumePolicy),
}

/// The fields are those of [`ReplaceReplica`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveReplica {
    pub volume: VolumeId,
    pub old: ReplicaId,
    pub new: Member,
    pub planned_at: u64,
    pub goal: Goal,
}

impl MoveReplica {
    pub(crate) fn replacement(&self) -> ReplaceReplica {
        let MoveReplica { volume, old, new, planned_at, .. } = *self;
        ReplaceReplica { volume, old: Some(old), new: Some(new), planned_at, lost: false, instead_of: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewReplica {
    pub volume: VolumeId,
    pub replica: ReplicaId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetDiskClass {
    pub disk: DiskId,
    pub class: Name,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetVolumePolicy {
    pub volume: VolumeId,
    pub policy: Policy,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AllowMoreVolumes {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterNode {
    pub node: NodeId,
    pub name: Name,
    pub peer_address: String,
    pub api_address: String,
    pub zone: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetNodeState {
    pub node: NodeId,
    pub state: NodeState,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterDisk {
    pub disk: DiskId,
    pub node: NodeId,
    pub capacity_bytes: u64,
    /// The node uses this disk and no other with its number: former ones are gone. Their replicas are created again
    /// elsewhere. A former disk counts as permanently lost if every group on it has a quorum without it.
    pub only: bool,
    /// See [`crate::catalogue::Disk::number`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub number: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpdateDisk {
    pub disk: DiskId,
    pub capacity_bytes: u64,
    /// Values above the capacity count as the capacity.
    pub free_bytes: u64,
    /// The disk failed while it was in use. Permanent: the disk never returns under its identifier, so this also
    /// confirms all pending deletions on it.
    pub failed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetDiskState {
    pub disk: DiskId,
    /// `Failed` declares the disk permanently lost, as if it had failed.
    pub state: DiskState,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplaceReplica {
    /// A volume, or the metadata plane under the volume identifier of its group.
    pub volume: VolumeId,
    /// The replica to replace or remove. `None`: a replica is added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<ReplicaId>,
    /// The new replica, with an identifier that was never used before. `None`: a replica is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<Member>,
    /// The catalogue's revision for which the place was chosen.
    pub planned_at: u64,
    /// The node has no usable data of the old replica. It is removed although the volume then has too few replicas: a
    /// disk can have only one replica of a group, and there may be no other disk for the next one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// A replica that is being added and will not arrive: it is given up and deleted. `new` replaces the same `old` in
    /// its place; without `new` and `old`, the group returns to its members.
    ///
    /// With `old` and without `new`: a member that is being removed. It stays, and `old` is removed in its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instead_of: Option<ReplicaId>,
}

impl ReplaceReplica {
    /// Whether this removes another member instead of `surplus`, which is being removed.
    pub(crate) fn changes_removal_of(&self, surplus: Option<ReplicaId>) -> bool {
        self.old.is_some() && self.new.is_none() && self.instead_of.is_some() && self.instead_of == surplus
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaReplaced {
    pub volume: VolumeId,
    /// The new replica; if none was added, the one that was removed.
    pub replica: ReplicaId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetOvercommit {
    /// Percentage of the disks' capacity; within the bounds of [`crate::spec::check_overcommit`].
    pub percent: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateVolume {
    /// Generated by the proposer, never used before.
    pub volume: VolumeId,
    pub name: Name,
    pub spec: VolumeSpec,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The snapshot that the volume is created from; `None`: the volume starts empty. With a snapshot there may be
    /// fewer members than replicas: the others are added later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// A clone has the present key of its origin instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<WrappedKey>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy: Policy,
    /// The clone begins on the disks of its snapshot although they cannot promise it its size.
    #[serde(default, skip_serializing_if = "is_default")]
    pub borrows_space: bool,
    pub members: Vec<Member>,
    /// The catalogue's revision for which the members were planned.
    pub planned_at: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeReplicaCreated {
    pub volume: VolumeId,
    pub replica: ReplicaId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeReplicaRefused {
    pub volume: VolumeId,
    pub replica: ReplicaId,
    pub obstacle: Obstacle,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResizeVolume {
    pub volume: VolumeId,
    pub size_bytes: u64,
    /// `None`: any generation.
    pub expected_generation: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeResized {
    pub volume: VolumeId,
    pub size_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeDescribed {
    pub volume: VolumeId,
    /// The number of replicas in the recorded description.
    pub replicas: u8,
    #[serde(default, skip_serializing_if = "Limits::are_none")]
    pub limits: Limits,
    #[serde(default, skip_serializing_if = "is_default")]
    pub updates: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpdateVolume {
    pub volume: VolumeId,
    /// Only for a volume that has a key.
    pub key: Option<WrappedKey>,
    pub remove_label: Option<String>,
    /// `None`: any generation.
    pub expected_generation: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetVolumeReplicas {
    pub volume: VolumeId,
    pub replicas: u8,
    /// `None`: any generation.
    pub expected_generation: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetVolumeLimits {
    pub volume: VolumeId,
    pub limits: Limits,
    /// `None`: any generation.
    pub expected_generation: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteVolume {
    pub volume: VolumeId,
    /// `None`: any generation.
    pub expected_generation: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForgetVolume {
    pub volume: VolumeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeReplicaDeleted {
    pub volume: VolumeId,
    pub replica: ReplicaId,
}

const _: () = assert!(COMMAND_VERSION == 1 && COMMAND_BYTES_MAX == 16384, "the texts of DecodeError name both");

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<C> {
    version: u32,
    command: C,
}

/// The fields that all versions have; the rest is parsed only when these are known.
#[derive(Deserialize)]
struct Head {
    kind: String,
}

impl Command {
    pub fn encode(&self) -> Vec<u8> {
        let envelope = Envelope { version: COMMAND_VERSION, command: self };
        serde_json::to_vec(&envelope).expect("commands are plain structures with textual keys")
    }

    /// The first version of log entries that has the kind and its fields, starting at 1. For bytes that are not a
    /// command, 1.
    pub fn version(bytes: &[u8]) -> u16 {
        Self::decode(bytes).map_or(1, |command| command.first_version())
    }

    /// See [`Command::version`].
    pub fn first_version(&self) -> u16 {
        match self {
            Command::MoveReplica(_)
            | Command::CancelMove(_)
            | Command::MoveCancelled(_)
            | Command::SetBalance(_)
            | Command::SetDiskClass(_)
            | Command::SetVolumePolicy(_) => MOVES_VERSION,
            Command::CreateVolume(create) if create.borrows_space || create.policy != *Policy::NONE => MOVES_VERSION,
            Command::ReplaceReplica(ReplaceReplica { old: Some(_), new: None, instead_of: Some(_), .. }) => {
                OTHER_REMOVAL_VERSION
            }
            Command::AllowMoreVolumes(_) => MORE_VOLUMES_VERSION,
            Command::UpdateVolume(_)
            | Command::CreateVolume(CreateVolume { key: Some(_), .. })
            | Command::VolumeDescribed(VolumeDescribed { updates: 1.., .. }) => KEYS_VERSION,
            Command::VolumeDescribed(_) | Command::SetOvercommit(_) | Command::SetVolumeLimits(_) => 2,
            Command::RegisterDisk(RegisterDisk { number: 1.., .. }) => SEVERAL_DISKS_VERSION,
            Command::ForgetVolume(_) | Command::ReplaceReplica(ReplaceReplica { instead_of: Some(_), .. }) => 3,
            _ => 1,
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(DecodeError::TooLarge { bytes: bytes.len() });
        }
        let malformed = |error: serde_json::Error| DecodeError::Malformed { detail: error.to_string() };
        let value: Envelope<serde_json::Value> = serde_json::from_slice(bytes).map_err(malformed)?;
        if value.version != COMMAND_VERSION {
            return Err(DecodeError::UnknownVersion { version: value.version });
        }
        let head: Head = serde_json::from_value(value.command.clone()).map_err(malformed)?;
        if !KINDS.contains(&head.kind.as_str()) {
            return Err(DecodeError::UnknownKind { kind: head.kind.chars().take(80).collect() });
        }
        serde_json::from_value(value.command).map_err(malformed)
    }
}
