//! The controller of VolumeReverts, and one reconcile.

use std::sync::Arc;
use std::time::Duration;

use holdfast_backup_cluster::mover::Failure;
use holdfast_backup_cluster::revert::{self, Direction};
use holdfast_crds::names::{REVERT_FINALIZER, REVERT_PROGRESS, condition};
use holdfast_crds::{VolumeRevert, VolumeRevertStatus};
use holdfast_reasons::{Meaning, Obstacle, Place, Reason};
use holdfast_wire_api::{calls, v1};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};

use super::jobs::Jobs;
use super::plan::{DONE, Progress, Step, plan};
use crate::backup::source::{Sources, not_ready};
use crate::cluster::observe;
use crate::conditions::Conditions;
use crate::context::{Context, cached};
use crate::kind::Kind as _;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};
use crate::recorded;

const CONCURRENT_RECONCILES_MAX: u16 = 8;
/// A person waits for the end of the copy.
const REQUEUE_WHILE_CHANGING: Duration = Duration::from_secs(1);

struct RevertReconciler {
    jobs: Jobs,
}

impl Reconciler for RevertReconciler {
    type Object = VolumeRevert;
    type Error = kube::Error;

    const FINALIZER: Option<&'static str> = Some(REVERT_FINALIZER);
    const BYPASSES_CACHE: bool = true;

    async fn apply(&self, context: &Arc<Context>, object: &VolumeRevert) -> Result<Outcome<VolumeRevert>, kube::Error> {
        let mut status = object.last_status();
        let mut conditions = Conditions::default();
        let is_deleted = object.metadata.deletion_timestamp.is_some();
        match self.advance(context, object, &mut status).await {
            Ok(()) if is_deleted => return Ok(Outcome::Release),
            Ok(()) => conditions.ready(Reason::Reverted, Reason::Reverted.meanings()[0].text),
            // Only the deletion of its snapshot waits.
            Err(_) if !is_deleted && condition::holding(&status.conditions, condition::READY).is_some() => {
                return Ok(Outcome::KeepStatus(Action::requeue(RETRY_INTERVAL)));
            }
            Err(obstacle) => conditions.hindered(Place::Revert, obstacle),
        }
        let delay =
            if conditions.holds(condition::RECONCILING) { REQUEUE_WHILE_CHANGING } else { context.settings.resync() };
        Ok(Outcome::WriteStatus(object.complete_status(status, &conditions, context.now()), Action::requeue(delay)))
    }

    async fn clean_up(
        &self,
        context: &Arc<Context>,
        object: &VolumeRevert,
    ) -> Result<Outcome<VolumeRevert>, kube::Error> {
        if Progress::of(object).is_none() || context.has_no_cluster().await {
            return Ok(Outcome::Release);
        }
        self.apply(context, object).await
    }
}

pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<VolumeRevert>::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    reconciler::run(RevertReconciler { jobs: Jobs::new() }, controller, Arc::clone(context), shutdown)
}

impl RevertReconciler {
    /// Succeeds if nothing is left to do.
    async fn advance(
        &self,
        context: &Context,
        object: &VolumeRevert,
        status: &mut VolumeRevertStatus,
    ) -> Result<(), Obstacle> {
        let sources = &sources(context, object)?;
        let volume = recorded_volume(sources, object).await?;
        status.volume = volume.as_ref().map(|volume| volume.name.clone());
        let recorded = || volume.as_ref().expect("the plan has found a holder or a snapshot of it");
        let uid = object.uid().unwrap_or_default();
        let at_work = |message: &str| Err(Obstacle::new(Reason::Reverting, message));
        match plan(object, volume.as_ref(), context.now()) {
            Step::Copy(direction) => {
                let failed = |cause| {
                    Obstacle::new(
                        Reason::RevertFailed,
                        format!("{cause}: {}", Reason::RevertFailed.meanings()[0].action),
                    )
                };
                let done_bytes = self.jobs.drive(&uid, sources, recorded(), direction).map_err(failed)?;
                let goal =
                    if direction == Direction::Cancel { "its former content" } else { "the content of the snapshot" };
                at_work(&format!("{} % of the volume have {goal}", done_bytes * 100 / recorded().size_bytes.max(1)))
            }
            _ if !self.jobs.forget_if_ended(&uid) => at_work("the copy ends"),
            Step::Begin => begin(sources, object).await.and(at_work("the copy begins")),
            Step::Expire => {
                let Meaning { text, action, .. } = Reason::RevertExpired.meanings()[0];
                Err(Obstacle::new(Reason::RevertExpired, format!("{text}: {action}")))
            }
            Step::RecordEnd(holder) => {
                status.undo_snapshot = Some(holder.undo_snapshot());
                recorded::set(&context.client, object, REVERT_PROGRESS, &format!("{DONE}{}", holder.name()))
                    .await
                    .map_err(not_ready)
            }
            Step::Rest { undo_snapshot } => {
                status.undo_snapshot = undo_snapshot.map(str::to_owned);
                Ok(())
            }
            Step::DeleteUndo { snapshot_id } => {
                status.undo_snapshot = None;
                calls::delete_snapshot(&sources.client, &recorded().volume_id, snapshot_id).await.map_err(not_ready)
            }
            Step::Release => Ok(()),
        }
    }
}

