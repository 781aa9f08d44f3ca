//! Judges from the status of a Volume object whether a request is done. Pure.

use holdfast_crds::names::condition;
use holdfast_crds::{Qos, Volume, VolumeStatus, quantity};
use holdfast_reasons::Reason;
use holdfast_service_names::MIRROR_HOLDER_PREFIX;
use tonic::Code;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The volume exists and has the requested size.
    Done { bytes: u64 },
    /// The operator or the cluster is still working on it, or has not processed the object yet; with the reason, as
    /// text.
    Waiting(String),
    /// The request cannot succeed without intervention.
    Refused { code: Code, message: String },
}

/// Whether a deleted volume is kept only for its snapshots: to a CO, it no longer exists.
pub fn is_kept_for_snapshots(volume: &Volume) -> bool {
    let mut conditions = volume.status.iter().flat_map(|status| &status.conditions);
    volume.metadata.deletion_timestamp.is_some()
        && conditions
            .any(|found| found.type_ == condition::DELETION_BLOCKED && found.reason == Reason::HasSnapshots.code())
}

/// Whether the volume exists with the size that its spec asks for.
pub fn of(volume: &Volume) -> Outcome {
    judge(volume, |_| true)
}

/// Whether the cluster has also accepted this number of replicas. It adds or removes them one after the other, which
/// may take hours, while the caller may already request another number.
pub fn of_replicas(volume: &Volume, desired: i32) -> Outcome {
    judge(volume, |status| {
        let counts = status.ready_replicas.as_deref().and_then(|counts| counts.split_once('/'));
        counts.is_some_and(|(_, keeps)| keeps.parse() == Ok(desired))
    })
}

/// Whether the cluster has recorded these limits.
pub fn of_limits(volume: &Volume, desired: &Qos) -> Outcome {
    judge(volume, |status| *desired == status.qos.clone().unwrap_or_default())
}

/// Whether the cluster has recorded this class, which is empty for any. The replicas move afterwards.
pub fn of_class(volume: &Volume, desired: &str) -> Outcome {
    judge(volume, |status| status.disk_class.as_deref().unwrap_or_default() == desired)
}

/// A new volume for a standby is held before it counts as created.
pub fn is_held_by_mirror(volume: &Volume) -> bool {
    let attachment = volume.status.as_ref().and_then(|status| status.attachment.as_ref());
    attachment.is_some_and(|attachment| attachment.node.starts_with(MIRROR_HOLDER_PREFIX))
}

fn judge(volume: &Volume, done: impl Fn(&VolumeStatus) -> bool) -> Outcome {
    let waiting = |text: &str| Outcome::Waiting(text.to_owned());
    if volume.metadata.deletion_timestamp.is_some() {
        return Outcome::Refused { code: Code::Aborted, message: "the volume is being deleted".into() };
    }
    let Some(status) = &volume.status else { return waiting("waiting for the operator to process the Volume object") };
    let desired = quantity::bytes(&volume.spec.size).unwrap_or(u64::MAX);
    let has = status.size.as_ref().and_then(|size| quantity::bytes(size).ok()).unwrap_or_default();
    let exists = matches!(status.state.as_deref(), Some("Detached" | "Attached"));
    if status.volume_id.is_some() && exists && has >= desired && done(status) {
        return Outcome::Done { bytes: has };
    }
    let current = match (status.observed_generation, volume.metadata.generation) {
        (Some(observed), Some(generation)) => observed >= generation,
        _ => false,
    };
    if !current {
        return waiting("waiting for the operator to process the latest change");
    }
    let stalled = status.conditions.iter().find(|c| c.type_ == condition::STALLED && c.status == "True");
    let error = status.last_error.as_ref().map(|error| (error.code.as_str(), error.message.as_str()));
    let reported = error.or(stalled.map(|condition| (condition.reason.as_str(), condition.message.as_str())));
    let Some((reason, message)) = reported else {
        let reconciling = condition::holding(&status.conditions, condition::RECONCILING);
        let waits_for_more = reconciling.filter(|found| found.reason != Reason::Creating.code());
        return waiting(waits_for_more.map_or("the cluster is creating its replicas", |found| &found.message));
    };
    match (code_of(reason), stalled) {
        (Some(code), _) => Outcome::Refused { code, message: format!("{message} ({reason})") },
        (None, Some(_)) => Outcome::Refused { code: Code::Internal, message: format!("{message} ({reason})") },
        // A temporary error, such as a metadata plane without a leader.
        (None, None) => waiting(message),
    }
}

