//! `holdfast mover`: copies backups to one store and back, for the operator.
//!
//! It has the key and the credentials of the store, and no access to Kubernetes or to the catalogue. The operator takes
//! snapshots, attaches volumes, and says where their replicas are.
//!
//! Invariants:
//! 1. It keeps nothing that must survive: the store says what is complete, and the operator asks again.
//! 2. It writes only to the store whose identifier the operator names.
//! 3. A failing job is repeated after growing pauses, and only while the operator asks for it.

mod check;
mod config;
mod convert;
mod jobs;
mod metrics;
pub mod mirrors;
mod service;
mod transfer;
mod work;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_daemon_process::{probes, signals};
use holdfast_wire_api::channel;
use holdfast_wire_api::v1::mover_server::MoverServer;

pub use self::config::Config;
pub use self::convert::Failure;
use self::service::Service;
pub use self::transfer::Transfer;
use self::work::Worker;
use crate::process::yield_to_volumes;

/// They move bytes between sockets. Hashing, compression and sealing have threads of their own.
const THREADS: usize = 2;

/// Runs until SIGTERM or SIGINT.
pub fn run(config: Config) -> Result<()> {
    yield_to_volumes();
    let Config { listen, http, .. } = config;
    let worker = Arc::new(Worker::new(config));
    if let Some(address) = http {
        probes::serve(address, Arc::clone(&worker.metrics))?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build();
    let runtime = runtime.context("start the runtime")?;
    let served = runtime.block_on(serve(listen, worker));
    // A thread may still wait for a file system that hangs.
    runtime.shutdown_background();
    served
}

async fn serve(address: SocketAddr, worker: Arc<Worker>) -> Result<()> {
    let listener = holdfast_wire_api::http::listen(address).with_context(|| format!("listen on {address}"))?;
    let terminated = signals::termination().context("wait for SIGTERM")?;
    worker.tls()?;
    tracing::info!(address = %listener.local_addr()?, "the mover listens");
    let service = Arc::new(Service::new(Arc::clone(&worker)));
    let tls = move || worker.tls().inspect_err(|error| tracing::error!(%error, "cannot use the certificates")).ok();
    let server = tonic::transport::Server::builder().add_service(MoverServer::from_arc(Arc::clone(&service)));
    tokio::select! {
        served = server.serve_with_incoming(channel::incoming_of_admins(listener, tls)) => served.context("serve"),
        never = service.stop_forgotten_jobs() => never,
        () = terminated => Ok(()),
    }
}
