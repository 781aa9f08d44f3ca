//! The controller of StorageClusters, and one reconcile: validate, observe, plan, act, status.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream;
use holdfast_crds::names::{CLUSTER_FINALIZER, LABEL_CLUSTER, LABEL_STORE, condition};
use holdfast_crds::{StorageCluster, StorageClusterStatus};
use holdfast_reasons::Reason;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};
use tokio::sync::mpsc;

use super::act::Actor;
use super::bootstrap::Step;
use super::context::{ClusterContext, layout_of};
use super::error::ClusterError;
use super::observe::observe;
use super::status::{self, Phase};
use super::validate::{self, ValidCluster, validate};
use super::{deletion, disk_growth, plan, projecting};
use crate::apply;
use crate::conditions::Conditions;
use crate::context::Context;
use crate::kind::Kind as _;
use crate::reconciler::{self, Outcome, RETRY_INTERVAL, Reconciler, Shutdown};
use crate::volume::adopt;

const CONCURRENT_RECONCILES_MAX: u16 = 4;
const OWNED_WORKLOADS: &str = "app.kubernetes.io/managed-by=holdfast-operator";
/// Short, because somebody is waiting for the cluster.
const REQUEUE_WHILE_BOOTSTRAPPING: Duration = Duration::from_millis(500);
const REQUEUE_WHILE_UNREADY: Duration = Duration::from_secs(2);
/// A person has to act. A conflict with another StorageCluster or a refusal can end without a change of this object.
const REQUEUE_WHILE_STALLED: Duration = Duration::from_secs(30);

impl Reconciler for ClusterContext {
    type Object = StorageCluster;
    type Error = ClusterError;

    const FINALIZER: Option<&'static str> = Some(CLUSTER_FINALIZER);
    const REQUEUE_AFTER_RELEASE: Option<Duration> = Some(RETRY_INTERVAL);

    fn is_paused(&self, _: &Context, cluster: &StorageCluster) -> bool {
        cluster.spec.paused
    }

    fn on_pause(&self, context: &Context, cluster: &StorageCluster) -> Outcome<StorageCluster> {
        if let Some(running) = context.shared().running.get_mut(&layout_of(cluster).cluster_ref()) {
            running.paused = true;
        }
        report_phase(cluster, Phase::Paused, &status::paused(), Action::await_change())
    }

    fn on_error(&self, cluster: &StorageCluster, error: &ClusterError) -> Option<Outcome<StorageCluster>> {
        let ClusterError::Api(error) = error else { return None };
        let conditions = status::refused(&apply::refusal(error)?);
        Some(report_phase(cluster, Phase::Stalled, &conditions, Action::requeue(REQUEUE_WHILE_STALLED)))
    }

    async fn apply(&self, _: &Arc<Context>, cluster: &StorageCluster) -> Result<Outcome<StorageCluster>, ClusterError> {
        let problems = match validate(cluster) {
            Ok(valid) => match validate::device_conflict(cluster, &self.clusters.state()) {
                None => {
                    let (status, conditions, delay) = reconcile_valid(self, cluster, &valid).await?;
                    let status = cluster.complete_status(status, &conditions, Timestamp::now());
                    return Ok(Outcome::WriteStatus(status, Action::requeue(delay)));
                }
                Some(problem) => vec![problem],
            },
            Err(problems) => problems,
        };
        Ok(report_phase(cluster, Phase::Stalled, &status::invalid(&problems), Action::requeue(REQUEUE_WHILE_STALLED)))
    }

