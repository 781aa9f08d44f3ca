//! The run of one seed: a cluster is bootstrapped, works while faults occur, and is healed; then everything is read and
//! compared. Some clusters then have to work on links that are all late, or on disks that stay slow.
//!
//! This file has the course of a run. The modules below have what the seed chooses, the cluster, the checks at the end,
//! and what the run has shown.

mod balance;
mod checks;
mod choice;
mod cluster;
mod congestion;
mod content;
mod diagnosis;
mod evidence;
mod slowness;
mod variety;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_types::id::{ClusterId, GroupId, ReplicaId};
use holdfast_types::time::Timestamp;

use crate::disk::SectorFault;
use crate::faults::FaultKind;
use crate::scenario::congestion::Congestion;
use crate::scenario::slowness::Slowness;
use crate::world::{Failure, Timer, World};

/// A run with fewer operations or faults is not conclusive.
pub const OPERATIONS_MIN: u64 = 2_000;
pub const FAULTS_MIN: u64 = 3;

/// Events that must occur in some of many seeds; otherwise the success of these seeds proves little.
pub const MARKS: [&str; 39] = [
    "a second leader",
    "a restart",
    "a checkpoint",
    "damage at a start",
    "a fenced request",
    "a straggler of a closed session",
    "a request refused for lack of space",
    "a detach",
    "several holders at work",
    "one of several holders fenced",
    "a resize under load",
    "a replica behind the log",
    "a rebuild by delta",
    "a delta while writing",
    "a rebuild waiting for its connection",
    "members of a volume moved under load",
    "an agent restarted after replicas moved",
    "a leader change in a joint change",
    "blocks repaired from a peer",
    "a damaged segment of a log replaced",
    "snapshots on every replica",
    "a snapshot copied by a rebuild",
    "a clone of a snapshot",
    "writes to a clone",
    "a damaged replica given up",
    "a disk that was rolled back noticed",
    "a message waiting for its connection",
    "a volume with one replica",
    "a volume with two replicas",
    "a volume with four replicas",
    "a replica on a further disk",
    "a leader succeeded although its request was lost",
    "volumes serving beside a lost disk",
    "a disk replaced after its clock was ahead",
    "progress while all links are late",
    "progress while disks stay slow",
    "an election waiting for doubtful entries",
    "a move of the balancer",
    "a move being cancelled",
];

/// How long faults occur, at least and at most.
const CHAOS_MIN: Duration = Duration::from_secs(6);
const CHAOS_MAX: Duration = Duration::from_secs(40);
/// After the healing every request must be answered within this time: elections take some hundred milliseconds, clients
/// wait at most a second between two rounds, and at most 16 s before they send again.
const HEAL_MAX: Duration = Duration::from_secs(30);
/// How long elections wait for doubtful entries. No fault keeps an intact disk away for so long, so no run may lose a write.
const TAIL_WAIT_MAX: Duration = Duration::from_secs(15);
/// Reads in flight while everything is verified.
const VERIFY_DEPTH: usize = 16;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub verbose: bool,
    /// A fault in addition to those that the seed chooses.
    pub also: Option<FaultKind>,
    /// Every node has one disk, and every volume three or five replicas.
    pub is_uniform: bool,
    /// The disks of every node, in place of those that the seed chooses.
    pub disks: Option<u8>,
}

/// What a run has shown.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub operations: u64,
    pub bytes_verified: u64,
    pub faults: BTreeMap<FaultKind, u64>,
    pub damaged_blocks: BTreeMap<SectorFault, u64>,
    pub marks: BTreeSet<&'static str>,
    /// Replicas that needed more than the log still had, and were rebuilt.
    pub lagging: u64,
    pub events: u64,
    pub log_hash: u64,
    /// Simulated time.
    pub lasted: Duration,
}

impl Report {
    /// Whether the run is conclusive.
    pub fn counts(&self) -> bool {
        let faults: u64 = self.faults.iter().filter(|(kind, _)| kind.breaks()).map(|(_, count)| count).sum();
        self.operations >= OPERATIONS_MIN && faults >= FAULTS_MIN
    }
}

