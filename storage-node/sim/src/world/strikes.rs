//! Carries out the faults of a seed, and what agents do besides reading and writing.
//!
//! Each fault is undone after a time of its own, so that faults overlap; `World::heal` undoes them all at once.

pub(super) mod agents;
mod disks;
mod hosts;
mod last_batches;
mod links;
mod set_backs;
pub(super) mod sharing;
mod snapshots;
mod successions;

use std::time::Duration;

use crate::connections::End;
use crate::faults::FaultKind;
use crate::host::Power;
use crate::world::{Timer, World};
use holdfast_testkit_random::MILLION;

/// What a fault hits, as far as its kind needs it.
#[derive(Clone, Copy, Debug)]
struct Strike {
    kind: FaultKind,
    /// A host, and its end of connections.
    number: usize,
    end: End,
    target: usize,
    lasts: Duration,
}

impl World {
    /// Applies the next fault, and schedules the one after it.
    pub(crate) fn strike(&mut self) {
        let kind = *self.prng.pick(&self.plan.kinds);
        if self.apply_fault(kind) {
            self.count(kind);
        }
        let pause = self.prng.duration(self.plan.pause_min, self.plan.pause_max);
        self.after(pause, Timer::Fault);
    }

    pub(crate) fn count(&mut self, kind: FaultKind) {
        *self.plan.occurred.entry(kind).or_default() += 1;
    }

    fn occurred(&self, kind: FaultKind) -> u64 {
        self.plan.occurred.get(&kind).copied().unwrap_or(0)
    }

    /// Returns whether there was something to break. A fault that takes effect later is counted then.
    pub(crate) fn apply_fault(&mut self, kind: FaultKind) -> bool {
        let lasts = self.prng.duration(self.plan.lasts_min, self.plan.lasts_max);
        let number = self.prng.below(self.hosts.len() as u64) as usize;
        let target = self.prng.below(self.targets.len() as u64) as usize;
        let end = self.hosts[number].end;
        self.log(|| format!("fault {kind:?}, {end:?} or target {target}, for {lasts:?}"));
        let strike = Strike { kind, number, end, target, lasts };
        match kind {
            FaultKind::Kill => self.lose(number, Power::Killed, lasts),
            FaultKind::PowerLoss => self.lose(number, Power::Off, lasts),
            FaultKind::PowerLossOfAll => self.lose_all(lasts),
            FaultKind::TornHeader => self.cut_power_at_header(number),
            FaultKind::TornStart => self.tear_start(number, lasts),
            FaultKind::Stop => self.stop(number, lasts),
            FaultKind::ClockJump => self.suspend(number, lasts),
            FaultKind::Drift => self.drift(number),
            FaultKind::Isolation => self.isolate(strike),
            FaultKind::OneWay => self.cut_one_way(strike),
            FaultKind::SlowLink | FaultKind::Reorder | FaultKind::Duplicate => self.spoil_link(strike),
            FaultKind::SlowDisk | FaultKind::HungDisk => self.slow_disk(strike),
            FaultKind::SlowVolume => self.slow_volume(strike),
            FaultKind::DiskFull | FaultKind::FullBelow => self.fill_disks(strike),
            FaultKind::RottenLog | FaultKind::RottenLogInUse => self.rot_log(kind, lasts),
            FaultKind::RottenLastBatch => self.leave_behind(number),
            FaultKind::RottenData => self.hosts[self.plan.fragile].rot_data(&mut self.prng),
            FaultKind::RottenAtOneStart => self.rot_for_one_start(lasts),
            FaultKind::RottenForATime => self.rot_for_a_time(lasts),
            FaultKind::RottenCopy => self.rot_copy(number, lasts),
            FaultKind::LostCopy => self.lose_replica(lasts),
            FaultKind::DiskWiped => self.wipe_disk(lasts),
            FaultKind::DiskFailed | FaultKind::DiskPulled | FaultKind::DiskHangsForEver => self.fail_disk(kind, lasts),
            FaultKind::SetBack | FaultKind::MemoryRestored => self.keep_image(kind, lasts),
            FaultKind::Garbage => self.send_garbage(strike),
            FaultKind::ReplicaCount => self.change_replica_count(target),
            FaultKind::AgentKill => self.resume_agent(target),
            FaultKind::AgentLoss => self.replace_agent(target),
            FaultKind::TakeOver => {
                self.attach_new(target);
                true
            }
            FaultKind::LateLeader => self.depose_leader(target, lasts),
            FaultKind::Detach => self.detach_agent(target),
            FaultKind::Sharing => self.change_sharers(target),
            FaultKind::Resize => self.resize(target),
            FaultKind::Snapshot => self.change_snapshots(target),
            FaultKind::MembershipChange => self.move_replicas(number, lasts),
        }
    }

    /// Undoes everything that can be undone, except the failure of a disk that is to stay.
    pub(crate) fn heal(&mut self) {
        self.cancel(|timer| {
            matches!(
                timer,
                Timer::Fault
                    | Timer::CheckSuccessors
                    | Timer::LateAttachment
                    | Timer::Sharing
                    | Timer::SetBack(_)
                    | Timer::RotLastBatch
            )
        });
        self.kill_next_leader = false;
        if self.plan.doomed.is_none() || self.timers.values().any(|timer| *timer == Timer::Replace) {
            self.heal_lost_disk();
        }
        for (from, to) in self.connections.blocked() {
            self.connections.unblock(self.now, from, to);
        }
        self.connections.heal_links();
        self.free_disks();
        for number in 0..self.hosts.len() {
            self.heal_host(number);
        }
    }

    fn heal_host(&mut self, number: usize) {
        self.resume(number);
        if std::mem::take(&mut self.hosts[number].older_boots) >= self.hosts[number].boots {
            self.lose(number, Power::Killed, Duration::ZERO); // Upgrades it.
        }
        let now = self.now;
        let host = &mut self.hosts[number];
        host.recover_disk(now);
        host.spare();
        if host.shard.is_none() {
            self.cancel(|timer| *timer == Timer::Restart(number));
            self.after(Duration::ZERO, Timer::Restart(number));
        }
    }

    /// Upgrades the hosts that the healing had to leave running, such as while a disk that was set back was not noticed yet.
    /// A volume that has newer log entries rightly gives them no replica.
    pub(crate) fn upgrade_remaining_hosts(&mut self) {
        for number in 0..self.hosts.len() {
            if self.hosts[number].version() < holdfast_wire_protocol::PROTOCOL_VERSION {
                self.lose(number, Power::Killed, Duration::ZERO);
            }
        }
    }

    fn coin(&mut self) -> bool {
        self.prng.chance(MILLION / 2)
    }
}
