//! Decides the next step for a Volume from what one reconcile observed. Pure.

use std::fmt;

use holdfast_crds::names::{ADOPTED, CSI_DRIVER, VOLUME_FINALIZER};
use holdfast_crds::{Placement, Qos, Service, Spread, Volume, VolumeSource, quantity};
use holdfast_reasons::{Reason, ReasonCode};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::labels::{REPLACES_LABEL, RESTORE_LABEL};
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use tonic::Code;

use super::policy;
use crate::backup_store::mover::HOLDER_PREFIX;
use crate::bugs;

/// The storage cluster allocates volumes in multiples of this size.
const SIZE_UNIT: u64 = 4096;
const SIZE_MIN: u64 = 1 << 20;
const DEFAULT_BLOCK: u32 = 4096;
const REMEDY_FOR_LOSS: &str =
    "restore a backup to a new claim, and delete the former claim, or this object if it has none";

/// What one reconcile observes besides the object.
#[derive(Clone, Debug)]
pub struct Observed {
    pub cluster: Cluster,
    /// The volume that the storage cluster has under this identifier or name. `None` also if the storage cluster was
    /// not asked.
    pub volume: Result<Option<v1::Volume>, Trouble>,
    /// The PersistentVolume that still needs the data, if the object is being deleted.
    pub needed_by: Option<String>,
    /// If the volume of the object was [replaced](replaced_id): the Kubernetes nodes that it is still attached to.
    pub former_hosts: Vec<String>,
}

/// State of the StorageCluster that the object names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cluster {
    #[default]
    NotReady,
    /// `spec.paused` is set.
    Paused,
    Ready {
        default_replicas: i32,
    },
}

/// Why a request to the storage cluster failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    Refused {
        code: ReasonCode,
        message: String,
    },
    /// The request did not arrive or got no answer, and may succeed later.
    Unreachable {
        reason: Reason,
        message: String,
    },
}

impl From<&CallError> for Trouble {
    fn from(error: &CallError) -> Trouble {
        let unreachable = |reason| Trouble::Unreachable { reason, message: error.to_string() };
        match error {
            // The server's time limit expired; the cluster did not refuse the request.
            CallError::Refused { code: Code::DeadlineExceeded | Code::Cancelled | Code::Unknown, message, .. } => {
                Trouble::Unreachable { reason: Reason::TakesLong, message: message.clone() }
            }
            CallError::Refused { code: Code::Unavailable, .. } if error.reason() == Some(Reason::VolumeUnavailable) => {
                unreachable(Reason::NoLeader)
            }
            CallError::Refused { code, reason, message } => {
                let code = reason.clone().unwrap_or_else(|| ReasonCode::parse(&format!("{code:?}")));
                Trouble::Refused { code, message: message.clone() }
            }
            CallError::NoLeader { .. } => unreachable(Reason::NoLeader),
            CallError::CertificateRefused { .. } => unreachable(Reason::CertificateRefused),
            CallError::Unreachable { .. } => unreachable(Reason::Unreachable),
        }
    }
}

/// The desired volume, in the terms of the storage cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredVolume {
    pub name: String,
    pub size_bytes: u64,
    pub replicas: u32,
    /// Whether the spec sets the number of replicas. The cluster's default may have changed since the volume was
    /// created.
    pub sets_replicas: bool,
    /// Zero: the block size of the source.
    pub block_bytes: u32,
    pub spread: &'static str,
    pub placement: Placement,
    pub source: Option<VolumeSource>,
    pub is_encrypted: bool,
    pub service: Option<Service>,
    /// The status names a Kubernetes node that has the volume.
    pub was_attached: bool,
    /// `None`: the volume keeps its current limits.
    pub limits: Option<v1::VolumeLimits>,
    /// Identifier of the volume that belongs to the object, once it is known. A volume with another identifier is not
    /// ours.
    pub known_id: Option<String>,
    /// The object was created for an existing volume, not the volume for the object.
    pub adopted: bool,
}

