//! Decides which backups a schedule creates, and whether its claims are protected. Pure.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_crds::names::{LABEL_SCHEDULE, condition};
use holdfast_crds::{
    BackupGroup, ClaimProtection, RestoreTest, RestoreTestResult, VolumeBackup, VolumeBackupSchedule, VolumeBackupSpec,
};
use holdfast_reasons::Reason;
use holdfast_service_names::s3::STORE_NAME_BYTES_MAX;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

use super::cron::Times;
use crate::bugs;
use crate::cluster::build::fingerprint;
use crate::conditions::Conditions;

/// A backup that cannot read its volume for this long gives way to the next one.
const STUCK_AFTER: SignedDuration = SignedDuration::from_hours(1);

/// A schedule with what belongs to it.
pub struct Observed<'a> {
    pub schedule: &'a VolumeBackupSchedule,
    pub times: &'a Times,
    /// Names of the selected claims, sorted.
    pub claims: &'a [String],
    /// Names of selected claims that have no volume at the moment.
    pub unbound: &'a [String],
    /// The store of each claim that is one of several parts.
    pub stores: &'a BTreeMap<String, String>,
    /// The objects that it has created.
    pub backups: &'a [VolumeBackup],
    pub now: Timestamp,
}

impl<'a> Observed<'a> {
    /// The backups of the last time of the schedule that do not exist. None begins while the one before is under way.
    pub fn due(&self) -> Vec<VolumeBackup> {
        let Some(time) = self.times.last(self.now) else { return Vec::new() };
        let group_name = format!("{}-{}", self.schedule.uid().unwrap_or_default(), time.as_second());
        if self.schedule.spec.together {
            let is_busy = self.backups.iter().any(VolumeBackup::is_under_way);
            return self.due_in_group(&BackupGroup { name: group_name, claims: self.claims.to_vec() }, is_busy, time);
        }
        let is_busy = |claim: &String| self.of(claim).any(VolumeBackup::is_under_way);
        let mut due = Vec::new();
        let mut stores: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for claim in self.claims {
            match self.stores.get(claim) {
                Some(store) => stores.entry(store).or_default().push(claim.clone()),
                None if self.exists(&self.name(claim, time)) || is_busy(claim) => {}
                None => due.push(self.backup(&self.name(claim, time), claim, None)),
            }
        }
        // Each part of a store names data in its other claims, so they must be of one instant.
        for (store, claims) in stores {
            let is_busy = claims.iter().any(is_busy);
            let name = format!("{group_name}-{store:.STORE_NAME_BYTES_MAX$}");
            due.extend(self.due_in_group(&BackupGroup { name, claims }, is_busy, time));
        }
        due
    }

    /// A group keeps its claims once it has begun. If it fails because a store has got another, a further group follows at once.
    /// `is_busy`: none must begin now.
    fn due_in_group(&self, new: &BackupGroup, is_busy: bool, time: Timestamp) -> Vec<VolumeBackup> {
        let mut attempt = 1;
        loop {
            let suffix = if attempt == 1 { String::new() } else { format!(".{attempt}") };
            let group_name = format!("{}{suffix}", new.name);
            let mut groups = self.backups.iter().filter_map(|backup| backup.spec.group.as_ref());
            let group = match groups.find(|group| group.name == group_name) {
                Some(begun) if self.has_missed_part(begun, &new.claims) => {
                    attempt += 1;
                    continue;
                }
                Some(begun) => begun.clone(),
                None if is_busy => return Vec::new(),
                None => BackupGroup { name: group_name, claims: new.claims.clone() },
            };
            let backups = group
                .claims
                .iter()
                .map(|claim| self.backup(&(self.name(claim, time) + &suffix), claim, Some(group.clone())));
            return backups.filter(|backup| !self.exists(&backup.name_any())).collect();
        }
    }

    /// `claims`: those that the group would have now.
    fn has_missed_part(&self, group: &BackupGroup, claims: &[String]) -> bool {
        let members = self.backups.iter().filter(|backup| backup.spec.group.as_ref() == Some(group));
        let mut failures = members.filter_map(|backup| backup.holding(condition::STALLED));
        failures.any(|failure| failure.reason == Reason::InvalidSource.code())
            && claims.iter().any(|claim| self.stores.contains_key(claim) && !group.claims.contains(claim))
    }

