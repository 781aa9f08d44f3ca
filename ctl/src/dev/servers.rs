//! Starts the servers of a service beside the nodes of a development cluster.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use holdfast_daemon_process::supervisor::end_with_this_thread;
use holdfast_service_names::{KEYSPACE_POOL, KEYSPACES_API_PORT, S3_API_PORT, S3_POOL, SHARE_POOL};
use tokio::process::{Child, Command};

use super::bootstrap::pool_identity;
use super::layout::ClusterFile;
use crate::args::Service;

/// Each server has a supervisor of its own. It takes the wrapping keys from the environment.
pub fn spawn(service: Service, dir: &Path, file: &ClusterFile) -> Result<Vec<Child>> {
    let (kind, pool, addresses): (_, _, Vec<SocketAddr>) = match service {
        Service::Share => ("share", SHARE_POOL, file.share_servers().collect()),
        Service::Etcd => ("etcd", KEYSPACE_POOL, file.servers_with_ports(KEYSPACES_API_PORT).collect()),
        Service::S3 => ("s3", S3_POOL, file.servers_with_ports(S3_API_PORT).collect()),
    };
    pool_identity(dir, pool)?;
    let api = file.nodes.iter().map(|node| node.api.as_str()).collect::<Vec<_>>().join(",");
    let spawn = |(number, address): (usize, SocketAddr)| {
        let name = format!("{pool}-{number}");
        let log = fs::OpenOptions::new().create(true).append(true).open(ClusterFile::log(dir, &name))?;
        let mut command = Command::new(std::env::current_exe().context("find the path of this program")?);
        command.args(["supervise", "serve", kind, "--api", &api]).arg("--pki").arg(ClusterFile::pki(dir));
        command.args(["--address", &address.ip().to_string(), "--port", &address.port().to_string()]);
        if service == Service::Share {
            command.arg("--dir").arg(dir.join(&name)).arg("--sockets").arg(ClusterFile::sockets(dir));
        } else {
            // The console reads the rates of requests there. The port is the same as in Kubernetes.
            command.args(["--http", &SocketAddr::new(address.ip(), address.port() + 1).to_string()]);
        }
        end_with_this_thread(&mut command, libc::SIGTERM);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        command.spawn().with_context(|| format!("start {name}"))
    };
    addresses.into_iter().enumerate().map(spawn).collect()
}
