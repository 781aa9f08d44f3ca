//! Computes the status of a Volume. Pure.

use holdfast_crds::names::{VOLUME_CLAIM, VOLUME_CLAIM_NAMESPACE, condition};
use holdfast_crds::{
    Attachment, KubernetesUse, LastError, Qos, Volume, VolumeEncryption, VolumeReplica, VolumeSnapshot, VolumeStatus,
    VolumeUsage, quantity,
};
use holdfast_encryption_keyring::WrappedKey;
use holdfast_reasons::{Obstacle, Place, Reason};
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::plan::{self, Step, Trouble};
use crate::backup_store::mover::HOLDER_PREFIX;
use crate::conditions::Conditions;
use crate::keys::provider_of;
use crate::kind::Kind as _;

/// The CSI driver writes this annotation.
const ANNOTATION_PV: &str = "holdfast.dev/pv";

/// Interval between measurements of disk usage. It changes with every write, so it is only a snapshot in time.
const USAGE_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// Interval after snapshots were created or deleted, which may happen several times in a row.
const USAGE_INTERVAL_AFTER_CHANGE: SignedDuration = SignedDuration::from_secs(10);

/// Result of one reconcile.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    pub step: Option<Step>,
    pub volume: Option<v1::Volume>,
    /// Why the step failed.
    pub trouble: Option<Trouble>,
    /// Pods that use the claim; `None`: they were not listed.
    pub pods: Option<Vec<String>>,
    /// Disk usage, if it was measured.
    pub usage: Option<v1::GetVolumeUsageResponse>,
    /// What the key or the data of a new volume waits for.
    pub obstacle: Option<Obstacle>,
    /// Why the key of a volume that works is not wrapped with the current key.
    pub key_obstacle: Option<Obstacle>,
    /// How far its restore is.
    pub restored_bytes: Option<u64>,
}

impl Seen {
    /// Why the step could not be planned, or why it failed.
    fn trouble(&self) -> Option<Trouble> {
        match &self.step {
            Some(Step::Wait(trouble)) => Some(trouble.clone()),
            Some(Step::Refuse { message }) => {
                Some(Trouble::Refused { code: Reason::InvalidSpec.into(), message: message.clone() })
            }
            _ => self.trouble.clone(),
        }
    }
}

/// Namespace and name of the claim that the volume was created for.
pub fn claim(volume: &Volume) -> Option<(String, String)> {
    let annotations = volume.metadata.annotations.as_ref()?;
    Some((annotations.get(VOLUME_CLAIM_NAMESPACE)?.clone(), annotations.get(VOLUME_CLAIM)?.clone()))
}

/// The status after a reconcile. Fields keep their values if the reconcile learned nothing about them.
pub fn status(object: &Volume, seen: &Seen, now: Timestamp) -> VolumeStatus {
    let before = object.last_status();
    let deleting = object.metadata.deletion_timestamp.is_some();
    let mut status = before.clone();
    if seen.step.as_ref().is_some_and(plan::is_anothers) {
        // The volume belongs to another object, so nothing of it may enter this status, least of all its identifier.
    } else if let Some(volume) = &seen.volume {
        learn(&mut status, volume, deleting, is_clone(object));
        if volume.unserved.is_some() && seen.pods.as_ref().is_some_and(Vec::is_empty) {
            (status.attachment, status.shared_attachments) = (None, Vec::new());
            status.state.iter_mut().filter(|state| *state == "Attached").for_each(|state| *state = "Detached".into());
        }
        let restored = seen.restored_bytes.map(u64::cast_signed).max(status.restored_bytes);
        status.restored_bytes = restored.filter(|_| is_restoring(volume));
    } else if deleting {
        status.state = Some("Deleting".to_owned());
    } else if before.state.is_none() {
        status.state = Some("Creating".to_owned());
    }
    if let Some(usage) = &seen.usage {
        measure(&mut status, usage, now);
    }
    status.kubernetes = kubernetes(object, &before, seen.pods.clone());
    status.last_error = match &seen.trouble() {
        Some(Trouble::Unreachable { .. }) => before.last_error.clone(),
        None => None,
        Some(Trouble::Refused { code, message }) => Some(match &before.last_error {
            Some(old) if old.code == code.as_str() => LastError { message: message.clone(), ..old.clone() },
            _ => LastError { code: code.to_string(), message: message.clone(), time: Time(now) },
        }),
    };
    let mut conditions = Conditions::default();
    judge(seen, (deleting, status.state.as_deref()), &mut conditions);
    if let Some(Obstacle { reason, message }) =
        seen.key_obstacle.clone().filter(|_| !conditions.holds(condition::DEGRADED))
    {
        conditions.set(condition::DEGRADED, true, reason, message);
    }
    object.complete_status(status, &conditions, now)
}

