//! Which pods use a claim. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

/// The sorted names of the pods, by the name of the claim.
pub fn by_claim(pods: &[Pod]) -> BTreeMap<String, Vec<String>> {
    let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pod in pods {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        for source in volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref()) {
            users.entry(source.claim_name.clone()).or_default().push(pod.name_any());
        }
    }
    for names in users.values_mut() {
        names.sort();
        names.dedup();
    }
    users
}