/// The next step for a Volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The StorageCluster is paused: change nothing.
    Pause,
    /// The storage cluster cannot be reached now.
    Wait(Trouble),
    /// The spec is invalid.
    Refuse {
        message: String,
    },
    Create,
    Grow {
        volume_id: String,
        size_bytes: u64,
    },
    SetReplicas {
        volume_id: String,
        replicas: u32,
    },
    SetLimits {
        volume_id: String,
        limits: v1::VolumeLimits,
    },
    SetPolicy(v1::SetVolumePolicyRequest),
    /// End a restore, because the volume is to be deleted.
    Detach {
        volume_id: String,
        epoch: u64,
    },
    /// Make the requests to a [replaced](replaced_id) volume fail on these Kubernetes nodes, so that its pods can stop.
    DropReplaced {
        volume_id: String,
        hosts: Vec<String>,
    },
    /// Delete the volume, by its identifier.
    Delete {
        volume: String,
    },
    /// Remove the finalizer, because nothing of the volume is left.
    Release,
    /// Keep the volume and create its object again. A deletion that waits would take effect at a time when nobody
    /// expects it.
    Keep {
        volume_id: String,
        owner: String,
    },
    Idle,
    /// The volume cannot be deleted yet.
    Blocked {
        reason: Reason,
        message: String,
    },
    /// No progress is possible until a person acts.
    Stuck {
        reason: Reason,
        message: String,
    },
}

impl Step {
    /// Whether the volume that was found belongs to the object.
    pub fn is_about(&self, volume: &v1::Volume) -> bool {
        !is_anothers(self) && (*self != Step::Create || volume.state() != v1::VolumeState::Deleting)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Pause => write!(f, "paused"),
            Step::Wait(Trouble::Refused { code, message }) => write!(f, "refused: {code}: {message}"),
            Step::Wait(Trouble::Unreachable { reason, message }) => write!(f, "wait: {reason}: {message}"),
            Step::Refuse { message } => write!(f, "invalid: {message}"),
            Step::Create => write!(f, "create"),
            Step::Grow { volume_id, size_bytes } => write!(f, "grow {volume_id} to {size_bytes}"),
            Step::SetReplicas { volume_id, replicas } => write!(f, "set {volume_id} to {replicas} replicas"),
            Step::SetLimits { volume_id, limits } => write!(f, "limit {volume_id} to {limits:?}"),
            Step::SetPolicy(request) => write!(f, "change the policy: {request:?}"),
            Step::Detach { volume_id, epoch } => write!(f, "end epoch {epoch} of {volume_id}"),
            Step::DropReplaced { volume_id, hosts } => write!(f, "drop {volume_id} on {}", hosts.join(", ")),
            Step::Delete { volume } => write!(f, "delete {volume}"),
            Step::Release => write!(f, "remove the finalizer"),
            Step::Keep { volume_id, owner } => write!(f, "keep {volume_id} for {owner}"),
            Step::Idle => write!(f, "idle"),
            Step::Blocked { reason, message } => write!(f, "blocked: {reason}: {message}"),
            Step::Stuck { reason, message } => write!(f, "stuck: {reason}: {message}"),
        }
    }
}

pub fn is_deleting(object: &Volume) -> bool {
    object.metadata.deletion_timestamp.is_some()
}

/// The desired volume that the storage cluster is asked about. `None` if it cannot be asked, or cannot have a volume
/// of this object.
pub fn desired_of(object: &Volume, cluster: Cluster) -> Option<DesiredVolume> {
    let Cluster::Ready { default_replicas } = cluster else { return None };
    desired(object, default_replicas).ok()
}

/// Decides the next step for an object that has its finalizer.
pub fn plan(object: &Volume, observed: &Observed) -> Step {
    let deleting = is_deleting(object);
    let wait = |reason, message| Step::Wait(Trouble::Unreachable { reason, message });
    let default_replicas = match observed.cluster {
        Cluster::Paused if deleting => {
            let message = "its StorageCluster is paused: the data is deleted once spec.paused is removed";
            return wait(Reason::Paused, message.to_owned());
        }
        Cluster::Paused => return Step::Pause,
        Cluster::NotReady => {
            let cluster = &object.spec.cluster_ref;
            let message =
                format!("the StorageCluster {}/{} does not exist or is not ready yet", cluster.namespace, cluster.name);
            return wait(Reason::ClusterNotReady, message);
        }
        Cluster::Ready { default_replicas } => default_replicas,
    };
    let mut desired = match desired(object, default_replicas) {
        Ok(desired) => desired,
        Err(message) => return Step::Refuse { message },
    };
    if let Ok(Some(copy)) = &observed.volume
        && !deleting
        && let Some(former_id) = replaced_id(&desired, copy)
    {
        if !observed.former_hosts.is_empty() {
            return Step::DropReplaced { volume_id: former_id.to_owned(), hosts: observed.former_hosts.clone() };
        }
        desired.known_id = Some(copy.volume_id.clone());
    }
    match &observed.volume {
        Ok(named_volume) => {
            let named_volume = named_volume.as_ref().filter(|volume| deleting || !is_anothers_end(&desired, volume));
            next(&desired, (deleting, observed.needed_by.as_deref()), named_volume)
        }
        Err(trouble) => Step::Wait(trouble.clone()),
    }
}

