//! [`Placement`]: the members of a group, and the change of them that is in progress.

use std::collections::BTreeMap;

use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};
use serde::{Deserialize, Serialize};

use super::{Catalogue, ReplicaLocation, VolumeMember};
use crate::spec::{Goal, Policy, Spread, is_default};

/// A change of a group's members. With `old` and `new`, one replica replaces the other; with `new` alone, a replica is
/// added; with `old` alone, one is removed. The group continues with its former members until the new replica votes.
/// With neither, a new replica was given up before it became a member, and the group returns to its members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    /// A member until the replacement is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<ReplicaId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<VolumeMember>,
    /// Set only if `old` and `new` are not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_up: Option<ReplicaId>,
    /// Set for a *move*, which gives way to all other changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<Goal>,
    /// The group is to return to its members, unless `new` has a vote already.
    #[serde(default, rename = "cancelling", skip_serializing_if = "is_default")]
    pub is_cancelling: bool,
}

/// A group as its placement is planned and carried out: that of a volume, or the metadata group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement<'a> {
    /// For the metadata plane, the volume identifier of its group.
    pub volume: VolumeId,
    pub members: Vec<ReplicaLocation>,
    pub replacement: Option<&'a Replacement>,
    /// Number of members that the group should have.
    pub desired: usize,
    /// Space that a disk needs for a replica.
    pub size_bytes: u64,
    pub spread: Spread,
    pub policy: &'a Policy,
    pub generation: u64,
}

impl Replacement {
    /// The replica that identifies the replacement: the new one; without a new one, the one being removed or given up.
    pub fn replica(&self) -> Option<ReplicaId> {
        self.new.as_ref().map(|new| new.member.replica).or(self.old).or(self.given_up)
    }

    /// Whether no replica is being added or removed any more, so that another change may start immediately.
    pub fn returns_to_members(&self) -> bool {
        self.old.is_none() && self.new.is_none()
    }

    /// Whether the new replica's disk is lost, so that the replica will never be created.
    pub fn is_lost(&self, catalogue: &Catalogue) -> bool {
        self.new.as_ref().is_some_and(|new| !catalogue.counts(&ReplicaLocation::from(new.member)))
    }
}

impl Placement<'_> {
    /// The number of members that count, and how many of them form a quorum.
    pub fn quorum(&self, catalogue: &Catalogue) -> (usize, usize) {
        (self.members.iter().filter(|location| catalogue.counts(location)).count(), self.members.len() / 2 + 1)
    }

    /// The replica that is being added.
    pub fn incoming(&self) -> Option<&VolumeMember> {
        self.replacement?.new.as_ref()
    }

    /// Where that replica is.
    pub fn target(&self) -> Option<ReplicaLocation> {
        self.incoming().map(|new| new.member.into())
    }

    /// The member that is being replaced or removed.
    pub fn source(&self) -> Option<ReplicaLocation> {
        let old = self.replacement?.old?;
        self.members.iter().find(|member| member.replica == old).copied()
    }

    /// The disks of the source and of the target.
    pub fn end_disks(&self) -> impl Iterator<Item = DiskId> + use<> {
        [self.source(), self.target()].into_iter().filter_map(|end| end?.disk)
    }

    pub fn goal(&self) -> Option<Goal> {
        self.replacement?.goal
    }

    pub fn is_cancelling(&self) -> bool {
        self.replacement.is_some_and(|replacement| replacement.is_cancelling)
    }

    /// The member that is being removed without a successor.
    pub fn surplus(&self) -> Option<ReplicaId> {
        self.replacement.filter(|replacement| replacement.new.is_none())?.old
    }

    /// The voters when the replacement is done, each with the shard that has it.
    pub fn voters(&self, catalogue: &Catalogue) -> BTreeMap<ReplicaId, NodeId> {
        let old = self.replacement.and_then(|replacement| replacement.old);
        let stays = self.members.iter().copied().filter(|location| Some(location.replica) != old);
        let incoming = self.incoming().map(|new| ReplicaLocation::from(new.member));
        stays
            .chain(incoming)
            .map(|location| (location.replica, catalogue.shard(location.node, location.disk)))
            .collect()
    }
}

impl Catalogue {
    /// The metadata group, then the volumes.
    pub fn group_ids(&self) -> impl Iterator<Item = VolumeId> {
        [self.metadata_id()].into_iter().chain(self.volumes.keys().copied())
    }

    /// The groups that have a replacement.
    pub fn replacements(&self) -> impl Iterator<Item = Placement<'_>> {
        let own = self.metadata.replacement.as_ref().map(|_| self.metadata_id());
        let volumes = self.changing_volumes().filter(|(_, volume)| volume.replacement.is_some()).map(|(id, _)| *id);
        own.into_iter().chain(volumes).filter_map(|id| self.placement(id))
    }

    /// Those of them with a goal.
    pub fn moves(&self) -> impl Iterator<Item = Placement<'_>> {
        self.replacements().filter(|placement| placement.goal().is_some())
    }
}
