//! [`World`]: hosts, agents and the connections between them, driven by one loop in simulated time.
//!
//! This file has the state and the loop: the next event is the earliest of the timers, deliveries, completions and
//! deadlines; if several are due at the same time, their order is fixed. The modules below carry out what storage nodes
//! and agents ask for, and the faults. Not here: what runs and what may break; see [`crate::scenario`] and
//! [`crate::faults`].
//!
//! Invariants: the same seed gives the same events in the same order; [`World::log_hash`] verifies this.

mod agents;
mod connecting;
pub mod growth;
mod nodes;
mod oracle;
mod requests;
mod routing;
mod strikes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_storage_node_metadata::catalogue::DiskState;
use holdfast_storage_node_metadata::command::{Command, SetDiskState};
use holdfast_storage_node_router::Router;
use holdfast_storage_node_shard::AdminReply;
use holdfast_types::id::{GroupId, ReplicaId, VolumeId};
use holdfast_types::log::{LogIndex, Term};
use holdfast_types::time::Timestamp;

use crate::connections::{Connections, End};
use crate::faults::Plan;
use crate::host::Host;
use crate::workload::{Agent, Late, Mix, Target};
use crate::world::growth::Growth;
use crate::world::routing::Socket;
use crate::world::strikes::agents::LateAttachment;
use crate::world::strikes::sharing::SharingRequest;
use holdfast_testkit_random::Prng;

/// Replicas of a volume that begins with a snapshot.
pub const CLONE_REPLICAS: usize = 3;
/// Interval between two attempts of a node to register its new disk.
const REGISTER_EVERY: Duration = Duration::from_millis(500);
/// Interval between two reports of lost replicas.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Interval between two checks of a condition on whole hosts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a seed fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A result is wrong: an answer, a state, or a refusal without a reason.
    #[error("incorrect: {0}")]
    Incorrect(String),
    /// Something did not finish in the time that it may take.
    #[error("stuck: {0}")]
    Stuck(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    /// A process checks for connections that it lacks.
    Dial(End),
    /// The workload submits requests to a target.
    Work(usize),
    /// The next fault occurs.
    Fault,
    Restart(usize),
    Resume(usize),
    DiskRecovers(usize),
    DisksHaveSpace,
    Unblock(End, End),
    LinkRecovers(End, End),
    TimeOut(End, End),
    /// A node registers its new disk with the metadata plane, and repeats that this many times.
    Register(usize, u32),
    /// Nodes report lost replicas and failed disks to the metadata plane.
    Report,
    /// The disk that failed is replaced.
    Replace,
    /// The groups that a failed disk led must have other leaders.
    CheckSuccessors,
    /// A node's disk accepts replicas again.
    Keep(usize),
    /// A disk is rolled back to an earlier state; if that is not fair now, it is tried this many times more.
    SetBack(u32),
    /// Power fails, and the last batch of a log is corrupt.
    RotLastBatch,
    /// Damage that lasts for a time ends.
    Restored(usize),
    /// An attachment that a former leader does not know of advances.
    LateAttachment,
    /// A request for a host that shares a volume advances.
    Sharing,
    /// Nodes join, and moves are requested or cancelled.
    Growth,
}

/// How the workload behaves.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    pub mix: Mix,
    pub depth: usize,
    pub pause_max: Duration,
}

/// A volume that began with a snapshot and is not written to.
#[derive(Clone, Copy, Debug)]
pub struct Unused {
    /// Hash of the snapshot's map.
    pub hash: u128,
    /// The target whose snapshot it is.
    pub origin: usize,
    pub size_bytes: u64,
    pub late: Late,
}

