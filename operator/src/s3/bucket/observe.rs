//! Reads what one reconcile of a BucketClaim needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_crds::{BucketClaim, S3Store};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use kube::{Api, ResourceExt as _};
use tonic::{Code, Response, Status};

use super::objects;
use crate::context::{Context, cached};
use crate::kind::Kind as _;
use crate::service::credentials::key_prefix;
use crate::service::owner::Owner as _;
use crate::service::plan::Secrets;
use crate::service::reconcile::read_secrets;
use crate::service::volume::ServiceVolume;

pub struct Observed {
    pub store: Option<S3Store>,
    /// The other claims of its namespace and its store.
    pub neighbours: Vec<Arc<BucketClaim>>,
    pub index: Option<ServiceVolume>,
    pub served: Result<Served, Obstacle>,
    pub secrets: Result<Secrets, Obstacle>,
}

/// What the store has of the claim.
pub struct Served {
    /// The one with its name, also if it has another owner.
    pub bucket: Option<v1::Bucket>,
    /// With their secrets.
    pub keys: Vec<v1::AccessKey>,
    /// The names of the buckets of the other claims that its keys name, by those claims. Each belongs to this namespace.
    pub other_buckets: BTreeMap<String, String>,
}

pub async fn observe(context: &Context, claim: &BucketClaim) -> Result<Observed, kube::Error> {
    let mut neighbours = cached(&context.bucket_claims);
    neighbours.retain(|other| {
        other.metadata.namespace == claim.metadata.namespace
            && other.spec.store == claim.spec.store
            && other.metadata.name != claim.metadata.name
    });
    let mut observed = Observed {
        store: Api::all(context.client.clone()).get_opt(&claim.spec.store).await?,
        neighbours,
        index: None,
        served: Err(waiting(format!("the S3Store {} is not ready yet", claim.spec.store))),
        secrets: Ok(Secrets::new()),
    };
    let status = observed.store.as_ref().map(S3Store::last_status).unwrap_or_default();
    let Some(volume) = status.volumes.first() else { return Ok(observed) };
    match ServiceVolume::named(context, volume).await {
        Ok(index) => observed.index = Some(index),
        Err(obstacle) => observed.served = Err(waiting(obstacle.message)),
    }
    if let Some(index) = observed.index.as_ref().filter(|_| status.endpoint.is_some()) {
        observed.served =
            read_store(index, claim, &observed.neighbours).await.map_err(|error| obstacle_of(claim, &error));
    }
    if observed.served.is_ok() && !claim.is_deleted() {
        let names =
            objects::keys(claim).into_iter().flat_map(|key| key.from_secret.into_iter().chain([key.secret_name]));
        let names = names.chain(claim.last_status().secrets).collect();
        observed.secrets = read_secrets::<BucketClaim>(context, &claim.namespace().unwrap_or_default(), names).await?;
    }
    Ok(observed)
}

async fn read_store(
    index: &ServiceVolume,
    claim: &BucketClaim,
    neighbours: &[Arc<BucketClaim>],
) -> Result<Served, CallError> {
    let request = |name| v1::S3StoreRequest { volume_id: index.volume.volume_id.clone(), name };
    let answer = index.client.call_s3(&index.volume, |mut server| async move {
        let bucket = single_bucket(server.list_buckets(request(objects::bucket_name(claim))).await)?;
        let mut other_buckets = BTreeMap::new();
        for other in neighbours {
            let Some(name) = other.last_status().bucket_name.filter(|_| objects::names_claim(claim, other)) else {
                continue;
            };
            let settings =
                single_bucket(server.list_buckets(request(name.clone())).await)?.and_then(|bucket| bucket.settings);
            if settings.is_some_and(|settings| Some(settings.namespace) == claim.namespace() && !settings.released) {
                other_buckets.insert(other.name_any(), name);
            }
        }
        let mut keys = Vec::new();
        // Only a request for one key returns its secret.
        for key in server.list_access_keys(request(key_prefix(claim))).await?.into_inner().keys {
            keys.extend(server.list_access_keys(request(key.name)).await?.into_inner().keys);
        }
        Ok(Response::new(Served { bucket, keys, other_buckets }))
    });
    answer.await
}

fn single_bucket(listed: Result<Response<v1::Buckets>, Status>) -> Result<Option<v1::Bucket>, Status> {
    match listed {
        // The request that creates a bucket says what is wrong with its name.
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(None),
        listed => Ok(listed?.into_inner().buckets.pop()),
    }
}

pub fn waiting(message: String) -> Obstacle {
    Obstacle::new(Reason::WaitingForStore, message)
}

pub fn obstacle_of(claim: &BucketClaim, error: &CallError) -> Obstacle {
    match error.code() {
        Code::NotFound => BucketClaim::obstacle(Reason::BucketLost, error),
        Code::AlreadyExists => BucketClaim::obstacle(Reason::NameTaken, error),
        Code::FailedPrecondition => Obstacle::new(Reason::BucketsExist, error),
        Code::InvalidArgument => Obstacle::new(Reason::InvalidSpec, error),
        _ => waiting(format!("the S3Store {} does not answer: {error}", claim.spec.store)),
    }
}
