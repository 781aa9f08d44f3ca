//! Checks before data is given up: a volume is deleted, or a disk is declared lost.

use std::collections::BTreeSet;

use holdfast_reasons::Reason;
use holdfast_service_names::{Part, pool_of, server_address};
use holdfast_storage_node_metadata::availability::lacks_quorum;
use holdfast_storage_node_metadata::catalogue::{Catalogue, Volume, VolumeState};
use holdfast_types::id::{DiskId, VolumeId};
use holdfast_wire_api::labels::{RESTORE_LABEL, SALVAGED_LABEL};
use holdfast_wire_api::refusal::refuse;
use tonic::{Code, Status};

use super::services::Services;
use super::volume_health::{Answers, latest_of, leader_of, places};
use super::{nodes, replicas};

/// Refuses to declare a disk lost while its node serves from it.
pub(super) async fn must_not_serve(services: &Services, catalogue: &Catalogue, disk: DiskId) -> Result<(), Status> {
    let Some(known) = catalogue.disks().get(&disk) else { return Ok(()) };
    let Some(node) = catalogue.nodes().get(&known.node) else { return Ok(()) };
    if !nodes::serves_from(services.tls(), known.node, node.api_address.clone(), disk).await {
        return Ok(());
    }
    let message = format!(
        "node {} serves from this disk, so it is not lost: stop the node first, or move the disk's data with: holdfast \
         disk remove {disk}",
        node.name
    );
    Err(refuse(Code::FailedPrecondition, Reason::DiskServes, &message))
}

/// Refuses to delete a volume that is attached or has snapshots, according to its leader.
pub(super) async fn must_be_unused(
    services: &Services,
    catalogue: &Catalogue,
    (id, volume): (VolumeId, &Volume),
    force: bool,
) -> Result<(), Status> {
    // With `force`, a missing answer permits the deletion, so a node that has just come back must be heard.
    if force {
        services.silent_peers.forget();
    }
    let answers = replicas::ask_leader(services, catalogue, id, volume).await;
    // Without a quorum, an attachment cannot be ended and a snapshot cannot be deleted.
    if leader_of(volume, &answers).is_none() && is_given_up(catalogue, id) {
        return check_unused(catalogue, volume, &Answers::new(), force);
    }
    check_unused(catalogue, volume, &answers, force)
}

/// Whether the volume's quorum is not expected back: its disks or nodes are gone, or it was salvaged.
fn is_given_up(catalogue: &Catalogue, id: VolumeId) -> bool {
    let prefix = id.to_string();
    let is_copy = |other: &Volume| {
        let origin = other.labels.get(SALVAGED_LABEL);
        origin.is_some_and(|origin| origin.starts_with(&prefix)) && !other.labels.contains_key(RESTORE_LABEL)
    };
    lacks_quorum(catalogue, id, &BTreeSet::new()) || catalogue.volumes().values().any(is_copy)
}

/// A volume that is not created yet, or has lost all its replicas, can be deleted without a leader. For any other, the
/// only replica that knows of an attachment may be unreachable: it is then deleted only with `force`.
fn check_unused(catalogue: &Catalogue, volume: &Volume, answers: &Answers, force: bool) -> Result<(), Status> {
    let refuse = |reason, message: String| Err(refuse(Code::FailedPrecondition, reason, &message));
    let (name, latest) = (&volume.name, latest_of(volume, answers));
    // A server holds every volume of its pool, whether anybody uses it or not.
    let is_server = |holder: &str| pool_of(&volume.labels).is_some_and(|pool| server_address(pool, holder).is_some());
    let holders = latest.into_iter().flat_map(|latest| latest.holders()).filter(|it| !is_server(&it.holder));
    let holder = holders.map(|attachment| attachment.holder).collect::<Vec<_>>().join(", ");
    let count = latest.map_or(0, |latest| latest.snapshots.len());
    if !holder.is_empty() {
        return refuse(Reason::Attached, format!("volume {name} is attached to {holder}; detach it first"));
    }
    if count > 0 {
        // The snapshot of a store is of no use once a part lacks it.
        let store = Part::of(&volume.labels).filter(|part| part.kind.has_parts());
        let owner = store.map_or_else(|| name.to_string(), |part| format!("{}/{}", part.kind.command(), part.service));
        let message = format!(
            "volume {name} has {count} snapshots, which would be deleted too; delete them first with: holdfast \
             snapshot delete {owner} SNAPSHOT"
        );
        return refuse(Reason::HasSnapshots, message);
    }
    let may_know = volume.state == VolumeState::Ready && places(volume).any(|place| catalogue.counts(&place));
    if leader_of(volume, answers).is_none() && may_know && !force {
        let message = format!(
            "too few replicas of volume {name} answer to know whether it is attached or has snapshots: start their \
             nodes, save its data with `holdfast volume salvage {name} --to NEW`, or delete it anyway with: \
             holdfast volume delete {name} --force"
        );
        return refuse(Reason::VolumeUnavailable, message);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_wire_api::refusal::reason;
    use holdfast_wire_api::v1;

    use super::super::volume_health::tests::World;
    use super::*;

    fn check(world: &World, answers: Vec<v1::LocalReplica>, force: bool) -> Result<(), Reason> {
        let answers = answers.into_iter().map(|answer| (answer.replica_id.clone(), answer)).collect();
        let checked = check_unused(&world.catalogue, world.volume(), &answers, force);
        checked.map_err(|refusal| reason(&refusal).unwrap().as_str().parse().unwrap())
    }

    #[test]
    fn a_volume_in_use_is_not_deleted_even_by_force() {
        let world = World::new();
        for force in [false, true] {
            let attached = v1::LocalReplica { attached_to: "host-1".into(), ..world.leader() };
            assert_eq!(check(&world, vec![attached], force), Err(Reason::Attached));
            let with_snapshot = v1::LocalReplica { snapshots: vec![v1::Snapshot::default()], ..world.leader() };
            assert_eq!(check(&world, vec![with_snapshot], force), Err(Reason::HasSnapshots));
            assert_eq!(check(&world, vec![world.leader()], force), Ok(()));
        }
    }

    #[test]
    fn without_a_leader_only_a_volume_without_data_is_deleted_unless_forced() {
        let mut world = World::new();
        let unknown = Err(Reason::VolumeUnavailable);
        assert_eq!((check(&world, vec![], false), check(&world, vec![world.follower(1)], false)), (unknown, unknown));
        assert_eq!(check(&world, vec![world.follower(1)], true), Ok(()));
        let attached = v1::LocalReplica { attached_to: "host-1".into(), ..world.follower(1) };
        assert_eq!(check(&world, vec![attached], true), Err(Reason::Attached), "a follower knows of the attachment");
        (0..3).for_each(|disk| world.lose(disk));
        assert_eq!(check(&world, vec![], false), Ok(()), "all its replicas are lost");
        assert_eq!(check(&World::creating(), vec![], false), Ok(()), "it never had data");
    }
}
