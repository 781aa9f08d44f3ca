//! [`Credentials`]: an access key as clients of AWS take it, with its names and its Secret. Pure.

use std::collections::BTreeMap;

use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use holdfast_service_names::s3::REGION;
use k8s_openapi::ByteString;
use kube::ResourceExt as _;
use serde_json::json;

use super::change::Change;
use super::owner::Owner;
use super::plan::Secrets;

/// The key of an object that names none.
pub const DEFAULT_KEY: &str = "default";
const ID_ENTRY: &str = "AWS_ACCESS_KEY_ID";
const SECRET_ENTRY: &str = "AWS_SECRET_ACCESS_KEY";

#[derive(Default, PartialEq)]
pub struct Credentials {
    pub id: String,
    pub secret: String,
}

impl Credentials {
    /// Reads the Secret that `fromSecret` of a key names. `None`: it names none.
    pub fn import(from_secret: Option<&String>, secrets: &Secrets) -> Result<Option<Credentials>, Obstacle> {
        let Some(name) = from_secret else { return Ok(None) };
        let text = |entry| {
            let bytes = &secrets.get(name)?.data.as_ref()?.get(entry)?.0;
            Some(str::from_utf8(bytes).ok()?.trim_end_matches(['\r', '\n']).to_owned())
        };
        let Some((id, secret)) = text(ID_ENTRY).zip(text(SECRET_ENTRY)) else {
            let message =
                format!("spec.keys: fromSecret needs a Secret {name} with {ID_ENTRY} and {SECRET_ENTRY}: create it");
            return Err(Obstacle::new(Reason::InvalidSpec, message));
        };
        Ok(Some(Credentials { id, secret }))
    }

    /// Writes them to the Secret with this name, with the region and further entries. `None`: it has exactly those.
    pub fn write(
        self,
        owner: &impl Owner,
        name: &str,
        further_entries: &[(&str, String)],
        secrets: &Secrets,
    ) -> Option<Change> {
        let own_entries = [
            (ID_ENTRY, self.id),
            (SECRET_ENTRY, self.secret),
            ("AWS_REGION", REGION.into()),
            ("AWS_DEFAULT_REGION", REGION.into()),
        ];
        let entries = own_entries.into_iter().chain(further_entries.iter().cloned());
        let data: BTreeMap<_, _> = entries.map(|(entry, text)| (entry.to_owned(), ByteString(text.into()))).collect();
        let secret = owner.owned("Secret", &owner.namespace().unwrap_or_default(), name).with("data", json!(data));
        Change::apply(secret, secrets.get(name).filter(|present| present.data.as_ref() == Some(&data)))
    }
}

/// `key`: its name in the spec.
pub fn secret_name(owner: &impl Owner, kind: Kind, key: &str) -> String {
    let stem = format!("{}-{}", owner.name_any(), kind.command());
    if key == DEFAULT_KEY { stem } else { format!("{stem}-{key}") }
}

/// Begins the names of its keys in the store.
pub fn key_prefix(owner: &impl Owner) -> String {
    format!("{}/{}/", owner.namespace().unwrap_or_default(), owner.name_any())
}

/// The namespace and the name of the object whose key has this name.
pub fn owner_of_key(name: &str) -> Option<(&str, &str)> {
    let (namespace, rest) = name.split_once('/')?;
    let is_name = |name: &str| name.starts_with(|first: char| first.is_ascii_alphanumeric());
    Some((namespace, rest.split_once('/')?.0)).filter(|(namespace, owner)| is_name(namespace) && is_name(owner))
}
