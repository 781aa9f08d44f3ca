//! [`Slowness`]: which voters of a group take much longer than the fastest one to make entries durable.
//!
//! The leader times one entry after the other at every voter, itself included, so a slow disk and a slow link count the
//! same. Voters are only compared with each other: if all are slow, none is. Pure.
//!
//! If all followers are late, the leader is *remote*: either its own link is slow, or the followers are. It cannot know
//! which, so it hands over as a *trial*. If its link is the cause, the next leader finds it slow and keeps the
//! leadership. If the leadership returns, the followers count as slow, and further trials become rare.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_storage_node_consensus::liveness::disk_times::SLOWER_FACTOR;
use holdfast_types::id::ReplicaId;
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

use crate::bugs;

/// Time between the starts of two measurements.
const MEASURE_EVERY: Duration = Duration::from_millis(250);
/// A measurement ends after this time without the voters that are still missing.
const MEASUREMENT_MAX: Duration = Duration::from_secs(2);
/// A voter is late if it takes much longer than the fastest one, and at least this long: longer than a flush of a
/// rotating disk or a round trip within a region.
const LATE_MIN: Duration = Duration::from_millis(50);
/// A voter changes between slow and normal after this many measurements in a row, over at least [`CHANGE_AFTER`].
/// So many of the longest measurements fit into that time.
const CHANGE_MEASUREMENTS: u32 = 5;
const CHANGE_AFTER: Duration = Duration::from_secs(10);
/// Without writes for this long, nothing is known any more.
const KNOWN_FOR: Duration = Duration::from_secs(300);
/// A voter that does not follow the log keeps its verdict for this long: a slow one often misses a heartbeat.
const UNMEASURED_MAX: Duration = Duration::from_secs(60);
/// From this many bytes per second of the shard on, followers that are all late may only wait behind the data of its
/// groups, as they would with any leader. It is half of a link of 100 Mbit/s.
const BUSY_BYTES_PER_SECOND: f64 = (6 << 20) as f64;
/// The wait after the first trial; doubled after each further one.
const TRIAL_WAIT_MIN: Duration = Duration::from_secs(60);
const TRIAL_WAIT_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(super) struct Slowness {
    measurement: Option<Measurement>,
    /// When the last measurement started.
    started_at: Timestamp,
    /// The end of the log at the last call; the next measurement times a later entry.
    last: LogIndex,
    /// With the start of the last measurement of each.
    voters: BTreeMap<ReplicaId, (Verdict, Timestamp)>,
    /// Whether the leader was remote in the last measurement.
    was_remote: bool,
    /// The traffic of the shard so far.
    traffic_bytes: u64,
    /// All that outlasts a leadership.
    trials: Trials,
}