/// The gRPC code of a refusal that does not resolve itself; `None` for temporary errors, and for reasons that this
/// version does not know.
fn code_of(reason: &str) -> Option<Code> {
    match reason.parse::<Reason>().ok()? {
        // With this code, the provisioner requests another node from the scheduler, or waits for capacity.
        Reason::NoPlacement | Reason::NoSpace | Reason::LimitReached => Some(Code::ResourceExhausted),
        Reason::InvalidSpec | Reason::InvalidArgument | Reason::CannotShrink | Reason::UnsuitableFileSystem => {
            Some(Code::InvalidArgument)
        }
        Reason::VolumeDiffers | Reason::NameTaken | Reason::AlreadyExists | Reason::AnotherVolume => {
            Some(Code::AlreadyExists)
        }
        Reason::UnknownSnapshot | Reason::UnknownVolume => Some(Code::NotFound),
        // With this code, the resizer accepts another request from the user, unlike with `ResourceExhausted`.
        Reason::NowhereToGo | Reason::BelowQuorum => Some(Code::FailedPrecondition),
        _ => None,
    }
}

/// What to do after the cluster has refused to create a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusedCreation {
    /// Delete the object: no request with the same name and parameters will follow.
    pub delete: bool,
    /// The code for the caller.
    pub answer: Code,
}

/// The provisioner regards all codes as final except `Cancelled`, `DeadlineExceeded`, `Unavailable` and `Aborted`.
/// After a final one, it does not request the deletion of the volume when the claim is deleted. So the object is
/// deleted now, or the answer is not final.
pub fn refused_creation(code: Code) -> RefusedCreation {
    match code {
        Code::ResourceExhausted | Code::InvalidArgument | Code::NotFound => {
            RefusedCreation { delete: true, answer: code }
        }
        // The cluster has another volume of this name. Nothing was created for the object, and its deletion must not
        // concern that volume.
        Code::AlreadyExists => RefusedCreation { delete: false, answer: code },
        // The volume may exist in part, and may be completed once the cause is corrected.
        _ if is_final(code) => RefusedCreation { delete: false, answer: Code::Unavailable },
        _ => RefusedCreation { delete: false, answer: code },
    }
}

