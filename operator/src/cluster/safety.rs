//! Decides whether a part of a storage cluster may be taken down or deleted now. Every deletion, replacement, update
//! and disruption budget needs the permission of this module. Pure.
//!
//! Data is deleted only if the metadata plane reports that nothing needs it. If the metadata plane does not answer,
//! the change is refused. A cluster that was never bootstrapped has no data.

use holdfast_reasons::Reason;
use holdfast_wire_api::v1;

use super::bootstrap::{Record, Reported};
use super::observed::{Catalogue, Disk, Observed};
use super::validate::ValidCluster;
use crate::bugs;

/// Most names in one message.
pub const NAMED_MAX: usize = 5;
const SILENT: &str = "the metadata plane does not answer";

/// The change that needs permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Take down any one storage node for a while: Kubernetes drains its node.
    Drain,
    /// Replace this pod by another one with the same disk.
    Replace { pod: &'a str },
    /// Replace this pod, so that it opens its changed disks. Unlike an update, this does not wait for replicas that may
    /// need those very disks.
    ReopenDisks { pod: &'a str },
    /// Delete the claim of this storage node, and with it the disk.
    DeleteDisk { member: &'a str },
    /// Give up the former disk of this storage node, so that it joins with its new, empty one.
    JoinEmpty { member: &'a str },
    /// Bootstrap a new storage cluster on the existing disks.
    Bootstrap,
}

/// # Errors
/// Why the change is refused, for people.
pub fn may(change: Change<'_>, cluster: &ValidCluster, observed: &Observed) -> Result<(), String> {
    match change {
        Change::Drain if observed.record.is_some() => {
            let catalogue = observed.known().ok_or(SILENT)?;
            // The disruption budget counts ready pods, including those that have not joined the cluster yet.
            let is_missed = |node: &&v1::ClusterNode| node.state() == v1::NodeState::Active && !node.connected;
            match catalogue.nodes.iter().find(is_missed) {
                Some(node) => Err(format!("{} is not connected", node.name)),
                None => whole(catalogue),
            }
        }
        Change::Drain => match former_disk(cluster, observed) {
            Some((_, disk)) => {
                Err(format!("the disk of {} may belong to a storage cluster that was not recognised yet", disk.claim))
            }
            None => Ok(()),
        },
        Change::Bootstrap => match former_disk(cluster, observed) {
            Some((name, disk)) => Err(format!(
                "the disk {name} of {} may contain data of a former storage cluster: restore the disk to its storage \
                 node, or delete the PersistentVolume to create a new cluster",
                disk.claim
            )),
            None => Ok(()),
        },
        Change::Replace { pod } | Change::ReopenDisks { pod } => {
            if observed.is_claim_leaving(&cluster.layout.claim_of(pod)) {
                return Err(format!(
                    "somebody deleted the claim of {pod}, and its disk is deleted when the pod ends: delete the pod \
                     yourself while every volume is Healthy"
                ));
            }
            // Replacing a pod that is down makes nothing worse, and the new template may repair it.
            if !is_up(observed, pod) {
                return Ok(());
            }
            if let Some((name, _)) = cluster.members().into_iter().find(|(name, _)| !is_up(observed, name)) {
                return Err(format!("{name} is not available yet"));
            }
            let catalogue = observed.known().ok_or(SILENT)?;
            match change {
                _ if !cluster.require_healthy_volumes => Ok(()),
                Change::ReopenDisks { .. } => keeps_quorums(catalogue, pod),
                _ => whole(catalogue),
            }
        }
        Change::DeleteDisk { member } => {
            let state = observed.known().ok_or(SILENT)?.state_of(member);
            if state != Some(v1::NodeState::Removed) {
                return Err(format!("{member} is still a member of the storage cluster"));
            }
            if observed.pods.contains_key(member) { Err(format!("{member} still has a pod")) } else { Ok(()) }
        }
        Change::JoinEmpty { member } => {
            // Before the bootstrap is complete, empty disks are expected.
            let is_bootstrapped = observed.record.as_ref().is_some_and(Record::is_bootstrapped);
            if !is_bootstrapped || bugs::EMPTY_DISK_JOINS.is_planted() {
                return Ok(());
            }
            let catalogue = observed.known().ok_or(SILENT)?;
            let has_disk = |node: &v1::ClusterNode| node.disks.iter().any(|disk| disk.life() == v1::DiskLife::Active);
            if !catalogue.node(member).is_some_and(has_disk) {
                return Ok(());
            }
            if catalogue.is_at_risk && catalogue.node(member).is_some_and(|node| node.metadata_member) {
                return Err(format!("the catalogue needs the replica on the former disk of {member}"));
            }
            match catalogue.volumes.iter().find(|volume| !does_without(volume, member)) {
                Some(volume) => Err(format!("volume {} needs the replica on the former disk of {member}", volume.name)),
                None => Ok(()),
            }
        }
    }
}

/// A disk that may contain data of a former storage cluster. A disk that was kept contains the data of its storage
/// node, unless the storage node that uses it now reports it as empty.
fn former_disk<'a>(cluster: &ValidCluster, observed: &'a Observed) -> Option<(&'a String, &'a Disk)> {
    observed.disks.iter().find(|(_, disk)| {
        let reported = cluster.layout.pod_of(&disk.claim).and_then(|member| observed.reported.get(member));
        disk.kept.is_some() && (disk.released || !matches!(reported, Some(Reported::Empty { .. })))
    })
}

/// Whether a majority of the volume's replicas is healthy on other nodes.
fn does_without(volume: &v1::Volume, member: &str) -> bool {
    // The new replica of a move is healthy once it votes.
    let voters = volume.replicas.iter().filter(|replica| replica.healthy || !replica.moving_in).count();
    let elsewhere = volume.replicas.iter().filter(|replica| replica.healthy && replica.node_name != member).count();
    let has_replica = volume.replicas.iter().any(|replica| replica.node_name == member);
    !has_replica || 2 * elsewhere > voters
}

/// Refuses if a degraded volume depends on a working replica on this storage node. A healthy volume with one or two
/// replicas pauses during the restart, as it does during an update.
fn keeps_quorums(catalogue: &Catalogue, member: &str) -> Result<(), String> {
    let depends = |volume: &&v1::Volume| {
        let works_here = volume.replicas.iter().any(|replica| replica.healthy && replica.node_name == member);
        volume.health() == v1::VolumeHealth::Degraded && works_here && !does_without(volume, member)
    };
    match catalogue.volumes.iter().find(depends) {
        Some(volume) => Err(format!("volume {} would have no quorum during the restart", volume.name)),
        None => Ok(()),
    }
}

/// Whether the storage node serves, as far as it is known.
pub fn is_up(observed: &Observed, member: &str) -> bool {
    let connected = observed.known().is_none_or(|known| known.node(member).is_some_and(|node| node.connected));
    observed.pods.get(member).is_some_and(|pod| pod.ready && !pod.terminating) && connected
}

fn whole(catalogue: &Catalogue) -> Result<(), String> {
    if bugs::DRAINS_WHILE_DEGRADED.is_planted() {
        return Ok(());
    }
    // The catalogue comes first: losing it would mean losing every volume.
    if let Some(why) = catalogue.lacks.as_ref().filter(|_| !bugs::DRAINS_WITHOUT_CATALOGUE.is_planted()) {
        return Err(why.clone());
    }
    let lacks =
        |volume: &&v1::Volume| volume.state() == v1::VolumeState::Ready && volume.health() != v1::VolumeHealth::Healthy;
    let mut lacking = catalogue.volumes.iter().filter(lacks);
    let Some(first) = lacking.next() else { return Ok(()) };
    Err(match lacking.count() {
        0 => format!("volume {} does not have all its replicas", first.name),
        more => format!("volume {} and {more} more do not have all their replicas", first.name),
    })
}

/// Whether all disks of the cluster may be deleted. `catalogue`: the answer of the metadata plane.
///
/// # Errors
/// Why not: reason and message of the condition `DeletionBlocked`.
pub fn may_erase<E: std::fmt::Display>(catalogue: &Result<Catalogue, E>) -> Result<(), (Reason, String)> {
    let volumes = match catalogue {
        Ok(catalogue) => &catalogue.volumes,
        Err(error) => {
            let message = format!(
                "deletionPolicy is Delete, but the operator cannot check whether volumes exist: {error}; start the \
                 storage nodes, or set deletionPolicy to Retain and delete the claims yourself"
            );
            return Err((Reason::NoLeader, message));
        }
    };
    let names: Vec<&str> = volumes.iter().take(NAMED_MAX).map(|volume| volume.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let more = match volumes.len() - names.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!(
        "deletionPolicy is Delete, but the storage cluster has volumes without a Volume object: {}{more}; delete them \
         with holdfast volume delete, or set deletionPolicy to Retain",
        names.join(", ")
    );
    Err((Reason::VolumesExist, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(name: &str, health: v1::VolumeHealth) -> v1::Volume {
        let state = v1::VolumeState::Ready.into();
        v1::Volume { name: name.into(), state, health: health.into(), ..v1::Volume::default() }
    }

    #[test]
    fn disks_are_deleted_only_if_there_are_known_to_be_no_volumes() {
        let answered = |volumes: Vec<v1::Volume>| Ok::<_, String>(Catalogue { volumes, ..Catalogue::default() });
        assert_eq!(may_erase(&answered(Vec::new())), Ok(()));
        let (reason, message) = may_erase(&answered(vec![volume("a", v1::VolumeHealth::Healthy); 7])).unwrap_err();
        assert!(reason == Reason::VolumesExist && message.contains("and 2 more"), "{message}");
        let (reason, message) = may_erase(&Err("connection refused")).unwrap_err();
        assert!(reason == Reason::NoLeader && message.contains("connection refused"), "{message}");
    }
}
