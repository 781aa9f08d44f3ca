//! [`Process`]: what the tasks of this server have in common.

use std::sync::Arc;

use holdfast_service_server::Server;
use holdfast_types::id::VolumeId;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::Service;
use crate::peers::Peers;
use crate::volume::{Stores, Volume};

pub struct Process<S: Service> {
    pub server: Arc<Server<S::Held>>,
    pub service: S,
    pub(crate) peers: Peers,
    /// Each connection of a client has a receiver.
    pub(crate) connections: watch::Sender<()>,
    pub(crate) stores: Mutex<Stores<S>>,
}

impl<S: Service> Process<S> {
    pub fn new(server: Arc<Server<S::Held>>, service: S) -> Arc<Process<S>> {
        Arc::new(Process {
            server,
            service,
            peers: Peers::default(),
            connections: watch::Sender::new(()),
            stores: Mutex::default(),
        })
    }

    /// All of the pool, by their stores and parts.
    pub fn volumes(&self) -> Vec<Arc<Volume<S>>> {
        self.stores.lock().values().flatten().cloned().collect()
    }

    /// By their parts.
    pub fn volumes_of(&self, store: &str) -> Vec<Arc<Volume<S>>> {
        self.stores.lock().get(store).cloned().unwrap_or_default()
    }

    pub fn holds(&self, volume: &Volume<S>) -> bool {
        volume.route.holder().is_some_and(|(holder, _)| holder == self.server.standby.holder())
    }

    /// Whether every server that can take a part over is known to open stores of [`Service::STORE_FORMAT`].
    pub async fn are_all_updated(&self) -> bool {
        // They answer at once for a volume that they do not know.
        let no_volume = VolumeId::from_bytes([u8::MAX; 16]).expect("it is not zero");
        let answers = self.peers.announce(&self.server, no_volume).await;
        answers.iter().all(|answer| answer.as_ref().is_some_and(|answer| answer.store_format >= S::STORE_FORMAT))
    }

    pub(crate) fn first_part(&self, id: VolumeId) -> Option<Arc<Volume<S>>> {
        self.stores.lock().values().flatten().find(|volume| volume.part == 0 && volume.route.id == id).cloned()
    }

    /// Returns when the gateway of the store has read the settings again, or at once if there is none.
    pub(crate) async fn read_settings(&self, first_part: VolumeId) {
        let (sender, receiver) = oneshot::channel();
        if self.first_part(first_part).is_some_and(|volume| volume.readings.send(sender).is_ok()) {
            let _ = receiver.await;
        }
    }
}
