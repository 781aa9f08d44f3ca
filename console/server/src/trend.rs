//! [`Trend`]: when an amount that shrinks will reach zero.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(3600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Trend {
    /// Oldest first, and never empty.
    samples: VecDeque<(Instant, u64)>,
    latest: (Instant, u64),
    /// The largest amount so far.
    pub largest: u64,
}

impl Trend {
    pub fn new(now: Instant, left: u64) -> Trend {
        Trend { samples: [(now, left)].into(), latest: (now, left), largest: left }
    }

    pub fn note(&mut self, now: Instant, left: u64) {
        (self.latest, self.largest) = ((now, left), self.largest.max(left));
        if self.samples.back().is_some_and(|(at, _)| now - *at >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, left));
            self.samples.retain(|(at, _)| now - *at <= WINDOW);
        }
    }

    /// The time that the samples cover.
    pub fn span(&self) -> Duration {
        self.latest.0 - self.samples[0].0
    }

    /// At the mean rate of the last hour. `None`: the amount has not shrunk.
    pub fn time_left(&self) -> Option<Duration> {
        let shrunk = self.samples[0].1.checked_sub(self.latest.1).filter(|shrunk| *shrunk > 0)?;
        Duration::try_from_secs_f64(self.span().as_secs_f64() * self.latest.1 as f64 / shrunk as f64).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_last_hour() {
        let start = Instant::now();
        let mut trend = Trend::new(start, 1000);
        let mut at = |seconds, left| {
            trend.note(start + Duration::from_secs(seconds), left);
            trend.time_left().map(|time| time.as_secs())
        };
        assert_eq!([at(10, 1000), at(20, 1200), at(100, 800)], [None, None, Some(400)]);
        assert_eq!(at(3700, 400), Some(3600), "the first sample is dropped");
    }
}
