//! The controller of BucketClaims, and one reconcile.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use holdfast_crds::names::{S3_FINALIZER, SERVED};
use holdfast_crds::{BucketClaim, BucketClaimStatus, DataPolicy, S3Store};
use holdfast_reasons::Reason;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::s3_stores_client::S3StoresClient;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::{Api, Patch};
use kube::runtime::controller::{Config, Controller};
use kube::runtime::reflector::Store;
use kube::runtime::watcher;
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::plan;
use crate::conditions::{Conditions, Obstacle};
use crate::context::Context;
use crate::kind::Kind as _;
use crate::metrics::Metrics;
use crate::reconciler::{self, Outcome, Reconciler, Shutdown};
use crate::service::owner::{CONCURRENT_RECONCILES_MAX, Owner as _, Stop, reference_to};
use crate::service::volume::ServiceVolume;
use crate::{apply, recorded};

struct ClaimReconciler {
    claims: Store<BucketClaim>,
}

/// A claim with its store.
struct Run<'a> {
    context: &'a Context,
    claim: &'a BucketClaim,
    store: S3Store,
    index: ServiceVolume,
}

impl Reconciler for ClaimReconciler {
    type Object = BucketClaim;
    type Error = kube::Error;

    const FINALIZER: Option<&'static str> = Some(S3_FINALIZER);
    const BYPASSES_CACHE: bool = true;
    const IGNORES_NUMBERS_IN_MESSAGES: bool = true;

    fn error_counter(metrics: &Metrics) -> &AtomicU64 {
        &metrics.s3_errors
    }

    async fn apply(&self, context: &Arc<Context>, claim: &BucketClaim) -> Result<Outcome<BucketClaim>, kube::Error> {
        let mut status = claim.last_status();
        let reconciling = async {
            let missing = || {
                waiting(format!("there is no S3Store {}: create it, or name another in spec.store", claim.spec.store))
            };
            let store = store_of(context, claim).await?.ok_or_else(missing)?;
            self.check_admission(claim, &store)?;
            Run::new(context, claim, store).await?.reconcile(&mut status).await
        };
        let result = reconciling.await;
        claim.conclude(context, result, status, Conditions::default())
    }

    async fn clean_up(&self, context: &Arc<Context>, claim: &BucketClaim) -> Result<Outcome<BucketClaim>, kube::Error> {
        let ending = async {
            // A store that is not served yet deletes the keys without a claim when it is.
            let has_bucket = claim.last_status().bucket_name.is_some();
            let store =
                store_of(context, claim).await?.filter(|store| has_bucket || store.last_status().endpoint.is_some());
            let Some(store) = store else { return Ok(()) };
            Run::new(context, claim, store).await?.end().await
        };
        claim.conclude_deletion(context, ending.await)
    }
}

pub fn controller(context: &Arc<Context>, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
    let controller = Controller::new(Api::<BucketClaim>::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENT_RECONCILES_MAX));
    reconciler::run(ClaimReconciler { claims: controller.store() }, controller, Arc::clone(context), shutdown)
}

impl ClaimReconciler {
    /// A claim that has its bucket keeps it, so that its keys can still be changed.
    fn check_admission(&self, claim: &BucketClaim, store: &S3Store) -> Result<(), Obstacle> {
        let (namespace, bucket) = (claim.namespace().unwrap_or_default(), plan::bucket_name(claim));
        if claim.last_status().bucket_name.is_some() {
            return Ok(());
        }
        if store.metadata.deletion_timestamp.is_some() {
            return Err(waiting(format!("the S3Store {} is being deleted", claim.spec.store)));
        }
        if !store.spec.namespaces.is_empty() && !store.spec.namespaces.contains(&namespace) {
            let cause = format_args!("the S3Store {} does not admit the namespace {namespace}", claim.spec.store);
            return Err(BucketClaim::obstacle(Reason::NamespaceForbidden, cause));
        }
        // Two claims would undo each other's settings, and one could delete the bucket of the other.
        let rank = |it: &BucketClaim| (it.last_status().bucket_name.is_none(), it.creation_timestamp(), it.name_any());
        let is_rival = |other: &BucketClaim| {
            (other.namespace(), &other.spec.store) == (claim.namespace(), &claim.spec.store)
                && other.name_any() != claim.name_any()
                && plan::bucket_name(other) == bucket
                && rank(other) < rank(claim)
        };
        self.claims.find(is_rival).map_or(Ok(()), |rival| {
            Err(BucketClaim::obstacle(
                Reason::NameTaken,
                format_args!("the claim {} has the bucket {bucket}", rival.name_any()),
            ))
        })
    }
}

