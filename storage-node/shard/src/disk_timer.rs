//! [`DiskTimer`]: the operations in flight on the disk, and how long the latest ones have taken.
//!
//! It only measures. What the times mean follows from those of other disks; see [`DiskTimes`].

use std::time::Duration;

use holdfast_storage_node_consensus::liveness::disk_times::{DiskTimes, DiskWait, STALLED_AFTER};
use holdfast_storage_node_store::ops::{DeviceOp, OpId};
use holdfast_types::memory::QueueMap;
use holdfast_types::time::Timestamp;

use crate::bugs;

/// The disk also stalls if one operation takes this long while others complete, such as a write to a full thin pool
/// beside the reads of the scrub. A disk under overload is far below it.
const OPERATION_STALLED_AFTER: Duration = Duration::from_secs(5);
/// No completed operation counts as longer, so that a hang is noticed within a minute whatever came before it.
const COMPLETED_MAX: Duration = Duration::from_secs(20);
/// Reads are judged together for at least this time, because a cache may serve some of them.
const READ_PERIOD: Duration = Duration::from_secs(1);
/// A period is slow if the disk was busy for this long with each read: five times what a rotating disk needs. Unlike
/// the latency, that does not grow with the depth of the queue.
const SLOW_READ: Duration = Duration::from_millis(50);
/// The disk reads slowly after this many such periods in a row.
const SLOW_PERIODS: u32 = 10;
/// Without reads for this long, nothing is known of them any more.
const READS_KNOWN_FOR: Duration = Duration::from_secs(300);
/// With flushes this long, a file system needs seconds to replace a file, and half a minute on a nearly full disk.
const SLOW_FLUSH: Duration = Duration::from_millis(400);
/// Such flushes are reported if no other has completed for this long since the first, and for twice as long after the last.
const SLOW_FLUSHES_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct DiskTimer {
    operations: QueueMap<OpId, Operation>,
    /// When an operation last completed, or the first one in flight was submitted.
    progress_at: Timestamp,
    /// Each flush ends a period.
    writes: Longest,
    has_flushed: bool,
    slow_flushes: Option<SlowFlushes>,
    reads: Reads,
}

/// The completions of the latest flushes, which were all slow.
#[derive(Clone, Copy)]
struct SlowFlushes {
    first_at: Timestamp,
    last_at: Timestamp,
    last_duration: Duration,
}

#[derive(Clone, Copy)]
struct Operation {
    kind: Kind,
    submitted_at: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    /// Also a write that includes its flush.
    Flush,
}

/// The longest operation of the present period, and of each of the two before it.
#[derive(Default)]
struct Longest([Duration; 3]);

#[derive(Default)]
struct Reads {
    in_flight: usize,
    /// When a read last completed, or the first one in flight was submitted.
    progress_at: Timestamp,
    longest: Longest,
    period_began: Timestamp,
    /// The time of this period with reads in flight.
    busy: Duration,
    /// The reads that have completed in this period.
    completed: u32,
    /// The latest periods in a row that were slow.
    slow_periods: u32,
}

impl DiskTimer {
    pub(crate) fn is_busy(&self) -> bool {
        !self.operations.is_empty()
    }

    /// When the oldest operation in flight was submitted.
    pub(crate) fn waiting_since(&self) -> Option<Timestamp> {
        self.oldest().map(|operation| operation.submitted_at)
    }

    /// What the disk stalls at, if it does.
    pub(crate) fn stall(&self, now: Timestamp) -> Option<DiskWait> {
        let oldest = self.oldest()?;
        let duration = now.since(oldest.submitted_at);
        let is_overdue = duration >= OPERATION_STALLED_AFTER && !bugs::COMPLETIONS_HIDE_HANG.is_planted();
        let stalls = is_overdue || now.since(self.progress_at) >= STALLED_AFTER;
        stalls.then_some(DiskWait { duration, is_read: oldest.kind == Kind::Read })
    }

    /// How long the last flush took, if all have been slow for a while. Only people act on this.
    pub(crate) fn slow_flush(&self, now: Timestamp) -> Option<Duration> {
        let slow = self.recent_slow_flushes(now)?;
        (slow.last_at.since(slow.first_at) >= SLOW_FLUSHES_FOR).then_some(slow.last_duration)
    }

