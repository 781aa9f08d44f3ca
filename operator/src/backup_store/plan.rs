//! Decides which check of a store is due, and whether the store is degraded. Pure.

use std::collections::BTreeSet;

use holdfast_crds::{BackupStoreStatus, Reading, quantity};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

const CHECK_INTERVAL: SignedDuration = SignedDuration::from_hours(24);
/// After a check that has found damage or has left something out.
const CHECK_INTERVAL_AFTER_FAILURE: SignedDuration = SignedDuration::from_hours(1);
/// Locks have two spare days.
const CHECK_OVERDUE_AFTER: SignedDuration = SignedDuration::from_hours(48);
const FULL_READ_INTERVAL: SignedDuration = SignedDuration::from_hours(30 * 24);
const FULL_READ_INTERVAL_AFTER_FAILURE: SignedDuration = SignedDuration::from_hours(3 * 24);
/// Less than two hours at 10 MiB/s.
const PART_BYTES: u64 = 64 << 30;
const PARTS_MAX: u64 = 1024;
const DAMAGED_LISTED_MAX: usize = 100;

/// What a reconcile has found besides the status.
#[derive(Default)]
pub struct Found {
    /// Why the check that is due fails.
    pub check_error: Option<String>,
    /// Of the mover.
    pub warning: Option<String>,
    /// VolumeBackups whose locked backups were deleted by somebody else than their schedule.
    pub vanished: BTreeSet<String>,
}

/// The job that is due, with its name.
pub fn due(status: &mut BackupStoreStatus, now: Timestamp) -> Option<(String, v1::CheckJob)> {
    // A new object does not read all data at once: it is created for restores, which need the bandwidth.
    let last_read = status.last_read_time.get_or_insert(in_seconds(now)).clone();
    let is_sound = status.check_failure.is_none() && status.damaged_backups.is_empty();
    // A check displaces the part that is being read.
    let interval = if is_sound || status.reading.is_some() { CHECK_INTERVAL } else { CHECK_INTERVAL_AFTER_FAILURE };
    if status.last_check_time.as_ref().is_none_or(|last| is_older(last, interval, now)) {
        let last = status.last_check_time.as_ref().map_or(0, |last| last.0.as_second());
        return Some((format!("check/false/{last}"), v1::CheckJob::default()));
    }
    let interval = if status.read_failure.is_none() { FULL_READ_INTERVAL } else { FULL_READ_INTERVAL_AFTER_FAILURE };
    if status.reading.is_none() && !is_older(&last_read, interval, now) {
        return None;
    }
    let stored = status.stored.as_ref().and_then(|stored| quantity::bytes(stored).ok()).unwrap_or(0);
    let parts = stored.div_ceil(PART_BYTES).clamp(1, PARTS_MAX) as i32;
    let Reading { parts, done, .. } = *status.reading.get_or_insert(Reading { parts, done: 0, failed: false });
    let job = v1::CheckJob { read_data: true, parts: parts.unsigned_abs().max(1), part: done.unsigned_abs() };
    Some((format!("read/{}/{done}", last_read.0.as_second()), job))
}

/// Records a job that is done.
pub fn record(status: &mut BackupStoreStatus, job: v1::CheckJob, state: v1::RunJobResponse, now: Timestamp) {
    let failure = state.failure.map(|failure| failure.message);
    if !job.read_data {
        status.backups = Some(state.backups.cast_signed());
        status.stored = Some(quantity::readable(state.stored_bytes));
        (status.check_failure, status.damaged_backups) = (failure, state.damaged_backup_ids);
        status.last_check_time = Some(in_seconds(now));
        return;
    }
    let damaged: BTreeSet<String> = status.damaged_backups.drain(..).chain(state.damaged_backup_ids).collect();
    status.damaged_backups = damaged.into_iter().rev().take(DAMAGED_LISTED_MAX).collect();
    let failed = failure.is_some() || status.reading.is_some_and(|reading| reading.failed);
    status.read_failure = failure.or(status.read_failure.take());
    let (parts, done) = (job.parts.cast_signed(), job.part.cast_signed() + 1);
    status.reading = (done < parts).then_some(Reading { parts, done, failed });
    if status.reading.is_none() {
        status.read_failure = status.read_failure.take().filter(|_| failed);
        status.last_read_time = Some(in_seconds(now));
    }
}

