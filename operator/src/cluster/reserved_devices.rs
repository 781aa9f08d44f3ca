//! Finds the devices that local PersistentVolumes of others stand for. Until a pod uses such a device, its host cannot
//! see that it has an owner.

use holdfast_crds::names::LABEL_CLUSTER;
use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};

use super::layout::Layout;
use super::observed::KubeNode;
use crate::apply;
use crate::context::Context;
use crate::object::LABEL_CLUSTER_NAMESPACE;

/// A device, and the Kubernetes nodes on which it is meant.
struct Reservation {
    path: String,
    terms: Vec<NodeSelectorTerm>,
}

/// Fills `reserved_devices` of the nodes.
///
/// # Errors
/// The API server refused a request.
pub async fn observe(context: &Context, layout: &Layout, kube_nodes: &mut [KubeNode]) -> Result<(), kube::Error> {
    let of_others = |volume: PersistentVolume| reservation(&volume, (&layout.namespace, &layout.name));
    let reservations =
        apply::list_in_pages(&Api::all(context.client.clone()), &ListParams::default(), of_others).await?;
    reservations.into_iter().flatten().for_each(|reservation| reservation.note_in(kube_nodes));
    Ok(())
}

/// `None` for the PersistentVolumes of the StorageCluster with this namespace and name.
fn reservation(volume: &PersistentVolume, (namespace, name): (&str, &str)) -> Option<Reservation> {
    let label = |key| volume.labels().get(key).map(String::as_str);
    let is_own = label(LABEL_CLUSTER) == Some(name) && label(LABEL_CLUSTER_NAMESPACE) == Some(namespace);
    let spec = volume.spec.clone().filter(|_| !is_own)?;
    let path = spec.local.map(|local| local.path).or(spec.host_path.map(|on_host| on_host.path))?;
    let terms = spec.node_affinity.and_then(|affinity| affinity.required).map(|required| required.node_selector_terms);
    // A storage node sees no other directory of its host, and reads one path from each line.
    (path.starts_with("/dev/") && !path.contains('\n')).then(|| Reservation { path, terms: terms.unwrap_or_default() })
}

impl Reservation {
    fn note_in(&self, kube_nodes: &mut [KubeNode]) {
        for kube_node in kube_nodes {
            if self.terms.is_empty() || self.terms.iter().any(|term| may_select(term, kube_node)) {
                kube_node.reserved_devices.insert(self.path.clone());
            }
        }
    }
}

/// Only the operator `In` rules a node out: in doubt, a device is reserved.
fn may_select(term: &NodeSelectorTerm, kube_node: &KubeNode) -> bool {
    let admits = |requirement: &NodeSelectorRequirement, value: Option<&String>| {
        requirement.operator != "In" || requirement.values.iter().flatten().any(|listed| Some(listed) == value)
    };
    term.match_expressions.iter().flatten().all(|label| admits(label, kube_node.labels.get(&label.key)))
        && term.match_fields.iter().flatten().all(|field| admits(field, Some(&kube_node.name)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_device_is_reserved_on_the_nodes_that_its_persistent_volume_may_mean() {
        let mut kube_nodes = ["a", "b"].map(|name| KubeNode {
            name: name.into(),
            labels: [("host".into(), format!("host-{name}"))].into(),
            ..KubeNode::default()
        });
        let local = |path: &str, term: Value| json!({"local": {"path": path}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        let host =
            |operator: &str| json!({"matchExpressions": [{"key": "host", "operator": operator, "values": ["host-a"]}]});
        for spec in [
            local("/dev/sdb", host("In")),
            local("/dev/sdc", json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["b"]}]})),
            local("/dev/sdd", host("NotIn")),
            local("/mnt/directory", host("In")),
            json!({"hostPath": {"path": "/dev/sde"}}),
        ] {
            let volume = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            reservation(&volume, ("system", "main")).inspect(|reservation| reservation.note_in(&mut kube_nodes));
        }
        let reserved = kube_nodes.map(|kube_node| Vec::from_iter(kube_node.reserved_devices).join(" "));
        assert_eq!(reserved, ["/dev/sdb /dev/sdd /dev/sde", "/dev/sdc /dev/sdd /dev/sde"]);
    }

    #[test]
    fn a_cluster_of_the_same_name_in_another_namespace_is_somebody_else() {
        let labels = json!({LABEL_CLUSTER: "main", LABEL_CLUSTER_NAMESPACE: "a"});
        let volume = json!({"metadata": {"labels": labels}, "spec": {"local": {"path": "/dev/sdb"}}});
        let volume = serde_json::from_value(volume).unwrap();
        assert_eq!(["a", "b"].map(|namespace| reservation(&volume, (namespace, "main")).is_some()), [false, true]);
    }
}
