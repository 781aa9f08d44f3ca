//! `holdfast s3 key …` and `holdfast s3 presign`.

use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use holdfast_s3_signature::Claim;
use holdfast_service_signature::{Head, percent_encode};
use holdfast_wire_api::v1;
use serde_json::json;

use super::buckets;
use super::printing::print_keys;
use super::store::Store;
use crate::args::{Access, NewKey, S3Key};
use crate::client::{Cluster, block_on};
use crate::output::print_result;
use crate::store::exports::{Credentials, Exports};

pub fn run(cluster: &Cluster, verb: S3Key) -> Result<()> {
    let store = |name: String| Store::new(cluster, name);
    match verb {
        S3Key::Create { store: of, key, ca_file, format } => {
            let store = store(of);
            let key = block_on(create(&store, key))?;
            block_on(exports(&store, &key, ca_file.as_deref()))?.print(format)
        }
        S3Key::Get { store: of, name, ca_file, format } => {
            let store = store(of);
            block_on(exports(&store, &block_on(get(&store, &name))?, ca_file.as_deref()))?.print(format)
        }
        S3Key::List { store: of, format } => print_keys(&block_on(list(&store(of), ""))?, format),
        S3Key::Allow { store: of, name, bucket, access, format } => {
            let store = store(of);
            let mut key = block_on(get(&store, &name))?;
            if matches!(access, Access::None) && !key.buckets.contains_key(&bucket) {
                let is_own =
                    |listed: &v1::Bucket| listed.creator_id.as_ref().map_or(key.may_create_buckets, |id| *id == key.id);
                ensure!(
                    !block_on(buckets::list(&store, ""))?.iter().any(|listed| listed.name == bucket && is_own(listed)),
                    "the key {name} has created the bucket {bucket}, and stays its owner until the key is deleted"
                );
            }
            match access {
                Access::None => key.buckets.remove(&bucket),
                Access::Read => key.buckets.insert(bucket, v1::BucketAccess::Read.into()),
                Access::Write => key.buckets.insert(bucket, v1::BucketAccess::Write.into()),
                Access::Owner => key.buckets.insert(bucket, v1::BucketAccess::Owner.into()),
            };
            print_keys(&[block_on(put(&store, key, false))?], format)
        }
        S3Key::Delete { store: of, name, format } => {
            let name = &name;
            block_on(store(of).call(|mut server, volume_id| async move {
                server.delete_access_key(v1::S3StoreRequest { volume_id, name: name.clone() }).await
            }))?;
            print_result(format, "deleted", &json!({ "deleted": name }))
        }
    }
}

/// `imported`: it gets the identifier and the secret that are given.
pub async fn put(store: &Store<'_>, key: v1::AccessKey, imported: bool) -> Result<v1::AccessKey> {
    let key = &Some(key);
    store
        .call(|mut server, volume_id| async move {
            server.put_access_key(v1::PutAccessKeyRequest { volume_id, key: key.clone(), imported }).await
        })
        .await
}

pub async fn exports(store: &Store<'_>, key: &v1::AccessKey, ca_file: Option<&Path>) -> Result<Exports> {
    let status = store.status().await?;
    Exports::new(&key.id, &key.secret, "AWS_ENDPOINT_URL", &status.urls).with_authority(&status.authority, ca_file)
}

/// `object`: `BUCKET/KEY`.
pub async fn presign(
    store: &Store<'_>,
    key: &str,
    (method, object): (&str, &str),
    seconds: u32,
    endpoint: Option<String>,
) -> Result<String> {
    let object = object.trim_prefix("s3://");
    let is_object = object.split_once('/').is_some_and(|(bucket, key)| !bucket.is_empty() && !key.is_empty());
    ensure!(is_object, "{object:?} is not BUCKET/KEY");
    let (key, own_endpoint) = (get(store, key).await?, store.status().await?.urls.into_iter().next());
    let endpoint = endpoint.or(own_endpoint).unwrap_or_default().trim_end_matches('/').to_ascii_lowercase();
    let (scheme, host) = endpoint.split_once("://").unwrap_or_default();
    ensure!(
        ["http", "https"].contains(&scheme) && !host.contains('/'),
        "--endpoint: a URL without a path is expected, such as https://s3.example.com"
    );
    // Clients leave the usual port out of the header.
    let host = host.trim_suffix(if scheme == "http" { ":80" } else { ":443" });
    let (path, now) = (format!("/{}", percent_encode(object)), SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64);
    let head = Head { method, path: &path, query: &[], headers: vec![("host", host.as_bytes())] };
    Ok(format!("{scheme}://{host}{path}?{}", Claim::presign(&head, (&key.id, &key.secret), now, seconds)))
}

async fn create(
    store: &Store<'_>,
    NewKey { name, create_buckets, allow_public, imported }: NewKey,
) -> Result<v1::AccessKey> {
    let is_free = list(store, &name).await?.iter().all(|key| key.name != name);
    ensure!(is_free, "the key {name} exists already: `holdfast s3 key get` prints its exports");
    if imported.id.is_some() || allow_public.is_some() {
        store.require_updated_server().await?;
    }
    let Credentials { id, secret } = Credentials::read(&imported)?.unwrap_or_default();
    let key = v1::AccessKey {
        name,
        id,
        secret,
        may_create_buckets: create_buckets,
        allow_public: allow_public.map_or(0, |access| access as i32),
        ..Default::default()
    };
    put(store, key, imported.id.is_some()).await
}

async fn list(store: &Store<'_>, name: &str) -> Result<Vec<v1::AccessKey>> {
    let listing = store.call(|mut server, volume_id| async move {
        server.list_access_keys(v1::S3StoreRequest { volume_id, name: name.into() }).await
    });
    Ok(listing.await?.keys)
}

async fn get(store: &Store<'_>, name: &str) -> Result<v1::AccessKey> {
    let key = list(store, name).await?.into_iter().find(|key| key.name == name);
    key.with_context(|| {
        format!("the store has no key {name}; `holdfast s3 key list {}` shows those that exist", store.name)
    })
}
