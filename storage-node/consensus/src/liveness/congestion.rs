//! [`Congestion`]: whether heartbeats wait behind data on their way to a node or back.
//!
//! Such a node seems to fail again and again. Each election would make clients and leaders send their writes once more, over
//! the link that is full already, so that a large write might never end. No promise and no lease depends on this module.

use std::time::Duration;

use holdfast_types::time::Timestamp;

/// A congested node is suspected after this silence, and congestion ends after so long without a late answer. At 1 Mbit/s, a
/// heartbeat waits about a third of it.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
/// Late answers within this time count once: after a pause, a process answers many heartbeats together.
const SAME_DELAY: Duration = Duration::from_millis(500);
/// So many delays in a row are congestion.
const DELAYS_MIN: u32 = 5;
/// So many answers in time end it.
const PROMPT_ANSWERS: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Congestion {
    delays: u32,
    last_delay_at: Timestamp,
    /// Since the last late one.
    prompt_answers: u32,
}

impl Congestion {
    pub fn lasts(&self, now: Timestamp) -> bool {
        self.delays >= DELAYS_MIN && now.since(self.last_delay_at) < PATIENCE
    }

    pub fn on_prompt_answer(&mut self) {
        self.prompt_answers += 1;
        if self.prompt_answers == PROMPT_ANSWERS {
            *self = Congestion::default();
        }
    }

    /// The answer to a heartbeat has come too late to renew a lease without a gap.
    pub fn on_late_answer(&mut self, now: Timestamp) {
        self.prompt_answers = 0;
        let since_last = now.since(self.last_delay_at);
        if since_last >= SAME_DELAY {
            self.delays = if since_last < PATIENCE { self.delays.saturating_add(1) } else { 1 };
            self.last_delay_at = now;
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
            assert_eq!(congestion.lasts(now), expected, "{interval_ms} ms");
            assert!(!congestion.lasts(now + PATIENCE));
            (0..PROMPT_ANSWERS).for_each(|_| congestion.on_prompt_answer());
            assert!(!congestion.lasts(now));
        }
    }
}
