//! Starts the servers of a service beside the nodes of a development cluster.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use holdfast_daemon_process::supervisor::end_with_this_thread;
use holdfast_service_names::Kind;
use tokio::process::{Child, Command};

use super::bootstrap::pool_identity;
use super::layout::ClusterFile;

/// Each server has a supervisor of its own. It takes the wrapping keys from the environment.
pub fn spawn(kind: Kind, dir: &Path, file: &ClusterFile) -> Result<Vec<Child>> {
    let pool = kind.pool();
    let addresses: Vec<SocketAddr> = if kind.is_mounted() {
        file.share_servers().collect()
    } else {
        file.servers_with_ports(kind.api_port()).collect()
    };
    pool_identity(dir, pool)?;
    let api = file.nodes.iter().map(|node| node.api.as_str()).collect::<Vec<_>>().join(",");
    let spawn = |(number, (address, metrics)): (usize, (SocketAddr, SocketAddr))| {
        let name = format!("{pool}-{number}");
        let log = fs::OpenOptions::new().create(true).append(true).open(ClusterFile::log(dir, &name))?;
        let mut command = Command::new(std::env::current_exe().context("find the path of this program")?);
        command
            .args(["supervise", "serve", kind.server_command(), "--api", &api])
            .arg("--pki")
            .arg(ClusterFile::pki(dir));
        command.args(["--address", &address.ip().to_string(), "--port", &address.port().to_string()]);
        if kind.is_mounted() {
            command.arg("--dir").arg(dir.join(&name)).arg("--sockets").arg(ClusterFile::sockets(dir));
        }
        // The console reads the rates of requests there. The port is the same as in Kubernetes.
        command.args(["--http", &metrics.to_string()]);
        end_with_this_thread(&mut command, libc::SIGTERM);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        command.spawn().with_context(|| format!("start {name}"))
    };
    addresses.into_iter().zip(file.servers_with_ports(kind.http_port())).enumerate().map(spawn).collect()
}