fn is_clone(object: &Volume) -> bool {
    object.spec.source.as_ref().is_some_and(|source| source.backup.is_none())
}

pub fn is_restoring(volume: &v1::Volume) -> bool {
    volume.labels.contains_key(RESTORE_LABEL) || volume.attached_to.starts_with(HOLDER_PREFIX)
}

/// `shares`: the volume was cloned and may share space with its source.
fn learn(status: &mut VolumeStatus, volume: &v1::Volume, deleting: bool, shares: bool) {
    status.volume_id = Some(volume.volume_id.clone());
    // Until the replicas have a wrapped key, the volume needs the former wrapping key, or could lose its key altogether.
    let key = WrappedKey::from_field(&volume.wrapped_key).ok().flatten();
    if let Some(key) = key.as_ref().filter(|_| volume.recorded) {
        status.encryption = Some(VolumeEncryption { provider: provider_of(key), wrapping_key: key.key_id.clone() });
    }
    let state = match volume.state() {
        _ if deleting => "Deleting",
        v1::VolumeState::Deleting => "Deleting",
        v1::VolumeState::Ready if is_restoring(volume) => "Restoring",
        v1::VolumeState::Ready if key.is_some() && status.encryption.is_none() && volume.epoch == 0 => "Creating",
        // Only its server knows who uses a share, and whether its content can be used at all.
        v1::VolumeState::Ready if volume.unserved.is_some() => match status.state.as_deref() {
            Some("Attached") => "Attached",
            Some("Detached") => "Detached",
            _ => "Creating",
        },
        v1::VolumeState::Ready if !volume.attached_to.is_empty() => "Attached",
        v1::VolumeState::Ready => "Detached",
        v1::VolumeState::Creating | v1::VolumeState::Unspecified => "Creating",
    };
    status.state = Some(state.to_owned());
    status.health = Some(
        match volume.health() {
            v1::VolumeHealth::Healthy => "Healthy",
            v1::VolumeHealth::Degraded => "Degraded",
            v1::VolumeHealth::Unavailable => "Unavailable",
            v1::VolumeHealth::Unspecified => "Unknown",
        }
        .to_owned(),
    );
    let healthy = volume.replicas.iter().filter(|replica| replica.healthy && !is_learner(replica)).count();
    status.ready_replicas = Some(format!("{healthy}/{}", volume.replicas_wanted));
    status.replicas = volume.replicas.iter().map(replica).collect();
    status.size = Some(quantity::exact(volume.size_bytes));
    status.disk_class =
        volume.policy.as_ref().map(|policy| policy.disk_class.clone()).filter(|class| !class.is_empty());
    status.qos = volume.limits.map(qos);
    // Only the leader of the volume reports snapshots.
    if !volume.leader_node_id.is_empty() {
        status.snapshots = snapshots(&status.snapshots, volume);
    }
    if status.snapshots.is_empty() && !shares {
        status.usage = None;
    }
    if volume.unserved.is_some() {
        return;
    }
    let holders = volume.holders();
    status.attachment = holders.last().map(attachment);
    status.shared_attachments = holders.iter().filter(|holder| holder.access().is_shared()).map(attachment).collect();
}

fn attachment(attachment: &v1::Attachment) -> Attachment {
    Attachment { node: attachment.holder.clone(), epoch: i64::try_from(attachment.epoch).unwrap_or(i64::MAX) }
}

