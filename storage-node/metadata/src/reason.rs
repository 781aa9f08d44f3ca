//! Explains the state of volumes, nodes and the metadata plane in words, for people and programs.

use holdfast_reasons::Reason;
use holdfast_types::id::VolumeId;
use holdfast_types::units::format_size_down;

use crate::catalogue::{
    Catalogue, DiskState, NodeState, Obstacle, Placement, Replacement, ReplicaLocation, VolumeState,
};
use crate::planner::{List, Shortfall, candidates};
use crate::spec::SIZE_BYTES_MIN;
use crate::upkeep::{self, Blocked, MemberChange};

/// A reason that concerns one object, in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub code: Reason,
    pub message: String,
    /// What to do; empty if it is enough to wait.
    pub action: &'static str,
    /// `kind/name`.
    pub subject: String,
}

impl Obstacle {
    fn explanation(self) -> (&'static str, &'static str) {
        match self {
            Obstacle::NoSpace => ("its disk is full", "add disks, or delete volumes"),
            Obstacle::DiskFailed => ("its disk has failed", "see what helps with: holdfast explain cluster"),
            Obstacle::DiskUnknown => ("it does not have the disk", "put the disk back, or create the volume again"),
            Obstacle::OriginGone => (
                "the snapshot that the volume is created from does not exist any more",
                "delete the volume, and create it from another snapshot",
            ),
            Obstacle::TooManyReplicas => ("it has the maximum number of replicas", "delete volumes, or add nodes"),
            Obstacle::Conflict => ("it has the replica with other parameters", "report this: it is a bug"),
            Obstacle::Internal => ("it met an internal error", "check the node's log"),
        }
    }
}

/// What a volume waits for; empty if it is in the desired state. Covers what the catalogue knows: the health of
/// replicas is known to the replicas only.
pub fn explain_volume(catalogue: &Catalogue, id: VolumeId) -> Vec<Explanation> {
    let Some(volume) = catalogue.volumes().get(&id) else { return Vec::new() };
    let subject = format!("volume/{}", volume.name);
    let reason = |code, message, action| Explanation { code, message, action, subject: subject.clone() };
    let mut reasons = Vec::new();
    match volume.state {
        VolumeState::Creating => {
            for entry in volume.members.iter().filter(|entry| !entry.created) {
                let node = catalogue.node_label(entry.member.node);
                reasons.push(match entry.obstacle {
                    None => reason(Reason::WaitingForReplica, format!("waiting for {node} to create its replica"), ""),
                    Some(obstacle) => {
                        let (why, action) = obstacle.explanation();
                        reason(Reason::ReplicaRefused, format!("{node} cannot create its replica: {why}"), action)
                    }
                });
            }
        }
        VolumeState::Ready if volume.is_resizing() => {
            let from = format_size_down(volume.provisioned_bytes);
            let to = format_size_down(volume.spec.size_bytes);
            reasons.push(reason(Reason::Resizing, format!("growing from {from} to {to}"), ""));
        }
        VolumeState::Ready => {}
        VolumeState::Deleting => {
            for tombstone in catalogue.tombstones().values().filter(|tombstone| tombstone.volume == id) {
                let node = catalogue.node_label(tombstone.node);
                let message = format!("waiting for {node} to delete its replica");
                reasons.push(reason(Reason::WaitingForDeletion, message, "if the node is down, start it"));
            }
        }
    }
    reasons.extend(explain_moves(catalogue, id, &subject));
    reasons
}

/// Which replicas of the group are being moved, added or removed, and what that waits for.
fn explain_moves(catalogue: &Catalogue, id: VolumeId, subject: &str) -> Vec<Explanation> {
    let reason = |code, message, action| Explanation { code, message, action, subject: subject.to_owned() };
    let Some(placement) = catalogue.placement(id) else { return Vec::new() };
    let mut reasons = Vec::new();
    let node_of = |location: &ReplicaLocation| catalogue.node_label(location.node);
    let have = placement.members.len();
    let desired = placement.desired;
    if let Some(message) = describe_move(catalogue, &placement) {
        reasons.push(reason(Reason::Moving, message, ""));
    } else if let Some(Replacement { old, new, given_up, .. }) = placement.replacement {
        let old = placement.members.iter().find(|location| Some(location.replica) == *old);
        let what = match (old, new) {
            (Some(old), None) if have <= desired => {
                format!("its replica on {} is unreadable and is removed, then a new one is created", node_of(old))
            }
            (Some(old), None) => {
                format!("{have} replicas instead of {desired}: the one on {} is removed", node_of(old))
            }
            (Some(old), Some(_)) => why_replaced(catalogue, old),
            (None, None) if given_up.is_some() => {
                "a new replica could not be added and was given up: the others continue without it".to_owned()
            }
            (None, _) => format!("{have} of {desired} replicas exist"),
        };
        let node = new.as_ref().map(|new| catalogue.node_label(new.member.node)).unwrap_or_default();
        reasons.push(match new.as_ref().map(|new| (new.created, new.obstacle)) {
            None => reason(Reason::RemovingReplica, what, ""),
            Some((true, _)) => {
                let code = if old.is_some() { Reason::ReplacingReplica } else { Reason::AddingReplica };
                reason(code, format!("{what}: the new one on {node} is catching up, then it votes"), "")
            }
            Some((false, None)) => {
                reason(Reason::WaitingForReplica, format!("{what}: waiting for {node} to create the new one"), "")
            }
            Some((false, Some(obstacle))) => {
                let (why, action) = obstacle.explanation();
                reason(Reason::ReplicaRefused, format!("{what}: {node} cannot create the new one: {why}"), action)
            }
        });
    }
    reasons.extend(explain_waiting(catalogue, &placement, subject));
    reasons
}

