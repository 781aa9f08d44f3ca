//! [`Latencies`]: a histogram of request durations; the upper bounds of its classes double.

use std::time::Duration;

/// The upper bound of the first class; no disk over a network is faster.
const FIRST: Duration = Duration::from_micros(64);
/// The number of classes. The last but one ends at 16.8 s, the last one has no bound.
pub const CLASSES: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    counts: [u64; CLASSES],
    sum: Duration,
}

impl Latencies {
    pub fn add(&mut self, took: Duration) {
        let class = Latencies::bounds().position(|bound| bound.is_none_or(|bound| took <= bound));
        self.counts[class.expect("the last class has no bound")] += 1;
        self.sum += took;
    }

    /// Upper bounds of the classes; the last has none.
    pub fn bounds() -> impl Iterator<Item = Option<Duration>> {
        (0..CLASSES as u32).map(|class| (class + 1 < CLASSES as u32).then(|| FIRST * (1 << class)))
    }

    pub fn counts(&self) -> &[u64; CLASSES] {
        &self.counts
    }

    pub fn sum(&self) -> Duration {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_counts_in_one_class() {
        let mut latencies = Latencies::default();
        for micros in [0, 64, 65, 16_777_216, 16_777_217, 1 << 40] {
            latencies.add(Duration::from_micros(micros));
        }
        let counts = latencies.counts();
        assert_eq!((counts[0], counts[1], counts[CLASSES - 2], counts[CLASSES - 1]), (2, 1, 1, 2));
        assert_eq!(Latencies::bounds().nth(CLASSES - 2), Some(Some(Duration::from_micros(16_777_216))));
        assert_eq!(Latencies::bounds().last(), Some(None));
    }
}
