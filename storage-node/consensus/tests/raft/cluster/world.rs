//! A cluster under random faults in virtual time, and the properties that must hold at every step. The seed determines
//! everything.

mod faults;
pub mod properties;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_storage_node_consensus::{Body, Effect, Entry, Message};
use holdfast_testkit_random::Prng;
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::support::SupportEpoch;
use holdfast_types::time::Timestamp;

use self::properties::Property;
use super::{DRIFT_PPM, Disk, Node, Number, configuration, node, number, replica};

pub const NODES: [u8; 5] = [1, 2, 3, 4, 5];

#[derive(Clone, Copy)]
struct Clock {
    offset: u64,
    ppm: i64,
}

impl Clock {
    fn local(self, now: u64) -> Timestamp {
        Timestamp(self.offset + now.saturating_add_signed(now as i64 / 1_000_000 * self.ppm))
    }
    /// The first true time at which the clock shows `local` or later.
    fn at(self, local: Timestamp) -> u64 {
        let shown = local.0.saturating_sub(self.offset);
        let mut now = shown.saturating_add_signed(-(shown as i64 / 1_000_000 * self.ppm));
        while self.local(now) < local {
            now += 1_000;
        }
        now
    }
}

#[derive(Clone)]
enum Packet {
    Raft(Message<Number>),
    Heartbeat { sequence: u64, boot: u64 },
    Reply { sequence: u64, support: SupportEpoch },
}

#[derive(Clone)]
enum Event {
    Packet { from: u8, to: u8, packet: Packet },
    Written { at: u8, boot: u64 },
    Start { at: u8 },
    Delta { to: u8 },
    LoseVote { leader: u8 },
    Act,
}

pub struct World {
    pub property: Property,
    random: Prng,
    seed: u64,
    pub now: u64,
    clocks: BTreeMap<u8, Clock>,
    pub nodes: BTreeMap<u8, Node>,
    down: BTreeMap<u8, Disk>,
    queue: BTreeMap<(u64, u64), Event>,
    queued: u64,
    faulty: bool,
    loss_percent: u32,
    /// Whether disks may lose flushed entries and votes; a group of two voters cannot go on without either.
    pub damage: bool,
    /// The node whose crashes spoil entries that it has flushed. If there is one, the crashes of all nodes tear writes.
    pub spoiling: Option<u8>,
    /// Pairs whose messages in this direction are lost.
    cut: BTreeSet<(u8, u8)>,
    /// A leader is isolated until the others elect another, at most until this time.
    deposing: Option<u64>,
    proposed: u64,
    /// The leader of each term.
    elected: BTreeMap<Term, u8>,
    /// Every entry that any replica reported as committed.
    pub committed: BTreeMap<LogIndex, Entry<Number>>,
    /// The term in which the entry was first reported as committed; not lower than the term of the leader that
    /// committed it.
    committed_in: BTreeMap<LogIndex, Term>,
    applied: BTreeMap<u8, LogIndex>,
    /// The index that each read must cover, by token.
    reads: BTreeMap<u64, LogIndex>,
    pub reads_served: u64,
    checks: u64,
    /// Logs of current leaders as last seen, by position.
    leaders_logs: BTreeMap<u8, (Term, Vec<Position>)>,
}

impl World {
    pub fn new(seed: u64, property: Property) -> World {
        let mut random = Prng::new(seed);
        let mut world = World {
            property,
            seed,
            now: 0,
            clocks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            down: BTreeMap::new(),
            queue: BTreeMap::new(),
            queued: 0,
            faulty: true,
            loss_percent: *random.pick(&[0, 1, 5, 20]),
            damage: true,
            spoiling: None,
            cut: BTreeSet::new(),
            deposing: None,
            proposed: 0,
            elected: BTreeMap::new(),
            committed: BTreeMap::new(),
            committed_in: BTreeMap::new(),
            applied: BTreeMap::new(),
            reads: BTreeMap::new(),
            reads_served: 0,
            checks: 0,
            leaders_logs: BTreeMap::new(),
            random,
        };
        for n in NODES {
            let ppm = world.random.below(u64::from(2 * DRIFT_PPM) + 1) as i64 - i64::from(DRIFT_PPM);
            let offset = world.random.below(1_000_000_000_000);
            world.clocks.insert(n, Clock { offset, ppm });
            let started = Node::start(n, Disk::empty(configuration(&[1, 2, 3], &[])), &NODES, seed, world.local(n));
            world.nodes.insert(n, started);
        }
        world.after(Duration::from_millis(5), Event::Act);
        world
    }

    pub fn local(&self, n: u8) -> Timestamp {
        self.clocks[&n].local(self.now)
    }

