//! [`Share`]: a share that this host has mounted. It has a thread of its own, so that it never delays a device.

mod directories;
mod event_loop;
mod journal;
mod notifier;
mod server_link;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use holdfast_attach_control::{ShareSpec, ShareStatus};
use holdfast_attach_peers::IdentityPaths;
use holdfast_attach_share::{Client, Options};
use holdfast_types::id::VolumeId;
use holdfast_wire_share::message::SessionId;
use mio::Waker;
use serde::{Deserialize, Serialize};

use self::event_loop::EventLoop;
use self::journal::Journal;
pub use self::notifier::write_notifications;

pub(crate) struct Share {
    pub spec: ShareSpec,
    /// Duplicates of the FUSE descriptor and of the memory file, for a new keeper.
    descriptors: [OwnedFd; 2],
    shared: Arc<Shared>,
    waker: Waker,
}

/// What all shares of an agent have in common.
#[derive(Clone)]
pub(crate) struct Host {
    pub name: String,
    pub identity: IdentityPaths,
    /// Triggers the agent's event loop.
    pub waker: Arc<Waker>,
}

/// What the keeper has beside the descriptors.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShareNote {
    pub share: ShareSpec,
}

/// Between the agent's event loop and the thread of the share.
struct Shared {
    status: Mutex<ShareStatus>,
    has_to_stop: AtomicBool,
    has_ended: AtomicBool,
}

impl Share {
    /// The memory file of a new mount.
    pub fn create_memory(session: SessionId) -> io::Result<OwnedFd> {
        let records = Client::new(Options::default(), session).take_effects(true).records;
        Journal::create(&records)
    }

    /// Serves a mount from where its memory file says.
    pub fn start(spec: ShareSpec, fuse: OwnedFd, memory: OwnedFd, host: Host) -> io::Result<Share> {
        let descriptors = [fuse.try_clone()?, memory.try_clone()?];
        let (journal, records) = Journal::open(memory)?;
        let cached_for = Duration::from_millis(spec.cache_ms.into());
        let options = Options {
            volume: spec.volume.as_u128(),
            host: host.name,
            epoch: spec.epoch,
            cached_for,
            has_acls: journal.has_acls(),
        };
        let client = Client::restore(options, records, event_loop::since_boot()).map_err(io::Error::other)?;
        let reason = Some("the agent connects to the server".to_owned());
        let status = Mutex::new(ShareStatus { spec: spec.clone(), reason, waiting_calls: 0, unanswered_writes: 0 });
        let shared =
            Arc::new(Shared { status, has_to_stop: AtomicBool::new(false), has_ended: AtomicBool::new(false) });
        let (event_loop, waker) = EventLoop::new(&spec, host.identity, fuse, journal, client)?;
        let (volume, of_thread) = (spec.volume, Arc::clone(&shared));
        std::thread::Builder::new().name("share".into()).spawn(move || {
            match event_loop.run(&of_thread) {
                Ok(()) => tracing::info!(%volume, "the share is unmounted"),
                Err(error) => tracing::error!(%volume, %error, "the mount of a share has failed: mount it again"),
            }
            of_thread.has_ended.store(true, Ordering::Release);
            // If this fails, the next turn of the agent finds the end.
            let _ = host.waker.wake();
        })?;
        Ok(Share { spec, descriptors, shared, waker })
    }

    /// Under which the keeper has the mount. It is not the volume's, of which this host may have a device too.
    pub fn keeper_id(volume: VolumeId) -> VolumeId {
        VolumeId::from_bytes((!volume.as_u128()).to_be_bytes()).unwrap_or(volume)
    }

    pub fn note(spec: &ShareSpec) -> serde_json::Value {
        serde_json::to_value(ShareNote { share: spec.clone() }).expect("the directory came as text")
    }

    pub fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.descriptors[0].as_fd(), self.descriptors[1].as_fd()]
    }

    pub fn status(&self) -> ShareStatus {
        self.shared.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// It was unmounted and its writes are answered, or it was stopped.
    pub fn has_ended(&self) -> bool {
        self.shared.has_ended.load(Ordering::Acquire)
    }

    /// Gives up what is unanswered. Every call on the mount fails from then on.
    pub fn stop(&self) -> io::Result<()> {
        self.shared.has_to_stop.store(true, Ordering::Release);
        self.waker.wake()
    }
}
