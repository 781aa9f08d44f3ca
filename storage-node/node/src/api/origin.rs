//! The snapshot that a new volume begins with, if any: an existing one, or one taken for this volume alone.

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::catalogue::{Catalogue, Origin, Volume, VolumeState};
use holdfast_storage_node_shard::NewOrigin;
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_wire_api::refusal::{pass_on, refuse};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_client::NodeClient;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::services::{PEER_WITHIN, POLL_INTERVAL, Services};
use super::volume_health::{Answers, leader_of};
use super::{convert, lookup, replicas};

/// Returns the snapshot and its logical block size. `None`: the volume begins empty.
pub(super) async fn of(
    services: &Services,
    catalogue: &Catalogue,
    request: &v1::CreateVolumeRequest,
) -> Result<Option<(NewOrigin, u32)>, Status> {
    let (snapshot, volume) = (request.from_snapshot.as_str(), request.from_volume.as_str());
    let invalid = |message: &str| Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, message));
    // In a repeated request the volume may exist already, and its snapshot may be deleted.
    let made = catalogue.volume_named(&request.name);
    let made = made.and_then(|(_, made)| Some((made.origin?, made.spec.logical_block_bytes)));
    let again = |origin: Origin, block| Ok(Some((NewOrigin { origin, holders: Vec::new() }, block)));
    match (snapshot, volume) {
        ("", "") => Ok(None),
        (_, "") => {
            if let Some((origin, block)) = made
                && convert::snapshot_id(origin.volume, origin.snapshot) == snapshot
            {
                return again(origin, block);
            }
            let Some((volume, snapshot)) = snapshot.split_once('@') else {
                return invalid("from_snapshot: must be VOLUME@SNAPSHOT");
            };
            let volume = lookup::volume(catalogue, volume)?;
            holders(services, catalogue, volume, snapshot, false).await.map(Some)
        }
        ("", _) => {
            let volume = lookup::volume(catalogue, volume)?;
            if let Some((origin, block)) = made.filter(|(origin, _)| origin.volume == volume.0 && origin.temporary) {
                return again(origin, block);
            }
            let volume_id = volume.0.to_string();
            // No other snapshot gets this name by accident, and a repeated request finds the same snapshot.
            let name = format!("for-{:.50}-{:.8}", request.name, volume_id);
            let create = v1::CreateSnapshotRequest { volume_id, name: name.clone(), ..Default::default() };
            leader(services, catalogue, volume)
                .await?
                .create_snapshot(create)
                .await
                .map_err(|refusal| pass_on(&refusal, Reason::VolumeUnavailable, refusal.message()))?;
            holders(services, catalogue, volume, &name, true).await.map(Some)
        }
        _ => invalid("from_snapshot and from_volume: only one of them can be given"),
    }
}

/// Deletes a snapshot that was taken for one new volume, which has been created or never will be.
pub(super) async fn forget(services: &Services, origin: Origin) {
    let snapshot_id = convert::snapshot_id(origin.volume, origin.snapshot);
    let forgotten = async {
        let catalogue = services.catalogue().await?;
        let Some(volume) = catalogue.volumes().get(&origin.volume) else { return Ok(()) };
        let begins = |made: &Volume| made.state == VolumeState::Creating && made.origin == Some(origin);
        if catalogue.volumes().values().any(begins) {
            return Ok(());
        }
        let mut leader = leader(services, &catalogue, (origin.volume, volume)).await?;
        leader.delete_snapshot(v1::DeleteSnapshotRequest { snapshot_id: snapshot_id.clone() }).await.map(drop)
    };
    let forgotten: Result<(), Status> = forgotten.await;
    if let Err(status) = forgotten {
        tracing::warn!(snapshot = snapshot_id, %status, "failed to delete the temporary snapshot of a new volume");
    }
}

/// Waits until all replicas that answer have the snapshot on their disks; after `PEER_WITHIN`, one is enough.
async fn holders(
    services: &Services,
    catalogue: &Catalogue,
    (id, volume): (VolumeId, &Volume),
    requested: &str,
    temporary: bool,
) -> Result<(NewOrigin, u32), Status> {
    let until = Instant::now() + PEER_WITHIN;
    loop {
        let answers = replicas::ask(services, catalogue, &[(id, volume)], true).await;
        let leader = leader_of(volume, &answers).ok_or_else(|| unavailable(volume))?;
        let is_requested = |snapshot: &&v1::Snapshot| {
            snapshot.name == requested || snapshot.snapshot_id.split_once('@').is_some_and(|(_, id)| id == requested)
        };
        let Some(found) = leader.snapshots.iter().find(is_requested) else {
            let message = format!("volume {} has no snapshot {requested:.80}; list the existing ones", volume.name);
            return Err(refuse(Code::NotFound, Reason::UnknownSnapshot, &message));
        };
        let has_it = |answer: &&v1::LocalReplica| {
            answer.snapshots.iter().any(|held| held.ready && held.snapshot_id == found.snapshot_id)
        };
        let ready: Vec<&String> = answers.values().filter(has_it).map(|answer| &answer.replica_id).collect();
        if ready.len() == answers.len() || !ready.is_empty() && Instant::now() >= until {
            let entries = volume.members.iter().map(|entry| entry.member);
            let held = entries.filter(|member| ready.contains(&&member.replica.to_string()));
            let snapshot = found.snapshot_id.split_once('@').map_or("", |(_, snapshot)| snapshot);
            let snapshot = convert::parse("snapshot_id", snapshot)?;
            let origin = Origin { volume: id, snapshot, size_bytes: found.size_bytes, temporary };
            let holders = held.map(|member| member.node).collect();
            return Ok((NewOrigin { origin, holders }, volume.spec.logical_block_bytes));
        }
        if Instant::now() >= until {
            let message = format!("no disk has the snapshot {requested} of volume {} yet; try again", volume.name);
            return Err(refuse(Code::Unavailable, Reason::SnapshotNotReady, &message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The service `Node` at a volume's leader.
async fn leader(
    services: &Services,
    catalogue: &Catalogue,
    (id, volume): (VolumeId, &Volume),
) -> Result<NodeClient<Channel>, Status> {
    let answers = replicas::ask(services, catalogue, &[(id, volume)], false).await;
    leader_among(services, catalogue, volume, &answers).await.map(|(_, node)| node)
}

/// The leader's answer, and the service `Node` there.
pub(super) async fn leader_among<'a>(
    services: &Services,
    catalogue: &Catalogue,
    volume: &Volume,
    answers: &'a Answers,
) -> Result<(&'a v1::LocalReplica, NodeClient<Channel>), Status> {
    let leader = leader_of(volume, answers).ok_or_else(|| unavailable(volume))?;
    let node: NodeId = convert::parse("leader_node_id", &leader.leader_node_id)?;
    let node = catalogue.nodes().get(&node).ok_or_else(|| unavailable(volume))?;
    Ok((leader, NodeClient::new(services.peer(&node.api_address).await?)))
}

/// Why the snapshots of a volume are unknown.
pub(super) fn unavailable(volume: &Volume) -> Status {
    if let Err(status) = convert::must_stay(volume) {
        return status;
    }
    let message = format!(
        "volume {0} has no leader now, and only a leader knows its snapshots; see: holdfast explain volume {0}",
        volume.name
    );
    refuse(Code::Unavailable, Reason::VolumeUnavailable, &message)
}
