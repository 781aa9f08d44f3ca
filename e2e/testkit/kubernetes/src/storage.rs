//! Simulates storage nodes as far as plans depend on them. The catalogue of the metadata plane with its maintenance
//! and its intents is the production code. Of each disk the simulation knows only the storage node for which it was
//! formatted, and the replicas on it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use holdfast_storage_node_metadata::catalogue::{
    DiskState, InitialMember, Member, NodeState, Obstacle, ReplicaLocation, VolumeState,
};
use holdfast_storage_node_metadata::command::{CreateVolume, RegisterDisk, RegisterNode, SetDiskState, SetNodeState};
use holdfast_storage_node_metadata::intent::{Action, Intent, IntentReply, IntentResult};
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec};
use holdfast_storage_node_metadata::upkeep::{self, Observations};
use holdfast_storage_node_metadata::{Catalogue, Command, Outcome, executor, planner};
use holdfast_types::id::{ClusterId, DiskId, NodeId, ReplicaId, VolumeId};
use holdfast_wire_api::v1;

const GIB: u64 = 1 << 30;
/// Rounds until a new volume has its replicas.
const CREATION_ROUNDS: usize = 10;

/// A running storage node.
#[derive(Clone, Debug)]
pub struct Process {
    pub name: String,
    /// The PersistentVolume that it uses.
    pub disk: String,
}

pub type Present = BTreeMap<NodeId, Process>;

#[derive(Clone, Debug)]
pub struct Formatted {
    pub node: NodeId,
    pub disk: DiskId,
    /// The replicas on the disk; the value is whether the replica is complete.
    replicas_on_disk: BTreeMap<ReplicaId, bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskContent {
    Empty,
    Used,
    /// The catalogue does not use the disk any more, or does not have its storage node.
    GivenUp,
}

#[derive(Default)]
pub struct Storage {
    catalogue: Option<Catalogue>,
    index: u64,
    minted: u64,
    /// By name of the PersistentVolume; `None`: the disk is empty.
    pub disks: BTreeMap<String, Option<Formatted>>,
    /// The voters of each group, as the group has agreed on them.
    groups: BTreeMap<VolumeId, BTreeSet<ReplicaId>>,
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

impl Storage {
    /// The identifiers of two sites differ.
    pub fn of_site(site: u8) -> Storage {
        Storage { minted: u64::from(site) << 32, ..Storage::default() }
    }

    fn mint<T>(&mut self, make: fn([u8; 16]) -> Option<T>) -> T {
        self.minted += 1;
        let mut bytes = [7; 16];
        bytes[8..].copy_from_slice(&self.minted.to_be_bytes());
        make(bytes).unwrap()
    }

    fn known(&self) -> &Catalogue {
        self.catalogue.as_ref().expect("the cluster is bootstrapped")
    }

    pub fn apply(&mut self, command: &Command) -> Outcome {
        self.index += 1;
        let catalogue = self.catalogue.as_mut().expect("the cluster is bootstrapped");
        let outcome = catalogue.apply(self.index, &command.encode()).unwrap();
        catalogue.check().unwrap();
        outcome
    }

    /// One of the initial members formats its empty disk.
    pub fn bootstrap(&mut self, initial_members: &[(String, NodeId)], node: NodeId, disk: &str) {
        if self.catalogue.is_none() {
            let initial = |(name, node): &(String, NodeId)| InitialMember {
                node: *node,
                replica: self.mint(ReplicaId::from_bytes),
                name: self::name(name),
                peer_address: format!("{name}:7700"),
                api_address: format!("{name}:7701"),
                zone: None,
            };
            let members: Vec<InitialMember> = initial_members.iter().map(initial).collect();
            let catalogue = Catalogue::bootstrap(self.mint(ClusterId::from_bytes), &members).unwrap();
            let voters = members.iter().map(|initial| initial.replica).collect();
            self.groups.insert(catalogue.metadata_id(), voters);
            self.catalogue = Some(catalogue);
        }
        let own = self.known().initial_members().iter().find(|initial| initial.node == node).unwrap().replica;
        let was_there = self.disks.values().flatten().any(|formatted| formatted.replicas_on_disk.contains_key(&own));
        self.format(node, disk);
        let formatted = self.disks.get_mut(disk).unwrap().as_mut().unwrap();
        formatted.replicas_on_disk.insert(own, !was_there);
    }

