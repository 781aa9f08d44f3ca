//! Builds PersistentVolumes for disks of Kubernetes nodes: one for each node of a group, bound to it by node affinity.
//!
//! A storage node therefore always runs on the Kubernetes node that has its disk: the scheduler cannot place its pod
//! elsewhere. Kubernetes never erases or reuses these disks (`Retain`). To give a disk to another storage node, a
//! person deletes the PersistentVolume and erases the disk.

use serde_json::{Value, json};

use super::Inputs;
use crate::cluster::observed::KubeNode;
use crate::cluster::validate::{Disk, Group};
use crate::object::Object;

/// Component label of the objects for disks of Kubernetes nodes.
pub const COMPONENT: &str = "disk";
const HOST: &str = "kubernetes.io/hostname";

/// Returns nothing for groups that claim their disks from another provisioner.
pub(super) fn build(inputs: &Inputs<'_>, group: &Group) -> Vec<Object> {
    let source = match &group.disk {
        Disk::Claim { .. } => return Vec::new(),
        Disk::Directory { path, .. } => json!({ "hostPath": { "path": path, "type": "DirectoryOrCreate" } }),
        Disk::Device { path } => json!({ "local": { "path": path } }),
        // The claim only binds the pod to its Kubernetes node. No container uses it, so the kubelet never opens the path.
        Disk::Selected { .. } => json!({ "local": { "path": "/dev/null" } }),
    };
    let layout = inputs.layout();
    let class = layout.local_class(&group.name);
    let mut objects = vec![
        Object::global(layout, "storage.k8s.io/v1", "StorageClass", &class, COMPONENT)
            .with("provisioner", json!("kubernetes.io/no-provisioner"))
            .with("reclaimPolicy", json!("Retain"))
            .with("volumeBindingMode", json!("WaitForFirstConsumer")),
    ];
    objects.extend(inputs.kube_nodes.iter().filter(|kube_node| fits(group, kube_node)).map(|kube_node| {
        let mut spec = json!({
            "capacity": { "storage": holdfast_crds::quantity::exact(group.disk.claim_bytes().max(inputs.first_disk(group).claim_bytes())).0 },
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Retain",
            "storageClassName": class,
            "volumeMode": group.disk.volume_mode(),
            "nodeAffinity": on(kube_node),
        });
        spec.as_object_mut().expect("it is an object").extend(source.as_object().expect("it is an object").clone());
        let name = layout.local_disk(&group.name, &kube_node.name);
        // The group had a single device before.
        if let (Disk::Selected { .. }, Some(path)) = (&group.disk, inputs.local_paths.get(&name)) {
            spec["local"]["path"] = json!(path);
        }
        Object::global(layout, "v1", "PersistentVolume", &name, COMPONENT).with("spec", spec)
    }));
    objects
}

/// Whether a storage node of the group may use disks of the Kubernetes node.
pub(super) fn fits(group: &Group, kube_node: &KubeNode) -> bool {
    group.node_selector.iter().all(|(label, value)| kube_node.labels.get(label) == Some(value))
        && kube_node.labels.contains_key(HOST)
}

fn on(kube_node: &KubeNode) -> Value {
    let host = kube_node.labels.get(HOST).cloned().unwrap_or_default();
    let term = json!({ "matchExpressions": [{ "key": HOST, "operator": "In", "values": [host] }] });
    json!({ "required": { "nodeSelectorTerms": [term] } })
}
