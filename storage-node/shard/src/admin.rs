//! Requests of the control API to a shard, and the replies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_consensus::{Member, Standing};
use holdfast_storage_node_metadata::catalogue::{BootstrapError, InitialMember, Origin};
use holdfast_storage_node_metadata::command::Command;
use holdfast_storage_node_metadata::load::Loads;
use holdfast_storage_node_metadata::planner::PlanError;
use holdfast_storage_node_metadata::spec::{Labels, Name, Policy, VolumeSpec, WrappedKey};
use holdfast_storage_node_metadata::{Catalogue, Outcome};
use holdfast_storage_node_replica::rebuild::RebuildProgress;
use holdfast_storage_node_store::chunk::{Changes, Counters, Space};
use holdfast_storage_node_store::group::Usage;
use holdfast_storage_node_volume::volume::SNAPSHOTS_MAX;
use holdfast_storage_node_volume::{Access, Attachment};
use holdfast_types::block::HOLDERS_MAX;
use holdfast_types::id::{DiskId, GroupId, NodeId, ReplicaId, SnapshotId, VolumeId};
use holdfast_types::log::{LogIndex, Term};
use holdfast_wire_protocol::session::{Epoch, Instance};

use crate::lives::SetBack;
use crate::survivor::{SalvageStep, Survivor, SurvivorError};

#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// Creates this node's replica of the metadata group. Every initial member must get the same list.
    Bootstrap { initial_members: Vec<InitialMember> },
    /// Changes the catalogue, at the metadata leader.
    Change(Command),
    /// Plans a volume and records it in the catalogue, at the metadata leader.
    CreateVolume(NewVolume),
    /// Returns the current catalogue, linearizable.
    Catalogue,
    /// Returns what the metadata leader has surveyed.
    Loads,
    /// Attaches a volume on behalf of a holder, at the volume's leader.
    Attach(AttachVolume),
    /// Detaches the attachment of `epoch`, at the volume's leader.
    Detach { volume: VolumeId, epoch: Epoch },
    /// Takes a snapshot of a volume, at the volume's leader. Repeating the request is harmless, because the caller
    /// chooses the snapshot's identifier. With `held`, fails unless writes are still paused for this snapshot.
    TakeSnapshot { volume: VolumeId, snapshot: SnapshotId, name: String, held: bool },
    /// Pauses a volume's writes, at its leader, until `TakeSnapshot` of this snapshot with `held`, or until `within`
    /// has passed; zero resumes them immediately. Snapshots of several volumes whose writes were all paused show the
    /// same point in time.
    PauseWrites { volume: VolumeId, snapshot: SnapshotId, within: Duration },
    /// Deletes a snapshot, at the volume's leader. Succeeds if the snapshot does not exist.
    DeleteSnapshot { volume: VolumeId, snapshot: SnapshotId },
    /// Lists the slots of sixteen blocks, from `from_slot` on, that hold data in a snapshot; with `base`, an older
    /// snapshot, those that changed since `base`. Any replica with both snapshots on its disk answers; if one is
    /// missing, only the leader does.
    SnapshotBlocks { volume: VolumeId, snapshot: SnapshotId, base: Option<SnapshotId>, from_slot: u64 },
    /// Reads blocks of a snapshot past the page cache. Answered like `SnapshotBlocks`.
    ReadSnapshot { volume: VolumeId, snapshot: SnapshotId, first_block: u64, count: u32 },
    /// Reports how much of this node's disk a volume or one of its snapshots uses. If the snapshot is missing here,
    /// only the leader answers.
    Measure { volume: VolumeId, snapshot: Option<SnapshotId> },
    /// Reads the replica on this disk, with or without a quorum.
    Salvage { volume: VolumeId, step: SalvageStep },
    /// Reports what this node itself knows, without asking other nodes.
    Report,
    /// Reports the same for the named volumes only, or for all volumes if the list is empty.
    Volumes { volumes: Vec<VolumeId> },
    /// Reports how full this node's disk is.
    Usage,
    /// Sets whether snapshots and moves must leave the space that is promised to other volumes, until the shard ends. New
    /// replicas of `repaired_volumes` may take it.
    KeepPromises { is_enabled: bool, repaired_volumes: BTreeSet<VolumeId> },
}