#[derive(Debug)]
struct Measurement {
    index: LogIndex,
    /// How long each voter has taken; `None` while it has not flushed the entry.
    durations: BTreeMap<ReplicaId, Option<Duration>>,
    /// The traffic of the shard at the start.
    traffic_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Verdict {
    is_slow: bool,
    /// The latest measurements in a row that contradict `is_slow`: when the first one started, and their number.
    contradicted: Option<(Timestamp, u32)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Trials {
    /// Slow means that this replica is remote when it leads.
    remoteness: Verdict,
    /// Trials since that verdict.
    count: u32,
    next_at: Timestamp,
    /// No transfer for the sake of faster reads starts before this time.
    for_reads_from: Timestamp,
}

impl Slowness {
    pub fn slow_voters(&self, now: Timestamp) -> impl Iterator<Item = ReplicaId> {
        let is_known = now.since(self.started_at) < KNOWN_FOR;
        self.voters.iter().filter(move |(_, (verdict, _))| is_known && verdict.is_slow).map(|(voter, _)| *voter)
    }

    /// Whether the voter is slow, or was late in a recent measurement. Only writes are measured, so both lapse.
    pub fn is_suspect(&self, now: Timestamp, voter: ReplicaId) -> bool {
        let Some((verdict, measured_at)) = self.voters.get(&voter) else { return false };
        let age = now.since(*measured_at);
        if verdict.is_slow { age < KNOWN_FOR } else { verdict.contradicted.is_some() && age < CHANGE_AFTER }
    }

    pub fn may_transfer_for_reads(&self, now: Timestamp) -> bool {
        now >= self.trials.for_reads_from
    }

    /// Whether all followers have been late for long, and still are.
    pub fn is_remote(&self, now: Timestamp) -> bool {
        self.was_remote && self.trials.remoteness.is_slow && now.since(self.started_at) < KNOWN_FOR
    }

    pub fn is_trial_due(&self, now: Timestamp) -> bool {
        self.is_remote(now) && now >= self.trials.next_at
    }

    pub fn on_trial(&mut self, now: Timestamp) {
        let wait = TRIAL_WAIT_MIN.saturating_mul(2u32.saturating_pow(self.trials.count)).min(TRIAL_WAIT_MAX);
        self.trials.next_at = now + wait;
        self.trials.count = self.trials.count.saturating_add(1);
    }

    pub fn on_lost_leadership(&mut self) {
        *self = Slowness { trials: self.trials, ..Slowness::default() };
    }

    /// Writes wait during a transfer, so one that fails is not repeated at once.
    pub fn on_transfer_for_reads(&mut self, now: Timestamp) {
        self.trials.for_reads_from = now + CHANGE_AFTER;
    }

    pub fn on_traffic(&mut self, total_bytes: u64) {
        self.traffic_bytes = total_bytes;
    }

    /// Starts to time the last entry of the log, if that is new and a measurement is due. `voters`: those that follow the
    /// log now.
    pub fn on_log(&mut self, now: Timestamp, last: LogIndex, voters: impl FnOnce() -> Vec<ReplicaId>) {
        let is_new = std::mem::replace(&mut self.last, last) < last;
        if is_new && self.measurement.is_none() && now.since(self.started_at) >= MEASURE_EVERY {
            let durations: BTreeMap<_, _> = voters().into_iter().map(|voter| (voter, None)).collect();
            self.voters.retain(|voter, (_, at)| durations.contains_key(voter) || now.since(*at) < UNMEASURED_MAX);
            self.measurement = Some(Measurement { index: last, durations, traffic_bytes: self.traffic_bytes });
            self.started_at = now;
        }
    }

    /// Notes how far each voter has flushed. Returns whether that has ended a measurement.
    pub fn on_flushed(&mut self, now: Timestamp, leader: ReplicaId, flushed: impl Fn(ReplicaId) -> LogIndex) -> bool {
        let Some(measurement) = &mut self.measurement else { return false };
        let elapsed = now.since(self.started_at);
        for (voter, duration) in &mut measurement.durations {
            if duration.is_none() && flushed(*voter) >= measurement.index {
                *duration = Some(elapsed);
            }
        }
        let is_over = elapsed >= MEASUREMENT_MAX || measurement.durations.values().all(Option::is_some);
        let Some(measurement) = self.measurement.take_if(|_| is_over) else { return false };
        self.judge(&measurement, leader, elapsed);
        true
    }

    fn judge(&mut self, measurement: &Measurement, leader: ReplicaId, elapsed: Duration) {
        let durations = || measurement.durations.iter().map(|(voter, duration)| (*voter, duration.unwrap_or(elapsed)));
        let of_followers = || durations().filter(|(voter, _)| *voter != leader).map(|(_, duration)| duration);
        let fastest = durations().map(|(_, duration)| duration).min().unwrap_or(elapsed);
        // With one follower, every write crosses the same link whichever of the two leads.
        let fastest_follower = of_followers().min().filter(|_| of_followers().count() > 1);
        let all_late_from = fastest_follower.filter(|duration| is_late(*duration, fastest));
        for (voter, duration) in durations() {
            let (verdict, measured_at) = self.voters.entry(voter).or_default();
            verdict.on_measured(self.started_at, is_late(duration, all_late_from.unwrap_or(fastest)));
            *measured_at = self.started_at;
        }
        if fastest_follower.is_none() {
            self.was_remote = false;
            return;
        }
        let traffic_bytes = self.traffic_bytes - measurement.traffic_bytes;
        let is_busy = traffic_bytes as f64 >= BUSY_BYTES_PER_SECOND * elapsed.as_secs_f64()
            && !bugs::TRIAL_ON_FULL_LINK.is_planted();
        self.was_remote = all_late_from.is_some() && !is_busy;
        self.trials.remoteness.on_measured(self.started_at, self.was_remote);
        if !self.trials.remoteness.is_slow {
            (self.trials.count, self.trials.next_at) = (0, Timestamp::ZERO);
        }
    }
}

impl Verdict {
    fn on_measured(&mut self, at: Timestamp, is_late: bool) {
        if is_late == self.is_slow {
            self.contradicted = None;
            return;
        }
        let (since, count) = self.contradicted.get_or_insert((at, 0));
        *count += 1;
        if *count >= CHANGE_MEASUREMENTS && at.since(*since) >= CHANGE_AFTER {
            *self = Verdict { is_slow: is_late, contradicted: None };
        }
    }
}

pub(super) fn is_late(duration: Duration, fastest: Duration) -> bool {
    duration >= LATE_MIN.max(fastest * SLOWER_FACTOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Group {
        slowness: Slowness,
        now: Timestamp,
        last: u64,
        /// The number of a voter that does not follow the log.
        absent: Option<u8>,
        /// The traffic of the shard during each entry.
        load_bytes: u64,
    }

    impl Group {
        /// Writes one entry a second, for which the voters take these milliseconds. Returns the numbers of the slow ones.
        fn write(&mut self, seconds: u32, milliseconds: [u64; 3]) -> Vec<u8> {
            let voters = [1, 2, 3].map(|number| ReplicaId::from_bytes([number; 16]).unwrap());
            let number = |voter: ReplicaId| voter.to_bytes()[0];
            for _ in 0..seconds {
                self.now = self.now + Duration::from_secs(1);
                self.last += 1;
                let following = voters.into_iter().filter(|voter| Some(number(*voter)) != self.absent);
                self.slowness.on_log(self.now, LogIndex(self.last), || following.collect());
                self.slowness.on_traffic(self.last * self.load_bytes);
                for elapsed in 0..1000 {
                    let is_done = |voter| milliseconds[usize::from(number(voter)) - 1] <= elapsed;
                    let flushed = |voter| LogIndex(self.last - u64::from(!is_done(voter)));
                    self.slowness.on_flushed(self.now + Duration::from_millis(elapsed), voters[0], flushed);
                }
            }
            self.slowness.slow_voters(self.now).map(number).collect()
        }
    }

    #[test]
    fn a_voter_is_slow_after_ten_late_seconds_and_normal_after_ten_good_ones() {
        let mut group = Group::default();
        assert_eq!(group.write(10, [2, 200, 5]), [0; 0]);
        assert_eq!(group.write(1, [2, 200, 5]), [2]);
        assert_eq!(group.write(10, [2, 2, 2]), [2]);
        assert_eq!(group.write(1, [2, 2, 2]), [0; 0]);
    }

    #[test]
    fn a_voter_that_does_not_follow_keeps_its_verdict_for_a_minute() {
        let mut group = Group::default();
        group.write(11, [2, 200, 5]);
        group.absent = Some(2);
        assert_eq!(group.write(59, [2, 200, 5]), [2]);
        assert_eq!(group.write(1, [2, 200, 5]), [0; 0]);
    }

    #[test]
    fn a_suspicion_lapses_without_writes() {
        let voter = ReplicaId::from_bytes([2; 16]).unwrap();
        for (late_seconds, lapse) in [(1, CHANGE_AFTER), (11, KNOWN_FOR)] {
            let mut group = Group::default();
            group.write(late_seconds, [2, 200, 5]);
            assert!(group.slowness.is_suspect(group.now + lapse / 2, voter));
            assert!(!group.slowness.is_suspect(group.now + lapse, voter));
        }
    }

    #[test]
    fn trials_of_a_remote_leader_become_rare_until_it_is_near_again() {
        let mut group = Group::default();
        let trial_seconds = |group: &mut Group, seconds: u32| {
            let is_tried = |_: &u32| {
                assert_eq!(group.write(1, [2, 200, 150]), [0; 0]);
                let is_due = group.slowness.is_trial_due(group.now);
                if is_due {
                    group.slowness.on_trial(group.now);
                    group.slowness.on_lost_leadership();
                }
                is_due
            };
            (0..seconds).filter(is_tried).collect::<Vec<_>>()
        };
        assert_eq!(trial_seconds(&mut group, 200), [10, 70, 190]);
        group.write(11, [2; 3]);
        assert_eq!(trial_seconds(&mut group, 20), [10]);
    }

    #[test]
    fn a_leader_that_fills_its_link_is_not_remote() {
        let mut group = Group { load_bytes: 8 << 20, ..Group::default() };
        assert_eq!(group.write(30, [2, 200, 150]), [0; 0]);
        assert!(!group.slowness.is_remote(group.now));
    }

    #[test]
    fn short_delays_small_ones_and_those_of_all_voters_make_none_slow() {
        let mut group = Group::default();
        for (seconds, milliseconds) in
            [(9, [2, 200, 2]), (1, [2; 3]), (9, [2, 200, 2]), (30, [1, 40, 1]), (30, [200, 400, 300])]
        {
            assert_eq!(group.write(seconds, milliseconds), [0; 0], "{milliseconds:?}");
        }
    }
}
