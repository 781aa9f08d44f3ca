//! Decides the next step of a VolumeRevert. Pure.

use holdfast_backup_cluster::revert::Direction;
use holdfast_crds::VolumeRevert;
use holdfast_crds::names::REVERT_PROGRESS;
use holdfast_service_names::hold::RevertHolder;
use holdfast_wire_api::v1;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

use crate::recorded;

/// A forgotten object must not revert the claim at some later restart of its pod.
const BEGINS_WITHIN: SignedDuration = SignedDuration::from_hours(1);
const UNDO_KEPT_FOR: SignedDuration = SignedDuration::from_hours(24);
/// Begins the recorded holder once the revert is complete.
pub const DONE: &str = "done/";

/// What the object has recorded.
#[derive(Clone, Copy)]
pub struct Progress<'a> {
    pub holder: RevertHolder<'a>,
    pub is_done: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step<'a> {
    Begin,
    Expire,
    Copy(Direction),
    RecordEnd(RevertHolder<'a>),
    /// The revert is complete. This snapshot can undo it.
    Rest {
        undo_snapshot: Option<&'a str>,
    },
    DeleteUndo {
        snapshot_id: &'a str,
    },
    Release,
}

impl Progress<'_> {
    pub fn of(revert: &VolumeRevert) -> Option<Progress<'_>> {
        let text = recorded::get(revert, REVERT_PROGRESS)?;
        Some(Progress { holder: RevertHolder::parse(text.trim_start_matches(DONE))?, is_done: text.starts_with(DONE) })
    }
}

/// `volume`: the recorded one, with its leader, unless it is gone.
pub fn plan<'a>(revert: &'a VolumeRevert, volume: Option<&'a v1::Volume>, now: Timestamp) -> Step<'a> {
    let is_deleted = revert.metadata.deletion_timestamp.is_some();
    if let Some(Progress { holder, is_done }) = Progress::of(revert) {
        if volume.is_some_and(|volume| volume.attached_to == holder.name()) {
            return Step::Copy(if is_deleted || is_done { Direction::Cancel } else { Direction::Complete });
        }
        let undo = volume.and_then(|volume| volume.snapshots.iter().find(|it| it.name == holder.undo_snapshot()));
        let age = |undo: &v1::Snapshot| {
            SignedDuration::from_millis(now.as_millisecond() - undo.created_unix_ms.cast_signed())
        };
        match undo {
            Some(_) if !is_done && !is_deleted => return Step::RecordEnd(holder),
            // If the cancellation came too late, the snapshot has the content that was asked for, and stays.
            Some(undo) if is_done && (is_deleted || age(undo) >= UNDO_KEPT_FOR) => {
                return Step::DeleteUndo { snapshot_id: &undo.snapshot_id };
            }
            _ if is_done && !is_deleted => return Step::Rest { undo_snapshot: undo.map(|undo| undo.name.as_str()) },
            _ => {}
        }
    }
    if is_deleted {
        return Step::Release;
    }
    let is_late = revert.creation_timestamp().is_some_and(|created| now.duration_since(created.0) >= BEGINS_WITHIN);
    if is_late { Step::Expire } else { Step::Begin }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const HOLDER: RevertHolder<'static> = RevertHolder { epoch: 3, snapshot_id: "v@first" };

    #[track_caller]
    fn check(prefix: &str, is_deleted: bool, volume: &v1::Volume, hours: i64, expected: &Step<'_>) {
        let metadata = json!({
            "name": "back",
            "creationTimestamp": Timestamp::UNIX_EPOCH.to_string(),
            "deletionTimestamp": is_deleted.then(|| Timestamp::UNIX_EPOCH.to_string()),
            "annotations": { REVERT_PROGRESS: format!("back/{prefix}{}", HOLDER.name()) },
        });
        let revert = json!({ "metadata": metadata, "spec": { "claim": "data", "volumeSnapshot": "first" } });
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours);
        assert_eq!(plan(&serde_json::from_value(revert).unwrap(), Some(volume), now), *expected);
    }

    #[test]
    fn a_revert_continues_after_a_crash_at_each_step_and_is_never_repeated() {
        let untouched = v1::Volume::default();
        check("", false, &untouched, 0, &Step::Begin);
        check("", false, &untouched, 1, &Step::Expire);
        let held = v1::Volume { attached_to: HOLDER.name(), ..Default::default() };
        check("", false, &held, 5, &Step::Copy(Direction::Complete));
        check("", true, &held, 0, &Step::Copy(Direction::Cancel));
        let undo = v1::Snapshot { name: HOLDER.undo_snapshot(), snapshot_id: "v@undo".into(), ..Default::default() };
        let reverted = v1::Volume { snapshots: vec![undo], ..Default::default() };
        check("", false, &reverted, 30, &Step::RecordEnd(HOLDER));
        check("", true, &reverted, 0, &Step::Release);
        check(DONE, false, &reverted, 23, &Step::Rest { undo_snapshot: Some(&HOLDER.undo_snapshot()) });
        check(DONE, false, &reverted, 24, &Step::DeleteUndo { snapshot_id: "v@undo" });
        check(DONE, true, &reverted, 0, &Step::DeleteUndo { snapshot_id: "v@undo" });
        check(DONE, false, &untouched, 0, &Step::Rest { undo_snapshot: None });
    }
}