/// The current snapshots. Their measured sizes are dropped if a snapshot was created or deleted, because that changes
/// them.
fn snapshots(before: &[VolumeSnapshot], volume: &v1::Volume) -> Vec<VolumeSnapshot> {
    let same = before
        .iter()
        .map(|snapshot| &snapshot.id)
        .eq(volume.snapshots.iter().map(|reported_snapshot| &reported_snapshot.snapshot_id));
    let snapshot = |(n, reported_snapshot): (usize, &v1::Snapshot)| VolumeSnapshot {
        id: reported_snapshot.snapshot_id.clone(),
        name: reported_snapshot.name.clone(),
        size: quantity::exact(reported_snapshot.size_bytes),
        exclusive: before.get(n).filter(|_| same).and_then(|snapshot| snapshot.exclusive.clone()),
    };
    volume.snapshots.iter().enumerate().map(snapshot).collect()
}

/// Whether the volume may share space with snapshots or its source, and its usage was not measured since the last
/// change.
pub fn lacks_usage(object: &Volume, volume: &v1::Volume) -> bool {
    let before = object.status.clone().unwrap_or_default();
    let snapshots = snapshots(&before.snapshots, volume);
    let known = snapshots
        .iter()
        .zip(&volume.snapshots)
        .all(|(known, reported_snapshot)| known.exclusive.is_some() || !reported_snapshot.ready);
    let shares = is_clone(object) || !snapshots.is_empty();
    shares && !volume.leader_node_id.is_empty() && (before.usage.is_none() || !known)
}

/// Whether the usage should be measured now.
pub fn needs_usage(object: &Volume, volume: &v1::Volume, now: Timestamp) -> bool {
    let usage = object.status.as_ref().and_then(|status| status.usage.as_ref());
    let age = usage.map(|usage| now.duration_since(usage.time.0));
    let longer_than = |limit| age.is_none_or(|age| age >= limit);
    longer_than(USAGE_INTERVAL) && usage.is_some()
        || longer_than(USAGE_INTERVAL_AFTER_CHANGE) && lacks_usage(object, volume)
}

fn measure(status: &mut VolumeStatus, usage: &v1::GetVolumeUsageResponse, now: Timestamp) {
    for snapshot in &mut status.snapshots {
        let measurement = usage.snapshots.iter().find(|measurement| measurement.snapshot_id == snapshot.id);
        let snapshot_usage = measurement.and_then(|measurement| measurement.usage);
        snapshot.exclusive = snapshot_usage.map(|usage| quantity::exact(usage.exclusive_bytes));
    }
    let v1::SpaceUsage { allocated_bytes, exclusive_bytes } = usage.volume.unwrap_or_default();
    status.usage = Some(VolumeUsage {
        allocated: quantity::exact(allocated_bytes),
        exclusive: quantity::exact(exclusive_bytes),
        time: Time(now),
    });
}

/// Converts limits to the fields of the object.
pub fn qos(limits: v1::VolumeLimits) -> Qos {
    let iops = |limit: u64| (limit != 0).then(|| i64::try_from(limit).unwrap_or(i64::MAX));
    let bytes = |limit: u64| (limit != 0).then(|| quantity::exact(limit));
    Qos {
        max_read_iops: iops(limits.read_iops),
        max_write_iops: iops(limits.write_iops),
        max_read_bps: bytes(limits.read_bytes),
        max_write_bps: bytes(limits.write_bytes),
    }
}

fn is_learner(replica: &v1::ReplicaStatus) -> bool {
    replica.role() == v1::ReplicaRole::Learner
}

fn replica(replica: &v1::ReplicaStatus) -> VolumeReplica {
    let role = match replica.role() {
        v1::ReplicaRole::Leader => "Leader",
        v1::ReplicaRole::Follower => "Follower",
        v1::ReplicaRole::Candidate => "Candidate",
        v1::ReplicaRole::Learner => "Learner",
        v1::ReplicaRole::Unspecified => "Unknown",
    };
    let state = match replica.condition() {
        v1::ReplicaCondition::Unspecified => "Unknown",
        v1::ReplicaCondition::Healthy => "Healthy",
        v1::ReplicaCondition::Creating => "Creating",
        v1::ReplicaCondition::CatchingUp => "CatchingUp",
        v1::ReplicaCondition::Rebuilding => "Rebuilding",
        v1::ReplicaCondition::Learner => "Learner",
        v1::ReplicaCondition::Unreachable => "Unreachable",
        v1::ReplicaCondition::Stopped => "Stopped",
        v1::ReplicaCondition::Lost => "Lost",
    };
    VolumeReplica {
        node: replica.node_name.clone(),
        disk: replica.disk_id.clone(),
        role: role.to_owned(),
        state: state.to_owned(),
    }
}

