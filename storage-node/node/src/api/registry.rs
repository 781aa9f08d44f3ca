//! Records nodes and disks that register in the catalogue. Runs at the metadata leader.

use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::availability::{groups_that_need, is_out_of_service, lacks_replica, repaired_on};
use holdfast_storage_node_metadata::catalogue::{Catalogue, Disk, DiskState, NodeState, Placement};
use holdfast_storage_node_metadata::command::{
    Command, RegisterDisk, RegisterNode, SetDiskClass, SetDiskState, SetNodeState, UpdateDisk,
};
use holdfast_storage_node_metadata::{Refusal, spec, upkeep};
use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

use super::services::{PEER_WITHIN, Services, new_replica_id};
use super::{convert, duplicates, lookup, nodes};

/// How long the process at the former address of a node may take to answer. The node that registers waits meanwhile.
const FORMER_WITHIN: Duration = Duration::from_secs(1);

const _: () = assert!(FORMER_WITHIN.as_millis() < PEER_WITHIN.as_millis());

/// Records a node, its addresses and one of its disks in the catalogue; see `Register` of the service.
pub(super) async fn record(services: &Services, request: &v1::RegisterRequest) -> Result<v1::RegisterResponse, Status> {
    let node = convert::parse("node_id", &request.node_id)?;
    let disk = convert::parse("disk_id", &request.disk_id)?;
    let lost = request.lost_replicas.iter().map(parse_lost_replica).collect::<Result<Vec<_>, Status>>()?;
    let catalogue = services.catalogue().await?;
    let known = catalogue.nodes().get(&node).is_some_and(|known| {
        known.name.as_str() == request.name
            && known.peer_address == request.peer_address
            && known.api_address == request.api_address
            && known.zone.as_deref().unwrap_or_default() == request.zone
    });
    if !known {
        let register = RegisterNode {
            node,
            name: lookup::name(&request.name)?,
            peer_address: request.peer_address.clone(),
            api_address: request.api_address.clone(),
            zone: (!request.zone.is_empty()).then(|| request.zone.clone()),
        };
        must_not_be_copy(services, &catalogue, node, request).await?;
        services.change(Command::RegisterNode(register)).await?;
    }
    if catalogue.nodes().get(&node).is_some_and(|known| known.state == NodeState::Away) {
        services.change(Command::SetNodeState(SetNodeState { node, state: NodeState::Active })).await?;
    }
    let capacity_bytes = request.capacity_bytes;
    let free_bytes = free_for_placement(&catalogue, node, request);
    let number = u8::try_from(request.disk_number).unwrap_or(u8::MAX);
    match catalogue.disks().get(&disk) {
        known if request.disk_missing => {
            if let Some(state) = known.and_then(|known| give_up(&catalogue, disk, known)) {
                services.change(Command::SetDiskState(SetDiskState { disk, state })).await?;
            }
        }
        // The catalogue has already given this disk up: its failure changes nothing.
        known if request.disk_failed && known.is_none_or(|known| known.state.is_gone()) => {}
        None => {
            let register = RegisterDisk { disk, node, capacity_bytes, only: true, number };
            services.change(Command::RegisterDisk(register)).await?;
        }
        Some(known) if known.state.is_gone() => {
            return Err(convert::refused(&Refusal::DiskRetired { disk }));
        }
        Some(_) if request.disk_failed => on_failed_disk(services, &catalogue, &request.api_address, disk).await?,
        // Changes of less than a sixty-fourth of the capacity do not affect placement, unless nothing is free.
        Some(known)
            if known.free_bytes.abs_diff(free_bytes) > capacity_bytes / 64
                || (known.free_bytes == 0) != (free_bytes == 0)
                || known.capacity_bytes != capacity_bytes =>
        {
            let update = UpdateDisk { disk, capacity_bytes, free_bytes, failed: false };
            services.change(Command::UpdateDisk(update)).await?;
        }
        Some(_) => {}
    }
    if !request.disk_missing {
        record_class(services, &catalogue, node, disk, request).await;
        retire_successors(services, &catalogue, node, disk).await?;
    }
    for (volume, replica) in lost {
        // One at a time. The node reports a replica again with its next registration if another change has to finish
        // first.
        if let Some(command) = upkeep::give_up(&catalogue, node, volume, replica)
            && let Err(status) = services.change(command).await
        {
            tracing::debug!(%status, %volume, %replica, "cannot give up a lost replica yet");
        }
    }
    if request.disk_stalled && catalogue.disks().get(&disk).is_some_and(|known| known.node == node) {
        leave_stalled_disk(services, disk).await?;
    }
    Ok(response(&catalogue, node))
}