    /// Formats the disk; its former data is lost.
    pub fn format(&mut self, node: NodeId, disk: &str) {
        let formatted = Formatted { node, disk: self.mint(DiskId::from_bytes), replicas_on_disk: BTreeMap::new() };
        self.disks.insert(disk.to_owned(), Some(formatted));
    }

    pub fn disk(&self, disk: &str) -> DiskContent {
        let Some(formatted) = &self.disks[disk] else { return DiskContent::Empty };
        let Some(known) = &self.catalogue else { return DiskContent::Used };
        let is_gone = known.disks().get(&formatted.disk).is_some_and(|disk| disk.state.is_gone());
        let is_removed = known.nodes().get(&formatted.node).is_none_or(|node| node.state == NodeState::Removed);
        if is_gone || is_removed { DiskContent::GivenUp } else { DiskContent::Used }
    }

    fn on(&self, process: &Process) -> &Formatted {
        self.disks[&process.disk].as_ref().expect("a running storage node has formatted its disk")
    }

    fn is_whole(&self, replica: ReplicaId, present: &Present) -> bool {
        present.values().any(|process| self.on(process).replicas_on_disk.get(&replica) == Some(&true))
    }

    /// Whether a majority of the group's voters is present with complete data.
    fn leads(&self, volume: VolumeId, present: &Present) -> bool {
        let Some(voters) = self.groups.get(&volume) else { return false };
        2 * voters.iter().filter(|voter| self.is_whole(**voter, present)).count() > voters.len()
    }

    pub fn answers(&self, present: &Present) -> bool {
        self.catalogue.as_ref().is_some_and(|known| self.leads(known.metadata_id(), present))
    }

    /// One round: storage nodes register, the metadata leader does what is due, and storage nodes execute its intents.
    pub fn run(&mut self, present: &Present) {
        if !self.answers(present) {
            return;
        }
        for (node, process) in present {
            self.register(*node, process);
        }
        let absent = self.known().nodes().keys().filter(|node| !present.contains_key(node)).copied().collect();
        let sight = Observations { absent, ..Observations::default() };
        let fresh = self.mint(ReplicaId::from_bytes);
        if let Some(command) = upkeep::next(self.known(), &sight, fresh) {
            self.apply(&command);
        }
        for intent in executor::due(self.known()) {
            let Some(process) = present.get(&intent.node) else { continue };
            let result = self.carry_out(&intent, process, present);
            let reply = IntentReply { generation: intent.generation, action: intent.action, result };
            if let Some(command) = executor::on_reply(self.known(), intent.node, &reply) {
                self.apply(&command);
            }
        }
    }

    /// Registers node and disk, as `Cluster.Register` does.
    fn register(&mut self, node: NodeId, process: &Process) {
        match self.known().nodes().get(&node).map(|known| known.state) {
            None => {
                self.apply(&Command::RegisterNode(RegisterNode {
                    node,
                    name: name(&process.name),
                    peer_address: format!("{}:7700", process.name),
                    api_address: format!("{}:7701", process.name),
                    zone: None,
                }));
            }
            Some(NodeState::Away) => self.set_node(node, NodeState::Active),
            Some(_) => {}
        }
        let disk = self.on(process).disk;
        let is_other = |id: DiskId, state: DiskState| id != disk && !state.is_gone();
        let disks = self.known().disks();
        let others: Vec<DiskId> = disks
            .iter()
            .filter(|(id, other)| other.node == node && is_other(**id, other.state))
            .map(|(id, _)| *id)
            .collect();
        match disks.get(&disk).map(|known| known.state) {
            None => {
                self.apply(&Command::RegisterDisk(RegisterDisk {
                    disk,
                    node,
                    capacity_bytes: 1000 * GIB,
                    only: true,
                    number: 0,
                }));
            }
            Some(DiskState::Active | DiskState::Removing) if !others.is_empty() => {
                self.apply(&Command::SetDiskState(SetDiskState { disk, state: DiskState::Active }));
                for disk in others {
                    let state = |state| Command::SetDiskState(SetDiskState { disk, state });
                    if matches!(self.apply(&state(DiskState::Failed)), Outcome::Refused(_)) {
                        self.apply(&state(DiskState::Removing));
                    }
                }
            }
            Some(_) => {}
        }
    }

