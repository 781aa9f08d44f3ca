//! The controller of S3Stores, and one reconcile.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use holdfast_crds::names::{S3_FINALIZER, SERVED};
use holdfast_crds::{BucketClaim, ClusterRef, DataPolicy, S3Store, S3StoreStatus, VolumeBackup, quantity};
use holdfast_reasons::Reason;
use holdfast_service_names::s3::{DATA_VOLUMES_MAX, size_of_store};
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret, Service};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, Patch};
use kube::runtime::controller::{Config, Controller};
use kube::runtime::watcher;

use super::disks::{self, Unclaimed};
use super::plan::{self, Source};
use crate::apply;
use crate::claims::requested_bytes;
use crate::cluster::observe;
use crate::conditions::{Conditions, Obstacle};
use crate::context::{Context, cached};
use crate::kind::Kind as _;
use crate::metrics::Metrics;
use crate::reconciler::{self, Outcome, Reconciler, Shutdown};
use crate::recorded;
use crate::service::claim::BoundClaim;
use crate::service::owner::{CONCURRENT_RECONCILES_MAX, Owner, Stop, cluster_domain};
use crate::service::volume::ServiceVolume;

struct StoreReconciler {
    cluster_domain: String,
}

/// One reconcile.
struct Run<'a> {
    context: &'a Context,
    store: &'a S3Store,
    cluster_domain: &'a str,
    status: S3StoreStatus,
    conditions: Conditions,
}

/// The volumes of the claims that are bound, and why the others are not, or do not grow.
type Provided = (Vec<ServiceVolume>, Result<(), Stop>);

impl Reconciler for StoreReconciler {
    type Object = S3Store;
    type Error = kube::Error;

    const FINALIZER: Option<&'static str> = Some(S3_FINALIZER);
    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    fn error_counter(metrics: &Metrics) -> &AtomicU64 {
        &metrics.s3_errors
    }

    async fn apply(&self, context: &Arc<Context>, store: &S3Store) -> Result<Outcome<S3Store>, kube::Error> {
        let (status, conditions) = (store.last_status(), Conditions::default());
        let mut run = Run { context, store, cluster_domain: &self.cluster_domain, status, conditions };
        let result = run.reconcile().await;
        store.conclude(context, result, run.status, run.conditions)
    }

    async fn clean_up(&self, context: &Arc<Context>, store: &S3Store) -> Result<Outcome<S3Store>, kube::Error> {
        store.conclude_deletion(context, delete_claims(context, store).await)
    }
}

pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<S3Store>::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    reconciler::run(StoreReconciler { cluster_domain: cluster_domain() }, controller, Arc::clone(context), shutdown)
}

