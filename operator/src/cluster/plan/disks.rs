//! PersistentVolumes of storage nodes: keeps them when their claims are deleted, binds them to new claims, and
//! releases them when they are no longer needed. Pure.
//!
//! Deleting a namespace deletes its claims, and with the reclaim policy of most storage classes also the disks.
//! Therefore the operator sets the disks of storage nodes to `Retain` and records their storage node in annotations. A
//! new installation creates the claims for these disks before any pod starts, because a pod without a claim would get
//! an empty disk. When the metadata plane reports that nothing needs a disk any more, the operator restores its former
//! reclaim policy, and Kubernetes proceeds as the storage class demands.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_reasons::Reason;
use k8s_openapi::jiff::Timestamp;

use super::{Action, Effect, Note};
use crate::bugs;
use crate::cluster::bootstrap::Reported;
use crate::cluster::build;
use crate::cluster::observed::RETAIN;
use crate::cluster::observed::{Catalogue, Observed, is_gone};
use crate::cluster::safety::{self, Change};
use crate::cluster::validate::{self, ValidCluster};
use crate::object::Object;

/// Claims to create before the pods that use them start. `replicas`: the number of pods that each group will have.
pub fn to_claim(cluster: &ValidCluster, observed: &Observed, replicas: impl Fn(&str) -> i32) -> Vec<Action> {
    let mut actions = Vec::new();
    for group in &cluster.groups {
        let mut desired: BTreeSet<String> =
            (0..replicas(&group.name)).map(|ordinal| cluster.layout.claim(&group.name, ordinal)).collect();
        desired.retain(|claim| !observed.claims.contains_key(claim));
        if observed.may_lack_members(&group.name) && !bugs::FORMER_DISKS_IGNORED.is_planted() {
            // The disks of storage nodes that Kubernetes does not know any more. There may be more of them than the spec asks
            // for.
            let of_group = |claim: &&String| cluster.layout.ordinal(&group.name, claim).is_some();
            let former: BTreeSet<&String> = observed.disks.values().map(|disk| &disk.claim).filter(of_group).collect();
            for claim in former.into_iter().filter(|claim| !observed.claims.contains_key(*claim)) {
                if let Some((name, disk)) = observed.former_disk(claim) {
                    desired.remove(claim);
                    let object = build::claim_of_disk(cluster, group, claim, name, disk);
                    actions.push(Action::ClaimAgain { disk: name.clone(), claim: Box::new(object) });
                    actions.push(Action::FreeDisk { disk: name.clone(), claim: claim.clone() });
                }
            }
        }
        // A claim without a class would get the current default class, which may be Holdfast's own by now.
        let others = observed.claims.iter().filter(|(name, _)| cluster.layout.ordinal(&group.name, name).is_some());
        let class = others.filter_map(|(_, claim)| claim.class.as_ref()).next();
        if let (validate::Disk::Claim { storage_class: None, .. }, Some(class)) = (&group.disk, class) {
            actions.extend(desired.iter().map(|claim| {
                let object = build::claim_of_class(cluster, group, claim, class);
                Action::Claim { claim: Box::new(object) }
            }));
        }
    }
    actions
}

/// The disks of `spec.formerMembers` that any pod could still take.
pub fn to_reserve(cluster: &ValidCluster, observed: &Observed) -> Vec<Action> {
    let former = cluster.former_members.iter().filter(|_| observed.record.is_none());
    let open = former.filter(|(_, (_, disk))| !observed.disks.contains_key(disk));
    open.map(|(name, (_, disk))| Action::ReserveDisk { disk: disk.clone(), claim: cluster.layout.claim_of(name) })
        .collect()
}

/// A disk of `spec.formerMembers` that the claim of another storage node has taken.
pub fn misbound<'a>(cluster: &'a ValidCluster, observed: &Observed) -> Option<&'a str> {
    let mut former = cluster.former_members.iter().filter(|_| observed.record.is_none());
    let is_other =
        |name: &str, disk| observed.disks.get(disk).is_some_and(|disk| disk.claim != cluster.layout.claim_of(name));
    former.find(|(name, (_, disk))| is_other(name, disk)).map(|(_, (_, disk))| disk.as_str())
}

/// PersistentVolumes without a claim whose Kubernetes node is gone, or is no longer selected.
pub fn spare(observed: &Observed, objects: &[Object]) -> Vec<Action> {
    let built: BTreeSet<&str> =
        objects.iter().filter(|object| object.kind() == "PersistentVolume").map(Object::name).collect();
    let unused = observed.spare_disks.iter().filter(|(disk, _)| !built.contains(disk.as_str()));
    unused.map(|(disk, version)| Action::DeleteSpareDisk { disk: disk.clone(), version: version.clone() }).collect()
}

