//! [`Model`]: the real catalogue, balancer, upkeep and executor, with shards that only count bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_storage_node_metadata::balance::plan::{Plan, plan};
use holdfast_storage_node_metadata::balance::{Balancer, ROUND, Situation};
use holdfast_storage_node_metadata::catalogue::InitialMember;
use holdfast_storage_node_metadata::command::{
    AllowMoreVolumes, CreateVolume, MOVES_VERSION, RegisterDisk, RegisterNode,
};
use holdfast_storage_node_metadata::intent::{Action, Control, IntentReply, IntentResult};
use holdfast_storage_node_metadata::load::{
    DiskLoad, IncomingLoad, SURVEYED_VOLUMES_MAX, Survey, SurveyReply, VolumeLoad, excess_bytes,
};
use holdfast_storage_node_metadata::planner::{Wishes, plan_volume_with};
use holdfast_storage_node_metadata::spec::{
    BalanceMode, BalanceSettings, Goal, Labels, Name, Policy, Spread, VolumeSpec,
};
use holdfast_storage_node_metadata::upkeep::{self, Observations};
use holdfast_storage_node_metadata::{Catalogue, Command, Outcome, executor};
use holdfast_types::id::{ClusterId, DiskId, NodeId, ReplicaId, VolumeId};
use holdfast_types::time::Timestamp;

use crate::ids::{disk, id, node, replica, volume};

pub const GIB: u64 = 1 << 30;
pub const CAPACITY_BYTES: u64 = 100 * GIB;
pub const DELAY_SECONDS: u32 = 60;
const COPIED_PER_ROUND: u64 = GIB;

pub struct Model {
    pub catalogue: Catalogue,
    pub balancer: Balancer,
    /// What each volume takes with its snapshots.
    pub footprints: BTreeMap<VolumeId, u64>,
    /// It answers nothing.
    pub stopped: Option<NodeId>,
    /// The goal of each move that was started.
    pub moves: Vec<Goal>,
    pub cancellations: usize,
    /// How long the balancer has taken in each round.
    pub round_times: Vec<Duration>,
    shards: BTreeMap<NodeId, Shard>,
    now: Timestamp,
    index: u64,
    last_replica: u64,
}

struct Shard {
    disk: DiskId,
    /// Each with the bytes that it still lacks.
    replicas: BTreeMap<VolumeId, u64>,
}

impl Model {
    /// With a node in each of these zones; at least three.
    pub fn new(zones: &str) -> Model {
        let initial_members = zones.chars().zip(0..3).map(|(zone, number)| {
            let RegisterNode { node, name, peer_address, api_address, zone } = registration(number, zone);
            InitialMember { node, replica: replica(number), name, peer_address, api_address, zone }
        });
        let cluster = ClusterId::from_bytes(id(9, 1)).unwrap();
        let mut model = Model {
            catalogue: Catalogue::bootstrap(cluster, &initial_members.collect::<Vec<_>>()).unwrap(),
            balancer: Balancer::default(),
            footprints: BTreeMap::new(),
            stopped: None,
            moves: Vec::new(),
            cancellations: 0,
            round_times: Vec::new(),
            shards: BTreeMap::new(),
            now: Timestamp::ZERO,
            index: 0,
            last_replica: 3,
        };
        model.apply(&Command::AllowMoreVolumes(AllowMoreVolumes {}));
        model.add_nodes(zones);
        model
    }

    pub fn add_nodes(&mut self, zones: &str) {
        zones.chars().for_each(|zone| self.add_node(zone, CAPACITY_BYTES));
    }

    pub fn add_node(&mut self, zone: char, capacity_bytes: u64) {
        let number = self.shards.len() as u64;
        self.apply(&Command::RegisterNode(registration(number, zone)));
        let register = RegisterDisk { disk: disk(number), node: node(number), capacity_bytes, only: true, number: 0 };
        self.apply(&Command::RegisterDisk(register));
        self.shards.insert(node(number), Shard { disk: disk(number), replicas: BTreeMap::new() });
    }

    pub fn set_mode(&mut self, mode: BalanceMode, moves: u32) {
        let settings = BalanceSettings { mode, moves, delay_seconds: DELAY_SECONDS, ..BalanceSettings::default() };
        self.apply(&Command::SetBalance(settings));
    }

    /// Creates a volume, on the preferred nodes if possible, and fills it.
    pub fn create(&mut self, replicas: u8, size_bytes: u64, footprint_bytes: u64, preferred: &[u64]) -> VolumeId {
        let number = self.footprints.len() as u64;
        let spec = VolumeSpec { size_bytes, logical_block_bytes: 4096, replicas, spread: Spread::Node };
        let ids: Vec<ReplicaId> = (0..replicas).map(|_| self.fresh_replica()).collect();
        let preferred: Vec<String> = preferred.iter().map(|number| format!("n{number}")).collect();
        let loads = self.balancer.loads();
        let wishes = Wishes { policy: Policy::NONE, preferred: &preferred, disconnected: &[].into(), loads };
        self.apply(&Command::CreateVolume(CreateVolume {
            volume: volume(number),
            name: Name::new(&format!("v{number}")).unwrap(),
            spec,
            labels: Labels::new(),
            origin: None,
            key: None,
            policy: Policy::default(),
            borrows_space: false,
            members: plan_volume_with(&self.catalogue, &spec, wishes, &ids).unwrap(),
            planned_at: self.catalogue.revision(),
        }));
        self.carry_out_intents();
        self.footprints.insert(volume(number), footprint_bytes);
        volume(number)
    }

