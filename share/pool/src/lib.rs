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

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use futures::future::{join_all, maybe_done};
use holdfast_daemon_standby::Standby;
use holdfast_share_server::Directory;
use holdfast_types::id::VolumeId;
use holdfast_types::service::{SHARE_POOL, server_address};
use holdfast_wire_api::{http, v1};
use holdfast_wire_share::message::directory_of;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::agent::Agent;
pub use crate::config::{Config, Files, identity};
pub use crate::process::serve_files;
use crate::server::Server;
use crate::share::{Share, UNMOUNTED_WITHIN};

/// A second of silence. A take-over by mistake costs a mount.
const PATIENCE: u32 = 10;

/// The task of a share, with the volume as its leader reports it: `None` once this server does not hold it any more.
type Task = (watch::Sender<Option<v1::PoolVolume>>, JoinHandle<()>);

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
    let of_heartbeats = config.clone();
    let standby = Standby::start(holdfast_daemon_standby::Config {
        pool: SHARE_POOL,
        address: config.listen,
        seeds: config.api.clone(),
        patience: PATIENCE,
        tls: Box::new(move || of_heartbeats.tls()),
    })?;
    tracing::info!(holder = standby.holder(), "standing by for shares");
    let server = Arc::new(Server { config, standby, agent, directory, shares: Mutex::default() });
    tokio::spawn(api::serve(Arc::clone(&server), api));
    if let Some(probes) = probes {
        tokio::spawn(http::serve(probes, Arc::clone(&server)));
    }

    let mut tasks = BTreeMap::new();
    tokio::select! {
        () = stop => {}
        () = follow_view(&server, &mut tasks) => {}
    }
    // First, so that the successors find clean file systems.
    tasks.values().for_each(|(volume, _)| drop(volume.send_replace(None)));
    let mut ended = maybe_done(join_all(tasks.into_values().map(|(_, task)| task)));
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
async fn follow_view(server: &Arc<Server>, tasks: &mut BTreeMap<VolumeId, Task>) {
    let mut views = server.standby.view();
    loop {
        let view = views.borrow_and_update().clone();
        let is_own = |volume: &&v1::PoolVolume| volume.holder == server.standby.holder();
        let directory = |holder: &String| server_address(SHARE_POOL, holder).map(directory_of);
        {
            let mut listing = server.directory.listing();
            listing.servers = view.servers.iter().filter_map(directory).collect();
            let others = view.volumes.iter().filter(|(_, volume)| !is_own(volume));
            listing.elsewhere = others.filter_map(|(id, it)| Some((id.as_u128(), directory(&it.holder)?))).collect();
        }
        for (id, (volume, _)) in tasks.iter().filter(|(_, (volume, _))| volume.borrow().is_some()) {
            volume.send_replace(view.volumes.get(id).filter(is_own).cloned());
        }
        tasks.retain(|_, (volume, task)| volume.borrow().is_some() || !task.is_finished());
        for (id, volume) in view.volumes.iter().filter(|(_, volume)| is_own(volume)) {
            if tasks.get(id).is_none_or(|(volume, _)| volume.borrow().is_none()) {
                let (former, (sender, volume)) = (tasks.remove(id), watch::channel(Some(volume.clone())));
                let share = Share::new(Arc::clone(server), *id, volume);
                tasks.insert(*id, (sender, tokio::spawn(share.run(former.map(|(_, task)| task)))));
            }
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}
