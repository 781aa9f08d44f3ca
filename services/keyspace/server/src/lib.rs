//! `holdfast serve etcd`: one server of the pool of keyspaces.
//!
//! Every server accepts the clients of every keyspace, at that keyspace's port. The holder serves them. The others pass the
//! bytes of a connection on to it, and close that connection when the holder changes. So only the holder needs the keys of a
//! keyspace, which are in its volume.

#![forbid(unsafe_code)]

mod admin;
mod budget;
mod calls;
mod client;
mod client_stream;
mod connection;
mod holding;
mod http;
mod http2;
mod json;
mod keyspace;
mod listener;
mod messages;
mod metrics;
mod resources;
mod settings;
mod subscription;
mod token;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use holdfast_service_server::{Config, Listeners};

use crate::keyspace::Keyspace;
use crate::resources::Resources;

/// How long a server that ends waits for the calls that it serves, and again for those that it passes on.
const DRAINED_WITHIN: Duration = Duration::from_millis(500);

type Server = holdfast_service_server::Server<Keyspace>;
type Route = holdfast_service_server::Route<Keyspace>;

/// Runs until SIGINT or SIGTERM, and hands its keyspaces over then.
///
/// # Errors
/// It cannot start.
pub fn run(config: Config) -> Result<()> {
    holdfast_service_server::run(config, serve)
}

async fn serve(server: Arc<Server>, Listeners { api, probes }: Listeners) -> Result<()> {
    let stop = holdfast_daemon_process::signals::termination()?;
    tokio::spawn(admin::serve(Arc::clone(&server), api));
    if let Some(probes) = probes {
        tokio::spawn(holdfast_wire_api::http::serve(probes, Arc::new(metrics::Probes(Arc::clone(&server)))));
    }
    let resources = Resources::new();
    let of_view = Arc::clone(&server);
    tokio::spawn(
        Arc::clone(&server).follow_view(move |route| serve_volume(Arc::clone(&of_view), route, resources.clone())),
    );
    stop.await;
    join_all(server.begin_to_stop().iter().map(|keyspace| keyspace.drain(DRAINED_WITHIN))).await;
    server.standby.leave().await;
    // The holders have seen this server leave, and ask the clients that come through it to connect again.
    tokio::time::sleep(DRAINED_WITHIN).await;
    Ok(())
}

async fn serve_volume(server: Arc<Server>, route: Arc<Route>, resources: Resources) {
    let socket = server.bind(&route).await;
    tokio::join!(
        listener::accept(&server, &route, socket),
        server.hold(&route, |attached| holding::hold(attached, &resources))
    );
}
