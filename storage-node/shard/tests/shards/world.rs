//! [`Cluster`]: shards with disks in memory, their network and their clock, in one thread.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use holdfast_storage_node_metadata::Outcome;
use holdfast_storage_node_metadata::catalogue::InitialMember;
use holdfast_storage_node_metadata::command::{Command, RegisterDisk, RegisterNode};
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec};
use holdfast_storage_node_shard::{
    AdminReply, AdminRequest, ClientId, ClientRole, Event, NewOrigin, NewVolume, Shard, ShardError, ShardOptions,
};
use holdfast_storage_node_store::device::memory::MemoryDevice;
use holdfast_storage_node_store::ops::{DeviceError, DeviceOp};
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::FormatOptions;
use holdfast_types::id::{ClusterId, DiskId, GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::Term;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::PROTOCOL_VERSION;
use holdfast_wire_protocol::peer::PeerMessage;
use holdfast_wire_protocol::session::{Reply, Request};

pub const CLUSTER: ClusterId = ClusterId::from_bytes([77; 16]).unwrap();
/// Nodes of the usual cluster, and replicas of the usual volume.
const NODES: u8 = 3;
const DISK_BYTES: u64 = 112 << 20;
pub const VOLUME_BYTES: u64 = 4 << 20;
/// Limit for everything that a test waits for, in the cluster's own time.
const WAIT_MAX: Duration = Duration::from_secs(30);
pub const SLOW_OPERATION: Duration = Duration::from_millis(100);

pub struct Cluster {
    pub shards: Vec<Shard>,
    pub devices: Vec<MemoryDevice>,
    pub now: Timestamp,
    network: VecDeque<(usize, usize, PeerMessage)>,
    pub replies: Vec<(ClientId, Reply)>,
    answers: BTreeMap<u64, AdminReply>,
    token: u64,
    pub volume: VolumeId,
    /// The names of the nodes on which new volumes are placed if possible.
    pub preferred: Vec<String>,
    /// Changes a message between nodes on the network; `None` drops it.
    pub on_the_way: Box<dyn FnMut(PeerMessage) -> Option<PeerMessage>>,
    /// The version that each node runs from its next start on.
    pub versions: Vec<u16>,
    /// The network drops all messages from and to this node.
    pub cut_off: Option<usize>,
    /// Nodes whose process is not running.
    stopped: BTreeSet<usize>,
    /// Starts of all nodes so far; gives each start another seed.
    starts: u64,
    /// The disk of this node does not answer reads any more, and fails every write.
    pub failing: Option<usize>,
    /// The disk of this node answers nothing any more.
    pub hanging: Option<usize>,
    /// The disk of this node answers nothing but reads any more.
    pub hanging_writes: Option<usize>,
    /// The storage below the disk of this node has no space for what is written outside the log.
    pub full_below: Option<usize>,
    /// The disk of this node takes [`SLOW_OPERATION`] for each operation.
    pub slow: Option<usize>,
    /// How long the disk of each node takes for a flush.
    pub flush_times: Vec<Duration>,
    /// The same for a read.
    pub read_times: Vec<Duration>,
    /// The operations that take time, with their nodes, by the time at which they complete.
    delayed: VecDeque<(Timestamp, usize, DeviceOp)>,
    /// The messages from and to one node take longer.
    pub slow_link: Option<SlowLink>,
    /// Those messages, by the time at which they arrive.
    on_slow_link: VecDeque<(Timestamp, (usize, usize, PeerMessage))>,
    /// The option of each node from its next start on.
    pub groups_per_step: usize,
    /// The most groups that have sent messages of consensus in one step.
    pub widest_step: usize,
    /// Waits check their condition after each message, so that a test can act in the middle of an exchange.
    pub one_message_per_turn: bool,
}

#[derive(Clone, Copy)]
pub struct SlowLink {
    pub node: usize,
    pub delay: Duration,
    /// The time for each KiB of entries. They wait for each other, and other messages overtake them.
    pub per_kib: Duration,
}

pub fn node(number: usize) -> NodeId {
    NodeId::from_bytes([number as u8 + 1; 16]).unwrap()
}

impl Cluster {
    /// A bootstrapped cluster with one volume that has a leader.
    pub fn new() -> Cluster {
        Self::of([PROTOCOL_VERSION; NODES as usize])
    }

    /// The same, with nodes that run these versions.
    pub fn of(versions: [u16; NODES as usize]) -> Cluster {
        let mut cluster = Cluster::without_volumes(&versions);
        cluster.create_volume("v", VOLUME_BYTES, None);
        cluster.run_until("a leader of the volume", |cluster| cluster.leader().is_some());
        cluster
    }

    /// A bootstrapped cluster with a node for each version. The first three are the members of the metadata plane.
    pub fn without_volumes(versions: &[u16]) -> Cluster {
        Cluster::with_disks_of(DISK_BYTES, versions)
    }

    /// The same, with disks of this size.
    pub fn with_disks_of(disk_bytes: u64, versions: &[u16]) -> Cluster {
        let now = Timestamp(1_000_000_000);
        let mut shards = Vec::new();
        let mut devices = Vec::new();
        for (number, version) in versions.iter().enumerate() {
            let device = formatted_disk(number, disk_bytes, 0, 0);
            shards.push(Shard::open(options(number, *version, 0), &device, now).unwrap());
            devices.push(device);
        }
        let volume = VolumeId::from_bytes([42; 16]).unwrap();
        let mut cluster = Cluster {
            shards,
            devices,
            now,
            network: VecDeque::new(),
            replies: Vec::new(),
            answers: BTreeMap::new(),
            token: 0,
            volume,
            preferred: Vec::new(),
            on_the_way: Box::new(Some),
            versions: versions.to_vec(),
            cut_off: None,
            stopped: BTreeSet::new(),
            starts: 0,
            failing: None,
            hanging: None,
            hanging_writes: None,
            full_below: None,
            slow: None,
            flush_times: vec![Duration::ZERO; versions.len()],
            read_times: vec![Duration::ZERO; versions.len()],
            delayed: VecDeque::new(),
            slow_link: None,
            on_slow_link: VecDeque::new(),
            groups_per_step: ShardOptions::new(0).groups_per_step,
            widest_step: 0,
            one_message_per_turn: false,
        };
        cluster.connect_all();
        cluster.bootstrap();
        cluster
    }

    fn connect_all(&mut self) {
        for one in 0..self.shards.len() {
            let others = (0..self.shards.len()).filter(|other| *other != one);
            let events = others.map(|other| self.connected(one, other)).collect();
            self.step(one, events);
        }
    }

    fn connected(&self, one: usize, other: usize) -> Event {
        Event::PeerConnected { node: node(other), version: self.versions[one].min(self.versions[other]) }
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.shards.len()).filter(|number| !self.stopped.contains(number)).collect()
    }

    /// Stops the process; the disk loses everything that was not flushed.
    pub fn stop(&mut self, number: usize) {
        self.stopped.insert(number);
        self.delayed.retain(|(_, of, _)| *of != number);
        self.network.retain(|(from, to, _)| *from != number && *to != number);
        self.devices[number].crash(|_: usize, _: usize| false);
        for other in self.running() {
            self.step(other, vec![Event::PeerClosed(node(number))]);
        }
    }

    pub fn start(&mut self, number: usize) {
        self.starts += 1;
        self.shards[number] = self.open(number).expect("the disk opens");
        self.stopped.remove(&number);
        for other in self.running().into_iter().filter(|other| *other != number) {
            let events = vec![self.connected(number, other)];
            self.step(number, events);
            let events = vec![self.connected(other, number)];
            self.step(other, events);
        }
    }

    /// A copy of this node's disk in its present state.
    pub fn disk(&self, number: usize) -> MemoryDevice {
        self.devices[number].fork()
    }

    /// Replaces the disk of a stopped node.
    pub fn replace_disk(&mut self, number: usize, disk: MemoryDevice) {
        disk.crash(|_: usize, _: usize| false);
        self.devices[number] = disk;
    }

    /// Replaces the disk of a stopped node by an empty one, starts the node, and registers the disk as its only one.
    pub fn start_with_empty_disk(&mut self, number: usize) {
        self.start_with_empty_disk_at(number, (self.starts + 1) * 1000);
    }

    /// The same, while the node's wall clock shows these seconds.
    pub fn start_with_empty_disk_at(&mut self, number: usize, clock_seconds: u64) {
        self.devices[number] = formatted_disk(number, DISK_BYTES, self.starts + 1, clock_seconds);
        self.start(number);
        self.register_disk(number, true);
    }

    fn bootstrap(&mut self) {
        let initial_members: Vec<InitialMember> = (0..usize::from(NODES)).map(initial_member).collect();
        for number in 0..initial_members.len() {
            let request = AdminRequest::Bootstrap { initial_members: initial_members.clone() };
            let answer = self.ask(number, request);
            assert_matches!(answer, AdminReply::Bootstrapped);
        }
        for number in initial_members.len()..self.shards.len() {
            let InitialMember { node, name, peer_address, api_address, zone, .. } = initial_member(number);
            self.change(Command::RegisterNode(RegisterNode { node, name, peer_address, api_address, zone }));
        }
        for number in 0..self.shards.len() {
            self.register_disk(number, false);
        }
    }

    fn register_disk(&mut self, number: usize, only: bool) {
        let disk = self.shards[number].superblock().disk;
        let register = RegisterDisk { disk, node: node(number), capacity_bytes: 40 << 20, only, number: 0 };
        self.change(Command::RegisterDisk(register));
    }

    /// Changes the catalogue with a command that must be accepted.
    pub fn change(&mut self, command: Command) {
        match self.ask_leader(AdminRequest::Change(command.clone())) {
            AdminReply::Changed(Outcome::Applied | Outcome::Unchanged) => {}
            answer => panic!("{command:?} is answered {answer:?}"),
        }
    }

    /// Creates the volume with the identifier `self.volume`.
    pub fn create_volume(&mut self, name: &str, size_bytes: u64, origin: Option<NewOrigin>) {
        self.create_volume_with(NODES, name, size_bytes, origin);
    }

    /// The same, with this number of replicas.
    pub fn create_volume_with(&mut self, replicas: u8, name: &str, size_bytes: u64, origin: Option<NewOrigin>) {
        let base = self.volume.to_bytes()[0].wrapping_mul(3);
        let new = NewVolume {
            policy: Default::default(),
            key: None,
            volume: self.volume,
            replicas: (0..NODES).map(|number| ReplicaId::from_bytes([base + number; 16]).unwrap()).collect(),
            name: Name::new(name).unwrap(),
            spec: VolumeSpec { size_bytes, logical_block_bytes: 512, replicas, spread: Spread::Node },
            preferred: self.preferred.clone(),
            labels: Labels::new(),
            origin,
        };
        let answer = self.ask_leader(AdminRequest::CreateVolume(new));
        assert_matches!(answer, AdminReply::Changed(Outcome::Applied));
    }

    /// The node that leads and serves the volume.
    pub fn leader(&self) -> Option<usize> {
        let group = GroupId::first(self.volume);
        self.running().into_iter().find(|number| self.shards[*number].leads(group))
    }

    /// The term of that leader.
    pub fn term(&self) -> Term {
        self.shards[self.leader().unwrap()].report().volumes[0].replica.term
    }

    /// Sends all requests in one step; returns the tokens of the answers.
    pub fn send_requests(&mut self, number: usize, requests: Vec<AdminRequest>) -> Vec<u64> {
        let first = self.token + 1;
        self.token += requests.len() as u64;
        let tokens: Vec<u64> = (first..=self.token).collect();
        let asked = tokens.iter().zip(requests).map(|(token, request)| Event::Admin { token: *token, request });
        let events = asked.collect();
        self.step(number, events);
        tokens
    }

    pub fn take_answer(&mut self, token: u64) -> Option<AdminReply> {
        self.answers.remove(&token)
    }

    pub fn answer(&mut self, token: u64) -> AdminReply {
        self.run_until("an answer", |cluster| cluster.answers.contains_key(&token));
        self.answers.remove(&token).unwrap()
    }

    pub fn ask(&mut self, number: usize, request: AdminRequest) -> AdminReply {
        let token = self.send_requests(number, vec![request])[0];
        self.answer(token)
    }

    pub fn ask_leader(&mut self, request: AdminRequest) -> AdminReply {
        for _ in 0..1000 {
            for number in self.running() {
                match self.ask(number, request.clone()) {
                    AdminReply::Failed(_) => {}
                    answer => return answer,
                }
            }
            self.pass(Duration::from_millis(50));
        }
        panic!("the metadata plane has no leader");
    }

    pub fn request(&mut self, number: usize, client: ClientId, request: Request) {
        self.request_as(number, client, ClientRole::Agent, request);
    }

    pub fn request_as(&mut self, number: usize, client: ClientId, role: ClientRole, request: Request) {
        let encoded = request.encode();
        let decoded = Request::decode(encoded.kind, encoded.meta, encoded.payload).expect("a valid request");
        self.step(number, vec![Event::Client { client, role, request: decoded }]);
    }

    pub fn step(&mut self, number: usize, mut events: Vec<Event>) {
        loop {
            let mut effects = self.shards[number].step(std::mem::take(&mut events), self.now);
            assert!(effects.failed.is_none() || self.failing == Some(number), "the disk does not fail");
            self.answers.extend(effects.admin);
            self.replies.extend(effects.clients);
            let groups = effects.peers.iter().filter_map(|(_, message)| match message {
                PeerMessage::Raft { group, .. } => Some(group),
                _ => None,
            });
            self.widest_step = self.widest_step.max(groups.collect::<BTreeSet<_>>().len());
            for (to, message) in effects.peers {
                // A changed message may contain a member that does not exist.
                let to = (0..self.shards.len()).find(|number| node(*number) == to);
                if let Some(to) = to {
                    self.send(number, to, message);
                }
            }
            effects.device.retain(|op| self.hanging_writes != Some(number) || matches!(op, DeviceOp::Read { .. }));
            if effects.device.is_empty() || self.hanging == Some(number) {
                return;
            }
            effects.device.retain(|op| !self.maybe_delay(number, op));
            if effects.device.is_empty() {
                return;
            }
            events = match self.failing == Some(number) {
                true => effects.device.iter().filter_map(refuse).collect(),
                false => effects.device.iter().map(|op| self.perform_or_lack_space(number, op)).collect(),
            };
        }
    }

    /// Returns whether the operation takes time.
    fn maybe_delay(&mut self, number: usize, op: &DeviceOp) -> bool {
        let time = match op {
            _ if self.slow == Some(number) => SLOW_OPERATION,
            DeviceOp::Read { .. } => self.read_times[number],
            DeviceOp::Write { durable: false, .. } => Duration::ZERO,
            DeviceOp::Write { durable: true, .. } | DeviceOp::Flush { .. } => self.flush_times[number],
        };
        if time.is_zero() {
            return false;
        }
        let at = self.now + time;
        let place = self.delayed.partition_point(|(other, ..)| *other <= at);
        self.delayed.insert(place, (at, number, op.clone()));
        true
    }

    fn perform_or_lack_space(&self, number: usize, op: &DeviceOp) -> Event {
        match op {
            DeviceOp::Write { id, offset, data, .. } if self.full_below == Some(number) && !id.is_wal() => {
                let error =
                    DeviceError::NoSpaceBelow { offset: *offset, length: data.len() as u64, reason: "full".into() };
                Event::Device { id: *id, result: Err(error) }
            }
            _ => perform(&self.devices[number], op),
        }
    }

    fn send(&mut self, from: usize, to: usize, message: PeerMessage) {
        let Some(link) = self.slow_link.filter(|link| [from, to].contains(&link.node)) else {
            return self.network.push_back((from, to, message));
        };
        let mut at = self.now + link.delay;
        if let PeerMessage::Raft { payload, .. } = &message {
            let mut before = self.on_slow_link.iter().rev();
            let last =
                before.find(|(_, (a, b, sent))| (*a, *b) == (from, to) && matches!(sent, PeerMessage::Raft { .. }));
            at = last.map_or(at, |(last_at, _)| at.max(*last_at)) + link.per_kib * (payload.len() >> 10) as u32;
        }
        let place = self.on_slow_link.partition_point(|(other, _)| *other <= at);
        self.on_slow_link.insert(place, (at, (from, to, message)));
    }

    /// Delivers all messages on the network, then advances the time to the next deadline of a shard.
    fn turn(&mut self) {
        while let Some((from, to, message)) = self.network.pop_front() {
            if [from, to].iter().any(|number| self.cut_off == Some(*number) || self.stopped.contains(number)) {
                continue;
            }
            let encoded = message.encode();
            let message = PeerMessage::decode(encoded.kind, encoded.meta, encoded.payload).expect("a valid message");
            if let Some(message) = (self.on_the_way)(message) {
                self.step(to, vec![Event::Peer { from: node(from), message }]);
            }
            if self.one_message_per_turn {
                return;
            }
        }
        let running = self.running();
        let deadlines = running.iter().filter_map(|number| self.shards[*number].deadline());
        let arrivals = [self.delayed.front().map(|(at, ..)| *at), self.on_slow_link.front().map(|(at, _)| *at)];
        let due = deadlines.chain(arrivals.into_iter().flatten()).min().expect("heartbeats");
        // At least a little later than the last step, so that the time always advances.
        self.now = due.max(self.now + Duration::from_micros(100));
        while let Some((_, message)) = self.on_slow_link.pop_front_if(|(at, _)| *at <= self.now) {
            self.network.push_back(message);
        }
        while let Some((_, number, op)) = self.delayed.pop_front_if(|(at, ..)| *at <= self.now) {
            let completion = perform(&self.devices[number], &op);
            self.step(number, vec![completion]);
        }
        for number in running {
            if self.shards[number].deadline().is_some_and(|at| at <= self.now) {
                self.step(number, Vec::new());
            }
        }
    }

    pub fn run_until(&mut self, what: &str, mut done: impl FnMut(&Cluster) -> bool) {
        let until = self.now + WAIT_MAX;
        while !done(self) {
            let reports = || self.shards.iter().map(Shard::report).collect::<Vec<_>>();
            assert!(self.now < until, "not within {WAIT_MAX:?}: {what}\n{:#?}", reports());
            self.turn();
        }
    }

    pub fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.turn();
        }
    }

    /// Opens the node's disk as a start of the node would.
    pub fn open(&self, number: usize) -> Result<Shard, ShardError> {
        let options = options(number, self.versions[number], self.starts);
        Shard::open(ShardOptions { groups_per_step: self.groups_per_step, ..options }, &self.devices[number], self.now)
    }

    /// Stops all processes at the same time and starts them again, with what their disks have flushed.
    pub fn restart(&mut self) {
        self.network.clear();
        self.now = self.now + Duration::from_secs(1);
        self.starts += 1;
        for number in 0..self.shards.len() {
            self.devices[number].crash(|_: usize, _: usize| false);
            self.shards[number] = self.open(number).expect("the disk opens");
        }
        self.connect_all();
        self.run_until("a leader after the restart", |cluster| cluster.leader().is_some());
    }
}