impl AdminRequest {
    /// The volume whose replica answers; `None`: the metadata group or the shard itself does.
    pub fn volume(&self) -> Option<VolumeId> {
        match self {
            AdminRequest::Attach(attach) => Some(attach.volume),
            AdminRequest::Detach { volume, .. }
            | AdminRequest::TakeSnapshot { volume, .. }
            | AdminRequest::PauseWrites { volume, .. }
            | AdminRequest::DeleteSnapshot { volume, .. }
            | AdminRequest::SnapshotBlocks { volume, .. }
            | AdminRequest::ReadSnapshot { volume, .. }
            | AdminRequest::Salvage { volume, .. }
            | AdminRequest::Measure { volume, .. } => Some(*volume),
            AdminRequest::Bootstrap { .. }
            | AdminRequest::Change(_)
            | AdminRequest::CreateVolume(_)
            | AdminRequest::Catalogue
            | AdminRequest::Loads
            | AdminRequest::Report
            | AdminRequest::Volumes { .. }
            | AdminRequest::KeepPromises { .. }
            | AdminRequest::Usage => None,
        }
    }
}

/// An attachment to make. The holder's agent opens its own sessions under the epoch in the reply.
#[derive(Clone, Debug)]
pub struct AttachVolume {
    pub volume: VolumeId,
    pub holder: String,
    /// Random; generated by the event loop for this call only.
    pub instance: Instance,
    pub access: Access,
    /// Only for exclusive access.
    pub take_over: bool,
    /// The node that should lead the volume from then on, if it has a replica that can: the one nearest to the holder.
    pub lead: Option<NodeId>,
}

/// A volume to plan. The event loop generates the identifiers, because randomness is available only there.
#[derive(Clone, Debug)]
pub struct NewVolume {
    pub volume: VolumeId,
    /// Identifiers for the replicas; as many as the specification asks for.
    pub replicas: Vec<ReplicaId>,
    pub name: Name,
    pub spec: VolumeSpec,
    /// Names of nodes that get a replica if possible.
    pub preferred: Vec<String>,
    pub policy: Box<Policy>,
    pub labels: Labels,
    pub key: Option<WrappedKey>,
    pub origin: Option<NewOrigin>,
}

/// The snapshot that a clone begins with.
#[derive(Clone, Debug)]
pub struct NewOrigin {
    pub origin: Origin,
    /// Nodes that have the snapshot on their disks.
    pub holders: Vec<NodeId>,
}

