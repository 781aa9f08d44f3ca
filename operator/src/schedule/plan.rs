//! Decides what one reconcile of a schedule changes. Pure.

use std::collections::BTreeSet;

use holdfast_crds::{ClaimProtection, VolumeBackup, VolumeBackupSchedule};
use k8s_openapi::jiff::Timestamp;
use kube::core::Selector;

use super::cron::Times;
use super::protection::Observed;
use crate::claims;

pub struct Parsed {
    pub times: Times,
    pub tests: Option<Times>,
    pub selector: Selector,
}

/// The error is for people.
pub fn parse(schedule: &VolumeBackupSchedule) -> Result<Parsed, String> {
    let spec = &schedule.spec;
    let zone = schedule.spec.time_zone.as_deref();
    let tests = spec.restore_test.as_ref().map(|test| Times::parse("spec.restoreTest.schedule", &test.schedule, zone));
    Ok(Parsed {
        times: Times::parse("spec.schedule", &spec.schedule, zone)?,
        tests: tests.transpose()?,
        selector: claims::selector(spec.selector.as_ref(), spec.service.as_deref())?,
    })
}

pub struct Plan<'a> {
    pub create: Vec<VolumeBackup>,
    /// Only these objects are deleted.
    pub give_up: Vec<&'a VolumeBackup>,
    /// These are deleted from the store too.
    pub delete: Vec<&'a VolumeBackup>,
    /// Line and name of the claims whose retention is applied: once after each complete backup, and so not at all while
    /// backups fail.
    pub prune: Vec<(&'a str, String)>,
    /// The lines whose backups the retention must know.
    pub list: BTreeSet<&'a str>,
    /// Nothing is pruned unless all lines are listed, since whole groups would seem incomplete.
    pub has_groups: bool,
    pub test: Option<&'a VolumeBackup>,
}

/// `is_locked`: the store has Object Lock.
pub fn plan<'a>(
    observed: &Observed<'a>,
    claims: &[ClaimProtection],
    tests: Option<&Times>,
    is_locked: bool,
) -> Plan<'a> {
    let line_of = |claim: &ClaimProtection| {
        let newest = observed.newest(&claim.name).filter(|_| claim.pruned_after != claim.last_backup)?;
        newest.status.as_ref().filter(|_| observed.is_whole(newest))?.line.as_deref()
    };
    let prune: Vec<_> = claims.iter().filter_map(|claim| Some((line_of(claim)?, claim.name.clone()))).collect();
    let has_groups = observed.backups.iter().any(|backup| backup.spec.group.is_some());
    let list =
        if has_groups && !prune.is_empty() { observed.lines() } else { prune.iter().map(|(line, _)| *line).collect() };
    let to_test = tests.and_then(|times| next_test(claims, times, observed.now));
    Plan {
        create: observed.due(),
        give_up: observed.failed(is_locked),
        delete: observed.of_former_claims(),
        prune,
        list,
        has_groups,
        test: to_test.and_then(|claim| observed.newest(claim)),
    }
}

/// The claim whose test is due for the longest time.
fn next_test<'a>(claims: &'a [ClaimProtection], times: &Times, now: Timestamp) -> Option<&'a str> {
    let tested = |claim: &ClaimProtection| claim.restore_test.as_ref().map(|test| test.time.0);
    let is_due = |claim: &&ClaimProtection| {
        claim.last_backup.is_some() && tested(claim).is_none_or(|at| times.last(at) != times.last(now))
    };
    claims.iter().filter(is_due).min_by_key(|claim| tested(claim)).map(|claim| claim.name.as_str())
}