fn options(number: usize, version: u16, starts: u64) -> ShardOptions {
    // The election jitter combines the halves of this seed with identifiers that count up from it. If these shared any
    // bits, two replicas could always stand at the same instant.
    ShardOptions { version, ..ShardOptions::new(u128::from(starts) << 112 | (number as u128) << 32) }
}

/// `generation` distinguishes the disks of one node.
fn formatted_disk(number: usize, bytes: u64, generation: u64, boot_epoch: u64) -> MemoryDevice {
    let device = MemoryDevice::new(bytes as usize);
    let mut disk = [number as u8 + 1; 16];
    disk[15] += generation as u8;
    let options = FormatOptions {
        wal_segment_bytes: 4 << 20,
        wal_segments: 8,
        groups_max: 16,
        boot_epoch,
        ..FormatOptions::new(CLUSTER, node(number), DiskId::from_bytes(disk).unwrap())
    };
    Store::format(&device, &options).unwrap();
    device
}

fn initial_member(number: usize) -> InitialMember {
    InitialMember {
        node: node(number),
        replica: ReplicaId::from_bytes([200 + number as u8; 16]).unwrap(),
        name: Name::new(&format!("node-{number}")).unwrap(),
        peer_address: format!("node-{number}:1"),
        api_address: format!("node-{number}:2"),
        zone: None,
    }
}

fn perform(device: &MemoryDevice, op: &DeviceOp) -> Event {
    Event::Device { id: op.id(), result: Ok(op.perform(device).unwrap()) }
}

fn refuse(op: &DeviceOp) -> Option<Event> {
    let result = Err(DeviceError::Flush { reason: "the disk is broken".into() });
    (!matches!(op, DeviceOp::Read { .. })).then(|| Event::Device { id: op.id(), result })
}
