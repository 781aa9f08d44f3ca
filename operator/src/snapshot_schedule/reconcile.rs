//! The controller of VolumeSnapshotSchedules, and one reconcile.

use std::sync::Arc;

use holdfast_crds::names::{LABEL_CLAIM_UID, LABEL_SNAPSHOT_SCHEDULE, LABEL_TABLE_STORE, condition};
use holdfast_crds::{VolumeRevert, VolumeSnapshotSchedule, VolumeSnapshotScheduleStatus};
use holdfast_reasons::{Obstacle, Place, Reason};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, PostParams};
use kube::core::Selector;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::watcher;
use serde_json::json;

use super::plan::{plan, snapshot_name};
use crate::apply::{ignore_missing, is_conflict};
use crate::backup::source::snapshot_kind;
use crate::claims::{self, bound_disk, is_ending, is_ephemeral};
use crate::cluster::layout::SNAPSHOT_CLASS;
use crate::conditions::Conditions;
use crate::context::Context;
use crate::kind::Kind as _;
use crate::persistent_volumes::is_ours;
use crate::reconciler::{self, Outcome, Reconciler, Shutdown};
use crate::schedule::cron::Times;

const CONCURRENT_RECONCILES_MAX: u16 = 4;
const KIND: &str = "VolumeSnapshot";

struct ScheduleReconciler;

/// One reconcile.
struct Run<'a> {
    schedule: &'a VolumeSnapshotSchedule,
    api: Api<DynamicObject>,
    /// Those that the schedule has created.
    snapshots: Vec<DynamicObject>,
    /// The VolumeSnapshots that they name are not deleted.
    unfinished_reverts: Vec<VolumeRevert>,
    last_time: Timestamp,
}

impl Reconciler for ScheduleReconciler {
    type Object = VolumeSnapshotSchedule;
    type Error = kube::Error;

    async fn apply(
        &self,
        context: &Arc<Context>,
        schedule: &VolumeSnapshotSchedule,
    ) -> Result<Outcome<VolumeSnapshotSchedule>, kube::Error> {
        let mut status = VolumeSnapshotScheduleStatus::default();
        let mut conditions = Conditions::default();
        if schedule.spec.suspend {
            conditions.ready(Reason::Suspended, "spec.suspend is set, so no snapshot is taken or deleted");
        } else if let Err(obstacle) = reconcile(context, schedule, &mut status).await {
            conditions.hindered(Place::SnapshotSchedule, obstacle);
        } else {
            conditions.ready(Reason::Scheduled, "snapshots are taken at the times of the schedule");
        }
        let until_next = status.next_time.as_ref().map(|next| next.0.duration_since(context.now()).unsigned_abs());
        let delay = until_next.into_iter().fold(context.settings.resync(), Ord::min);
        Ok(Outcome::WriteStatus(schedule.complete_status(status, &conditions, context.now()), Action::requeue(delay)))
    }
}

pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller =
        Controller::new(Api::<VolumeSnapshotSchedule>::all(context.client.clone()), watcher::Config::default())
            .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    reconciler::run(ScheduleReconciler, controller, Arc::clone(context), shutdown)
}

