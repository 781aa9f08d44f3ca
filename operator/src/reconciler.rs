//! The part of a reconcile that is the same for every kind of object: finalizer, pause, status and events.
//!
//! A kind implements [`Reconciler`], and [`run`] calls [`reconcile`] for each of its objects. Reconciles of one object
//! never overlap; those of different objects run concurrently, up to the bound of the kind.
//!
//! Invariants:
//! 1. An object has the finalizer of its kind before anything is created for it, so that its deletion leaves nothing
//!    behind.
//! 2. Deletion takes precedence over a pause. A paused object does not even get its finalizer.
//! 3. A status is written only if it changed, and events are recorded only after it was written.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, Shared};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::object::HasStatus;
use kube::runtime::controller::{self, Action, Controller};
use kube::{Resource, ResourceExt as _};
use tracing::Instrument as _;

use crate::context::Context;
use crate::kind::Kind;
use crate::{apply, conditions};

/// Delay after a reconcile that failed, and of an object that waits for something that is not reported.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Becomes ready when the controllers are to stop.
pub type Shutdown = Shared<BoxFuture<'static, ()>>;

/// What is specific to the controller of one kind.
pub trait Reconciler: Send + Sync + 'static {
    type Object: Kind;
    type Error: std::error::Error + From<kube::Error> + Send + 'static;

    /// Without a finalizer, an object that is being deleted is reconciled like any other.
    const FINALIZER: Option<&'static str> = None;
    /// Delay for a deleted object that no longer has the finalizer. `None`: it is reconciled only if it changes.
    const REQUEUE_AFTER_RELEASE: Option<Duration> = None;
    /// Whether the object is read from the API server first, because the cache may lack the last status.
    const BYPASSES_CACHE: bool = false;
    /// Whether a status counts as unchanged if only numbers in its messages differ: see [`conditions::is_outdated`].
    const IGNORES_NUMBERS_IN_MESSAGES: bool = false;

    fn is_paused(&self, _: &Context, _: &Self::Object) -> bool {
        false
    }

    /// Is called in place of [`Reconciler::apply`] while the object is paused.
    fn on_pause(&self, _: &Context, _: &Self::Object) -> Outcome<Self::Object> {
        Outcome::KeepStatus(Action::requeue(RETRY_INTERVAL))
    }

    /// Turns an error of [`Reconciler::apply`], or of writing its status, into a status. `None`: the error is logged,
    /// and the reconcile is repeated.
    fn on_error(&self, _: &Self::Object, _: &Self::Error) -> Option<Outcome<Self::Object>> {
        None
    }

    /// Brings the object closer to what its spec requests.
    fn apply(
        &self,
        context: &Arc<Context>,
        object: &Self::Object,
    ) -> impl Future<Output = Result<Outcome<Self::Object>, Self::Error>> + Send;

    /// Is called in place of [`Reconciler::apply`] for a deleted object, until it returns [`Outcome::Release`].
    fn clean_up(
        &self,
        _: &Arc<Context>,
        _: &Self::Object,
    ) -> impl Future<Output = Result<Outcome<Self::Object>, Self::Error>> + Send {
        async { Ok(Outcome::Release) }
    }
}

/// How a reconcile ends. The action says when the next one is due.
pub enum Outcome<K: Kind> {
    /// The status is the result of [`Kind::complete_status`].
    WriteStatus(K::Status, Action),
    KeepStatus(Action),
    /// Nothing is left of a deleted object, so its finalizer is removed.
    Release,
}

/// Where an object is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    NeedsFinalizer,
    Active,
    Paused,
    Deleting,
    /// It is deleted, and only the finalizers of others keep it.
    Released,
}

impl Stage {
    pub fn of(metadata: &ObjectMeta, finalizer: Option<&str>, is_paused: bool) -> Stage {
        let is_deleted = metadata.deletion_timestamp.is_some();
        let has_finalizer = finalizer.map(|ours| metadata.finalizers.iter().flatten().any(|name| name == ours));
        match has_finalizer {
            Some(true) if is_deleted => Stage::Deleting,
            Some(false) if is_deleted => Stage::Released,
            _ if is_paused => Stage::Paused,
            Some(false) => Stage::NeedsFinalizer,
            Some(true) | None => Stage::Active,
        }
    }
}