/// The changes of the group's members that have not begun.
fn explain_waiting(catalogue: &Catalogue, placement: &Placement<'_>, subject: &str) -> Vec<Explanation> {
    let reason = |code, message, action| Explanation { code, message, action, subject: subject.to_owned() };
    let have = placement.members.len();
    let desired = placement.desired;
    let mut reasons = Vec::new();
    for (member_change, remaining) in upkeep::remaining(catalogue, placement.volume) {
        let (old, next) = match member_change {
            MemberChange::Replace(location) => (why_replaced(catalogue, &location), "a new one is about to be created"),
            MemberChange::Add => (format!("{have} of {desired} replicas exist"), "a new one is about to be created"),
            MemberChange::Remove(location) => (
                format!(
                    "{have} replicas instead of {desired}: the one on {} is not needed",
                    catalogue.node_label(location.node)
                ),
                "it is about to be removed",
            ),
        };
        reasons.push(match remaining {
            Ok(()) => reason(Reason::ReplacementDue, format!("{old}: {next}"), ""),
            Err(Blocked::Queue) => reason(Reason::ReplacementWaits, format!("{old}: waiting for other volumes"), ""),
            Err(Blocked::Busy(busy)) => reason(Reason::ReplacementWaits, format!("{old}, but {busy}"), ""),
            Err(Blocked::BelowQuorum { left, needed }) => reason(
                Reason::BelowQuorum,
                format!("{old}, but only {left} replicas are available and {needed} must agree to the change"),
                "start the nodes of the others; if they are lost, see: holdfast explain cluster",
            ),
            Err(Blocked::Nowhere(nodes)) => reason(
                Reason::NowhereToGo,
                format!("{old}, but no node can take a new one{}", List(&nodes)),
                "add a node or free space",
            ),
        });
    }
    reasons
}

fn why_replaced(catalogue: &Catalogue, location: &ReplicaLocation) -> String {
    let node = catalogue.node_label(location.node);
    match (catalogue.counts(location), catalogue.is_leaving(location)) {
        (false, _) => format!("its replica on {node} is lost"),
        (true, true) => format!("its replica must move away from {node}"),
        (true, false) => format!("its replica on {node} is being replaced"),
    }
}

fn describe_move(catalogue: &Catalogue, placement: &Placement<'_>) -> Option<String> {
    let to = catalogue.node_label(placement.target()?.node);
    let group = catalogue.volume_label(placement.volume);
    if placement.is_cancelling() {
        return Some(format!("the copy of {group} to {to} is being cancelled"));
    }
    let from = catalogue.node_label(placement.source()?.node);
    Some(format!("a replica of {group} moves from {from} to {to}, {}", placement.goal()?.purpose()))
}

/// Changes of the metadata group's own members.
pub fn explain_metadata(catalogue: &Catalogue) -> Vec<Explanation> {
    explain_moves(catalogue, catalogue.metadata_id(), "metadata")
}

/// What prevents nodes from taking new replicas. A node has enough space as long as the smallest volume fits.
pub fn explain_nodes(catalogue: &Catalogue) -> Vec<Explanation> {
    let (_, short) = candidates(catalogue, SIZE_BYTES_MIN);
    let mut reasons: Vec<Explanation> = short
        .into_iter()
        .map(|node| {
            let (code, action) = match node.why {
                Shortfall::Draining => (Reason::Draining, "set the node active to use it again"),
                Shortfall::Removing => (Reason::Removing, "wait: its replicas are being moved"),
                Shortfall::Away => (Reason::Away, "start it, or repair its network"),
                Shortfall::DiskRemoving => (Reason::DiskRemoving, "wait: its replicas are being moved"),
                Shortfall::OtherClass
                | Shortfall::NoZone
                | Shortfall::ZoneHasReplica
                | Shortfall::HasReplica
                | Shortfall::HasFormerReplica => (Reason::NoSpace, "add nodes"),
                Shortfall::NoDisk => (Reason::NoDisk, "add a disk to the node"),
                Shortfall::DiskFailed => (
                    Reason::DiskFailed,
                    "give the node a new disk; keep the former one, if it exists, until all volumes are healthy",
                ),
                Shortfall::TooLittleSpace { .. } | Shortfall::TooLittleRoom { .. } => {
                    (Reason::NoSpace, "add disks, or delete volumes")
                }
            };
            Explanation { code, message: node.to_string(), action, subject: format!("node/{}", node.node) }
        })
        .collect();
    for (id, disk) in catalogue.disks() {
        let node = catalogue.nodes().get(&disk.node);
        if disk.state == DiskState::Failed && node.is_some_and(|node| node.state != NodeState::Removed) {
            let node = catalogue.node_label(disk.node);
            let subject = format!("node/{node}");
            // Only reported while replicas of the lost disk still have to be created again.
            if catalogue.disk_has_replicas(*id) {
                let message = format!("{node}: disk {id} failed or was lost; volumes with a quorum get new replicas");
                let action = "keep the disk, if it still exists, until all volumes are healthy";
                reasons.push(Explanation { code: Reason::DiskLost, message, action, subject });
            }
        }
    }
    reasons
}
