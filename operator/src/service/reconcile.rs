//! One reconcile of a service: observe, plan and act until the plan has no step left, and then the status.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::Arc;

use holdfast_reasons::{Obstacle, Reason};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Service};
use kube::runtime::controller::{Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;

use super::change::{Change, StepError};
use super::plan::{Plan, Reconciled, Secrets, Step, Stop};
use super::status;
use crate::apply;
use crate::context::Context;
use crate::reconciler::{self, Outcome, Reconciler, Shutdown};

const CONCURRENT_RECONCILES_MAX: u16 = 16;
/// More than any plan has stages.
const ROUNDS_MAX: usize = 12;

pub struct ServiceReconciler<K>(pub PhantomData<K>);

impl<K: Reconciled> Reconciler for ServiceReconciler<K> {
    type Object = K;
    type Error = kube::Error;

    const FINALIZER: Option<&'static str> = Some(K::FINALIZER);
    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    async fn apply(&self, context: &Arc<Context>, object: &K) -> Result<Outcome<K>, kube::Error> {
        reconcile(context, object).await
    }

    async fn clean_up(&self, context: &Arc<Context>, object: &K) -> Result<Outcome<K>, kube::Error> {
        reconcile(context, object).await
    }
}

pub fn controller_of<K: Reconciled>(context: &Context) -> Controller<K> {
    Controller::new(Api::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX))
}

/// Reconciles an object when it changes, or one of its claims or Services. The operator may not list Secrets, so those are
/// repaired by the next periodic reconcile.
pub fn run_with_claims<K: Reconciled>(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<K> {
    let controller = watching::<K, PersistentVolumeClaim>(controller_of(context), context);
    let controller = watching::<K, Service>(controller, context);
    reconciler::run(ServiceReconciler(PhantomData), controller, Arc::clone(context), shutdown)
}

/// See [`unless_refused`].
pub async fn read_secrets<K: Reconciled>(
    context: &Context,
    namespace: &str,
    mut names: Vec<String>,
) -> Result<Result<Secrets, Obstacle>, kube::Error> {
    names.sort();
    names.dedup();
    let mut secrets = Secrets::new();
    for name in names {
        match unless_refused::<K, _>(context.get(namespace, &name).await)? {
            Ok(secret) => secrets.extend(secret.map(|secret| (name, secret))),
            Err(obstacle) => return Ok(Err(obstacle)),
        }
    }
    Ok(Ok(secrets))
}

/// Makes a refused read an obstacle for the step that needs it, so that the steps before it are still carried out.
pub fn unless_refused<K: Reconciled, T>(read: Result<T, kube::Error>) -> Result<Result<T, Obstacle>, kube::Error> {
    match read.as_ref().err().and_then(apply::refusal) {
        Some(refusal) => Ok(Err(K::obstacle(Reason::ObjectRefused, refusal))),
        None => read.map(Ok),
    }
}

/// By the label, since a claim with data has no owner.
fn watching<K: Reconciled, C>(controller: Controller<K>, context: &Context) -> Controller<K>
where
    C: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let owners = controller.store();
    controller.watches(
        Api::<C>::all(context.client.clone()),
        watcher::Config::default().labels(K::LABEL),
        move |created| {
            // The cache also finds an owner that has no namespace.
            let owner = owners.get(&ObjectRef::new(created.labels().get(K::LABEL)?).within(&created.namespace()?))?;
            Some(ObjectRef::from_obj(&*owner))
        },
    )
}

async fn reconcile<K: Reconciled>(context: &Context, object: &K) -> Result<Outcome<K>, kube::Error> {
    let mut done = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let mut plan = Plan::new(object, &done);
        match round(context, &mut plan).await {
            Ok(steps) if !steps.is_empty() => done.extend(steps),
            result => {
                let result = change_claims(context, &plan, result.map(drop)).await;
                return status::outcome(plan, result, context.now(), context.settings.resync());
            }
        }
    }
    Ok(status::again_soon())
}

/// Returns the steps that it has carried out.
async fn round<K: Reconciled>(context: &Context, plan: &mut Plan<'_, K>) -> Result<Vec<Step<K::Call>>, StepError> {
    let object = plan.owner;
    let observed = &object.observe(context).await?;
    let planned = if object.is_deleted() { K::plan_deletion(plan, observed) } else { K::plan(plan, observed) };
    let Rotations { done, refused, failure } = rotate(context, plan, observed).await;
    if !done.is_empty() {
        return Ok(done);
    }
    let mut steps = match planned {
        Ok(()) => Vec::new(),
        Err(Stop::Steps(steps)) => steps,
        Err(Stop::Obstacle(obstacle)) => return Err(failure.unwrap_or(obstacle.into())),
    };
    steps.retain(|step| !refused.contains(step));
    if let Some(failure) = failure.filter(|_| steps.is_empty()) {
        return Err(failure);
    }
    for step in &steps {
        match step {
            Step::Change(change) => change.carry_out(context).await?,
            Step::Call(call) => object.call(context, observed, call).await?,
        }
    }
    Ok(steps)
}

/// What has become of the [rotations](Plan::rotations) of a plan.
struct Rotations<C> {
    done: Vec<Step<C>>,
    refused: Vec<Step<C>>,
    /// That of the first refused one.
    failure: Option<StepError>,
}

async fn rotate<K: Reconciled>(
    context: &Context,
    plan: &mut Plan<'_, K>,
    observed: &K::Observed,
) -> Rotations<K::Call> {
    let mut rotations = Rotations { done: Vec::new(), refused: Vec::new(), failure: None };
    for call in std::mem::take(&mut plan.rotations) {
        match plan.owner.call(context, observed, &call).await {
            Ok(()) => rotations.done.push(Step::Call(call)),
            Err(error) => {
                rotations.refused.push(Step::Call(call));
                rotations.failure.get_or_insert(error);
            }
        }
    }
    rotations
}

/// The first failure replaces `result`, unless that has another cause than these claims.
async fn change_claims<K: Reconciled>(
    context: &Context,
    plan: &Plan<'_, K>,
    result: Result<(), StepError>,
) -> Result<(), StepError> {
    let mut failure = None;
    let mut lacks_claim = false;
    for change in &plan.claim_changes {
        let creates = matches!(change, Change::CreateClaim(_));
        // The numbers of the parts must have no gap.
        if creates && lacks_claim {
            continue;
        }
        if let Some(error) = change.carry_out(context).await.err().filter(|error| !error.is_outdated()) {
            lacks_claim |= creates;
            failure.get_or_insert(error);
        }
    }
    let has_other_cause = matches!(&result, Err(StepError::Obstacle(other)) if other.reason != Reason::ClaimPending);
    failure.filter(|_| !has_other_cause).map_or(result, Err)
}
