//! [`Congestion`]: whether heartbeats wait behind data on their way to a node or back.
//!
//! Such a node seems to fail again and again. Each election would make clients and leaders send their writes once more, over
//! the link that is full already, so that a large write might never end. No promise and no lease depends on this module.
//!
//! A full link is not late all the time: TCP slows down after each loss, and for some seconds the answers are prompt. So prompt
//! answers end nothing. One late answer keeps a leader in office, which delays no failover. Only several postpone a suspicion.

use std::time::Duration;

use holdfast_types::time::Timestamp;

/// A congested node is suspected after this silence. At 1 Mbit/s, a heartbeat waits about a third of it.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
/// Late answers within this time count once: after a pause, a process answers many heartbeats together.
const SAME_DELAY: Duration = Duration::from_millis(500);
/// So many delays, each within [`PATIENCE`] of the former, are congestion.
const DELAYS_MIN: u32 = 3;
/// Congestion ends so long after the last such series. Single delays do not prolong it.
const ENDS_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Congestion {
    delays: u32,
    last_delay_at: Timestamp,
    lasts_until: Timestamp,
}

impl Congestion {
    pub fn lasts(&self, now: Timestamp) -> bool {
        now < self.lasts_until
    }

    /// Whether congestion lasts, or may have begun.
    pub fn has_recent_delay(&self, now: Timestamp) -> bool {
        self.lasts(now) || (self.delays > 0 && now.since(self.last_delay_at) < PATIENCE)
    }

    /// The answer to a heartbeat has come too late to renew a lease without a gap.
    pub fn on_late_answer(&mut self, now: Timestamp) {
        let since_last = now.since(self.last_delay_at);
        if since_last < SAME_DELAY {
            return;
        }
        self.delays = if since_last < PATIENCE { self.delays.saturating_add(1) } else { 1 };
        self.last_delay_at = now;
        if self.delays >= DELAYS_MIN {
            self.lasts_until = now + ENDS_AFTER;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_delays_that_go_on_are_congestion() {
        for (interval_ms, expected) in [(10, false), (700, true), (4000, false)] {
            let mut congestion = Congestion::default();
            let mut now = Timestamp::ZERO + PATIENCE;
            for _ in 0..50 {
                now = now + Duration::from_millis(interval_ms);
                congestion.on_late_answer(now);
            }
            assert!(congestion.has_recent_delay(now));
            assert_eq!(congestion.lasts(now), expected, "{interval_ms} ms");
            assert_eq!(congestion.has_recent_delay(now + PATIENCE), expected, "{interval_ms} ms");
            assert!(!congestion.has_recent_delay(now + ENDS_AFTER));
        }
    }

    #[test]
    fn single_delays_do_not_prolong_congestion() {
        let at = |seconds| Timestamp::ZERO + Duration::from_secs(seconds);
        let mut congestion = Congestion::default();
        [10, 11, 12, 16, 20].into_iter().for_each(|seconds| congestion.on_late_answer(at(seconds)));
        assert!(congestion.lasts(at(21)));
        assert!(!congestion.lasts(at(22)));
    }
}
