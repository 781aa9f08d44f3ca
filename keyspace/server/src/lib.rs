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
mod connection;
mod holding;
mod http;
mod json;
mod keyspace;
mod listener;
mod messages;
mod metrics;
mod server;
mod settings;
mod subscription;
mod token;
mod upkeep;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_attach_handle::Volumes;
use holdfast_attach_peers::PeersConfig;
use holdfast_daemon_standby::{Assignment, Standby, Tasks};
use holdfast_types::id::VolumeId;
use holdfast_types::service::KEYSPACE_POOL;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;

pub use crate::server::Config;
use crate::server::{Route, Server};

/// 0.4 s of silence. A take-over by mistake makes the clients connect again.
const PATIENCE: u32 = 4;
/// Each keyspace can block about a dozen while it waits for its volume.
const BLOCKING_THREADS_MAX: usize = 8192;
/// How long a server that ends waits for the calls that it serves, and again for those that it passes on.
const DRAINED_WITHIN: Duration = Duration::from_millis(500);

/// Runs until SIGINT or SIGTERM, and hands its keyspaces over then.
///
/// # Errors
/// It cannot start.
pub fn run(config: Config) -> Result<()> {
    ensure!(!config.listen.ip().is_unspecified(), "--address: give the address at which other hosts reach this one");
    config.tls().map_err(anyhow::Error::msg).context("use the certificate of the pool")?;
    holdfast_encryption_cipher::forbid_core_files();
    let descriptors = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: descriptors.maximum, ..descriptors })
        .context("raise the limit of open files")?;
    // A runtime of their own, so that busy clients do not make the server seem dead.
    let heartbeats = Builder::new_multi_thread().worker_threads(1).thread_name("heartbeats").enable_all().build();
    let heartbeats = heartbeats.context("start the runtime")?;
    let runtime = Builder::new_multi_thread().max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build();
    let runtime = runtime.context("start the runtime")?;
    let result = runtime.block_on(serve(config, heartbeats.handle()));
    runtime.shutdown_background();
    result
}

async fn serve(config: Config, heartbeats: &tokio::runtime::Handle) -> Result<()> {
    let stop = holdfast_daemon_process::signals::termination()?;
    let listen =
        |address: SocketAddr| holdfast_wire_api::http::listen(address).with_context(|| format!("listen on {address}"));
    let (api, probes) = (listen(config.listen)?, config.http.map(listen).transpose()?);
    let volumes = Volumes::start(holdfast_attach_handle::Config {
        peers: PeersConfig { holder: KEYSPACE_POOL.into(), identity: config.identity(), cluster: None, sockets: None },
        attach_timeout: Duration::from_secs(3),
        close_timeout: Duration::from_millis(200),
        request_timeout: Some(Duration::from_secs(15)),
    })?;
    let of_heartbeats = config.clone();
    let standby = holdfast_daemon_standby::Config {
        pool: KEYSPACE_POOL,
        address: config.listen,
        seeds: config.api.clone(),
        patience: PATIENCE,
        tls: Box::new(move || of_heartbeats.tls()),
    };
    let standby = heartbeats.spawn(async { Standby::start(standby) }).await??;
    tracing::info!(holder = standby.holder(), "standing by for keyspaces");
    let server = Arc::new(Server::new(config, standby, volumes));
    tokio::spawn(admin::serve(Arc::clone(&server), api));
    if let Some(probes) = probes {
        tokio::spawn(holdfast_wire_api::http::serve(probes, Arc::clone(&server)));
    }
    let (mut tasks, mut views) = (Tasks::default(), server.standby.view());
    let follow_view = async {
        loop {
            let volumes = views.borrow_and_update().volumes.clone();
            tasks.assign(&volumes, |id, assignment| serve_volume(Arc::clone(&server), id, assignment));
            let Ok(()) = views.changed().await else { return };
        }
    };
    tokio::select! {
        () = stop => {}
        () = follow_view => {}
    }
    server.stop(DRAINED_WITHIN).await;
    // The holders have seen this server leave, and ask the clients that come through it to connect again.
    tokio::time::sleep(DRAINED_WITHIN).await;
    Ok(())
}

async fn serve_volume(server: Arc<Server>, id: VolumeId, assignment: Assignment) {
    let route = Arc::new(Route::new(id, assignment));
    server.routes().insert(id, Arc::clone(&route));
    let serving = async {
        let socket = listener::bind(&server, &route).await;
        tokio::join!(listener::accept(&server, &route, socket), holding::follow(&server, &route));
    };
    tokio::select! {
        () = route.wait_until(|volume| volume.is_none()) => {}
        () = serving => {}
    }
    server.routes().remove(&id);
}
