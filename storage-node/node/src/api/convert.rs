//! Conversions between the types of the API and those of the layers below.

use holdfast_reasons::{Place, Reason};
use holdfast_storage_node_consensus::Standing;
use holdfast_storage_node_metadata::availability::{is_out_of_service, lacks_replica};
use holdfast_storage_node_metadata::catalogue::{
    Catalogue, Disk, DiskState, Node, NodeState, Placed, Placement, Volume, VolumeState,
};
use holdfast_storage_node_metadata::reason::Explanation;
use holdfast_storage_node_metadata::spec::{BalanceMode, BalanceSettings, Limits, Policy, Spread, check_address};
use holdfast_storage_node_metadata::{Outcome, Refusal};
use holdfast_storage_node_replica::rebuild::{RebuildPhase, RebuildProgress};
use holdfast_storage_node_shard::{AdminError, AdminReply, NodeAddress, ReplicaReport};
use holdfast_storage_node_volume::{Access, Attachment};
use holdfast_types::id::{DiskId, NodeId, ReplicaId, SnapshotId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use std::str::FromStr;
use tonic::{Code, Status};

pub(crate) fn parse<T: FromStr>(field: &'static str, text: &str) -> Result<T, Status>
where
    T::Err: std::fmt::Display,
{
    text.parse().map_err(|error| refuse(Code::InvalidArgument, Reason::InvalidArgument, &format!("{field}: {error}")))
}

/// Checks that a name or identifier was given.
pub(crate) fn given(field: &'static str, text: &str) -> Result<(), Status> {
    if text.is_empty() {
        return Err(refuse(
            Code::InvalidArgument,
            Reason::InvalidArgument,
            &format!("{field}: give a name or an identifier"),
        ));
    }
    Ok(())
}

/// Refuses control characters in text that is shown on terminals, which interpret them.
pub(crate) fn printable(field: &str, text: &str) -> Result<(), Status> {
    if text.chars().any(char::is_control) {
        let message = format!("{field}: control characters, such as a line feed, are not allowed");
        return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, &message));
    }
    Ok(())
}

pub(crate) fn addresses(nodes: Vec<v1::NodeAddress>) -> Result<Vec<NodeAddress>, Status> {
    let one = |address: v1::NodeAddress| {
        let node: NodeId = parse("node_id", &address.node_id)?;
        for (field, text) in [("peer_address", &address.peer_address), ("api_address", &address.api_address)] {
            let invalid = |error| refuse(Code::InvalidArgument, Reason::InvalidArgument, &format!("{field}: {error}"));
            check_address(text).map_err(invalid)?;
        }
        Ok(NodeAddress { node, peer: address.peer_address, api: address.api_address })
    };
    nodes.into_iter().map(one).collect()
}

/// `action`: empty if waiting is enough. `subject`: `kind/name`.
pub(crate) fn reason(code: Reason, message: String, action: &str, subject: String) -> v1::Reason {
    v1::Reason { code: code.to_string(), message, action: action.to_owned(), subject }
}

/// A reason whose action is the same in every state, and so comes from the table of reasons.
pub(crate) fn reason_from_table(code: Reason, message: String, subject: String) -> v1::Reason {
    reason(code, message, code.meaning_at(Place::Explain).action, subject)
}

pub(crate) fn explanation(explanation: Explanation) -> v1::Reason {
    let Explanation { code, message, action, subject } = explanation;
    reason(code, message, action, subject)
}

/// The result of a change of the catalogue. `Ok(true)`: it changed something.
pub(crate) fn changed(reply: AdminReply) -> Result<bool, Status> {
    match reply {
        AdminReply::Changed(Outcome::Applied) => Ok(true),
        AdminReply::Changed(Outcome::Unchanged) => Ok(false),
        AdminReply::Changed(Outcome::Refused(refusal)) => Err(refused(&refusal)),
        AdminReply::NotPlaced(error) => Err(refuse(Code::FailedPrecondition, error.code(), &error.to_string())),
        reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
    }
}

