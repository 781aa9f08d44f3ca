//! `holdfast serve etcd`: one server of the pool of keyspaces.
//!
//! Every server accepts the clients of every keyspace, at that keyspace's port. It ends TLS and HTTP (`connection`,
//! `http`), and brings each call to the holder (`relay`), over a `link` if that is another server. The holder runs it (`calls`).

#![forbid(unsafe_code)]

mod admin;
mod budget;
mod call;
mod calls;
mod client;
mod client_stream;
mod connection;
mod connections;
mod endpoint;
mod gauge;
mod greeting;
mod holding;
mod http;
mod http2;
mod json;
mod keyspace;
mod last_events;
mod link;
mod listener;
mod messages;
mod metrics;
mod protobuf;
mod relay;
mod reservation;
mod resources;
mod session;
mod settings;
mod subscription;
mod token;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use holdfast_service_server::{Config, Listeners};
use tracing::Instrument as _;

use crate::endpoint::Endpoint;
use crate::keyspace::Keyspace;
pub use crate::resources::MEMORY_BYTES_MIN;
use crate::resources::Resources;

/// How long a server that ends waits for the calls that it serves, and again for those that it passes on.
const DRAINED_WITHIN: Duration = Duration::from_millis(500);
/// How long a new connection waits for a holder. It outlasts every takeover.
const HOLDER_WITHIN: Duration = Duration::from_secs(10);

type Server = holdfast_service_server::Server<Keyspace>;
type Route = holdfast_service_server::Route<Keyspace>;

/// Runs until SIGINT or SIGTERM, and hands its keyspaces over then.
///
/// # Errors
/// It cannot start.
pub fn run(config: Config, memory_bytes: u64) -> Result<()> {
    let resources = Resources::new(memory_bytes as usize);
    holdfast_service_server::run(config, async |server, listeners| serve(server, listeners, resources).await)
}

async fn serve(server: Arc<Server>, Listeners { api, probes }: Listeners, resources: Resources) -> Result<()> {
    let stop = holdfast_daemon_process::signals::termination()?;
    tokio::spawn(admin::serve(Arc::clone(&server), api));
    if let Some(probes) = probes {
        let source = metrics::Probes { server: Arc::clone(&server), memory: resources.memory.clone() };
        tokio::spawn(holdfast_wire_api::http::serve(probes, Arc::new(source)));
    }
    let of_view = Arc::clone(&server);
    tokio::spawn(
        Arc::clone(&server)
            .follow_view(move |route| serve_volume(Arc::clone(&of_view), route, resources.for_keyspace())),
    );
    stop.await;
    join_all(server.begin_to_stop().iter().map(|keyspace| keyspace.drain(DRAINED_WITHIN))).await;
    server.standby.leave().await;
    // Its clients were asked to connect again, and their last calls to other holders end meanwhile.
    tokio::time::sleep(DRAINED_WITHIN).await;
    Ok(())
}

async fn serve_volume(server: Arc<Server>, route: Arc<Route>, resources: Resources) {
    let socket = server.bind(&route).await;
    let endpoint = Arc::new(Endpoint::new(Arc::clone(&server), Arc::clone(&route), resources));
    tokio::spawn(Arc::clone(&endpoint).follow_holder().in_current_span());
    tokio::join!(
        listener::accept(&endpoint, socket),
        server.hold(&route, |attached| holding::hold(attached, &endpoint))
    );
}