/// Whether the provisioner regards the code as final.
fn is_final(code: Code) -> bool {
    !matches!(code, Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::Aborted)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use holdfast_crds::{LastError, VolumeSpec, VolumeStatus};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
    use k8s_openapi::jiff::Timestamp;

    use super::*;

    fn volume(status: VolumeStatus) -> Volume {
        let spec = VolumeSpec {
            cluster_ref: Default::default(),
            size: quantity::exact(1 << 30),
            replicas: None,
            logical_block_size: None,
            placement: Default::default(),
            qos: None,
            source: None,
            encryption: None,
            service: None,
        };
        let mut volume = Volume::new("v", spec);
        volume.metadata.generation = Some(2);
        volume.status = Some(status);
        volume
    }

    fn made(bytes: u64) -> VolumeStatus {
        VolumeStatus {
            observed_generation: Some(2),
            volume_id: Some("id".into()),
            state: Some("Detached".into()),
            size: Some(quantity::exact(bytes)),
            ..VolumeStatus::default()
        }
    }

    fn error(code: &str) -> Option<LastError> {
        let time = Time(Timestamp::UNIX_EPOCH);
        Some(LastError { code: code.into(), message: "why".into(), time })
    }

    #[test]
    fn a_volume_is_done_once_it_has_its_size() {
        assert_eq!(of(&volume(made(1 << 30))), Outcome::Done { bytes: 1 << 30 });
        assert_matches!(of(&volume(made(1 << 29))), Outcome::Waiting(_), "it is still growing");
        let creating = VolumeStatus { state: Some("Creating".into()), ..made(1 << 30) };
        assert_matches!(of(&volume(creating)), Outcome::Waiting(_));
        let mut unseen = volume(VolumeStatus::default());
        unseen.status = None;
        assert_matches!(of(&unseen), Outcome::Waiting(_));
    }

    #[test]
    fn a_refused_volume_is_deleted_or_requested_again() {
        for code in (0..=16).map(Code::from_i32).filter(|code| !matches!(code, Code::Ok | Code::AlreadyExists)) {
            let RefusedCreation { delete, answer } = refused_creation(code);
            assert_eq!(delete, is_final(answer), "{code:?}: nobody would delete the object after its claim");
        }
        // The operator reports these for a volume that may exist.
        for code in [Code::Internal, Code::FailedPrecondition] {
            assert_eq!(refused_creation(code), RefusedCreation { delete: false, answer: Code::Unavailable });
        }
        assert!(!refused_creation(Code::AlreadyExists).delete, "the volume of that name belongs to somebody else");
    }

    #[test]
    fn a_replica_count_is_done_once_the_cluster_accepts_it() {
        let with = |ready: &str| volume(VolumeStatus { ready_replicas: Some(ready.into()), ..made(1 << 30) });
        assert_eq!(
            of_replicas(&with("1/3"), 3),
            Outcome::Done { bytes: 1 << 30 },
            "the others are still being created"
        );
        assert_matches!(of_replicas(&with("3/3"), 2), Outcome::Waiting(_));
        let refused =
            VolumeStatus { last_error: error("NowhereToGo"), ready_replicas: Some("1/1".into()), ..made(1 << 30) };
        assert_matches!(of_replicas(&volume(refused), 3), Outcome::Refused { code: Code::FailedPrecondition, .. });
    }

    #[test]
    fn limits_are_done_once_the_cluster_has_recorded_them() {
        let limits = |iops| Qos { max_read_iops: Some(iops), ..Qos::default() };
        let limited = volume(VolumeStatus { qos: Some(limits(100)), ..made(1 << 30) });
        assert_eq!(of_limits(&limited, &limits(100)), Outcome::Done { bytes: 1 << 30 });
        assert_matches!(of_limits(&limited, &limits(200)), Outcome::Waiting(_));
        assert_eq!(of_limits(&volume(made(1 << 30)), &Qos::default()), Outcome::Done { bytes: 1 << 30 }, "none");
    }

    #[test]
    fn a_deleted_volume_that_only_snapshots_keep_counts_as_gone() {
        let blocked = |reason: &str| Condition {
            type_: "DeletionBlocked".into(),
            status: "True".into(),
            reason: reason.into(),
            message: String::new(),
            last_transition_time: Time(Timestamp::UNIX_EPOCH),
            observed_generation: None,
        };
        let mut kept = volume(VolumeStatus { conditions: vec![blocked("HasSnapshots")], ..made(1 << 30) });
        assert!(!is_kept_for_snapshots(&kept), "it is not being deleted");
        kept.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        assert!(is_kept_for_snapshots(&kept));
        kept.status.as_mut().unwrap().conditions = vec![blocked("Attached")];
        assert!(!is_kept_for_snapshots(&kept));
    }

    #[test]
    fn only_refusals_of_the_current_generation_count() {
        let refused = |status: VolumeStatus| match of(&volume(status)) {
            Outcome::Refused { code, message } => {
                assert!(message.contains("why"), "{message}");
                Some(code)
            }
            _ => None,
        };
        let none = VolumeStatus { observed_generation: Some(2), ..VolumeStatus::default() };
        let with = |code: &str| VolumeStatus { last_error: error(code), ..none.clone() };
        assert_eq!(refused(with("NoPlacement")), Some(Code::ResourceExhausted));
        assert_eq!(refused(with("InvalidSpec")), Some(Code::InvalidArgument));
        assert_eq!(refused(with("NotLeader")), None, "another leader will be elected");
        assert_eq!(refused(VolumeStatus { observed_generation: Some(1), ..with("NoPlacement") }), None);
        let stalled = Condition {
            type_: "Stalled".into(),
            status: "True".into(),
            reason: "Strange".into(),
            message: "why".into(),
            last_transition_time: Time(Timestamp::UNIX_EPOCH),
            observed_generation: None,
        };
        let stalled = VolumeStatus { conditions: vec![stalled], ..none.clone() };
        assert_eq!(refused(stalled), Some(Code::Internal));
    }
}
