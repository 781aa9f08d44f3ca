//! [`Membership`]: the nodes of the replicas with which this one exchanges messages.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_storage_node_consensus::liveness::pairs::Pairs;
use holdfast_storage_node_consensus::{Configuration, Liveness};
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::support::SupportEpoch;
use holdfast_types::time::Timestamp;

use crate::codec::Directory;

/// The largest number of replicas outside the configuration whose nodes are remembered: enough for a few changes of the
/// leader.
const NON_MEMBERS_MAX: usize = 8;

/// See the module documentation. Updated after every call of the core, and by messages from unknown replicas.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// The nodes of all members of `configuration` and of all `non_members`. Rebuilt when either changes.
    directory: Directory,
    /// The configuration in force for which `directory` was built.
    configuration: Configuration,
    /// The nodes of replicas outside the configuration in force, learned from their messages. A leader that joined or
    /// left by entries that are not in this log needs answers, and the promises made to it must be kept until they end.
    /// At most [`NON_MEMBERS_MAX`], or one more for the leader.
    non_members: Directory,
    /// `directory` has changed and the shard has not been notified; reset by `take_changed`.
    is_changed: bool,
}

impl Membership {
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = ReplicaId> {
        self.directory.iter().filter(move |(_, home)| **home == node).map(|(replica, _)| *replica)
    }

    /// A message of replica `from` arrived from `node`. `leader` is the leader as known here.
    pub fn on_sender(&mut self, from: ReplicaId, node: NodeId, leader: Option<ReplicaId>) {
        if self.directory.contains_key(&from) {
            return;
        }
        if self.non_members.len() >= NON_MEMBERS_MAX {
            self.non_members.retain(|non_member, _| Some(*non_member) == leader);
        }
        self.non_members.insert(from, node);
        self.rebuild(leader);
    }

    /// The configuration in force may have changed.
    pub fn refresh(&mut self, configuration: &Configuration, leader: Option<ReplicaId>) {
        if *configuration != self.configuration {
            self.configuration.clone_from(configuration);
            self.rebuild(leader);
        }
    }

    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    fn rebuild(&mut self, leader: Option<ReplicaId>) {
        let configuration = &self.configuration;
        // A leader that is removed keeps leading until its removal is committed: until then it needs answers, and the
        // promises made to it must be kept.
        let leader = leader.and_then(|leader| Some((leader, *self.directory.get(&leader)?)));
        self.non_members.extend(leader.filter(|(leader, _)| !configuration.is_member(*leader)));
        self.non_members.retain(|non_member, _| !configuration.is_member(*non_member));
        let members = configuration.members.iter().chain(&configuration.outgoing);
        self.directory = members.map(|member| (member.replica, member.node)).collect();
        self.directory.extend(self.non_members.iter().map(|(replica, node)| (*replica, *node)));
        self.is_changed = true;
    }
}

/// Answers the core's questions about nodes: maps replicas to nodes, and nodes to their heartbeats and versions.
pub(super) struct View<'a> {
    pub pairs: &'a mut Pairs,
    pub directory: &'a Directory,
    pub reads: &'a BTreeMap<NodeId, u16>,
}

impl Liveness for View<'_> {
    fn supported_by(&self, peer: ReplicaId) -> Option<(SupportEpoch, Timestamp)> {
        self.directory.get(&peer).and_then(|node| self.pairs.supported_by(*node))
    }

    fn promised_to(&self, peer: ReplicaId) -> Timestamp {
        self.directory.get(&peer).map_or(Timestamp::ZERO, |node| self.pairs.promised_to(*node))
    }

    fn epoch_for(&self, peer: ReplicaId) -> SupportEpoch {
        self.directory.get(&peer).map_or(SupportEpoch::default(), |node| self.pairs.epoch_for(*node))
    }

    fn withdraw(&mut self, peer: ReplicaId) {
        if let Some(node) = self.directory.get(&peer) {
            self.pairs.withdraw(*node);
        }
    }

    fn is_suspected(&self, peer: ReplicaId) -> bool {
        self.directory.get(&peer).is_some_and(|node| self.pairs.is_reported(*node))
    }

    fn answers_late(&self, peer: ReplicaId) -> bool {
        self.directory.get(&peer).is_some_and(|node| self.pairs.answers_late(*node))
    }

    fn write_time(&self, replica: ReplicaId) -> Option<Duration> {
        self.pairs.disk(*self.directory.get(&replica)?).map(|disk| disk.write)
    }

    fn reads(&self, node: NodeId) -> u16 {
        self.reads.get(&node).copied().unwrap_or(1)
    }
}