    fn set_node(&mut self, node: NodeId, state: NodeState) {
        // If the catalogue refuses, the next round tries again.
        self.apply(&Command::SetNodeState(SetNodeState { node, state }));
    }

    pub fn set_node_state(&mut self, node: &str, state: v1::NodeState) {
        let state = match state {
            v1::NodeState::Active => NodeState::Active,
            v1::NodeState::Removing => NodeState::Removing,
            v1::NodeState::Away => NodeState::Away,
            other => panic!("no plan requests {other:?}"),
        };
        if let Some((id, _)) = self.known().node_named(node) {
            self.set_node(id, state);
        }
    }

    fn carry_out(&mut self, intent: &Intent, process: &Process, present: &Present) -> IntentResult {
        let formatted = self.disks.get_mut(&process.disk).unwrap().as_mut().unwrap();
        match &intent.action {
            Action::CreateReplica(create) if formatted.disk == create.disk => {
                let is_initial = create.members.iter().any(|(replica, _)| *replica == create.replica);
                formatted.replicas_on_disk.entry(create.replica).or_insert(is_initial);
                if is_initial {
                    let voters = create.members.iter().map(|(replica, _)| *replica);
                    self.groups.entry(create.group.volume).or_insert_with(|| voters.collect());
                }
                IntentResult::Done
            }
            Action::CreateMetadataReplica(create) if formatted.disk == create.disk => {
                formatted.replicas_on_disk.entry(create.replica).or_insert(false);
                IntentResult::Done
            }
            Action::DeleteReplica(delete) if formatted.disk == delete.disk => {
                formatted.replicas_on_disk.remove(&delete.replica);
                IntentResult::Done
            }
            Action::CreateReplica(_) | Action::CreateMetadataReplica(_) | Action::DeleteReplica(_) => {
                IntentResult::Refused(Obstacle::DiskUnknown)
            }
            Action::CancelChange(_) => unreachable!("this model has no balancer"),
            Action::ChangeMembers(change) => {
                let volume = change.group.volume;
                let voters: BTreeSet<ReplicaId> = change.voters.iter().map(|(replica, _)| *replica).collect();
                let new: BTreeSet<ReplicaId> = voters.difference(&self.groups[&volume]).copied().collect();
                let is_there = |replica: &ReplicaId| {
                    present.values().any(|process| self.on(process).replicas_on_disk.contains_key(replica))
                };
                if !self.leads(volume, present) || !new.iter().all(is_there) {
                    return IntentResult::NotLeader;
                }
                // A new replica has caught up before it becomes a voter.
                for formatted in self.disks.values_mut().flatten() {
                    let learners = formatted.replicas_on_disk.iter_mut().filter(|(replica, _)| new.contains(replica));
                    learners.for_each(|(_, whole)| *whole = true);
                }
                self.groups.insert(volume, voters);
                IntentResult::Done
            }
            Action::GoOnWithout(lost) => {
                self.groups.get_mut(&lost.group.volume).unwrap().remove(&lost.replica);
                IntentResult::UnderWay { behind: 0 }
            }
            Action::ResizeGroup(_) | Action::DescribeGroup(_) => {
                let volume = match &intent.action {
                    Action::ResizeGroup(resize) => resize.group.volume,
                    Action::DescribeGroup(describe) => describe.group.volume,
                    _ => unreachable!("matched above"),
                };
                if self.leads(volume, present) { IntentResult::Done } else { IntentResult::NotLeader }
            }
        }
    }

