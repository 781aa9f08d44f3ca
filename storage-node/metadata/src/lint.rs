//! Checks whether a change is safe, independent of who planned it. Called before a command is proposed, and again when
//! it is applied, because the catalogue may have changed in between.
//!
//! Rules:
//! - A volume has the desired number of replicas, on distinct nodes and in as many zones as possible.
//! - The disks exist on the nodes that the plan names, are active and have enough space.
//! - Replica identifiers were never used before.
//! - A volume has one change at a time.
//! - No node or disk is removed while a replica on it counts. A removal is not even started if its replicas cannot be
//!   placed elsewhere.
//! - No disk is given up that a quorum of any group needs.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_reasons::Reason;
use holdfast_types::id::{DiskId, NodeId, ReplicaId};
use holdfast_types::units::{format_size_down, format_size_up};

use crate::catalogue::{
    Catalogue, DiskState, Member, NodeState, Placed, Placement, Replacement, ReplicaLocation, Volume, VolumeState,
};
use crate::command::{
    Command, CreateVolume, ReplaceReplica, ResizeVolume, SetDiskState, SetNodeState, SetVolumeReplicas,
};
use crate::planner::{List, NodeShortfall, candidates_of_class, other_zones, plan_replacement, replacement_candidates};
use crate::spec::Spread;

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    #[error("{planned} replicas are planned instead of {desired}")]
    WrongReplicaCount { desired: u8, planned: usize },
    #[error("two replicas are planned on node {node}")]
    SameNode { node: String },
    #[error("replica {replica} is planned twice or was used before")]
    ReplicaReused { replica: ReplicaId },
    #[error("replicas are planned in {used} zones although {possible} could be used")]
    ZonesWasted { used: usize, possible: usize },
    #[error("{replica_count} replicas need a separate zone each, but are planned in {zones}")]
    ZonesShared { replica_count: usize, zones: usize },
    #[error("disk {disk} is not known")]
    UnknownDisk { disk: DiskId },
    #[error("disk {disk} is not on node {node}")]
    DiskElsewhere { disk: DiskId, node: String },
    #[error("disk {disk} of node {node} has failed")]
    DiskFailed { disk: DiskId, node: String },
    #[error("node {node} takes no new replicas: it is draining, away or removed")]
    NodeNotActive { node: String },
    #[error(
        "node {node} has {} free for new volumes, the replica needs {}",
        format_size_down(*.placeable_bytes), format_size_up(*.needed_bytes)
    )]
    NotEnoughSpace { node: String, needed_bytes: u64, placeable_bytes: u64 },
    #[error("volume {name} is already being changed: {what}; wait until that is done")]
    ChangeUnderWay { name: String, what: &'static str },
    #[error("disk {disk} of node {node} is being removed")]
    DiskRemoving { disk: DiskId, node: String },
    #[error("{what} has {left} usable replicas, and needs {needed} for a quorum; see: holdfast explain cluster")]
    BelowQuorum { what: String, left: usize, needed: usize },
    #[error(
        "without it {what} would have {left} usable replicas, and needs {needed} for a quorum: its data would be lost; \
         add replicas elsewhere first; if the disk is lost already, salvage or delete the volume first, see: holdfast \
         explain cluster"
    )]
    LosesQuorum { what: String, left: usize, needed: usize },
    #[error("no other node can take the replica of {what}{}; add a node or free space first", List(.nodes))]
    NowhereToGo { what: String, nodes: Vec<NodeShortfall> },
    #[error("disk {disk} still has replicas; wait until they are moved")]
    DiskInUse { disk: DiskId },
    #[error("node {node} still has replicas of volumes or of the metadata plane; move or delete them first")]
    NodeInUse { node: String },
}

impl Finding {
    pub(crate) fn code(&self) -> Reason {
        match self {
            Finding::NowhereToGo { .. } => Reason::NowhereToGo,
            Finding::LosesQuorum { .. } => Reason::LosesQuorum,
            Finding::BelowQuorum { .. } => Reason::BelowQuorum,
            Finding::ChangeUnderWay { .. } => Reason::ChangeUnderWay,
            _ => Reason::UnsafeChange,
        }
    }
}

