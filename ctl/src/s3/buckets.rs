//! `holdfast s3 bucket …`.

use anyhow::{Result, ensure};
use holdfast_wire_api::v1;
use serde_json::json;

use super::printing::print_buckets;
use super::store::Store;
use crate::args::{BucketOptions, PublicAccess, S3Bucket};
use crate::client::{Cluster, block_on};
use crate::output::print_result;

pub fn run(cluster: &Cluster, verb: S3Bucket) -> Result<()> {
    let store = |name: String| Store::new(cluster, name);
    match verb {
        S3Bucket::Create { store: of, name, options, namespace, format } => {
            let (store, settings) = (store(of), v1::BucketSettings { namespace, ..Default::default() });
            let is_free = block_on(list(&store, ""))?.iter().all(|bucket| bucket.name != name);
            ensure!(is_free, "the bucket {name} exists already: change it with `holdfast s3 bucket set`");
            print_buckets(&[block_on(put(&store, &name, changed(settings, &options), false))?], format)?;
            eprintln!("No key has access yet: `holdfast s3 key allow {} KEY {name} write` gives it.", store.name);
            Ok(())
        }
        S3Bucket::List { store: of, format } => print_buckets(&block_on(list(&store(of), ""))?, format),
        S3Bucket::Set { store: of, name, options, format } => {
            let store = store(of);
            let former = block_on(list(&store, &name))?.pop().and_then(|bucket| bucket.settings).unwrap_or_default();
            print_buckets(&[block_on(put(&store, &name, changed(former, &options), true))?], format)
        }
        S3Bucket::Delete { store: of, name, force, format } => {
            let request = &v1::DeleteBucketRequest { name: name.clone(), with_objects: force, ..Default::default() };
            block_on(store(of).call(|mut server, volume_id| async move {
                server.delete_bucket(v1::DeleteBucketRequest { volume_id, ..request.clone() }).await
            }))?;
            print_result(format, "deleted", &json!({ "deleted": name }))
        }
    }
}

/// Without a name, all.
pub(super) async fn list(store: &Store<'_>, name: &str) -> Result<Vec<v1::Bucket>> {
    let listing = store.call(|mut server, volume_id| async move {
        server.list_buckets(v1::S3StoreRequest { volume_id, name: name.into() }).await
    });
    Ok(listing.await?.buckets)
}

async fn put(store: &Store<'_>, name: &str, settings: v1::BucketSettings, must_exist: bool) -> Result<v1::Bucket> {
    if settings.allow_public.is_some() {
        store.require_updated_server().await?;
    }
    let request =
        &v1::PutBucketRequest { name: name.into(), settings: Some(settings), must_exist, ..Default::default() };
    store
        .call(|mut server, volume_id| async move {
            server.put_bucket(v1::PutBucketRequest { volume_id, ..request.clone() }).await
        })
        .await
}

fn changed(former: v1::BucketSettings, options: &BucketOptions) -> v1::BucketSettings {
    v1::BucketSettings {
        quota_bytes: options.quota.unwrap_or(former.quota_bytes),
        quota_objects: options.max_objects.unwrap_or(former.quota_objects),
        versioning: options.versioning,
        public_read: options.public_read.unwrap_or(former.public_read),
        object_lock: options.object_lock,
        namespace: former.namespace,
        allow_public: options.allow_public.map(|access| access as i32),
        // An administrator who makes it public has taken it over.
        released: former.released
            && options.public_read != Some(true)
            && options.allow_public.is_none_or(|access| matches!(access, PublicAccess::None)),
    }
}
