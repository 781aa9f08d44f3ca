//! Reconciles one VolumeBackupSchedule: creates the backups that are due, applies its retention, and runs restore tests.

use std::sync::Arc;
use std::time::Duration;

use holdfast_crds::names::{LABEL_SCHEDULE, condition};
use holdfast_crds::{VolumeBackup, VolumeBackupSchedule, VolumeBackupScheduleStatus};
use holdfast_reasons::{Place, Reason};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};

use super::act::Changes;
use super::janitor;
use super::observe::{Objects, observe};
use super::plan::{Parsed, parse, plan};
use super::protection::Observed;
use super::restore_test::Tests;
use crate::backup_store::{access, mover};
use crate::conditions::Conditions;
use crate::context::Context;
use crate::kind::Kind as _;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};

const CONCURRENT_RECONCILES_MAX: u16 = 8;
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(500);
/// As for a group snapshot.
const TOGETHER_MAX: usize = 64;

#[derive(Default)]
pub struct ScheduleReconciler {
    pub tests: Arc<Tests>,
}

impl Reconciler for ScheduleReconciler {
    type Object = VolumeBackupSchedule;
    type Error = kube::Error;

    /// The cache may lack the result of a test that the last reconcile has written.
    const BYPASSES_CACHE: bool = true;

    async fn apply(
        &self,
        context: &Arc<Context>,
        schedule: &VolumeBackupSchedule,
    ) -> Result<Outcome<VolumeBackupSchedule>, kube::Error> {
        let mut status = schedule.last_status();
        let mut conditions = Conditions::default();
        let now = context.now();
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
        let time_until = |time: &Time| Duration::try_from(time.0.duration_since(context.now())).ok();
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
        tokio::select! { () = shutdown => {}, never = janitor::run(&context, &tests) => never }
    };
    async move {
        futures::join!(reconciles, janitor);
    }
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
    let Objects { claims, unbound, stores, backups } = &observe(context, schedule, &parsed.selector).await?;
    let now = context.now();
    let observed = Observed { schedule, times: &parsed.times, claims, unbound, stores, backups, now };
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
            let is_locked = context.store(&spec.store).is_some_and(|store| store.spec.object_lock.is_some());
            let plan = plan(&observed, &status.claims, parsed.tests.as_ref(), is_locked);
            let objects = Api::namespaced(context.client.clone(), &namespace);
            let changes = Changes { context, mover: &mover, observed: &observed, tests, objects };
            if let Err(obstacle) = changes.act(&plan, &mut status.claims).await {
                conditions.reconciling(
                    Reason::StoreNotReady,
                    format!("failed to create or delete backups: {}", obstacle.message),
                );
            }
            if let Some(backup) = plan.test {
                tests.begin(context, schedule, backup);
            }
        }
    }
    observed.judge(&status.claims, parsed.tests.as_ref(), conditions);
    Ok(())
}
