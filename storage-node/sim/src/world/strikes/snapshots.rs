//! Snapshots that are taken and deleted, and volumes that begin with one.

use std::time::Duration;

use holdfast_storage_node_consensus::{Member, Role};
use holdfast_storage_node_metadata::catalogue::Origin;
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec};
use holdfast_storage_node_shard::{AdminRequest, NewOrigin, NewVolume, SnapshotReport, VolumeReport};
use holdfast_testkit_random::MILLION;
use holdfast_types::id::{GroupId, NodeId, ReplicaId, SnapshotId, VolumeId};

use crate::world::{CLONE_REPLICAS, Timer, Unused, World};

/// Snapshots of one volume that the workload keeps.
const SNAPSHOTS_KEPT: usize = 6;
/// Clones that no agent writes to.
const CLONES_MAX: usize = 3;
/// More volumes in use would only make a run longer.
const TARGETS_MAX: usize = 3;

impl World {
    /// Asks the volume's leader for one more snapshot, or one less, without waiting for the answer.
    pub(super) fn change_snapshots(&mut self, target: usize) -> bool {
        self.note_snapshots();
        if self.prng.chance(MILLION / 4) && self.use_clone() {
            return true;
        }
        let volume = self.targets[target].volume;
        let Some(leader) = self.leader_of(GroupId::first(volume)) else { return false };
        let report = self.hosts[leader].shard.as_ref().expect("it leads").report();
        let report = report.volumes.into_iter().find(|report| report.volume == volume);
        let snapshots = report.map_or(Vec::new(), |report| report.snapshots);
        if self.clones.len() < CLONES_MAX && !snapshots.is_empty() && self.prng.chance(MILLION / 4) {
            let snapshot = self.prng.pick(&snapshots).clone();
            return self.clone_snapshot(volume, &snapshot);
        }
        let request =
            if snapshots.len() < SNAPSHOTS_KEPT && (snapshots.is_empty() || self.prng.chance(MILLION * 6 / 10)) {
                let number = u128::from(self.prng.next_u64()) + 1;
                let snapshot = SnapshotId::from_bytes(number.to_be_bytes()).expect("it is not zero");
                AdminRequest::TakeSnapshot { volume, snapshot, name: number.to_string(), held: false }
            } else {
                AdminRequest::DeleteSnapshot { volume, snapshot: self.prng.pick(&snapshots).snapshot }
            };
        self.send_request(leader, request);
        true
    }

    /// Lets agents write to a clone from now on, as to any volume. Returns whether there is one.
    pub(crate) fn use_clone(&mut self) -> bool {
        let is_ready = |clone: &VolumeId| {
            self.leader_of(GroupId::first(*clone)).is_some()
                && self.replicas_of(*clone).any(|(_, copy)| has_all_voters(&copy))
        };
        let Some(clone) = self.clones.keys().copied().find(is_ready).filter(|_| self.targets.len() < TARGETS_MAX)
        else {
            return false;
        };
        let replicas = self.replicas_of(clone).map(|(number, _)| self.hosts[number].node).collect();
        let Unused { origin, size_bytes, late, .. } = self.clones.remove(&clone).expect("taken from this map above");
        let target = self.targets.len();
        self.targets.push(self.targets[origin].of_clone(clone, replicas, size_bytes, late));
        self.attach_new(target);
        self.after(Duration::ZERO, Timer::Work(target));
        self.marks.insert("writes to a clone");
        true
    }

    /// Asks the metadata plane for a volume that begins with the snapshot, without waiting for the answer.
    pub(crate) fn clone_snapshot(&mut self, volume: VolumeId, snapshot: &SnapshotReport) -> bool {
        let Some(hash) = self.snapshots.get(&(volume, snapshot.index)).copied() else { return false };
        let has_it =
            |copy: &VolumeReport| copy.snapshots.iter().any(|it| it.snapshot == snapshot.snapshot && it.held.is_some());
        let holders = self.replicas_of(volume).filter(|(_, copy)| has_it(copy));
        let holders: Vec<NodeId> = holders.map(|(number, _)| self.hosts[number].node).collect();
        // With fewer it would begin with two replicas, and lose its quorum if a disk is wiped before it has the third.
        if holders.len() < CLONE_REPLICAS {
            return false;
        }
        let mut identifier = || (u128::from(self.prng.next_u64()) + 1).to_be_bytes();
        let clone = VolumeId::from_bytes(identifier()).expect("it is not zero");
        let replicas =
            [(); CLONE_REPLICAS].map(|()| ReplicaId::from_bytes(identifier()).expect("it is not zero")).to_vec();
        let size_bytes = snapshot.size_bytes;
        let new = NewVolume {
            policy: Default::default(),
            key: None,
            volume: clone,
            replicas,
            name: Name::new(&format!("clone-{clone}")).expect("a DNS label"),
            spec: VolumeSpec {
                size_bytes,
                logical_block_bytes: 512,
                replicas: CLONE_REPLICAS as u8,
                spread: Spread::Node,
            },
            preferred: Vec::new(),
            labels: Labels::new(),
            origin: Some(NewOrigin {
                origin: Origin { volume, snapshot: snapshot.snapshot, size_bytes, temporary: false },
                holders,
            }),
        };
        for number in 0..self.hosts.len() {
            self.send_request(number, AdminRequest::CreateVolume(new.clone()));
        }
        let origin = self.targets.iter().position(|target| target.volume == volume).expect("it is written to");
        self.clones.insert(clone, Unused { hash, origin, size_bytes, late: self.targets[origin].late() });
        true
    }

    /// Whether a clone permanently lost one of its first two voters before it had the third: no majority is left, and
    /// no cluster can restore one. Its origin and the snapshot still exist.
    pub(crate) fn is_beyond_repair(&self, clone: VolumeId) -> bool {
        let group = GroupId::first(clone);
        let has_lost = |member: &Member| {
            let number = self.hosts.iter().position(|host| host.shard_id() == member.node);
            let is_there = self.replicas_of(clone).any(|(copy, _)| Some(copy) == number);
            let lost = number.is_some_and(|it| self.hosts[it].has_lost(group) || self.hosts[it].has_another_disk());
            member.role == Role::Voter && lost && !is_there
        };
        let is_short = |copy: &VolumeReport| !has_all_voters(copy) && copy.replica.members.iter().any(has_lost);
        self.leader_of(group).is_none()
            && self.replicas_of(clone).any(|(_, copy)| copy.replica.votes && is_short(&copy))
    }

    /// Records the contents of checkpoints and snapshots: they are the same on every replica that has their index, and
    /// never change.
    pub(crate) fn note_snapshots(&mut self) {
        let reports = self.hosts.iter().filter(|host| host.is_serving()).filter_map(|m| m.shard.as_ref());
        for report in reports.flat_map(|shard| shard.report().volumes) {
            for (index, hash) in report.contents {
                if *self.contents.entry((report.volume, index)).or_insert(hash) != hash {
                    self.contradiction.get_or_insert((report.volume, index));
                }
            }
            for snapshot in report.snapshots {
                if let Some(hash) = snapshot.held.and_then(|held| held.hash) {
                    self.snapshots.entry((report.volume, snapshot.index)).or_insert(hash);
                }
            }
        }
    }
}

fn has_all_voters(clone: &VolumeReport) -> bool {
    let members = clone.replica.members.iter();
    members.filter(|member| member.role == Role::Voter).count() == CLONE_REPLICAS
}
