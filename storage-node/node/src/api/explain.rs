//! Explains why a volume, a node, a disk or the cluster is not in its desired state. Runs at the metadata leader.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_reasons::Reason;
use holdfast_service_names::pool_of;
use holdfast_storage_node_metadata::availability::{is_former_disk, is_out_of_service, lacks_quorum};
use holdfast_storage_node_metadata::balance::plan::problems;
use holdfast_storage_node_metadata::catalogue::{Catalogue, DiskState, ReplicaLocation};
use holdfast_storage_node_metadata::reason::{Explanation, explain_metadata, explain_nodes, explain_volume};
use holdfast_types::id::{DiskId, VolumeId};
use holdfast_types::units::format_size;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

use super::services::Services;
use super::volume_health::{judge_volume, places};
use super::{advice, convert, doubts, health, holds, lookup, nodes, quorum, replicas, snapshots};

/// Volumes whose replicas are asked for one answer. The list of volumes has the reason of each.
const INSPECTED_VOLUMES_MAX: usize = 1000;

pub(super) async fn explain(services: &Services, request: &v1::ExplainRequest) -> Result<Vec<v1::Reason>, Status> {
    let catalogue = services.catalogue().await?;
    match request.kind() {
        v1::SubjectKind::Cluster => cluster(services, &catalogue).await,
        v1::SubjectKind::Volume => volume(services, &catalogue, &request.name).await,
        v1::SubjectKind::Node => node(services, &catalogue, &request.name).await,
        v1::SubjectKind::Disk => disk(services, &catalogue, &request.name).await,
        v1::SubjectKind::Unspecified => {
            let message = "kind: must be CLUSTER, NODE, VOLUME or DISK";
            Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, message))
        }
    }
}

async fn cluster(services: &Services, catalogue: &Catalogue) -> Result<Vec<v1::Reason>, Status> {
    let listed = nodes::list(services).await?;
    let volumes = catalogue.volumes().keys().flat_map(|id| explain_volume(catalogue, *id));
    let own = explain_metadata(catalogue).into_iter();
    let planned = own.chain(of_nodes(catalogue, &listed.nodes)).chain(volumes).map(convert::explanation).collect();
    let planned = with_obstacles(services, catalogue, &listed.nodes, planned, |_| true).await;
    let planned = advice::correct(catalogue, &listed.nodes, planned.into_iter());
    let nodes = listed.nodes.into_iter().flat_map(|node| node.reasons);
    Ok(listed.catalogue.into_iter().chain(nodes).chain(planned).chain(unserved(services, catalogue).await).collect())
}

/// Of the volumes with a replica at such a place, those with an [`obstacle`] get that in place of what is planned for them.
async fn with_obstacles(
    services: &Services,
    catalogue: &Catalogue,
    nodes: &[v1::ClusterNode],
    planned: Vec<v1::Reason>,
    there: impl Fn(&ReplicaLocation) -> bool,
) -> Vec<v1::Reason> {
    let is_there = |id: &VolumeId| catalogue.placement(*id).is_some_and(|group| group.members.iter().any(&there));
    let mut planned = with_loads(services, catalogue.group_ids().filter(is_there).collect(), planned).await;
    let absent = quorum::absent(nodes);
    let mut volumes: Vec<_> = catalogue.volumes().iter().map(|(id, volume)| (*id, volume)).collect();
    volumes.retain(|(_, volume)| places(volume).any(|place| there(&place)));
    volumes.retain(|(id, volume)| volume.replacement.is_some() || lacks_quorum(catalogue, *id, &absent));
    volumes.truncate(INSPECTED_VOLUMES_MAX);
    let answers = replicas::ask(services, catalogue, &volumes, false).await;
    let mut reasons = Vec::new();
    for (id, volume) in volumes {
        let mut view = convert::volume(catalogue, id, volume);
        judge_volume(catalogue, volume, &mut view, &answers);
        reasons.extend(obstacle(&view));
    }
    let subjects: BTreeSet<String> = reasons.iter().map(|reason| reason.subject.clone()).collect();
    planned.retain(|reason| !subjects.contains(&reason.subject));
    reasons.extend(planned);
    reasons
}

/// Adds what only the loads show of these groups: how far their moves are, and which replicas are not where they belong.
async fn with_loads(services: &Services, groups: Vec<VolumeId>, mut planned: Vec<v1::Reason>) -> Vec<v1::Reason> {
    let surveyed = services.plan(move |catalogue, loads| {
        let bytes_left = catalogue.moves().filter(|placement| !placement.is_cancelling()).filter_map(|placement| {
            let copied_bytes = loads.incoming(placement.volume, placement.target()?.disk?).copied_bytes;
            let left = loads.footprint_bytes(placement.volume).saturating_sub(copied_bytes);
            Some((catalogue.subject_of(placement.volume), left))
        });
        (bytes_left.collect::<BTreeMap<String, u64>>(), problems(catalogue, loads, groups.into_iter()))
    });
    // If this node has just ceased to lead, the rest of the answer is still true.
    let (bytes_left, problems) = surveyed.await.unwrap_or_default();
    for reason in planned.iter_mut().filter(|reason| reason.code == Reason::Moving.code()) {
        if let Some(bytes) = bytes_left.get(&reason.subject) {
            reason.message = format!("{}; {} are left to copy", reason.message, format_size(*bytes));
        }
    }
    for blocked in problems.iter().filter(|problem| problem.code == Reason::NowhereToGo) {
        planned.retain(|reason| reason.subject != blocked.subject || reason.code != Reason::ReplacementDue.code());
    }
    planned.extend(problems.into_iter().map(convert::explanation));
    planned
}

