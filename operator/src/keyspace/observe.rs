//! Reads what one reconcile of a Keyspace needs.

use holdfast_crds::Keyspace;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;

use super::objects;
use crate::context::Context;
use crate::kind::Kind as _;
use crate::service::claim::ObservedClaim;
use crate::service::owner::Owner as _;
use crate::service::plan::Secrets;
use crate::service::reconcile::{read_secrets, unless_refused};

pub struct Observed {
    pub cluster_domain: String,
    pub claim: Option<ObservedClaim>,
    /// This and the following are read only if the claim has a volume.
    pub served: Result<v1::KeyspaceStatus, Obstacle>,
    pub target: Option<Service>,
    pub alias: Result<Option<Service>, Obstacle>,
    pub secrets: Result<Secrets, Obstacle>,
}

pub async fn observe(context: &Context, keyspace: &Keyspace) -> Result<Observed, kube::Error> {
    let namespace = &keyspace.namespace().unwrap_or_default();
    let name = &objects::name_for(&keyspace.name_any());
    let mut observed = Observed {
        cluster_domain: context.cluster_domain.clone(),
        claim: None,
        served: Err(Obstacle::new(Reason::ClaimPending, "its claim has no volume")),
        target: None,
        alias: Ok(None),
        secrets: Ok(Secrets::new()),
    };
    let Some(claim) = context.get(namespace, name).await? else { return Ok(observed) };
    let claim = observed.claim.insert(ObservedClaim::read(context, claim, holdfast_crds::Service::Keyspace).await?);
    if let Ok(volume) = &claim.volume
        && !keyspace.is_deleted()
    {
        observed.served = volume.client.keyspace(&volume.volume).await.map_err(|error| volume.unserved(&error));
        let target = objects::ENDPOINT.target_name(volume);
        observed.target = context.get(&volume.object.spec.cluster_ref.namespace, &target).await?;
        observed.alias = unless_refused::<Keyspace, _>(context.get(namespace, name).await)?;
        let names = objects::secrets(keyspace)
            .into_iter()
            .map(|(name, _)| name)
            .chain(keyspace.last_status().secrets)
            .collect();
        observed.secrets = read_secrets::<Keyspace>(context, namespace, names).await?;
    }
    Ok(observed)
}
