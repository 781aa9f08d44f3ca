//! [`Congestion`]: all links between the storage nodes are so late that no leader gets a lease.

use std::time::Duration;

use holdfast_testkit_random::Prng;

use crate::faults::FaultKind;
use crate::latency::Latency;
use crate::network::Link;
use crate::scenario::Scenario;
use crate::world::{Failure, Timer, World};

/// The share of the seeds that have it.
const SEEDS_PERCENT: u32 = 20;
/// After this time no lease and no answer from before the congestion is left.
const ONSET: Duration = Duration::from_secs(10);
/// The requests that each volume has to complete after that, and the time for them. Each voter may hand over once as a trial,
/// and an election takes up to some twenty round trips.
const REQUESTS: u64 = 40;
const WORKING: Duration = Duration::from_secs(120);
/// How long faults occur on the late links.
const CHAOS: Duration = Duration::from_secs(15);
/// What could let a leader without a lease serve beside its successor.
const FAULTS: [FaultKind; 6] = [
    FaultKind::Isolation,
    FaultKind::OneWay,
    FaultKind::Stop,
    FaultKind::Kill,
    FaultKind::TakeOver,
    FaultKind::LateLeader,
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Congestion {
    /// The longest time that a message takes in one direction. The shortest is half of it.
    delay: Duration,
}

impl Congestion {
    pub fn choose(seed: u64) -> Option<Congestion> {
        let mut prng = Prng::new(seed).split("congestion", 0);
        prng.percent(SEEDS_PERCENT).then(|| Congestion { delay: Duration::from_millis(*prng.pick(&[200, 300, 500])) })
    }
}

impl Scenario {
    /// The volumes of a healthy cluster have to serve on late links, and must stay correct when faults are added to these.
    pub(super) fn work_on_late_links(&mut self, congestion: Congestion) -> Result<(), Failure> {
        self.world.log(|| format!("{congestion:?}"));
        // A restart resets the counters that some marks come from.
        self.note_marks();
        self.world.start_work();
        self.await_requests(congestion)?;
        self.delay_links(congestion.delay);
        self.world.run_for(ONSET)?;
        self.await_requests(congestion)?;
        self.world.marks.insert("progress while all links are late");

        self.world.plan.kinds = FAULTS.to_vec();
        self.world.after(Duration::ZERO, Timer::Fault);
        self.world.run_for(CHAOS)?;
        self.heal()?;
        self.verify()
    }

    fn delay_links(&mut self, delay: Duration) {
        let link = Link { latency: Latency::uniform(delay / 2, delay), ..self.world.plan.link };
        let ends: Vec<_> = self.world.hosts[..self.world.node_count()].iter().map(|host| host.end).collect();
        for from in &ends {
            for to in ends.iter().filter(|to| *to != from) {
                self.world.connections.set_link(*from, *to, link);
            }
        }
    }

    fn await_requests(&mut self, congestion: Congestion) -> Result<(), Failure> {
        let goals: Vec<u64> = self.world.targets.iter().map(|target| target.completed + REQUESTS).collect();
        let are_met = |world: &World| world.targets.iter().zip(&goals).all(|(target, goal)| target.completed >= *goal);
        if self.world.run_until(self.world.now + WORKING, are_met)? {
            return Ok(());
        }
        Err(self.stuck(&format!("{REQUESTS} requests take more than {WORKING:?} during {congestion:?}")))
    }
}
