//! Calls the server of the store of a BucketClaim.

use holdfast_crds::BucketClaim;
use holdfast_reasons::Obstacle;
use holdfast_wire_api::v1;
use kube::ResourceExt as _;
use tonic::Code;

use super::observe::{Observed, obstacle_of};
use super::plan::Call;

pub async fn call(claim: &BucketClaim, observed: &Observed, call: &Call) -> Result<(), Obstacle> {
    let index = observed.index.as_ref().expect("a call is planned only for a store that is served");
    let volume_id = index.volume.volume_id.clone();
    let answer = index.client.call_s3(&index.volume, |mut server| async move {
        Ok(match call.clone() {
            Call::PutBucket { name, settings, must_exist } => {
                let request = v1::PutBucketRequest { volume_id, name, settings: Some(settings), must_exist };
                server.put_bucket(request).await?.map(drop)
            }
            Call::DeleteBucket(name) => {
                let request =
                    v1::DeleteBucketRequest { volume_id, name, with_objects: true, namespace: claim.namespace() };
                server.delete_bucket(request).await?.map(drop)
            }
            Call::PutKey { key, imported } => {
                server.put_access_key(v1::PutAccessKeyRequest { volume_id, key: Some(key), imported }).await?.map(drop)
            }
            Call::DeleteKey(name) => server.delete_access_key(v1::S3StoreRequest { volume_id, name }).await?.map(drop),
        })
    });
    match answer.await {
        Err(error) if error.code() == Code::NotFound && matches!(call, Call::DeleteBucket(_) | Call::DeleteKey(_)) => {
            Ok(())
        }
        answer => answer.map_err(|error| obstacle_of(claim, &error)),
    }
}