impl Run<'_> {
    async fn reconcile(&mut self) -> Result<(), Stop> {
        let cluster =
            self.status.cluster_ref.clone().or_else(|| observe::chosen(self.context, &cached(&self.context.clusters)));
        let cluster =
            cluster.ok_or_else(|| Obstacle::new(Reason::ClusterNotReady, "there is no StorageCluster yet"))?;
        self.status.cluster_ref = Some(cluster.clone());
        let (sources, former_disks) =
            (self.sources(&cluster).await?, disks::unclaimed(self.context, self.store, &cluster).await?);
        let sizes = self.plan_claims(&cluster, &sources, &former_disks).await?;
        let (volumes, pending) = self.provide_claims(&cluster, &sizes, &sources, &former_disks).await;
        // A restore waits for all its volumes, since the sources are forgotten once it is served.
        let needed = self.status.volumes.len().max(sources.len()).max(2);
        let Some(index) = volumes.first().filter(|_| volumes.len() >= needed) else {
            return pending;
        };
        index.record_for(self.context, self.store).await?;
        self.status.volumes = volumes.iter().map(|found| found.object.name_any()).collect();
        volumes.iter().for_each(|found| found.note_health(&mut self.conditions));
        let served = index.client.s3_store(&index.volume).await.map_err(|error| index.unserved(&error))?;
        if served.data_volumes as usize >= sizes.len() {
            let cause = format_args!(
                "its index has {} data volumes, and there are claims for {}",
                served.data_volumes,
                sizes.len() - 1
            );
            return Err(S3Store::obstacle(Reason::ClaimLost, cause).into());
        }
        // First, so that it still grows while its settings are refused.
        (self.status.size, self.status.buckets) =
            (Some(quantity::exact(served.size_bytes)), Some(served.buckets as i32));
        self.status.used_percent = Some(served.used_percent().into());
        self.configure(&cluster, index, &served).await?;
        if self.status.endpoint.is_none() {
            self.delete_keys_without_claims(index).await?;
        }
        self.status.endpoint = Some(plan::endpoint(self.store, &cluster.namespace));
        pending?;
        volumes.iter().try_for_each(|found| found.volume.server().map(drop).map_err(|error| found.unserved(&error)))?;
        let size = quantity::bytes(&self.store.spec.size).unwrap_or(0).max(size_of_store(&sizes[1..]));
        plan::obstacle(&served, size).map_or(Ok(()), |obstacle| Err(obstacle.into()))
    }

    async fn sources(&self, cluster: &ClusterRef) -> Result<Vec<Source>, Stop> {
        let mut backups = Vec::new();
        // Later the backups may be gone.
        for name in self
            .store
            .spec
            .source
            .iter()
            .flat_map(|source| &source.volume_backups)
            .filter(|_| self.status.size.is_none() && recorded::recover(self.store, SERVED).is_none())
        {
            let backup =
                Api::<VolumeBackup>::namespaced(self.context.client.clone(), &cluster.namespace).get_opt(name).await?;
            let missing = || format!("spec.source: the namespace {} has no VolumeBackup {name}", cluster.namespace);
            backups.push(backup.ok_or_else(|| Obstacle::new(Reason::InvalidSpec, missing()))?);
        }
        Ok(if backups.is_empty() { Vec::new() } else { plan::sources(&backups)? })
    }

    async fn plan_claims(
        &self,
        cluster: &ClusterRef,
        sources: &[Source],
        former_disks: &Unclaimed,
    ) -> Result<Vec<u64>, Stop> {
        let not_ready =
            || Obstacle::new(Reason::ClusterNotReady, format!("the StorageCluster {} is not ready yet", cluster.name));
        let storage_nodes = self.context.running(cluster).ok_or_else(not_ready)?.nodes_by_kube_node.len();
        if let Some((disk, _)) = former_disks.values().next().filter(|_| !sources.is_empty()) {
            let cause = format_args!(
                "the PersistentVolume {disk} is left from a former store, and has other data than spec.source"
            );
            return Err(S3Store::obstacle(Reason::NameTaken, cause).into());
        }
        let claims = own_claims(self.context, self.store, cluster).await?;
        let requested = |part: usize| {
            let claim = claims.iter().find(|claim| claim.name_any() == plan::claim_name(self.store, part))?;
            requested_bytes(claim)
        };
        let given = |part: usize| {
            sources.get(part).or(former_disks.get(&plan::claim_name(self.store, part))).map(|(_, bytes)| *bytes)
        };
        let mut present: Vec<_> = (0..=DATA_VOLUMES_MAX).map(|part| requested(part).or(given(part))).collect();
        let known_parts = self.status.volumes.len().max(recorded::recover(self.store, SERVED).map_or(0, |_| 1));
        while present.len() > known_parts && present.pop_if(|size| size.is_none()).is_some() {}
        // Claims are created in the order of their numbers, so a gap is a loss, also in those of a former object.
        if let Some(part) = present.iter().position(Option::is_none) {
            return Err(S3Store::obstacle(
                Reason::ClaimLost,
                format_args!("its claim {} was deleted", plan::claim_name(self.store, part)),
            )
            .into());
        }
        Ok(plan::claim_sizes(self.store, &present.into_iter().flatten().collect::<Vec<_>>(), storage_nodes)?)
    }

    async fn provide_claims(
        &self,
        cluster: &ClusterRef,
        sizes: &[u64],
        sources: &[Source],
        former_disks: &Unclaimed,
    ) -> Provided {
        let (mut volumes, mut pending) = (Vec::new(), Ok(()));
        for (part, bytes) in sizes.iter().enumerate() {
            let providing = async {
                let mut claim = plan::claim(self.store, &cluster.namespace, part, *bytes, sources.get(part));
                claim.former_disk = former_disks.get(&claim.name).map(|(disk, _)| disk.clone());
                let BoundClaim { persistent_volume: disk, growth, .. } = claim.provide(self.context).await?;
                disks::set_policy(self.context, self.store, &disk, DataPolicy::Retain).await?;
                Ok::<_, Stop>((ServiceVolume::of_disk(self.context, &disk, holdfast_crds::Service::S3).await?, growth))
            };
            match providing.await {
                Ok((found, growth)) => {
                    volumes.extend((volumes.len() == part).then_some(found));
                    pending = pending.and(growth.map_err(Stop::from));
                }
                Err(Stop::Obstacle(obstacle)) if obstacle.reason == Reason::ClaimPending && !sources.is_empty() => {
                    pending = pending.and(Err(obstacle.into()))
                }
                // No later claim is created: this one ends with the store unless it is bound, which would leave a gap.
                Err(stop) => return (volumes, Err(stop)),
            }
        }
        (volumes, pending)
    }

    async fn configure(
        &mut self,
        cluster: &ClusterRef,
        index: &ServiceVolume,
        served: &v1::S3StoreStatus,
    ) -> Result<(), Stop> {
        let per_node = self
            .context
            .cluster(cluster)
            .is_some_and(|it| it.spec.s3_cache.as_ref().is_some_and(|cache| cache.per_node));
        let service = plan::service(self.store, cluster, index.port()?, per_node);
        let services: Api<Service> = Api::namespaced(self.context.client.clone(), &cluster.namespace);
        services.get_opt(service.name()).await?.iter().try_for_each(|present| self.store.check_label(present))?;
        let address = services
            .patch(service.name(), &apply::params(), &Patch::Apply(&service.0))
            .await?
            .spec
            .and_then(|it| it.cluster_ip);
        let mut settings = plan::settings(self.store, &cluster.namespace, self.cluster_domain, address);
        let [certificate, certificate_key, authority] = self.own_certificate(&cluster.namespace).await?;
        settings.certificate = certificate;
        if served.settings.as_ref() != Some(&settings) {
            let settings = Some(v1::S3Settings { certificate_key, ..settings });
            let request = v1::ConfigureS3StoreRequest { volume_id: index.volume.volume_id.clone(), settings };
            let call = index
                .client
                .call_s3(&index.volume, |mut server| async move { server.configure_s3_store(request).await });
            call.await.map_err(|error| index.unserved(&error))?;
        }
        let authority = if self.store.spec.tls_secret.is_some() { authority } else { served.authority.clone() };
        self.status.ca_certificate = Some(authority).filter(|authority| !authority.is_empty());
        Ok(())
    }

    /// Those of claims that were deleted while no object had this store, or that belong to the original of a restored one.
    async fn delete_keys_without_claims(&self, index: &ServiceVolume) -> Result<(), Stop> {
        let request = |name| v1::S3StoreRequest { volume_id: index.volume.volume_id.clone(), name };
        let listing = index
            .client
            .call_s3(&index.volume, |mut server| async move { server.list_access_keys(request(String::new())).await });
        for key in listing.await.map_err(|error| index.unserved(&error))?.keys {
            let Some((namespace, name)) = plan::claim_of_key(&key.name) else { continue };
            let claim = Api::<BucketClaim>::namespaced(self.context.client.clone(), namespace).get_opt(name).await?;
            if claim.is_none_or(|claim| claim.spec.store != self.store.name_any()) {
                let deletion = index.client.call_s3(&index.volume, |mut server| async move {
                    server.delete_access_key(request(key.name)).await
                });
                deletion.await.map_err(|error| index.unserved(&error))?;
            }
        }
        Ok(())
    }

    /// The certificate, its key and its authority, as far as the user has given them.
    async fn own_certificate(&self, namespace: &str) -> Result<[String; 3], Stop> {
        let Some(name) = &self.store.spec.tls_secret else { return Ok(Default::default()) };
        let data = Api::<Secret>::namespaced(self.context.client.clone(), namespace)
            .get_opt(name)
            .await?
            .and_then(|it| it.data);
        let text =
            |key| data.as_ref().and_then(|data| data.get(key)).map(|it| String::from_utf8_lossy(&it.0).into_owned());
        let files = ["tls.crt", "tls.key", "ca.crt"].map(|key| text(key).unwrap_or_default());
        if files[..2].iter().any(String::is_empty) {
            let message =
                format!("spec.tlsSecret: the namespace {namespace} has no Secret {name} with tls.crt and tls.key");
            return Err(Obstacle::new(Reason::InvalidSpec, message).into());
        }
        Ok(files)
    }
}