pub struct World {
    /// Simulated time; only [`World::run_until`] lets it pass.
    pub now: Timestamp,
    /// Choices made while the world runs: faults, their duration, and requests of the load.
    pub prng: Prng,
    pub connections: Connections,
    /// The first disks of the storage nodes, by the number of the node, and then their further disks. None is ever removed.
    pub hosts: Vec<Host>,
    /// The storage nodes whose processes run or are stopped.
    routers: BTreeMap<End, Router<Socket>>,
    /// The volumes that agents write to, by their number. None is ever removed; a clone joins when agents may use it.
    pub targets: Vec<Target>,
    /// All agents that ever ran, by number; see [`Agent::alive`].
    pub agents: BTreeMap<u32, Agent>,
    pub pace: Pace,
    /// The faults of this seed, and which of them have occurred.
    pub plan: Plan,
    pub growth: Growth,
    /// While false, the workload submits nothing.
    pub working: bool,
    /// Events that have occurred, of those that must occur in some of many seeds.
    pub marks: BTreeSet<&'static str>,
    /// The hash of each snapshot's map, by the index of its entry.
    pub snapshots: BTreeMap<(VolumeId, LogIndex), u128>,
    /// The same for every checkpoint that was seen.
    pub contents: BTreeMap<(VolumeId, LogIndex), u128>,
    /// Volumes that began with a snapshot and that no agent writes to, so their contents must not change.
    pub clones: BTreeMap<VolumeId, Unused>,
    /// The first snapshot or checkpoint that differed between two replicas, or between two times.
    pub contradiction: Option<(VolumeId, LogIndex)>,
    /// If set, the next leader of a group whose members are changing is killed.
    pub kill_next_leader: bool,
    /// An attachment under way that a former leader does not know of.
    pub late_attachment: Option<LateAttachment>,
    /// The request under way for a host that shares a volume.
    pub sharing_request: Option<SharingRequest>,
    /// Print what happens.
    pub verbose: bool,
    /// Events processed so far.
    pub events: u64,
    /// The leader of each term of a group, recorded when it is first seen.
    elected: BTreeMap<(GroupId, Term), ReplicaId>,
    /// The groups that a disk led when it failed, with the terms of those leaders.
    awaiting_successor: Vec<(GroupId, Term)>,
    /// What is due at which time; timers of the same time run in the order of their numbers.
    timers: BTreeMap<(Timestamp, u64), Timer>,
    next_timer: u64,
    /// How often each attempt to connect was checked. Removed when the connection is open.
    dialled: BTreeMap<(End, End), u32>,
    /// The number of the last agent.
    next_agent: u32,
    /// The token of the last request to a storage node.
    next_token: u64,
    /// Answers of storage nodes by token, until they are taken.
    answers: BTreeMap<u64, AdminReply>,
    /// Tokens of the answers that are kept; all others are dropped.
    awaited: BTreeSet<u64>,
    /// See [`World::log_hash`].
    hash: u64,
}

impl World {
    pub fn new(prng: Prng, connections: Connections, hosts: Vec<Host>, pace: Pace, plan: Plan, verbose: bool) -> World {
        World {
            now: Timestamp(1_000_000_000),
            prng,
            connections,
            hosts,
            routers: BTreeMap::new(),
            targets: Vec::new(),
            agents: BTreeMap::new(),
            pace,
            plan,
            growth: Growth::default(),
            working: false,
            marks: BTreeSet::new(),
            snapshots: BTreeMap::new(),
            contents: BTreeMap::new(),
            clones: BTreeMap::new(),
            contradiction: None,
            kill_next_leader: false,
            late_attachment: None,
            sharing_request: None,
            verbose,
            events: 0,
            elected: BTreeMap::new(),
            awaiting_successor: Vec::new(),
            timers: BTreeMap::new(),
            next_timer: 0,
            dialled: BTreeMap::new(),
            next_agent: 0,
            next_token: 0,
            answers: BTreeMap::new(),
            awaited: BTreeSet::new(),
            hash: 0xcbf2_9ce4_8422_2325,
        }
    }

    /// A hash of everything that happened so far, in order.
    pub fn log_hash(&self) -> u64 {
        self.hash
    }

    pub fn log(&mut self, text: impl FnOnce() -> String) {
        if self.verbose {
            println!("{} {}", self.now, text());
        }
    }

    pub fn at(&mut self, when: Timestamp, timer: Timer) {
        self.timers.insert((when, self.next_timer), timer);
        self.next_timer += 1;
    }

    pub fn after(&mut self, wait: Duration, timer: Timer) {
        self.at(self.now + wait, timer);
    }

    /// Removes timers, so that their events do not happen.
    pub fn cancel(&mut self, which: impl Fn(&Timer) -> bool) {
        self.timers.retain(|_, timer| !which(timer));
    }

    /// Lets time pass until the condition is true or the limit is reached. Returns whether the condition was true.
    ///
    /// # Errors
    /// A failure that occurred meanwhile.
    pub fn run_until(&mut self, limit: Timestamp, mut done: impl FnMut(&World) -> bool) -> Result<bool, Failure> {
        loop {
            if done(self) {
                return Ok(true);
            }
            let Some((at, source)) = self.next().filter(|(at, _)| *at <= limit) else {
                self.now = self.now.max(limit);
                return Ok(false);
            };
            self.now = self.now.max(at);
            self.events += 1;
            self.note(source.code());
            self.handle(source)?;
        }
    }

    /// Like [`World::run_until`], for a condition that takes longer to check than most events take.
    ///
    /// # Errors
    /// A failure that occurred meanwhile.
    pub fn poll_until(&mut self, limit: Timestamp, mut done: impl FnMut(&World) -> bool) -> Result<bool, Failure> {
        while !done(self) {
            if self.now >= limit {
                return Ok(false);
            }
            self.run_for(POLL_INTERVAL)?;
        }
        Ok(true)
    }

