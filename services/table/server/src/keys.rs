//! The access keys of a store, in the messages of the API.

use holdfast_reasons::Reason;
use holdfast_service_store::Credentials;
use holdfast_service_store::admin::invalid;
use holdfast_table_engine::{Access, AccessKey};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

use crate::held::Held;
use crate::refusal::refusal;

/// Only a whole name gives the secret.
pub(crate) async fn list(held: &Held, name: &str) -> Result<Vec<v1::TableKey>, Status> {
    let mut keys = held.client.keys().await.map_err(refusal)?;
    if name.is_empty() || name.ends_with('/') {
        keys.retain(|key| key.name.starts_with(name));
        keys.iter_mut().for_each(|key| key.secret.clear());
        keys.sort_by(|one, other| one.name.cmp(&other.name));
    } else {
        keys.retain(|key| key.name == name);
    }
    Ok(keys.into_iter().map(describe).collect())
}

pub(crate) async fn put(held: &Held, key: v1::TableKey, is_imported: bool) -> Result<v1::TableKey, Status> {
    let v1::TableKey { name, id, secret, access } = key;
    let access = match v1::TableAccess::try_from(access).map_err(|_| invalid("the access is unknown"))? {
        v1::TableAccess::Read => Access::Read,
        v1::TableAccess::Write => Access::Write,
        v1::TableAccess::Owner => Access::Owner,
    };
    let Credentials { id, secret } = Credentials::for_key(&name, is_imported.then_some(Credentials { id, secret }))?;
    let _turn = held.key_change.lock().await;
    let key = match held.client.keys().await.map_err(refusal)?.into_iter().find(|key| key.name == name) {
        Some(former) if !is_imported => AccessKey { access, ..former },
        _ => AccessKey { name, id, secret, access },
    };
    held.client.put_key(key.clone()).await.map_err(refusal)?;
    Ok(describe(key))
}

pub(crate) async fn delete(held: &Held, name: &str) -> Result<(), Status> {
    let _turn = held.key_change.lock().await;
    if !held.client.delete_key(name).await.map_err(refusal)? {
        return Err(refuse(Code::NotFound, Reason::InvalidArgument, "the store has no such access key"));
    }
    Ok(())
}

fn describe(AccessKey { name, id, secret, access }: AccessKey) -> v1::TableKey {
    let access = match access {
        Access::Read => v1::TableAccess::Read,
        Access::Write => v1::TableAccess::Write,
        Access::Owner => v1::TableAccess::Owner,
    };
    v1::TableKey { name, id, secret, access: access.into() }
}
