//! Reconciles one StorageCluster: observe, plan, act, status.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_crds::names::{CLUSTER_FINALIZER, condition};
use holdfast_crds::{StorageCluster, StorageClusterStatus};
use holdfast_types::reason::Reason;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

use super::act::Actor;
use super::bootstrap::Step;
use super::context::{ClusterContext, layout_of};
use super::error::ClusterError;
use super::observe::observe;
use super::validate::{self, ValidCluster, validate};
use super::{RETRY_INTERVAL, deletion, plan, projecting, status};
use crate::conditions::Conditions;
use crate::context::{Context, FIELD_MANAGER};
use crate::metrics::Metrics;
use crate::volume::adopt;
use crate::{apply, conditions};

/// Delay while the cluster is being bootstrapped, because somebody is waiting for it.
const SOON: Duration = Duration::from_millis(500);
/// Delay while a person has to act.
const AGAIN: Duration = Duration::from_secs(30);
/// Delay while the cluster is not ready.
const UNREADY: Duration = Duration::from_secs(2);

/// # Errors
/// The API server refused a request, or the certificates are unusable. The reconcile is repeated.
pub async fn reconcile(
    cluster: Arc<StorageCluster>,
    cluster_context: Arc<ClusterContext>,
) -> Result<Action, ClusterError> {
    let context = &cluster_context.context;
    Metrics::count(&context.metrics.cluster_reconciles);
    let layout = layout_of(&cluster);
    if cluster.metadata.deletion_timestamp.is_some() {
        let blocked = deletion::finish_deletion(&cluster_context, &cluster, &layout).await?;
        if let Some((reason, message)) = blocked {
            let mut conditions = Conditions::default();
            conditions.set(condition::DELETION_BLOCKED, true, reason, message.clone());
            conditions.reconciling(Reason::DeletionBlocked, message);
            let status = StorageClusterStatus { phase: Some("Deleting".into()), ..before(&cluster) };
            write(context, &cluster, status, &conditions).await?;
        }
        return Ok(Action::requeue(RETRY_INTERVAL));
    }
    if cluster.spec.paused {
        if let Some(running) = context.shared().running.get_mut(&layout.cluster_ref()) {
            running.paused = true;
        }
        let mut conditions = Conditions::default();
        conditions.unknown(
            condition::READY,
            Reason::Paused,
            "spec.paused is set: the operator neither changes nor checks this cluster",
        );
        let status = StorageClusterStatus { phase: Some("Paused".into()), ..before(&cluster) };
        write(context, &cluster, status, &conditions).await?;
        return Ok(Action::await_change());
    }
    if !cluster.finalizers().iter().any(|finalizer| finalizer == CLUSTER_FINALIZER) {
        deletion::finalize(context, &cluster, true).await?;
        return Ok(Action::await_change());
    }
    let others = cluster_context.clusters.state();
    let valid = match validate(&cluster).and_then(|valid| match validate::device_conflict(&cluster, &others) {
        None => Ok(valid),
        Some(problem) => Err(vec![problem]),
    }) {
        Ok(valid) => valid,
        Err(problems) => {
            let mut conditions = Conditions::default();
            status::invalid(&problems, &mut conditions);
            let status = StorageClusterStatus { phase: Some("Stalled".into()), ..before(&cluster) };
            write(context, &cluster, status, &conditions).await?;
            // A conflict with another StorageCluster can end without a change of this object.
            return Ok(Action::requeue(AGAIN));
        }
    };
    match reconcile_valid(&cluster_context, &cluster, &valid).await {
        Err(ClusterError::Api(error)) if apply::refusal(&error).is_some() => {
            let why = apply::refusal(&error).unwrap_or_default();
            let mut conditions = Conditions::default();
            conditions.stalled(Reason::OperatorRefused, format!("Kubernetes refused a request of the operator: {why}"));
            let status = StorageClusterStatus { phase: Some("Stalled".into()), ..before(&cluster) };
            write(context, &cluster, status, &conditions).await?;
            Ok(Action::requeue(AGAIN))
        }
        result => result,
    }
}

/// Counts and logs the error, and schedules another attempt.
pub fn on_error(cluster: Arc<StorageCluster>, error: &ClusterError, cluster_context: Arc<ClusterContext>) -> Action {
    Metrics::count(&cluster_context.context.metrics.cluster_errors);
    tracing::warn!(cluster = cluster.name_any(), %error, "failed to reconcile the StorageCluster, retrying");
    Action::requeue(RETRY_INTERVAL)
}

async fn reconcile_valid(
    cluster_context: &ClusterContext,
    cluster: &StorageCluster,
    valid: &ValidCluster,
) -> Result<Action, ClusterError> {
    let context = &cluster_context.context;
    let (observed, running) = observe(cluster_context, cluster, valid).await?;
    let plan = plan::plan(valid, &context.settings, &observed, Timestamp::now());
    let actor = Actor { context, client: &running.client, cluster: valid, observed: &observed };
    let refused = actor.carry_out(&plan).await?;
    if let Some(catalogue) = observed.known() {
        projecting::project(context, valid, &observed, catalogue).await?;
        let objects = cluster_context.volumes.state().iter().map(|volume| volume.name_any()).collect();
        let missing = adopt::missing(&objects, &catalogue.volumes);
        adopt::adopt(context, &valid.layout.cluster_ref(), &running.client, &missing).await?;
        let volumes = u64::try_from(catalogue.volumes.len()).unwrap_or(u64::MAX);
        context.metrics.volumes.store(volumes, Ordering::Relaxed);
    }
    let mut conditions = Conditions::default();
    let notes = refused.iter().chain(&plan.notes);
    let status = status::status(valid, &observed, &plan.bootstrap, notes, &mut conditions);
    write(context, cluster, status, &conditions).await?;
    Ok(Action::requeue(match &plan.bootstrap {
        _ if plan.notes.iter().any(|note| note.reason == Reason::ClaimingDisks) => SOON,
        Step::Wait { .. } => UNREADY,
        Step::Complete { .. } if !conditions.holds(condition::READY) => UNREADY,
        Step::Complete { .. } => context.settings.resync(),
        Step::Stuck { .. } => RETRY_INTERVAL,
        _ => SOON,
    }))
}

fn before(cluster: &StorageCluster) -> StorageClusterStatus {
    cluster.status.clone().unwrap_or_default()
}

/// Writes the status if it changed.
async fn write(
    context: &Context,
    cluster: &StorageCluster,
    mut status: StorageClusterStatus,
    conditions: &Conditions,
) -> Result<(), ClusterError> {
    let before = before(cluster);
    status.observed_generation = cluster.metadata.generation;
    status.conditions = conditions.merge(&before.conditions, cluster.metadata.generation, Timestamp::now());
    if status == before {
        return Ok(());
    }
    let name = cluster.name_any();
    let patch = json!({
        "apiVersion": "holdfast.dev/v1alpha1",
        "kind": "StorageCluster",
        "metadata": { "name": name },
        "status": status,
    });
    let clusters: Api<StorageCluster> =
        Api::namespaced(context.client.clone(), &cluster.namespace().unwrap_or_default());
    let params = PatchParams::apply(FIELD_MANAGER).force();
    match clusters.patch_status(&name, &params, &Patch::Apply(&patch)).await {
        Ok(_) => {}
        Err(error) if apply::is_not_found(&error) => return Ok(()),
        Err(error) => return Err(error.into()),
    }
    let changed = conditions::changed(&before.conditions, &status.conditions);
    context.record_changes(&cluster.object_ref(&()), &changed).await;
    Ok(())
}
