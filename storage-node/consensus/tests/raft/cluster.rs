//! One replica with a disk that keeps only what was flushed, and a random cluster of them.
//!
//! Liveness is the real `Pairs`, one per node, over the same lossy network as the messages.

pub mod bench;
pub mod world;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_storage_node_consensus::liveness::pairs::{PairEvent, PairOptions, Pairs};
use holdfast_storage_node_consensus::{
    Command, Configuration, Effect, Entry, HardState, Liveness, Member, Message, Options, Persist, PersistSequence,
    Raft, Restored, Role,
};
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::log::{LogIndex, Position};
use holdfast_types::support::SupportEpoch;
use holdfast_types::time::Timestamp;

pub const LEASE: Duration = Duration::from_millis(300);
pub const HEARTBEAT: Duration = Duration::from_millis(100);
pub const JITTER: Duration = Duration::from_millis(50);
/// Longer than any random run.
pub const TAIL_WAIT: Duration = Duration::from_secs(60);
pub const DRIFT_PPM: u32 = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Number(pub u64);

/// A number of 1 MiB or more stands for a command of that many bytes.
impl Command for Number {
    fn size_bytes(&self) -> usize {
        if self.0 < 1 << 20 { 8 } else { self.0 as usize }
    }
}

pub fn replica(n: u8) -> ReplicaId {
    ReplicaId::from_bytes([n; 16]).expect("not zero")
}

pub fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 16]).expect("not zero")
}

pub fn number(replica: ReplicaId) -> u8 {
    replica.to_bytes()[0]
}

pub fn configuration(voters: &[u8], learners: &[u8]) -> Configuration {
    let mut members: Vec<Member> = voters
        .iter()
        .map(|n| Member { replica: replica(*n), node: node(*n), role: Role::Voter })
        .chain(learners.iter().map(|n| Member { replica: replica(*n), node: node(*n), role: Role::Learner }))
        .collect();
    members.sort();
    Configuration { members, outgoing: vec![], min_data: 1, version: 1 }
}

/// Node `n` runs replica `n`, and reads entries up to the version given for it.
struct View<'a>(&'a mut Pairs, &'a BTreeMap<u8, u16>);

impl Liveness for View<'_> {
    fn supported_by(&self, peer: ReplicaId) -> Option<(SupportEpoch, Timestamp)> {
        self.0.supported_by(node(number(peer)))
    }
    fn promised_to(&self, peer: ReplicaId) -> Timestamp {
        self.0.promised_to(node(number(peer)))
    }
    fn epoch_for(&self, peer: ReplicaId) -> SupportEpoch {
        self.0.epoch_for(node(number(peer)))
    }
    fn withdraw(&mut self, peer: ReplicaId) {
        self.0.withdraw(node(number(peer)));
    }
    fn is_suspected(&self, peer: ReplicaId) -> bool {
        self.0.is_reported(node(number(peer)))
    }
    fn answers_late(&self, peer: ReplicaId) -> bool {
        self.0.answers_late(node(number(peer)))
    }
    fn write_time(&self, replica: ReplicaId) -> Option<Duration> {
        self.0.disk(node(number(replica))).map(|disk| disk.write)
    }
    fn reads(&self, node: NodeId) -> u16 {
        self.1.get(&node.to_bytes()[0]).copied().unwrap_or(1)
    }
}

/// The state that survives a crash.
#[derive(Clone, Debug)]
pub struct Disk {
    pub hard_state: HardState,
    /// The hard states that were durable before `hard_state`, the oldest first.
    pub earlier: Vec<HardState>,
    pub base: Position,
    pub configuration: Configuration,
    pub entries: Vec<Entry<Number>>,
    pub boot: u64,
    pub damaged: bool,
    pub forgotten: Position,
    pub doubtful: Position,
    pub stranded: Vec<Entry<Number>>,
}

impl Disk {
    pub fn empty(configuration: Configuration) -> Disk {
        Disk {
            hard_state: HardState::default(),
            earlier: vec![],
            base: Position::default(),
            configuration,
            entries: vec![],
            boot: 0,
            damaged: false,
            forgotten: Position::default(),
            doubtful: Position::default(),
            stranded: vec![],
        }
    }

    fn write(&mut self, Step { persist: step, damaged, forgotten }: Step) {
        if let Some(hard_state) = step.hard_state {
            (self.damaged, self.forgotten) = (damaged, forgotten);
            assert!(hard_state.term >= self.hard_state.term);
            self.earlier.push(std::mem::replace(&mut self.hard_state, hard_state));
        }
        if let Some(from) = step.truncate_from {
            self.entries.retain(|entry| entry.position.index < from);
        }
        for entry in step.entries {
            if entry.position.index > self.base.index {
                let last = self.entries.last().map_or(self.base, |last| last.position);
                assert_eq!(entry.position.index, last.index.next(), "the steps of one replica follow each other");
                self.entries.push(entry);
            }
        }
    }

    /// Loses the newest `count` hard states; the disk reports the damage.
    pub fn lose_hard_states(&mut self, count: usize) {
        self.damaged = true;
        self.earlier.push(self.hard_state);
        self.earlier.truncate(self.earlier.len().saturating_sub(count).max(1));
        self.hard_state = self.earlier.pop().expect("one is left");
    }

    /// The entries in `[first, last]` of the log become unreadable.
    pub fn lose(&mut self, first: LogIndex, last: LogIndex) {
        self.forgotten = self.entries.last().expect("it has entries").position;
        self.stranded = self.entries.split_off((first.0 - self.base.index.0 - 1) as usize);
        self.stranded.retain(|entry| entry.position.index > last);
    }

