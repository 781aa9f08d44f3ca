//! What an S3Store and a BucketClaim need: sizes, names, settings and objects. Pure.

use std::collections::BTreeMap;

use holdfast_crds::names::{GROUP, LABEL_BUCKET_CLAIM, LABEL_CLUSTER, LABEL_S3_GATEWAY, LABEL_S3_STORE, S3_PART};
use holdfast_crds::{BucketAccess, BucketClaim, BucketKey, ClusterRef, S3Store, VolumeBackup, quantity};
use holdfast_reasons::{Place, Reason};
use holdfast_service_names::s3::{REGION, volume_sizes};
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use serde_json::json;

use crate::cluster::build::fingerprint;
use crate::conditions::Obstacle;
use crate::kind::Kind as _;
use crate::object::Object;
use crate::service::claim::Claim;
use crate::service::owner::{Owner, host_names};

const CLIENT_PORT: u16 = 9000;
const GROWS_FROM_PERCENT: i32 = 80;
const DEFAULT_KEY: &str = "default";
/// With a hyphen and the suffix, the name of a bucket has 63.
const BUCKET_STEM_BYTES_MAX: usize = 54;

/// The name of a VolumeBackup, and the size of its volume.
pub type Source = (String, u64);

impl Owner for S3Store {
    const LABEL: &'static str = LABEL_S3_STORE;
    const PLACE: fn(&'static str) -> Place = Place::S3;
}

impl Owner for BucketClaim {
    const LABEL: &'static str = LABEL_BUCKET_CLAIM;
    const PLACE: fn(&'static str) -> Place = Place::Bucket;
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

/// The backups by their parts. Those of different instants would give an index that names data which is not there.
pub fn sources(backups: &[VolumeBackup]) -> Result<Vec<Source>, Obstacle> {
    let invalid = |why: &str| {
        Obstacle::new(Reason::InvalidSpec, format!("spec.source: {why}; delete this object, and name other backups"))
    };
    let (mut parts, mut groups) = (BTreeMap::new(), Vec::new());
    for backup in backups {
        let (name, status) = (backup.name_any(), backup.status.clone().unwrap_or_default());
        let size = status
            .size
            .as_ref()
            .and_then(|size| quantity::bytes(size).ok())
            .filter(|_| status.completion_time.is_some());
        let size = size
            .ok_or_else(|| Obstacle::new(Reason::ClaimPending, format!("the VolumeBackup {name} is not complete")))?;
        let claim = status.claim.unwrap_or_default();
        let (store, part) =
            part_of_claim(&claim).ok_or_else(|| invalid(&format!("{name} is no backup of a claim of a store")))?;
        parts.insert(part, (name, size));
        groups.push((store.to_owned(), status.snapshot_id.and_then(|id| Some(id.split_once('@')?.1.to_owned()))));
    }
    groups.dedup();
    if !matches!(groups[..], [(_, Some(_))]) {
        return Err(invalid(
            "the backups are not of one store and one instant, which needs `together` in their schedule",
        ));
    }
    if !parts.keys().copied().eq(0..backups.len()) {
        return Err(invalid("the backup of a claim is missing, or given twice"));
    }
    Ok(parts.into_values().collect())
}

/// What its claims have to request, by their parts. `present`: what the existing ones do, or its sources have.
pub fn claim_sizes(store: &S3Store, present: &[u64], storage_nodes: usize) -> Result<Vec<u64>, Obstacle> {
    let bytes = |size: &Quantity| quantity::bytes(size).map_err(Obstacle::of(Reason::InvalidSpec));
    let (status, size) = (store.last_status(), bytes(&store.spec.size)?);
    let size_max = store.spec.max_size.as_ref().map_or(Ok(0), bytes)?;
    let grown = match status.size.as_ref().map(bytes).transpose()? {
        // Until its index has reported which data volumes it has, a new one might take the place of one that is missing.
        None if present.len() > 1 => return Ok(present.to_vec()),
        Some(in_force) if status.used_percent >= Some(GROWS_FROM_PERCENT) => size_max.min(in_force + in_force / 4),
        _ => 0,
    };
    Ok(volume_sizes(size.max(grown), storage_nodes, present))
}

pub fn claim<'a>(
    store: &'a S3Store,
    namespace: &str,
    part: usize,
    bytes: u64,
    source: Option<&Source>,
) -> Claim<'a, S3Store> {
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
        source: source.map(|(name, _)| json!({ "apiGroup": GROUP, "kind": "VolumeBackup", "name": name })),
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
        spec["trafficDistribution"] = json!("PreferSameNode");
    }
    store.owned("Service", &cluster.namespace, &service_name(store)).with("spec", spec)
}

