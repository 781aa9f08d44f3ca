//! [`Shared`]: what the main thread and all workers use. No request of a volume takes one of its locks.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard};

use holdfast_attach_control::Failure;
use holdfast_attach_peers::{NodeAddress, PeersConfig};
use holdfast_types::id::{NodeId, VolumeId};
use mio::Waker;
use serde_json::Value;

use crate::control::Caller;
use crate::device::host::DeviceHost;
use crate::placement::Placement;
use crate::record::{Record, RecordDirectory};
use crate::tokens::wake;

pub(crate) struct Shared {
    pub peers: PeersConfig,
    /// `None` if the agent runs without a keeper and so serves no devices.
    pub device_host: Option<Arc<DeviceHost>>,
    /// A volume is added only while the main thread waits for that, so two workers never get the same one.
    pub placement: Mutex<Placement>,
    /// Recorded attachments of volumes that no worker has. Read at the start, and removed when the volume is attached.
    pub records: Mutex<BTreeMap<VolumeId, Record>>,
    /// Where any worker has last reached each storage node, for later volumes and for workers that start later.
    pub reached_addresses: Mutex<BTreeMap<NodeId, NodeAddress>>,
    pub notices: Sender<Notice>,
    /// That of the main thread.
    pub waker: Arc<Waker>,
    /// Dropped last: the next agent starts when this one releases the lock.
    pub record_directory: RecordDirectory,
}

/// What a worker reports to the main thread.
pub(crate) enum Notice {
    Answer(Caller, Result<Value, Failure>),
    /// The worker has connected to a storage node at this address.
    Reached(NodeAddress),
    /// The worker was asked to shut down, has answered every request, and has written every record. Sent once.
    Drained,
    /// The thread of the worker has ended.
    Ended,
}

impl Shared {
    pub fn placement(&self) -> MutexGuard<'_, Placement> {
        self.placement.lock().expect("no holder panics")
    }

    pub fn records(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Record>> {
        self.records.lock().expect("no holder panics")
    }

    pub fn reached_address(&self, node: NodeId) -> Option<NodeAddress> {
        self.reached_addresses.lock().expect("no holder panics").get(&node).cloned()
    }

    /// Stores the address before the notice: a volume that is added meanwhile gets it in one of the two ways.
    pub fn on_reached(&self, entry: NodeAddress) {
        self.reached_addresses.lock().expect("no holder panics").insert(entry.node, entry.clone());
        self.notify(Notice::Reached(entry));
    }

    pub fn notify(&self, notice: Notice) {
        if self.notices.send(notice).is_ok() {
            wake(&self.waker);
        }
    }
}