/// # Errors
/// What is wrong with the cluster.
pub fn run(seed: u64, options: Options) -> Result<Report, Failure> {
    let mut scenario = Scenario::new(seed, options)?;
    scenario.set_up()?;
    scenario.chaos()?;
    scenario.heal()?;
    if scenario.world.growth.is_enabled() {
        scenario.balancer_comes_to_rest()?;
    }
    scenario.changes_end()?;
    scenario.verify()?;
    scenario.compare()?;
    scenario.repaired()?;
    scenario.compare_content()?;
    if let Some(congestion) = Congestion::choose(seed) {
        scenario.work_on_late_links(congestion)?;
    }
    if let Some(slowness) = Slowness::choose(seed) {
        scenario.work_on_slow_disks(slowness)?;
    }
    Ok(scenario.report())
}

/// A run in progress.
struct Scenario {
    world: World,
    cluster: ClusterId,
    /// The volumes that the cluster gets at first; the targets of the same numbers.
    volumes: Vec<VolumeChoice>,
    /// Identifies this run in every block that is written.
    salt: u64,
    /// Replicas that needed more than the log still had.
    lagging: BTreeSet<(GroupId, ReplicaId)>,
    started: Timestamp,
}

/// A volume that the seed has chosen.
#[derive(Clone, Copy, Debug)]
struct VolumeChoice {
    size_bytes: u64,
    replicas: u8,
}

impl Scenario {
    /// Writes and reads while faults occur, until there were enough of both.
    fn chaos(&mut self) -> Result<(), Failure> {
        for target in 0..self.world.targets.len() {
            self.world.attach_new(target);
        }
        self.world.start_work();
        self.world.after(Duration::from_millis(500), Timer::Fault);
        if self.world.growth.is_enabled() {
            self.world.after(Duration::from_millis(300), Timer::Growth);
        }
        let start = self.world.now;
        let enough = |world: &World| {
            let operations: u64 = world.targets.iter().map(|target| target.completed).sum();
            let faults: u64 =
                world.plan.occurred.iter().filter(|(kind, _)| kind.breaks()).map(|(_, count)| count).sum();
            world.now.since(start) >= CHAOS_MIN
                && operations >= OPERATIONS_MIN + 200
                && faults > FAULTS_MIN
                && !world.awaits_successors()
        };
        self.world.run_until(start + CHAOS_MAX, enough)?;
        self.note_lagging();
        if self.rebuilt() > 0 {
            self.world.marks.insert("a delta while writing");
        }
        Ok(())
    }

    /// Ends all faults: every outstanding request must finish, and every volume must serve new ones. A disk that is lost may
    /// be replaced only after that.
    fn heal(&mut self) -> Result<(), Failure> {
        self.world.log(|| "healing".to_owned());
        self.world.heal();
        self.world.cancel(|timer| matches!(timer, Timer::TimeOut(..)));
        self.world.working = false;
        let quiet = |world: &World| world.agents.values().all(|agent| !agent.alive || !agent.has_waiting_users());
        if !self.world.run_until(self.world.now + HEAL_MAX, quiet)? {
            return Err(self.stuck("requests are not answered after the healing"));
        }
        // Some agents may be fenced without knowing it, or still try to take over: all of them are replaced.
        let agents: Vec<u32> = self.world.agents.keys().copied().collect();
        for number in agents {
            self.world.kill_agent(number, false);
        }
        self.world.run_for(Duration::from_secs(1))?;
        for target in 0..self.world.targets.len() {
            self.world.attach_new(target);
        }
        let before: Vec<u64> = self.world.targets.iter().map(|target| target.completed).collect();
        self.world.start_work();
        let goes_on =
            |world: &World| world.targets.iter().zip(&before).all(|(target, before)| target.completed >= before + 100);
        if !self.world.run_until(self.world.now + HEAL_MAX, goes_on)? {
            return Err(self.stuck("the workload does not continue after the healing"));
        }
        self.world.working = false;
        if !self.world.run_until(self.world.now + HEAL_MAX, quiet)? {
            return Err(self.stuck("the last requests are not answered"));
        }
        if self.world.plan.doomed.is_some() {
            self.world.marks.insert("volumes serving beside a lost disk");
            self.world.heal_lost_disk();
        }
        self.world.check_clients()?;
        if self.world.has_unnoticed() {
            return Err(Failure::Incorrect("a node does not notice that its disk was rolled back".to_owned()));
        }
        self.world.upgrade_remaining_hosts();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
