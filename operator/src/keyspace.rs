//! Reconciles Keyspaces: the claim with the data, the settings of the keyspace, and the Services and Secrets for its clients.
//!
//! The pure [`plan`] decides, and [`objects`] builds what is applied. The invariants are those of [`crate::service`]. Clients
//! need no operator: the Service selects all servers, and each of them accepts the clients of every keyspace.

mod act;
pub mod objects;
mod observe;
mod plan;

use holdfast_crds::Keyspace;
use holdfast_crds::names::{KEYSPACE_FINALIZER, LABEL_KEYSPACE};
use holdfast_reasons::{Obstacle, Reason};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use self::observe::Observed;
use self::plan::Call;
use crate::context::Context;
use crate::kind::impl_kind;
use crate::service::change::StepError;
use crate::service::plan::{Plan, Planned, Reconciled};

impl_kind!(Keyspace, namespaced_api);

impl Reconciled for Keyspace {
    type Observed = Observed;
    type Call = Call;

    const FINALIZER: &'static str = KEYSPACE_FINALIZER;

    async fn observe(&self, context: &Context) -> Result<Observed, StepError> {
        Ok(observe::observe(context, self).await?)
    }

    fn plan(plan: &mut Plan<'_, Self>, observed: &Observed) -> Planned<Self> {
        plan::serve(plan, observed)
    }

    fn plan_deletion(plan: &mut Plan<'_, Self>, observed: &Observed) -> Planned<Self> {
        plan::delete(plan, observed)
    }

    async fn call(&self, context: &Context, observed: &Observed, call: &Call) -> Result<(), StepError> {
        act::call(context, self, observed, call).await
    }
}

/// The shared servers open a new volume only for the claim of a Keyspace: anybody can give a claim its label.
pub async fn check_claim(context: &Context, namespace: &str, name: &str) -> Result<(), Obstacle> {
    let claim = context.get::<PersistentVolumeClaim>(namespace, name).await.map_err(Obstacle::of(Reason::Creating))?;
    // Kubernetes deletes the volume of a deleted claim only once it is created.
    let Some(claim) = claim else { return Ok(()) };
    if let Some(keyspace) = claim.labels().get(LABEL_KEYSPACE).filter(|keyspace| objects::name_for(keyspace) == name)
        && context.get::<Keyspace>(namespace, keyspace).await.map_err(Obstacle::of(Reason::Creating))?.is_some()
    {
        return Ok(());
    }
    let message = format!(
        "the claim {name} belongs to no Keyspace: create that, or create the claim again without the label {LABEL_KEYSPACE}"
    );
    Err(Obstacle::new(Reason::Creating, message))
}