async fn own_claims(
    context: &Context,
    store: &S3Store,
    cluster: &ClusterRef,
) -> Result<Vec<PersistentVolumeClaim>, kube::Error> {
    Ok(Api::namespaced(context.client.clone(), &cluster.namespace).list(&store.selection()).await?.items)
}

async fn delete_claims(context: &Context, store: &S3Store) -> Result<(), Stop> {
    let status = store.last_status();
    let Some(cluster) = status.cluster_ref.filter(|_| store.spec.deletion_policy == DataPolicy::Delete) else {
        return Ok(());
    };
    let mut claims = own_claims(context, store, &cluster).await?;
    claims.retain(|claim| claim.metadata.deletion_timestamp.is_none());
    let index = claims.iter().find(|claim| claim.name_any() == plan::claim_name(store, 0));
    if index.is_none() && !claims.is_empty() {
        return Err(Obstacle::new(Reason::BucketsExist, "the claim with its index was deleted").into());
    }
    // Not by the status: the claims may be those of a former object.
    if let Some(disk) = index.and_then(|index| index.spec.as_ref()?.volume_name.as_ref()) {
        let blocked = |cause: String| Stop::from(Obstacle::new(Reason::BucketsExist, cause));
        let index =
            ServiceVolume::of_disk(context, disk, holdfast_crds::Service::S3).await.map_err(|stop| match stop {
                Stop::Obstacle(obstacle) => blocked(obstacle.message),
                stop @ Stop::Kubernetes(_) => stop,
            })?;
        // Only the primary can say whether it has buckets, so the claims stay with the mirror.
        if index.volume.is_held_by_mirror() {
            return Ok(());
        }
        let buckets = index.client.s3_store(&index.volume).await.map_err(|error| blocked(error.to_string()))?.buckets;
        if buckets > 0 {
            return Err(blocked(format!("the store has {buckets} buckets")));
        }
    }
    // The index is last: without it, a later attempt could not ask for buckets.
    claims.sort_by_key(|claim| claim.name_any() == plan::claim_name(store, 0));
    let api = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), &cluster.namespace);
    for claim in claims {
        if let Some(disk) = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()) {
            disks::set_policy(context, store, disk, DataPolicy::Delete).await?;
        }
        apply::ignore_missing(api.delete(&claim.name_any(), &DeleteParams::default()).await.map(drop))?;
    }
    Ok(())
}