/// The identifier of the object's volume, if `named_volume` is a complete copy that was made to take its place.
pub fn replaced_id<'a>(desired: &'a DesiredVolume, named_volume: &v1::Volume) -> Option<&'a str> {
    let known_id = desired.known_id.as_ref()?;
    let labels = &named_volume.labels;
    let is_complete = named_volume.state() == v1::VolumeState::Ready && !labels.contains_key(RESTORE_LABEL);
    let replaces = named_volume.volume_id != *known_id && labels.get(REPLACES_LABEL) == Some(known_id);
    (is_complete && replaces).then_some(known_id.as_str())
}

/// # Errors
/// The spec has a size or limit that cannot be parsed. The text is a message for people.
pub fn desired(volume: &Volume, default_replicas: i32) -> Result<DesiredVolume, String> {
    let spec = &volume.spec;
    let requested = quantity::bytes(&spec.size).map_err(|error| error.to_string())?;
    let default_block = if spec.source.is_some() { 0 } else { DEFAULT_BLOCK };
    Ok(DesiredVolume {
        name: volume.metadata.name.clone().unwrap_or_default(),
        size_bytes: requested.max(SIZE_MIN).next_multiple_of(SIZE_UNIT),
        replicas: u32::try_from(spec.replicas.unwrap_or(default_replicas)).unwrap_or(1),
        sets_replicas: spec.replicas.is_some(),
        block_bytes: spec.logical_block_size.and_then(|size| u32::try_from(size).ok()).unwrap_or(default_block),
        spread: match spec.placement.spread {
            Spread::Node => "node",
            Spread::Zone => "zone",
        },
        placement: spec.placement.clone(),
        source: spec.source.clone(),
        is_encrypted: spec.encryption.is_some(),
        service: spec.service,
        limits: spec.qos.as_ref().map(limits).transpose()?,
        adopted: volume.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(ADOPTED)),
        was_attached: volume.status.as_ref().is_some_and(|status| status.attachment.is_some()),
        known_id: volume.known_id().map(str::to_owned),
    })
}

fn limits(qos: &Qos) -> Result<v1::VolumeLimits, String> {
    let iops = |limit: Option<i64>| limit.map_or(0, i64::cast_unsigned);
    let bytes = |limit: &Option<Quantity>| {
        limit.as_ref().map_or(Ok(0), quantity::bytes).map_err(|error| format!("spec.qos: {error}"))
    };
    Ok(v1::VolumeLimits {
        read_iops: iops(qos.max_read_iops),
        write_iops: iops(qos.max_write_iops),
        read_bytes: bytes(&qos.max_read_bps)?,
        write_bytes: bytes(&qos.max_write_bps)?,
    })
}

