//! A connection to the cluster that the command line names, by the directory of a `dev up` cluster or by addresses.

use std::future::Future;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use holdfast_attach_peers::IdentityPaths;
use holdfast_views::outage::{self, KnownNode};
use holdfast_wire_api::cluster_client::{CallError, Client, tls_from_files};
use holdfast_wire_api::v1::cluster_client::ClusterClient;
use holdfast_wire_api::v1::node_client::NodeClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::args::ClusterOptions;
use crate::dev::layout::ClusterFile;

pub struct Cluster {
    /// File and directory of a cluster that `dev up` runs on this host; `None` for any other cluster.
    home: Option<(ClusterFile, PathBuf)>,
    /// Control APIs of its nodes.
    api: Vec<String>,
    client: Client,
    identity: IdentityPaths,
}

impl Cluster {
    /// Opens a cluster of `dev up`. Waits while the cluster is still being created.
    pub fn open(dir: &Path) -> Result<Cluster> {
        Cluster::of(ClusterFile::load_made(dir)?, dir)
    }

    /// Opens a cluster of `dev up` without waiting for its creation.
    pub fn open_unmade(dir: &Path) -> Result<Cluster> {
        Cluster::of(ClusterFile::load(dir)?, dir)
    }

    fn of(file: ClusterFile, dir: &Path) -> Result<Cluster> {
        let api = file.nodes.iter().map(|node| node.api.clone()).collect();
        let cluster = Cluster::with(api, &ClusterFile::pki(dir), "admin")?;
        Ok(Cluster { home: Some((file, dir.to_owned())), ..cluster })
    }

    /// Opens the cluster at these addresses. `pki` is a directory with `tls.pem`, `tls.key` and `ca.pem`, as in the
    /// pods of the CSI controller.
    pub fn at(api: Vec<String>, pki: &Path) -> Result<Cluster> {
        Cluster::with(api, pki, "tls")
    }

    fn with(api: Vec<String>, pki: &Path, name: &str) -> Result<Cluster> {
        let identity = IdentityPaths {
            certificate: pki.join(format!("{name}.pem")),
            key: pki.join(format!("{name}.key")),
            roots: pki.join("ca.pem"),
        };
        let tls = tls_from_files(&identity.certificate, &identity.key, &identity.roots)?;
        Ok(Cluster { home: None, client: Client::new(api.clone(), tls), api, identity })
    }

    /// The certificate of the administrator.
    pub fn identity(&self) -> &IdentityPaths {
        &self.identity
    }

    /// # Errors
    /// The cluster was not opened by its directory.
    pub fn home(&self) -> Result<(&ClusterFile, &Path)> {
        let (file, dir) = self
            .home
            .as_ref()
            .context("this works only for a cluster of `dev up`: add --cluster DIR, the directory given to `dev up`")?;
        Ok((file, dir))
    }

    /// Control APIs of its nodes.
    pub fn api(&self) -> &[String] {
        &self.api
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub async fn node(&self, address: &str) -> Result<NodeClient<Channel>> {
        Ok(self.client.node(address).await?)
    }

    /// Calls the leader of the metadata plane. Searches for it, and tries again during an election.
    pub async fn call<T, F, R>(&self, call: F) -> Result<T>
    where
        F: Fn(ClusterClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.explained(self.client.call(call)).await
    }

    /// Calls the node that leads the volume. Searches for it, and tries again during an election.
    pub async fn call_volume<T, F, R>(&self, volume_id: &str, call: F) -> Result<T>
    where
        F: Fn(NodeClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.explained(self.client.call_volume(volume_id, call)).await
    }

    /// Awaits a call. If it finds no leader, the error names the nodes that are missing.
    pub async fn explained<T>(&self, call: impl Future<Output = Result<T, CallError>>) -> Result<T> {
        match call.await {
            Err(error @ CallError::NoLeader { .. }) => {
                Err(anyhow!(outage::explain(&self.client, &self.api, &self.known_nodes(), &error).await))
            }
            answer => Ok(answer?),
        }
    }

    /// The nodes of a cluster of `dev up`.
    pub fn known_nodes(&self) -> Vec<KnownNode> {
        let nodes = self.home.iter().flat_map(|(file, _)| &file.nodes);
        nodes
            .map(|node| KnownNode { id: node.id.to_string(), name: node.name.clone(), api: node.api.clone() })
            .collect()
    }
}

/// Opens the cluster that the command line names.
pub fn open(cluster: ClusterOptions) -> Result<Cluster> {
    match (cluster.dir, cluster.pki) {
        (Some(dir), _) => Cluster::open(&dir),
        (None, Some(pki)) if !cluster.api.is_empty() => Cluster::at(cluster.api, &pki),
        _ => bail!(
            "no cluster given: add --cluster DIR, the directory given to `dev up`, or --cluster-api ADDRESS with \
             --cluster-pki DIR; for a cluster on Kubernetes, put kubectl before the command"
        ),
    }
}

/// Runs one asynchronous command.
pub fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    block_with(tokio::runtime::Builder::new_current_thread(), future)
}

/// Runs a command that moves much data: its connections are served by another thread.
pub fn block_on_two_threads<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1);
    block_with(builder, future)
}

fn block_with<T>(mut builder: tokio::runtime::Builder, future: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = builder.enable_all().build().context("start the runtime")?;
    let result = runtime.block_on(future);
    // A thread may still wait for a file system or a name server that hangs.
    runtime.shutdown_background();
    result
}
