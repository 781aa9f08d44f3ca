//! [`DeviceHost`]: what the devices of all workers share.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use holdfast_attach_kernel::loop_device::DeviceError;
use holdfast_attach_kernel::reclaim::{self, Unprotected};
use holdfast_attach_kernel::{Recovery, check_host};
use mio::{Registry, Waker};

use super::notes::Notes;
use super::when_full_notes::WhenFullNotes;
use crate::config::KeeperConfig;
use crate::keeper_link::KeeperLink;
use crate::shared_keeper::SharedKeeper;

pub(crate) struct DeviceHost {
    pub keeper: SharedKeeper,
    /// Keep the unanswered requests of new devices in memory, whatever the kernel offers.
    keeps_requests: bool,
    prefers_nbd: bool,
    pub notes: Notes,
    pub when_full_notes: WhenFullNotes,
    /// The answer of [`check_host`] once it was favourable; it holds as long as the kernel runs.
    recovery: OnceLock<Recovery>,
    /// Set if the threads that serve the devices may wait for them when memory is short.
    pub unprotected: Option<Unprotected>,
}

impl DeviceHost {
    /// To be called by the main thread, with its registry and waker, before it starts the workers: they inherit its
    /// protection against memory reclaim.
    pub fn new(config: KeeperConfig, state_directory: PathBuf, registry: Registry, waker: Arc<Waker>) -> DeviceHost {
        DeviceHost {
            keeps_requests: config.keeps_requests,
            prefers_nbd: config.prefers_nbd,
            keeper: SharedKeeper::new(KeeperLink::new(config), registry, waker),
            notes: Notes::of_nbd(state_directory.clone()),
            when_full_notes: WhenFullNotes::new(state_directory),
            recovery: OnceLock::new(),
            unprotected: reclaim::protect().err(),
        }
    }

    /// How the unanswered requests of a new device reach the next agent. Checks the host first, until it is suitable.
    ///
    /// An encrypted volume needs FUSE: the nbd driver has no keeper, and the key would have to be in a file.
    pub fn recovery(&self, is_encrypted: bool) -> Result<Recovery, DeviceError> {
        let mut offered = match self.recovery.get() {
            Some(recovery) => *recovery,
            None => {
                let recovery = check_host(self.prefers_nbd).map_err(DeviceError::Unsupported)?;
                // With the first device: an agent that serves only sockets is not in danger.
                self.unprotected.iter().for_each(|unprotected| tracing::warn!("{unprotected}"));
                *self.recovery.get_or_init(|| recovery)
            }
        };
        if is_encrypted && offered == Recovery::Nbd {
            let needs_fuse = || DeviceError::Unsupported("encrypted volumes need /dev/fuse and loop devices".into());
            offered = check_host(false).ok().filter(|way| *way != Recovery::Nbd).ok_or_else(needs_fuse)?;
        }
        Ok(if self.keeps_requests && offered == Recovery::Kernel { Recovery::Memory } else { offered })
    }
}
