//! Limits the average rate of transfers.

use std::num::NonZeroU64;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) struct Pace {
    bytes_per_second: Option<NonZeroU64>,
    /// When the transfers so far would have ended at that rate.
    free_at: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: Option<NonZeroU64>) -> Pace {
        Pace { bytes_per_second, free_at: Mutex::new(Instant::now()) }
    }

    /// Waits until a transfer of this size may begin.
    pub(crate) async fn wait(&self, bytes: u64) {
        if let Some(begin) = self.reserve(Instant::now(), bytes) {
            tokio::time::sleep_until(begin).await;
        }
    }

    /// Makes later transfers wait for one that does not wait itself.
    pub(crate) fn count(&self, bytes: u64) {
        self.reserve(Instant::now(), bytes);
    }

    /// Returns when the transfer may begin, if there is a limit.
    fn reserve(&self, now: Instant, bytes: u64) -> Option<Instant> {
        let duration = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second?.get() as f64);
        let mut free_at = self.free_at.lock();
        let begin = now.max(*free_at);
        *free_at = begin + duration;
        Some(begin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_keep_to_the_rate_and_idle_time_is_not_saved_up() {
        let pace = Pace::new(NonZeroU64::new(1000));
        let now = Instant::now() + Duration::from_secs(60);
        assert_eq!([3000, 2000, 1].map(|bytes| (pace.reserve(now, bytes).unwrap() - now).as_secs()), [0, 3, 5]);
    }
}
