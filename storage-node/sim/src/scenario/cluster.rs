//! The cluster of a run: it is bootstrapped and gets its volumes, and its leaders are asked.

use std::time::Duration;

use holdfast_storage_node_metadata::catalogue::{InitialMember, VolumeState};
use holdfast_storage_node_metadata::command::{Command, RegisterNode};
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec};
use holdfast_storage_node_metadata::{Catalogue, Outcome};
use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest, NewVolume};
use holdfast_types::id::{GroupId, NodeId, ReplicaId, VolumeId};

use crate::scenario::choice::identifier;
use crate::scenario::{HEAL_MAX, Scenario, VolumeChoice};
use crate::workload::Target;
use crate::world::{Failure, Timer};

/// Initial members of the metadata plane.
const INITIAL_MEMBERS: usize = 3;
/// The metadata plane answers within this time while there are no faults.
const SETUP_MAX: Duration = Duration::from_secs(20);

impl Scenario {
    /// Bootstraps the metadata plane, registers every node with its disk, and creates the volumes.
    pub(super) fn set_up(&mut self) -> Result<(), Failure> {
        self.world.after(Duration::ZERO, Timer::Report);
        let mut prng = self.world.prng.split("identifiers", 0);
        for number in 0..self.world.hosts.len() {
            self.world.restart(number)?;
        }
        let name = |text: String| Name::new(&text).expect("a DNS label");
        let initial_member = |number| {
            let RegisterNode { node, name, peer_address, api_address, zone } = self.world.node_registration(number);
            let replica = identifier(&mut prng, ReplicaId::from_bytes);
            InitialMember { node, replica, name, peer_address, api_address, zone }
        };
        let initial_members: Vec<InitialMember> = (0..INITIAL_MEMBERS).map(initial_member).collect();
        for number in 0..INITIAL_MEMBERS {
            let request = AdminRequest::Bootstrap { initial_members: initial_members.clone() };
            match self.world.ask(number, request, SETUP_MAX)? {
                Some(AdminReply::Bootstrapped) => {}
                other => return Err(Failure::Stuck(format!("unexpected answer to the bootstrap: {other:?}"))),
            }
        }
        for number in 0..self.world.node_count() - self.world.growth.late_nodes {
            self.change(Command::RegisterNode(self.world.node_registration(number)))?;
        }
        for number in 0..self.world.hosts.len() {
            if !self.world.is_late(number) {
                self.change(self.world.registration(number))?;
            }
        }
        for (number, VolumeChoice { size_bytes, replicas }) in self.volumes.clone().into_iter().enumerate() {
            let volume = identifier(&mut prng, VolumeId::from_bytes);
            let new = NewVolume {
                policy: Default::default(),
                key: None,
                volume,
                replicas: (0..replicas).map(|_| identifier(&mut prng, ReplicaId::from_bytes)).collect(),
                name: name(format!("volume-{number}")),
                spec: VolumeSpec { size_bytes, logical_block_bytes: 512, replicas, spread: Spread::Node },
                preferred: Vec::new(),
                labels: Labels::new(),
                origin: None,
            };
            match self.ask_leader(|| AdminRequest::CreateVolume(new.clone()))? {
                AdminReply::Changed(Outcome::Applied) | AdminReply::Exists { same: true, .. } => {}
                other => return Err(Failure::Incorrect(format!("creating a volume failed: {other:?}"))),
            }
            let nodes = self.wait_ready(volume)?;
            self.world.targets.push(Target::new(volume, nodes, size_bytes, self.salt));
        }
        Ok(())
    }

    pub(super) fn change(&mut self, command: Command) -> Result<(), Failure> {
        match self.ask_leader(|| AdminRequest::Change(command.clone()))? {
            AdminReply::Changed(Outcome::Applied | Outcome::Unchanged) => Ok(()),
            other => Err(Failure::Incorrect(format!("unexpected answer to {command:?}: {other:?}"))),
        }
    }

    /// Waits until all replicas of the volume exist, and returns their nodes.
    pub(super) fn wait_ready(&mut self, volume: VolumeId) -> Result<Vec<NodeId>, Failure> {
        let until = self.world.now + SETUP_MAX;
        while self.world.now < until {
            if let AdminReply::Catalogue(catalogue) = self.ask_leader(|| AdminRequest::Catalogue)? {
                let found: &Catalogue = &catalogue;
                if let Some(entry) = found.volumes().get(&volume).filter(|entry| entry.state == VolumeState::Ready) {
                    return Ok(entry.members.iter().map(|member| member.member.node).collect());
                }
            }
            self.world.run_for(Duration::from_millis(100))?;
        }
        Err(self.stuck("a volume does not become ready"))
    }

    /// Asks the leader of the metadata plane, which the answers of other nodes lead to.
    pub(super) fn ask_leader(&mut self, request: impl Fn() -> AdminRequest) -> Result<AdminReply, Failure> {
        let until = self.world.now + SETUP_MAX;
        let mut number = 0;
        while self.world.now < until {
            match self.world.ask(number, request(), Duration::from_secs(2))? {
                Some(AdminReply::Failed(AdminError::NotLeader { leader })) => {
                    let hinted = leader.and_then(|_| self.world.leader_of(GroupId::metadata(self.cluster)));
                    number = hinted.unwrap_or((number + 1) % self.world.hosts.len());
                    self.world.run_for(Duration::from_millis(50))?;
                }
                Some(AdminReply::Failed(AdminError::Outdated { .. } | AdminError::VersionUnknown { .. })) => {
                    self.world.run_for(Duration::from_millis(50))?;
                }
                Some(reply) => return Ok(reply),
                None => number = (number + 1) % self.world.hosts.len(),
            }
        }
        Err(self.stuck("the metadata plane has no leader"))
    }

    /// Asks the volume's leader, repeatedly while there is none or it cannot answer yet.
    pub(super) fn ask_volume(&mut self, volume: VolumeId, request: &AdminRequest) -> Result<AdminReply, Failure> {
        let until = self.world.now + HEAL_MAX;
        while self.world.now < until {
            if let Some(leader) = self.world.leader_of(GroupId::first(volume)) {
                match self.world.ask(leader, request.clone(), Duration::from_secs(2))? {
                    None
                    | Some(AdminReply::Failed(
                        AdminError::NotLeader { .. }
                        | AdminError::AttachmentUnderWay
                        | AdminError::Outdated { .. }
                        | AdminError::VersionUnknown { .. },
                    )) => {}
                    Some(reply) => return Ok(reply),
                }
            }
            self.world.run_for(Duration::from_millis(50))?;
        }
        Err(self.stuck("a volume has no leader that answers"))
    }
}
