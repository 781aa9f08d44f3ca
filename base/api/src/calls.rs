//! Calls of a storage cluster that several programs make.

use tonic::Code;

use crate::cluster_client::{CallError, Client};
use crate::v1;

/// `volume`: its name or identifier.
pub async fn volume(client: &Client, volume: &str) -> Result<Option<v1::Volume>, CallError> {
    let get = client
        .call(|mut cluster| async move { cluster.get_volume(v1::GetVolumeRequest { volume: volume.into() }).await });
    match get.await {
        Err(error) if error.code() == Code::NotFound => Ok(None),
        answer => Ok(answer?.volume),
    }
}

/// The nodes with replicas of the volume, followers first.
pub async fn replicas(client: &Client, volume: &v1::Volume) -> Result<Vec<v1::NodeAddress>, CallError> {
    let address = |node: v1::ClusterNode| v1::NodeAddress {
        node_id: node.node_id,
        peer_address: node.peer_address,
        api_address: node.api_address,
    };
    Ok(client.nodes_of(volume).await?.into_iter().map(address).collect())
}

/// Attaches the volume for another process. `volume_key` is empty if it is not encrypted.
pub async fn grant(
    client: &Client,
    volume: &v1::Volume,
    holder: &str,
    volume_key: Vec<u8>,
) -> Result<v1::VolumeGrant, CallError> {
    let volume_id = volume.volume_id.clone();
    let request =
        &v1::AttachVolumeRequest { volume_id: volume_id.clone(), holder: holder.into(), ..Default::default() };
    let attached =
        client.call_volume(&volume_id, |mut node| async move { node.attach_volume(request.clone()).await }).await?;
    Ok(v1::VolumeGrant { volume_id, epoch: attached.epoch, replicas: replicas(client, volume).await?, volume_key })
}

pub async fn detach(client: &Client, volume_id: &str, epoch: u64) -> Result<(), CallError> {
    let request = &v1::DetachVolumeRequest { volume_id: volume_id.into(), epoch };
    client.call_volume(volume_id, |mut node| async move { node.detach_volume(request.clone()).await }).await.map(drop)
}

pub async fn update(client: &Client, request: &v1::UpdateVolumeRequest) -> Result<(), CallError> {
    client.call(|mut cluster| async move { cluster.update_volume(request.clone()).await }).await.map(drop)
}

/// Refused with `MakingRoom` while replicas move for the growth.
pub async fn resize(client: &Client, volume: &str, size_bytes: u64) -> Result<v1::Volume, CallError> {
    let request = &v1::ResizeVolumeRequest { volume: volume.into(), size_bytes, expected_generation: 0 };
    let resized = client.call(|mut cluster| async move { cluster.resize_volume(request.clone()).await });
    Ok(resized.await?.volume.unwrap_or_default())
}

pub async fn set_policy(client: &Client, request: &v1::SetVolumePolicyRequest) -> Result<(), CallError> {
    client
        .call_balancer(|mut balancer| async move { balancer.set_volume_policy(request.clone()).await })
        .await
        .map(drop)
}

/// Changes those settings of the balancer that are not zero. Returns all.
pub async fn set_balance(client: &Client, changes: v1::BalanceSettings) -> Result<v1::BalanceSettings, CallError> {
    let request = v1::SetBalanceRequest { settings: Some(changes) };
    let set = client.call_balancer(|mut balancer| async move { balancer.set_balance(request).await });
    Ok(set.await?.settings.unwrap_or_default())
}

pub async fn balance_plan(client: &Client, limit: u32) -> Result<v1::GetBalancePlanResponse, CallError> {
    let request = v1::GetBalancePlanRequest { limit };
    client.call_balancer(|mut balancer| async move { balancer.get_balance_plan(request).await }).await
}

pub async fn delete_snapshot(client: &Client, volume_id: &str, snapshot_id: &str) -> Result<(), CallError> {
    let request = &v1::DeleteSnapshotRequest { snapshot_id: snapshot_id.into() };
    client.call_volume(volume_id, |mut node| async move { node.delete_snapshot(request.clone()).await }).await.map(drop)
}

/// Takes snapshots of one instant, or returns those that have the name, in the order of the volumes.
pub async fn create_snapshots(
    client: &Client,
    volume_ids: Vec<String>,
    name: &str,
) -> Result<Vec<v1::Snapshot>, CallError> {
    if let [volume_id] = &volume_ids[..] {
        let request =
            &v1::CreateSnapshotRequest { volume_id: volume_id.clone(), name: name.into(), ..Default::default() };
        let create =
            client.call_volume(volume_id, |mut node| async move { node.create_snapshot(request.clone()).await });
        return Ok(vec![create.await?.snapshot.unwrap_or_default()]);
    }
    let request = &v1::CreateGroupSnapshotRequest { volumes: volume_ids, name: name.into() };
    Ok(client.call(|mut cluster| async move { cluster.create_group_snapshot(request.clone()).await }).await?.snapshots)
}

/// The ranges in which a snapshot differs from an older one, and its size. With an empty base, the ranges with data.
pub async fn changed_ranges(
    client: &Client,
    volume_id: &str,
    base_snapshot_id: String,
    snapshot_id: String,
) -> Result<(Vec<v1::ByteRange>, u64), CallError> {
    let mut request = v1::ListSnapshotBlocksRequest { snapshot_id, base_snapshot_id, ..Default::default() };
    let mut ranges: Vec<v1::ByteRange> = Vec::new();
    loop {
        let page = client.call_volume(volume_id, |mut node| {
            let request = request.clone();
            async move { node.list_snapshot_blocks(request).await }
        });
        let page = page.await?;
        for range in page.ranges {
            match ranges.last_mut().filter(|last| last.offset + last.length == range.offset) {
                Some(last) => last.length += range.length,
                None => ranges.push(range),
            }
        }
        if page.next_offset == 0 {
            return Ok((ranges, page.size_bytes));
        }
        request.offset = page.next_offset;
    }
}