    /// Runs for `time` of virtual time.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time.as_nanos() as u64;
        while self.step(end) {}
        self.now = end;
    }

    /// Ends all faults and restarts all nodes that are down.
    pub fn heal(&mut self) {
        self.faulty = false;
        self.cut.clear();
        for n in self.down.keys().copied().collect::<Vec<_>>() {
            self.start(n);
        }
    }

    fn step(&mut self, end: u64) -> bool {
        let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
        let wake = self
            .nodes
            .iter()
            .flat_map(|(n, node)| {
                [node.raft.deadline(), node.pairs.deadline()]
                    .into_iter()
                    .flatten()
                    .map(|at| (self.clocks[n].at(at), *n))
            })
            .min();
        match (queued, wake) {
            (Some(at), wake) if wake.is_none_or(|(wake, _)| at <= wake) && at <= end => {
                let ((at, _), event) = self.queue.pop_first().expect("checked above");
                self.now = self.now.max(at);
                self.handle(event);
            }
            (_, Some((at, n))) if at <= end => {
                self.now = self.now.max(at);
                self.wake(n);
            }
            _ => return false,
        }
        true
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Packet { from, to, packet } => {
                if self.nodes.contains_key(&to) && !self.cut.contains(&(from, to)) {
                    self.deliver(from, to, packet);
                }
            }
            Event::Written { at, boot } => {
                let now = self.local(at);
                if let Some(node) = self.nodes.get_mut(&at)
                    && node.disk.boot == boot
                    && !node.writing.is_empty()
                {
                    let count = 1 + self.random.below(node.writing.len() as u64) as usize;
                    let freed = node.persist(now, count);
                    freed.into_iter().for_each(|sent| self.send(at, number(sent.to), Packet::Raft(sent.message)));
                    self.process_pending(at);
                }
            }
            Event::Start { at } => {
                if self.down.contains_key(&at) {
                    self.start(at);
                }
            }
            Event::Delta { to } => self.install_delta(to),
            Event::LoseVote { leader } => self.lose_vote(leader),
            Event::Act => {
                let next = Duration::from_micros(self.random.below(20_000));
                self.after(next, Event::Act);
                if self.faulty {
                    self.act();
                }
            }
        }
    }

    /// Something happens from outside: mostly a request, sometimes a fault.
    fn act(&mut self) {
        let n = *self.random.pick(&NODES);
        let leader = self.nodes.iter().find(|(_, node)| node.raft.is_leader()).map(|(n, _)| *n);
        let at = if self.random.one_in(3) { n } else { leader.unwrap_or(n) };
        if self.random.percent(78) {
            self.request(at);
        } else {
            self.disturb(n, at);
        }
        for n in [at, n] {
            if self.nodes.contains_key(&n) {
                self.process_pending(n);
            }
        }
    }

    fn wake(&mut self, n: u8) {
        let now = self.local(n);
        let node = self.nodes.get_mut(&n).expect("up");
        let boot = node.disk.boot;
        let due = node.pairs.on_deadline(now);
        if node.raft.deadline().is_some_and(|at| at <= now) {
            node.call(|raft, liveness| raft.on_deadline(now, liveness));
            assert!(node.raft.is_leader() || node.raft.deadline().is_none_or(|at| at > now), "a deadline fires once");
        }
        for heartbeat in due {
            let packet = Packet::Heartbeat { sequence: heartbeat.sequence, boot };
            self.send(n, heartbeat.to.to_bytes()[0], packet);
        }
        self.process_pending(n);
        let node = &self.nodes[&n];
        assert!(
            node.raft.deadline().is_none_or(|at| at > now),
            "seed {}: node {n} has an expired deadline again",
            self.seed
        );
    }

    fn deliver(&mut self, from: u8, to: u8, packet: Packet) {
        let now = self.local(to);
        let receiver = self.nodes.get_mut(&to).expect("up");
        match packet {
            Packet::Raft(message) => {
                receiver.pairs.on_heard(now, node(from));
                receiver.call(|raft, liveness| raft.on_message(now, liveness, replica(from), message));
            }
            Packet::Heartbeat { sequence, boot } => {
                if let Some(support) = receiver.pairs.on_heartbeat(now, node(from), boot, false) {
                    self.send(to, from, Packet::Reply { sequence, support });
                }
            }
            Packet::Reply { sequence, support } => receiver.pairs.on_reply(node(from), sequence, support),
        }
        self.process_pending(to);
    }

    /// Processes the effects of the last event and checks the property.
    fn process_pending(&mut self, n: u8) {
        let now = self.local(n);
        let node = self.nodes.get_mut(&n).expect("up");
        node.notice_peers(now);
        let writing = node.writing.len();
        let (sent, rest) = node.take();
        let (boot, wrote) = (node.disk.boot, node.writing.len() > writing);
        if wrote {
            let longest_us = if self.random.one_in(50) { 100_000 } else { 3_000 };
            let delay = Duration::from_micros(50 + self.random.below(longest_us));
            self.after(delay, Event::Written { at: n, boot });
        }
        for sent in sent {
            self.send(n, number(sent.to), Packet::Raft(sent.message));
        }
        for effect in rest {
            self.carry_out(n, effect);
        }
        self.check(n);
    }

    fn carry_out(&mut self, n: u8, effect: Effect<Number>) {
        let seed = self.seed;
        match effect {
            Effect::BecameLeader(term) => {
                self.check_elected(n, term);
                if self.deposing.take().is_some() {
                    let delay = Duration::from_micros(self.random.below(5_000));
                    self.after(delay, Event::LoseVote { leader: n });
                }
            }
            Effect::Committed(index) => self.apply(n, index),
            Effect::ReadReady { token, index } => {
                let covers = self.reads.remove(&token).expect("requested once");
                self.reads_served += 1;
                if self.property == Property::LinearizableReads {
                    assert!(index >= covers, "seed {seed}: read on {n} at {index:?} misses {covers:?}");
                }
            }
            Effect::ReadFailed { token } => assert!(self.reads.remove(&token).is_some()),
            Effect::NeedsDelta { peer } => {
                let delay = Duration::from_millis(self.random.below(50));
                self.after(delay, Event::Delta { to: number(peer) });
            }
            Effect::Serving(_) | Effect::LostLeadership(_) => {}
            Effect::Persist(_) | Effect::Send { .. } => unreachable!("taken by the node"),
        }
    }

    fn start(&mut self, n: u8) {
        let disk = self.down.remove(&n).expect("down");
        self.applied.insert(n, disk.base.index);
        let mut node = Node::start(n, disk, &NODES, self.seed, self.local(n));
        node.reads = NODES.map(|other| (other, u16::MAX)).into();
        self.nodes.insert(n, node);
        self.process_pending(n);
    }

    /// Does what the store's delta does: the state of a replica that has applied more becomes the base.
    fn install_delta(&mut self, to: u8) {
        let now = self.local(to);
        let source = self
            .nodes
            .iter()
            .filter(|(n, _)| **n != to)
            .filter_map(|(n, node)| {
                let applied = *self.applied.get(n)?;
                Some((node.raft.position_at(applied)?, node.raft.configuration_at(applied)?.clone()))
            })
            .max_by_key(|(base, _)| base.index);
        let (Some((base, configuration)), Some(node)) = (source, self.nodes.get_mut(&to)) else { return };
        if base.index <= node.raft.committed() {
            return;
        }
        // The store flushes the log writes in flight before the delta takes effect.
        let freed = node.persist(now, node.writing.len());
        node.call(|raft, liveness| raft.on_delta_installed(now, liveness, base, configuration.clone()));
        let follows = node.disk.entries.iter().any(|entry| entry.position == base);
        if !follows {
            node.disk.entries.clear();
        }
        node.disk.compact(base, configuration);
        self.applied.insert(to, base.index);
        freed.into_iter().for_each(|sent| self.send(to, number(sent.to), Packet::Raft(sent.message)));
        self.process_pending(to);
    }

    fn send(&mut self, from: u8, to: u8, packet: Packet) {
        if self.faulty && self.random.percent(self.loss_percent) {
            return;
        }
        let copies = if self.faulty && self.random.one_in(20) { 2 } else { 1 };
        for _ in 0..copies {
            let delay = if self.faulty && self.random.one_in(20) {
                self.random.below(400_000)
            } else {
                self.random.below(2_000)
            };
            let event = Event::Packet { from, to, packet: packet.clone() };
            self.after(Duration::from_micros(50 + delay), event);
        }
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.queued += 1;
        self.queue.insert((self.now + delay.as_nanos() as u64, self.queued), event);
    }

    fn statuses(&self) -> Vec<holdfast_storage_node_consensus::Status> {
        self.nodes.values().map(|node| node.raft.status()).collect()
    }

    /// How often a leader was elected.
    pub fn elections(&self) -> usize {
        self.elected.len()
    }

    pub fn commands_committed(&self) -> usize {
        self.committed.values().filter(|entry| matches!(entry.body, Body::Command(_))).count()
    }
}

impl Event {
    fn is_at(&self, n: u8) -> bool {
        matches!(self, Event::Packet { to, .. } if *to == n) || matches!(self, Event::Written { at, .. } if *at == n)
    }
}