/// Returns all violated rules, in a fixed order. Commands that neither place nor remove anything are always safe.
pub fn check(catalogue: &Catalogue, command: &Command) -> Result<(), Vec<Finding>> {
    let findings = match command {
        Command::CreateVolume(create) => create_volume(catalogue, create),
        Command::ResizeVolume(resize) => resize_volume(catalogue, resize),
        Command::SetVolumeReplicas(set) => set_volume_replicas(catalogue, set),
        Command::SetNodeState(set) => set_node_state(catalogue, set),
        Command::SetDiskState(set) => set_disk_state(catalogue, set),
        Command::ReplaceReplica(replace) => replace_replica(catalogue, replace),
        Command::MoveReplica(start) => {
            let mut findings = replace_replica(catalogue, &start.replacement());
            // The leader knows which of the better zones have space for the data.
            findings.retain(|finding| !matches!(finding, Finding::ZonesWasted { .. }));
            findings
        }
        Command::RegisterNode(_)
        | Command::RegisterDisk(_)
        | Command::UpdateDisk(_)
        | Command::VolumeReplicaCreated(_)
        | Command::VolumeReplicaRefused(_)
        | Command::VolumeResized(_)
        | Command::VolumeDescribed(_)
        | Command::SetVolumeLimits(_)
        | Command::UpdateVolume(_)
        | Command::AllowMoreVolumes(_)
        | Command::DeleteVolume(_)
        | Command::VolumeReplicaDeleted(_)
        | Command::ReplicaReplaced(_)
        | Command::SetOvercommit(_)
        | Command::CancelMove(_)
        | Command::MoveCancelled(_)
        | Command::SetBalance(_)
        | Command::SetDiskClass(_)
        | Command::SetVolumePolicy(_)
        | Command::ForgetVolume(_) => Vec::new(),
    };
    if findings.is_empty() { Ok(()) } else { Err(findings) }
}

/// Rules that only the leader checks, before it proposes a command. A rule cannot be added to [`check`], because logs that
/// were written without it must be applied with the same results.
pub fn check_proposal(catalogue: &Catalogue, command: &Command) -> Result<(), Vec<Finding>> {
    let Command::SetVolumeReplicas(set) = command else { return Ok(()) };
    let volume = catalogue.volumes().get(&set.volume).filter(|volume| volume.spec.replicas != set.replicas);
    // The command would make the catalogue forget an added replica whose disk is lost, and the group would keep its vote.
    let is_addition = |replacement: &&Replacement| replacement.old.is_none();
    match volume.and_then(|volume| Some((volume, volume.replacement.as_ref().filter(is_addition)?))) {
        Some((volume, addition)) => {
            Err(vec![Finding::ChangeUnderWay { name: volume.name.to_string(), what: changing(addition) }])
        }
        None => Ok(()),
    }
}

/// If a volume with this identifier exists, the command is a repetition and places nothing.
fn create_volume(catalogue: &Catalogue, create: &CreateVolume) -> Vec<Finding> {
    if catalogue.volumes().contains_key(&create.volume) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let (planned, desired) = (create.members.len(), usize::from(create.spec.replicas));
    if planned > desired || planned < desired && (create.origin.is_none() || planned == 0) {
        findings.push(Finding::WrongReplicaCount { desired: create.spec.replicas, planned: create.members.len() });
    }
    distinct_domains(catalogue, create, &mut findings);
    fresh_replicas(catalogue, &create.members, &mut findings);
    let placed = catalogue.placed();
    let is_overdrawn = |member: &Member| {
        let known = catalogue.disks().get(&member.disk).zip(placed.get(&member.disk));
        known.is_some_and(|(disk, placed)| placed.bytes > catalogue.promised_bytes_max(disk))
    };
    let may_borrow = create.borrows_space && create.origin.is_some() && !create.members.iter().any(is_overdrawn);
    let needed_bytes = if may_borrow { 0 } else { create.spec.size_bytes };
    for member in &create.members {
        check_place(catalogue, &placed, *member, needed_bytes, &mut findings);
    }
    findings
}

