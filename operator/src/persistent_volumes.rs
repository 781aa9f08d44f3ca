//! Changes of PersistentVolumes.

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use crate::apply::ignore_missing;
use crate::context::Context;

/// One that does not exist counts as patched.
pub async fn patch_disk(context: &Context, disk: &str, patch: Value) -> Result<(), kube::Error> {
    let volumes: Api<PersistentVolume> = Api::all(context.client.clone());
    ignore_missing(volumes.patch(disk, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop))
}

/// Lets a new claim with the name of its former one bind it. `version`: it is refused if the object has another one.
pub async fn free_disk(context: &Context, disk: &str, version: Option<String>) -> Result<(), kube::Error> {
    let mut patch = json!({ "spec": { "claimRef": { "uid": null, "resourceVersion": null } } });
    if let Some(version) = version {
        patch["metadata"] = json!({ "resourceVersion": version });
    }
    patch_disk(context, disk, patch).await
}
