//! [`Routes`]: which shard of this node has a group.
//!
//! A group has one replica on a node, except while that replica moves from one disk of the node to another. Then the
//! requests go to the shard that was last known to lead the group.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::id::GroupId;

#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// The numbers of the disks with a replica of the group.
    disks: BTreeMap<GroupId, BTreeSet<u8>>,
    /// The disk whose replica leads a group that two disks have.
    leaders: BTreeMap<GroupId, u8>,
}

impl Routes {
    /// `groups`: all groups on the disk with this number.
    pub(crate) fn update(&mut self, number: u8, groups: Vec<GroupId>) {
        let groups: BTreeSet<GroupId> = groups.into_iter().collect();
        self.disks.retain(|group, disks| groups.contains(group) || !disks.remove(&number) || !disks.is_empty());
        for group in groups {
            let disks = self.disks.entry(group).or_default();
            // The new replica cannot lead yet.
            if let Some(former) = disks.first().copied().filter(|_| disks.len() == 1) {
                self.leaders.insert(group, former);
            }
            disks.insert(number);
        }
        let is_shared = |group: &GroupId| self.disks.get(group).is_some_and(|disks| disks.len() > 1);
        self.leaders.retain(|group, _| is_shared(group));
    }

    pub(crate) fn note_leader(&mut self, group: GroupId, number: u8) {
        if self.disks.get(&group).is_some_and(|disks| disks.len() > 1 && disks.contains(&number)) {
            self.leaders.insert(group, number);
        }
    }

    /// The replica on this disk knows no leader: the next request goes to the other one.
    pub(crate) fn note_leaderless(&mut self, group: GroupId, number: u8) {
        let other = self.disks.get(&group).and_then(|disks| disks.iter().copied().find(|other| *other != number));
        if let Some(other) = other {
            self.leaders.insert(group, other);
        }
    }

    /// The disk whose shard answers requests for the group; `None`: no disk has a replica.
    pub(crate) fn find(&self, group: GroupId) -> Option<u8> {
        self.leaders.get(&group).or_else(|| self.disks.get(&group)?.first()).copied()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::VolumeId;

    use super::*;

    fn group(volume: u8) -> GroupId {
        GroupId::first(VolumeId::from_bytes([volume; 16]).unwrap())
    }

    #[test]
    fn requests_follow_a_replica_that_moves_between_disks() {
        let (mut routes, moves, stays) = (Routes::default(), group(1), group(2));
        routes.update(0, vec![moves, stays]);
        routes.note_leader(stays, 1);
        routes.update(1, vec![moves]);
        assert_eq!((routes.find(moves), routes.find(stays), routes.find(group(3))), (Some(0), Some(0), None));
        routes.note_leader(moves, 1);
        assert_eq!(routes.find(moves), Some(1));
        routes.update(0, vec![stays]);
        assert_eq!((routes.find(moves), routes.find(stays)), (Some(1), Some(0)));
        // A new replica gets no requests before it leads.
        routes.update(0, vec![stays, moves]);
        assert_eq!(routes.find(moves), Some(1));
        routes.note_leaderless(moves, 1);
        routes.note_leaderless(stays, 0);
        assert_eq!((routes.find(moves), routes.find(stays)), (Some(0), Some(0)));
        routes.update(0, vec![]);
        routes.update(1, vec![]);
        assert_eq!((routes.find(moves), routes.find(stays)), (None, None));
    }
}