/// Disks to keep, because they would be deleted with their claims, and disks to release, because nothing needs them
/// any more.
pub fn to_mark(cluster: &ValidCluster, observed: &Observed) -> Vec<Action> {
    let retired = observed.known().map(Catalogue::retired).unwrap_or_default();
    let mut actions = Vec::new();
    for (name, disk) in &observed.disks {
        let Some(member) = cluster.layout.pod_of(&disk.claim) else { continue };
        let has_it = observed.claims.get(&disk.claim).and_then(|claim| claim.disk.as_ref()) == Some(name);
        // An empty disk need not be kept.
        let is_formatted = matches!(observed.reported.get(member), Some(Reported::Formatted { .. }));
        let is_used = is_formatted && !observed.runs_as_removed(member);
        match (&disk.kept, observed.node_ids.get(member)) {
            // The claim was created again, but the PersistentVolume still refers to the deleted one.
            (Some(_), _) if has_it && disk.released => {
                actions.push(Action::FreeDisk { disk: name.clone(), claim: disk.claim.clone() });
            }
            (kept, Some(node)) if has_it && is_used && !retired.contains(node) => {
                let known = kept.as_ref().is_some_and(|kept| kept.node == *node);
                if (!known || disk.policy != RETAIN) && !bugs::CLAIM_TAKES_DISK.is_planted() {
                    let policy = kept.as_ref().map_or(&disk.policy, |kept| &kept.policy).clone();
                    actions.push(Action::KeepDisk {
                        disk: name.clone(),
                        member: member.to_owned(),
                        node: *node,
                        policy,
                    });
                }
            }
            (Some(kept), _) if disk.released && kept.policy != RETAIN => {
                // Its storage node works with another disk, and every volume has all its replicas without this one.
                let replaced = observed.known().and_then(|known| known.node(member)).is_some_and(|node| node.connected)
                    && observed.claims.contains_key(&disk.claim)
                    && safety::may(Change::Drain, cluster, observed).is_ok();
                if retired.contains(&kept.node) || replaced {
                    actions.push(Action::ReturnDisk { disk: name.clone(), policy: kept.policy.clone() });
                }
            }
            _ => {}
        }
    }
    actions
}

/// Disks that storage nodes have returned to, and that the catalogue uses. After Kubernetes was restored from a backup, a
/// claim may be bound to an older disk than the last one. The next installation must claim the one with the data.
pub fn to_resume(cluster: &ValidCluster, observed: &Observed, now: Timestamp) -> Vec<Action> {
    let resume = |(member, reported): (&String, &Reported)| {
        let Reported::Formatted { disk_id, .. } = reported else { return None };
        let disks = &observed.known()?.node(member)?.disks;
        disks.iter().find(|disk| disk.disk_id == *disk_id && !is_gone(disk))?;
        let claim = cluster.layout.claim_of(member);
        let name = observed.claims.get(&claim)?.disk.as_ref()?;
        let own = observed.disks.get(name).filter(|disk| disk.kept.is_some())?.used_since();
        let (_, other) = observed.former_disk(&claim).filter(|(other, _)| *other != name)?;
        // The clock of the API server may be ahead of the operator's.
        let since = now.max(other.used_since() + Duration::from_secs(1));
        (own <= other.used_since()).then(|| Action::ResumeDisk { disk: name.clone(), since })
    };
    observed.reported.iter().filter_map(resume).collect()
}

/// Reports storage nodes that run with a disk that the metadata plane has given up. After Kubernetes was restored from
/// an old backup, a claim may be bound to the disk that it had then.
pub fn given_up(cluster: &ValidCluster, observed: &Observed) -> Vec<Note> {
    let Some(catalogue) = observed.known() else { return Vec::new() };
    let is_given_up = |member: &str, disk_id: &str| {
        let disks = catalogue.node(member).map(|node| node.disks.as_slice()).unwrap_or_default();
        let disk = disks.iter().find(|disk| disk.disk_id == disk_id);
        disk.is_some_and(is_gone)
    };
    let note = |(member, reported): (&String, &Reported)| {
        let Reported::Formatted { disk_id, .. } = reported else { return None };
        let remedy = match catalogue.is_at_risk {
            true => "keep it for now, because the catalogue needs its vote, and restore the other storage nodes first",
            false => "restore the other disk, or start the storage node with an empty disk",
        };
        let message = format!("{member} runs with the disk {disk_id}, which was replaced by another one: {remedy}");
        // Somebody deleted the claim, and is about to give the storage node another disk.
        let is_leaving = observed.is_claim_leaving(&cluster.layout.claim_of(member));
        (!is_leaving && is_given_up(member, disk_id)).then(|| Note::new(Effect::Degraded, Reason::DiskGivenUp, message))
    };
    observed.reported.iter().filter_map(note).collect()
}

/// The action that has to precede the deletion of a claim whose disk is no longer needed.
pub fn to_return(observed: &Observed, claim: &str) -> Option<Action> {
    let name = observed.claims.get(claim)?.disk.as_ref()?;
    let kept = observed.disks.get(name)?.kept.as_ref().filter(|kept| kept.policy != RETAIN)?;
    Some(Action::ReturnDisk { disk: name.clone(), policy: kept.policy.clone() })
}
