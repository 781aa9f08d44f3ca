//! Which suites run in the time that is left, and in which order. Pure.

use std::cmp::Reverse;

use super::history::History;
use super::suites::{SUITES, Suite, Work};

/// Creating the cluster of the lanes, loading the images, and installing Holdfast, on two slow cores.
const CLUSTER_START_SECONDS: u64 = 240;
/// Uninstalling Holdfast, and deleting the cluster.
const CLUSTER_END_SECONDS: u64 = 60;
/// A suite that has not run for this many runs is as urgent as one that an earlier change concerns.
const OVERDUE_RUNS: u64 = 6;

/// A suite that has not run yet in this run.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub suite: &'static Suite,
    pub cause: Cause,
    seconds: u64,
}

/// The suites whose files have changed.
#[derive(Default)]
pub struct Changed {
    pub since_last_run: Vec<&'static Suite>,
    /// The others, which got no time when their files changed.
    pub since_last_pass: Vec<&'static Suite>,
}

/// Why a suite is to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Requested,
    FailedBefore,
    Changed,
    ChangedEarlier,
    Overdue,
    Rotation,
}

impl Candidate {
    pub fn requested(suite: &'static Suite) -> Candidate {
        Candidate { suite, cause: Cause::Requested, seconds: suite.seconds }
    }
}

impl Cause {
    pub fn text(self) -> &'static str {
        match self {
            Cause::Requested => "requested",
            Cause::FailedBefore => "failed last time",
            Cause::Changed => "the change concerns it",
            Cause::ChangedEarlier => "an earlier change concerns it",
            Cause::Overdue => "overdue",
            Cause::Rotation => "in rotation",
        }
    }

    /// Whether the suite runs although the time is over: waiting must not turn a failure into a pass.
    fn is_mandatory(self) -> bool {
        matches!(self, Cause::Requested | Cause::FailedBefore)
    }
}

/// All suites, the most urgent first. `offset` shifts the rotation, so that hosts without a history do not all choose
/// the same suites.
pub fn candidates(history: &History, changed: &Changed, offset: usize) -> Vec<Candidate> {
    let mut ranked = Vec::new();
    for (position, suite) in SUITES.iter().enumerate() {
        let last_run = history.last_run(suite.name);
        let runs_waited = history.run - last_run.map_or(0, |last| last.run);
        let cause = if last_run.is_some_and(|last| !last.has_passed) {
            Cause::FailedBefore
        } else if changed.since_last_run.contains(&suite) {
            Cause::Changed
        } else if changed.since_last_pass.contains(&suite) {
            Cause::ChangedEarlier
        } else if runs_waited > OVERDUE_RUNS {
            Cause::Overdue
        } else {
            Cause::Rotation
        };
        let is_in_rotation = cause == Cause::Rotation;
        let position = if is_in_rotation { (position + offset) % SUITES.len() } else { position };
        let seconds = suite.seconds + if last_run.is_none() { suite.setup_seconds } else { 0 };
        let rank = (!cause.is_mandatory(), cause != Cause::Changed, is_in_rotation, Reverse(runs_waited), position);
        ranked.push((rank, Candidate { suite, cause, seconds }));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, candidate)| candidate).collect()
}

/// Those of the candidates that fit, in the order in which they run. Lanes run together, because they share a cluster,
/// and nothing else runs while it exists: it takes processor time, and lanes count the loop devices of the host.
pub fn plan(candidates: &[Candidate], mut seconds_left: u64, has_cluster: bool) -> Vec<Candidate> {
    let mut cluster_seconds = CLUSTER_START_SECONDS + CLUSTER_END_SECONDS;
    if has_cluster {
        seconds_left = seconds_left.saturating_sub(CLUSTER_END_SECONDS);
        cluster_seconds = 0;
    }
    let mut chosen = Vec::new();
    for candidate in candidates {
        let is_lane = candidate.suite.work == Work::Lane;
        let seconds = candidate.seconds + if is_lane { cluster_seconds } else { 0 };
        if seconds <= seconds_left || candidate.cause.is_mandatory() {
            seconds_left = seconds_left.saturating_sub(seconds);
            chosen.push(*candidate);
            if is_lane {
                cluster_seconds = 0;
            }
        }
    }
    chosen.sort_by_key(|candidate| (candidate.suite.work == Work::Lane) != has_cluster);
    chosen
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::selection::suites::named;

    fn names(plan: &[Candidate]) -> Vec<&'static str> {
        plan.iter().map(|candidate| candidate.suite.name).collect()
    }

    #[test]
    fn what_the_change_concerns_gets_the_time_first_and_lanes_share_one_cluster() {
        let changed = ["smoke", "buckets", "browser"].map(|name| named(name).unwrap());
        let seconds: u64 = changed.iter().map(|suite| suite.seconds + suite.setup_seconds).sum();
        let target = tempfile::tempdir().unwrap();
        // All others have waited longer than this one.
        History::open(target.path()).record("buckets", "commit", true).unwrap();
        let changed = Changed { since_last_run: changed.into(), since_last_pass: SUITES.iter().collect() };
        let candidates = candidates(&History::open(target.path()), &changed, 7);
        let with_end = seconds + CLUSTER_END_SECONDS;
        assert_eq!(names(&plan(&candidates, CLUSTER_START_SECONDS + with_end, false)), ["browser", "smoke", "buckets"]);
        assert_eq!(names(&plan(&candidates, with_end, true)), ["smoke", "buckets", "browser"]);
        assert_eq!(names(&plan(&candidates, 0, false)), [""; 0]);
    }

    #[test]
    fn a_suite_that_has_failed_runs_again_without_time_for_it() {
        let target = tempfile::tempdir().unwrap();
        History::open(target.path()).record("faults", "commit", false).unwrap();
        assert_eq!(
            names(&plan(&candidates(&History::open(target.path()), &Changed::default(), 0), 0, false)),
            ["faults"]
        );
    }

    #[test]
    fn every_suite_gets_its_turn_although_earlier_changes_concern_more_than_fits() {
        let target = tempfile::tempdir().unwrap();
        let changed = Changed { since_last_pass: SUITES.iter().take(24).collect(), ..Changed::default() };
        let mut waiting: BTreeSet<&str> = SUITES.iter().map(|suite| suite.name).collect();
        // The others are overdue from the seventh run on, and together they fill seven runs.
        for _ in 0..OVERDUE_RUNS + 7 {
            let mut history = History::open(target.path());
            for name in names(&plan(&candidates(&history, &changed, 0), 45 * 60, false)) {
                history.record(name, "commit", true).unwrap();
                waiting.remove(name);
            }
        }
        assert_eq!(waiting, BTreeSet::new());
    }

    #[test]
    fn hosts_without_a_history_begin_the_rotation_anywhere() {
        let first = |offset| candidates(&History::default(), &Changed::default(), offset)[0].suite.name;
        assert_eq!((0..SUITES.len()).map(first).collect::<BTreeSet<_>>().len(), SUITES.len());
    }
}
