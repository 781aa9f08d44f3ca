//! Finds the server of a keyspace, also while that changes.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use holdfast_types::reason::Reason;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use tonic::Code;

use crate::client::Cluster;
use crate::volume;

/// It outlasts the start of a cluster, whose nodes wait five seconds for servers that they have not heard yet.
const SERVED_WITHIN: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub type Served = (v1::Volume, v1::KeyspaceStatus);

pub async fn get(cluster: &Cluster, name: &str) -> Result<v1::Volume> {
    let volume = volume::get(cluster, name).await?;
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
    let until = Instant::now() + SERVED_WITHIN;
    loop {
        let volume = get(cluster, name).await?;
        let error = match call(&volume).await {
            Ok(answer) => return Ok((volume, answer)),
            Err(error @ CallError::Refused { code: Code::InvalidArgument | Code::Aborted, .. }) => {
                return Err(error.into());
            }
            Err(error) => error,
        };
        if Instant::now() >= until {
            let has_failed = volume.unserved.as_ref().is_some_and(|reason| reason.code != Reason::NoServer.code());
            let remedy = if has_failed { "" } else { "; without Kubernetes, start the cluster with --serve etcd" };
            bail!("{error}{remedy}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fails while the pool has fewer servers.
pub async fn with_servers(cluster: &Cluster, volume: &v1::Volume, count: usize) -> Result<(), CallError> {
    if cluster.client().keyspace(volume).await?.urls.len() >= count {
        return Ok(());
    }
    Err(CallError::Refused {
        code: Code::Unavailable,
        reason: None,
        message: "not all servers have started; see their logs".into(),
    })
}
