//! What the policy of a volume lacks to match the placement of its object. Pure.

use std::collections::BTreeMap;

use holdfast_crds::{Locality, Placement};
use holdfast_wire_api::v1;

pub fn of_new_volume(placement: &Placement) -> Option<v1::VolumePolicy> {
    let policy = v1::VolumePolicy {
        disk_class: placement.requested_class().unwrap_or_default().to_owned(),
        apart: placement.apart.clone().unwrap_or_default(),
        near_node: String::new(),
    };
    (policy != v1::VolumePolicy::default()).then_some(policy)
}

pub fn changes(placement: &Placement, volume: &v1::Volume) -> Option<v1::SetVolumePolicyRequest> {
    let present = volume.policy.clone().unwrap_or_default();
    let request = v1::SetVolumePolicyRequest {
        volume: volume.volume_id.clone(),
        disk_class: placement.requested_class().filter(|class| *class != present.disk_class).map(str::to_owned),
        apart: placement.apart.clone().filter(|set| *set != present.apart),
        near_node: None,
    };
    (request.disk_class.is_some() || request.apart.is_some()).then_some(request)
}

/// Names the storage node beside the only holder. `storage_nodes`: by the name of their Kubernetes node.
pub fn to_follow(
    placement: &Placement,
    volume: &v1::Volume,
    storage_nodes: &BTreeMap<String, String>,
) -> Option<v1::SetVolumePolicyRequest> {
    let [only] = &volume.holders()[..] else { return None };
    let node = storage_nodes.get(&only.holder).filter(|_| placement.locality == Some(Locality::Follow))?;
    volume.policy.as_ref().is_none_or(|policy| policy.near_node != *node).then(|| v1::SetVolumePolicyRequest {
        volume: volume.volume_id.clone(),
        near_node: Some(node.clone()),
        ..v1::SetVolumePolicyRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(holder: &str) -> v1::Volume {
        let policy = v1::VolumePolicy { disk_class: "hdd".into(), apart: String::new(), near_node: "main-0".into() };
        v1::Volume { policy: Some(policy), attached_to: holder.into(), ..v1::Volume::default() }
    }

    #[test]
    fn an_absent_class_changes_nothing_and_any_removes_the_class() {
        for (class, expected) in
            [(None, None), (Some("hdd"), None), (Some("ssd"), Some("ssd")), (Some("any"), Some(""))]
        {
            let placement = Placement { disk_class: class.map(str::to_owned), ..Placement::default() };
            assert_eq!(
                changes(&placement, &volume("")).map(|request| request.disk_class.unwrap()).as_deref(),
                expected
            );
        }
    }

    #[test]
    fn a_replica_follows_only_to_another_host_with_a_storage_node() {
        let nodes = [("a", "main-0"), ("b", "main-1")].map(|(host, node)| (host.into(), node.into())).into();
        let placement = Placement { locality: Some(Locality::Follow), ..Placement::default() };
        let followed = ["", "a", "b", "c"].map(|host| to_follow(&placement, &volume(host), &nodes)?.near_node);
        assert_eq!(followed, [None, None, Some("main-1".into()), None]);
        assert_eq!(to_follow(&Placement::default(), &volume("b"), &nodes), None);
    }
}