fn kubernetes(object: &Volume, before: &VolumeStatus, pods: Option<Vec<String>>) -> Option<KubernetesUse> {
    let annotations = object.metadata.annotations.as_ref();
    let get = |key: &str| annotations.and_then(|annotations| annotations.get(key)).cloned();
    let known = before.kubernetes.clone().unwrap_or_default();
    let used = KubernetesUse {
        pv: get(ANNOTATION_PV),
        pvc: get(VOLUME_CLAIM),
        namespace: get(VOLUME_CLAIM_NAMESPACE),
        pods: pods.unwrap_or(known.pods),
    };
    (used != KubernetesUse::default()).then_some(used)
}

fn judge(seen: &Seen, (deleting, state): (bool, Option<&str>), conditions: &mut Conditions) {
    let trouble = seen.trouble();
    if let Some(Trouble::Unreachable { reason, message }) = &trouble {
        // Nothing was learned about the volume: it may serve as well as before.
        conditions.unknown(condition::READY, *reason, message.clone());
        if deleting {
            conditions.set(condition::DELETION_BLOCKED, true, *reason, message.clone());
        }
        return conditions.set(condition::RECONCILING, true, *reason, message.clone());
    }
    if let Some(Trouble::Refused { code, message }) = &trouble {
        if deleting {
            conditions.set(condition::DELETION_BLOCKED, true, code.clone(), message.clone());
        }
        return conditions.stalled(code.clone(), message.clone());
    }
    match &seen.step {
        Some(Step::Stuck { reason, message }) => return conditions.stalled(*reason, message.clone()),
        Some(Step::DropReplaced { hosts, .. }) => {
            return conditions.stalled(Reason::AnotherVolume, still_attached(hosts));
        }
        Some(Step::Blocked { reason, message }) => {
            conditions.set(condition::DELETION_BLOCKED, true, *reason, message.clone());
            return conditions.reconciling(Reason::DeletionBlocked, message.clone());
        }
        _ if deleting => return conditions.reconciling(Reason::Deleting, "the data is being deleted"),
        _ => {}
    }
    if let Some(obstacle) = &seen.obstacle {
        return match obstacle.reason {
            Reason::InvalidSpec => conditions.stalled(obstacle.reason, obstacle.message.clone()),
            _ => conditions.hindered(Place::Volume, obstacle.clone()),
        };
    }
    if state == Some("Restoring") {
        return conditions.reconciling(Reason::Restoring, "the data of its backup is being written");
    }
    let Some(volume) = &seen.volume else {
        return conditions.reconciling(Reason::Creating, "its replicas are being created");
    };
    let why = || reported_problems(volume);
    if volume.replicas_wanted < 3 {
        let message = format!(
            "{} replicas do not tolerate the loss of any; three tolerate the loss of one",
            volume.replicas_wanted
        );
        conditions.set(condition::NO_REDUNDANCY, true, Reason::TooFewReplicas, message);
    }
    if let Some(unserved) = volume.unserved.as_ref().filter(|_| !volume.leader_node_id.is_empty()) {
        let reason = unserved.code.parse().unwrap_or(Reason::NoServer);
        let message = format!("{}: {}", unserved.message, reason.meanings()[0].action);
        return conditions.hindered(Place::Volume, Obstacle::new(reason, message));
    }
    if state == Some("Creating") {
        return conditions.reconciling(Reason::Creating, or(why(), "its replicas are being created"));
    }
    match volume.health() {
        v1::VolumeHealth::Healthy if volume.is_being_reverted() => conditions.reconciling(Reason::Reverting, why()),
        v1::VolumeHealth::Healthy if volume.is_held_by_mirror() => {
            conditions
                .ready(Reason::Standby, "all replicas are up to date; a mirror holds the volume, so no pod can use it");
        }
        v1::VolumeHealth::Healthy => conditions.ready(Reason::Healthy, "all replicas are up to date"),
        v1::VolumeHealth::Degraded => {
            // The volume works, so programs that wait for Ready need not wait for the last replica.
            conditions.ready(Reason::Degraded, or(why(), "a replica is missing or behind"));
            conditions.set(condition::DEGRADED, true, Reason::Degraded, or(why(), "a replica is missing or behind"));
        }
        v1::VolumeHealth::Unavailable | v1::VolumeHealth::Unspecified => {
            conditions.reconciling(
                Reason::NoLeader,
                or(why(), "it has no leader, and I/O is stalled: restart its storage nodes"),
            );
        }
    }
}

