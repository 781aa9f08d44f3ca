//! Decides on the access keys of a TableStore, and on their Secrets. Pure.

use holdfast_crds::{TableAccess, TableKey, TableStore};
use holdfast_service_names::Kind;
use holdfast_wire_api::v1;

use super::call::Call;
use super::objects;
use crate::service::credentials::{Credentials, DEFAULT_KEY, key_prefix, secret_name};
use crate::service::plan::{Plan, Planned, Secrets};

/// One key of the spec.
struct Key {
    /// Its name in the store.
    name: String,
    access: v1::TableAccess,
    secret_name: String,
    from_secret: Option<String>,
}

impl Key {
    fn among<'a>(&self, stored_keys: &'a [v1::TableKey]) -> Option<&'a v1::TableKey> {
        stored_keys.iter().find(|stored| stored.name == self.name)
    }

    /// Creates it if it is missing, or follows the Secret that it is imported from.
    fn due_call(&self, stored_keys: &[v1::TableKey], secrets: &Secrets) -> Option<Call> {
        let imported_credentials = Credentials::import(self.from_secret.as_ref(), secrets).ok()?;
        let is_due = match self.among(stored_keys) {
            Some(stored) => imported_credentials.as_ref().is_some_and(|imported| *imported != credentials_of(stored)),
            None => true,
        };
        is_due.then(|| self.put(imported_credentials))
    }

    /// Without credentials it keeps those that it has, or gets random ones.
    fn put(&self, credentials: Option<Credentials>) -> Call {
        let imported = credentials.is_some();
        let Credentials { id, secret } = credentials.unwrap_or_default();
        Call::PutKey { key: v1::TableKey { name: self.name.clone(), id, secret, access: self.access.into() }, imported }
    }
}

/// The names of the Secrets that the spec asks for or refers to.
pub fn needed_secrets(store: &TableStore) -> Vec<String> {
    let names = keys(store).into_iter().flat_map(|key| key.from_secret.into_iter().chain([key.secret_name]));
    names.chain(store.spec.tls_secret.clone()).collect()
}

/// Deletes former keys, also those of the original of a restored store, and corrects the access of the others. It needs
/// nothing from Kubernetes, so no missing or refused object delays it.
pub fn revoke(plan: &Plan<'_, TableStore>, stored_keys: &[v1::TableKey]) -> Planned<TableStore> {
    let keys = keys(plan.owner);
    plan.call(stored_keys.iter().filter_map(|stored| match keys.iter().find(|key| key.name == stored.name) {
        // The credentials of a removed key `default` must not become those of the owner, which has the same name.
        Some(key) if plan.owner.spec.keys.is_empty() && key.access != stored.access() => {
            Some(Call::DeleteKey(stored.name.clone()))
        }
        Some(key) => (key.access != stored.access()).then(|| key.put(None)),
        None => Some(Call::DeleteKey(stored.name.clone())),
    }))
}

/// Gives the imported keys that exist the present credentials of their Secrets.
pub fn rotate(plan: &mut Plan<'_, TableStore>, stored_keys: &[v1::TableKey], secrets: &Secrets) {
    let keys = keys(plan.owner);
    let existing_keys = keys.iter().filter(|key| key.among(stored_keys).is_some());
    plan.rotate(existing_keys.filter_map(|key| key.due_call(stored_keys, secrets)));
}

/// Creates the keys, writes their Secrets, and deletes those of former ones.
pub fn publish(
    plan: &mut Plan<'_, TableStore>,
    stored_keys: &[v1::TableKey],
    secrets: &Secrets,
    authority: Option<String>,
) -> Planned<TableStore> {
    let store = plan.owner;
    let keys = keys(store);
    let due_call = |key: &Key| key.due_call(stored_keys, secrets);
    plan.call(keys.iter().filter(|key| key.from_secret.is_none()).filter_map(due_call))?;
    let mut entries = vec![("AWS_ENDPOINT_URL_DYNAMODB", objects::url(store))];
    entries.extend(authority.map(|authority| ("ca.crt", authority)));
    let writable_keys = keys.iter().filter(|key| plan.check_secret(secrets, &key.secret_name).is_ok());
    plan.change(
        writable_keys.filter_map(|key| {
            credentials_of(key.among(stored_keys)?).write(store, &key.secret_name, &entries, secrets)
        }),
    )?;
    plan.keep_only(secrets, &needed_secrets(store))?;
    plan.status.secrets = keys.iter().map(|key| key.secret_name.clone()).collect();
    // Imports are last, since the store may refuse them.
    plan.call(keys.iter().filter(|key| key.from_secret.is_some()).filter_map(due_call))?;
    for key in &keys {
        plan.check_secret(secrets, &key.secret_name)?;
        Credentials::import(key.from_secret.as_ref(), secrets)?;
    }
    Ok(())
}

fn keys(store: &TableStore) -> Vec<Key> {
    let default_keys = [TableKey { name: DEFAULT_KEY.into(), access: TableAccess::Owner, from_secret: None }];
    let keys = if store.spec.keys.is_empty() { &default_keys[..] } else { &store.spec.keys };
    let describe = |key: &TableKey| Key {
        name: key_prefix(store) + &key.name,
        access: match key.access {
            TableAccess::Read => v1::TableAccess::Read,
            TableAccess::Write => v1::TableAccess::Write,
            TableAccess::Owner => v1::TableAccess::Owner,
        },
        secret_name: secret_name(store, Kind::TableStore, &key.name),
        from_secret: key.from_secret.clone(),
    };
    keys.iter().map(describe).collect()
}

fn credentials_of(key: &v1::TableKey) -> Credentials {
    Credentials { id: key.id.clone(), secret: key.secret.clone() }
}