/// Refuses a request for a volume that is being deleted.
pub(crate) fn must_stay(volume: &Volume) -> Result<(), Status> {
    match volume.state {
        VolumeState::Deleting => Err(refused(&Refusal::Deleting { name: volume.name.clone() })),
        VolumeState::Creating | VolumeState::Ready => Ok(()),
    }
}

pub(crate) fn refused(refusal: &Refusal) -> Status {
    let code = match refusal {
        Refusal::Spec(_) | Refusal::Shrink { .. } => Code::InvalidArgument,
        Refusal::UnknownVolume { .. }
        | Refusal::UnknownNode { .. }
        | Refusal::UnknownDisk { .. }
        | Refusal::UnknownReplica { .. } => Code::NotFound,
        Refusal::NameTaken { .. } | Refusal::NameBeingDeleted { .. } | Refusal::VolumeDiffers { .. } => {
            Code::AlreadyExists
        }
        Refusal::GenerationMismatch { .. } | Refusal::StalePlan { .. } => Code::Aborted,
        Refusal::Limit { .. } => Code::ResourceExhausted,
        Refusal::Deleting { .. }
        | Refusal::NodeRemoved { .. }
        | Refusal::DiskRetired { .. }
        | Refusal::DiskMoved { .. }
        | Refusal::Unsafe { .. } => Code::FailedPrecondition,
    };
    refuse(code, refusal.code(), &refusal.to_string())
}

/// For `NotLeader`, callers prefer `refusal::not_leader`, which adds a hint that this error does not contain.
pub(crate) fn failed(error: &AdminError) -> Status {
    let (code, reason) = match error {
        AdminError::NotLeader { .. } => (Code::Unavailable, Reason::NotLeader),
        AdminError::NotAnInitialMember | AdminError::BootstrappedOtherwise | AdminError::Disk { .. } => {
            (Code::FailedPrecondition, Reason::Refused)
        }
        AdminError::InitialMembers(_) => (Code::InvalidArgument, Reason::InvalidArgument),
        AdminError::NoReplica => (Code::NotFound, Reason::NoReplica),
        AdminError::Holder { .. } => (Code::InvalidArgument, Reason::InvalidArgument),
        AdminError::AttachedElsewhere { .. } => (Code::FailedPrecondition, Reason::Held),
        AdminError::TooManyHolders => (Code::ResourceExhausted, Reason::TooManyHolders),
        AdminError::UnknownEpoch { .. } => (Code::FailedPrecondition, Reason::UnknownEpoch),
        AdminError::AttachmentUnderWay => (Code::Unavailable, Reason::AttachmentUnderWay),
        AdminError::Outdated { .. } => (Code::FailedPrecondition, Reason::NodeOutdated),
        AdminError::VersionUnknown { .. } => (Code::Unavailable, Reason::NotReady),
        AdminError::SnapshotName { .. } => (Code::InvalidArgument, Reason::InvalidArgument),
        AdminError::SnapshotConflict { .. } => (Code::AlreadyExists, Reason::SnapshotConflict),
        AdminError::NotPaused | AdminError::PausedForOther { .. } => (Code::Aborted, Reason::NotPaused),
        AdminError::TooManySnapshots => (Code::ResourceExhausted, Reason::TooManySnapshots),
        AdminError::NoSpace => (Code::ResourceExhausted, Reason::NoSpace),
        AdminError::UnknownSnapshot { .. } => (Code::NotFound, Reason::UnknownSnapshot),
        AdminError::SnapshotNotReady { .. } => (Code::Unavailable, Reason::SnapshotNotReady),
        AdminError::NotOlder { .. } => (Code::InvalidArgument, Reason::InvalidArgument),
        AdminError::OutsideSnapshot { .. } => (Code::OutOfRange, Reason::InvalidArgument),
        AdminError::SnapshotDamaged { .. } => (Code::DataLoss, Reason::SnapshotDamaged),
    };
    refuse(code, reason, &error.to_string())
}

