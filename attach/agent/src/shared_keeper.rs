//! [`SharedKeeper`]: the connection to the keeper, for all threads of the agent. The main thread watches it.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::{Arc, Mutex, MutexGuard};

use holdfast_types::id::VolumeId;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Waker};
use serde_json::Value;

use crate::keeper_link::{KeeperLink, KeeperLinkError, LeftDevice};
use crate::tokens::{KEEPER, wake};

type Outcome<T = ()> = Result<T, KeeperLinkError>;

pub(crate) struct SharedKeeper {
    link: Mutex<KeeperLink>,
    /// These two belong to the event loop of the main thread.
    registry: Registry,
    waker: Arc<Waker>,
}

impl SharedKeeper {
    pub fn new(link: KeeperLink, registry: Registry, waker: Arc<Waker>) -> SharedKeeper {
        SharedKeeper { link: Mutex::new(link), registry, waker }
    }

    /// The holder of this lock must not wait for a worker, which may be waiting for the lock.
    pub fn link(&self) -> MutexGuard<'_, KeeperLink> {
        self.link.lock().expect("no holder panics")
    }

    /// See [`KeeperLink::take_left`].
    pub fn take_left(&self, expects_any: bool) -> Outcome<Vec<LeftDevice>> {
        self.request(|link| {
            let left_devices = link.take_left(expects_any)?;
            self.watch(link)?;
            Ok(left_devices)
        })
    }

    /// Starts a keeper if none runs.
    pub fn ensure(&self) -> Outcome {
        self.request(|link| link.ensure().and_then(|_| self.watch(link)))
    }

    /// See [`KeeperLink::put`].
    pub fn put(&self, volume: VolumeId, note: Value, descriptors: &[BorrowedFd<'_>]) -> Outcome {
        self.request(|link| link.put(volume, note, descriptors))
    }

    /// See [`KeeperLink::drop_entry`].
    pub fn drop_entry(&self, volume: VolumeId) -> Outcome {
        self.request(|link| link.drop_entry(volume))
    }

    /// A request that fails may have closed the connection, of which the main thread gets no event.
    fn request<T>(&self, send: impl FnOnce(&mut KeeperLink) -> Outcome<T>) -> Outcome<T> {
        send(&mut self.link()).inspect_err(|_| wake(&self.waker))
    }

    /// Watches the connection, if there is one. Idempotent.
    fn watch(&self, link: &KeeperLink) -> Outcome {
        let Some(socket) = link.socket() else { return Ok(()) };
        match self.registry.register(&mut SourceFd(&socket.as_raw_fd()), KEEPER, Interest::READABLE) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(KeeperLinkError::Watch(error)),
            _ => Ok(()),
        }
    }
}
