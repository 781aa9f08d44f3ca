//! Reconciles one VolumeBackupSchedule: creates the backups that are due, applies its retention, and runs restore tests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use holdfast_crds::names::{CSI_DRIVER, LABEL_SCHEDULE, condition};
use holdfast_crds::{ClaimProtection, VolumeBackup, VolumeBackupSchedule, VolumeBackupScheduleStatus};
use holdfast_types::reason::{Place, Reason};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use kube::core::Selector;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;

use super::act::Changes;
use super::cron::Times;
use super::janitor;
use super::protection::Observed;
use super::restore_test::Tests;
use crate::backup_store::{access, mover};
use crate::conditions::Conditions;
use crate::context::Context;
use crate::kind::Kind as _;
use crate::metrics::Metrics;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};

const CONCURRENT_RECONCILES_MAX: u16 = 8;
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(500);
/// As for a group snapshot.
const TOGETHER_MAX: usize = 64;

struct ScheduleReconciler {
    tests: Arc<Tests>,
}

impl Reconciler for ScheduleReconciler {
    type Object = VolumeBackupSchedule;
    type Error = kube::Error;

    /// The cache may lack the result of a test that the last reconcile has written.
    const BYPASSES_CACHE: bool = true;

    fn error_counter(metrics: &Metrics) -> &AtomicU64 {
        &metrics.backup_errors
    }

    async fn apply(
        &self,
        context: &Arc<Context>,
        schedule: &VolumeBackupSchedule,
    ) -> Result<Outcome<VolumeBackupSchedule>, kube::Error> {
        let mut status = schedule.last_status();
        let mut conditions = Conditions::default();
        let now = Timestamp::now();
        match parse(schedule) {
            Ok(parsed) => run(context, &self.tests, (schedule, &parsed), &mut status, &mut conditions).await?,
            Err(message) => {
                status.claims.iter_mut().for_each(|claim| claim.overdue = true);
                conditions.set(condition::PROTECTED, false, Reason::InvalidSchedule, &message);
                conditions.stalled(Reason::InvalidSchedule, message);
            }
        }
        let is_busy = self.tests.is_running(schedule) || conditions.holds(condition::RECONCILING);
        let delay_max = if is_busy { RETRY_INTERVAL } else { context.settings.resync() };
        let time_until = |time: &Time| Duration::try_from(time.0.duration_since(Timestamp::now())).ok();
        let delay = status.next_time.as_ref().and_then(time_until).unwrap_or(RETRY_INTERVAL).min(delay_max);
        Ok(Outcome::WriteStatus(schedule.complete_status(status, &conditions, now), Action::requeue(delay)))
    }
}

/// Reconciles a VolumeBackupSchedule when it changes or one of its backups has ended, and runs the janitor.
pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let context = Arc::clone(context);
    let schedules = Api::<VolumeBackupSchedule>::all(context.client.clone());
    let scheduled_backups = watcher::Config::default().labels(LABEL_SCHEDULE);
    let controller = Controller::new(schedules, watcher::Config::default())
        .watches(Api::<VolumeBackup>::all(context.client.clone()), scheduled_backups, |backup| {
            let schedule = backup.labels().get(LABEL_SCHEDULE).filter(|_| !backup.is_under_way())?;
            Some(ObjectRef::new(schedule).within(&backup.namespace()?))
        })
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX).debounce(DEBOUNCE_INTERVAL));
    context.schedules.get_or_init(|| controller.store());
    let tests = Arc::new(Tests::default());
    let schedule_reconciler = ScheduleReconciler { tests: Arc::clone(&tests) };
    let reconciles = reconciler::run(schedule_reconciler, controller, Arc::clone(&context), shutdown.clone());
    let janitor = async move {
        tokio::select! { () = shutdown => {}, never = janitor::run(&context, &tests) => match never {} }
    };
    async move {
        futures::join!(reconciles, janitor);
    }
}

struct Parsed {
    times: Times,
    tests: Option<Times>,
    selector: Selector,
}

fn parse(schedule: &VolumeBackupSchedule) -> Result<Parsed, String> {
    let spec = &schedule.spec;
    let zone = schedule.spec.time_zone.as_deref();
    let tests = spec.restore_test.as_ref().map(|test| Times::parse("spec.restoreTest.schedule", &test.schedule, zone));
    let selector = Selector::try_from(spec.selector.clone().unwrap_or_default());
    Ok(Parsed {
        times: Times::parse("spec.schedule", &spec.schedule, zone)?,
        tests: tests.transpose()?,
        selector: selector.map_err(|error| format!("spec.selector is invalid: {error}"))?,
    })
}

