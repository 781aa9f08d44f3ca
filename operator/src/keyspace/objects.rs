//! Builds the objects of a Keyspace. Pure.

use holdfast_crds::names::{GROUP, KEYSPACE_FINALIZER, LABEL_KEYSPACE, SERVED};
use holdfast_crds::{Keyspace, KeyspaceSource, KeyspaceSourceKind, KeyspaceTls};
use holdfast_reasons::Place;
use holdfast_service_names::Kind;
use holdfast_wire_api::v1;
use k8s_openapi::ByteString;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::object::Object;
use crate::service::claim::Claim;
use crate::service::endpoint::Endpoint;
use crate::service::owner::Owner;
use crate::{bugs, recorded};

/// With the port of etcd.
pub const ENDPOINT: Endpoint = Endpoint { kind: Kind::Keyspace, client_port: 2379 };
const ROOT: &str = "root";
/// The keys of a Secret beside `tls.crt` and `tls.key`.
pub const AUTHORITY_KEY: &str = "ca.crt";
pub const ENDPOINT_KEY: &str = "endpoint";

impl Owner for Keyspace {
    const LABEL: &'static str = LABEL_KEYSPACE;
    const PLACE: fn(&'static str) -> Place = Place::Keyspace;
}

/// The name of the claim, of the Service, and of the Secret of root.
pub fn name_for(keyspace: &str) -> String {
    ENDPOINT.alias_name(keyspace)
}

pub fn endpoint(keyspace: &Keyspace) -> String {
    let scheme = if keyspace.spec.tls == KeyspaceTls::None { "http" } else { "https" };
    ENDPOINT.url(keyspace, scheme)
}

/// The names of its Secrets, each with its user.
pub fn secrets(keyspace: &Keyspace) -> Vec<(String, &str)> {
    let name = name_for(&keyspace.name_any());
    let of_users = keyspace.spec.users.iter().map(|user| (format!("{name}-{user}"), user.as_str()));
    [(name.clone(), ROOT)].into_iter().chain(of_users).collect()
}

pub fn claim(keyspace: &Keyspace, volume_bytes: u64) -> Claim<'_, Keyspace> {
    let source = keyspace.spec.source.as_ref().map(|KeyspaceSource { kind, name }| match kind {
        KeyspaceSourceKind::Keyspace => json!({ "kind": "PersistentVolumeClaim", "name": name_for(name) }),
        KeyspaceSourceKind::VolumeSnapshot => {
            json!({ "apiGroup": "snapshot.storage.k8s.io", "kind": kind, "name": name })
        }
        KeyspaceSourceKind::VolumeBackup => json!({ "apiGroup": GROUP, "kind": kind, "name": name }),
    });
    Claim {
        owner: keyspace,
        namespace: keyspace.namespace().unwrap_or_default(),
        name: name_for(&keyspace.name_any()),
        label: None,
        class: &keyspace.spec.storage_class_name,
        bytes: volume_bytes,
        source,
        former_disk: None,
        is_used_unbound: false,
        had_volume: keyspace.status.as_ref().is_some_and(|status| status.volume.is_some())
            || recorded::recover(keyspace, SERVED).is_some(),
        finalizer: (!bugs::SERVED_CLAIM_UNPROTECTED.is_planted()).then_some(KEYSPACE_FINALIZER),
    }
}

pub fn secret(keyspace: &Keyspace, name: &str, credentials: v1::Credentials) -> Object {
    let file = |text: String| ByteString(text.into_bytes());
    let data = json!({
        AUTHORITY_KEY: file(credentials.authority),
        "tls.crt": file(credentials.certificate),
        "tls.key": file(credentials.key),
        ENDPOINT_KEY: file(endpoint(keyspace)),
    });
    keyspace
        .owned("Secret", &keyspace.namespace().unwrap_or_default(), name)
        .with("type", Value::from("kubernetes.io/tls"))
        .with("data", data)
}
