//! The invariants that are visible in a single state of the catalogue, one function for each table.
//!
//! `replicas` has the replicas that the tables checked so far contain: a replica is a member, an incoming replica or a
//! tombstone, and only once.

use std::collections::BTreeSet;

use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};

use crate::catalogue::{
    Catalogue, DISKS_MAX, INITIAL_MEMBERS_MAX, LEFT_BEHIND_MAX, NODES_MAX, NodeState, Replacement, Volume, VolumeState,
};
use crate::spec::{REPLICAS_MAX, SpecError, check_address, check_labels, check_overcommit, check_zone};
use crate::state::StateError;

fn ensure(holds: bool, what: impl FnOnce() -> String) -> Result<(), StateError> {
    if holds { Ok(()) } else { Err(StateError::Inconsistent { what: what() }) }
}

fn check_reachable(peer_address: &str, api_address: &str, zone: Option<&str>) -> Result<(), SpecError> {
    check_address(peer_address)?;
    check_address(api_address)?;
    zone.map_or(Ok(()), check_zone)
}

impl Catalogue {
    /// Checks the invariants that are visible in a single state; see the crate.
    pub fn check(&self) -> Result<(), StateError> {
        let mut replicas = BTreeSet::new();
        self.check_totals()?;
        self.check_nodes()?;
        self.check_disks()?;
        self.check_metadata_plane(&mut replicas)?;
        self.check_initial_members()?;
        self.check_tombstones(&mut replicas)?;
        self.check_volumes(&mut replicas)?;
        self.check_replacements(&mut replicas)
    }

    fn check_totals(&self) -> Result<(), StateError> {
        ensure(self.forgotten_at <= self.applied, || {
            "a volume was removed at a revision that is not applied yet".into()
        })?;
        let within = self.nodes.len() <= NODES_MAX
            && self.disks.len() <= DISKS_MAX
            && self.taken_volumes() <= self.volumes_max();
        ensure(within, || "it has too many nodes, disks or volumes".into())?;
        self.balance().check()?;
        Ok(check_overcommit(self.overcommit_percent)?)
    }

    fn check_nodes(&self) -> Result<(), StateError> {
        let mut names = BTreeSet::new();
        for (id, node) in &self.nodes {
            check_reachable(&node.peer_address, &node.api_address, node.zone.as_deref())?;
            let is_unique = node.state == NodeState::Removed || names.insert(&node.name);
            ensure(is_unique, || format!("node {id} shares its name {} with another node", node.name))?;
        }
        Ok(())
    }

    fn check_disks(&self) -> Result<(), StateError> {
        for (id, disk) in &self.disks {
            let holds = self.nodes.contains_key(&disk.node) && disk.free_bytes <= disk.capacity_bytes;
            ensure(holds, || format!("disk {id} is on an unknown node, or has more free space than capacity"))?;
        }
        Ok(())
    }

    fn is_on_disk(&self, disk: DiskId, node: NodeId) -> bool {
        self.disks.get(&disk).is_some_and(|known| known.node == node)
    }

    fn check_metadata_plane(&self, replicas: &mut BTreeSet<ReplicaId>) -> Result<(), StateError> {
        let members = &self.metadata.members;
        let mut nodes = BTreeSet::new();
        for location in members {
            let is_known = self.nodes.contains_key(&location.node)
                && location.disk.is_none_or(|disk| self.is_on_disk(disk, location.node));
            let holds = is_known && nodes.insert(location.node) && replicas.insert(location.replica);
            ensure(holds, || {
                format!(
                    "metadata replica {} is on an unknown disk, a duplicate, or on the same node as another",
                    location.replica
                )
            })?;
        }
        let holds = members.is_sorted_by(|a, b| a < b) && self.metadata.generation >= 1 && !members.is_empty();
        ensure(holds, || "the metadata plane has no members, unsorted members, or no generation".into())
    }

    fn check_initial_members(&self) -> Result<(), StateError> {
        for member in &self.initial_members {
            check_reachable(&member.peer_address, &member.api_address, member.zone.as_deref())?;
        }
        let holds = self.initial_members.len() <= INITIAL_MEMBERS_MAX
            && self.initial_members.is_sorted_by(|a, b| a.replica < b.replica);
        ensure(holds, || "there are too many initial members, or one of them twice".into())
    }

