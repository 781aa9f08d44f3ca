//! `holdfast tables key …`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use holdfast_wire_api::v1;
use serde_json::json;
use tonic::{Code, Response};

use super::printing::print_keys;
use super::store::Store;
use crate::args::{TableAccess, TableKey};
use crate::client::Cluster;
use crate::output::print_result;
use crate::store::exports::{Credentials, Exports};

pub async fn run(cluster: &Cluster, verb: TableKey) -> Result<()> {
    match verb {
        TableKey::Create { store, name, access, imported, ca_file, format } => {
            let store = Store::new(cluster, store);
            ensure!(
                find(&store, &name).await?.is_none(),
                "the key {name} exists already: `holdfast tables key get` prints its exports"
            );
            let key = put(&store, &name, access, Credentials::read(&imported)?).await?;
            exports(&store, &key, ca_file.as_deref()).await?.print(format)
        }
        TableKey::Get { store, name, ca_file, format } => {
            let store = Store::new(cluster, store);
            exports(&store, &get(&store, &name).await?, ca_file.as_deref()).await?.print(format)
        }
        TableKey::List { store, format } => print_keys(&list(&Store::new(cluster, store), "").await?, format),
        TableKey::Allow { store, name, access, format } => {
            let store = Store::new(cluster, store);
            get(&store, &name).await?;
            print_keys(&[put(&store, &name, access, None).await?], format)
        }
        TableKey::Delete { store, name, format } => {
            delete(&Store::new(cluster, store), &name).await?;
            print_result(format, "deleted", &json!({ "deleted": name }))
        }
    }
}

/// Without `credentials`, it keeps those that it has, or gets new ones.
pub async fn put(
    store: &Store<'_>,
    name: &str,
    access: TableAccess,
    credentials: Option<Credentials>,
) -> Result<v1::TableKey> {
    let imported = credentials.is_some();
    let Credentials { id, secret } = credentials.unwrap_or_default();
    let key = v1::TableKey { name: name.into(), id, secret, access: access as i32 };
    let request = &|volume_id| v1::PutTableKeyRequest { volume_id, key: Some(key.clone()), imported };
    store.call(|mut server, volume_id| async move { server.put_table_key(request(volume_id)).await }).await
}

pub async fn exports(store: &Store<'_>, key: &v1::TableKey, ca_file: Option<&Path>) -> Result<Exports> {
    let status = store.wait_until_served().await?;
    Exports::new(&key.id, &key.secret, "AWS_ENDPOINT_URL_DYNAMODB", &status.urls)
        .with_authority(&status.authority, ca_file)
}

/// The server refuses until all parts know of the deletion, and does not find the key when the call is repeated.
async fn delete(store: &Store<'_>, name: &str) -> Result<()> {
    let has_existed = find(store, name).await?.is_some();
    let deletion = store.call(|mut server, volume_id| async move {
        match server.delete_table_key(v1::TableStoreRequest { volume_id, name: name.into() }).await {
            Err(status) if has_existed && status.code() == Code::NotFound => Ok(Response::new(v1::TableKeyDeletion {})),
            answer => answer,
        }
    });
    deletion.await.map(drop)
}

async fn get(store: &Store<'_>, name: &str) -> Result<v1::TableKey> {
    find(store, name).await?.with_context(|| {
        format!("the store has no key {name}; `holdfast tables key list {}` shows those that exist", store.name)
    })
}

async fn find(store: &Store<'_>, name: &str) -> Result<Option<v1::TableKey>> {
    Ok(list(store, name).await?.into_iter().find(|key| key.name == name))
}

async fn list(store: &Store<'_>, name: &str) -> Result<Vec<v1::TableKey>> {
    let listing = store.call(|mut server, volume_id| async move {
        server.list_table_keys(v1::TableStoreRequest { volume_id, name: name.into() }).await
    });
    Ok(listing.await?.keys)
}