    fn exists(&self, name: &str) -> bool {
        self.backups.iter().any(|backup| backup.metadata.name.as_deref() == Some(name))
    }

    /// Objects of former times that stand for no backup that can be restored, or that ever could. `is_locked`: the store has
    /// Object Lock, and reports the objects of backups that have vanished.
    pub fn failed(&self, is_locked: bool) -> Vec<&'a VolumeBackup> {
        let current = |backup: &VolumeBackup| Some(self.name(backup.spec.claim.as_ref()?, self.times.last(self.now)?));
        let is_failed = |backup: &&VolumeBackup| {
            let is_stalled = backup.holding(condition::STALLED).is_some() && !(is_locked && backup.has_vanished());
            (is_stalled || self.is_stuck(backup))
                && current(backup).is_none_or(|name| !backup.name_any().starts_with(&name))
        };
        self.backups.iter().filter(is_failed).collect()
    }

    fn is_stuck(&self, backup: &VolumeBackup) -> bool {
        let reasons = [Reason::SnapshotUnreadable, Reason::SourceNotReady].map(Reason::code);
        let cannot_read =
            backup.holding(condition::RECONCILING).is_some_and(|why| reasons.contains(&why.reason.as_str()));
        let progress = backup.status.as_ref().and_then(|status| status.progress_time.as_ref());
        let since = progress.or(backup.metadata.creation_timestamp.as_ref());
        cannot_read && since.is_some_and(|since| self.now.duration_since(since.0) >= STUCK_AFTER)
    }

    /// The complete backups of volumes that the schedule no longer backs up, if `keep.formerClaimDays` have passed.
    pub fn of_former_claims(&self) -> Vec<&'a VolumeBackup> {
        let Some(days) = self.schedule.spec.keep.former_claim_days else { return Vec::new() };
        let taken = |backup: &VolumeBackup| Some(backup.status.as_ref()?.snapshot_time.as_ref()?.0);
        let source = |backup: &'a VolumeBackup| (&backup.spec.claim, backup.status.as_ref().map(|status| &status.line));
        let complete = || self.backups.iter().filter(|backup| backup.holding(condition::READY).is_some());
        let current: Vec<_> = self.claims.iter().filter_map(|claim| self.newest(claim)).collect();
        let Some(newest) = current.iter().filter_map(|backup| taken(backup)).max() else { return Vec::new() };
        let limit = newest.min(self.now) - SignedDuration::from_hours(24 * i64::from(days));
        let mut kept: BTreeSet<_> = current.into_iter().map(source).collect();
        kept.extend(complete().filter(|backup| taken(backup).is_none_or(|taken| taken > limit)).map(source));
        // After a restore of Kubernetes, a claim is not bound at once, and its newest backup is not found at once.
        let is_unsettled = |claim: &String| {
            (self.unbound.contains(claim) && !bugs::UNBOUND_CLAIM_IS_FORMER.is_planted())
                || self.of(claim).any(|backup| backup.is_under_way() && backup.backup_id().is_none())
        };
        let is_kept =
            |backup: &'a VolumeBackup| kept.contains(&source(backup)) || backup.spec.claim.iter().any(is_unsettled);
        complete().filter(|backup| !is_kept(backup)).collect()
    }

    /// The lines with backups of the schedule.
    pub fn lines(&self) -> BTreeSet<&'a str> {
        self.backups.iter().filter_map(|backup| backup.status.as_ref()?.line.as_deref()).collect()
    }

    /// The newest backup of a claim that can be restored.
    pub fn newest(&self, claim: &str) -> Option<&'a VolumeBackup> {
        self.of(claim)
            .filter(|backup| backup.holding(condition::READY).is_some())
            .max_by_key(|backup| backup.backup_id())
    }

    /// Whether former backups may be deleted now that this one is complete. A group is only as good as all its backups.
    pub fn is_whole(&self, backup: &VolumeBackup) -> bool {
        let has = |claim: &String| {
            self.of(claim)
                .any(|other| other.spec.group == backup.spec.group && other.holding(condition::READY).is_some())
        };
        backup.spec.group.iter().flat_map(|group| &group.claims).all(has)
    }

    pub fn protections(&self) -> Vec<ClaimProtection> {
        let before = self.schedule.status.iter().flat_map(|status| &status.claims);
        let protection = |name: &String| {
            let before = before.clone().find(|claim| claim.name == *name);
            let newest = self.newest(name);
            let last_backup_time = newest.and_then(|backup| backup.status.as_ref()?.snapshot_time.clone());
            let since = before.map_or_else(
                || Time(Timestamp::from_second(self.now.as_second()).unwrap_or(self.now)),
                |before| before.since.clone(),
            );
            // A time in the future is from a clock that was wrong.
            let from = last_backup_time
                .as_ref()
                .filter(|time| time.0 <= self.times.after(self.now).unwrap_or(self.now))
                .unwrap_or(&since)
                .0;
            let limit = self.times.after(from).and_then(|next| self.times.after(next));
            ClaimProtection {
                name: name.clone(),
                since,
                last_backup: newest.map(|backup| backup.name_any()),
                last_backup_time,
                overdue: limit.is_some_and(|limit| limit <= self.now),
                pruned_after: before.and_then(|before| before.pruned_after.clone()),
                restore_test: before.and_then(|before| before.restore_test.clone()),
            }
        };
        self.claims.iter().map(protection).collect()
    }

    /// Sets Protected and RestoreTested. `test_times`: those of `spec.restoreTest`.
    pub fn judge(&self, claims: &[ClaimProtection], test_times: Option<&Times>, conditions: &mut Conditions) {
        let named = |is: &dyn Fn(&ClaimProtection) -> bool| {
            let names: BTreeSet<&str> =
                claims.iter().filter(|claim| is(claim)).map(|claim| claim.name.as_str()).collect();
            Some(names.into_iter().collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
        };
        if claims.is_empty() {
            conditions.set(
                condition::PROTECTED,
                false,
                Reason::NoClaims,
                "no bound claim of Holdfast in this namespace is selected",
            );
        } else if let Some(names) = named(&|claim| claim.overdue) {
            let waiting = self.backups.iter().find(|backup| backup.holding(condition::READY).is_none());
            let why = waiting
                .map(|backup| format!("; the VolumeBackup {}: {}", backup.name_any(), backup.message()))
                .unwrap_or_default();
            conditions.set(
                condition::PROTECTED,
                false,
                Reason::BackupOld,
                format!("two backups of {names} were missed{why}"),
            );
        } else if let Some(names) = named(&|claim| claim.last_backup.is_none()) {
            conditions.unknown(
                condition::PROTECTED,
                Reason::FirstBackup,
                format!("there is no complete backup of {names} yet"),
            );
        } else {
            conditions.set(condition::PROTECTED, true, Reason::BackedUp, "every selected claim has a recent backup");
        }
        if self.schedule.spec.restore_test.is_none() || claims.is_empty() {
            return;
        }
        let is_outdated = |test: &RestoreTest| {
            let limit = test_times.and_then(|times| times.after(times.after(test.time.0)?));
            // A test may take longer than two of its intervals.
            limit.is_some_and(|limit| limit + SignedDuration::from_hours(24) <= self.now) && !self.schedule.spec.suspend
        };
        let mut tests = claims.iter().filter_map(|claim| claim.restore_test.as_ref());
        if let Some(test) = tests.find(|test| test.result == RestoreTestResult::Failed) {
            conditions.set(
                condition::RESTORE_TESTED,
                false,
                Reason::RestoreTestFailed,
                format!("{}: {}", test.backup, test.message),
            );
        } else if let Some(names) = named(&|claim| claim.restore_test.as_ref().is_some_and(is_outdated)) {
            let message = format!("two restore tests of {names} were missed; test less often, or fewer claims");
            conditions.set(condition::RESTORE_TESTED, false, Reason::RestoreTestFailed, message);
        } else if let Some(names) = named(&|claim| claim.restore_test.is_none()) {
            conditions.unknown(
                condition::RESTORE_TESTED,
                Reason::FirstBackup,
                format!("no backup of {names} was tested yet"),
            );
        } else {
            let only_read = named(&|claim| {
                claim.restore_test.as_ref().is_some_and(|test| test.result == RestoreTestResult::OnlyRead)
            });
            let but = only_read
                .map(|names| format!("; that of {names} was only read, for lack of space"))
                .unwrap_or_default();
            conditions.set(
                condition::RESTORE_TESTED,
                true,
                Reason::RestoreTestPassed,
                format!("a backup of every claim was tested{but}"),
            );
        }
    }

    fn of(&self, claim: &str) -> impl Iterator<Item = &'a VolumeBackup> {
        self.backups.iter().filter(move |backup| backup.spec.claim.as_deref() == Some(claim))
    }

    /// The hash separates schedule `a` with claim `b-c` from schedule `a-b` with claim `c`, and long names.
    fn name(&self, claim: &str, time: Timestamp) -> String {
        let schedule = self.schedule.name_any();
        let hash = fingerprint(&format!("{schedule}/{claim}/{}", self.schedule.spec.store)) >> 40;
        format!("{schedule}-{}-{}-{hash:06x}", format!("{claim:.150}").replace('.', "-"), time.strftime("%Y%m%d-%H%M"))
    }

    fn backup(&self, name: &str, claim: &str, group: Option<BackupGroup>) -> VolumeBackup {
        let store = self.schedule.spec.store.clone();
        let consistency = self.schedule.spec.consistency;
        let spec =
            VolumeBackupSpec { store, claim: Some(claim.into()), consistency, group, ..VolumeBackupSpec::default() };
        let mut backup = VolumeBackup::new(name, spec);
        backup.labels_mut().insert(LABEL_SCHEDULE.into(), self.schedule.name_any());
        backup
    }
}

