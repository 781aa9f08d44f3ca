//! [`Trimmer`]: gives the free space of a share back to the storage nodes, soon after deletions and on a schedule.
//!
//! The interval is an extended attribute of one of the server's own directories, so it moves with the share.

use std::os::fd::OwnedFd;
use std::thread;
use std::time::{Duration, Instant};

use holdfast_host::trim::TrimEvery;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{self, XattrFlags};

use crate::sys;

const ATTRIBUTE: &str = "trusted.holdfast-trim";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Less is left to the schedule: a trim discards all free extents of each group in which a block was freed.
const FREED_BYTES_MIN: u64 = 8 << 20;
/// Writes wait during a discard. With this pause for each unit of time that a trim took, trims get a twentieth of the time.
const PAUSE_FACTOR: u32 = 19;
/// A trim may have taken long only because it has waited for the volume.
const PAUSE_MAX: Duration = Duration::from_secs(600);

pub(crate) struct Trimmer {
    directory: OwnedFd,
    schedule: Mutex<Schedule>,
}

/// Decides when to trim. Pure.
#[derive(Default)]
struct Schedule {
    every: TrimEvery,
    has_trimmed: bool,
    are_disks_full: bool,
    /// At the last sample.
    free_bytes: Option<u64>,
    /// The sum of its rises since the last trim.
    freed_bytes: u64,
}

impl Trimmer {
    pub fn new(directory: OwnedFd) -> Trimmer {
        let mut text = [0; 16];
        let length = fs::fgetxattr(&directory, ATTRIBUTE, &mut text[..]).unwrap_or(0);
        let every = String::from_utf8_lossy(&text[..length]).parse().unwrap_or_default();
        Trimmer { directory, schedule: Mutex::new(Schedule { every, ..Schedule::default() }) }
    }

    /// Call this before anything that may free blocks, so that a file counts however briefly it has existed.
    pub fn sample(&self) {
        let mut schedule = self.schedule();
        if let Ok(usage) = fs::fstatvfs(&self.directory) {
            schedule.on_sample(usage.f_bfree * usage.f_frsize);
        }
    }

    /// Returns once the interval is durable.
    pub fn set(&self, every: TrimEvery) -> rustix::io::Result<()> {
        fs::fsetxattr(&self.directory, ATTRIBUTE, every.to_string().as_bytes(), XattrFlags::empty())?;
        fs::fsync(&self.directory)?;
        self.schedule().every = every;
        Ok(())
    }

    /// On full disks, every deletion is followed by a trim.
    pub fn set_disks_full(&self, are_full: bool) {
        self.schedule().are_disks_full = are_full;
    }

    pub fn run(&self) -> ! {
        let mut began_at = Instant::now();
        let mut paused_until = began_at;
        loop {
            thread::sleep(POLL_INTERVAL);
            self.sample();
            let is_paused = Instant::now() < paused_until && !self.schedule().are_disks_full;
            if is_paused || !self.schedule().take_due(began_at.elapsed()) {
                continue;
            }
            // ext4 trims a block only after the commit that frees it.
            let committed = fs::syncfs(&self.directory);
            began_at = Instant::now();
            if let Err(error) = committed.and_then(|()| sys::trim(&self.directory)) {
                tracing::warn!(%error, "failed to trim a share");
            }
            paused_until = Instant::now() + (began_at.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);
        }
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock()
    }
}

impl Schedule {
    fn on_sample(&mut self, free_bytes: u64) {
        if let Some(before) = self.free_bytes.replace(free_bytes) {
            self.freed_bytes += free_bytes.saturating_sub(before);
        }
    }

    /// `elapsed`: since the last trim, or else since the mount.
    fn take_due(&mut self, elapsed: Duration) -> bool {
        let delay = if self.has_trimmed { self.every.interval() } else { self.every.first_delay() };
        let freed_bytes_min = if self.are_disks_full { 1 } else { FREED_BYTES_MIN };
        let is_due = delay.is_some_and(|delay| elapsed >= delay || self.freed_bytes >= freed_bytes_min);
        if is_due {
            self.has_trimmed = true;
            self.freed_bytes = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trim_is_due_after_its_interval_or_enough_deletions_unless_it_is_turned_off() {
        let hours = |count: u64| Duration::from_secs(count * 3600);
        let write_and_delete = |schedule: &mut Schedule| {
            schedule.on_sample(0);
            schedule.on_sample(FREED_BYTES_MIN / 2);
            schedule.take_due(Duration::ZERO)
        };
        let mut schedule = Schedule::default();
        assert_eq!([0, 1, 23, 24].map(|count| schedule.take_due(hours(count))), [false, true, false, true]);
        assert_eq!([(); 3].map(|()| write_and_delete(&mut schedule)), [false, true, false]);
        schedule.are_disks_full = true;
        assert_eq!([(); 2].map(|()| schedule.take_due(Duration::ZERO)), [true, false]);
        schedule.every = TrimEvery { seconds: 0 };
        assert!(!write_and_delete(&mut schedule) && !schedule.take_due(hours(1000)));
    }
}