pub(crate) fn access(request: &v1::AttachVolumeRequest) -> Result<Access, Status> {
    let invalid = |message| Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, message));
    match v1::Access::try_from(request.access) {
        Ok(v1::Access::Exclusive) => Ok(Access::Exclusive),
        Ok(_) if request.take_over => invalid("take_over: only an exclusive attachment takes a volume over"),
        Ok(v1::Access::Writer) => Ok(Access::Writer),
        Ok(v1::Access::Reader) => Ok(Access::Reader),
        Err(_) => invalid("access: this version knows only exclusive, writer and reader"),
    }
}

pub(crate) fn attachment(attachment: &Attachment) -> v1::Attachment {
    let access = match attachment.access {
        Access::Exclusive => v1::Access::Exclusive,
        Access::Writer => v1::Access::Writer,
        Access::Reader => v1::Access::Reader,
    };
    v1::Attachment { holder: attachment.holder.to_string(), epoch: attachment.epoch.0, access: access.into() }
}

pub(crate) fn role(replica: &ReplicaReport) -> v1::ReplicaRole {
    match replica.standing {
        Standing::Follower if !replica.votes => v1::ReplicaRole::Learner,
        Standing::Leader => v1::ReplicaRole::Leader,
        Standing::Follower => v1::ReplicaRole::Follower,
        Standing::PreCandidate | Standing::Candidate => v1::ReplicaRole::Candidate,
    }
}

pub(crate) fn rebuild(replica: ReplicaId, progress: &RebuildProgress) -> v1::Rebuild {
    let phase = match progress.phase {
        RebuildPhase::Waiting => v1::RebuildPhase::Waiting,
        RebuildPhase::Copying => v1::RebuildPhase::Copying,
        RebuildPhase::Done => v1::RebuildPhase::Done,
    };
    v1::Rebuild {
        replica_id: replica.to_string(),
        phase: phase.into(),
        slots_compared: progress.slots_compared,
        bytes_copied: progress.bytes_copied,
        bytes_listed: progress.bytes_listed,
    }
}

pub(crate) fn node_state(state: NodeState) -> v1::NodeState {
    match state {
        NodeState::Active => v1::NodeState::Active,
        NodeState::Draining => v1::NodeState::Draining,
        NodeState::Removing => v1::NodeState::Removing,
        NodeState::Removed => v1::NodeState::Removed,
        NodeState::Away => v1::NodeState::Away,
    }
}

fn disk_life(state: DiskState) -> v1::DiskLife {
    match state {
        DiskState::Active => v1::DiskLife::Active,
        DiskState::Removing => v1::DiskLife::Removing,
        DiskState::Removed => v1::DiskLife::Removed,
        DiskState::Failed => v1::DiskLife::Lost,
    }
}

pub(crate) fn spread(text: &str) -> Result<Spread, Status> {
    match text {
        "" | "node" => Ok(Spread::Node),
        "zone" => Ok(Spread::Zone),
        _ => Err(refuse(Code::InvalidArgument, Reason::InvalidSpec, "spread: must be node or zone")),
    }
}

/// The volume as the catalogue knows it, without what only its replicas know.
pub(crate) fn volume(catalogue: &Catalogue, id: VolumeId, volume: &Volume) -> v1::Volume {
    let is_move = |placement: &Placement<'_>| placement.goal().is_some() && !lacks_replica(catalogue, placement);
    let moving_in = catalogue.placement(id).filter(is_move).and_then(|placement| placement.target());
    let replicas = volume.members.iter().chain(volume.incoming()).map(|entry| {
        let node = catalogue.nodes().get(&entry.member.node);
        v1::ReplicaStatus {
            replica_id: entry.member.replica.to_string(),
            node_id: entry.member.node.to_string(),
            node_name: node.map_or_else(String::new, |node| node.name.to_string()),
            peer_address: node.map_or_else(String::new, |node| node.peer_address.clone()),
            disk_id: entry.member.disk.to_string(),
            created: entry.created,
            moving_in: moving_in.is_some_and(|target| target.replica == entry.member.replica),
            ..v1::ReplicaStatus::default()
        }
    });
    let state = match volume.state {
        VolumeState::Creating => v1::VolumeState::Creating,
        VolumeState::Ready => v1::VolumeState::Ready,
        VolumeState::Deleting => v1::VolumeState::Deleting,
    };
    v1::Volume {
        volume_id: id.to_string(),
        name: volume.name.to_string(),
        size_bytes: volume.spec.size_bytes,
        logical_block_bytes: volume.spec.logical_block_bytes,
        replicas_wanted: u32::from(volume.spec.replicas),
        state: state.into(),
        reason: holdfast_storage_node_metadata::reason::explain_volume(catalogue, id)
            .into_iter()
            .next()
            .map(explanation),
        generation: volume.generation,
        replicas: replicas.collect(),
        labels: volume.labels.clone().into_iter().collect(),
        wrapped_key: volume.key.clone().map(String::from).unwrap_or_default(),
        recorded: volume.noted.is_some(),
        limits: (volume.limits != Limits::default()).then(|| limits(volume.limits)),
        policy: (volume.policy != *Policy::NONE).then(|| policy(catalogue, &volume.policy)),
        origin_snapshot_id: volume.origin.map_or_else(String::new, |from| snapshot_id(from.volume, from.snapshot)),
        ..v1::Volume::default()
    }
}