#[cfg(test)]
mod tests {
    use holdfast_crds::{VolumeBackupScheduleStatus, VolumeBackupStatus};

    use super::*;

    struct World {
        schedule: VolumeBackupSchedule,
        claims: Vec<String>,
        backups: Vec<VolumeBackup>,
    }

    impl World {
        fn new(together: bool) -> World {
            let spec = format!("{{store: s, schedule: '@hourly', keep: {{last: 1}}, together: {together}}}");
            let schedule = VolumeBackupSchedule::new("hourly", serde_saphyr::from_str(&spec).unwrap());
            World { schedule, claims: vec!["a".into(), "b".into()], backups: Vec::new() }
        }

        /// Returns the claims whose backups begin, and the reason of Protected.
        fn reconcile(&mut self, minute: i64) -> (String, String) {
            let times = Times::parse("", "@hourly", None).unwrap();
            let now = at(minute);
            let observed = Observed {
                schedule: &self.schedule,
                times: &times,
                claims: &self.claims,
                unbound: &[],
                stores: &BTreeMap::new(),
                backups: &self.backups,
                now,
            };
            let due = observed.due();
            let claims = observed.protections();
            let mut conditions = Conditions::default();
            observed.judge(&claims, None, &mut conditions);
            self.schedule.status = Some(VolumeBackupScheduleStatus { claims, ..Default::default() });
            let begun = due.iter().filter_map(|backup| backup.spec.claim.clone()).collect();
            self.backups.extend(due);
            (begun, conditions.merge(&[], None, now).remove(0).reason)
        }