pub fn degradation(status: &BackupStoreStatus, found: Found, now: Timestamp) -> Option<Obstacle> {
    if !status.damaged_backups.is_empty() {
        let backups = status.damaged_backups.join(", ");
        let message = format!("the store has lost data of the backups {backups}; make new ones");
        return Some(Obstacle::new(Reason::BackupDamaged, message));
    }
    if let Some(first) = found.vanished.first() {
        let message = format!(
            "the backups of {} VolumeBackups, such as {first}, were deleted from the store; if that was intended, delete \
             these objects, and otherwise run: kubectl holdfast backup store rewind --to TIME",
            found.vanished.len()
        );
        return Some(Obstacle::new(Reason::StoreChanged, message));
    }
    let last = status.last_check_time.as_ref().or(status.last_read_time.as_ref());
    let overdue = last.filter(|last| is_older(last, CHECK_OVERDUE_AFTER, now));
    let overdue = overdue.map(|last| format!("no daily check has ended since {}; read the log of the mover", last.0));
    let failure = found.check_error.or(status.check_failure.clone()).or(status.read_failure.clone()).or(overdue);
    let warning = found.warning.map(|warning| {
        let remedy = "remove the cause; this is reported for another day, or until you delete the pod of the mover";
        Obstacle::new(Reason::StoreChanged, format!("{warning}; {remedy}"))
    });
    failure.map(|message| Obstacle::new(Reason::CheckFailed, message)).or(warning)
}

/// A time in the future is from a clock that was wrong.
fn is_older(time: &Time, age: SignedDuration, now: Timestamp) -> bool {
    now.duration_since(time.0).abs() >= age
}

/// As the API server stores it.
fn in_seconds(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + 3600 * hour).unwrap()
    }

    /// Completes the job that is due in a store of three parts. Returns the part that it has read, or -1 for a daily check.
    fn run(status: &mut BackupStoreStatus, hour: i64, damaged: &[&str]) -> Option<i32> {
        let (_, job) = due(status, at(hour))?;
        let damaged_backup_ids = damaged.iter().map(ToString::to_string).collect();
        let state = v1::RunJobResponse { stored_bytes: 3 * PART_BYTES, damaged_backup_ids, ..Default::default() };
        record(status, job, state, at(hour));
        Some(if job.read_data { job.part.cast_signed() } else { -1 })
    }

    #[test]
    fn all_data_is_read_in_parts_between_which_the_daily_check_runs() {
        let mut status = BackupStoreStatus::default();
        let jobs = [0, 1, 720, 721, 744, 745].map(|hour| run(&mut status, hour, &[]));
        assert_eq!(jobs, [Some(-1), None, Some(-1), Some(0), Some(-1), Some(1)]);
        assert_eq!(run(&mut status, 746, &["a"]), Some(2));
        assert_eq!(
            (status.reading, status.last_read_time, status.damaged_backups.len()),
            (None, Some(Time(at(746))), 1)
        );
    }

    #[test]
    fn a_check_that_never_ends_a_warning_and_vanished_backups_degrade_the_store() {
        let mut status = BackupStoreStatus::default();
        run(&mut status, 0, &[]);
        let reason = |found, hour| degradation(&status, found, at(hour)).map(|obstacle| obstacle.reason);
        assert_eq!([47, 48].map(|hour| reason(Found::default(), hour)), [None, Some(Reason::CheckFailed)]);
        assert_eq!(reason(Found { warning: Some("key".into()), ..Found::default() }, 1), Some(Reason::StoreChanged));
        assert_eq!(
            reason(Found { vanished: ["a/b".into()].into(), ..Found::default() }, 1),
            Some(Reason::StoreChanged)
        );
    }

    #[test]
    fn data_that_could_not_be_read_is_reported_until_all_of_it_was_read() {
        let mut status = BackupStoreStatus::default();
        run(&mut status, 0, &[]);
        run(&mut status, 720, &[]);
        let (_, job) = due(&mut status, at(720)).unwrap();
        let state = v1::RunJobResponse { failure: Some(v1::Reason::default()), ..Default::default() };
        record(&mut status, job, state, at(720));
        for hour in [720, 744, 768, 792] {
            assert!(degradation(&status, Found::default(), at(hour)).is_some(), "{hour}");
            while run(&mut status, hour, &[]).is_some() {}
        }
        assert!(degradation(&status, Found::default(), at(792)).is_none());
    }
}