fn check_place(
    catalogue: &Catalogue,
    placed: &BTreeMap<DiskId, Placed>,
    member: Member,
    needed_bytes: u64,
    findings: &mut Vec<Finding>,
) {
    let Some(disk) = catalogue.disks().get(&member.disk) else {
        findings.push(Finding::UnknownDisk { disk: member.disk });
        return;
    };
    let node = || catalogue.node_label(member.node);
    if disk.node != member.node {
        findings.push(Finding::DiskElsewhere { disk: member.disk, node: node() });
    }
    match disk.state {
        DiskState::Active => {}
        DiskState::Removing => findings.push(Finding::DiskRemoving { disk: member.disk, node: node() }),
        DiskState::Removed | DiskState::Failed => {
            findings.push(Finding::DiskFailed { disk: member.disk, node: node() });
        }
    }
    if catalogue.nodes().get(&member.node).is_none_or(|node| node.state != NodeState::Active) {
        findings.push(Finding::NodeNotActive { node: node() });
    }
    let placeable_bytes = catalogue.placeable_bytes(disk, placed.get(&member.disk).copied().unwrap_or_default());
    if placeable_bytes < needed_bytes {
        findings.push(Finding::NotEnoughSpace { node: node(), needed_bytes, placeable_bytes });
    }
}

/// Commands that are done already, or that name unknown objects, are refused or answered elsewhere.
fn replace_replica(catalogue: &Catalogue, replace: &ReplaceReplica) -> Vec<Finding> {
    let Some(placement) = catalogue.placement(replace.volume) else { return Vec::new() };
    let old = placement.members.iter().find(|location| Some(location.replica) == replace.old);
    let incoming = placement.replacement.map(|found| (found.old, found.new.as_ref().map(|new| new.member)));
    let known = |new: Member| placement.members.iter().any(|location| location.replica == new.replica);
    let given_up = placement.incoming().filter(|new| Some(new.member.replica) == replace.instead_of);
    let changes_removal = replace.changes_removal_of(placement.surplus());
    if old.is_none() && replace.old.is_some()
        || replace.old.is_none() && replace.new.is_none() && replace.instead_of.is_none()
        || replace.instead_of.is_some() && given_up.is_none() && !changes_removal
        || replace.new.is_some_and(known)
        || incoming == Some((replace.old, replace.new))
    {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let what = catalogue.volume_label(replace.volume);
    // The new replica may have a vote by now: the group must have a quorum without it, unless the replica's data is
    // lost.
    if let (Some(_), false) = (given_up.filter(|new| new.created), replace.lost) {
        let voters = placement.voters(catalogue).len();
        let replaced = placement.replacement.and_then(|found| found.old);
        let stays = |location: &&ReplicaLocation| Some(location.replica) != replaced && catalogue.counts(location);
        let (left, needed) = (placement.members.iter().filter(stays).count(), voters / 2 + 1);
        if left < needed {
            findings.push(Finding::LosesQuorum { what: what.clone(), left, needed });
        }
    }
    if replace.old.is_none() && replace.new.is_none() {
        return findings;
    }
    let same = given_up.is_some() && placement.replacement.is_some_and(|found| found.old == replace.old);
    if !same
        && !changes_removal
        && let Some(busy) = replacing_waits_for(catalogue, &placement, replace.old)
    {
        findings.push(Finding::ChangeUnderWay { name: what.clone(), what: busy });
    }
    let (left, needed) = placement.quorum(catalogue);
    if left < needed {
        findings.push(Finding::BelowQuorum { what, left, needed });
    }
    let planned = placement.members.len() + usize::from(replace.new.is_some()) - usize::from(old.is_some());
    let too_few = replace.new.is_none() && planned < placement.desired && !replace.lost;
    if old.is_none() && planned > placement.desired || too_few {
        findings
            .push(Finding::WrongReplicaCount { desired: u8::try_from(placement.desired).unwrap_or(u8::MAX), planned });
    }
    let Some(new) = replace.new else {
        let stays = |location: &&ReplicaLocation| Some(location.replica) != replace.old && catalogue.counts(location);
        let (left, needed) = (placement.members.iter().filter(stays).count(), planned / 2 + 1);
        if left < needed {
            findings.push(Finding::LosesQuorum { what: catalogue.volume_label(replace.volume), left, needed });
        }
        return findings;
    };
    fresh_replicas(catalogue, &[new], &mut findings);
    check_place(catalogue, &catalogue.placed(), new, placement.size_bytes, &mut findings);
    let (fit, _) = replacement_candidates(catalogue, &placement, replace.old);
    let node = new.node;
    let beside =
        placement.members.iter().any(|location| Some(location.replica) != replace.old && location.node == node);
    let former = catalogue.tombstones().values().any(|t| t.volume == replace.volume && t.disk == new.disk);
    if beside || former || old.is_some_and(|old| old.disk == Some(new.disk)) {
        findings.push(Finding::SameNode { node: catalogue.node_label(node) });
    }
    let zones = other_zones(catalogue, &placement, replace.old);
    let zone = catalogue.nodes().get(&node).and_then(|node| node.zone.as_deref());
    if placement.spread == Spread::Zone && (zone.is_none() || zones.contains(&zone)) {
        findings.push(Finding::ZonesShared { replica_count: zones.len() + 1, zones: zones.len() });
    }
    if zones.contains(&zone) && fit.iter().any(|candidate| !zones.contains(&candidate.zone)) {
        findings.push(Finding::ZonesWasted { used: zones.len(), possible: zones.len() + 1 });
    }
    findings
}

/// What prevents a replica from being replaced now. If the new replica's own disk is lost, another replacement may
/// start.
pub(crate) fn replacing_waits_for(
    catalogue: &Catalogue,
    placement: &Placement<'_>,
    old: Option<ReplicaId>,
) -> Option<&'static str> {
    if let Some(found) = placement.replacement.filter(|found| !found.returns_to_members()) {
        let lost = found.old == old && found.is_lost(catalogue);
        return (!lost).then(|| changing(found));
    }
    let volume = catalogue.volumes().get(&placement.volume)?;
    let others = volume.members.iter().filter(|entry| Some(entry.member.replica) != old).all(|entry| entry.created);
    match volume.state {
        VolumeState::Creating if old.is_some() && others && volume.members.len() > 1 => None,
        VolumeState::Ready if volume.replacement.is_some() && !volume.is_resizing() => None,
        _ => under_way(volume),
    }
}