    pub fn apply(&mut self, command: &Command) {
        match command {
            Command::MoveReplica(started) => self.moves.push(started.goal),
            Command::CancelMove(_) => self.cancellations += 1,
            _ => {}
        }
        self.balancer.on_proposed(self.now, &self.catalogue, command);
        self.index += 1;
        let outcome = self.catalogue.apply(self.index, &command.encode()).unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{command:?}: {outcome:?}");
    }

    pub fn run(&mut self, rounds: u32) {
        for _ in 0..rounds {
            let loads = Arc::clone(self.balancer.loads());
            let fresh_replica = self.fresh_replica();
            let observations = Observations { version: MOVES_VERSION, loads, ..Observations::default() };
            if let Some(command) = upkeep::next(&self.catalogue, &observations, fresh_replica) {
                self.apply(&command);
            }
            drop(observations);
            self.run_without_upkeep(1);
        }
        self.catalogue.check().unwrap();
    }

    pub fn run_without_upkeep(&mut self, rounds: u32) {
        for _ in 0..rounds {
            self.now = self.now + ROUND;
            self.balance();
            self.carry_out_intents();
            self.copy();
        }
    }

    pub fn plan(&self) -> Plan {
        plan(&self.catalogue, self.balancer.loads(), 10_000)
    }

    /// The numbers of the nodes with a replica of the group, sorted.
    pub fn nodes_of(&self, group: VolumeId) -> Vec<u64> {
        let members = self.catalogue.placement(group).unwrap().members;
        (0..self.shards.len() as u64).filter(|number| members.iter().any(|it| it.node == node(*number))).collect()
    }

    /// For each node in their order.
    pub fn replica_counts(&self) -> Vec<usize> {
        self.shards.values().map(|shard| shard.replicas.len()).collect()
    }

    fn fresh_replica(&mut self) -> ReplicaId {
        self.last_replica += 1;
        replica(self.last_replica)
    }

    fn balance(&mut self) {
        let fresh_replica = Some(self.fresh_replica());
        let can_answer = &|shard| Some(shard) != self.stopped;
        let began = Instant::now();
        let round = self.balancer.next_round(&Situation {
            now: self.now,
            catalogue: &self.catalogue,
            can_answer,
            fresh_replica,
        });
        self.round_times.push(began.elapsed());
        for (shard, message) in round.messages {
            if let Control::Survey(survey) = message {
                let reply = self.answer(shard, &survey);
                self.balancer.on_reply(self.now, shard, reply);
            }
        }
        if let Some(command) = round.command {
            self.apply(&command);
        }
    }

    /// The first member of a volume leads it.
    fn answer(&self, node: NodeId, survey: &Survey) -> SurveyReply {
        let shard = &self.shards[&node];
        let usable_bytes = self.catalogue.disks()[&shard.disk].capacity_bytes;
        let incoming = survey.incoming.iter().map(|volume| (*volume, IncomingLoad::default())).collect();
        let mut load = DiskLoad { usable_bytes, incoming, ..DiskLoad::default() };
        let mut volumes = BTreeMap::new();
        for (id, lacking_bytes) in &shard.replicas {
            let volume = &self.catalogue.volumes()[id];
            let footprint_bytes = self.footprints[id].saturating_sub(*lacking_bytes);
            load.held_bytes += footprint_bytes;
            match load.incoming.get_mut(id) {
                Some(incoming) => incoming.copied_bytes = footprint_bytes,
                None => load.excess_bytes += excess_bytes(volume.spec.size_bytes, footprint_bytes),
            }
            if volume.members[0].member.node == node && Some(*id) > survey.after && volumes.len() < SURVEYED_VOLUMES_MAX
            {
                volumes.insert(*id, VolumeLoad { footprint_bytes, is_current: true, is_local: false });
            }
        }
        load.taken_bytes = load.held_bytes;
        assert!(load.taken_bytes <= usable_bytes, "a copy has filled the disk of {node}");
        SurveyReply { round: survey.round, disk: shard.disk, load, volumes }
    }

    fn carry_out_intents(&mut self) {
        let stopped = self.stopped;
        for intent in executor::due(&self.catalogue).into_iter().filter(|intent| Some(intent.node) != stopped) {
            let volume = intent.action.group().volume;
            let replicas = &mut self.shards.get_mut(&intent.node).unwrap().replicas;
            match &intent.action {
                Action::CreateReplica(_) => {
                    _ = replicas.insert(volume, self.footprints.get(&volume).copied().unwrap_or(0))
                }
                Action::DeleteReplica(_) => _ = replicas.remove(&volume),
                Action::ChangeMembers(change)
                    if change.voters.iter().any(|(_, node)| self.shards[node].replicas.get(&volume) > Some(&0)) =>
                {
                    continue;
                }
                _ => {}
            }
            let reply =
                IntentReply { generation: intent.generation, action: intent.action, result: IntentResult::Done };
            if let Some(command) = executor::on_reply(&self.catalogue, intent.node, &reply) {
                self.apply(&command);
            }
        }
    }

    fn copy(&mut self) {
        for placement in self.catalogue.replacements() {
            if let Some(target) = placement.target().filter(|target| Some(target.node) != self.stopped) {
                let replica = self.shards.get_mut(&target.node).unwrap().replicas.entry(placement.volume);
                replica.and_modify(|lacking_bytes| *lacking_bytes = lacking_bytes.saturating_sub(COPIED_PER_ROUND));
            }
        }
    }
}

fn registration(number: u64, zone: char) -> RegisterNode {
    RegisterNode {
        node: node(number),
        name: Name::new(&format!("n{number}")).unwrap(),
        peer_address: format!("n{number}:7000"),
        api_address: format!("n{number}:7001"),
        zone: Some(zone.to_string()),
    }
}