/// Why no change of the volume's replicas ends by waiting.
fn obstacle(view: &v1::Volume) -> Option<v1::Reason> {
    let codes = [Reason::QuorumLost.code(), Reason::NodeOutdated.code()];
    let of_replicas = view.replicas.iter().filter_map(|replica| replica.reason.as_ref());
    view.reason.iter().chain(of_replicas).find(|reason| codes.contains(&reason.code.as_str())).cloned()
}

/// The volumes of pools that no server serves.
async fn unserved(services: &Services, catalogue: &Catalogue) -> impl Iterator<Item = v1::Reason> + use<> {
    let volumes = catalogue.volumes().iter().filter(|(_, volume)| pool_of(&volume.labels).is_some());
    let volumes: Vec<_> = volumes.map(|(id, volume)| (*id, volume)).collect();
    let named =
        |reason: v1::Reason| v1::Reason { message: format!("{}: {}", reason.subject, reason.message), ..reason };
    replicas::ask(services, catalogue, &volumes, false).await.into_values().filter_map(|it| it.unserved).map(named)
}

async fn volume(services: &Services, catalogue: &Catalogue, name: &str) -> Result<Vec<v1::Reason>, Status> {
    let (id, volume) = lookup::volume(catalogue, name)?;
    let view = replicas::inspect(services, catalogue, id, volume).await;
    let planned = match obstacle(&view) {
        Some(obstacle) => vec![obstacle],
        None => {
            let planned = explain_volume(catalogue, id).into_iter().map(convert::explanation).collect();
            with_loads(services, vec![id], planned).await
        }
    };
    let names = catalogue.nodes().iter().map(|(id, node)| (id.to_string(), node.name.to_string())).collect();
    let repairs = view.replicas.iter().flat_map(|replica| {
        let repair = replica.repair.clone().unwrap_or_default();
        health::repair_reasons(&view.name, &replica.node_name, &repair, &names)
    });
    let reported =
        repairs.chain(health::contents_differ(&view)).chain(snapshots::few_left(&view)).chain(holds::reason(&view));
    let nodes = nodes::list(services).await?.nodes;
    let members = &view.replicas[..volume.members.len()];
    let reported: Vec<v1::Reason> =
        health::lacks_space(&view.name, members, &nodes).into_iter().chain(reported).collect();
    let has_replica = |node: &v1::ClusterNode| view.replicas.iter().any(|replica| replica.node_id == node.node_id);
    let of_nodes = nodes.iter().filter(|node| has_replica(node)).flat_map(|node| node.reasons.clone());
    let subject = format!("volume/{}", view.name);
    let concerns_volume = |reason: &v1::Reason| {
        let is_of_replica = doubts::is_doubt(reason) || reason.code == Reason::NoSpace.code();
        reason.code == Reason::NodeSlow.code() || is_of_replica && reason.subject == subject
    };
    let of_nodes: Vec<v1::Reason> = of_nodes.filter(concerns_volume).collect();
    // The plan says more about a replica that is not created yet, such as why its node refuses it.
    let is_creation = |reason: &v1::Reason| {
        reason.code == Reason::WaitingForReplica.code() || reason.code == Reason::ReplicaRefused.code()
    };
    let is_creation_planned = planned.iter().any(is_creation);
    let is_repeated = |reason: &v1::Reason| planned.contains(reason) || is_creation_planned && is_creation(reason);
    let is_moving_well =
        |replica: &v1::ReplicaStatus| replica.moving_in && replica.condition() == v1::ReplicaCondition::Learner;
    let judged =
        view.replicas.into_iter().filter(|replica| !is_moving_well(replica)).filter_map(|replica| replica.reason);
    let judged: Vec<v1::Reason> = judged.filter(|reason| !is_repeated(reason)).collect();
    let reasons = planned.into_iter().chain(view.unserved).chain(judged).chain(reported).chain(of_nodes);
    Ok(advice::correct(catalogue, &nodes, reasons))
}

async fn node(services: &Services, catalogue: &Catalogue, name: &str) -> Result<Vec<v1::Reason>, Status> {
    convert::given("name", name)?;
    let subject = format!("node/{name}");
    let nodes = nodes::list(services).await?.nodes;
    let node = nodes.iter().find(|node| node.name == name || node.node_id == name).cloned();
    let node = node.ok_or_else(|| lookup::unknown_node(name))?;
    let planned =
        of_nodes(catalogue, std::slice::from_ref(&node)).into_iter().filter(|reason| reason.subject == subject);
    let id = catalogue.node_named(&node.name).map(|(id, _)| id);
    let there = |place: &ReplicaLocation| Some(place.node) == id;
    let moves = with_obstacles(services, catalogue, &nodes, explain_places(catalogue, there), there).await;
    let reasons = node.reasons.into_iter().chain(planned.map(convert::explanation)).chain(moves);
    Ok(advice::correct(catalogue, &nodes, reasons))
}

