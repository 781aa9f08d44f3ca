//! Reads what one reconcile of an S3Store needs.

use std::collections::BTreeMap;

use holdfast_crds::names::SERVED;
use holdfast_crds::{BucketClaim, ClusterRef, DataPolicy, S3Store};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Secret, Service};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};

use super::objects;
use crate::cluster::observe::chosen;
use crate::context::{Context, cached};
use crate::kind::Kind as _;
use crate::recorded;
use crate::service::claim::ObservedClaim;
use crate::service::credentials::owner_of_key;
use crate::service::owner::Owner as _;
use crate::service::parts::read_parts;
use crate::service::reconcile::unless_refused;
use crate::service::sources::{Source, read};
use crate::service::volume::ServiceVolume;

pub struct Observed {
    pub cluster_domain: String,
    /// Nothing else is read without it.
    pub cluster: Option<ClusterRef>,
    /// `None`: the cluster is not ready.
    pub storage_nodes: Option<v1::ListNodesResponse>,
    pub has_gateway_on_each_node: bool,
    /// Those that have the names of its claims, by their parts.
    pub claims: BTreeMap<usize, ObservedClaim>,
    /// Those with its label. They outlast their claims, which are deleted with the namespace of the StorageCluster.
    pub disks: Vec<PersistentVolume>,
    /// None once the store has its volumes, since they may be gone later.
    pub sources: Result<Vec<Source>, Obstacle>,
    pub service: Option<Service>,
    pub tls_secret: Result<Option<Secret>, Obstacle>,
    pub served: Result<v1::S3StoreStatus, Obstacle>,
    /// The keys of claims that were deleted while no object had this store, or that belong to the original of a restored one.
    /// They are read only until the store has its endpoint.
    pub keys_without_claims: Vec<String>,
}

impl Observed {
    pub fn index(&self) -> Option<&ServiceVolume> {
        self.claims.get(&0)?.volume.as_ref().ok()
    }
}

pub async fn observe(context: &Context, store: &S3Store) -> Result<Observed, kube::Error> {
    let status = store.last_status();
    let mut observed = Observed {
        cluster_domain: context.cluster_domain.clone(),
        cluster: status.cluster_ref.or_else(|| chosen(context, &cached(&context.clusters))),
        storage_nodes: None,
        has_gateway_on_each_node: false,
        claims: BTreeMap::new(),
        disks: Vec::new(),
        sources: Ok(Vec::new()),
        service: None,
        tls_secret: Ok(None),
        served: Err(Obstacle::new(Reason::ClaimPending, "its index has no volume")),
        keys_without_claims: Vec::new(),
    };
    let is_left_alone = store.is_deleted() && store.spec.deletion_policy == DataPolicy::Retain;
    let Some(cluster) = observed.cluster.clone().filter(|_| !is_left_alone) else { return Ok(observed) };
    let namespace = &cluster.namespace;
    let claims = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), namespace)
        .list(&ListParams::default())
        .await?
        .items;
    observed.claims = read_parts(context, Kind::S3Store, &store.name_any(), &claims).await?;
    if let Some(index) = observed.index() {
        observed.served = index.client.s3_store(&index.volume).await.map_err(|error| index.unserved(&error));
    }
    observed.disks = Api::all(context.client.clone()).list(&store.selection()).await?.items;
    if store.is_deleted() {
        return Ok(observed);
    }
    if let Some(running) = context.running(&cluster) {
        let listing =
            running.client.call(|mut cluster| async move { cluster.list_nodes(v1::ListNodesRequest {}).await });
        observed.storage_nodes = listing.await.ok();
    }
    observed.has_gateway_on_each_node = context
        .cluster(&cluster)
        .is_some_and(|cluster| cluster.spec.s3_cache.as_ref().is_some_and(|cache| cache.per_node));
    observed.service = context.get(namespace, &objects::service_name(store)).await?;
    if let Some(name) = &store.spec.tls_secret {
        observed.tls_secret = unless_refused::<S3Store, _>(context.get(namespace, name).await)?;
    }
    if let Some(source) = &store.spec.source
        && status.size.is_none()
        && recorded::recover(store, SERVED).is_none()
    {
        observed.sources = match &source.drill {
            Some(drill) => read::drill(context, Kind::S3Store, namespace, drill, &claims),
            None => read::backups(context, Kind::S3Store, namespace, &source.volume_backups).await?,
        };
    }
    if let Some(index) = observed.index().filter(|_| status.endpoint.is_none() && observed.served.is_ok()) {
        let request = v1::S3StoreRequest { volume_id: index.volume.volume_id.clone(), name: String::new() };
        match index
            .client
            .call_s3(&index.volume, |mut server| async move { server.list_access_keys(request).await })
            .await
        {
            Ok(listed) => observed.keys_without_claims = without_claims(context, store, listed.keys).await?,
            Err(error) => observed.served = Err(index.unserved(&error)),
        }
    }
    Ok(observed)
}

async fn without_claims(
    context: &Context,
    store: &S3Store,
    keys: Vec<v1::AccessKey>,
) -> Result<Vec<String>, kube::Error> {
    let mut names = Vec::new();
    for key in keys {
        let Some((namespace, name)) = owner_of_key(&key.name) else { continue };
        if context.get::<BucketClaim>(namespace, name).await?.is_none_or(|claim| claim.spec.store != store.name_any()) {
            names.push(key.name);
        }
    }
    Ok(names)
}
