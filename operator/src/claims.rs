//! What controllers need to know about any claim. Pure.

use holdfast_crds::names::{KEYSPACE_FINALIZER, TABLE_STORE_FINALIZER};
use holdfast_crds::{Service, ServiceObject, quantity};
use holdfast_service_names::Kind;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::ResourceExt as _;
use kube::core::{Expression, Selector, SelectorExt as _};

use crate::apply::has_finalizer;

/// Whether the claim is deleted, and no Keyspace or TableStore keeps it in use.
pub fn is_ending(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some()
        && !has_finalizer(claim, KEYSPACE_FINALIZER)
        && !has_finalizer(claim, TABLE_STORE_FINALIZER)
}

/// Whether it is a generic ephemeral volume, which is created again, empty, with each pod.
pub fn is_ephemeral(claim: &PersistentVolumeClaim) -> bool {
    claim.owner_references().iter().any(|owner| owner.kind == "Pod" && owner.controller == Some(true))
}

pub fn requested_bytes(claim: &PersistentVolumeClaim) -> Option<u64> {
    quantity::bytes(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?).ok()
}

/// Anybody can name the PersistentVolume of another namespace in a claim, but Kubernetes does not bind that one.
pub fn bound_disk(claim: &PersistentVolumeClaim) -> Option<String> {
    let phase = claim.status.as_ref()?.phase.as_deref();
    claim.spec.as_ref()?.volume_name.clone().filter(|_| matches!(phase, Some("Bound" | "Lost")))
}

/// From `spec.selector` and `spec.service` of a schedule or a mirror. The error is for people.
pub fn selector(labels: Option<&LabelSelector>, service: Option<&str>) -> Result<Selector, String> {
    let Some(service) = service else {
        let selector = Selector::try_from(labels.cloned().unwrap_or_default());
        return selector.map_err(|error| format!("spec.selector is invalid: {error}"));
    };
    if labels.is_some() {
        return Err("give spec.selector or spec.service, not both".into());
    }
    let (object, name) = named_service(service).ok_or_else(|| {
        format!(
            "spec.service is {service:?}; it must be keyspace/NAME, s3/NAME or tables/NAME, and spec.selector selects other claims"
        )
    })?;
    Ok(Expression::Equal(object.label.into(), name.into()).into())
}

/// From `KIND/NAME`, where `KIND` is that of the command line or of kubectl.
pub fn named_service(text: &str) -> Option<(ServiceObject, &str)> {
    let (word, name) = text.trim().split_once('/')?;
    let is_name = !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    Kind::ALL.into_iter().filter(|_| is_name).find_map(|kind| {
        let object = Service::from(kind).object()?;
        let is_named = [kind.command(), &object.resource.kind].iter().any(|known| known.eq_ignore_ascii_case(word));
        is_named.then_some((object, name))
    })
}

/// The label and the name of its service, if that is of a kind with several claims.
pub fn service_of(claim: &PersistentVolumeClaim) -> Option<(&String, &String)> {
    let objects = Kind::ALL.into_iter().filter_map(|kind| Service::from(kind).object());
    objects.filter(|object| object.part_label.is_some()).find_map(|object| claim.labels().get_key_value(object.label))
}

/// Those that the selector matches, and the other claims of their services: one part alone is of no use.
pub fn select<'a>(claims: &'a [PersistentVolumeClaim], selector: &Selector) -> Vec<&'a PersistentVolumeClaim> {
    let matches = |claim: &&PersistentVolumeClaim| selector.matches(claim.labels());
    let services: Vec<_> = claims.iter().filter(matches).filter_map(service_of).collect();
    claims
        .iter()
        .filter(|claim| matches(claim) || service_of(claim).is_some_and(|service| services.contains(&service)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_that_only_names_a_persistent_volume_does_not_have_it() {
        let claim =
            |phase| serde_json::from_value(json!({ "spec": { "volumeName": "pv" }, "status": { "phase": phase } }));
        assert_eq!(["Pending", "Bound"].map(|phase| bound_disk(&claim(phase).unwrap())), [None, Some("pv".into())]);
    }

    #[test]
    fn the_name_of_a_store_or_one_of_its_claims_selects_all_its_claims() {
        let claims = [("a", "0"), ("a", "1"), ("b", "0")].map(|(store, part)| {
            let labels = json!({ "holdfast.dev/s3-store": store, "part": part });
            serde_json::from_value(json!({ "metadata": { "labels": labels } })).unwrap()
        });
        let second = serde_json::from_value(json!({ "matchLabels": { "part": "1" } })).unwrap();
        for selector in
            [selector(None, Some("s3/a")), selector(None, Some(" S3Store/a")), selector(Some(&second), None)]
        {
            assert_eq!(select(&claims, &selector.unwrap()), [&claims[0], &claims[1]]);
        }
        for wrong in ["a", "s3/", "share/a", "s3/a,part=1"] {
            assert!(selector(None, Some(wrong)).is_err(), "{wrong}");
        }
    }
}
