//! Reconciles TableStores: the claims of their parts, their settings and keys, and the Services and Secrets for their clients.
//!
//! The invariants are those of [`crate::service`]. A new store begins with its first part, or with all parts of its source.
//! It gets further ones only while it is served, so that an empty volume never takes the place of a lost one.

mod act;
pub mod admission;
mod call;
mod keys;
pub mod objects;
mod observe;
mod parts;
mod plan;
mod sizes;

use holdfast_crds::TableStore;
use holdfast_crds::names::TABLE_STORE_FINALIZER;

use self::call::Call;
use self::observe::Observed;
use crate::context::Context;
use crate::kind::impl_kind;
use crate::service::change::StepError;
use crate::service::plan::{Plan, Planned, Reconciled};

impl_kind!(TableStore, namespaced_api);

impl Reconciled for TableStore {
    type Observed = Observed;
    type Call = Call;

    const FINALIZER: &'static str = TABLE_STORE_FINALIZER;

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