/// `named_volume`: the volume of this name as the storage cluster has it now. `deleting`: the object is being deleted.
/// `needed_by`: what still needs the data despite that.
fn next(
    desired: &DesiredVolume,
    (deleting, needed_by): (bool, Option<&str>),
    named_volume: Option<&v1::Volume>,
) -> Step {
    let ours = named_volume.filter(|volume| desired.known_id.as_ref().is_none_or(|id| *id == volume.volume_id));
    if deleting {
        // A volume that only has the same name does not belong to the object and must not be deleted.
        let ours = ours.filter(|volume| desired.known_id.is_some() || !is_anothers(&exists(desired, volume)));
        return match (ours, needed_by) {
            (None, _) => Step::Release,
            (Some(volume), Some(owner))
                if volume.state() != v1::VolumeState::Deleting && !bugs::NEEDED_VOLUME_DELETED.is_planted() =>
            {
                Step::Keep { volume_id: volume.volume_id.clone(), owner: owner.to_owned() }
            }
            (Some(volume), _) if volume.attached_to.starts_with(HOLDER_PREFIX) || volume.hold().is_some() => {
                Step::Detach { volume_id: volume.volume_id.clone(), epoch: volume.epoch }
            }
            (Some(volume), _) => match kept(desired, volume).filter(|_| volume.state() != v1::VolumeState::Deleting) {
                Some((reason, message)) => Step::Blocked { reason, message },
                None => Step::Delete { volume: volume.volume_id.clone() },
            },
        };
    }
    match (ours, named_volume, &desired.known_id) {
        (Some(volume), _, _) => exists(desired, volume),
        (None, Some(other), Some(known)) => Step::Stuck {
            reason: Reason::AnotherVolume,
            message: format!(
                "the storage cluster has volume {} under this name, not {known}. Unless a salvage is still filling it: \
                 copy it if it is needed, and delete it; then {REMEDY_FOR_LOSS}",
                other.volume_id
            ),
        },
        (None, None, Some(_)) if bugs::LOST_VOLUME_MADE_AGAIN.is_planted() => Step::Create,
        (None, None, Some(known)) => Step::Stuck {
            reason: Reason::VolumeLost,
            message: format!(
                "the storage cluster no longer has volume {known}: it was deleted there; {REMEDY_FOR_LOSS}"
            ),
        },
        (None, None, None) => Step::Create,
        (None, Some(_), None) => unreachable!("without a known identifier every volume of the name is ours"),
    }
}

/// Description of the PersistentVolume that still needs the data of the Volume of this name: one that its claim has
/// not released.
pub fn needed_by(disks: &[PersistentVolume], name: &str) -> Option<String> {
    disks.iter().find_map(|disk| {
        let spec = disk.spec.as_ref()?;
        let source = spec.csi.as_ref().filter(|source| source.driver == CSI_DRIVER && source.volume_handle == name)?;
        let phase = disk.status.as_ref().and_then(|status| status.phase.as_deref());
        if matches!(phase, Some("Released" | "Failed")) {
            return None;
        }
        let disk = disk.metadata.name.as_deref().unwrap_or(&source.volume_handle);
        let claim =
            spec.claim_ref.as_ref().and_then(|claim| Some((claim.namespace.as_deref()?, claim.name.as_deref()?)));
        Some(match claim {
            Some((namespace, claim)) => format!("the PersistentVolume {disk} of the claim {namespace}/{claim}"),
            None => format!("the PersistentVolume {disk}"),
        })
    })
}

/// The object to create for a volume that is kept, after the current object is removed.
pub fn successor(object: &Volume, volume_id: &str) -> Volume {
    let mut next = Volume::new(object.metadata.name.as_deref().unwrap_or_default(), object.spec.clone());
    next.metadata.labels = object.metadata.labels.clone();
    let mut annotations = object.metadata.annotations.clone().unwrap_or_default();
    annotations.insert(ADOPTED.to_owned(), volume_id.to_owned());
    next.metadata.annotations = Some(annotations);
    // Set from the beginning, so that deleting the object deletes the volume.
    next.metadata.finalizers = Some(vec![VOLUME_FINALIZER.to_owned()]);
    next
}

/// Whether the volume is being deleted and never belonged to the object. Its name becomes free afterwards: the
/// object's own volume is created then, and the storage cluster's refusal states what the deletion waits for.
fn is_anothers_end(desired: &DesiredVolume, volume: &v1::Volume) -> bool {
    desired.known_id.is_none() && volume.state() == v1::VolumeState::Deleting
}

/// Whether the storage cluster has a volume with the object's name that does not belong to the object.
pub fn is_anothers(step: &Step) -> bool {
    matches!(
        step,
        Step::DropReplaced { .. } | Step::Stuck { reason: Reason::AnotherVolume | Reason::AlreadyExists, .. }
    )
}