fn policy(catalogue: &Catalogue, policy: &Policy) -> v1::VolumePolicy {
    v1::VolumePolicy {
        disk_class: policy.class.as_ref().map(ToString::to_string).unwrap_or_default(),
        apart: policy.apart.clone().unwrap_or_default(),
        near_node: policy.near.map(|node| catalogue.node_label(node)).unwrap_or_default(),
    }
}

pub(crate) fn balance(settings: BalanceSettings) -> v1::BalanceSettings {
    let BalanceSettings { mode, moves, bytes_per_second, delay_seconds } = settings;
    let mode = match mode {
        BalanceMode::Off => v1::BalanceMode::Off,
        BalanceMode::Needed => v1::BalanceMode::Needed,
        BalanceMode::Full => v1::BalanceMode::Full,
    };
    v1::BalanceSettings { mode: mode.into(), moves, bytes_per_second, delay_seconds }
}

fn limits(limits: Limits) -> v1::VolumeLimits {
    let Limits { read_iops, write_iops, read_bytes, write_bytes } = limits;
    v1::VolumeLimits { read_iops, write_iops, read_bytes, write_bytes }
}

/// The volume's identifier is a part of it, so that the snapshot can be found without a search.
pub(crate) fn snapshot_id(volume: VolumeId, snapshot: SnapshotId) -> String {
    format!("{volume}@{snapshot}")
}

pub(crate) fn disk(catalogue: &Catalogue, id: DiskId, disk: &Disk, placed: Placed) -> v1::ClusterDisk {
    let state = match disk.state {
        DiskState::Active if is_out_of_service(disk) => v1::DiskState::Failed,
        DiskState::Active | DiskState::Removing | DiskState::Removed => v1::DiskState::Formatted,
        DiskState::Failed => v1::DiskState::Failed,
    };
    v1::ClusterDisk {
        disk_id: id.to_string(),
        state: state.into(),
        capacity_bytes: disk.capacity_bytes,
        free_bytes: disk.free_bytes,
        placed_bytes: placed.bytes,
        replicas: placed.replicas,
        life: disk_life(disk.state).into(),
        placeable_bytes: catalogue.placeable_bytes(disk, placed),
        class: catalogue.disk_class(id).map(ToString::to_string).unwrap_or_default(),
        health: None,
    }
}

pub(crate) fn node(catalogue: &Catalogue, id: NodeId, node: &Node) -> v1::ClusterNode {
    let placed = catalogue.placed();
    let disks = catalogue.disks().iter().filter(|(_, disk)| disk.node == id);
    let disks = disks.map(|(id, known)| disk(catalogue, *id, known, placed.get(id).copied().unwrap_or_default()));
    v1::ClusterNode {
        node_id: id.to_string(),
        name: node.name.to_string(),
        peer_address: node.peer_address.clone(),
        api_address: node.api_address.clone(),
        zone: node.zone.clone().unwrap_or_default(),
        state: node_state(node.state).into(),
        metadata_member: catalogue.metadata().members.iter().any(|place| place.node == id),
        disks: disks.collect(),
        ..v1::ClusterNode::default()
    }
}
