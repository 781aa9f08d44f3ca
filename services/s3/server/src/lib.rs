//! `holdfast serve s3`: one server of the pool of S3 stores.
//!
//! Every server is a gateway of every store, at that store's port. It also holds some of their volumes, and serves the calls
//! that the gateways have for those. So data goes from a gateway to the holder of its volume, and never through the index.

#![forbid(unsafe_code)]

mod admin;
mod call_stream;
mod connection;
mod descriptions;
mod held;
mod holders;
mod holding;
mod index;
mod metrics;
mod parts;
mod peer_service;
mod peers;
mod process;
mod settings;
mod site;
mod spelling;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use holdfast_service_server::{Config, Listeners};
use holdfast_wire_api::channel;

use crate::held::Held;
use crate::process::Process;

/// How long a server that ends goes on with the requests that it has.
const DRAINED_WITHIN: Duration = Duration::from_secs(10);
/// What a gateway may send ahead on a connection.
const WINDOW_BYTES: u32 = 16 << 20;
const FRAME_BYTES: u32 = 256 << 10;

type Server = holdfast_service_server::Server<Held>;
type Route = holdfast_service_server::Route<Held>;

/// Runs until SIGINT or SIGTERM, and hands its volumes over then. `cache_bytes`: for all stores.
///
/// # Errors
/// It cannot start.
pub fn run(config: Config, cache_bytes: u64) -> Result<()> {
    holdfast_service_server::run(config, async |server, listeners| {
        serve(Arc::new(Process::new(server, cache_bytes)), listeners).await
    })
}

async fn serve(process: Arc<Process>, Listeners { api, probes }: Listeners) -> Result<()> {
    let (stop, config) = (holdfast_daemon_process::signals::termination()?, process.server.config.clone());
    let api = tonic::transport::Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .add_service(admin::service(Arc::clone(&process)))
        .add_service(peer_service::service(Arc::clone(&process)))
        .serve_with_incoming(channel::incoming_of_admins_and_servers(api, move || config.tls().ok()));
    let api = tokio::spawn(api);
    if let Some(probes) = probes {
        tokio::spawn(holdfast_wire_api::http::serve(probes, Arc::new(metrics::Probes(Arc::clone(&process)))));
    }
    let of_view = Arc::clone(&process);
    tokio::spawn(Arc::clone(&process.server).follow_view(move |route| Arc::clone(&of_view).serve_volume(route)));
    tokio::select! {
        () = stop => {}
        ended = api => anyhow::bail!("the API of this server has failed: {ended:?}"),
    }
    // The gateways repeat their calls at the successors, and so do the requests that this one still has.
    process.server.begin_to_stop();
    process.server.standby.leave().await;
    let _ = tokio::time::timeout(DRAINED_WITHIN, process.connections.closed()).await;
    Ok(())
}