    async fn clean_up(
        &self,
        context: &Arc<Context>,
        cluster: &StorageCluster,
    ) -> Result<Outcome<StorageCluster>, ClusterError> {
        let blocker = deletion::finish_deletion(context, cluster, &layout_of(cluster)).await?;
        let Some((reason, message)) = blocker else { return Ok(Outcome::Release) };
        // Volumes are in use for as long as this lasts, which may be for ever.
        if let Some(valid) = validate(cluster).ok().filter(|_| !cluster.spec.paused)
            && validate::device_conflict(cluster, &self.clusters.state()).is_none()
        {
            match reconcile_valid(self, cluster, &valid).await {
                Ok((status, mut conditions, _)) => {
                    status::block_deletion(&mut conditions, reason, &message);
                    let status = StorageClusterStatus { phase: Some(Phase::Deleting.as_str().to_owned()), ..status };
                    let status = cluster.complete_status(status, &conditions, Timestamp::now());
                    return Ok(Outcome::WriteStatus(status, Action::requeue(RETRY_INTERVAL)));
                }
                Err(error) => tracing::warn!(%error, "failed to reconcile a StorageCluster whose deletion is blocked"),
            }
        }
        let mut conditions = Conditions::default();
        status::block_deletion(&mut conditions, reason, &message);
        Ok(report_phase(cluster, Phase::Deleting, &conditions, Action::requeue(RETRY_INTERVAL)))
    }
}

/// Reconciles a StorageCluster when it or a workload that it owns changes, and when `triggers` names it.
///
/// # Panics
/// If the controller of Volumes was not created before.
pub fn controller(
    context: &Arc<Context>,
    mut triggers: mpsc::Receiver<ObjectRef<StorageCluster>>,
    shutdown: Shutdown,
) -> impl Future<Output = ()> + use<> {
    let client = &context.client;
    let owned_workloads = || watcher::Config::default().labels(OWNED_WORKLOADS);
    let controller = Controller::new(Api::<StorageCluster>::all(client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX))
        .reconcile_on(stream::poll_fn(move |task| triggers.poll_recv(task)))
        .watches(Api::<StatefulSet>::all(client.clone()), owned_workloads(), cluster_of)
        .watches(Api::<DaemonSet>::all(client.clone()), owned_workloads(), cluster_of)
        .watches(Api::<Deployment>::all(client.clone()), owned_workloads(), cluster_of);
    context.clusters.get_or_init(|| controller.store());
    let cluster_context = ClusterContext {
        context: Arc::clone(context),
        clusters: controller.store(),
        volumes: context.volumes.get().expect("the controller of Volumes is created first").clone(),
    };
    reconciler::run(cluster_context, controller, Arc::clone(context), shutdown)
}

/// Reports a phase in which the cluster is not observed, so the rest of its status stays as it is.
fn report_phase(
    cluster: &StorageCluster,
    phase: Phase,
    conditions: &Conditions,
    action: Action,
) -> Outcome<StorageCluster> {
    let status = StorageClusterStatus { phase: Some(phase.as_str().to_owned()), ..cluster.last_status() };
    Outcome::WriteStatus(cluster.complete_status(status, conditions, Timestamp::now()), action)
}

/// Returns the status with its conditions, and when the next reconcile is due.
async fn reconcile_valid(
    cluster_context: &ClusterContext,
    cluster: &StorageCluster,
    valid: &ValidCluster,
) -> Result<(StorageClusterStatus, Conditions, Duration), ClusterError> {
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
    let growth = disk_growth::grow_claims(context, valid, &observed).await?;
    let notes = growth.iter().chain(&refused).chain(&plan.notes);
    let status = status::status(valid, &observed, &plan.bootstrap, notes, &mut conditions);
    let delay = match &plan.bootstrap {
        _ if plan.notes.iter().any(|note| note.reason == Reason::ClaimingDisks) => REQUEUE_WHILE_BOOTSTRAPPING,
        Step::Wait { .. } => REQUEUE_WHILE_UNREADY,
        Step::Complete { .. } if !conditions.holds(condition::READY) => REQUEUE_WHILE_UNREADY,
        Step::Complete { .. } => context.settings.resync(),
        Step::Stuck { .. } => RETRY_INTERVAL,
        _ => REQUEUE_WHILE_BOOTSTRAPPING,
    };
    // No key may seem unused while the metadata plane does not answer.
    let wrapping_keys =
        if observed.known().is_some() { status.wrapping_keys } else { cluster.last_status().wrapping_keys };
    Ok((StorageClusterStatus { wrapping_keys, ..status }, conditions, delay))
}

fn cluster_of(workload: impl kube::Resource) -> Option<ObjectRef<StorageCluster>> {
    let name = workload.labels().get(LABEL_CLUSTER).filter(|_| !workload.labels().contains_key(LABEL_STORE))?;
    Some(ObjectRef::new(name).within(&workload.namespace()?))
}