/// Why the volume cannot be deleted yet: reason and message.
fn kept(desired: &DesiredVolume, volume: &v1::Volume) -> Option<(Reason, String)> {
    if desired.was_attached && volume.unserved.is_some() {
        let message = "it was attached when a server last had it: start its servers, or delete it without this check \
                       with `holdfast volume delete NAME --force`";
        return Some((Reason::Attached, message.to_owned()));
    }
    if !volume.attached_to.is_empty() {
        let message = format!(
            "it is attached to {} (epoch {}): delete the pods that use it, and its data is deleted after it is \
             detached",
            volume.holder_names(),
            volume.epoch
        );
        return Some((Reason::Attached, message));
    }
    if !volume.snapshots.is_empty() {
        let message = format!(
            "it has {} snapshots, which can still be restored, and is deleted together with the last of them: delete \
             their VolumeSnapshots",
            volume.snapshots.len()
        );
        return Some((Reason::HasSnapshots, message));
    }
    let is_there = |replica: &v1::ReplicaStatus| replica.condition() != v1::ReplicaCondition::Lost;
    let was_made = volume.state() == v1::VolumeState::Ready;
    if was_made && volume.leader_node_id.is_empty() && volume.replicas.iter().any(is_there) {
        let message = "too few of its replicas are reachable to check whether it is attached or has snapshots: \
                       restart the storage nodes, or delete it without this check with `holdfast volume delete NAME \
                       --force`";
        return Some((Reason::NoLeader, message.to_owned()));
    }
    None
}

pub fn service_of(volume: &v1::Volume) -> Option<Service> {
    volume.service_kind().map(Service::from)
}

fn exists(desired: &DesiredVolume, volume: &v1::Volume) -> Step {
    if volume.state() == v1::VolumeState::Deleting {
        return Step::Stuck {
            reason: Reason::Deleted,
            message:
                "its data is being deleted by a request to the storage cluster, not by this object: delete this object"
                    .to_owned(),
        };
    }
    let is_clone = desired.source.as_ref().is_some_and(|source| source.volume.is_some());
    if volume.state() == v1::VolumeState::Creating && is_clone {
        // Repeating the request until the clone is complete also deletes the temporary snapshot that was taken for it.
        return Step::Create;
    }
    let mut differences = Vec::new();
    if ![0, volume.logical_block_bytes].contains(&desired.block_bytes) && !desired.adopted {
        differences.push(format!("a block size of {} bytes, not {}", volume.logical_block_bytes, desired.block_bytes));
    }
    // A storage node of a former version ignores the key in a request.
    if desired.is_encrypted && volume.wrapped_key.is_empty() {
        differences.push("no encryption".to_owned());
    }
    let noun = |service: Service| match service.kind() {
        holdfast_service_names::Kind::S3Store => "part of an S3 store".to_owned(),
        kind if kind.has_parts() => format!("part of a {}", kind.noun()),
        kind => kind.noun().to_owned(),
    };
    match (service_of(volume), desired.service) {
        (Some(present), other) if other != Some(present) => differences.push(format!("a {}", noun(present))),
        (None, Some(service)) => differences.push(format!("no {}", noun(service))),
        _ => {}
    }
    let replicas_differ = volume.replicas_wanted != desired.replicas && desired.sets_replicas;
    // A volume that has the same name by chance is not changed.
    if replicas_differ && desired.known_id.is_none() {
        differences.push(format!("{} replicas, not {}", volume.replicas_wanted, desired.replicas));
    }
    if !differences.is_empty() {
        return Step::Stuck {
            reason: Reason::AlreadyExists,
            message: format!(
                "the storage cluster has another volume with this name ({}): give this object another name",
                differences.join(" and ")
            ),
        };
    }
    if volume.size_bytes < desired.size_bytes {
        return Step::Grow { volume_id: volume.volume_id.clone(), size_bytes: desired.size_bytes };
    }
    // The former class may have too few nodes for more replicas, and the new one too few for the former number.
    let policy_change = policy::changes(&desired.placement, volume);
    if replicas_differ && (policy_change.is_none() || desired.replicas < volume.replicas_wanted) {
        return Step::SetReplicas { volume_id: volume.volume_id.clone(), replicas: desired.replicas };
    }
    match desired.limits {
        Some(limits) if volume.limits.unwrap_or_default() != limits => {
            Step::SetLimits { volume_id: volume.volume_id.clone(), limits }
        }
        _ => policy_change.map_or(Step::Idle, Step::SetPolicy),
    }
}

#[cfg(test)]
pub(crate) mod tests;