pub fn endpoint(store: &S3Store, namespace: &str) -> String {
    let ([_, _, host, _], scheme) =
        (host_names(namespace, &service_name(store), ""), if store.spec.plain_http { "http" } else { "https" });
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

/// What keeps a store that is served from being ready. `size`: what its claims request for objects.
pub fn obstacle(served: &v1::S3StoreStatus, size: u64) -> Option<Obstacle> {
    let in_force = format_size(served.size_bytes);
    if served.size_bytes < size {
        let message = format!("it has {in_force} while its claims begin or grow; their events say why if it stays");
        return Some(Obstacle::new(Reason::ClaimPending, message));
    }
    let part =
        if served.used_bytes >= served.size_bytes { format!("its {in_force} are") } else { "its index is".into() };
    (served.used_percent() == 100)
        .then(|| S3Store::obstacle(Reason::StoreFull, format_args!("{part} full, so it refuses uploads")))
}

pub fn bucket_name(claim: &BucketClaim) -> String {
    let (namespace, name) = (claim.namespace().unwrap_or_default(), claim.name_any());
    let stem = format!("{:.BUCKET_STEM_BYTES_MAX$}", format!("{namespace}-{name}").replace('.', "-"));
    let suffix = fingerprint(&format!("{namespace}/{name}")) >> 32;
    claim.spec.bucket_name.clone().unwrap_or_else(|| format!("{stem}-{suffix:08x}"))
}

pub fn bucket_settings(claim: &BucketClaim) -> Result<v1::BucketSettings, Obstacle> {
    Ok(v1::BucketSettings {
        quota_bytes: claim
            .spec
            .quota
            .as_ref()
            .map_or(Ok(0), quantity::bytes)
            .map_err(Obstacle::of(Reason::InvalidSpec))?,
        quota_objects: claim.spec.max_objects.unwrap_or(0).unsigned_abs(),
        versioning: claim.spec.versioning,
        public_read: claim.spec.public_read,
        object_lock: claim.spec.object_lock,
        namespace: claim.namespace().unwrap_or_default(),
    })
}

/// Begins the names of its keys in the store.
pub fn key_prefix(claim: &BucketClaim) -> String {
    format!("{}/{}/", claim.namespace().unwrap_or_default(), claim.name_any())
}

/// The namespace and the name of the claim whose key has this name.
pub fn claim_of_key(name: &str) -> Option<(&str, &str)> {
    let (namespace, rest) = name.split_once('/')?;
    let is_name = |name: &str| name.starts_with(|first: char| first.is_ascii_alphanumeric());
    Some((namespace, rest.split_once('/')?.0)).filter(|(namespace, claim)| is_name(namespace) && is_name(claim))
}

/// Its keys, each with the name of its Secret.
pub fn keys(claim: &BucketClaim) -> Vec<(String, v1::AccessKey)> {
    let default =
        claim.spec.keys.is_empty().then(|| BucketKey { name: DEFAULT_KEY.into(), access: BucketAccess::Owner });
    let key = |BucketKey { name, access }: &BucketKey| {
        let access = match access {
            BucketAccess::Read => v1::BucketAccess::Read,
            BucketAccess::Write => v1::BucketAccess::Write,
            BucketAccess::Owner => v1::BucketAccess::Owner,
        };
        let secret =
            format!("{}-s3{}", claim.name_any(), if name == DEFAULT_KEY { String::new() } else { format!("-{name}") });
        let buckets = [(bucket_name(claim), access.into())].into();
        (secret, v1::AccessKey { name: key_prefix(claim) + name, buckets, ..v1::AccessKey::default() })
    };
    claim.spec.keys.iter().chain(&default).map(key).collect()
}

pub fn secret_data(claim: &BucketClaim, store: &S3Store, key: &v1::AccessKey) -> BTreeMap<String, ByteString> {
    let status = store.last_status();
    let variables = [
        ("AWS_ACCESS_KEY_ID", key.id.clone()),
        ("AWS_SECRET_ACCESS_KEY", key.secret.clone()),
        ("AWS_ENDPOINT_URL", status.endpoint.unwrap_or_default()),
        ("AWS_REGION", REGION.into()),
        ("AWS_DEFAULT_REGION", REGION.into()),
        ("BUCKET_NAME", bucket_name(claim)),
    ];
    let all = variables.into_iter().chain(status.ca_certificate.map(|certificate| ("ca.crt", certificate)));
    all.map(|(name, value)| (name.to_owned(), ByteString(value.into_bytes()))).collect()
}

/// Two digits or more, so that the status of a busy bucket seldom changes.
pub fn rounded_usage(bytes: u64) -> Quantity {
    let unit = [40, 30, 20].map(|shift| 1 << shift).into_iter().find(|unit| bytes >= 10 * unit).unwrap_or(1 << 20);
    quantity::exact(bytes.next_multiple_of(unit))
}

#[cfg(test)]
mod tests {
    use holdfast_service_names::s3::size_of_store;
    use serde_json::Value;

    use super::*;

    fn parsed<T: serde::de::DeserializeOwned>(name: &str, spec: &Value, status: &Value) -> T {
        let metadata = json!({ "name": name, "namespace": "shop", "uid": "1" });
        serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).unwrap()
    }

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
        let (spec, present) = (json!({ "size": "8Gi" }), [1 << 30; 2]);
        assert_eq!(claim_sizes(&parsed("a", &spec, &json!({})), &present, 3).unwrap(), present);
        assert_eq!(claim_sizes(&parsed("a", &spec, &json!({ "size": "1Gi" })), &present, 3).unwrap().len(), 4);
    }

    #[test]
    fn only_the_backups_of_all_claims_at_one_instant_are_a_source() {
        let backup = |part: u8, group: &str| {
            let (claim, snapshot) = (format!("old-s3-{part}"), format!("volume-{part}@{group}"));
            let status = json!({ "claim": claim, "snapshotId": snapshot, "size": "1Ki", "completionTime": "2026-01-01T00:00:00Z" });
            parsed::<VolumeBackup>(&format!("of-{part}"), &json!({ "store": "far" }), &status)
        };
        assert_eq!(sources(&[backup(1, "a"), backup(0, "a")]).unwrap(), [("of-0".into(), 1024), ("of-1".into(), 1024)]);
        for wrong in
            [[backup(0, "a"), backup(1, "b")], [backup(0, "a"), backup(2, "a")], [backup(0, "a"), backup(0, "a")]]
        {
            assert_eq!(sources(&wrong).unwrap_err().reason, Reason::InvalidSpec);
        }
    }

    /// A retained bucket is found again by it, so it must never change.
    #[test]
    fn the_name_of_a_bucket_follows_from_that_of_its_claim() {
        let name = |claim: &str| bucket_name(&parsed(claim, &json!({}), &json!({})));
        assert_eq!(name("web.uploads"), "shop-web-uploads-d317e5ca");
        assert_ne!(name("web-uploads"), name("web.uploads"));
        assert_eq!(name(&"a".repeat(63)).len(), 63);
    }
}