fn set_disk_state(catalogue: &Catalogue, set: &SetDiskState) -> Vec<Finding> {
    let Some(disk) = catalogue.disks().get(&set.disk).filter(|disk| !disk.state.is_gone()) else { return Vec::new() };
    match set.state {
        DiskState::Active => Vec::new(),
        DiskState::Removing if disk.state == DiskState::Removing => Vec::new(),
        DiskState::Removing => nowhere_to_go(
            catalogue,
            |location| location.disk == Some(set.disk),
            |scratch| {
                scratch.disks.get_mut(&set.disk).expect("found above").state = DiskState::Removing;
            },
        ),
        DiskState::Removed if catalogue.disk_has_replicas(set.disk) => vec![Finding::DiskInUse { disk: set.disk }],
        DiskState::Removed => Vec::new(),
        DiskState::Failed => loses_quorum(catalogue, set.disk),
    }
}

/// Groups that would have no quorum without the disk.
fn loses_quorum(catalogue: &Catalogue, disk: DiskId) -> Vec<Finding> {
    let mut findings = Vec::new();
    for placement in placements(catalogue) {
        let on_it = placement.members.iter().filter(|location| location.disk == Some(disk)).count();
        let (left, needed) = placement.quorum(catalogue);
        let left = left.saturating_sub(on_it);
        if on_it > 0 && left < needed {
            findings.push(Finding::LosesQuorum { what: catalogue.volume_label(placement.volume), left, needed });
        }
    }
    findings
}

