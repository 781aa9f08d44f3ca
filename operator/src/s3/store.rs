//! Reconciles S3Stores: their claims, their Service and their settings.

mod act;
pub mod objects;
mod observe;
mod plan;
mod sizes;

use holdfast_crds::S3Store;
use holdfast_crds::names::S3_FINALIZER;

use self::observe::Observed;
use self::plan::Call;
use crate::context::Context;
use crate::kind::impl_kind;
use crate::service::change::StepError;
use crate::service::plan::{Plan, Planned, Reconciled};

impl_kind!(S3Store, cluster_api);

impl Reconciled for S3Store {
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
        Ok(act::call(observed, call).await?)
    }
}
