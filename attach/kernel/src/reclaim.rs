//! Protection of a process that serves devices against memory reclaim.
//!
//! A process that needs memory may be made to wait until dirty pages are written. If those pages are on a device that
//! it serves itself, it waits for ever and cannot be killed. A thread with `PR_SET_IO_FLUSHER` (Linux 5.6) reclaims only
//! memory that needs no I/O.

use std::io;

use rustix::io::Errno;
use rustix::process::{configure_io_flusher_behavior, is_io_flusher};

/// The kernel does not protect this process. The text names the cause, the danger and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the agent has no protection against memory reclaim ({}): if it shares a memory limit with a process that writes to \
     its devices, both can hang and cannot be killed; {}, or run the agent and the storage nodes outside of the \
     writers' memory cgroup",
    self.cause(),
    self.remedy()
)]
pub struct Unprotected(Errno);

impl Unprotected {
    fn cause(self) -> String {
        format!("PR_SET_IO_FLUSHER: {}", io::Error::from(self.0))
    }

    fn remedy(self) -> &'static str {
        if self.0 == Errno::INVAL { "use Linux 5.6 or later" } else { "give the agent the capability CAP_SYS_RESOURCE" }
    }
}

/// Protects the calling thread, and those that it starts afterwards.
pub fn protect() -> Result<(), Unprotected> {
    configure_io_flusher_behavior(true).map_err(Unprotected)
}

/// Whether [`protect`] would succeed: reading the flag needs the same kernel and capability as setting it.
pub fn check() -> Result<(), Unprotected> {
    is_io_flusher().map(drop).map_err(Unprotected)
}
