//! Builds the objects of a Keyspace. Pure.

use holdfast_crds::names::{GROUP, KEYSPACE_FINALIZER, KEYSPACES, LABEL_CLUSTER, LABEL_KEYSPACE, SERVED};
use holdfast_crds::{Keyspace, KeyspaceSource, KeyspaceSourceKind, KeyspaceTls, Volume};
use holdfast_reasons::Place;
use holdfast_wire_api::v1;
use k8s_openapi::ByteString;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::object::Object;
use crate::service::claim::Claim;
use crate::service::owner::{self, Owner, reference_to};
use crate::{bugs, recorded};

/// That of etcd.
const CLIENT_PORT: u16 = 2379;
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
    format!("{keyspace}-etcd")
}

/// The names that resolve to its Service, the shortest first.
pub fn host_names(keyspace: &Keyspace, cluster_domain: &str) -> [String; 4] {
    owner::host_names(&keyspace.namespace().unwrap_or_default(), &name_for(&keyspace.name_any()), cluster_domain)
}

pub fn endpoint(keyspace: &Keyspace) -> String {
    let scheme = if keyspace.spec.tls == KeyspaceTls::None { "http" } else { "https" };
    let [_, _, host, _] = host_names(keyspace, "");
    format!("{scheme}://{host}:{CLIENT_PORT}")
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
        had_volume: keyspace.status.as_ref().is_some_and(|status| status.volume.is_some())
            || recorded::recover(keyspace, SERVED).is_some(),
        finalizer: Some(KEYSPACE_FINALIZER).filter(|_| !bugs::SERVED_CLAIM_UNPROTECTED.is_planted()),
    }
}

pub fn target_name(volume_id: &str) -> String {
    format!("keyspace-{volume_id}")
}

/// The Service that selects the servers, in their namespace. It ends with the Volume, since a later keyspace may get the port.
pub fn target(volume: &Volume, volume_id: &str, port: u16) -> Object {
    let cluster = &volume.spec.cluster_ref;
    Object(json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": target_name(volume_id),
            "namespace": cluster.namespace,
            "labels": { "app.kubernetes.io/managed-by": "holdfast-operator" },
            "ownerReferences": [reference_to(volume)],
        },
        "spec": {
            "selector": { "app.kubernetes.io/component": KEYSPACES, LABEL_CLUSTER: cluster.name },
            "ports": [{ "name": "etcd", "port": CLIENT_PORT, "targetPort": port, "protocol": "TCP" }],
        },
    }))
}

/// The Service in the namespace of the keyspace, which is another name for `target`.
pub fn alias(keyspace: &Keyspace, target: &Object, cluster_domain: &str) -> Object {
    let host = format!("{}.{}.svc.{cluster_domain}", target.name(), target.namespace().unwrap_or_default());
    let ports = json!([{ "name": "etcd", "port": CLIENT_PORT, "protocol": "TCP" }]);
    owned(keyspace, "Service", &name_for(&keyspace.name_any()))
        .with("spec", json!({ "type": "ExternalName", "externalName": host, "ports": ports }))
}

pub fn secret(keyspace: &Keyspace, name: &str, credentials: v1::Credentials) -> Object {
    let file = |text: String| ByteString(text.into_bytes());
    let data = json!({
        AUTHORITY_KEY: file(credentials.authority),
        "tls.crt": file(credentials.certificate),
        "tls.key": file(credentials.key),
        ENDPOINT_KEY: file(endpoint(keyspace)),
    });
    owned(keyspace, "Secret", name).with("type", Value::from("kubernetes.io/tls")).with("data", data)
}

fn owned(keyspace: &Keyspace, kind: &str, name: &str) -> Object {
    keyspace.owned(kind, &keyspace.namespace().unwrap_or_default(), name)
}