async fn run(
    context: &Arc<Context>,
    tests: &Tests,
    (schedule, parsed): (&VolumeBackupSchedule, &Parsed),
    status: &mut VolumeBackupScheduleStatus,
    conditions: &mut Conditions,
) -> Result<(), kube::Error> {
    let namespace = schedule.namespace().unwrap_or_default();
    let spec = &schedule.spec;
    let now = Timestamp::now();
    let objects: Api<VolumeBackup> = Api::namespaced(context.client.clone(), &namespace);
    let mut backups =
        objects.list(&ListParams::default().labels(&format!("{LABEL_SCHEDULE}={}", schedule.name_any()))).await?.items;
    backups.retain(|backup| backup.spec.store == spec.store);
    let claims = claims(context, &namespace, &parsed.selector).await?;
    let observed = Observed { schedule, times: &parsed.times, claims: &claims, backups: &backups, now };
    status.claims = observed.protections();
    status.next_time = parsed.times.after(now).filter(|_| !spec.suspend).map(Time);
    tests.collect(schedule, &mut status.claims);
    let usable =
        access::check_allowed(context, &spec.store, &namespace, true).and_then(|()| mover::of(context, &spec.store));
    match usable {
        _ if spec.suspend => conditions.set(condition::READY, false, Reason::Suspended, "spec.suspend is set"),
        _ if spec.together && claims.len() > TOGETHER_MAX => {
            conditions
                .stalled(Reason::InvalidSchedule, format!("spec.together allows {TOGETHER_MAX} claims; select fewer"));
        }
        Err(obstacle) => conditions.hindered(Place::Schedule, obstacle),
        Ok(mover) => {
            conditions.ready(Reason::Scheduled, "backups are made at the times of the schedule");
            let (changes, mut failure) =
                (Changes { context, mover: &mover, observed: &observed, tests, objects }, None);
            for backup in observed.due() {
                failure = failure.or(changes.create(&backup).await.err());
            }
            let is_locked = context.store(&spec.store).is_some_and(|store| store.spec.object_lock.is_some());
            for failed in observed.failed(is_locked) {
                failure = failure.or(changes.give_up(failed).await.err());
            }
            for former in observed.of_former_claims() {
                let line = former.status.as_ref().and_then(|status| status.line.as_deref()).unwrap_or_default();
                failure = failure.or(changes.delete(line, former.backup_id().unwrap_or_default()).await.err());
            }
            failure = failure.or(changes.prune(&mut status.claims).await.err());
            if let Some(obstacle) = failure {
                conditions.reconciling(
                    Reason::StoreNotReady,
                    format!("failed to create or delete backups: {}", obstacle.message),
                );
            }
            let due = parsed.tests.as_ref().and_then(|times| next_test(&status.claims, times, now));
            if let Some(backup) = due.and_then(|claim| observed.newest(claim)) {
                tests.begin(context, schedule, backup);
            }
        }
    }
    observed.judge(&status.claims, parsed.tests.as_ref(), conditions);
    Ok(())
}

/// The selected claims that are bound to volumes of Holdfast.
async fn claims(context: &Context, namespace: &str, selector: &Selector) -> Result<Vec<String>, kube::Error> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), namespace);
    let mut names = BTreeSet::new();
    for claim in claims.list(&ListParams::default().labels_from(selector)).await? {
        let is_bound = claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
        let disk = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
        let Some(disk) = disk.filter(|_| is_bound && claim.metadata.deletion_timestamp.is_none()) else { continue };
        // A PersistentVolume of the provisioner has the name of its Volume, one that a person wrote has any.
        let is_ours = context.volumes.get().is_some_and(|volumes| volumes.get(&ObjectRef::new(disk)).is_some()) || {
            let disk = Api::<PersistentVolume>::all(context.client.clone()).get_opt(disk).await?;
            disk.and_then(|disk| disk.spec?.csi).is_some_and(|source| source.driver == CSI_DRIVER)
        };
        names.extend(is_ours.then(|| claim.name_any()));
    }
    Ok(names.into_iter().collect())
}

/// The claim whose test is due for the longest time.
fn next_test<'a>(claims: &'a [ClaimProtection], times: &Times, now: Timestamp) -> Option<&'a str> {
    let tested = |claim: &ClaimProtection| claim.restore_test.as_ref().map(|test| test.time.0);
    let is_due = |claim: &&ClaimProtection| {
        claim.last_backup.is_some() && tested(claim).is_none_or(|at| times.last(at) != times.last(now))
    };
    claims.iter().filter(is_due).min_by_key(|claim| tested(claim)).map(|claim| claim.name.as_str())
}
