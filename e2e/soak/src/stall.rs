//! [`Stall`]: the verdict on a user that is refused or gets no answer. Pure.

use std::time::{Duration, SystemTime};

/// A user may wait this long while `explain` names no problem: before it names one, and after that one has ended.
pub const UNEXPLAINED_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Stall {
    explained_at: Option<SystemTime>,
    /// The beginning of the last wait that was a fault.
    reported_wait: Option<SystemTime>,
}

impl Stall {
    pub fn on_explained(&mut self, now: SystemTime) {
        self.explained_at = Some(now);
    }

    /// `explain` was asked at `asked_at` and has named nothing, and the user still waits. Returns whether that is a new fault.
    pub fn on_unexplained(&mut self, asked_at: SystemTime, waiting_since: SystemTime) -> bool {
        let unexplained_since = self.explained_at.map_or(waiting_since, |at| at.max(waiting_since));
        asked_at >= unexplained_since + UNEXPLAINED_MAX
            && self.reported_wait.replace(waiting_since) != Some(waiting_since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn each_unexplained_wait_of_thirty_seconds_is_one_fault() {
        let mut stall = Stall::default();
        assert_eq!([29, 30, 35].map(|now| stall.on_unexplained(at(now), at(0))), [false, true, false]);
        assert!(stall.on_unexplained(at(80), at(50)));
    }

    #[test]
    fn a_problem_that_has_ended_explains_no_further_wait() {
        let mut stall = Stall::default();
        stall.on_explained(at(100));
        assert_eq!([129, 130].map(|now| stall.on_unexplained(at(now), at(0))), [false, true]);
        assert_eq!([229, 230].map(|now| stall.on_unexplained(at(now), at(200))), [false, true]);
    }
}