    fn check_tombstones(&self, replicas: &mut BTreeSet<ReplicaId>) -> Result<(), StateError> {
        for (replica, tombstone) in &self.tombstones {
            let holds = self.is_on_disk(tombstone.disk, tombstone.node)
                && !self.disks[&tombstone.disk].state.is_gone()
                && replicas.insert(*replica);
            ensure(holds, || format!("tombstone {replica} is on an unknown or lost disk, or a duplicate"))?;
        }
        ensure(self.left_behind() <= LEFT_BEHIND_MAX, || "too many replicas of deleted volumes are left".into())
    }

    fn check_volumes(&self, replicas: &mut BTreeSet<ReplicaId>) -> Result<(), StateError> {
        let mut names = BTreeSet::new();
        for (id, volume) in self.volumes() {
            volume.spec.check()?;
            check_labels(&volume.labels)?;
            volume.limits.check()?;
            volume.policy.check()?;
            ensure(names.insert(&volume.name), || {
                format!("volume {id} shares its name {} with another volume", volume.name)
            })?;
            ensure(volume.founding_bytes <= volume.provisioned_bytes, || {
                format!("volume {id} is smaller than when it was created")
            })?;
            ensure(self.matches_state(*id, volume) && volume.generation >= 1, || {
                format!("the members or the size of volume {id} do not match its state")
            })?;
            let is_sorted = volume.members.is_sorted_by(|a, b| a.member < b.member);
            let mut nodes = BTreeSet::new();
            let are_placed = volume.members.iter().all(|entry| {
                let member = &entry.member;
                self.is_on_disk(member.disk, member.node)
                    && nodes.insert(member.node)
                    && replicas.insert(member.replica)
            });
            ensure(is_sorted && are_placed, || {
                format!("volume {id} has members that are unsorted, on unknown disks, duplicates, or on one node")
            })?;
        }
        ensure(!self.volumes.contains_key(&self.metadata_id()), || "a volume has the metadata plane's id".into())
    }

    /// Whether the members and the size of a volume are possible in its state.
    fn matches_state(&self, id: VolumeId, volume: &Volume) -> bool {
        let (members, desired) = (volume.members.len(), usize::from(volume.spec.replicas));
        let all_created = volume.members.iter().all(|entry| entry.created);
        match volume.state {
            // A clone begins with the size of its snapshot, on the disks that have the snapshot: further replicas are
            // added once it exists.
            VolumeState::Creating if volume.origin.is_some() => (1..=desired).contains(&members) && !all_created,
            VolumeState::Creating => {
                members == desired && !all_created && volume.provisioned_bytes == volume.spec.size_bytes
            }
            VolumeState::Ready => {
                (1..=usize::from(REPLICAS_MAX)).contains(&members)
                    && all_created
                    && volume.provisioned_bytes <= volume.spec.size_bytes
            }
            VolumeState::Deleting => {
                members == 0
                    && volume.replacement.is_none()
                    && self.tombstones.values().any(|tombstone| tombstone.volume == id)
            }
        }
    }

    /// Checks the replacements of all volumes and of the metadata plane.
    fn check_replacements(&self, replicas: &mut BTreeSet<ReplicaId>) -> Result<(), StateError> {
        for volume in self.volumes.keys().copied().chain([self.metadata_id()]) {
            let placement = self.placement(volume).expect("every volume and the metadata plane have a placement");
            let Some(Replacement { old, new, given_up, goal, is_cancelling }) = placement.replacement else { continue };
            let stays: Vec<_> = placement.members.iter().filter(|location| Some(location.replica) != *old).collect();
            let is_of_member = stays.len() + usize::from(old.is_some()) == placement.members.len();
            let changes_members = old.is_some() || new.is_some();
            let is_placed = |new: NodeId, disk: DiskId| {
                self.is_on_disk(disk, new) && stays.iter().all(|location| location.node != new)
            };
            let holds = is_of_member
                && (new.is_some() || goal.is_none() && !is_cancelling)
                && changes_members != given_up.is_some()
                && new.as_ref().is_none_or(|entry| {
                    is_placed(entry.member.node, entry.member.disk) && replicas.insert(entry.member.replica)
                });
            ensure(holds, || {
                format!(
                    "{}: the replacement is of no member, or its new replica is on an unknown disk or a duplicate",
                    self.volume_label(volume)
                )
            })?;
        }
        Ok(())
    }
}