    /// Creates a volume, as `Cluster.CreateVolume` does; [`Storage::run`] creates its replicas.
    pub fn create(&mut self, volume: &str, size_bytes: u64, replicas: u8, labels: Labels) -> Outcome {
        let spec = VolumeSpec { size_bytes, logical_block_bytes: 4096, replicas, spread: Spread::Node };
        let ids: Vec<ReplicaId> = (0..replicas).map(|_| self.mint(ReplicaId::from_bytes)).collect();
        let members: Vec<Member> = planner::plan_volume(self.known(), &spec, &[], &ids).unwrap();
        let create = CreateVolume {
            policy: Default::default(),
            borrows_space: false,
            key: None,
            volume: self.mint(VolumeId::from_bytes),
            name: name(volume),
            spec,
            labels,
            origin: None,
            members,
            planned_at: self.known().revision(),
        };
        self.apply(&Command::CreateVolume(create))
    }

    pub fn create_volume(&mut self, volume: &str, present: &Present) {
        assert_eq!(self.create(volume, GIB, 3, Labels::new()), Outcome::Applied);
        (0..CREATION_ROUNDS).for_each(|_| self.run(present));
        assert_eq!(self.known().volume_named(volume).unwrap().1.state, VolumeState::Ready);
    }

    /// The first group that can never get a quorum again, because too few complete replicas are left on all existing
    /// disks.
    pub fn lost(&self) -> Option<String> {
        let known = self.catalogue.as_ref()?;
        let is_kept =
            |volume: &VolumeId| known.placement(*volume).is_some_and(|placement| !placement.members.is_empty());
        let is_left = |voter: &&ReplicaId| {
            self.disks.values().flatten().any(|formatted| formatted.replicas_on_disk.get(voter) == Some(&true))
        };
        let lost =
            |(_, voters): &(&VolumeId, &BTreeSet<ReplicaId>)| 2 * voters.iter().filter(is_left).count() <= voters.len();
        let mut lost = self.groups.iter().filter(|(volume, _)| is_kept(volume)).filter(lost);
        lost.next().map(|(volume, _)| known.volume_label(*volume))
    }

    /// Whether every group has all its replicas.
    pub fn is_complete(&self, present: &Present) -> bool {
        let known = self.known();
        let whole = |volume: &VolumeId| self.health(*volume, present) == v1::VolumeHealth::Healthy;
        self.answers(present) && whole(&known.metadata_id()) && known.volumes().keys().all(whole)
    }

    fn health(&self, volume: VolumeId, present: &Present) -> v1::VolumeHealth {
        let placement = self.known().placement(volume).unwrap();
        let enough = placement.members.len() >= placement.desired;
        match () {
            () if !self.leads(volume, present) => v1::VolumeHealth::Unavailable,
            () if enough && placement.members.iter().all(|place| self.votes(volume, place, present)) => {
                v1::VolumeHealth::Healthy
            }
            () => v1::VolumeHealth::Degraded,
        }
    }

    fn votes(&self, volume: VolumeId, place: &ReplicaLocation, present: &Present) -> bool {
        let counts = self.known().counts(place);
        counts && self.groups[&volume].contains(&place.replica) && self.is_whole(place.replica, present)
    }

    /// Missing replicas of the catalogue, as the leader of the metadata plane reports them.
    pub fn lacks(&self, present: &Present) -> Option<String> {
        let (missing, voters) = self.missing_voters(present);
        (missing > 0 || voters == 2).then(|| format!("{missing} replicas of the catalogue are missing"))
    }

    pub fn is_at_risk(&self, present: &Present) -> bool {
        let (missing, voters) = self.missing_voters(present);
        2 * missing >= voters
    }

    /// How many voters of the catalogue are not current, and how many it has.
    fn missing_voters(&self, present: &Present) -> (usize, usize) {
        let metadata = self.known().metadata_id();
        let voters = &self.groups[&metadata];
        let members = self.known().placement(metadata).unwrap().members;
        let is_given_up =
            |voter: &ReplicaId| members.iter().any(|place| place.replica == *voter && !self.known().counts(place));
        let missing = voters.iter().filter(|voter| is_given_up(voter) || !self.is_whole(**voter, present)).count();
        (missing, voters.len())
    }

