//! Starts the tasks of a server, and ends them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use holdfast_service_server::Listeners;
use holdfast_wire_api::{channel, http};
use tonic::service::Routes;

use crate::process::Process;
use crate::{Service, peer_service};

/// How long a server that ends goes on with the requests that it has.
const DRAINED_WITHIN: Duration = Duration::from_secs(10);
/// What a gateway may send ahead on a connection.
const WINDOW_BYTES: u32 = 16 << 20;
const FRAME_BYTES: u32 = 256 << 10;

impl<S: Service> Process<S> {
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
}