/// Those of the volume, then those of its replicas.
fn reported_problems(volume: &v1::Volume) -> String {
    let of = |replica: &v1::ReplicaStatus| {
        let reason = replica.reason.as_ref()?;
        Some(format!("{}: {}", replica.node_name, reason.message))
    };
    let reasons: Vec<String> = volume.replicas.iter().filter_map(of).collect();
    let own = volume.reason.as_ref().map(|reason| reason.message.clone());
    own.into_iter().chain(reasons).collect::<Vec<_>>().join("; ")
}

fn still_attached(hosts: &[String]) -> String {
    format!(
        "a salvaged copy has replaced the volume, which is still attached to {}: stop its pods until this object is ready",
        hosts.join(", ")
    )
}

fn or(text: String, otherwise: &str) -> String {
    if text.is_empty() { otherwise.to_owned() } else { text }
}

#[cfg(test)]
mod tests {

    use super::super::plan::tests::{object, ready_volume};
    use super::*;

    fn healthy() -> v1::Volume {
        let replica = |name: &str, role: v1::ReplicaRole| v1::ReplicaStatus {
            node_name: name.into(),
            role: role.into(),
            healthy: true,
            condition: v1::ReplicaCondition::Healthy.into(),
            ..v1::ReplicaStatus::default()
        };
        v1::Volume {
            health: v1::VolumeHealth::Healthy.into(),
            replicas: vec![
                replica("a", v1::ReplicaRole::Leader),
                replica("b", v1::ReplicaRole::Follower),
                replica("c", v1::ReplicaRole::Follower),
            ],
            ..ready_volume("id")
        }
    }

    fn refused(code: Reason, message: &str) -> Seen {
        let trouble = Trouble::Refused { code: code.into(), message: message.into() };
        Seen { trouble: Some(trouble), ..Seen::default() }
    }

    fn unreachable(reason: Reason, message: &str) -> Seen {
        Seen { trouble: Some(Trouble::Unreachable { reason, message: message.into() }), ..Seen::default() }
    }

    fn of(object: &Volume, seen: &Seen) -> VolumeStatus {
        status(object, seen, Timestamp::from_second(100).unwrap())
    }

