//! What controllers need to know about any claim. Pure.

use holdfast_crds::names::KEYSPACE_FINALIZER;
use holdfast_crds::quantity;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::apply::has_finalizer;

/// Whether the claim is deleted, and no Keyspace keeps it in use.
pub fn is_ending(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some() && !has_finalizer(claim, KEYSPACE_FINALIZER)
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
}