#[derive(Clone, Debug)]
pub enum AdminReply {
    Bootstrapped,
    Changed(Outcome),
    /// A volume with that name exists already; `same`: with the same specification and origin.
    Exists {
        volume: VolumeId,
        same: bool,
    },
    NotPlaced(PlanError),
    Catalogue(Arc<Catalogue>),
    Loads(Arc<Loads>),
    /// `already`: the volume was attached to this holder before, under the same epoch.
    Attached {
        epoch: Epoch,
        already: bool,
    },
    /// The epoch has ended, now or earlier.
    Detached,
    /// The snapshot exists, since now or earlier, and contains the volume as of this index of its log.
    SnapshotTaken {
        index: LogIndex,
    },
    /// The snapshot does not exist any more.
    SnapshotDeleted,
    /// The volume's writes are paused, or resumed if `within` was zero.
    WritesPaused,
    SnapshotBlocks {
        changes: Changes,
        /// Size of the volume when the snapshot was taken.
        size_bytes: u64,
    },
    SnapshotData(Bytes),
    Measured(Space),
    Survivor(Result<Box<Survivor>, SurvivorError>),
    Report(Box<ShardReport>),
    /// `stall`: that of the disk with these replicas.
    Volumes {
        volumes: Vec<VolumeReport>,
        stall: Option<Stall>,
    },
    /// `lost`: replicas of which the disk has no usable data left.
    Usage {
        usage: Usage,
        lost: Vec<(GroupId, ReplicaId)>,
        stall: Option<Stall>,
    },
    PromisesSet,
    Failed(AdminError),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// Send the request to `leader`, or to any other node if it is `None`.
    #[error("this node does not lead the group that the request is for")]
    NotLeader { leader: Option<NodeId> },
    #[error("this node is not among the initial members of the metadata group")]
    NotAnInitialMember,
    #[error("the metadata group was bootstrapped before, with other members")]
    BootstrappedOtherwise,
    #[error(transparent)]
    InitialMembers(BootstrapError),
    #[error("failed to create the replica on the disk: {reason}")]
    Disk { reason: String },
    #[error("this node has no replica of the volume")]
    NoReplica,
    #[error("the range is empty, too long, or beyond the end of the snapshot at {size_bytes}")]
    OutsideSnapshot { size_bytes: u64 },
    #[error("invalid holder name: {reason}")]
    Holder { reason: String },
    #[error(
        "attached to {holder} (epoch {}): detach it there, or take it over, which permanently fences that holder",
        epoch.0
    )]
    AttachedElsewhere { holder: String, epoch: Epoch },
    #[error("the volume is shared by {HOLDERS_MAX} hosts, which is the maximum: detach it from one of them")]
    TooManyHolders,
    #[error("epoch {} was never granted, the latest is {}", epoch.0, latest.0)]
    UnknownEpoch { epoch: Epoch, latest: Epoch },
    #[error("another attachment of the volume is in progress; try again")]
    AttachmentUnderWay,
    #[error("node {node} runs a version that cannot read this log entry: upgrade it first")]
    Outdated { node: NodeId },
    #[error("this change needs to know the version of node {node}, which has not connected yet: wait, or start it")]
    VersionUnknown { node: NodeId },
    #[error("invalid snapshot name: {reason}")]
    SnapshotName { reason: String },
    #[error("the volume has another snapshot with this name or identifier: {name}, {snapshot}")]
    SnapshotConflict { snapshot: SnapshotId, name: String },
    #[error("writes were not paused for the snapshot any more; try again")]
    NotPaused,
    #[error("the volume's writes are paused for snapshot {snapshot} of another group snapshot; try again")]
    PausedForOther { snapshot: SnapshotId },
    #[error("the volume has {SNAPSHOTS_MAX} snapshots, which is the maximum; delete some")]
    TooManySnapshots,
    #[error("too many disks with a replica of the volume are full; delete volumes or snapshots, or add disks")]
    NoSpace,
    #[error("the volume has no snapshot {snapshot}; list its snapshots to see which exist")]
    UnknownSnapshot { snapshot: SnapshotId },
    #[error("snapshot {snapshot} is not on the disk yet; try again")]
    SnapshotNotReady { snapshot: SnapshotId },
    #[error("snapshot {base} is not older than {snapshot}: swap the two")]
    NotOlder { base: SnapshotId, snapshot: SnapshotId },
    #[error("this replica cannot read a part of the snapshot: {reason}")]
    SnapshotDamaged { reason: String },
}

/// The state of a shard, as the shard itself knows it.
#[derive(Clone, Debug)]
pub struct ShardReport {
    pub disk: DiskId,
    pub boot_epoch: u64,
    pub usage: Usage,
    pub metadata: Option<ReplicaReport>,
    /// As that replica has applied it. A change has to copy it while this is kept.
    pub catalogue: Option<Arc<Catalogue>>,
    pub volumes: Vec<VolumeReport>,
    /// Replicas of which the disk has no usable data, and why.
    pub damaged: Vec<(GroupId, ReplicaId, String)>,
    /// Errors found on the disk since the start, and repairs.
    pub counters: Counters,
    pub log_damage: LogDamageReport,
    /// Set if this start found that the disk was set back to an older state, or if its replicas are not whole yet since
    /// then.
    pub set_back: Option<SetBack>,
    pub scrub: ScrubReport,
    pub stall: Option<Stall>,
    /// How long the last flush took, if all have been slow for a while.
    pub slow_flush: Option<Duration>,
    /// Nodes that share a group with this one: identifier, connected, suspected.
    pub peers: Vec<(NodeId, bool, bool)>,
}

/// A disk on which operations wait, and which has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    pub duration: Duration,
    /// The storage below the disk refuses writes for lack of space. Otherwise the disk does not answer.
    pub lacks_space: bool,
}

#[derive(Clone, Debug)]
pub struct ReplicaReport {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub standing: Standing,
    pub term: Term,
    pub leader: Option<NodeId>,
    pub serving: bool,
    pub last: LogIndex,
    pub flushed: LogIndex,
    pub committed: LogIndex,
    pub applied: LogIndex,
    pub checkpointed: LogIndex,
    /// False after damage to the log, until the replica has followed an elected leader to the end of that leader's log.
    pub may_vote: bool,
    /// The replica is being rebuilt, and applies nothing meanwhile.
    pub rebuilding: bool,
    pub voters: usize,
    /// False for a learner, and for a replica that is not a member any more.
    pub votes: bool,
    /// The configuration in force. During a membership change `members` is the new one and `outgoing` the old one.
    pub members: Vec<Member>,
    pub outgoing: Vec<Member>,
    /// The other replicas, as this one knows them while it leads: replica, flushed index, reachable.
    pub peers: Vec<(ReplicaId, LogIndex, bool)>,
    /// Why the replica has stopped serving; `None` while it works.
    pub stopped: Option<String>,
    /// The node to upgrade before it can take part, if this replica leads.
    pub outdated: Option<NodeId>,
    pub doubt: Option<DoubtReport>,
}

