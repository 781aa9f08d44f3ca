//! Reconciles one Volume: observe, plan, act, status.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_crds::names::condition;
use holdfast_crds::{Volume, VolumeStatus};
use holdfast_types::reason::Reason;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

use super::act::act;
use super::error::VolumeError;
use super::observe::{self, observe};
use super::plan::{self, Step, plan};
use super::pods;
use super::status::{self, Seen};
use crate::context::{Context, FIELD_MANAGER};
use crate::metrics::Metrics;
use crate::{apply, conditions};

/// Delay before the next reconcile of a volume that is being created or changed: a client is waiting for it.
const SOON: Duration = Duration::from_millis(300);
/// How long `SOON` applies. After that the volume is reconciled at the slower rate.
const FRESH: SignedDuration = SignedDuration::from_secs(30);
/// Delay if a person has to act, or if the storage cluster cannot be reached.
const LATER: Duration = Duration::from_secs(5);
/// Most idle volumes that are reconciled per second. Their changes are reported anyway, so this is only a safety net.
const IDLE_PER_SECOND: u64 = 4;

/// # Errors
/// The API server refused a request. Refusals of the storage cluster go to the status instead.
pub async fn reconcile(volume: Arc<Volume>, context: Arc<Context>) -> Result<Action, VolumeError> {
    Metrics::count(&context.metrics.volume_reconciles);
    let (observed, running) = observe(&context, &volume).await?;
    let step = plan(&volume, &observed);
    if step == Step::Pause {
        return Ok(Action::requeue(LATER));
    }
    let client = running.as_ref().map(|running| running.client.clone());
    let Some(mut seen) = act(&context, &volume, (observed, running), step).await? else {
        return Ok(Action::await_change());
    };
    if let Some(client) = &client {
        seen.pods = pods::of_volume(&context, &volume, &seen).await?;
        seen.usage = observe::usage(client, &volume, &seen).await;
    }
    let unready_since = write(&context, &volume, &seen).await?;
    Ok(again(&volume, &seen, unready_since, &context))
}

/// Called after an error of the API server. The controller's queue ensures that reconciles of one object do not
/// overlap.
pub fn on_error(_: Arc<Volume>, error: &VolumeError, context: Arc<Context>) -> Action {
    Metrics::count(&context.metrics.volume_errors);
    tracing::warn!(%error, "failed to reconcile the volume, retrying");
    Action::requeue(LATER)
}

/// Delay until the next reconcile if no change triggers one earlier.
fn again(object: &Volume, seen: &Seen, unready_since: Option<Timestamp>, context: &Context) -> Action {
    let idle = || {
        let count = context.metrics.volumes.load(Ordering::Relaxed);
        (context.settings.resync() * 2).max(Duration::from_secs(count / IDLE_PER_SECOND))
    };
    let is_fresh = || unready_since.is_some_and(|since| Timestamp::now().duration_since(since) < FRESH);
    let lacks_usage = || seen.volume.as_ref().is_some_and(|found| status::lacks_usage(object, found));
    Action::requeue(match &seen.step {
        Some(Step::Refuse { .. }) => return Action::await_change(),
        _ if seen.trouble.is_some() => LATER,
        // The mover answers after two seconds, or at the end of the restore.
        _ if seen.obstacle.as_ref().is_some_and(|obstacle| obstacle.reason == Reason::Restoring) => SOON,
        _ if seen.obstacle.is_some() => LATER,
        _ if seen.volume.as_ref().is_some_and(status::is_restoring) => SOON,
        // People may keep snapshots for a long time, and the deletion of the last one is reported.
        Some(Step::Blocked { reason: Reason::HasSnapshots, .. }) => idle(),
        Some(Step::Stuck { .. } | Step::Blocked { .. } | Step::Wait(_)) => LATER,
        // An election or a new replica usually takes about a second, and a client is waiting for it.
        _ if is_fresh() => SOON,
        _ if plan::is_deleting(object) || (seen.usage.is_none() && lacks_usage()) => LATER,
        _ => idle(),
    })
}

/// Writes the status if it changed. Returns since when the volume is not ready, if it is not.
async fn write(context: &Context, volume: &Volume, seen: &Seen) -> Result<Option<Timestamp>, VolumeError> {
    let status: VolumeStatus = status::status(volume, seen, Timestamp::now());
    let before = volume.status.clone().unwrap_or_default();
    let ready = status.conditions.iter().find(|condition| condition.type_ == condition::READY);
    let unready_since = ready.filter(|ready| ready.status != "True").map(|ready| ready.last_transition_time.0);
    if status == before {
        return Ok(unready_since);
    }
    let name = volume.name_any();
    let patch = json!({ "apiVersion": "holdfast.dev/v1alpha1", "kind": "Volume", "metadata": { "name": name }, "status": status });
    let volumes: Api<Volume> = Api::all(context.client.clone());
    let params = PatchParams::apply(FIELD_MANAGER).force();
    match volumes.patch_status(&name, &params, &Patch::Apply(&patch)).await {
        Ok(_) => {}
        Err(error) if apply::is_not_found(&error) => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let changed = conditions::changed(&before.conditions, &status.conditions);
    context.record_changes(&volume.object_ref(&()), &changed).await;
    Ok(unready_since)
}