    /// The last `count` entries were in a write that turns out to be bad.
    pub fn spoil(&mut self, count: usize) {
        let spoiled = self.entries.split_off(self.entries.len().saturating_sub(count));
        self.doubtful = spoiled.iter().map(|entry| entry.position).fold(self.doubtful, Ord::max);
    }

    pub fn compact(&mut self, base: Position, configuration: Configuration) {
        self.entries.retain(|entry| entry.position.index > base.index);
        self.base = base;
        self.configuration = configuration;
    }
}

/// A write, and what the driver stores with its hard state.
pub struct Step {
    pub persist: Persist<Number>,
    damaged: bool,
    forgotten: Position,
}

#[derive(Clone, Debug)]
pub struct Sent {
    pub to: ReplicaId,
    pub message: Message<Number>,
}

pub struct Node {
    pub raft: Raft<Number>,
    pub pairs: Pairs,
    pub disk: Disk,
    /// Writes that were handed to the disk and are not durable yet.
    pub writing: VecDeque<Step>,
    durable: PersistSequence,
    awaiting_flush: Vec<(PersistSequence, Sent)>,
    /// The newest entry version that each node reads; 1 where it is not given.
    pub reads: BTreeMap<u8, u16>,
}

impl Node {
    pub fn start(n: u8, mut disk: Disk, others: &[u8], seed: u64, now: Timestamp) -> Node {
        disk.boot += 1;
        let options = Options {
            id: replica(n),
            lease: LEASE,
            drift_ppm: DRIFT_PPM,
            election_jitter: JITTER,
            append_bytes_max: 3 * (64 + 8),
            inflight_bytes_max: 10 * (64 + 8),
            tail_wait_max: TAIL_WAIT,
            seed: seed.wrapping_mul(31).wrapping_add(u64::from(n)).wrapping_add(disk.boot << 32),
        };
        let restored = Restored {
            hard_state: disk.hard_state,
            base: disk.base,
            configuration: disk.configuration.clone(),
            entries: disk.entries.clone(),
            committed: disk.base.index,
            distrusted: disk.damaged,
            forgotten: disk.forgotten,
            doubtful: disk.doubtful,
            stranded: disk.stranded.clone(),
        };
        let mut pairs = Pairs::new(PairOptions {
            node: node(n),
            heartbeat: HEARTBEAT,
            lease: LEASE,
            drift_ppm: DRIFT_PPM,
            boot: disk.boot,
        });
        others.iter().filter(|other| **other != n).for_each(|other| pairs.watch(now, node(*other)));
        Node {
            raft: Raft::new(options, restored, now),
            pairs,
            disk,
            writing: VecDeque::new(),
            durable: PersistSequence(0),
            awaiting_flush: vec![],
            reads: BTreeMap::new(),
        }
    }

    pub fn call<T>(&mut self, call: impl FnOnce(&mut Raft<Number>, &mut dyn Liveness) -> T) -> T {
        call(&mut self.raft, &mut View(&mut self.pairs, &self.reads))
    }

    /// Passes on to the core what the liveness of pairs has noticed.
    pub fn notice_peers(&mut self, now: Timestamp) {
        for event in self.pairs.take_events() {
            match event {
                PairEvent::Suspected(peer) => {
                    let peer = replica(peer.to_bytes()[0]);
                    self.call(|raft, liveness| raft.on_suspect(now, liveness, peer));
                }
                PairEvent::SupportChanged(peer) => {
                    let peer = replica(peer.to_bytes()[0]);
                    self.call(|raft, liveness| raft.on_peer_connected(now, liveness, peer));
                }
            }
        }
    }

    /// Returns the messages to send now and the other effects. Writes are queued, and messages that depend on them
    /// wait.
    pub fn take(&mut self) -> (Vec<Sent>, Vec<Effect<Number>>) {
        let (mut sent, mut rest) = (vec![], vec![]);
        for effect in self.raft.take_effects() {
            match effect {
                Effect::Persist(persist) => {
                    let (damaged, forgotten) = (!self.raft.may_vote(), self.raft.forgotten());
                    self.writing.push_back(Step { persist, damaged, forgotten });
                }
                Effect::Send { to, message, after } => match after {
                    Some(after) if after > self.durable => self.awaiting_flush.push((after, Sent { to, message })),
                    _ => sent.push(Sent { to, message }),
                },
                other => rest.push(other),
            }
        }
        (sent, rest)
    }

    /// Makes the oldest `count` steps durable and notifies the core.
    pub fn persist(&mut self, now: Timestamp, count: usize) -> Vec<Sent> {
        for step in self.writing.drain(..count) {
            self.durable = step.persist.sequence;
            self.disk.write(step);
        }
        let durable = self.durable;
        let (free, awaiting_flush) =
            std::mem::take(&mut self.awaiting_flush).into_iter().partition(|(after, _)| *after <= durable);
        self.awaiting_flush = awaiting_flush;
        if durable > PersistSequence(0) {
            self.call(|raft, liveness| raft.on_persisted(now, liveness, durable));
        }
        free.into_iter().map(|(_, sent)| sent).collect()
    }

    /// The disk after a crash: the first `kept` of the writes in flight are durable, without having been reported.
    pub fn crash(mut self, kept: usize) -> Disk {
        for step in self.writing.drain(..kept) {
            self.disk.write(step);
        }
        self.disk
    }

    pub fn compact(&mut self, to: LogIndex) {
        let base = self.raft.position_at(to).expect("in the log");
        let configuration = self.raft.configuration_at(to).expect("in the log").clone();
        self.raft.compact(to);
        self.disk.compact(base, configuration);
    }
}
