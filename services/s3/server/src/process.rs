//! [`Process`]: what the tasks of this server have in common.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_s3_data::Cache;
use holdfast_s3_gateway::{Gateway, Resources};
use holdfast_types::id::VolumeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};

use crate::peers::Peers;
use crate::{Route, Server};

/// For the blocks of all indexes that the server holds, as far as they have so many.
const INDEX_CACHE_BYTES: u64 = 384 << 20;

pub(crate) struct Process {
    pub server: Arc<Server>,
    pub peers: Peers,
    pub resources: Arc<Resources>,
    pub cache: Option<Arc<Cache>>,
    pub index_cache: holdfast_service_index::Cache,
    /// Each connection of a client has a receiver.
    pub connections: watch::Sender<()>,
    volumes: Mutex<BTreeMap<Part, Volume>>,
}

/// The name of a store, the number of a part, and the volume whose label says so.
pub(crate) type Part = (String, u8, VolumeId);

#[derive(Clone)]
pub(crate) struct Volume {
    pub route: Arc<Route>,
    /// That of the store, if the volume has its index.
    pub gateway: Option<Arc<Gateway>>,
    /// Has that gateway read the settings again. It drops what it gets once it has them.
    pub readings: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl Process {
    pub fn new(server: Arc<Server>, cache_bytes: u64) -> Process {
        let (peers, cache) = (Peers::default(), (cache_bytes > 0).then(|| Arc::new(Cache::new(cache_bytes))));
        Process {
            server,
            peers,
            resources: Arc::default(),
            cache,
            index_cache: holdfast_service_index::Cache::new(INDEX_CACHE_BYTES),
            connections: watch::Sender::new(()),
            volumes: Mutex::default(),
        }
    }

    pub fn volumes(&self) -> MutexGuard<'_, BTreeMap<Part, Volume>> {
        self.volumes.lock()
    }

    /// Returns when the gateway of the store has read the settings again, or at once if there is none.
    pub async fn read_settings(&self, index: VolumeId) {
        let (sender, receiver) = oneshot::channel();
        let readings = self.volumes().values().find(|volume| volume.route.id == index).map(|it| it.readings.clone());
        if readings.is_some_and(|readings| readings.send(sender).is_ok()) {
            let _ = receiver.await;
        }
    }

    /// By their parts.
    pub fn routes_of(&self, store: &str) -> Vec<(u8, Arc<Route>)> {
        let volumes = self.volumes();
        let of_store = volumes
            .iter()
            .skip_while(|((name, ..), _)| name.as_str() < store)
            .take_while(|((name, ..), _)| name == store);
        of_store.map(|((_, part, _), volume)| (*part, Arc::clone(&volume.route))).collect()
    }
}
