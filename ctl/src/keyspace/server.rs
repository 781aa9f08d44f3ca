//! Finds the server of a keyspace, also while that changes.

use anyhow::{Context, Result, ensure};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;

use crate::client::Cluster;
use crate::{service, volume};

pub type Served = (v1::Volume, v1::KeyspaceStatus);

pub async fn get(cluster: &Cluster, name: &str) -> Result<v1::Volume> {
    let volume = volume::get(cluster, name).await.with_context(|| format!("find the volume of keyspace {name}"))?;
    ensure!(volume.is_keyspace(), "volume {name} is not a keyspace; `holdfast keyspace list` shows those");
    Ok(volume)
}

pub async fn status(cluster: &Cluster, name: &str) -> Result<Served> {
    served(cluster, name, async |volume| cluster.client().keyspace(volume).await).await
}

/// Repeats the call until a server answers it.
pub async fn served<T>(
    cluster: &Cluster,
    name: &str,
    call: impl AsyncFn(&v1::Volume) -> Result<T, CallError>,
) -> Result<(v1::Volume, T)> {
    service::served("etcd", async || get(cluster, name).await, call).await
}

/// Fails while the pool has fewer servers.
pub async fn with_servers(cluster: &Cluster, volume: &v1::Volume, count: usize) -> Result<(), CallError> {
    let has_all = cluster.client().keyspace(volume).await?.urls.len() >= count;
    service::wait_unless(has_all, "not all servers have started; see their logs")
}
