//! The PersistentVolumes of a store. They outlast their claims, which are deleted with the namespace of the StorageCluster.

use std::collections::BTreeMap;

use holdfast_crds::{ClusterRef, DataPolicy, S3Store, quantity};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use kube::api::Api;
use serde_json::json;

use crate::context::Context;
use crate::persistent_volumes::{free_disk, patch_disk};
use crate::service::owner::Owner as _;

/// The name and the size of each, by the name of its former claim.
pub type Unclaimed = BTreeMap<String, (String, u64)>;

pub async fn set_policy(context: &Context, store: &S3Store, disk: &str, policy: DataPolicy) -> Result<(), kube::Error> {
    let metadata = json!({ "labels": { S3Store::LABEL: store.name_any() } });
    patch_disk(context, disk, json!({ "metadata": metadata, "spec": { "persistentVolumeReclaimPolicy": policy } }))
        .await
}

/// Lets new claims of the same names bind them.
pub async fn unclaimed(context: &Context, store: &S3Store, cluster: &ClusterRef) -> Result<Unclaimed, kube::Error> {
    let mut unclaimed = Unclaimed::new();
    for disk in Api::<PersistentVolume>::all(context.client.clone()).list(&store.selection()).await? {
        let (name, version, spec) = (disk.name_any(), disk.resource_version(), disk.spec.unwrap_or_default());
        let (claim, phase) =
            (spec.claim_ref.unwrap_or_default(), disk.status.and_then(|status| status.phase).unwrap_or_default());
        let is_kept = spec.persistent_volume_reclaim_policy.as_deref() == Some("Retain");
        if phase == "Bound" || !is_kept || claim.namespace.as_ref() != Some(&cluster.namespace) {
            continue;
        }
        if phase == "Released" && claim.uid.is_some() {
            free_disk(context, &name, version).await?;
        }
        let bytes = spec.capacity.and_then(|capacity| quantity::bytes(capacity.get("storage")?).ok());
        unclaimed.insert(claim.name.unwrap_or_default(), (name, bytes.unwrap_or(0)));
    }
    Ok(unclaimed)
}