impl<'a> Run<'a> {
    async fn new(context: &'a Context, claim: &'a BucketClaim, store: S3Store) -> Result<Run<'a>, Stop> {
        let (status, name) = (store.last_status(), &claim.spec.store);
        let volume = status.volumes.first().filter(|_| status.endpoint.is_some());
        let volume = volume.ok_or_else(|| waiting(format!("the S3Store {name} is not ready yet")))?;
        let index = ServiceVolume::named(context, volume).await.map_err(|obstacle| waiting(obstacle.message))?;
        Ok(Run { context, claim, store, index })
    }

    async fn reconcile(&self, status: &mut BucketClaimStatus) -> Result<(), Stop> {
        // First, so that no key can keep itself by a change of the bucket that makes the next call fail.
        let keys = plan::keys(self.claim);
        self.delete_keys(|name| keys.iter().all(|(_, key)| key.name != name)).await?;
        let name = plan::bucket_name(self.claim);
        let settings = Some(plan::bucket_settings(self.claim)?);
        let is_recorded = recorded::recover(self.claim, SERVED) == Some(&name);
        let request = v1::PutBucketRequest {
            volume_id: self.volume_id(),
            name,
            settings,
            must_exist: status.bucket_name.is_some() || is_recorded,
        };
        let bucket = self.call(|mut server| async move { server.put_bucket(request).await }).await?;
        if !is_recorded {
            recorded::set(&self.context.client, self.claim, SERVED, &bucket.name).await?;
        }
        status.bucket_name = Some(bucket.name);
        status.used = Some(plan::rounded_usage(bucket.used_bytes));
        status.endpoint = self.store.last_status().endpoint;
        let secrets =
            Api::<Secret>::namespaced(self.context.client.clone(), &self.claim.namespace().unwrap_or_default());
        for (name, key) in &keys {
            self.provide_secret(&secrets, name, key).await?;
        }
        let names = keys.into_iter().map(|(name, _)| name).collect();
        Ok(self.claim.replace_secrets(&secrets, &mut status.secrets, names).await?)
    }

    async fn provide_secret(&self, secrets: &Api<Secret>, name: &str, key: &v1::AccessKey) -> Result<(), Stop> {
        let present = secrets.get_opt(name).await?;
        present.iter().try_for_each(|secret| self.claim.check_label(secret))?;
        let request = v1::PutAccessKeyRequest { volume_id: self.volume_id(), key: Some(key.clone()) };
        let key = self.call(|mut server| async move { server.put_access_key(request).await }).await?;
        let data = plan::secret_data(self.claim, &self.store, &key);
        if !present.is_some_and(|it| {
            it.data.as_ref() == Some(&data) && it.owner_references().contains(&reference_to(self.claim))
        }) {
            let secret =
                self.claim.owned("Secret", &self.claim.namespace().unwrap_or_default(), name).with("data", json!(data));
            secrets.patch(name, &apply::params(), &Patch::Apply(secret.0)).await?;
        }
        Ok(())
    }

    /// The keys end last, since only they can empty a bucket with Object Lock.
    async fn end(&self) -> Result<(), Stop> {
        // The bucket is in use at the other site, and must not be deleted when this one is promoted.
        if self.index.volume.is_held_by_mirror() {
            return Ok(());
        }
        if let Some(name) =
            self.claim.last_status().bucket_name.filter(|_| self.claim.spec.deletion_policy == DataPolicy::Delete)
        {
            let request = v1::DeleteBucketRequest {
                volume_id: self.volume_id(),
                name,
                with_objects: true,
                namespace: self.claim.namespace(),
            };
            self.delete(|mut server| async move { server.delete_bucket(request).await }).await?;
        }
        Ok(self.delete_keys(|_| true).await?)
    }

    async fn delete_keys(&self, is_former: impl Fn(&str) -> bool) -> Result<(), Obstacle> {
        let request = v1::S3StoreRequest { volume_id: self.volume_id(), name: plan::key_prefix(self.claim) };
        for key in self.call(|mut server| async move { server.list_access_keys(request).await }).await?.keys {
            if is_former(&key.name) {
                let request = v1::S3StoreRequest { volume_id: self.volume_id(), name: key.name };
                self.delete(|mut server| async move { server.delete_access_key(request).await }).await?;
            }
        }
        Ok(())
    }

    /// What is not found counts as deleted.
    async fn delete<F: Future<Output = Result<Response<v1::S3Deletion>, Status>>>(
        &self,
        call: impl FnOnce(S3StoresClient<Channel>) -> F,
    ) -> Result<(), Obstacle> {
        self.call(call)
            .await
            .map(drop)
            .or_else(|obstacle| if obstacle.reason == Reason::BucketLost { Ok(()) } else { Err(obstacle) })
    }

    async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call: impl FnOnce(S3StoresClient<Channel>) -> F,
    ) -> Result<T, Obstacle> {
        self.index.client.call_s3(&self.index.volume, call).await.map_err(|error| match error.code() {
            Code::NotFound => BucketClaim::obstacle(Reason::BucketLost, error),
            Code::AlreadyExists => BucketClaim::obstacle(Reason::NameTaken, error),
            Code::FailedPrecondition => Obstacle::new(Reason::BucketsExist, error),
            Code::InvalidArgument => Obstacle::new(Reason::InvalidSpec, error),
            _ => waiting(format!("the S3Store {} does not answer: {error}", self.claim.spec.store)),
        })
    }

    fn volume_id(&self) -> String {
        self.index.volume.volume_id.clone()
    }
}

async fn store_of(context: &Context, claim: &BucketClaim) -> Result<Option<S3Store>, kube::Error> {
    Api::all(context.client.clone()).get_opt(&claim.spec.store).await
}

fn waiting(message: String) -> Obstacle {
    Obstacle::new(Reason::WaitingForStore, message)
}
