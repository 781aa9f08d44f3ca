//! Distinguishes a busy kernel from a broken disk.
//!
//! Some errors mean that the kernel had no memory or request for an operation; they say nothing about the disk. Such an
//! operation was not done, and is retried for a bounded time, so that a permanent failure of the disk is still noticed.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::bugs;

/// Longest time for which an operation is retried. Linux waits as long for one command to a SCSI disk, so users of
/// disks are used to such a delay.
const BUSY_MAX: Duration = Duration::from_secs(30);
/// Pause between two attempts.
pub(crate) const PAUSE: Duration = Duration::from_millis(10);

/// The kind of operation, for log messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Read,
    Write,
    Flush,
}

impl Attempt {
    /// Whether the error is the kernel's, and the operation was not done.
    ///
    /// A flush can also report the failure of an earlier write, and it does so only once. So for a flush only those
    /// errors count that a write never ends with.
    fn was_not_done(self, error: &io::Error) -> bool {
        if bugs::BUSY_KERNEL_FAILS_DISK.is_planted() {
            return false;
        }
        match error.raw_os_error() {
            Some(libc::EAGAIN | libc::EINTR) => true,
            Some(libc::ENOMEM | libc::ENOBUFS | libc::EBUSY) => self != Attempt::Flush,
            _ => false,
        }
    }
}

/// Decides how long one operation is retried.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    /// The time of the first refusal; `None` while there was none.
    since: Option<Instant>,
}

impl Patience {
    /// Whether to retry the operation after [`PAUSE`].
    pub fn should_retry(&mut self, path: &Path, attempt: Attempt, error: &io::Error, now: Instant) -> bool {
        if !attempt.was_not_done(error) {
            return false;
        }
        let device = path.display();
        let Some(since) = self.since else {
            self.since = Some(now);
            tracing::warn!(%device, operation = ?attempt, %error, "disk I/O refused by a busy kernel, retrying");
            return true;
        };
        let should_retry = now.duration_since(since) < BUSY_MAX;
        if !should_retry {
            tracing::error!(%device, operation = ?attempt, %error, "disk I/O failed: kernel busy for {BUSY_MAX:?}");
        }
        should_retry
    }
}

/// Repeats `work` until it succeeds or fails for another reason than a busy kernel.
pub(crate) fn retry_while_busy<T>(
    path: &Path,
    attempt: Attempt,
    mut work: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut patience = Patience::default();
    loop {
        match work() {
            Err(error) if patience.should_retry(path, attempt, &error, Instant::now()) => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: &str = "/dev/disk";

    fn should_retry(patience: &mut Patience, attempt: Attempt, error: i32, now: Instant) -> bool {
        patience.should_retry(Path::new(DISK), attempt, &io::Error::from_raw_os_error(error), now)
    }

    #[test]
    fn a_busy_kernel_is_retried_for_a_bounded_time() {
        let start = Instant::now();
        for attempt in [Attempt::Read, Attempt::Write, Attempt::Flush] {
            for error in [libc::EAGAIN, libc::EINTR] {
                let mut patience = Patience::default();
                assert!(should_retry(&mut patience, attempt, error, start));
                assert!(should_retry(&mut patience, attempt, error, start + BUSY_MAX - PAUSE));
                assert!(!should_retry(&mut patience, attempt, error, start + BUSY_MAX));
            }
        }
    }

    #[test]
    fn an_error_of_the_disk_is_not_retried() {
        let now = Instant::now();
        for attempt in [Attempt::Read, Attempt::Write, Attempt::Flush] {
            for error in [libc::EIO, libc::ENXIO, libc::ENODEV, libc::EROFS] {
                assert!(!should_retry(&mut Patience::default(), attempt, error, now));
            }
        }
        // This may be the failure of a write before the flush, and the next flush would not report it again.
        assert!(!should_retry(&mut Patience::default(), Attempt::Flush, libc::ENOMEM, now));
        assert!(should_retry(&mut Patience::default(), Attempt::Write, libc::ENOMEM, now));
    }

    #[test]
    fn work_is_repeated_until_it_is_done() {
        let mut busy = [libc::EAGAIN, libc::EINTR].into_iter();
        let mut work = || busy.next().map_or(Ok(7), |error| Err(io::Error::from_raw_os_error(error)));
        assert_eq!(retry_while_busy(Path::new(DISK), Attempt::Flush, &mut work).unwrap(), 7);
        let mut tries = 0;
        let broken = retry_while_busy(Path::new(DISK), Attempt::Write, || {
            tries += 1;
            Err::<(), _>(io::Error::from_raw_os_error(libc::EIO))
        });
        assert_eq!((broken.unwrap_err().raw_os_error(), tries), (Some(libc::EIO), 1));
    }
}
