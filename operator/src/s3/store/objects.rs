//! The names, settings and objects of an S3Store. Pure.

use holdfast_crds::names::{LABEL_CLUSTER, LABEL_S3_GATEWAY, LABEL_S3_STORE, S3_PART};
use holdfast_crds::{ClusterRef, PublicAccess, S3Store};
use holdfast_reasons::{Obstacle, Place};
use holdfast_service_names::Kind;
use holdfast_wire_api::v1;
use kube::ResourceExt as _;
use serde_json::json;

use crate::object::Object;
use crate::s3::bucket::objects::public_access;
use crate::service::claim::Claim;
use crate::service::owner::{Owner, host_names};
use crate::service::parts::{self, bytes_or_zero};

pub const PREFER_OWN_NODE: &str = "PreferSameNode";
const CLIENT_PORT: u16 = 9000;

impl Owner for S3Store {
    const LABEL: &'static str = LABEL_S3_STORE;
    const PLACE: fn(&'static str) -> Place = Place::S3;
}

pub fn claim_name(store: &S3Store, part: usize) -> String {
    parts::claim_name(Kind::S3Store, &store.name_any(), part)
}

pub fn service_name(store: &S3Store) -> String {
    format!("{}-s3", store.name_any())
}

pub fn claim<'a>(store: &'a S3Store, namespace: &str, part: usize, bytes: u64) -> Claim<'a, S3Store> {
    Claim {
        owner: store,
        namespace: namespace.to_owned(),
        name: claim_name(store, part),
        label: Some((S3_PART, part.to_string())),
        class: store
            .spec
            .index_storage_class_name
            .as_ref()
            .filter(|_| part == 0)
            .unwrap_or(&store.spec.storage_class_name),
        bytes,
        source: None,
        former_disk: None,
        is_used_unbound: false,
        had_volume: store.status.as_ref().is_some_and(|status| part < status.volumes.len()),
        finalizer: None,
    }
}

/// `prefers_own_node`: every Kubernetes node has a gateway.
pub fn service(store: &S3Store, cluster: &ClusterRef, port: u16, prefers_own_node: bool) -> Object {
    let mut spec = json!({
        "selector": { LABEL_S3_GATEWAY: "true", LABEL_CLUSTER: cluster.name },
        "ports": [{ "name": "s3", "port": CLIENT_PORT, "targetPort": port, "protocol": "TCP" }],
    });
    if prefers_own_node {
        spec["trafficDistribution"] = json!(PREFER_OWN_NODE);
    }
    store.owned("Service", &cluster.namespace, &service_name(store)).with("spec", spec)
}

pub fn endpoint(store: &S3Store, namespace: &str) -> String {
    let [_, _, host, _] = host_names(namespace, &service_name(store), "");
    let scheme = if store.spec.plain_http { "http" } else { "https" };
    store.spec.public_endpoint.clone().unwrap_or_else(|| format!("{scheme}://{host}:{CLIENT_PORT}"))
}

/// Without a certificate of the user. `address`: that of its Service.
pub fn settings(store: &S3Store, namespace: &str, cluster_domain: &str, address: Option<String>) -> v1::S3Settings {
    let public = store.spec.public_endpoint.as_deref().and_then(|url| url.split(['/', ':']).nth(3)).map(str::to_owned);
    v1::S3Settings {
        plain_http: store.spec.plain_http,
        names: host_names(namespace, &service_name(store), cluster_domain)
            .into_iter()
            .chain(address)
            .chain(public)
            .collect(),
        domain: store.spec.domain.as_deref().unwrap_or_default().trim().to_owned(),
        ..v1::S3Settings::default()
    }
}

pub fn limits(store: &S3Store) -> Result<v1::S3Limits, Obstacle> {
    Ok(v1::S3Limits {
        allow_public: public_access(store.spec.allow_public.unwrap_or(PublicAccess::Get)).into(),
        max_retention_days: store.spec.max_retention_days.map(i32::unsigned_abs),
        namespace_quota_bytes: bytes_or_zero(store.spec.namespace_quota.as_ref())?,
    })
}