    /// # Errors
    /// A failure that occurred meanwhile.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Failure> {
        self.run_until(self.now + time, |_| false).map(|_| ())
    }

    fn next(&self) -> Option<(Timestamp, Source)> {
        let mut next: Option<(Timestamp, Source)> = None;
        let mut offer = |at: Option<Timestamp>, source: Source| {
            if let Some(at) = at
                && next.is_none_or(|(earliest, _)| at < earliest)
            {
                next = Some((at, source));
            }
        };
        offer(self.timers.first_key_value().map(|((at, _), _)| *at), Source::Timer);
        offer(self.connections.next_delivery(), Source::Delivery);
        for (number, host) in self.hosts.iter().enumerate() {
            offer(host.disk.next_completion(), Source::Disk(number));
            offer(host.next_step(), Source::Step(number));
        }
        for (end, router) in &self.routers {
            let host = &self.hosts[end.first_host()];
            offer(router.deadline().filter(|_| !host.stopped).map(|at| host.clock.when(at)), Source::Router(*end));
        }
        for (number, agent) in self.agents.iter().filter(|(_, agent)| agent.alive) {
            offer(agent.client.deadline(), Source::Agent(*number));
        }
        next
    }

    /// FNV-1a over words; the hash of a run is compared only with that of the same seed.
    fn note(&mut self, code: u64) {
        for word in [self.now.0, code] {
            self.hash = (self.hash ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(17);
        }
    }

    fn handle(&mut self, source: Source) -> Result<(), Failure> {
        match source {
            Source::Timer => {
                let (_, timer) = self.timers.pop_first().expect("the earliest of the timers");
                self.on_timer(timer)
            }
            Source::Delivery => match self.connections.deliver(self.now) {
                Some((to, from, connection, arrival)) => {
                    self.on_arrival(to, from, connection, arrival)?;
                    // The sender's connection has space again.
                    self.route(from, |_, _| {})
                }
                None => Ok(()),
            },
            Source::Disk(number) => {
                let host = &mut self.hosts[number];
                while let Some((id, result)) = host.disk.complete(self.now) {
                    host.on_completion(self.now, id, result);
                }
                Ok(())
            }
            Source::Step(number) => {
                let effects = self.hosts[number].step(self.now).map_err(Failure::Stuck)?;
                self.carry_out(number, effects)?;
                self.check_elected(number)?;
                self.maybe_kill_leader(number);
                Ok(())
            }
            Source::Router(end) => self.route(end, |_, _| {}),
            Source::Agent(number) => {
                let agent = self.agents.get_mut(&number).expect("listed by its number");
                agent.client.on_deadline(self.now);
                self.pump(number)
            }
        }
    }

    fn on_timer(&mut self, timer: Timer) -> Result<(), Failure> {
        match timer {
            Timer::Dial(end) => self.dial(end),
            Timer::Work(target) => return self.work(target),
            Timer::Fault => self.strike(),
            Timer::Restart(number) => return self.restart(number),
            Timer::Resume(number) => self.resume(number),
            Timer::DiskRecovers(number) => self.hosts[number].recover_disk(self.now),
            Timer::DisksHaveSpace => self.free_disks(),
            Timer::Register(number, times) => {
                let command = self.registration(number);
                self.send_to_all(&command);
                if times > 0 {
                    self.after(REGISTER_EVERY, Timer::Register(number, times - 1));
                }
            }
            Timer::Report => {
                self.give_up_lost();
                self.report_failed_disks();
                self.note_placements();
                self.note_doubts();
                self.after(REPORT_EVERY, Timer::Report);
            }
            Timer::Growth => self.advance_growth(),
            Timer::RotLastBatch => self.rot_last_batch(),
            Timer::Restored(number) => self.hosts[number].restore(),
            Timer::LateAttachment => self.advance_late_attachment(),
            Timer::Sharing => self.advance_sharing_request(),
            Timer::SetBack(attempts_left) => self.set_disk_back(attempts_left),
            Timer::Replace => self.replace_disk(),
            Timer::CheckSuccessors => return self.check_successors(),
            Timer::Keep(number) => {
                let disk = self.hosts[number].disk_id;
                self.send_to_all(&Command::SetDiskState(SetDiskState { disk, state: DiskState::Active }));
            }
            Timer::Unblock(from, to) => self.connections.unblock(self.now, from, to),
            Timer::LinkRecovers(from, to) => self.restore_link(from, to),
            Timer::TimeOut(one, other) => {
                self.log(|| format!("{one:?} and {other:?} give up their connection"));
                self.connections.time_out(one, other);
            }
        }
        Ok(())
    }
}

/// The source of the next event.
#[derive(Clone, Copy, Debug)]
enum Source {
    Timer,
    Delivery,
    Disk(usize),
    Step(usize),
    Router(End),
    Agent(u32),
}

impl Source {
    fn code(self) -> u64 {
        match self {
            Source::Timer => 1,
            Source::Delivery => 2,
            Source::Disk(number) => 0x100 + number as u64,
            Source::Step(number) => 0x200 + number as u64,
            Source::Router(end) => 0x300 + end.first_host() as u64,
            Source::Agent(number) => 0x1000 + u64::from(number),
        }
    }
}
