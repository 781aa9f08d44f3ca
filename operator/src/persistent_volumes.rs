//! Changes of PersistentVolumes, and how a claim without a pod gets one.

use holdfast_crds::names::{CSI_DRIVER, TOPOLOGY_NODE};
use holdfast_crds::quantity;
use holdfast_reasons::{Obstacle, Reason};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::runtime::reflector::ObjectRef;
use serde_json::{Value, json};

use crate::apply::{PAGE_OBJECTS, fingerprint, ignore_missing};
use crate::context::Context;

/// The scheduler sets this annotation when the first pod of a claim has a node. A service or a standby has no pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// Any Kubernetes node with the CSI plugin will do. It gets a replica if it has a storage node, so claims differ in it.
pub async fn some_node(context: &Context, claim: &str) -> Result<Result<String, Obstacle>, kube::Error> {
    let labelled = ListParams::default().labels(TOPOLOGY_NODE).limit(PAGE_OBJECTS);
    let nodes = Api::<Node>::all(context.client.clone()).list_metadata(&labelled).await?;
    let turn = format!("{claim}{}", context.now());
    let node = nodes.iter().map(|node| node.name_any()).min_by_key(|name| fingerprint(&format!("{turn}{name}")));
    Ok(node.ok_or_else(|| Obstacle::new(Reason::ClusterNotReady, "the CSI plugin runs on no Kubernetes node yet")))
}

/// One that does not exist counts as patched.
pub async fn patch_disk(context: &Context, disk: &str, patch: Value) -> Result<(), kube::Error> {
    let volumes: Api<PersistentVolume> = Api::all(context.client.clone());
    ignore_missing(volumes.patch(disk, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop))
}

pub fn capacity_bytes(disk: &PersistentVolume) -> Option<u64> {
    quantity::bytes(disk.spec.as_ref()?.capacity.as_ref()?.get("storage")?).ok()
}

/// Lets a new claim with the name of its former one bind a PersistentVolume.
pub fn freeing_patch() -> Value {
    json!({ "spec": { "claimRef": { "uid": null, "resourceVersion": null } } })
}

/// A PersistentVolume of the provisioner has the name of its Volume, one that a person wrote has any.
pub async fn is_ours(context: &Context, disk: &str) -> Result<bool, kube::Error> {
    if context.volumes.get().is_some_and(|volumes| volumes.get(&ObjectRef::new(disk)).is_some()) {
        return Ok(true);
    }
    let disk = Api::<PersistentVolume>::all(context.client.clone()).get_opt(disk).await?;
    Ok(disk.and_then(|disk| disk.spec?.csi).is_some_and(|source| source.driver == CSI_DRIVER))
}
