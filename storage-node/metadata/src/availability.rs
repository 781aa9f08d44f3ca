//! Which replicas can take part in their groups, as far as the catalogue shows, and which groups need a disk.
//!
//! Only the leader asks this, for its plans and its advice. Nothing that is applied depends on it.

use std::collections::BTreeSet;

use holdfast_types::id::{DiskId, NodeId, VolumeId};

use crate::catalogue::{Catalogue, Disk, DiskState, NodeState, Placement, ReplicaLocation};

/// Whether the disk has failed, and is not declared lost because a group needs it. Such a disk is recorded without
/// capacity until it is revived.
pub fn is_out_of_service(disk: &Disk) -> bool {
    disk.capacity_bytes == 0 && !disk.state.is_gone()
}

/// Whether the node of this disk has registered another one in its place. The disk is kept because some volume has no
/// quorum without it, and it may return.
pub fn is_former_disk(catalogue: &Catalogue, id: DiskId) -> bool {
    let disk = &catalogue.disks()[&id];
    let is_successor =
        |other: &Disk| (other.node, other.number, other.state) == (disk.node, disk.number, DiskState::Active);
    disk.state == DiskState::Removing && catalogue.disks().values().any(is_successor)
}

/// Whether the disk is kept in the catalogue although its node does not serve from it.
pub fn is_unused(catalogue: &Catalogue, id: DiskId) -> bool {
    is_out_of_service(&catalogue.disks()[&id]) || is_former_disk(catalogue, id)
}

/// Whether a replica at this place can take part in its group while the nodes in `absent` do not.
pub fn takes_part(catalogue: &Catalogue, location: &ReplicaLocation, absent: &BTreeSet<NodeId>) -> bool {
    let is_away = catalogue.nodes().get(&location.node).is_none_or(|node| node.state == NodeState::Away);
    let is_served = catalogue.counts(location) && !location.disk.is_some_and(|disk| is_unused(catalogue, disk));
    is_served && !is_away && !absent.contains(&location.node)
}

/// Whether the group has members, and too few of them can take part.
pub fn lacks_quorum(catalogue: &Catalogue, volume: VolumeId, absent: &BTreeSet<NodeId>) -> bool {
    let members = catalogue.placement(volume).map(|placement| placement.members).unwrap_or_default();
    let present_count = members.iter().filter(|member| takes_part(catalogue, member, absent)).count();
    !members.is_empty() && present_count <= members.len() / 2
}

/// The groups with a member on the disk whose other members are no quorum, the metadata group first.
pub fn groups_that_need(catalogue: &Catalogue, disk: DiskId, absent: &BTreeSet<NodeId>) -> Vec<VolumeId> {
    let needs = |placement: &Placement<'_>| {
        let others = placement.members.iter().filter(|member| member.disk != Some(disk));
        others.clone().count() < placement.members.len()
            && others.filter(|member| takes_part(catalogue, member, absent)).count() <= placement.members.len() / 2
    };
    catalogue.group_ids().filter(|group| catalogue.placement(*group).as_ref().is_some_and(needs)).collect()
}

/// Whether fewer members of the group can take part than it is to have.
pub fn lacks_replica(catalogue: &Catalogue, placement: &Placement<'_>) -> bool {
    let present = placement.members.iter().filter(|member| takes_part(catalogue, member, &BTreeSet::new()));
    !placement.members.is_empty() && present.count() < placement.desired
}

/// The volumes that get a replica on the node because they have too few that take part. Any other new replica only moves.
pub fn repaired_on(catalogue: &Catalogue, node: NodeId) -> Vec<VolumeId> {
    let is_repaired = |placement: &Placement<'_>| {
        placement.incoming().is_some_and(|new| new.member.node == node) && lacks_replica(catalogue, placement)
    };
    let volumes = catalogue.changing_volumes().map(|(id, _)| *id);
    volumes.filter(|volume| catalogue.placement(*volume).as_ref().is_some_and(is_repaired)).collect()
}
