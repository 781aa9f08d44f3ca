//! The bucket, the keys and the Secrets of a BucketClaim. Pure.

use holdfast_crds::names::LABEL_BUCKET_CLAIM;
use holdfast_crds::{BucketAccess, BucketClaim, BucketKey, PublicAccess, S3Store, quantity};
use holdfast_reasons::{Obstacle, Place, Reason};
use holdfast_service_names::Kind;
use holdfast_wire_api::v1;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;

use crate::cluster::build::fingerprint;
use crate::kind::Kind as _;
use crate::service::credentials::{self, DEFAULT_KEY, key_prefix};
use crate::service::owner::Owner;

/// With a hyphen and the suffix, the name of a bucket has 63.
const BUCKET_STEM_BYTES_MAX: usize = 54;

/// One key of a claim.
pub struct Key {
    /// The Secret for its clients.
    pub secret_name: String,
    /// Its name in the store.
    pub name: String,
    pub access: v1::BucketAccess,
    pub other_claims: Vec<String>,
    pub from_secret: Option<String>,
}

impl Owner for BucketClaim {
    const LABEL: &'static str = LABEL_BUCKET_CLAIM;
    const PLACE: fn(&'static str) -> Place = Place::Bucket;
}

pub fn bucket_name(claim: &BucketClaim) -> String {
    let namespace = claim.namespace().unwrap_or_default();
    let name = claim.name_any();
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
        allow_public: Some(public_access(claim.spec.allow_public.unwrap_or(PublicAccess::None)).into()),
        released: false,
    })
}

pub fn public_access(access: PublicAccess) -> v1::PublicAccess {
    match access {
        PublicAccess::None => v1::PublicAccess::None,
        PublicAccess::Get => v1::PublicAccess::Get,
        PublicAccess::List => v1::PublicAccess::List,
        PublicAccess::Write => v1::PublicAccess::Write,
    }
}

pub fn keys(claim: &BucketClaim) -> Vec<Key> {
    let default = claim.spec.keys.is_empty().then(|| BucketKey {
        name: DEFAULT_KEY.into(),
        access: BucketAccess::Owner,
        ..BucketKey::default()
    });
    let key = |BucketKey { name, access, other_claims, from_secret }| {
        let access = match access {
            BucketAccess::Read => v1::BucketAccess::Read,
            BucketAccess::Write => v1::BucketAccess::Write,
            BucketAccess::Owner => v1::BucketAccess::Owner,
        };
        let secret_name = credentials::secret_name(claim, Kind::S3Store, &name);
        Key { secret_name, name: key_prefix(claim) + &name, access, other_claims, from_secret }
    };
    claim.spec.keys.iter().cloned().chain(default).map(key).collect()
}

/// Whether a key of the claim is also for the other one.
pub fn names_claim(claim: &BucketClaim, other: &BucketClaim) -> bool {
    claim.metadata.namespace == other.metadata.namespace
        && claim.spec.keys.iter().any(|key| key.other_claims.contains(&other.name_any()))
}

/// What its Secrets have beside a key.
pub fn secret_entries(claim: &BucketClaim, store: &S3Store) -> Vec<(&'static str, String)> {
    let status = store.last_status();
    let variables = [("AWS_ENDPOINT_URL", status.endpoint.unwrap_or_default()), ("BUCKET_NAME", bucket_name(claim))];
    variables.into_iter().chain(status.ca_certificate.map(|certificate| ("ca.crt", certificate))).collect()
}

/// Two digits or more, so that the status of a busy bucket seldom changes.
pub fn rounded_usage(bytes: u64) -> Quantity {
    let unit = [40, 30, 20].map(|shift| 1 << shift).into_iter().find(|unit| bytes >= 10 * unit).unwrap_or(1 << 20);
    quantity::exact(bytes.next_multiple_of(unit))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::service::parsed;

    /// A retained bucket is found again by it, so it must never change.
    #[test]
    fn the_name_of_a_bucket_follows_from_that_of_its_claim() {
        let name = |claim: &str| bucket_name(&parsed(claim, &json!({}), &json!({})));
        assert_eq!(name("web.uploads"), "shop-web-uploads-d317e5ca");
        assert_ne!(name("web-uploads"), name("web.uploads"));
        assert_eq!(name(&"a".repeat(63)).len(), 63);
    }
}
