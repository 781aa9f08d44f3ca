//! Reports of a shard's state, for the control API, metrics and simulations.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_storage_node_consensus::{Configuration, ProgressState, Role, Status};
use holdfast_storage_node_replica::replica::RebuildCounters;
use holdfast_storage_node_replica::{Replica, StateMachine};
use holdfast_storage_node_store::chunk::{Conflict, SnapshotInfo};
use holdfast_storage_node_store::device::Device;
use holdfast_storage_node_volume::{Snapshot, Volume};
use holdfast_types::id::{GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::{LogIndex, Term};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::DiskLife;

use crate::admin::{DoubtReport, ReplicaReport, ShardReport, SnapshotReport, StoredSnapshot, VolumeReport};
use crate::shard::Shard;
use crate::volume_group::VolumeGroup;

impl Shard {
    /// Whether this node's replica of the group leads and serves.
    pub fn leads(&self, group: GroupId) -> bool {
        match self.volumes.get(&group) {
            Some(volume) => volume.serving(),
            None => self.metadata.as_ref().is_some_and(|metadata| metadata.group() == group && metadata.serving()),
        }
    }

    /// Groups that a replica here was elected to lead, with its term and its identifier; whether it serves yet or not.
    pub fn elected(&self) -> impl Iterator<Item = (GroupId, Term, ReplicaId)> {
        fn of<S: StateMachine>(replica: &Replica<S>) -> Option<(GroupId, Term, ReplicaId)> {
            let leads = replica.leader() == Some(replica.id());
            leads.then(|| (replica.group(), replica.term(), replica.id()))
        }
        let metadata = self.metadata.iter().filter_map(|group| of(&group.replica));
        self.volumes.values().filter_map(|group| of(&group.replica)).chain(metadata)
    }

    /// Whether this node's log of the group has everything that the node reported as durable. False after damage, until
    /// the leader has sent what is missing.
    pub fn is_whole(&self, group: GroupId) -> bool {
        self.status(group).is_none_or(|status| status.whole)
    }

    pub(crate) fn status(&self, group: GroupId) -> Option<Status> {
        match self.volumes.get(&group) {
            Some(volume) => Some(volume.replica.status()),
            None => self.metadata.as_ref().filter(|m| m.group() == group).map(|metadata| metadata.replica.status()),
        }
    }

    /// Replicas of the group that need entries which the log does not have any more, if this node leads the group.
    pub fn lagging(&self, group: GroupId) -> Vec<ReplicaId> {
        match self.volumes.get(&group) {
            Some(volume) => lagging(&volume.replica),
            None => self.metadata.as_ref().filter(|m| m.group() == group).map_or(Vec::new(), |m| lagging(&m.replica)),
        }
    }

    /// Counts of rebuilds that the replicas here have gone through since they were opened.
    pub fn rebuild_counters(&self) -> RebuildCounters {
        let volumes = self.volumes.values().map(|volume| volume.replica.rebuild_counters());
        let metadata = self.metadata.iter().map(|metadata| metadata.replica.rebuild_counters());
        volumes.chain(metadata).fold(RebuildCounters::default(), |sum, of| RebuildCounters {
            installed: sum.installed + of.installed,
            snapshots: sum.snapshots + of.snapshots,
            given_up: sum.given_up + of.given_up,
            hash_mismatches: sum.hash_mismatches + of.hash_mismatches,
        })
    }

    /// This node's replica of the group, how far it has applied the log, and the resulting state: equal on all replicas
    /// with equal indexes.
    pub fn encoded_state(&self, group: GroupId) -> Option<(ReplicaId, LogIndex, Bytes)> {
        fn of<S: StateMachine>(replica: &Replica<S>) -> (ReplicaId, LogIndex, Bytes) {
            (replica.id(), replica.applied().index, replica.state_machine().encode_state())
        }
        match self.volumes.get(&group) {
            Some(volume) => Some(of(&volume.replica)),
            None => self.metadata.as_ref().filter(|metadata| metadata.group() == group).map(|m| of(&m.replica)),
        }
    }

    /// Whether this node leads a group whose members are changing.
    pub fn leads_joint_change(&self) -> bool {
        let volumes = self.volumes.values();
        let mut volumes = volumes.filter(|group| group.serving()).map(|group| group.replica.configuration());
        let metadata = self.metadata.as_ref().filter(|group| group.serving());
        volumes.any(Configuration::is_joint) || metadata.is_some_and(|group| group.replica.configuration().is_joint())
    }

    /// Elections won here during a change of the group's members, since the start.
    pub fn elected_in_joint_change(&self) -> u64 {
        self.core.elected_in_joint_change
    }

    /// Writes that reached a volume's log after their session had ended, and so changed nothing; since the start.
    pub fn stragglers(&self) -> u64 {
        self.core.stragglers
    }

    /// Memory of writes here that are not in a log yet; at most `WAITING_BYTES_MAX`.
    pub fn waiting_bytes(&self) -> usize {
        self.core.waiting_bytes
    }

    /// How far the disk of this node is.
    pub fn disk_life(&self) -> DiskLife {
        self.lives.own(self.core.store.flushed_sequence())
    }

    /// How far the disk of a peer was when that peer last reported it.
    pub fn remembers(&self, peer: NodeId) -> Option<DiskLife> {
        self.lives.remembered_of(peer)
    }

    /// Checks that each place of the disk has at most one owner. Reads all maps. For simulations.
    ///
    /// # Errors
    /// The first place that violates this.
    pub fn check_owners(&self, device: &dyn Device) -> Result<(), Conflict> {
        self.core.store.check_owners(device)
    }

    /// What this node itself knows, without asking other nodes.
    pub fn report(&self) -> ShardReport {
        let superblock = self.core.store.superblock();
        let metadata = self
            .metadata
            .as_ref()
            .map(|group| replica(&group.replica, group.serving(), group.stopped(), self.core.now));
        let peers = self.core.watched.iter();
        ShardReport {
            disk: superblock.disk,
            boot_epoch: self.core.boot(),
            usage: self.core.store.usage(),
            metadata,
            catalogue: self.metadata.as_ref().map(|group| Arc::clone(&group.replica.state_machine().catalogue)),
            volumes: self.report_volumes(&[]),
            damaged: self.damaged.iter().map(|((group, replica), why)| (*group, *replica, why.clone())).collect(),
            counters: self.core.store.counters(),
            log_damage: self.recovery.report(self.core.now),
            set_back: self.set_back_now(),
            scrub: self.scrub.report(self.core.now),
            stall: self.core.stall(),
            slow_flush: self.core.disk_timer.slow_flush(self.core.now),
            peers: peers
                .map(|node| (*node, self.core.connected.contains(node), self.core.pairs.is_suspected(*node)))
                .collect(),
        }
    }

    /// Reports those of the volumes that have a replica here, or all volumes here if the list is empty.
    pub(crate) fn report_volumes(&self, requested: &[VolumeId]) -> Vec<VolumeReport> {
        let report = |group: &VolumeGroup| {
            let volume = group.state();
            let held = self.core.store.snapshots(group.replica.group());
            let hashes = held.iter().filter_map(|snapshot| Some((snapshot.index, snapshot.hash?)));
            let hashes = hashes.chain(self.core.store.map_hash(group.replica.group()));
            VolumeReport {
                volume: volume.id(),
                slow: group.replica.slow_nodes(self.core.now, &self.core.pairs),
                name: volume.name().to_string(),
                replica: replica(&group.replica, group.serving(), group.stopped(), self.core.now),
                size_bytes: volume.geometry().size_bytes,
                epoch: volume.epoch(),
                attachments: volume.attachments().to_vec(),
                description: volume.description().clone(),
                are_disks_full: group.are_disks_full(&self.core),
                lacks_spare: group.lacks_spare(&self.core),
                dispensable_voter: group.replica.dispensable_voter(),
                lagging: lagging(&group.replica),
                repair: self.repairs.report(group.replica.group(), self.core.now),
                rebuilds: group.replica.rebuilds(),
                snapshots: snapshots(volume, &held),
                contents: hashes.map(|(index, hash)| (LogIndex(index), hash)).collect(),
            }
        };
        if requested.is_empty() {
            return self.volumes.values().map(|group| report(group)).collect();
        }
        requested
            .iter()
            .filter_map(|volume| self.volumes.get(&GroupId::first(*volume)))
            .map(|group| report(group))
            .collect()
    }
}

fn snapshots(volume: &Volume, held: &[SnapshotInfo]) -> Vec<SnapshotReport> {
    let report = |snapshot: &Snapshot| {
        let held = held.iter().find(|held| held.index == snapshot.index);
        SnapshotReport {
            snapshot: snapshot.id,
            name: snapshot.name.to_string(),
            index: LogIndex(snapshot.index),
            size_bytes: snapshot.size_bytes,
            held: held.map(|held| StoredSnapshot { hash: held.hash, allocated_bytes: held.allocated_bytes }),
        }
    };
    volume.snapshots().iter().map(report).collect()
}

/// Peers whose next entry is not in the leader's log any more, until they have passed its base again.
fn lagging<S: StateMachine>(replica: &Replica<S>) -> Vec<ReplicaId> {
    let peers = replica.status().peers.into_iter();
    peers.filter(|peer| peer.state == ProgressState::NeedsDelta).map(|peer| peer.replica).collect()
}

fn replica<S: StateMachine>(
    replica: &Replica<S>,
    serving: bool,
    stopped: Option<&str>,
    now: Timestamp,
) -> ReplicaReport {
    let status = replica.status();
    ReplicaReport {
        group: replica.group(),
        replica: replica.id(),
        standing: status.standing,
        term: status.term,
        leader: status.leader.and_then(|leader| replica.node_of(leader)),
        serving,
        last: status.last.index,
        flushed: status.flushed,
        committed: status.committed,
        applied: replica.applied().index,
        checkpointed: replica.checkpointed(),
        rebuilding: replica.installing(),
        voters: voters(replica),
        votes: replica.configuration().is_voter(replica.id()),
        members: replica.configuration().members.clone(),
        outgoing: replica.configuration().outgoing.clone(),
        may_vote: status.may_vote,
        peers: status.peers.iter().map(|peer| (peer.replica, peer.flushed, peer.reachable)).collect(),
        stopped: stopped.map(str::to_owned),
        outdated: replica.outdated(),
        doubt: doubt(replica, now),
    }
}

fn doubt<S: StateMachine>(replica: &Replica<S>, now: Timestamp) -> Option<DoubtReport> {
    // After its limit, only the lack of a majority keeps a group waiting.
    if let Some(wait) = replica.tail_wait().filter(|wait| now < wait.until) {
        let shards = wait.voters.iter().filter_map(|voter| replica.node_of(*voter)).collect();
        return Some(DoubtReport::Waiting { shards, left: wait.until.since(now) });
    }
    let dropped = replica.dropped_tail().filter(|dropped| !dropped.unheard.is_empty())?;
    Some(DoubtReport::Dropped { after: dropped.after })
}

fn voters<S: StateMachine>(replica: &Replica<S>) -> usize {
    replica.configuration().members.iter().filter(|member| member.role == Role::Voter).count()
}