/// A disk works without its class, so a failure does not fail the registration; the next one repeats the attempt.
async fn record_class(
    services: &Services,
    catalogue: &Catalogue,
    node: NodeId,
    disk: DiskId,
    request: &v1::RegisterRequest,
) {
    let Ok(class) = spec::Name::new(&request.disk_class) else { return };
    let is_own = catalogue.disks().get(&disk).is_none_or(|known| known.node == node);
    let may_record = is_own && (!request.disk_class_detected || catalogue.has_balance_settings());
    if may_record
        && catalogue.disk_class(disk) != Some(&class)
        && let Err(status) = services.change(Command::SetDiskClass(SetDiskClass { disk, class })).await
    {
        tracing::debug!(%status, %disk, "cannot record the class of a disk yet");
    }
}

/// The catalogue knows what is promised, but not what snapshots take beyond that. So it gets only the space that neither
/// takes, unless a repair may need this node.
fn free_for_placement(catalogue: &Catalogue, node: NodeId, request: &v1::RegisterRequest) -> u64 {
    let may_need_node = |placement: Placement<'_>| {
        let is_here = placement.members.iter().any(|member| member.node == node && !catalogue.is_leaving(member));
        !is_here && placement.incoming().is_none() && lacks_replica(catalogue, &placement)
    };
    let mut placements = catalogue.volumes().keys().filter_map(|volume| catalogue.placement(*volume));
    if request.promised_bytes == 0 || placements.any(may_need_node) {
        return request.free_bytes;
    }
    request.free_bytes.saturating_sub(request.promised_bytes)
}

/// Takes a failed disk out of service. At a later registration it is declared lost, which is permanent, unless a group has
/// no quorum without it. By then, the disks that have failed together with it are known too.
async fn on_failed_disk(services: &Services, catalogue: &Catalogue, address: &str, disk: DiskId) -> Result<(), Status> {
    if !is_out_of_service(&catalogue.disks()[&disk]) {
        let update = UpdateDisk { disk, capacity_bytes: 0, free_bytes: 0, failed: false };
        return services.change(Command::UpdateDisk(update)).await.map(drop);
    }
    let absent = nodes::absent(services, catalogue).await?;
    let of_device = disks_of_device(services, catalogue, address, disk).await;
    let is_needed = of_device.into_iter().any(|part| !groups_that_need(catalogue, part, &absent).is_empty());
    // The command is refused if another disk of some quorum was declared lost meanwhile.
    let lost = Command::SetDiskState(SetDiskState { disk, state: DiskState::Failed });
    if !is_needed && services.change(lost).await.is_ok() {
        return Ok(());
    }
    leave_stalled_disk(services, disk).await
}

/// The disks that fail and are revived together with this one. If the node does not say which they are, all of its disks.
async fn disks_of_device(services: &Services, catalogue: &Catalogue, address: &str, disk: DiskId) -> Vec<DiskId> {
    let node = catalogue.disks()[&disk].node;
    let of_node = catalogue.disks().iter().filter(|(_, other)| other.node == node && !other.state.is_gone());
    let mut disks: Vec<DiskId> = of_node.map(|(id, _)| *id).collect();
    if disks.len() > 1 {
        let status = nodes::status(services.tls(), node.to_string(), address.to_owned()).await;
        let devices = status.unwrap_or_default().devices;
        let path = |disk: DiskId| devices.iter().find(|device| device.disk_id == disk.to_string()).map(|it| &it.path);
        disks.retain(|other| path(*other) == path(disk));
    }
    disks
}

/// Starts as many moves as may run at a time. The next registration starts further ones, if the disk is still stalled.
async fn leave_stalled_disk(services: &Services, disk: DiskId) -> Result<(), Status> {
    for _ in 0..upkeep::REPLACEMENTS_MAX {
        let command = upkeep::leave_stalled_disk(&*services.catalogue().await?, disk, new_replica_id()?);
        let Some(command) = command else { break };
        if let Err(status) = services.change(command).await {
            tracing::debug!(%status, %disk, "cannot move a replica off a stalled disk yet");
            break;
        }
        tracing::info!(%disk, "moving a replica off a stalled disk");
    }
    Ok(())
}

