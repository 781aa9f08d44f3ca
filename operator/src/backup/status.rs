//! Turns the results of the steps of a VolumeBackup into its status. Pure.

use std::time::Duration;

use holdfast_crds::names::condition;
use holdfast_crds::{VolumeBackup, VolumeBackupStatus, quantity};
use holdfast_reasons::{Obstacle, Place, Reason};
use holdfast_wire_api::v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::Action;

use crate::conditions::Conditions;
use crate::kind::Kind as _;
use crate::reconciler::{Outcome, RETRY_INTERVAL};

/// A complete backup may be deleted by a command, or be found damaged.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const REQUEUE_AFTER_FAILED_CHECK: Duration = Duration::from_secs(300);
const REQUEUE_WHILE_STALLED: Duration = Duration::from_secs(30);
const REQUEUE_WHILE_COPYING: Duration = Duration::from_secs(1);

/// `result` is that of the step, which succeeds if the backup is complete.
pub fn outcome(
    backup: &VolumeBackup,
    mut status: VolumeBackupStatus,
    result: Result<(), Obstacle>,
    now: Timestamp,
) -> Outcome<VolumeBackup> {
    let was_complete = backup.last_status().completion_time.is_some();
    status.claim = status.claim.or(backup.spec.claim.clone());
    let mut conditions = Conditions::default();
    let mut delay = CHECK_INTERVAL;
    match result {
        Ok(()) => conditions.ready(Reason::Complete, "the backup is in the store"),
        // A store that does not answer says nothing about a complete backup.
        Err(obstacle) if was_complete && !is_verdict(obstacle.reason) => {
            return Outcome::KeepStatus(Action::requeue(REQUEUE_AFTER_FAILED_CHECK));
        }
        Err(obstacle) => {
            delay = if obstacle.reason == Reason::Copying { REQUEUE_WHILE_COPYING } else { RETRY_INTERVAL };
            conditions.hindered(Place::Backup, obstacle);
        }
    }
    if conditions.holds(condition::STALLED) {
        delay = REQUEUE_WHILE_STALLED;
    }
    Outcome::WriteStatus(backup.complete_status(status, &conditions, now), Action::requeue(delay))
}

fn is_verdict(reason: Reason) -> bool {
    matches!(reason, Reason::BackupGone | Reason::BackupDamaged | Reason::StoreForbidden)
}

/// Records the state of a job that has not failed.
pub fn copied(status: &mut VolumeBackupStatus, state: v1::RunJobResponse, now: Timestamp) {
    let done = Some(quantity::readable(state.done_bytes));
    if done != status.done {
        status.progress_time = time(now.as_millisecond().unsigned_abs() / 60_000 * 60_000);
    }
    status.done = done;
    if state.done {
        (status.claim_settings, status.progress_time) = (None, None);
        status.sent = Some(quantity::readable(state.sent_bytes));
        status.root_hash = Some(state.root_hash);
        status.completion_time = Some(Time(now));
    }
}

pub fn found(status: &mut VolumeBackupStatus, stored: v1::Backup, now: Timestamp) {
    let claim = stored.claim.unwrap_or_default();
    let named = |text: String| Some(text).filter(|text| !text.is_empty());
    (status.claim_settings, status.progress_time) = (None, None);
    status.backup_id = Some(stored.backup_id);
    status.line = Some(stored.line);
    status.encrypted = stored.encrypted;
    status.claim = named(claim.name);
    status.volume_mode = named(claim.volume_mode);
    status.snapshot_id = named(stored.snapshot_id);
    status.snapshot_time = time(stored.snapshot_unix_ms);
    status.size = Some(quantity::exact(stored.size_bytes));
    status.completion_time.get_or_insert(Time(now));
}

/// In whole seconds, as the API server stores it.
pub fn time(unix_ms: u64) -> Option<Time> {
    Timestamp::from_second((unix_ms / 1000).cast_signed()).ok().map(Time)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The restore of an S3Store recognises the backups of one instant by it.
    #[test]
    fn a_backup_that_is_found_in_its_store_names_its_snapshot() {
        let mut status = VolumeBackupStatus::default();
        found(&mut status, v1::Backup { snapshot_id: "volume@1".into(), ..Default::default() }, Timestamp::UNIX_EPOCH);
        assert_eq!(status.snapshot_id.as_deref(), Some("volume@1"));
    }
}