    /// Describes every group, to investigate a failed test.
    pub fn describe(&self, present: &Present) -> String {
        let Some(known) = &self.catalogue else { return "  not bootstrapped\n".to_owned() };
        let mut text = String::new();
        for (volume, voters) in self.groups.iter().filter(|(volume, _)| known.placement(**volume).is_some()) {
            let placement = known.placement(*volume).unwrap();
            let incoming = placement.incoming().map(|new| {
                let node = known.node_label(new.member.node);
                let disk = known.disks()[&new.member.disk].state;
                format!("{} on {node}, disk {disk:?}, created {}", new.member.replica, new.created)
            });
            let old = placement.replacement.map(|replacement| replacement.old);
            let label = known.volume_label(*volume);
            writeln!(text, "  {label} wants {}, replaces {old:?} by {incoming:?}", placement.desired).unwrap();
            for place in &placement.members {
                let disk = place.disk.map(|disk| (disk, known.disks()[&disk].state));
                let node = known.node_label(place.node);
                let votes = voters.contains(&place.replica);
                let whole = self.is_whole(place.replica, present);
                writeln!(text, "    {} on {node}, disk {disk:?}, votes {votes}, whole {whole}", place.replica).unwrap();
            }
        }
        text
    }

    pub fn nodes(&self, present: &Present) -> Vec<v1::ClusterNode> {
        let known = self.known();
        let disks = |node: NodeId| {
            let disks = known.disks().iter().filter(move |(_, disk)| disk.node == node);
            disks.map(|(id, disk)| {
                let life = match disk.state {
                    DiskState::Active => v1::DiskLife::Active,
                    DiskState::Removing => v1::DiskLife::Removing,
                    DiskState::Removed => v1::DiskLife::Removed,
                    DiskState::Failed => v1::DiskLife::Lost,
                };
                v1::ClusterDisk {
                    disk_id: id.to_string(),
                    life: life.into(),
                    state: v1::DiskState::Formatted.into(),
                    placeable_bytes: disk.capacity_bytes,
                    ..v1::ClusterDisk::default()
                }
            })
        };
        let node = |(id, node): (&NodeId, &holdfast_storage_node_metadata::catalogue::Node)| {
            let state = match node.state {
                NodeState::Active => v1::NodeState::Active,
                NodeState::Draining => v1::NodeState::Draining,
                NodeState::Removing => v1::NodeState::Removing,
                NodeState::Removed => v1::NodeState::Removed,
                NodeState::Away => v1::NodeState::Away,
            };
            v1::ClusterNode {
                name: node.name.as_str().to_owned(),
                node_id: id.to_string(),
                state: state.into(),
                connected: present.contains_key(id),
                metadata_member: known.metadata().members.iter().any(|place| place.node == *id),
                api_address: "127.0.0.1:7701".to_owned(),
                disks: disks(*id).collect(),
                ..v1::ClusterNode::default()
            }
        };
        known.nodes().iter().map(node).collect()
    }

    pub fn volumes(&self, present: &Present) -> Vec<v1::Volume> {
        let known = self.known();
        let volume = |(id, volume): (&VolumeId, &holdfast_storage_node_metadata::catalogue::Volume)| {
            let replica_status = |place: &ReplicaLocation| v1::ReplicaStatus {
                node_id: place.node.to_string(),
                node_name: known.node_label(place.node),
                healthy: self.votes(*id, place, present),
                ..v1::ReplicaStatus::default()
            };
            let state = match volume.state {
                VolumeState::Creating => v1::VolumeState::Creating,
                VolumeState::Ready => v1::VolumeState::Ready,
                VolumeState::Deleting => v1::VolumeState::Deleting,
            };
            let leads = present.keys().next().filter(|_| self.leads(*id, present));
            v1::Volume {
                volume_id: id.to_string(),
                name: volume.name.as_str().to_owned(),
                labels: volume.labels.clone().into_iter().collect(),
                size_bytes: volume.provisioned_bytes,
                logical_block_bytes: volume.spec.logical_block_bytes,
                replicas_wanted: volume.spec.replicas.into(),
                state: state.into(),
                health: self.health(*id, present).into(),
                replicas: known.placement(*id).unwrap().members.iter().map(replica_status).collect(),
                leader_node_id: leads.map(NodeId::to_string).unwrap_or_default(),
                ..v1::Volume::default()
            }
        };
        known.volumes().iter().map(volume).collect()
    }
}