        fn observe<T>(&self, minute: i64, read: impl FnOnce(&Observed<'_>) -> T) -> T {
            let (times, now) = (&Times::parse("", "@hourly", None).unwrap(), at(minute));
            read(&Observed {
                schedule: &self.schedule,
                times,
                claims: &self.claims,
                unbound: &[],
                stores: &BTreeMap::new(),
                backups: &self.backups,
                now,
            })
        }

        fn complete(&mut self, claims: &str, minute: i64) {
            let is_meant = |backup: &&mut VolumeBackup| {
                backup.is_under_way() && claims.contains(backup.spec.claim.as_deref().unwrap())
            };
            let id = format!("{:04}", self.backups.len());
            let mut ready = Conditions::default();
            ready.ready(Reason::Complete, "");
            for backup in self.backups.iter_mut().filter(is_meant) {
                backup.status = Some(VolumeBackupStatus {
                    backup_id: Some(id.clone()),
                    snapshot_time: Some(Time(at(minute))),
                    completion_time: Some(Time(at(minute))),
                    conditions: ready.merge(&[], None, at(minute)),
                    ..Default::default()
                });
            }
        }
    }

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + 60 * minute).unwrap()
    }

    fn is(begun: &str, reason: &str) -> (String, String) {
        (begun.into(), reason.into())
    }

    #[test]
    fn a_backup_that_hangs_is_not_repeated_and_ends_the_protection_after_two_intervals() {
        let mut world = World::new(false);
        assert_eq!(world.reconcile(10), is("ab", "FirstBackup"));
        world.complete("ab", 10);
        assert_eq!([59, 60].map(|minute| world.reconcile(minute)), [is("", "BackedUp"), is("ab", "BackedUp")]);
        world.complete("a", 60);
        assert_eq!([119, 120].map(|minute| world.reconcile(minute)), [is("", "BackedUp"), is("a", "BackupOld")]);
        world.complete("ab", 61);
        assert_eq!(world.reconcile(125), is("b", "BackedUp"), "what was missed is made once");
    }

    #[test]
    fn claims_that_are_only_named_like_those_of_a_store_are_no_group() {
        let mut world = World { claims: vec!["minio-s3-0".into(), "minio-s3-1".into()], ..World::new(false) };
        world.reconcile(0);
        assert_eq!(world.backups.iter().filter(|backup| backup.spec.group.is_none()).count(), 2);
    }

    #[test]
    fn a_claim_that_never_gets_a_backup_becomes_overdue() {
        let mut world = World::new(false);
        assert_eq!([0, 119, 120].map(|minute| world.reconcile(minute).1), ["FirstBackup", "FirstBackup", "BackupOld"]);
    }

    #[test]
    fn a_clock_that_was_days_ahead_neither_stops_backups_nor_hides_their_lack() {
        let mut world = World::new(false);
        world.reconcile(0);
        world.complete("ab", 0);
        world.reconcile(9000);
        world.complete("ab", 9000);
        assert_eq!(world.reconcile(180), is("ab", "BackupOld"));
    }

    #[test]
    fn a_group_keeps_its_claims_and_waits_for_all_its_backups() {
        let mut world = World::new(true);
        world.reconcile(0);
        world.backups.pop();
        world.claims.push("c".into());
        assert_eq!(world.reconcile(1).0, "b", "its creation was interrupted");
        world.complete("a", 1);
        assert_eq!(world.reconcile(60).0, "");
        world.complete("b", 1);
        assert_eq!(world.reconcile(61).0, "abc");
    }

    #[test]
    fn a_backup_that_cannot_read_its_snapshot_for_an_hour_gives_way_and_one_that_waits_for_the_store_does_not() {
        let mut world = World::new(false);
        world.reconcile(10);
        for (backup, reason) in world.backups.iter_mut().zip([Reason::SnapshotUnreadable, Reason::StoreFailing]) {
            let mut waits = Conditions::default();
            waits.reconciling(reason, "");
            let (conditions, progress_time) = (waits.merge(&[], None, at(10)), Some(Time(at(10))));
            backup.status = Some(VolumeBackupStatus { conditions, progress_time, ..Default::default() });
        }
        assert_eq!([69, 70].map(|minute| world.observe(minute, |observed| observed.failed(false).len())), [0, 1]);
    }

    #[test]
    fn the_backups_of_a_former_claim_expire_only_by_a_rule_and_by_later_backups() {
        let mut world = World::new(false);
        world.reconcile(0);
        world.complete("ab", 0);
        world.claims.pop();
        let expired = |world: &World| world.observe(9000, |observed| observed.of_former_claims().len());
        world.schedule.spec.keep.former_claim_days = Some(2);
        assert_eq!(expired(&world), 0, "no backup was made since");
        world.reconcile(3000);
        world.complete("a", 3000);
        assert_eq!(expired(&world), 1);
        world.schedule.spec.keep.former_claim_days = None;
        assert_eq!(expired(&world), 0);
    }

    #[test]
    fn a_restore_test_that_passed_long_ago_does_not_count() {
        let mut world = World::new(false);
        world.schedule.spec.restore_test = Some(Default::default());
        let test = RestoreTest {
            backup: "b".into(),
            time: Time(at(0)),
            result: RestoreTestResult::Passed,
            message: "".into(),
        };
        let holds = |minute| {
            world.observe(minute, |observed| {
                let (mut claims, mut conditions) = (observed.protections(), Conditions::default());
                claims.iter_mut().for_each(|claim| claim.restore_test = Some(test.clone()));
                observed.judge(&claims, Some(observed.times), &mut conditions);
                conditions.holds(condition::RESTORE_TESTED)
            })
        };
        assert_eq!([120, 2000].map(holds), [true, false]);
    }
}
