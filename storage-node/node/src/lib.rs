//! The storage node: one data thread (sockets, the first disk and its shard), one more for each further disk, and one
//! control thread (gRPC). With several disks and enough cores, network threads serve the open connections. A device is one disk,
//! or several if it was formatted for several shards. This crate connects the parts and makes no decisions.

mod addresses;
mod api;
mod change_feed;
mod claims;
mod clock;
mod config;
mod connections;
mod control;
mod devices;
mod disk;
mod disk_files;
mod disk_thread;
mod disks;
mod event_loop;
mod live;
mod medium;
mod network_thread;
mod peers;
mod records;
pub mod recover;
mod revival;
mod served;
mod sharding;
mod sockets;

pub use config::{Config, ConfigError, DeviceClass, Join};

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::sync::oneshot;

/// Runs until SIGTERM or SIGINT, or until the node cannot continue.
///
/// # Errors
/// What the operator has to fix before the node can start: certificates, ports, the disk.
pub fn run(mut config: Config) -> Result<()> {
    config.check()?;
    // The scans of devices repeat this, and report why it fails.
    disk_files::grow(&config);
    std::fs::create_dir_all(&config.dir).with_context(|| format!("create {}", config.dir.display()))?;
    if config.has_rules() {
        config.devices = devices::select(&config)?;
    }
    let config = Arc::new(config);
    let listener = bind(config.api)?;
    let http = config.http.map(bind).transpose()?;
    let (event_loop, control) = event_loop::EventLoop::start(&config)?;
    // Dropped when the data thread ends for any reason: the control thread must not continue without it.
    let (alive, ended) = oneshot::channel::<()>();
    let data = std::thread::Builder::new().name("shard".into()).spawn(move || {
        let _alive = alive;
        event_loop.run()
    });
    let data = data.context("start the data thread")?;
    let served = api::serve(&config, control, listener, http, ended);
    match data.join() {
        Ok(result) => result.and(served),
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

fn random_bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).context("get random numbers")?;
    Ok(bytes)
}

fn bind(address: SocketAddr) -> Result<TcpListener> {
    holdfast_wire_transport::listen(address)
        .with_context(|| format!("listen on {address}: is another node running there?"))
}