/// Goes on after a claim has failed, and returns the first failure.
async fn reconcile(
    context: &Context,
    schedule: &VolumeSnapshotSchedule,
    status: &mut VolumeSnapshotScheduleStatus,
) -> Result<(), Obstacle> {
    let spec = &schedule.spec;
    let times = Times::parse("spec.schedule", &spec.schedule, spec.time_zone.as_deref())
        .map_err(Obstacle::of(Reason::InvalidSchedule))?;
    let selector = claims::selector(spec.selector.as_ref(), spec.service.as_deref())
        .map_err(Obstacle::of(Reason::InvalidSchedule))?;
    if spec.service.as_deref().and_then(claims::named_service).is_some_and(|(object, _)| object.part_label.is_some()) {
        let message = "spec.service has several claims, whose VolumeSnapshots would not be of one instant; use a VolumeBackupSchedule";
        return Err(Obstacle::new(Reason::InvalidSchedule, message));
    }
    let now = context.now();
    status.next_time = times.after(now).map(Time);
    let namespace = schedule.namespace().unwrap_or_default();
    let mut claims = selected_claims(context, &namespace, &selector).await.map_err(refused)?;
    if claims.extract_if(.., |claim| claim.labels().contains_key(LABEL_TABLE_STORE)).count() > 0 {
        let message = "the claims of TableStores are skipped, since their VolumeSnapshots would not be of one instant; use a VolumeBackupSchedule";
        if claims.is_empty() {
            return Err(Obstacle::new(Reason::NoClaims, message));
        }
        context.warn(&kube::Resource::object_ref(schedule, &()), Reason::InvalidSchedule, "Snapshot", message).await;
    }
    if claims.is_empty() {
        return Err(Obstacle::new(Reason::NoClaims, "spec.selector matches no bound claim of Holdfast"));
    }
    let api = Api::namespaced_with(context.client.clone(), &namespace, &snapshot_kind(KIND));
    let own = ListParams::default().labels(&format!("{LABEL_SNAPSHOT_SCHEDULE}={}", schedule.name_any()));
    let snapshots = api.list(&own).await.map_err(refused)?.items;
    let reverts = Api::<VolumeRevert>::namespaced(context.client.clone(), &namespace);
    let mut unfinished_reverts = reverts.list(&ListParams::default()).await.map_err(refused)?.items;
    unfinished_reverts
        .retain(|revert| condition::holding(&revert.last_status().conditions, condition::READY).is_none());
    let run = Run { schedule, api, snapshots, unfinished_reverts, last_time: times.last(now).unwrap_or_default() };
    let mut result = Ok(());
    for claim in &claims {
        result = result.and(run.tend(claim).await);
    }
    result
}

async fn selected_claims(
    context: &Context,
    namespace: &str,
    selector: &Selector,
) -> Result<Vec<PersistentVolumeClaim>, kube::Error> {
    let api = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), namespace);
    let mut claims = Vec::new();
    for claim in api.list(&ListParams::default().labels_from(selector)).await? {
        if let Some(disk) = bound_disk(&claim).filter(|_| !is_ending(&claim) && !is_ephemeral(&claim))
            && is_ours(context, &disk).await?
        {
            claims.push(claim);
        }
    }
    Ok(claims)
}

impl Run<'_> {
    async fn tend(&self, claim: &PersistentVolumeClaim) -> Result<(), Obstacle> {
        let uid = claim.uid().unwrap_or_default();
        let name = snapshot_name(&self.schedule.name_any(), &claim.name_any(), &uid, self.last_time);
        let own = self.snapshots.iter().filter(|snapshot| snapshot.labels().get(LABEL_CLAIM_UID) == Some(&uid));
        let mut plan = plan(own.collect(), &name, self.schedule.spec.keep.max(1) as usize);
        plan.delete.retain(|name| self.unfinished_reverts.iter().all(|revert| revert.spec.volume_snapshot != *name));
        for expired in &plan.delete {
            ignore_missing(self.api.delete(expired, &DeleteParams::default()).await.map(drop)).map_err(refused)?;
        }
        if plan.is_due {
            let spec = json!({ "volumeSnapshotClassName": SNAPSHOT_CLASS, "source": { "persistentVolumeClaimName": claim.name_any() } });
            let mut snapshot = DynamicObject::new(&name, &snapshot_kind(KIND)).data(json!({ "spec": spec }));
            snapshot.labels_mut().insert(LABEL_SNAPSHOT_SCHEDULE.into(), self.schedule.name_any());
            snapshot.labels_mut().insert(LABEL_CLAIM_UID.into(), uid);
            // It exists if a person has removed its label in order to keep it.
            if let Err(error) = self.api.create(&PostParams::default(), &snapshot).await
                && !is_conflict(&error)
            {
                return Err(refused(error));
            }
        }
        match plan.error {
            Some(error) => Err(Obstacle::new(Reason::SnapshotRefused, error)),
            None => Ok(()),
        }
    }
}

fn refused(error: kube::Error) -> Obstacle {
    let advice = match &error {
        kube::Error::Api(status) if status.code == 404 => "; install the snapshot controller and its definitions",
        kube::Error::Api(status) if status.code == 403 => {
            "; add the namespace to operator.namespaces of the chart, if that is set"
        }
        _ => "",
    };
    Obstacle::new(Reason::SnapshotRefused, format!("{error}{advice}"))
}
