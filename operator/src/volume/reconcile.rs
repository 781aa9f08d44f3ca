//! The controller of Volumes, and one reconcile: observe, plan, act, status.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use holdfast_crds::names::{CSI_DRIVER, VOLUME_FINALIZER, condition};
use holdfast_crds::{Volume, VolumeStatus};
use holdfast_reasons::Reason;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::jiff::SignedDuration;
use kube::Api;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{WatchStreamExt as _, reflector, watcher};
use tokio::sync::mpsc;

use super::act::{self, act};
use super::error::VolumeError;
use super::observe::{self, observe};
use super::plan::{self, Step, plan};
use super::pods;
use super::status::{self, Seen};
use crate::cluster::subscription::Hint;
use crate::context::Context;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};

/// Creating a volume waits for its replicas and occupies one of these places meanwhile.
const CONCURRENT_RECONCILES_MAX: u16 = 32;
/// Short, because a client is waiting for a volume that is being created or changed.
const REQUEUE_WHILE_CHANGING: Duration = Duration::from_millis(300);
/// A volume that is not ready for longer than this no longer counts as changing.
const CHANGE_DURATION_MAX: SignedDuration = SignedDuration::from_secs(30);
/// Most idle volumes that are reconciled per second. Their changes are reported anyway, so this is only a safety net.
const IDLE_VOLUMES_PER_SECOND: u64 = 4;

/// Its errors are those of the API server. Refusals of the storage cluster go to the status instead.
pub struct VolumeReconciler;

impl Reconciler for VolumeReconciler {
    type Object = Volume;
    type Error = VolumeError;

    const FINALIZER: Option<&'static str> = Some(VOLUME_FINALIZER);

    fn is_paused(&self, context: &Context, volume: &Volume) -> bool {
        context.shared().running.get(&volume.spec.cluster_ref).is_some_and(|running| running.paused)
    }

    async fn apply(&self, context: &Arc<Context>, volume: &Volume) -> Result<Outcome<Volume>, VolumeError> {
        let (observed, running) = observe(context, volume).await?;
        let client = running.as_ref().map(|running| running.client.clone());
        let mut seen = match plan(volume, &observed) {
            Step::Pause => return Ok(self.on_pause(context, volume)),
            Step::Release => return Ok(Outcome::Release),
            Step::Keep { volume_id, owner } => {
                act::keep(context, volume, &volume_id, &owner).await?;
                return Ok(Outcome::KeepStatus(Action::await_change()));
            }
            step => act(context, volume, observed, running, step).await,
        };
        if seen.step == Some(Step::Release) {
            return Ok(Outcome::Release);
        }
        if let Some(client) = &client {
            seen.pods = pods::of_volume(context, volume, &seen).await?;
            seen.usage = observe::usage(client, volume, &seen, context.now()).await;
        }
        let status = status::status(volume, &seen, context.now());
        act::note_identifier(context, volume, &status).await?;
        let action = requeue(context, volume, &seen, &status);
        Ok(Outcome::WriteStatus(status, action))
    }

    /// The plan has the steps of the deletion too.
    async fn clean_up(&self, context: &Arc<Context>, volume: &Volume) -> Result<Outcome<Volume>, VolumeError> {
        self.apply(context, volume).await
    }
}

/// Reconciles a Volume when it changes, when Kubernetes attaches or detaches it, and when one of `hints` concerns it.
pub fn controller(
    context: &Arc<Context>,
    mut hints: mpsc::Receiver<Hint>,
    shutdown: Shutdown,
) -> impl Future<Output = ()> + use<> {
    let in_pages = || watcher::Config::default().page_size(crate::apply::PAGE_OBJECTS);
    // The record of who has written which field is larger than the rest of an object.
    let changes = watcher(Api::<Volume>::all(context.client.clone()), in_pages())
        .modify(|volume| volume.metadata.managed_fields = None);
    let (cache, writer) = reflector::store();
    let controller = Controller::for_stream(changes.reflect(writer).applied_objects(), cache);
    let volumes = context.volumes.get_or_init(|| controller.store()).clone();
    let hinted_volumes = stream::poll_fn(move |task| hints.poll_recv(task))
        .flat_map(move |hint| stream::iter(hint.volumes(&volumes.state())));
    let controller = controller
        .reconcile_on(hinted_volumes)
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX))
        .watches(Api::<VolumeAttachment>::all(context.client.clone()), in_pages(), attached_volume);
    reconciler::run(VolumeReconciler, controller, Arc::clone(context), shutdown)
}

/// The CSI driver names PersistentVolumes after their Volume.
fn attached_volume(attachment: VolumeAttachment) -> Option<ObjectRef<Volume>> {
    let spec = attachment.spec;
    if spec.attacher != CSI_DRIVER {
        return None;
    }
    spec.source.persistent_volume_name.as_deref().map(ObjectRef::new)
}

/// When the next reconcile is due if no change triggers one earlier.
fn requeue(context: &Context, object: &Volume, seen: &Seen, new_status: &VolumeStatus) -> Action {
    let idle_delay = || {
        let count = context.metrics.volumes.load(Ordering::Relaxed);
        (context.settings.resync() * 2).max(Duration::from_secs(count / IDLE_VOLUMES_PER_SECOND))
    };
    let ready = new_status.conditions.iter().find(|condition| condition.type_ == condition::READY);
    let unready_since = ready.filter(|ready| ready.status != "True").map(|ready| ready.last_transition_time.0);
    let is_changing = unready_since.is_some_and(|since| context.now().duration_since(since) < CHANGE_DURATION_MAX);
    let lacks_usage = || seen.volume.as_ref().is_some_and(|volume| status::lacks_usage(object, volume));
    let obstacle_reason = seen.obstacle.as_ref().map(|obstacle| obstacle.reason);
    Action::requeue(match &seen.step {
        Some(Step::Refuse { .. }) => return Action::await_change(),
        _ if seen.trouble.is_some() => RETRY_INTERVAL,
        // The mover answers after two seconds, or at the end of the restore.
        _ if obstacle_reason == Some(Reason::Standby) && is_changing => REQUEUE_WHILE_CHANGING,
        _ if obstacle_reason == Some(Reason::Restoring) => REQUEUE_WHILE_CHANGING,
        _ if obstacle_reason.is_some() => RETRY_INTERVAL,
        _ if seen.volume.as_ref().is_some_and(status::is_restoring) => REQUEUE_WHILE_CHANGING,
        // People may keep snapshots for a long time, and the deletion of the last one is reported.
        Some(Step::Blocked { reason: Reason::HasSnapshots, .. }) => idle_delay(),
        Some(Step::Stuck { .. } | Step::DropReplaced { .. } | Step::Blocked { .. } | Step::Wait(_)) => RETRY_INTERVAL,
        // An election or a new replica usually takes about a second, and a client is waiting for it.
        _ if is_changing => REQUEUE_WHILE_CHANGING,
        _ if seen.volume.as_ref().is_some_and(|volume| volume.unserved.is_some()) => RETRY_INTERVAL,
        _ if plan::is_deleting(object) || (seen.usage.is_none() && lacks_usage()) => RETRY_INTERVAL,
        _ => idle_delay(),
    })
}
