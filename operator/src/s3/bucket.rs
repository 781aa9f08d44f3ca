//! Reconciles BucketClaims: their buckets, keys and Secrets.

mod act;
pub mod objects;
mod observe;
mod plan;

use std::marker::PhantomData;
use std::sync::Arc;

use holdfast_crds::names::{S3_FINALIZER, condition};
use holdfast_crds::{BucketClaim, S3Store};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};

use self::observe::Observed;
use self::plan::Call;
use crate::context::Context;
use crate::kind::Kind as _;
use crate::kind::impl_kind;
use crate::reconciler::{self, Shutdown};
use crate::service::change::StepError;
use crate::service::plan::{Plan, Planned, Reconciled};
use crate::service::reconcile::{ServiceReconciler, controller_of};

impl_kind!(BucketClaim, namespaced_api);

impl Reconciled for BucketClaim {
    type Observed = Observed;
    type Call = Call;

    const FINALIZER: &'static str = S3_FINALIZER;

    async fn observe(&self, context: &Context) -> Result<Observed, StepError> {
        Ok(observe::observe(context, self).await?)
    }

    fn plan(plan: &mut Plan<'_, Self>, observed: &Observed) -> Planned<Self> {
        plan::serve(plan, observed)
    }

    fn plan_deletion(plan: &mut Plan<'_, Self>, observed: &Observed) -> Planned<Self> {
        plan::delete(plan, observed)
    }

    async fn call(&self, _: &Context, observed: &Observed, call: &Call) -> Result<(), StepError> {
        Ok(act::call(self, observed, call).await?)
    }
}

/// Reconciles a BucketClaim when it changes or one that its keys name, and while it is not ready, also when its store does.
pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = controller_of::<BucketClaim>(context);
    let claims = context.bucket_claims.get_or_init(|| controller.store()).clone();
    let all_claims = claims.clone();
    let naming_claims = move |other: BucketClaim| {
        let naming = all_claims.state().into_iter().filter(move |claim| objects::names_claim(claim, &other));
        naming.map(|claim| ObjectRef::from_obj(&*claim))
    };
    let waiting_claims = move |store: S3Store| {
        let is_ready =
            |claim: &BucketClaim| condition::holding(&claim.last_status().conditions, condition::READY).is_some();
        let waiting =
            claims.state().into_iter().filter(move |claim| claim.spec.store == store.name_any() && !is_ready(claim));
        waiting.map(|claim| ObjectRef::from_obj(&*claim))
    };
    let controller = controller.watches(Api::all(context.client.clone()), watcher::Config::default(), waiting_claims);
    let controller = controller.watches(Api::all(context.client.clone()), watcher::Config::default(), naming_claims);
    reconciler::run(ServiceReconciler(PhantomData), controller, Arc::clone(context), shutdown)
}
