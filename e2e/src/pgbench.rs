//! Reads the log of `pgbench --rate --log`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// The longest times of the transactions of a period.
#[derive(Debug, Default)]
pub struct Longest {
    /// From the start of a transaction to its end. This includes every pause of the volume.
    pub running: Duration,
    /// From the time for which it was scheduled. A queue forms whenever the database is slower than pgbench's rate, as it is
    /// while the copy of a replica takes all cores of a small host.
    pub with_queue: Duration,
}

impl Longest {
    /// Each line of pgbench's log has the latency in its third field and the time in the queue in its seventh, in microseconds.
    pub fn of_log(log: &str) -> Result<Longest> {
        ensure!(!log.trim().is_empty(), "pgbench has logged no transaction");
        let mut longest = Longest::default();
        for line in log.lines() {
            let time = |index: usize| {
                let microseconds = line.split(' ').nth(index).and_then(|field| field.parse().ok());
                microseconds.map(Duration::from_micros).with_context(|| format!("pgbench has logged {line:?}"))
            };
            let latency = time(2)?;
            let queued = time(6)?;
            longest.running = longest.running.max(latency.saturating_sub(queued));
            longest.with_queue = longest.with_queue.max(latency);
        }
        Ok(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_time_excludes_the_time_in_the_queue() {
        let log = "0 1 401000 0 1799520455 531 1000\n0 2 1200000 0 1799520456 77 1100000\n0 3 4100 0 1799520457 9 90\n";
        let longest = Longest::of_log(log).unwrap();
        assert_eq!(longest.running, Duration::from_millis(400));
        assert_eq!(longest.with_queue, Duration::from_millis(1200));
    }

    #[test]
    fn a_log_without_times_is_an_error() {
        for log in ["", "0 1 failed 0 1799520455 531 90", "0 1 4100 0 1799520455 531"] {
            assert!(Longest::of_log(log).is_err(), "{log:?}");
        }
    }
}