/// Plans every move that the removal requires, one after the other, on a copy of the catalogue.
fn nowhere_to_go(
    catalogue: &Catalogue,
    leaves: impl Fn(&ReplicaLocation) -> bool,
    leave: impl FnOnce(&mut Catalogue),
) -> Vec<Finding> {
    let mut scratch = catalogue.clone();
    leave(&mut scratch);
    let mut findings = Vec::new();
    let ids: Vec<_> = placements(catalogue).map(|placement| placement.volume).collect();
    for id in ids {
        let placement = scratch.placement(id).expect("listed above");
        let leaving_replica =
            placement.members.iter().find(|location| leaves(location)).map(|location| location.replica);
        let Some(replica) = leaving_replica else { continue };
        if placement.members.iter().filter(|location| !scratch.is_leaving(location)).count() >= placement.desired {
            continue; // There is one replica too many: no other takes its place.
        }
        match plan_replacement(&scratch, &placement, leaving_replica) {
            // Any identifier will do, because this copy of the catalogue is discarded.
            Ok((node, disk)) => scratch.assume_moved(id, leaving_replica, Member { replica, node, disk }),
            Err(nodes) => findings.push(Finding::NowhereToGo { what: catalogue.volume_label(id), nodes }),
        }
    }
    findings
}

fn placements(catalogue: &Catalogue) -> impl Iterator<Item = Placement<'_>> {
    catalogue.group_ids().filter_map(|id| catalogue.placement(id)).filter(|placement| !placement.members.is_empty())
}

fn distinct_domains(catalogue: &Catalogue, create: &CreateVolume, findings: &mut Vec<Finding>) {
    let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
    let mut zones: BTreeSet<Option<&str>> = BTreeSet::new();
    for member in &create.members {
        if !nodes.insert(member.node) {
            findings.push(Finding::SameNode { node: catalogue.node_label(member.node) });
        }
        if let Some(node) = catalogue.nodes().get(&member.node) {
            zones.insert(node.zone.as_deref());
        }
    }
    let named = zones.iter().flatten().count();
    if create.spec.spread == Spread::Zone && named < create.members.len() {
        findings.push(Finding::ZonesShared { replica_count: create.members.len(), zones: named });
    }
    let (candidates, _) = candidates_of_class(catalogue, create.spec.size_bytes, create.policy.class.as_ref());
    let zones_there: BTreeSet<Option<&str>> = candidates.iter().map(|candidate| candidate.zone).collect();
    let possible = zones_there.len().min(create.members.len());
    // A clone starts on the disks that have its snapshot.
    if zones.len() < possible && create.origin.is_none() {
        findings.push(Finding::ZonesWasted { used: zones.len(), possible });
    }
}

fn fresh_replicas(catalogue: &Catalogue, members: &[Member], findings: &mut Vec<Finding>) {
    let in_use = |replica: ReplicaId| {
        catalogue.tombstones().contains_key(&replica)
            || catalogue.initial_members().iter().any(|initial_member| initial_member.replica == replica)
            || catalogue.has_replica(replica)
    };
    let mut seen = BTreeSet::new();
    for member in members {
        if !seen.insert(member.replica) || in_use(member.replica) {
            findings.push(Finding::ReplicaReused { replica: member.replica });
        }
    }
}

fn resize_volume(catalogue: &Catalogue, resize: &ResizeVolume) -> Vec<Finding> {
    let Some(volume) = catalogue.volumes().get(&resize.volume) else { return Vec::new() };
    let desired = resize.size_bytes;
    if desired <= volume.spec.size_bytes {
        return Vec::new();
    }
    let mut findings = Vec::new();
    if let Some(what) = under_way(volume).filter(|_| !only_moves(volume)) {
        findings.push(Finding::ChangeUnderWay { name: volume.name.to_string(), what });
    }
    let placed = catalogue.placed();
    let moving_in = volume.incoming().filter(|_| only_moves(volume));
    for member in volume.members.iter().chain(moving_in).map(|member| member.member) {
        let Some(disk) = catalogue.disks().get(&member.disk) else { continue };
        let node = catalogue.node_label(member.node);
        if disk.state.is_gone() {
            findings.push(Finding::DiskFailed { disk: member.disk, node });
            continue;
        }
        let needed_bytes = desired - volume.spec.size_bytes;
        let placeable_bytes = catalogue.placeable_bytes(disk, placed.get(&member.disk).copied().unwrap_or_default());
        if placeable_bytes < needed_bytes {
            findings.push(Finding::NotEnoughSpace { node, needed_bytes, placeable_bytes });
        }
    }
    findings
}

