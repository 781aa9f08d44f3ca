//! The names, sizes, settings and objects of an S3Store. Pure.

use holdfast_crds::names::{LABEL_CLUSTER, LABEL_S3_GATEWAY, LABEL_S3_STORE, S3_PART};
use holdfast_crds::{ClusterRef, S3Store, quantity};
use holdfast_reasons::{Obstacle, Place, Reason};
use holdfast_service_names::s3::volume_sizes;
use holdfast_wire_api::v1;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use serde_json::json;

use crate::kind::Kind as _;
use crate::object::Object;
use crate::service::claim::Claim;
use crate::service::owner::{Owner, host_names};

pub const PREFER_OWN_NODE: &str = "PreferSameNode";
const CLIENT_PORT: u16 = 9000;
const GROWS_FROM_PERCENT: i32 = 80;

impl Owner for S3Store {
    const LABEL: &'static str = LABEL_S3_STORE;
    const PLACE: fn(&'static str) -> Place = Place::S3;
}

pub fn claim_name(store: &S3Store, part: usize) -> String {
    format!("{}-{part}", service_name(store))
}

/// The name of the store and the number of the part.
pub fn part_of_claim(claim: &str) -> Option<(&str, usize)> {
    claim.rsplit_once("-s3-").and_then(|(store, part)| Some((store, part.parse().ok()?)))
}

pub fn service_name(store: &S3Store) -> String {
    format!("{}-s3", store.name_any())
}

/// What its claims have to request, by their parts. `present`: what the existing ones do, or its sources have.
pub fn claim_sizes(store: &S3Store, present: &[u64], storage_nodes: usize) -> Result<Vec<u64>, Obstacle> {
    let bytes = |size: &Quantity| quantity::bytes(size).map_err(Obstacle::of(Reason::InvalidSpec));
    let status = store.last_status();
    let size = bytes(&store.spec.size)?;
    let size_max = store.spec.max_size.as_ref().map_or(Ok(0), bytes)?;
    let grown = match status.size.as_ref().map(bytes).transpose()? {
        // Until its index has reported which data volumes it has, a new one might take the place of one that is missing.
        None if present.len() > 1 => return Ok(present.to_vec()),
        Some(in_force) if status.used_percent >= Some(GROWS_FROM_PERCENT) => size_max.min(in_force + in_force / 4),
        _ => 0,
    };
    Ok(volume_sizes(size.max(grown), storage_nodes, present))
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

#[cfg(test)]
mod tests {
    use holdfast_service_names::s3::size_of_store;

    use super::*;
    use crate::s3::parsed;

    #[test]
    fn a_store_grows_by_a_quarter_when_it_is_nearly_full_and_stops_at_its_limit() {
        let size_after = |in_force: &str, percent: i32| {
            let store = parsed(
                "a",
                &json!({ "size": "4Gi", "maxSize": "6Gi" }),
                &json!({ "size": in_force, "usedPercent": percent }),
            );
            size_of_store(&claim_sizes(&store, &volume_sizes(4 << 30, 1, &[]), 1).unwrap()[1..]) >> 30
        };
        assert_eq!(
            [size_after("4Gi", 79), size_after("4Gi", 80), size_after("5Gi", 99), size_after("6Gi", 99)],
            [4, 5, 6, 6]
        );
    }

    #[test]
    fn a_store_with_former_claims_gets_no_empty_volume_before_it_was_served() {
        let spec = json!({ "size": "8Gi" });
        let present = [1 << 30; 2];
        assert_eq!(claim_sizes(&parsed("a", &spec, &json!({})), &present, 3).unwrap(), present);
        assert_eq!(claim_sizes(&parsed("a", &spec, &json!({ "size": "1Gi" })), &present, 3).unwrap().len(), 4);
    }
}