    fn condition<'a>(status: &'a VolumeStatus, kind: &str) -> Option<(&'a str, &'a str)> {
        let condition = status.conditions.iter().find(|condition| condition.type_ == kind)?;
        Some((condition.status.as_str(), condition.reason.as_str()))
    }

    #[test]
    fn a_healthy_volume_is_ready() {
        let seen = Seen { volume: Some(healthy()), step: Some(Step::Idle), ..Seen::default() };
        let status = of(&object(""), &seen);
        assert_eq!(status.ready_replicas.as_deref(), Some("3/3"));
        assert_eq!((status.state.as_deref(), status.health.as_deref()), (Some("Detached"), Some("Healthy")));
        assert_eq!(condition(&status, "Ready"), Some(("True", "Healthy")));
        assert_eq!(condition(&status, "Reconciling"), None);
        assert_eq!(status.observed_generation, Some(2));
    }

    #[test]
    fn a_degraded_volume_is_ready_and_names_the_replica() {
        let mut volume = healthy();
        volume.health = v1::VolumeHealth::Degraded.into();
        volume.attached_to = "worker-1".into();
        volume.epoch = 7;
        volume.replicas[2].healthy = false;
        volume.replicas[2].reason = Some(v1::Reason { message: "does not answer".into(), ..v1::Reason::default() });
        let status = of(&object(""), &Seen { volume: Some(volume), ..Seen::default() });
        assert_eq!(status.ready_replicas.as_deref(), Some("2/3"));
        assert_eq!(status.attachment, Some(Attachment { node: "worker-1".into(), epoch: 7 }));
        assert_eq!(condition(&status, "Ready"), Some(("True", "Degraded")));
        let degraded = status.conditions.iter().find(|condition| condition.type_ == "Degraded").unwrap();
        assert!(degraded.message.contains("c: does not answer"));
    }

    #[test]
    fn a_refusal_is_stalled_with_its_code_and_keeps_its_first_time() {
        let seen = refused(Reason::NoPlacement, "no space");
        let mut requested = object("");
        requested.status = Some(of(&requested, &seen));
        let status = status(&requested, &seen, Timestamp::from_second(200).unwrap());
        let error = status.last_error.as_ref().unwrap();
        assert_eq!((error.code.as_str(), error.time.0.as_second()), ("NoPlacement", 100));
        assert_eq!(condition(&status, "Stalled"), Some(("True", "NoPlacement")));
        assert_eq!(status, requested.status.clone().unwrap(), "an unchanged status");
    }

    #[test]
    fn known_state_is_kept_while_the_cluster_is_unreachable() {
        let mut requested = object("");
        requested.status = Some(of(&requested, &Seen { volume: Some(healthy()), ..Seen::default() }));
        let seen = unreachable(Reason::NoLeader, "no answer");
        let status = of(&requested, &seen);
        assert_eq!(status.ready_replicas.as_deref(), Some("3/3"));
        assert_eq!(condition(&status, "Ready"), Some(("Unknown", "NoLeader")));
        assert_eq!(condition(&status, "Stalled"), None);
    }

    #[test]
    fn a_volume_of_another_object_does_not_change_the_status() {
        let mut requested = object("status: {volumeId: a}");
        let cluster = plan::Cluster::Ready { default_replicas: 3 };
        let observed =
            plan::Observed { cluster, volume: Ok(Some(ready_volume("b"))), needed_by: None, former_hosts: Vec::new() };
        for _ in 0..2 {
            let step = plan::plan(&requested, &observed);
            assert!(plan::is_anothers(&step), "{step:?}");
            requested.status =
                Some(of(&requested, &Seen { step: Some(step), volume: Some(ready_volume("b")), ..Seen::default() }));
            assert_eq!(requested.status.as_ref().unwrap().volume_id.as_deref(), Some("a"));
        }
    }

    #[test]
    fn a_blocked_deletion_names_what_blocks_it() {
        let blocked = Step::Blocked { reason: Reason::Attached, message: "attached to worker-1".into() };
        let seen = Seen { step: Some(blocked), volume: Some(healthy()), ..Seen::default() };
        let mut requested = object("");
        requested.metadata.deletion_timestamp = Some(Time(Timestamp::from_second(1).unwrap()));
        let status = of(&requested, &seen);
        assert_eq!(status.state.as_deref(), Some("Deleting"));
        assert_eq!(condition(&status, "DeletionBlocked"), Some(("True", "Attached")));
        let silent = unreachable(Reason::ClusterNotReady, "it does not exist");
        assert_eq!(condition(&of(&requested, &silent), "DeletionBlocked"), Some(("True", "ClusterNotReady")));
    }

    #[test]
    fn a_share_without_a_server_stays_attached_until_its_claim_is_gone() {
        let unserved = Some(v1::Reason { code: "NoServer".into(), ..v1::Reason::default() });
        let volume = Some(v1::Volume { unserved, leader_node_id: "a".into(), ..healthy() });
        let mut seen = Seen { volume, step: Some(Step::Idle), ..Seen::default() };
        let object = object("status: {state: Attached, attachment: {node: worker, epoch: 1}}");
        let status = of(&object, &seen);
        assert_eq!((status.attachment.is_some(), condition(&status, "Ready")), (true, Some(("False", "NoServer"))));
        seen.pods = Some(Vec::new());
        let status = of(&object, &seen);
        assert_eq!((status.attachment, status.state.as_deref()), (None, Some("Detached")));
    }
}
