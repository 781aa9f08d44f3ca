//! [`Lease`]: keeps a server that was replaced from answering out of the page cache.
//!
//! A direct read of the device succeeds only in the present epoch of the volume. So if one that began at a time `t` succeeds,
//! a successor starts after `t`, and it answers nothing before `t` plus the lease. Until then no file can have changed
//! elsewhere.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::time::{ClockId, clock_gettime};

/// About the time that a successor needs to mount the file system anyway.
const LEASE: Duration = Duration::from_millis(250);

/// For clocks that run at different rates.
const MARGIN: Duration = Duration::from_millis(10);

#[repr(align(4096))]
struct Block([u8; 4096]);

pub struct Lease {
    device: File,
    /// When the lease of every predecessor has ended.
    begins_at: Duration,
    ends_at: Duration,
}

impl Lease {
    /// The device is served in the present epoch already.
    ///
    /// # Errors
    /// It cannot be opened.
    pub fn open(device: &Path) -> io::Result<Lease> {
        let device = rustix::fs::open(device, OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty())?.into();
        Ok(Lease { device, begins_at: now() + LEASE + MARGIN, ends_at: Duration::ZERO })
    }

    /// The time since the lease of every predecessor has ended.
    pub(crate) fn elapsed(&self) -> Duration {
        now().saturating_sub(self.begins_at)
    }

    /// Returns once this server was the only one at some moment since the call. It waits as long as the device does.
    pub(crate) fn confirm(&mut self) -> io::Result<()> {
        if now() >= self.ends_at {
            std::thread::sleep(self.begins_at.saturating_sub(now()));
            let began_at = now();
            self.device.read_exact_at(&mut Block([0; 4096]).0, 0)?;
            self.ends_at = began_at + LEASE;
        }
        Ok(())
    }
}

/// This clock also counts while the host is suspended.
fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}