fn sources<'a>(context: &'a Context, object: &'a VolumeRevert) -> Result<Sources<'a>, Obstacle> {
    let unready = || not_ready("the StorageCluster is not ready, or is paused");
    let cluster = observe::chosen(context, &cached(&context.clusters)).ok_or_else(unready)?;
    let client = context.running(&cluster).filter(|running| !running.paused).ok_or_else(unready)?.client;
    Ok(Sources { context, namespace: object.metadata.namespace.as_deref().unwrap_or_default(), cluster, client })
}

/// The users of the object can write the annotation, so only a volume of their namespace counts. Its claim may be gone.
async fn recorded_volume(sources: &Sources<'_>, object: &VolumeRevert) -> Result<Option<v1::Volume>, Obstacle> {
    let id = Progress::of(object).and_then(|progress| progress.holder.snapshot_id.split_once('@'));
    let Some((volume_id, _)) = id else { return Ok(None) };
    let volume = calls::volume(&sources.client, volume_id).await.map_err(not_ready)?;
    let Some(volume) = volume.filter(|volume| volume.state() == v1::VolumeState::Ready) else { return Ok(None) };
    let named = sources.claim(&object.spec.claim).await?.and_then(|claim| claim.spec?.volume_name);
    let disks = Api::<PersistentVolume>::all(sources.context.client.clone());
    for name in [volume.name.clone()].into_iter().chain(named) {
        let spec = disks.get_opt(&name).await.map_err(not_ready)?.and_then(|disk| disk.spec).unwrap_or_default();
        let is_own = spec.claim_ref.and_then(|claim| claim.namespace) == object.metadata.namespace;
        if is_own && spec.csi.is_some_and(|source| source.volume_handle == volume.name) {
            if volume.leader_node_id.is_empty() {
                return Err(not_ready(format!("volume {} has no quorum", volume.name)));
            }
            return Ok(Some(volume));
        }
    }
    Ok(None)
}

async fn begin(sources: &Sources<'_>, object: &VolumeRevert) -> Result<(), Obstacle> {
    let refused = |Failure { reason, message }| Obstacle { reason, message };
    let volume = sources.volume_of(&object.spec.claim).await?;
    // Two objects with one holder would fence each other's copies.
    if volume.is_being_reverted() {
        let action = Reason::Reverting.meaning_at(Place::Refusal).action;
        return Err(Obstacle::new(Reason::Reverting, format!("another revert holds volume {}: {action}", volume.name)));
    }
    let snapshot = sources.snapshot_of(&object.spec.volume_snapshot).await?;
    let planned = revert::plan(&volume, &snapshot.id);
    if planned.as_ref().is_err_and(|failure| failure.reason == Reason::Attached) {
        let pods = sources.pods(&object.spec.claim).await?;
        if !pods.is_empty() {
            return Err(Obstacle::new(
                Reason::Attached,
                format!("the claim is in use: stop the pods {}", pods.join(", ")),
            ));
        }
    }
    let holder = planned.map_err(refused)?;
    recorded::set(&sources.context.client, object, REVERT_PROGRESS, &holder.name()).await.map_err(not_ready)?;
    revert::begin(&sources.client, &volume.volume_id, holder).await.map_err(refused)
}
