//! The health of a volume, from the states that its replicas reported. Pure.

use std::collections::BTreeMap;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::availability::{is_out_of_service, is_unused};
use holdfast_storage_node_metadata::catalogue::{Catalogue, ReplicaLocation, Volume};
use holdfast_storage_node_shard::BEHIND_MAX;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::ReplicaCondition as Condition;

use super::{convert, holds, quorum};

/// What replicas reported, by their identifier. Replicas that did not answer are missing.
pub(super) type Answers = BTreeMap<String, v1::LocalReplica>;

/// The places that have a replica of the volume or are about to get one.
pub(super) fn places(volume: &Volume) -> impl Iterator<Item = ReplicaLocation> {
    volume.members.iter().chain(volume.incoming()).map(|entry| ReplicaLocation::from(entry.member))
}

/// The answers of this volume's replicas. A list asks for many volumes at once.
pub(super) fn answers_of<'a>(volume: &Volume, answers: &'a Answers) -> impl Iterator<Item = &'a v1::LocalReplica> {
    places(volume).filter_map(|place| answers.get(&place.replica.to_string()))
}

/// The replica that leads and serves, if one does.
pub(super) fn leader_of<'a>(volume: &Volume, answers: &'a Answers) -> Option<&'a v1::LocalReplica> {
    answers_of(volume, answers).filter(|answer| answer.serving).max_by_key(|answer| answer.term)
}

/// The replica that knows most of what was written: the leader, or else the one that has applied most.
pub(super) fn latest_of<'a>(volume: &Volume, answers: &'a Answers) -> Option<&'a v1::LocalReplica> {
    leader_of(volume, answers).or_else(|| answers_of(volume, answers).max_by_key(|answer| answer.applied_index))
}

/// Adds what the replicas reported to the catalogue's view of the volume. The replicas of the view have the order of
/// [`places`].
pub(super) fn judge_volume(catalogue: &Catalogue, volume: &Volume, view: &mut v1::Volume, answers: &Answers) {
    let (leader, latest) = (leader_of(volume, answers), latest_of(volume, answers));
    for (replica, place) in view.replicas.iter_mut().zip(places(volume)) {
        let (condition, reason) = match answers.get(&place.replica.to_string()).filter(|_| catalogue.counts(&place)) {
            None => judge_silent(catalogue, replica, &place, &view.name),
            Some(answer) => {
                copy_state(replica, answer, leader);
                judge_answer(replica, answer, leader, &view.name)
            }
        };
        replica.condition = condition.into();
        replica.healthy = reason.is_none();
        replica.reason = reason;
    }
    // A replica that is still being added does not count as missing.
    let members = &view.replicas[..volume.members.len()];
    let enough = members.len() >= usize::from(volume.spec.replicas);
    view.health = match (leader, enough && members.iter().all(|replica| replica.healthy)) {
        (None, _) => v1::VolumeHealth::Unavailable,
        (Some(_), true) => v1::VolumeHealth::Healthy,
        (Some(_), false) => v1::VolumeHealth::Degraded,
    }
    .into();
    if let Some(leader) = leader {
        view.leader_node_id.clone_from(&leader.leader_node_id);
        view.unserved.clone_from(&leader.unserved);
    }
    // The node of a failed disk still supports the lease of a leader that cannot commit.
    if leader.is_none() || volume.members.iter().any(|entry| is_out_of_service(&catalogue.disks()[&entry.member.disk]))
    {
        judge_quorum(catalogue, volume, view, answers);
    }
    if let Some(latest) = latest {
        view.epoch = latest.epoch;
        view.attached_to.clone_from(&latest.attached_to);
        view.attachments.clone_from(&latest.attachments);
        view.snapshots.clone_from(&latest.snapshots);
    }
    if view.reason.is_none() {
        view.reason = holds::reason(view);
    }
}

/// Without a quorum, no change of the volume or of its replicas makes progress.
fn judge_quorum(catalogue: &Catalogue, volume: &Volume, view: &mut v1::Volume, answers: &Answers) {
    let of_members: Vec<_> =
        volume.members.iter().map(|entry| answers.get(&entry.member.replica.to_string())).collect();
    let Some(lost) = quorum::lost(catalogue, volume, &of_members) else { return };
    view.health = v1::VolumeHealth::Unavailable.into();
    view.reason = Some(lost);
    for replica in &mut view.replicas {
        let has_own_remedy = matches!(replica.condition(), Condition::Stopped | Condition::Unreachable);
        if let Some(reason) = replica.reason.as_mut().filter(|_| !has_own_remedy) {
            quorum::NEEDS_QUORUM.clone_into(&mut reason.action);
        }
    }
}

