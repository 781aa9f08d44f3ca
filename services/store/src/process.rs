//! [`Process`]: what the tasks of this server have in common, and their start and end.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use holdfast_service_server::{Listeners, Server};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::{channel, http};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tonic::service::Routes;

use crate::parts::{Stores, Volume};
use crate::peer_service;
use crate::peers::Peers;
use crate::service::Service;

/// How long a server that ends goes on with the requests that it has.
const DRAINED_WITHIN: Duration = Duration::from_secs(10);
/// What a gateway may send ahead on a connection.
const WINDOW_BYTES: u32 = 16 << 20;
const FRAME_BYTES: u32 = 256 << 10;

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

    /// Runs until SIGINT or SIGTERM, and hands its volumes over then. `admin`: the API that manages the stores.
    ///
    /// # Errors
    /// The API has failed.
    pub async fn serve(self: Arc<Self>, listeners: Listeners, admin: Routes, probes: impl http::Source) -> Result<()> {
        let stop = holdfast_daemon_process::signals::termination()?;
        let config = self.server.config.clone();
        let api = tonic::transport::Server::builder()
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES)
            .add_routes(admin)
            .add_service(peer_service::service(Arc::clone(&self)))
            .serve_with_incoming(channel::incoming_of_admins_and_servers(listeners.api, move || config.tls().ok()));
        let api = tokio::spawn(api);
        if let Some(listener) = listeners.probes {
            tokio::spawn(http::serve(listener, Arc::new(probes)));
        }
        let of_view = Arc::clone(&self);
        tokio::spawn(Arc::clone(&self.server).follow_view(move |route| Arc::clone(&of_view).serve_volume(route)));
        tokio::select! {
            () = stop => {}
            ended = api => anyhow::bail!("the API of this server has failed: {ended:?}"),
        }
        // The gateways repeat their calls at the successors, and so do the requests that this one still has.
        self.server.begin_to_stop();
        self.server.standby.leave().await;
        let _ = tokio::time::timeout(DRAINED_WITHIN, self.connections.closed()).await;
        Ok(())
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
