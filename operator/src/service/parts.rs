//! The claims of a store with several parts: `STORE-KIND-NUMBER`.

use std::collections::BTreeMap;

use holdfast_crds::quantity;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;

use super::claim::ObservedClaim;
use super::owner::Owner;
use crate::context::Context;

/// A store with `spec.maxSize` grows when it is this full.
pub const GROWS_FROM_PERCENT: u64 = 80;

pub fn claim_name(kind: Kind, store: &str, part: usize) -> String {
    format!("{store}-{}-{part}", kind.command())
}

/// The inverse of [`claim_name`]: the name of the store and the number of the part.
pub fn part_of_claim(kind: Kind, claim: &str) -> Option<(&str, usize)> {
    let (store, number) = claim.rsplit_once(&format!("-{}-", kind.command()))?;
    let part = number.parse().ok()?;
    (claim_name(kind, store, part) == claim).then_some((store, part))
}

/// Reads the volumes of those claims that have the names of the parts of a store.
pub async fn read_parts(
    context: &Context,
    kind: Kind,
    store: &str,
    claims: &[PersistentVolumeClaim],
) -> Result<BTreeMap<usize, ObservedClaim>, kube::Error> {
    let mut parts = BTreeMap::new();
    for claim in claims {
        if let Some((_, part)) = part_of_claim(kind, &claim.name_any()).filter(|(other, _)| *other == store) {
            parts.insert(part, ObservedClaim::read(context, claim.clone(), kind.into()).await?);
        }
    }
    Ok(parts)
}

/// The sizes of at least `known_parts` parts, in their order. Claims are created in that order, so a gap is a loss, also in
/// those of a former object.
pub fn without_gaps<K: Owner>(
    store: &K,
    kind: Kind,
    sizes: &BTreeMap<usize, u64>,
    known_parts: usize,
) -> Result<Vec<u64>, Obstacle> {
    let lost = |part| {
        K::obstacle(Reason::ClaimLost, format!("its claim {} was deleted", claim_name(kind, &store.name_any(), part)))
    };
    (0..sizes.len().max(known_parts)).map(|part| sizes.get(&part).copied().ok_or_else(|| lost(part))).collect()
}

pub fn bytes_or_zero(size: Option<&Quantity>) -> Result<u64, Obstacle> {
    size.map_or(Ok(0), quantity::bytes).map_err(Obstacle::of(Reason::InvalidSpec))
}
