//! [`Slowness`]: disks that stay slow. The other faults end before progress is demanded; this one does not.

use std::time::Duration;

use holdfast_testkit_random::{MILLION, Prng};
use holdfast_types::id::GroupId;

use crate::disk::CrashMode;
use crate::host::Power;
use crate::scenario::{HEAL_MAX, Scenario};
use crate::workload::Mix;
use crate::world::{Failure, Pace, Timer, World};

/// The share of the seeds that have it. It lasts longer than the rest of a run.
const SEEDS_PERCENT: u32 = 20;
/// The flushes within which writes continue: enough for an election that fails, another one, and a transfer.
const RECOVERY_FLUSHES: u32 = 24;
/// The writes that have to follow, one after the other.
const WRITES: u32 = 12;
/// The flushes that they may take: each waits for the one in flight and for its own, and one transfer may come between.
const WRITING_FLUSHES: u32 = 2 * WRITES + 6;
const WRITER: Pace = Pace {
    mix: Mix { write_ppm: MILLION, zero_ppm: 0, flush_ppm: 0, sector_ppm: 0, large_ppm: 0 },
    depth: 1,
    pause_max: Duration::from_millis(20),
};

#[derive(Clone, Copy, Debug)]
pub(super) struct Slowness {
    pub flush: Duration,
    /// The first disk stays fast.
    pub has_fast_disk: bool,
    pub restart: Restart,
}

/// The processes that are killed and started again while the disks are slow.
#[derive(Clone, Copy, Debug)]
pub(super) enum Restart {
    Nobody,
    Leader,
    All,
}

impl Slowness {
    pub fn choose(seed: u64) -> Option<Slowness> {
        let mut prng = Prng::new(seed).split("lasting slowness", 0);
        prng.percent(SEEDS_PERCENT).then(|| Slowness {
            flush: Duration::from_millis(*prng.pick(&[550, 550, 900, 2_000, 2_000, 5_000])),
            has_fast_disk: prng.percent(30),
            restart: *prng.pick(&[Restart::Nobody, Restart::Leader, Restart::All]),
        })
    }
}

impl Scenario {
    /// The first volume of a healthy cluster is written and read, and all groups have leaders, while the disks are slow.
    pub(super) fn work_on_slow_disks(&mut self, slowness: Slowness) -> Result<(), Failure> {
        self.world.log(|| format!("{slowness:?}"));
        // A restart resets the counters that some marks come from.
        self.note_marks();
        self.stop_agents(false)?;
        let agent = self.world.attach_new(0);
        self.world.pace = WRITER;
        self.world.working = true;
        self.world.after(Duration::ZERO, Timer::Work(0));
        self.await_writes(1, HEAL_MAX, slowness)?;
        for host in self.world.hosts.iter_mut().skip(usize::from(slowness.has_fast_disk)) {
            host.disk.set_flush_delay(slowness.flush);
        }
        let recovery = slowness.flush * RECOVERY_FLUSHES;
        self.await_writes(2, recovery, slowness)?;
        self.restart_processes(slowness);
        self.await_writes(2, recovery, slowness)?;
        self.await_writes(WRITES, slowness.flush * WRITING_FLUSHES, slowness)?;
        self.world.working = false;
        let groups = self.groups();
        let are_led = |world: &World| groups.iter().all(|group| world.leader_of(*group).is_some());
        if !self.world.poll_until(self.world.now + recovery, are_led)? {
            return Err(self.stuck(&format!("a group has no leader during {slowness:?}")));
        }
        self.read_all(0, agent)?;
        self.world.marks.insert("progress while disks stay slow");
        Ok(())
    }

    fn await_writes(&mut self, count: u32, within: Duration, slowness: Slowness) -> Result<(), Failure> {
        let goal = self.world.targets[0].completed + u64::from(count);
        if self.world.run_until(self.world.now + within, |world| world.targets[0].completed >= goal)? {
            return Ok(());
        }
        Err(self.stuck(&format!("{count} writes take more than {within:?} during {slowness:?}")))
    }

    fn restart_processes(&mut self, slowness: Slowness) {
        let world = &mut self.world;
        let numbers: Vec<usize> = match slowness.restart {
            Restart::Nobody => Vec::new(),
            Restart::Leader => world.leader_of(GroupId::first(world.targets[0].volume)).into_iter().collect(),
            Restart::All => (0..world.node_count()).collect(),
        };
        for number in numbers {
            world.crash(number, Power::Killed, CrashMode::Any);
            let pause = world.prng.duration(Duration::ZERO, slowness.flush * 2);
            world.after(pause, Timer::Restart(number));
        }
    }
}