/// A bad last batch may have had acknowledged entries, and voters that may have them have not taken part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DoubtReport {
    /// The election of this replica waits for the voters on these shards, at most for the time that is `left`.
    Waiting { shards: Vec<NodeId>, left: Duration },
    /// Since its start, this replica was elected without them, with a log that ended at `after`.
    Dropped { after: LogIndex },
}

#[derive(Clone, Debug)]
pub struct VolumeReport {
    pub volume: VolumeId,
    /// If this replica leads: the shards whose replicas make writes durable much later than the fastest one.
    pub slow: Vec<NodeId>,
    pub name: String,
    pub replica: ReplicaReport,
    pub size_bytes: u64,
    /// The latest epoch granted.
    pub epoch: Epoch,
    pub attachments: Vec<Attachment>,
    /// The encoded [`holdfast_storage_node_metadata::spec::Description`]; empty until one is recorded.
    pub description: Bytes,
    /// The voters have no space for more data of this volume, unless it is an index.
    pub are_disks_full: bool,
    /// With its snapshots it takes more than its size, and the rest of this disk is promised to other volumes.
    pub lacks_spare: bool,
    /// The only other voter, if this replica could go on without it.
    pub dispensable_voter: Option<ReplicaId>,
    /// Replicas that need entries which the leader's log does not have any more, as the leader knows them.
    pub lagging: Vec<ReplicaId>,
    /// Rebuilds that this replica serves, and the last rebuild of each peer since this replica began to lead.
    pub rebuilds: Vec<(ReplicaId, RebuildProgress)>,
    pub repair: RepairReport,
    /// The snapshots that this replica has applied, oldest first.
    pub snapshots: Vec<SnapshotReport>,
    /// Hashes of the last checkpoint and of the snapshots, by log index: equal on every replica that has the index.
    pub contents: Vec<(LogIndex, u128)>,
}

/// A snapshot on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotReport {
    pub snapshot: SnapshotId,
    pub name: String,
    pub index: LogIndex,
    /// Size of the volume at that index.
    pub size_bytes: u64,
    /// `None`: the snapshot is applied but not on the disk yet, or has been removed from the disk.
    pub held: Option<StoredSnapshot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    /// Equal on every replica. `None`: parts of the snapshot's map are lost on this replica.
    pub hash: Option<u128>,
    /// Size of the slots that the snapshot refers to, including slots that it shares.
    pub allocated_bytes: Option<u64>,
}

/// Corruption and repairs of a group's blocks on this disk since the start of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairReport {
    /// Slots of sixteen blocks in which corruption was found.
    pub corrupt_slots: u64,
    pub repaired_blocks: u64,
    /// Copies from other replicas that contradicted the block map here. Always zero, unless there is a bug.
    pub mismatches: u64,
    /// Slots that are requested from other replicas and not repaired yet.
    pub pending_slots: u64,
    /// Slots with blocks that no replica has any more.
    pub lost_slots: Vec<u64>,
    /// The same for snapshots, as a count.
    pub lost_snapshot_slots: u64,
    pub last: Option<LastRepair>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastRepair {
    pub from: NodeId,
    pub ago: Duration,
    pub first_block: u64,
}

/// Logs that were damaged when the disk was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDamageReport {
    /// Groups whose log was found damaged at this start.
    pub found: Vec<GroupId>,
    /// Groups that did not vote after this start, including those whose damage an earlier start had found.
    pub groups: u64,
    /// Those of `groups` that still follow a leader, or wait for one.
    pub following: Vec<GroupId>,
    /// Time since the last of them became whole.
    pub whole_ago: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubReport {
    pub running: bool,
    /// Passes completed since the start.
    pub passes: u64,
    /// Bytes read by the current pass, or by the last one.
    pub bytes: u64,
    /// Of the last pass: how long ago it ended, how long it took, and how many bytes it read.
    pub last: Option<(Duration, Duration, u64)>,
}