    /// The times of the operations that have completed.
    pub(crate) fn completed(&self, now: Timestamp) -> DiskTimes {
        let write = self.writes.get();
        if !self.reads.are_known(now) || bugs::READS_NOT_TIMED.is_planted() {
            return DiskTimes { write, ..DiskTimes::default() };
        }
        DiskTimes { write, read: self.reads.longest.get(), reads_slowly: self.reads.slow_periods >= SLOW_PERIODS }
    }

    /// The times that others have to expect. They include the operations in flight, so that disks which become slow
    /// together do not take each other for fast. Nor does a disk count as fast before its first flush.
    pub(crate) fn expected(&self, now: Timestamp) -> DiskTimes {
        let mut times = self.completed(now);
        if !self.has_flushed {
            times.write = COMPLETED_MAX;
        }
        for operation in self.operations.values() {
            let time = if operation.kind == Kind::Read { &mut times.read } else { &mut times.write };
            *time = now.since(operation.submitted_at).max(*time);
        }
        times
    }

    pub(crate) fn on_submitted(&mut self, now: Timestamp, operation: &DeviceOp) {
        let kind = match operation {
            DeviceOp::Read { .. } => Kind::Read,
            DeviceOp::Write { durable: false, .. } => Kind::Write,
            DeviceOp::Write { durable: true, .. } | DeviceOp::Flush { .. } => Kind::Flush,
        };
        if self.operations.is_empty() {
            self.progress_at = now;
        }
        if kind == Kind::Read {
            self.reads.on_submitted(now);
        }
        self.operations.insert(operation.id(), Operation { kind, submitted_at: now });
    }

    pub(crate) fn on_completed(&mut self, now: Timestamp, id: OpId) {
        let operation = self.operations.remove(&id).expect("only an operation in flight completes");
        let duration = now.since(operation.submitted_at).min(COMPLETED_MAX);
        self.progress_at = now;
        match operation.kind {
            Kind::Read => self.reads.on_completed(now, duration),
            Kind::Write => self.writes.add(duration),
            Kind::Flush => {
                self.writes.add(duration);
                self.writes.end_period();
                self.has_flushed = true;
                let first_at = self.recent_slow_flushes(now).map_or(now, |slow| slow.first_at);
                let slow = SlowFlushes { first_at, last_at: now, last_duration: duration };
                self.slow_flushes = (duration >= SLOW_FLUSH).then_some(slow);
            }
        }
    }

    fn recent_slow_flushes(&self, now: Timestamp) -> Option<SlowFlushes> {
        self.slow_flushes.filter(|slow| now.since(slow.last_at) < 2 * SLOW_FLUSHES_FOR)
    }

    fn oldest(&self) -> Option<&Operation> {
        self.operations.values().min_by_key(|operation| operation.submitted_at)
    }
}

impl Longest {
    fn get(&self) -> Duration {
        self.0.into_iter().max().unwrap_or_default()
    }

    fn add(&mut self, duration: Duration) {
        self.0[0] = self.0[0].max(duration);
    }

    fn end_period(&mut self) {
        self.0 = [Duration::ZERO, self.0[0], self.0[1]];
    }
}

impl Reads {
    fn are_known(&self, now: Timestamp) -> bool {
        now.since(self.progress_at) < READS_KNOWN_FOR
    }

    fn on_submitted(&mut self, now: Timestamp) {
        if self.in_flight == 0 {
            if !self.are_known(now) {
                // One period shows whether a disk that was slow still is.
                let slow_periods = self.slow_periods.min(SLOW_PERIODS - 1);
                *self = Reads { slow_periods, period_began: now, ..Reads::default() };
            }
            self.progress_at = now;
        }
        self.in_flight += 1;
    }

    fn on_completed(&mut self, now: Timestamp, duration: Duration) {
        self.in_flight -= 1;
        self.busy += now.since(self.progress_at);
        self.progress_at = now;
        self.completed += 1;
        self.longest.add(duration);
        if now.since(self.period_began) >= READ_PERIOD {
            let is_slow = self.busy >= SLOW_READ * self.completed;
            self.slow_periods = if is_slow { self.slow_periods.saturating_add(1) } else { 0 };
            self.longest.end_period();
            self.period_began = now;
            self.busy = Duration::ZERO;
            self.completed = 0;
        }
    }
}
