//! Starts the threads of a server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_attach_handle::Volumes;
use holdfast_attach_peers::PeersConfig;
use holdfast_daemon_standby::Standby;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};

use crate::config::Config;
use crate::server::Server;

/// 0.4 s of silence. A takeover by mistake costs a pause of as much again.
const PATIENCE: u32 = 4;
/// Both outlast slow disks and full links, where an attempt that begins again only adds load: it opens another session, and
/// reads the journal anew. A volume is closed sooner if its epoch ends or its leader is silent.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Each index can block about a dozen while it waits for its volume.
const BLOCKING_THREADS_MAX: usize = 8192;

pub struct Listeners {
    pub api: TcpListener,
    pub probes: Option<TcpListener>,
}

/// Runs `serve` to its end.
///
/// # Errors
/// The server cannot start, or `serve` fails.
pub fn run<T>(config: Config, serve: impl AsyncFnOnce(Arc<Server<T>>, Listeners) -> Result<()>) -> Result<()> {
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
    let result = runtime.block_on(async {
        let (server, listeners) = start(config, heartbeats.handle()).await?;
        serve(Arc::new(server), listeners).await
    });
    runtime.shutdown_background();
    result
}

async fn start<T>(config: Config, heartbeats: &Handle) -> Result<(Server<T>, Listeners)> {
    let listen =
        |address: SocketAddr| holdfast_wire_api::http::listen(address).with_context(|| format!("listen on {address}"));
    let listeners = Listeners { api: listen(config.listen)?, probes: config.http.map(listen).transpose()? };
    let volumes = Volumes::start(holdfast_attach_handle::Config {
        peers: PeersConfig { holder: config.pool.into(), identity: config.identity(), cluster: None, sockets: None },
        attach_timeout: ATTACH_TIMEOUT,
        close_timeout: Duration::from_millis(200),
        request_timeout: Some(REQUEST_TIMEOUT),
    })?;
    let standby = holdfast_daemon_standby::Config {
        pool: config.pool,
        address: config.listen,
        seeds: config.api.clone(),
        patience: PATIENCE,
        takes_volumes: config.takes_volumes,
        identity: config.identity(),
    };
    let standby = heartbeats.spawn(async { Standby::start(standby) }).await??;
    tracing::info!(holder = standby.holder(), "standing by");
    Ok((Server::new(config, standby, volumes), listeners))
}
