//! `holdfast serve share`: one server of the pool of shares. It stands by, and serves each share that is attached to it.
//!
//! It has an agent for the devices, and one process for each share. ext4 is used by those processes and not by the agent: a
//! process that waits in the kernel for a device that it serves itself could never be killed.

#![forbid(unsafe_code)]

mod agent;
mod api;
mod config;
mod messages;
mod metrics;
mod process;
mod server;
mod share;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use futures::future::maybe_done;
use holdfast_daemon_standby::{Standby, Tasks};
use holdfast_service_names::{SHARE_POOL, server_address};
use holdfast_share_server::Directory;
use holdfast_wire_api::{http, v1};
use holdfast_wire_share::message::directory_of;
use parking_lot::Mutex;

use crate::agent::Agent;
use crate::config::identity;
pub use crate::config::{Config, Files};
pub use crate::process::serve_files;
use crate::server::Server;
use crate::share::{Share, UNMOUNTED_WITHIN};

/// A second of silence. A takeover by mistake costs a mount.
const PATIENCE: u32 = 10;

/// Runs until SIGINT or SIGTERM, and hands its shares over then.
///
/// # Errors
/// It cannot start.
pub fn run(config: Config) -> Result<()> {
    check_user()?;
    ensure!(!config.listen.ip().is_unspecified(), "--address: give the address at which other hosts reach this one");
    holdfast_encryption_cipher::forbid_core_files();
    // One thread, since the agent ends with the thread that has started it.
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("start the runtime")?
        .block_on(serve(config))
}

/// # Errors
/// This process cannot mount file systems.
pub fn check_user() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the server of the shares mounts file systems: run it as root");
    Ok(())
}

async fn serve(config: Config) -> Result<()> {
    let stop = holdfast_daemon_process::signals::termination()?;
    config.tls().map_err(anyhow::Error::msg).context("use the certificate of the pool")?;
    let listen = |address: SocketAddr| http::listen(address).with_context(|| format!("listen on {address}"));
    let (api, probes) = (listen(config.listen)?, config.http.map(listen).transpose()?);
    let directory = start_directory(&config)?;
    let agent = Agent::new(&config.dir);
    let running_agent = agent.start(&config).await?;
    let standby = Standby::start(holdfast_daemon_standby::Config {
        pool: SHARE_POOL,
        address: config.listen,
        seeds: config.api.clone(),
        patience: PATIENCE,
        takes_volumes: true,
        identity: identity(&config.pki),
    })?;
    tracing::info!(holder = standby.holder(), "standing by for shares");
    let server = Arc::new(Server { config, standby, agent, directory, shares: Mutex::default() });
    tokio::spawn(api::serve(Arc::clone(&server), api));
    if let Some(probes) = probes {
        tokio::spawn(http::serve(probes, Arc::clone(&server)));
    }

    let mut tasks = Tasks::default();
    tokio::select! {
        () = stop => {}
        () = follow_view(&server, &mut tasks) => {}
    }
    // First, so that the successors find clean file systems.
    let mut ended = std::pin::pin!(maybe_done(tasks.end()));
    let _ = tokio::time::timeout(UNMOUNTED_WITHIN, &mut ended).await;
    tokio::join!(server.standby.leave(), ended);
    running_agent.abort();
    server.agent.shut_down().await;
    Ok(())
}

fn start_directory(config: &Config) -> Result<Directory> {
    let (address, directory) = (directory_of(config.listen), Directory::default());
    let listener = holdfast_wire_transport::listen(address).with_context(|| format!("listen on {address}"))?;
    let (of_thread, identity) = (directory.clone(), identity(&config.pki));
    std::thread::Builder::new().name("directory".into()).spawn(move || {
        let Err(error) = of_thread.serve(listener, identity);
        tracing::error!(%error, "the directory of the shares has failed");
        std::process::exit(1);
    })?;
    Ok(directory)
}

/// Keeps a task for each share that this server holds, and the directory up to date.
async fn follow_view(server: &Arc<Server>, tasks: &mut Tasks) {
    let mut views = server.standby.view();
    loop {
        let mut view = views.borrow_and_update().clone();
        let is_own = |volume: &v1::PoolVolume| volume.holder == server.standby.holder();
        let directory = |holder: &String| server_address(SHARE_POOL, holder).map(directory_of);
        {
            let mut listing = server.directory.listing();
            listing.servers = view.servers.iter().filter_map(directory).collect();
            let others = view.volumes.iter().filter(|(_, volume)| !is_own(volume));
            listing.elsewhere = others.filter_map(|(id, it)| Some((id.as_u128(), directory(&it.holder)?))).collect();
        }
        view.volumes.retain(|_, volume| is_own(volume));
        tasks.assign(&view.volumes, |id, assignment| Share::new(Arc::clone(server), id, assignment).run());
        if views.changed().await.is_err() {
            return;
        }
    }
}
