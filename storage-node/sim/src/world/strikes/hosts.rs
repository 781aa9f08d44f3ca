//! Hosts that lose power or are stopped, and clocks that are wrong.

use std::time::Duration;

use crate::disk::CrashMode;
use crate::faults::FaultKind;
use crate::host::Power;
use crate::world::{Timer, World};

/// Longer than a lease of 300 ms, by the slowest clock.
const SUSPENDED_MIN: Duration = Duration::from_millis(320);
const JUMP_MAX: Duration = Duration::from_secs(3600);
/// Power fails in one of this many next writes of a header: a checkpoint writes some, and each should be hit.
const HEADERS_MAX: u64 = 6;
/// A start writes the superblock twice, and repairs what it finds.
const START_WRITES_MAX: u64 = 6;

impl World {
    pub(super) fn lose(&mut self, number: usize, power: Power, lasts: Duration) -> bool {
        let host = &self.hosts[number];
        if host.shard.is_none() || host.failed.is_some() || self.has_unnoticed() {
            return false;
        }
        let mode = *self.prng.pick(&[CrashMode::Any, CrashMode::Any, CrashMode::LoseAll, CrashMode::KeepAll]);
        self.crash(number, power, mode);
        self.after(lasts, Timer::Restart(number));
        true
    }

    pub(super) fn lose_all(&mut self, lasts: Duration) -> bool {
        for number in 0..self.hosts.len() {
            let spread = self.prng.duration(Duration::ZERO, lasts);
            self.lose(number, Power::Off, spread);
        }
        true
    }

    /// Makes power fail in the middle of a write of a header, unless something else ends the process before.
    pub(super) fn cut_power_at_header(&mut self, number: usize) -> bool {
        self.hosts[number].headers_left = Some(self.prng.below(HEADERS_MAX));
        false
    }

    /// Cuts the power: the awaited write is in flight.
    pub(crate) fn lose_at_header(&mut self, number: usize) {
        self.crash(number, Power::Off, CrashMode::Any);
        let wait = self.prng.duration(self.plan.lasts_min, self.plan.lasts_max);
        self.after(wait, Timer::Restart(number));
        self.count(FaultKind::TornHeader);
    }

    pub(super) fn tear_start(&mut self, number: usize, lasts: Duration) -> bool {
        if self.lose(number, Power::Off, lasts) {
            self.hosts[number].start_writes_left = Some(self.prng.below(START_WRITES_MAX));
        }
        false
    }

    /// Power failed while the disk was being opened.
    pub(crate) fn lose_at_start(&mut self, number: usize) {
        self.crash(number, Power::Off, CrashMode::Any);
        let wait = self.prng.duration(self.plan.lasts_min, self.plan.lasts_max);
        self.after(wait, Timer::Restart(number));
        self.count(FaultKind::TornStart);
    }

    pub(crate) fn stop(&mut self, number: usize, lasts: Duration) -> bool {
        let end = self.hosts[number].end;
        if !self.has_process(number) || self.hosts[number].stopped {
            return false;
        }
        for host in self.hosts.iter_mut().filter(|host| host.end == end) {
            (host.stopped, host.stopped_at) = (true, self.now);
        }
        self.connections.stop(end);
        self.after(lasts, Timer::Resume(number));
        true
    }

    pub(super) fn suspend(&mut self, number: usize, lasts: Duration) -> bool {
        let by = self.prng.duration(Duration::ZERO, JUMP_MAX);
        let stopped = self.stop(number, lasts.max(SUSPENDED_MIN));
        if stopped {
            let jump = Some((self.now + SUSPENDED_MIN, by));
            self.hosts_of(number).into_iter().for_each(|number| self.hosts[number].jump = jump);
        }
        stopped
    }

    pub(super) fn drift(&mut self, number: usize) -> bool {
        let bound = self.plan.drift_ppm as u64;
        let drift = self.prng.between(0, 2 * bound) as i32 - bound as i32;
        let now = self.now;
        self.hosts[number].clock.set_drift(now, drift);
        true
    }
}