/// Checks that every additional replica can be placed now. Which replicas are removed is decided when that happens.
fn set_volume_replicas(catalogue: &Catalogue, set: &SetVolumeReplicas) -> Vec<Finding> {
    let Some(volume) = catalogue.volumes().get(&set.volume) else { return Vec::new() };
    if volume.spec.replicas == set.replicas || volume.state == VolumeState::Deleting {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let is_idle = volume.state == VolumeState::Ready && !volume.is_resizing();
    let lost = volume.replacement.as_ref().is_some_and(|found| found.is_lost(catalogue));
    if let Some(what) = under_way(volume).filter(|_| !(is_idle && lost || only_moves(volume))) {
        findings.push(Finding::ChangeUnderWay { name: volume.name.to_string(), what });
    }
    let placement = catalogue.placement(set.volume).expect("every volume has one");
    let what = catalogue.volume_label(set.volume);
    let (left, needed) = placement.quorum(catalogue);
    if left < needed {
        findings.push(Finding::BelowQuorum { what: what.clone(), left, needed });
    }
    let mut scratch = catalogue.clone();
    for missing in placement.members.len()..usize::from(set.replicas) {
        let placement = scratch.placement(set.volume).expect("it has a placement");
        match plan_replacement(&scratch, &placement, None) {
            Ok((node, disk)) => {
                let mut replica = [0xff; 16];
                replica[0] = u8::try_from(missing).expect("a volume has few replicas");
                let replica = ReplicaId::from_bytes(replica).expect("not zero");
                scratch.assume_moved(set.volume, None, Member { replica, node, disk });
            }
            Err(nodes) => {
                findings.push(Finding::NowhereToGo { what, nodes });
                break;
            }
        }
    }
    findings
}

/// A move may take hours, and delays no request.
fn only_moves(volume: &Volume) -> bool {
    let has_move = volume.replacement.as_ref().is_some_and(|replacement| replacement.goal.is_some());
    has_move && volume.state == VolumeState::Ready && !volume.is_resizing()
}

/// What prevents a volume from being changed now. A deletion is refused elsewhere, because waiting does not help.
fn under_way(volume: &Volume) -> Option<&'static str> {
    match volume.state {
        VolumeState::Creating => Some("its replicas are being created"),
        VolumeState::Ready if volume.is_resizing() => Some("it is being resized"),
        VolumeState::Ready | VolumeState::Deleting => volume.replacement.as_ref().map(changing),
    }
}

fn changing(replacement: &Replacement) -> &'static str {
    match replacement {
        Replacement { given_up: Some(_), .. } => "a replica that was given up is being removed",
        Replacement { old: None, .. } => "another replica is being added",
        Replacement { new: None, .. } => "one of its replicas is being removed",
        Replacement { .. } => "one of its replicas is being replaced",
    }
}

fn set_node_state(catalogue: &Catalogue, set: &SetNodeState) -> Vec<Finding> {
    let leaves = set.state == NodeState::Removed
        && catalogue.nodes().get(&set.node).is_some_and(|node| node.state != NodeState::Removed);
    if leaves && catalogue.node_has_replicas(set.node) {
        return vec![Finding::NodeInUse { node: catalogue.node_label(set.node) }];
    }
    if set.state == NodeState::Removing {
        return nowhere_to_go(
            catalogue,
            |location| location.node == set.node,
            |scratch| {
                if let Some(node) = scratch.nodes.get_mut(&set.node) {
                    node.state = NodeState::Removing;
                }
            },
        );
    }
    Vec::new()
}