/// Refuses other addresses for a node that still runs at those in the catalogue.
async fn must_not_be_copy(
    services: &Services,
    catalogue: &Catalogue,
    node: NodeId,
    request: &v1::RegisterRequest,
) -> Result<(), Status> {
    let Some(known) = catalogue.nodes().get(&node) else { return Ok(()) };
    let addresses = (&request.peer_address, &request.api_address);
    if (&known.peer_address, &known.api_address) == addresses {
        return Ok(());
    }
    for address in [&request.peer_address, &request.api_address] {
        spec::check_address(address).map_err(|error| convert::refused(&error.into()))?;
    }
    // A node that has moved is not connected before it is registered, and must not wait for its former host.
    if services.links().await.get(&node).is_none_or(|link| link.connected)
        && let Ok(Some(former)) =
            tokio::time::timeout(FORMER_WITHIN, nodes::probe_address(services.tls(), known.api_address.clone())).await
        && former.node_id == request.node_id
        // The same process may answer at both addresses.
        && (&former.peer_address, &former.api_address) != addresses
    {
        services.duplicates.note(node, known.peer_address.clone(), request.peer_address.clone());
    }
    if services.duplicates.is_known(node, &request.peer_address) {
        let message = duplicates::message(&known.peer_address, &request.peer_address);
        return Err(refuse(Code::FailedPrecondition, Reason::DuplicateIdentity, &message));
    }
    Ok(())
}

fn response(catalogue: &Catalogue, node: NodeId) -> v1::RegisterResponse {
    let disks = || catalogue.disks().iter().filter(|(_, disk)| disk.node == node);
    let expected = disks().filter(|(_, disk)| !disk.state.is_gone());
    let released = disks().filter(|(id, disk)| disk.state.is_gone() && !catalogue.disk_has_replicas(**id));
    let nodes = catalogue.peers().into_iter().map(|(node, peer)| v1::NodeAddress {
        node_id: node.to_string(),
        peer_address: peer.peer_address.to_owned(),
        api_address: peer.api_address.to_owned(),
    });
    v1::RegisterResponse {
        nodes: nodes.collect(),
        expected_disk_ids: expected.map(|(id, _)| id.to_string()).collect(),
        released_disk_ids: released.map(|(id, _)| id.to_string()).collect(),
        keeps_promises: catalogue.overcommit_percent() == spec::OVERCOMMIT_PERCENT_MIN,
        repaired_volume_ids: repaired_on(catalogue, node).iter().map(VolumeId::to_string).collect(),
    }
}

/// The next state of a disk that its node cannot open. Its replicas count again if it is back before they are created
/// elsewhere.
fn give_up(catalogue: &Catalogue, id: DiskId, disk: &Disk) -> Option<DiskState> {
    match disk.state {
        DiskState::Active => Some(DiskState::Removing),
        // No one needs it any more, and what it still has to delete counts as deleted.
        DiskState::Removing if catalogue.replica_locations().all(|place| place.disk != Some(id)) => {
            Some(DiskState::Failed)
        }
        DiskState::Removing | DiskState::Removed | DiskState::Failed => None,
    }
}

/// A node has one disk with each number. When a former one returns, the disk that replaced it is declared lost or
/// removed.
async fn retire_successors(
    services: &Services,
    catalogue: &Catalogue,
    node: NodeId,
    disk: DiskId,
) -> Result<(), Status> {
    let Some(known) = catalogue.disks().get(&disk).filter(|known| !known.state.is_gone()) else { return Ok(()) };
    let replaces = |id: DiskId, other: &Disk| id != disk && (other.node, other.number) == (node, known.number);
    let others = catalogue.disks().iter().filter(|(id, other)| replaces(**id, other) && !other.state.is_gone());
    let others: Vec<DiskId> = others.map(|(id, _)| *id).collect();
    let Some(address) = catalogue.nodes().get(&node).map(|node| node.api_address.clone()) else { return Ok(()) };
    if others.is_empty() {
        return Ok(());
    }
    // The registration may be a late request of a process that has ended since: ask the node which disks it has now.
    if !nodes::serves_from(services.tls(), node, address, disk).await {
        return Ok(());
    }
    if known.state == DiskState::Removing {
        services.change(Command::SetDiskState(SetDiskState { disk, state: DiskState::Active })).await?;
    }
    for other in others {
        // This is refused if the disk has the last replica of something: its data is then moved to other disks first.
        let lost = SetDiskState { disk: other, state: DiskState::Failed };
        if services.change(Command::SetDiskState(lost)).await.is_err() {
            services.change(Command::SetDiskState(SetDiskState { disk: other, state: DiskState::Removing })).await?;
        }
        tracing::info!(%node, %disk, former = %other, "a former disk returned, giving up the disk that replaced it");
    }
    Ok(())
}

fn parse_lost_replica(lost: &v1::LostReplica) -> Result<(VolumeId, ReplicaId), Status> {
    Ok((convert::parse("volume_id", &lost.volume_id)?, convert::parse("replica_id", &lost.replica_id)?))
}
