//! Takes disks out of use, and back. The disks of the shards of one device change together.

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::availability::groups_that_need;
use holdfast_storage_node_metadata::catalogue::{Catalogue, DiskState, VolumeState};
use holdfast_storage_node_metadata::command::{Command, SetDiskState};
use holdfast_storage_node_metadata::pairs::{self, Pair};
use holdfast_types::id::{DiskId, NodeId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

use super::services::Services;
use super::{convert, guards, lookup, nodes, quorum, replicas, room};

pub(super) async fn set(
    services: &Services,
    request: &v1::SetDiskLifeRequest,
) -> Result<v1::SetDiskLifeResponse, Status> {
    let state = match request.life() {
        v1::DiskLife::Active => DiskState::Active,
        v1::DiskLife::Removing => DiskState::Removing,
        v1::DiskLife::Lost => DiskState::Failed,
        v1::DiskLife::Removed | v1::DiskLife::Unspecified => {
            let message = "life: must be ACTIVE, REMOVING or LOST; an empty disk becomes REMOVED automatically";
            return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, message));
        }
    };
    let catalogue = services.catalogue().await?;
    let disks = find(services, &catalogue, &request.disk).await?;
    if state == DiskState::Failed {
        declare_lost(services, &catalogue, &disks).await?;
    } else {
        if disks.len() > 1 {
            rehearse(&catalogue, &disks, state)?;
        }
        if state == DiskState::Removing && catalogue.disks()[&disks[0]].state != state {
            room::must_allow_removal(services, disks.iter().copied().collect()).await?;
        }
        for disk in &disks {
            services.change(Command::SetDiskState(SetDiskState { disk: *disk, state })).await?;
        }
    }
    let catalogue = services.catalogue().await?;
    let placed = catalogue.placed();
    let mut views = disks.iter().filter_map(|disk| {
        let placed = placed.get(disk).copied().unwrap_or_default();
        Some(convert::disk(&catalogue, *disk, catalogue.disks().get(disk)?, placed))
    });
    Ok(v1::SetDiskLifeResponse { disk: views.next(), same_device: views.collect() })
}

async fn declare_lost(services: &Services, catalogue: &Catalogue, disks: &[DiskId]) -> Result<(), Status> {
    for disk in disks {
        guards::must_not_serve(services, catalogue, *disk).await?;
    }
    let pairs = pairs_that_can_go_on(services, catalogue, disks).await;
    let plan = |catalogue: &Catalogue, disk: &DiskId| {
        pairs::declare_lost(catalogue, *disk, &pairs).map_err(|refusal| convert::refused(&refusal))
    };
    let mut plans = disks.iter().map(|disk| plan(catalogue, disk)).collect::<Result<Vec<_>, Status>>()?;
    catalogue.preview_all(plans.concat()).map_err(|refusal| convert::refused(&refusal))?;
    must_keep_present_quorums(services, catalogue, disks, &pairs).await?;
    for (disk, removals) in disks.iter().zip(&mut plans) {
        removals.pop();
        for removal in removals.drain(..) {
            services.change(removal).await?;
        }
        // The last command is permanent and not checked when it is applied, so it is planned again just before.
        let rest = plan(&*services.catalogue().await?, disk)?;
        for command in rest {
            services.change(command).await?;
        }
    }
    Ok(())
}

/// The catalogue counts on nodes that are not connected. But one of those may be the lost one, and this disk the one that
/// can be brought back.
async fn must_keep_present_quorums(
    services: &Services,
    catalogue: &Catalogue,
    disks: &[DiskId],
    pairs: &[Pair],
) -> Result<(), Status> {
    let absent = quorum::absent(&nodes::list(services).await?.nodes);
    let disks = disks.iter().filter(|disk| !catalogue.disks()[disk].state.is_gone());
    let mut groups: Vec<VolumeId> = disks.flat_map(|disk| groups_that_need(catalogue, *disk, &absent)).collect();
    groups.retain(|group| catalogue.volumes().get(group).is_some_and(|volume| volume.state == VolumeState::Ready));
    groups.retain(|group| pairs.iter().all(|pair| pair.volume != *group));
    let Some(volumes) = quorum::name_groups(catalogue, &groups) else { return Ok(()) };
    let message = format!(
        "there is no quorum without this disk for {volumes}, because other replicas are missing too; start their nodes \
         first, or salvage or delete such a volume; see: holdfast explain cluster"
    );
    Err(refuse(Code::FailedPrecondition, Reason::LosesQuorum, &message))
}

/// The volumes with two replicas, one of them on these disks, whose other replica answers that it can go on alone.
async fn pairs_that_can_go_on(services: &Services, catalogue: &Catalogue, disks: &[DiskId]) -> Vec<Pair> {
    let pair_of = |volume: &VolumeId| disks.iter().find_map(|disk| Pair::without_disk(catalogue, *volume, *disk));
    let mut pairs: Vec<Pair> = catalogue.volumes().keys().filter_map(pair_of).collect();
    let volumes: Vec<_> = pairs.iter().map(|pair| (pair.volume, &catalogue.volumes()[&pair.volume])).collect();
    let answers = replicas::ask(services, catalogue, &volumes, false).await;
    pairs.retain(|pair| answers.get(&pair.survivor.replica.to_string()).is_some_and(|it| quorum::can_go_on(pair, it)));
    pairs
}

/// The disk that is named, then the others of its device. Only a node that answers says which these are.
async fn find(services: &Services, catalogue: &Catalogue, requested: &str) -> Result<Vec<DiskId>, Status> {
    let in_use = |node: NodeId| {
        let disks = catalogue.disks().iter().filter(move |(_, disk)| disk.node == node && !disk.state.is_gone());
        disks.map(|(id, _)| *id)
    };
    let named = lookup::disk(catalogue, requested);
    let any_of_node = || catalogue.node_named(requested).and_then(|(node, _)| in_use(node).next());
    let Some(first) = named.as_ref().ok().copied().or_else(any_of_node) else { return named.map(|disk| vec![disk]) };
    let node = catalogue.disks()[&first].node;
    let mut others: Vec<DiskId> = in_use(node).filter(|disk| *disk != first).collect();
    let count = others.len();
    if let Some(known) = catalogue.nodes().get(&node).filter(|_| count > 0) {
        let status = nodes::status(services.tls(), node.to_string(), known.api_address.clone()).await;
        let devices = status.unwrap_or_default().devices;
        let path = |disk: DiskId| devices.iter().find(|device| device.disk_id == disk.to_string()).map(|it| &it.path);
        others.retain(|disk| path(first).is_some() && path(*disk) == path(first));
    }
    match named {
        // The name of a node stands for its only device.
        Err(refusal) if others.len() < count => Err(refusal),
        _ => Ok([vec![first], others].concat()),
    }
}

/// Refuses the change unless all disks accept it: an empty one that is being removed is gone at once, and for good.
fn rehearse(catalogue: &Catalogue, disks: &[DiskId], state: DiskState) -> Result<(), Status> {
    let mut steps: Vec<(DiskId, DiskState)> = disks.iter().map(|disk| (*disk, state)).collect();
    if state == DiskState::Removing {
        // Once more, now that no replica can move to another one of them.
        steps.extend(disks.iter().flat_map(|disk| [(*disk, DiskState::Active), (*disk, state)]));
    }
    let commands = steps.into_iter().map(|(disk, state)| Command::SetDiskState(SetDiskState { disk, state }));
    catalogue.preview_all(commands).map_err(|refusal| convert::refused(&refusal))
}
