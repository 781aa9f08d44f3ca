//! [`Burst`]: how many bytes a TCP connection puts into their final order at a time.
//!
//! Nothing overtakes a piece that has begun, bytes that are encrypted, or bytes that the kernel has. Each of the three is
//! limited to one burst. A fixed length would either delay heartbeats on a slow link, or let a fast link run empty between
//! two turns of the event loop. So a burst is what the socket has lately taken in 8 to 16 ms.

use std::time::Duration;

/// Two TLS records, which take 26 ms at 10 Mbit/s.
pub(crate) const BURST_BYTES_MIN: usize = 32 << 10;
/// More than the longest frame, and than the usual limit of a socket's buffer.
const BURST_BYTES_MAX: usize = 8 << 20;
/// The time over which bytes are counted: several turns of a busy event loop, and less than the interval of heartbeats.
const PERIOD: Duration = Duration::from_millis(64);
/// More than the bursts that can wait, so that filling the buffers does not pass for a fast link.
const BURSTS_PER_PERIOD: usize = 4;

#[derive(Default)]
pub(crate) struct Burst {
    period_began: Duration,
    period_bytes: usize,
    /// The bytes of the former period, reduced in proportion if it lasted longer than [`PERIOD`].
    former_bytes: usize,
}

impl Burst {
    /// A power of two, so that it seldom changes.
    pub fn bytes(&self) -> usize {
        let bytes = self.period_bytes.max(self.former_bytes) / BURSTS_PER_PERIOD;
        1 << bytes.clamp(BURST_BYTES_MIN, BURST_BYTES_MAX).ilog2()
    }

    pub fn on_time(&mut self, now: Duration) {
        let lasted = now.saturating_sub(self.period_began);
        if lasted >= PERIOD {
            self.former_bytes = (self.period_bytes as u128 * PERIOD.as_nanos() / lasted.as_nanos()) as usize;
            self.period_bytes = 0;
            self.period_began = now;
        }
    }

    /// The socket has taken so many bytes.
    pub fn on_written(&mut self, count: usize) {
        self.period_bytes = self.period_bytes.saturating_add(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_follows_the_rate_within_two_periods() {
        let mut burst = Burst::default();
        let mut now = Duration::ZERO;
        for (megabits, kibibytes) in [(100, 128), (10_000, 8192), (10, 32), (1000, 1024)] {
            for _ in 0..2 * PERIOD.as_millis() {
                now += Duration::from_millis(1);
                burst.on_time(now);
                burst.on_written(megabits * 125);
            }
            assert_eq!(burst.bytes() >> 10, kibibytes, "{megabits} Mbit/s");
        }
        burst.on_time(now + Duration::from_secs(10));
        assert_eq!(burst.bytes(), BURST_BYTES_MIN, "the link may have become slow during a pause");
        burst.on_written(4 << 20);
        assert_eq!(burst.bytes(), 1 << 20, "a fast link does not wait for the end of the period");
    }
}
