//! Advice for groups that have no quorum, and for the disks that they need. Pure.

use std::collections::BTreeSet;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::availability::{is_former_disk, is_out_of_service};
use holdfast_storage_node_metadata::catalogue::{Catalogue, Member, Volume, VolumeState};
use holdfast_storage_node_metadata::pairs::Pair;
use holdfast_types::id::{DiskId, NodeId, VolumeId};
use holdfast_wire_api::v1;

use super::convert;

/// Replaces advice to wait for something that needs a quorum.
pub(super) const NEEDS_QUORUM: &str = "this does not change until the volume has a quorum; see QuorumLost";
/// Groups that are named in the advice for a disk.
const NAMED_MAX: usize = 3;

/// Why a volume without a leader cannot elect one; `None` if it can. `answers` has one element for each member.
pub(super) fn lost(
    catalogue: &Catalogue,
    volume: &Volume,
    answers: &[Option<&v1::LocalReplica>],
) -> Option<v1::Reason> {
    // Replicas with damaged logs heal each other if all of them answer.
    let all_answer = answers.iter().all(Option::is_some);
    let works = |answer: &v1::LocalReplica| answer.stopped.is_none() && (answer.may_vote || all_answer);
    let working = answers.iter().flatten().filter(|answer| works(answer)).count();
    let needed = answers.len() / 2 + 1;
    if volume.state != VolumeState::Ready || working >= needed {
        return None;
    }
    let name = &volume.name;
    let mut facts = vec![format!("volume {name} needs {needed} of {} replicas, and has {working}", answers.len())];
    let mut remedies = Vec::new();
    let mut has_survivor = false;
    for (entry, answer) in volume.members.iter().zip(answers) {
        let node = catalogue.node_label(entry.member.node);
        let Some(answer) = answer else {
            let Missing { fact, remedy } = missing(catalogue, entry.member);
            facts.push(fact);
            remedies.extend(remedy);
            continue;
        };
        if answer.rebuilding {
            facts.push(format!("the replica on {node} is only partly rebuilt"));
        } else {
            facts.push(format!("{node} has a survivor, with the log up to entry {}", answer.last_index));
            has_survivor = true;
        }
        remedies.extend(answer.stopped.as_ref().map(|_| format!("remove what has stopped the replica on {node}")));
    }
    let salvage = format!("copy a survivor with: holdfast volume salvage {name} --to NEW");
    let last_resort = if let Some(disk) = dispensable_disk(catalogue, volume, answers) {
        format!(
            "go on from the survivor, which has every acknowledged write, with: holdfast disk replace {disk}; or {salvage}"
        )
    } else if has_survivor {
        salvage
    } else {
        format!("restore a backup, or read one of its disks with: holdfast disk export DEVICE {name} --to FILE")
    };
    let action = if remedies.is_empty() {
        format!("erase no disk; {last_resort}")
    } else {
        format!("erase no disk; {}; if that is not possible, {last_resort}", remedies.join("; "))
    };
    Some(convert::reason(Reason::QuorumLost, facts.join("; "), &action, format!("volume/{name}")))
}

/// Whether this answer is that of the pair's survivor, and it is able to go on alone.
pub(super) fn can_go_on(pair: &Pair, answer: &v1::LocalReplica) -> bool {
    answer.stopped.is_none() && answer.dispensable_replica_id == pair.lost.replica.to_string()
}

/// The disk of a silent replica, if the volume would go on alone after it is declared lost.
fn dispensable_disk(catalogue: &Catalogue, volume: &Volume, answers: &[Option<&v1::LocalReplica>]) -> Option<DiskId> {
    let survivor = answers.iter().flatten().next()?;
    let disk = volume.members[answers.iter().position(Option::is_none)?].member.disk;
    let pair = Pair::without_disk(catalogue, survivor.volume_id.parse().ok()?, disk)?;
    can_go_on(&pair, survivor).then_some(disk)
}

/// What is known of a replica that does not answer, and what brings it back.
struct Missing {
    fact: String,
    remedy: Option<String>,
}

fn missing(catalogue: &Catalogue, member: Member) -> Missing {
    let node = catalogue.node_label(member.node);
    let disk = &catalogue.disks()[&member.disk];
    let (fact, remedy) = if disk.state.is_gone() {
        (format!("the disk of {node} is lost"), None)
    } else if is_former_disk(catalogue, member.disk) {
        (format!("{node} runs with another disk"), Some(format!("give {node} its former disk back")))
    } else if is_out_of_service(disk) {
        (format!("the disk of {node} has failed"), Some(revive(member.disk)))
    } else {
        (format!("the replica on {node} does not answer"), Some(format!("start {node} with its disk if it is down")))
    };
    Missing { fact, remedy }
}

pub(super) fn revive(disk: DiskId) -> String {
    format!("remove the cause of the disk's error, then run: holdfast disk revive {disk}")
}

/// The advice of the node itself, which does not know what needs the disk.
pub(super) fn keep_failed_disk(disk: DiskId) -> String {
    format!("do not erase the disk while a quorum may need it; {}", revive(disk))
}

/// The nodes that are not connected.
pub(super) fn absent(nodes: &[v1::ClusterNode]) -> BTreeSet<NodeId> {
    nodes.iter().filter(|node| !node.connected).filter_map(|node| node.node_id.parse().ok()).collect()
}

/// The first of the groups in words; `None` if there are none.
pub(super) fn name_groups(catalogue: &Catalogue, groups: &[VolumeId]) -> Option<String> {
    first_names(groups.iter().map(|group| catalogue.volume_label(*group)))
}

/// The first of the names, and the number of the others; `None` if there are none.
pub(super) fn first_names(all: impl ExactSizeIterator<Item = String>) -> Option<String> {
    let count = all.len();
    let mut names: Vec<String> = all.take(NAMED_MAX).collect();
    if count > NAMED_MAX {
        names.push(format!("and {} more", count - NAMED_MAX));
    }
    (!names.is_empty()).then(|| names.join(", "))
}
