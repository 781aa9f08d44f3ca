//! Writes pieces to a new volume, with the certificate of the administrator.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::{Stream, TryStreamExt as _};
use holdfast_attach_handle::{Config, Volume, Volumes};
use holdfast_attach_peers::{AttachMode, PeersConfig};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_reasons::Reason;
use holdfast_storage_node_shard::survivor::Piece;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use tokio::time::{Instant, sleep};

use super::pieces::Copied;
use crate::client::Cluster;
use crate::filling::{self, ATTACH_TIMEOUT};
use crate::volume::local_agent::nodes_of;
use crate::{progress, volume};

const HOLDER: &str = "import";
const PIECES_IN_FLIGHT: usize = 8;
/// A write fails if the new volume has no quorum for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Nodes that run delete a replica within a few seconds.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for the catalogue to give up replicas on disks that are declared lost.
const ABSENT_NODE_TIMEOUT: Duration = Duration::from_secs(10);
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Creates the volume, in place of one that an interrupted command has left. `key` encrypts the pieces.
pub async fn create_volume(
    cluster: &Cluster,
    request: v1::CreateVolumeRequest,
    key: Option<VolumeKey>,
    pieces: impl Stream<Item = Result<Piece>>,
) -> Result<Copied> {
    if let Some(left) = find(cluster, &request.name).await?.filter(filling::is_incomplete) {
        filling::remove(cluster, &left).await.context("failed to delete the volume of an interrupted command")?;
    }
    wait_for_name(cluster, &request.name).await?;
    filling::create_in_place(cluster, request, async |volume| write(cluster, volume, key, pieces).await).await
}

async fn write(
    cluster: &Cluster,
    volume: &v1::Volume,
    key: Option<VolumeKey>,
    pieces: impl Stream<Item = Result<Piece>>,
) -> Result<Copied> {
    let config = Config {
        peers: PeersConfig {
            holder: HOLDER.into(),
            identity: cluster.identity().clone(),
            cluster: None,
            sockets: None,
        },
        attach_timeout: ATTACH_TIMEOUT,
        close_timeout: CLOSE_TIMEOUT,
        request_timeout: Some(WRITE_TIMEOUT),
    };
    let replicas = Volume { id: volume.volume_id.parse()?, nodes: nodes_of(volume)? };
    let handle = &Volumes::start(config)?.attach(replicas, AttachMode::Attach, key).await?;
    let mut copied = Copied::default();
    let done_bytes = AtomicU64::new(0);
    let writing = pieces.try_for_each_concurrent(PIECES_IN_FLIGHT, |piece| {
        done_bytes.store(piece.offset, Ordering::Relaxed);
        let mut writes = Vec::new();
        for range in copied.add(&piece) {
            writes.push(handle.write(piece.offset + range.start as u64, piece.data[range].to_vec().into()));
        }
        async move { try_join_all(writes).await.map(drop).context("failed to write to the new volume") }
    });
    progress::show("copying", &done_bytes, volume.size_bytes, writing).await?;
    handle.confirm().await.context("the new volume may have been changed; run the command again")?;
    handle.detach().await?;
    Ok(copied)
}

/// `None`: there is no such volume.
pub async fn find(cluster: &Cluster, name: &str) -> Result<Option<v1::Volume>> {
    match volume::get(cluster, name).await {
        Err(error) if error.downcast_ref().and_then(CallError::reason) == Some(Reason::UnknownVolume) => Ok(None),
        found => found.map(Some),
    }
}

/// Waits until no volume has the name, if the one that has it is being deleted.
pub async fn wait_for_name(cluster: &Cluster, name: &str) -> Result<()> {
    let began = Instant::now();
    while let Some(found) = find(cluster, name).await? {
        ensure!(
            found.state() == v1::VolumeState::Deleting,
            "volume {name} exists, and is not overwritten; name a new one"
        );
        let cause = found.reason.unwrap_or_default().message;
        let listed = crate::show::list_nodes(cluster).await?;
        let is_awaited = |node: &v1::ClusterNode| cause.split(' ').any(|word| word == node.name);
        let is_node_absent = listed.nodes.iter().any(|node| !node.connected && is_awaited(node));
        ensure!(
            began.elapsed() < if is_node_absent { ABSENT_NODE_TIMEOUT } else { DELETION_TIMEOUT },
            "the former volume {name} still has its name: {cause}; start that node, or declare its disks lost with `holdfast \
             node replace`, then run this command again"
        );
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