/// Judges a replica that did not answer.
fn judge_silent(
    catalogue: &Catalogue,
    replica: &v1::ReplicaStatus,
    place: &ReplicaLocation,
    volume: &str,
) -> (Condition, Option<v1::Reason>) {
    let node = &replica.node_name;
    let lacks_disk = !catalogue.counts(place) || place.disk.is_some_and(|disk| is_unused(catalogue, disk));
    let (condition, code, message, action) = if lacks_disk {
        let message = format!("the disk of the replica on {node} failed or was lost");
        (Condition::Lost, Reason::CopyLost, message, "another replica is created as soon as a disk can take it")
    } else if !replica.created {
        (Condition::Creating, Reason::WaitingForReplica, format!("waiting for {node} to create its replica"), "")
    } else {
        let message = format!("the replica on {node} does not answer");
        (Condition::Unreachable, Reason::ReplicaUnreachable, message, "start the node, or repair its network")
    };
    (condition, Some(convert::reason(code, message, action, format!("volume/{volume}"))))
}

fn copy_state(replica: &mut v1::ReplicaStatus, answer: &v1::LocalReplica, leader: Option<&v1::LocalReplica>) {
    replica.role = answer.role;
    replica.term = answer.term;
    replica.flushed_index = answer.flushed_index;
    replica.applied_index = answer.applied_index;
    replica.repair.clone_from(&answer.repair);
    replica.contents.clone_from(&answer.contents);
    replica.behind = leader.map_or(0, |leader| leader.committed_index.saturating_sub(answer.flushed_index));
    let mut rebuilds = leader.into_iter().flat_map(|leader| &leader.rebuilds);
    replica.rebuild = rebuilds.find(|rebuild| rebuild.replica_id == replica.replica_id).cloned();
}

/// Judges a replica from its own answer and from that of the leader. Without a reason, it is healthy.
fn judge_answer(
    replica: &v1::ReplicaStatus,
    answer: &v1::LocalReplica,
    leader: Option<&v1::LocalReplica>,
    volume: &str,
) -> (Condition, Option<v1::Reason>) {
    let (node, behind) = (&replica.node_name, replica.behind);
    let lagging = leader.is_some_and(|leader| leader.lagging_replica_ids.contains(&replica.replica_id));
    let learns = replica.role() == v1::ReplicaRole::Learner;
    let (condition, code, message, action) = if answer.stopped.is_some() {
        return (Condition::Stopped, answer.stopped.clone());
    } else if !answer.may_vote {
        let message = format!(
            "the replica on {node} may have lost entries or votes that it confirmed: its log was damaged at a start, \
             or its disk was rolled back; it does not count before a majority of the others has answered it"
        );
        let action = "wait; start the nodes of the other replicas if they are down";
        (Condition::CatchingUp, Reason::LogDamaged, message, action)
    } else if replica.moving_in && (lagging || answer.rebuilding) {
        let message = format!("the replica on {node} is being filled by a move, and does not vote yet");
        (Condition::Learner, Reason::ReplicaLearning, message, "wait: it is catching up")
    } else if lagging || answer.rebuilding {
        let message = match &replica.rebuild {
            Some(rebuild) if rebuild.phase() == v1::RebuildPhase::Copying => format!(
                "the replica on {node} is being rebuilt: {} bytes copied, {} parts of 64 KiB compared",
                rebuild.bytes_copied, rebuild.slots_compared
            ),
            _ => format!(
                "the replica on {node} lacks entries that the leader's log no longer has, and waits for its rebuild"
            ),
        };
        (Condition::Rebuilding, Reason::ReplicaRebuilding, message, "wait for its rebuild")
    } else if learns && leader.is_some_and(|leader| leader.outdated_node_id == replica.node_id) {
        let message = format!("{node} runs a version that cannot read the log of volume {volume}");
        (Condition::Learner, Reason::NodeOutdated, message, "upgrade the node")
    } else if learns {
        let message = format!("the replica on {node} is {behind} entries behind and does not vote yet");
        (Condition::Learner, Reason::ReplicaLearning, message, "wait: it is catching up")
    } else if behind > BEHIND_MAX {
        let message = format!("the replica on {node} is {behind} entries behind");
        (Condition::CatchingUp, Reason::ReplicaBehind, message, "wait: it is catching up")
    } else {
        return (Condition::Healthy, None);
    };
    (condition, Some(convert::reason(code, message, action, format!("volume/{volume}"))))
}

#[cfg(test)]
pub(super) mod tests;