/// Runs the controller until `shutdown` is ready and every running reconcile has finished.
pub async fn run<R: Reconciler>(
    reconciler: R,
    controller: Controller<R::Object>,
    context: Arc<Context>,
    shutdown: Shutdown,
) {
    let kind = <R::Object as Resource>::kind(&());
    // A rate needs the series before its first event.
    context.metrics.reconciles.add(&kind, 0);
    context.metrics.errors.add(&kind, 0);
    let reconciler = Arc::new(reconciler);
    let reconcile_object = move |object: Arc<R::Object>, context: Arc<Context>| {
        let reconciler = Arc::clone(&reconciler);
        let span = tracing::error_span!("reconcile", %kind, namespace = object.namespace(), name = object.name_any());
        async move { reconcile(&*reconciler, &context, &*object).await }.instrument(span)
    };
    let results = controller.graceful_shutdown_on(shutdown).run(reconcile_object, retry::<R>, context);
    let log = |result| async move {
        match result {
            // `retry` has logged a failed reconcile, and an object that is not found was deleted.
            Ok(_) | Err(controller::Error::ReconcilerFailed(..) | controller::Error::ObjectNotFound(_)) => {}
            Err(error) => tracing::warn!(%error, "a watch failed and is restarted"),
        }
    };
    results.for_each(log).await;
}

fn retry<R: Reconciler>(object: Arc<R::Object>, error: &R::Error, context: Arc<Context>) -> Action {
    let kind = <R::Object as Resource>::kind(&());
    context.metrics.errors.add(&kind, 1);
    tracing::warn!(%error, name = object.name_any(), "failed to reconcile the {kind}, retrying");
    Action::requeue(RETRY_INTERVAL)
}

/// Reconciles one object.
///
/// # Errors
/// The API server refused a request, or the reconciler failed.
pub async fn reconcile<R: Reconciler>(
    reconciler: &R,
    context: &Arc<Context>,
    cached_object: &R::Object,
) -> Result<Action, R::Error> {
    context.metrics.reconciles.add(&<R::Object as Resource>::kind(&()), 1);
    let mut current_object = None;
    if R::BYPASSES_CACHE {
        current_object = cached_object.api(&context.client).get_opt(&cached_object.name_any()).await?;
        if current_object.is_none() {
            return Ok(Action::await_change());
        }
    }
    let object = current_object.as_ref().unwrap_or(cached_object);
    let outcome = match Stage::of(object.meta(), R::FINALIZER, reconciler.is_paused(context, object)) {
        Stage::NeedsFinalizer => {
            set_finalizer::<R>(context, object, true).await?;
            Outcome::KeepStatus(Action::await_change())
        }
        Stage::Active => match apply_and_finish(reconciler, context, object).await {
            Ok(action) => return Ok(action),
            Err(error) => reconciler.on_error(object, &error).ok_or(error)?,
        },
        Stage::Paused => reconciler.on_pause(context, object),
        Stage::Deleting => reconciler.clean_up(context, object).await?,
        Stage::Released => Outcome::KeepStatus(after_release::<R>()),
    };
    Ok(finish::<R>(context, object, outcome).await?)
}

async fn apply_and_finish<R: Reconciler>(
    reconciler: &R,
    context: &Arc<Context>,
    object: &R::Object,
) -> Result<Action, R::Error> {
    let outcome = reconciler.apply(context, object).await?;
    Ok(finish::<R>(context, object, outcome).await?)
}

async fn finish<R: Reconciler>(
    context: &Context,
    object: &R::Object,
    outcome: Outcome<R::Object>,
) -> Result<Action, kube::Error> {
    match outcome {
        Outcome::WriteStatus(status, action) => {
            write_status::<R>(context, object, &status).await?;
            Ok(action)
        }
        Outcome::KeepStatus(action) => Ok(action),
        Outcome::Release => {
            set_finalizer::<R>(context, object, false).await?;
            Ok(after_release::<R>())
        }
    }
}

async fn write_status<R: Reconciler>(
    context: &Context,
    object: &R::Object,
    status: &<R::Object as HasStatus>::Status,
) -> Result<(), kube::Error> {
    let last_status = object.last_status();
    let last_conditions = R::Object::conditions(&last_status);
    let new_conditions = R::Object::conditions(status);
    let changed_conditions = conditions::changed(last_conditions, new_conditions);
    let mut compared_status = status.clone();
    if R::IGNORES_NUMBERS_IN_MESSAGES
        && changed_conditions.is_empty()
        && !conditions::is_outdated(last_conditions, new_conditions)
    {
        R::Object::set_conditions(&mut compared_status, last_conditions.to_vec());
    }
    if compared_status == last_status {
        return Ok(());
    }
    apply::status(context, &object.api(&context.client), object, status, &changed_conditions).await
}

async fn set_finalizer<R: Reconciler>(context: &Context, object: &R::Object, add: bool) -> Result<(), kube::Error> {
    let Some(finalizer) = R::FINALIZER else { return Ok(()) };
    apply::finalize(&object.api(&context.client), object, finalizer, add).await
}

fn after_release<R: Reconciler>() -> Action {
    R::REQUEUE_AFTER_RELEASE.map_or_else(Action::await_change, Action::requeue)
}

#[cfg(test)]
mod tests;