/// What the catalogue says of nodes. A stalled or failed disk reports no free space to it, but more disks would not help.
fn of_nodes(catalogue: &Catalogue, nodes: &[v1::ClusterNode]) -> Vec<Explanation> {
    let is_stalled =
        |node: &&v1::ClusterNode| node.reasons.iter().any(|reason| reason.code == Reason::DiskStalled.code());
    let mut stalled: Vec<String> = nodes.iter().filter(is_stalled).map(|node| format!("node/{}", node.name)).collect();
    let failed = catalogue.disks().values().filter(|disk| is_out_of_service(disk));
    stalled.extend(failed.map(|disk| format!("node/{}", catalogue.node_label(disk.node))));
    let mut reasons = explain_nodes(catalogue);
    reasons.retain(|reason| reason.code != Reason::NoSpace || !stalled.contains(&reason.subject));
    reasons
}

async fn disk(services: &Services, catalogue: &Catalogue, name: &str) -> Result<Vec<v1::Reason>, Status> {
    let disk = lookup::disk(catalogue, name).or_else(|refusal| lookup::lost_disk(catalogue, name).ok_or(refusal))?;
    let (node_id, subject) = (catalogue.disks()[&disk].node.to_string(), format!("disk/{disk}"));
    let nodes = nodes::list(services).await?.nodes;
    let there = |place: &ReplicaLocation| place.disk == Some(disk);
    let moves = with_obstacles(services, catalogue, &nodes, explain_places(catalogue, there), there).await;
    let node = nodes.iter().find(|node| node.node_id == node_id).cloned();
    let concerns_disk = |reason: &v1::Reason| reason.subject == subject || reason.code == Reason::NodeSlow.code();
    let reported = node.into_iter().flat_map(|node| node.reasons).filter(concerns_disk);
    Ok(advice::correct(catalogue, &nodes, reported.chain(disk_reason(catalogue, disk)).chain(moves)))
}

fn disk_reason(catalogue: &Catalogue, disk: DiskId) -> Option<v1::Reason> {
    let known = catalogue.disks().get(&disk)?;
    let node = catalogue.node_label(known.node);
    let (code, message) = match known.state {
        DiskState::Active => return None,
        DiskState::Removing if is_former_disk(catalogue, disk) => {
            let message = format!("{node} runs with another disk in place of {disk}, which still has replicas");
            let action = "do not erase the former disk before all volumes are healthy";
            return Some(convert::reason(Reason::DiskMissing, message, action, format!("disk/{disk}")));
        }
        DiskState::Removing => {
            let message = format!("disk {disk} of {node} is being removed: its data is moving to other disks");
            (Reason::DiskRemoving, message)
        }
        DiskState::Removed => (Reason::DiskRemoved, format!("disk {disk} of {node} was removed permanently")),
        DiskState::Failed => {
            let message = format!("disk {disk} of {node} is permanently lost: it failed or was declared lost");
            let action = "keep the disk, if it still exists, until all volumes are healthy";
            return Some(convert::reason(Reason::DiskLost, message, action, format!("disk/{disk}")));
        }
    };
    Some(convert::reason(code, message, "", format!("disk/{disk}")))
}

/// Replicas that are moving or will move, of each volume with a replica at such a place, and deletions that the place's
/// node still has to do.
fn explain_places(catalogue: &Catalogue, there: impl Fn(&ReplicaLocation) -> bool) -> Vec<v1::Reason> {
    let ids = catalogue.volumes().keys().copied().chain([catalogue.metadata_id()]);
    let concerned = ids.filter_map(|id| catalogue.placement(id)).filter(|placement| {
        let incoming = placement.incoming().map(|new| ReplicaLocation::from(new.member));
        placement.members.iter().chain(&incoming).any(&there)
    });
    let moves = concerned.flat_map(|placement| match placement.volume {
        id if id == catalogue.metadata_id() => explain_metadata(catalogue),
        id => explain_volume(catalogue, id),
    });
    let mut reasons: Vec<v1::Reason> = moves.map(convert::explanation).collect();
    for (replica, tombstone) in catalogue.tombstones() {
        if there(&ReplicaLocation { replica: *replica, node: tombstone.node, disk: Some(tombstone.disk) }) {
            let (what, node) = (catalogue.volume_label(tombstone.volume), catalogue.node_label(tombstone.node));
            let message = format!("waiting for {node} to delete a former replica of {what}");
            let action = "if the node is down, start it";
            let subject = format!("disk/{}", tombstone.disk);
            reasons.push(convert::reason(Reason::WaitingForDeletion, message, action, subject));
        }
    }
    reasons
}
