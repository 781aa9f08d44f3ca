//! Restores claims whose `dataSourceRef` is a VolumeBackup. The provisioner leaves such claims to others.
//!
//! The volume is created like any other, with the backup as its source. Its PersistentVolume is created only once the
//! volume is complete, already reserved for the claim, so no pod ever sees a part of the data.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use holdfast_crds::names::{CSI_DRIVER, DECRYPT, GROUP, condition};
use holdfast_crds::{Volume, VolumeBackup, quantity};
use holdfast_reasons::Reason;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim as Claim, PersistentVolumeClaimSpec};
use k8s_openapi::api::storage::v1::{StorageClass, VolumeAttributesClass};
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::watcher;
use kube::{Api, Resource as _, ResourceExt as _};
use parking_lot::Mutex;
use serde_json::json;

use super::error::ControllerError;
use super::objects::{is_conflict, within};
use super::spec::{DesiredVolume, FILE_SYSTEM, METADATA};
use super::{Inner, backups, handle, signed};
use crate::csi::volume_capability::access_mode::Mode;
use crate::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use crate::csi::volume_content_source::{SnapshotSource, Type};
use crate::{csi, rpc};

/// Label of a Volume until it has its PersistentVolume; its value is the UID of the claim.
const LABEL: &str = "holdfast.dev/restore-for";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const RESTORES_AT_ONCE: u16 = 16;
const AGAIN_AFTER: Duration = Duration::from_secs(5);
const CLEAN_INTERVAL: Duration = Duration::from_secs(15);

struct Restores {
    inner: Arc<Inner>,
    /// The last failure of each claim that is being restored, by its UID. It is reported once.
    reported: Mutex<HashMap<String, String>>,
}

/// Never returns.
pub async fn keep(inner: Arc<Inner>) {
    let claims: Api<Claim> = Api::all(inner.objects.client.clone());
    let restores = Arc::new(Restores { inner, reported: Mutex::default() });
    let controller = Controller::new(claims, watcher::Config::default())
        .with_config(Config::default().concurrency(RESTORES_AT_ONCE))
        .run(reconcile, |_, never, _| match *never {}, Arc::clone(&restores));
    let clean = async {
        loop {
            tokio::time::sleep(CLEAN_INTERVAL).await;
            if let Err(error) = restores.clean().await {
                tracing::warn!(
                    error = rpc::text(&error),
                    "failed to delete the volumes of abandoned restores, retrying"
                );
            }
        }
    };
    tokio::join!(controller.for_each(|_| async {}), clean);
}

async fn reconcile(claim: Arc<Claim>, restores: Arc<Restores>) -> Result<Action, !> {
    let uid = claim.uid().unwrap_or_default();
    let result = match backup_of(&claim) {
        Some(backup) => restores.restore(&claim, backup).await,
        None => Ok(()),
    };
    let reported = || restores.reported.lock();
    let (reason, message) = match result {
        Ok(()) => {
            reported().remove(&uid);
            return Ok(Action::await_change());
        }
        Err(ControllerError::Pending { why, .. }) => (Reason::Restoring, why),
        Err(error) => (Reason::RestoreFailed, rpc::text(&error)),
    };
    if reported().insert(uid, message.clone()).as_ref() != Some(&message) {
        restores.inner.objects.report(claim.object_ref(&()), reason, message).await;
    }
    Ok(Action::requeue(AGAIN_AFTER))
}

/// The VolumeBackup of a claim that waits for it.
fn backup_of(claim: &Claim) -> Option<&str> {
    let spec =
        claim.spec.as_ref().filter(|spec| spec.volume_name.is_none() && claim.metadata.deletion_timestamp.is_none())?;
    let source = spec.data_source_ref.as_ref()?;
    (source.api_group.as_deref() == Some(GROUP) && source.kind == "VolumeBackup").then_some(&source.name)
}

impl Restores {
    async fn restore(&self, claim: &Claim, name: &str) -> Result<(), ControllerError> {
        let (inner, client) = (&self.inner, &self.inner.objects.client);
        let spec = claim.spec.clone().unwrap_or_default();
        let failed = |why: String| ControllerError::Backup { name: name.to_owned(), why };
        let class = spec.storage_class_name.as_deref().filter(|class| !class.is_empty());
        let class = class.ok_or_else(|| failed("the claim has no storageClassName".into()))?;
        let class = within(Api::<StorageClass>::all(client.clone()).get(class)).await?;
        if class.provisioner != CSI_DRIVER {
            return Err(failed(format!("it can be restored only with a StorageClass of {CSI_DRIVER}")));
        }
        let backups: Api<VolumeBackup> = Api::namespaced(client.clone(), &claim.namespace().unwrap_or_default());
        let backup = within(backups.get_opt(name))
            .await?
            .ok_or_else(|| failed("this namespace has no such VolumeBackup".into()))?;
        let mut request = request(claim, &spec, &class, &backup).map_err(failed)?;
        if let Some(attributes) = &spec.volume_attributes_class_name {
            let attributes = within(Api::<VolumeAttributesClass>::all(client.clone()).get(attributes)).await?;
            request.mutable_parameters = attributes.parameters.unwrap_or_default();
        }
        let mut desired = DesiredVolume::of(&request, &inner.ours)?;
        check_encryption(claim, &backup, desired.spec.encryption.is_some()).map_err(failed)?;
        desired.source_bytes = Some(backups::size_bytes(&backup));
        desired.labels.insert(LABEL.into(), claim.uid().unwrap_or_default());
        desired.spec.placement.preferred_nodes.extend(claim.annotations().get(SELECTED_NODE).cloned());
        if inner.objects.volume(&request.name).await?.is_none() {
            let message = format!("restoring the VolumeBackup {name} to the volume {}", request.name);
            inner.objects.report(claim.object_ref(&()), Reason::Restoring, message).await;
        }
        let volume = inner.create_as(desired, request).await?.volume.unwrap_or_default();
        let disks: Api<PersistentVolume> = Api::all(client.clone());
        match within(disks.create(&PostParams::default(), &persistent_volume(claim, &spec, &class, &volume))).await {
            Err(ControllerError::Kubernetes(error)) if is_conflict(&error) => {}
            created => {
                created?;
                let message = format!("restored the VolumeBackup {name} to the volume {}", volume.volume_id);
                inner.objects.report(claim.object_ref(&()), Reason::Restored, message).await;
            }
        }
        self.hand_over(&volume.volume_id).await
    }

    /// From now on the PersistentVolume decides when the volume is deleted.
    async fn hand_over(&self, volume: &str) -> Result<(), ControllerError> {
        let volumes: Api<Volume> = Api::all(self.inner.objects.client.clone());
        let patch = Patch::Merge(json!({ "metadata": { "labels": { LABEL: null } } }));
        within(volumes.patch_metadata(volume, &PatchParams::default(), &patch)).await.map(drop)
    }

    /// Deletes the volumes of claims that were deleted during their restore.
    async fn clean(&self) -> Result<(), ControllerError> {
        let client = &self.inner.objects.client;
        for volume in within(Api::<Volume>::all(client.clone()).list(&ListParams::default().labels(LABEL))).await? {
            let [_, name, namespace] =
                METADATA.map(|(_, key)| volume.annotations().get(key).cloned().unwrap_or_default());
            // The claim is read first: its PersistentVolume may be created, and the claim bound, between the two.
            let claim = within(Api::<Claim>::namespaced(client.clone(), &namespace).get_opt(&name)).await?;
            let waits = claim
                .is_some_and(|claim| claim.uid().as_ref() == volume.labels().get(LABEL) && backup_of(&claim).is_some());
            if within(Api::<PersistentVolume>::all(client.clone()).get_opt(&volume.name_any())).await?.is_some() {
                self.hand_over(&volume.name_any()).await?;
            } else if !waits && volume.metadata.deletion_timestamp.is_none() {
                tracing::info!(
                    volume = volume.name_any(),
                    "deleting a volume whose claim no longer waits for its restore"
                );
                self.inner.objects.delete(&volume).await?;
                self.reported.lock().remove(&volume.labels()[LABEL]);
            }
        }
        Ok(())
    }
}

/// The data of an encrypted volume reaches the disks as plaintext only on request.
fn check_encryption(claim: &Claim, backup: &VolumeBackup, encrypts: bool) -> Result<(), String> {
    let was_encrypted = backup.status.as_ref().is_some_and(|status| status.encrypted);
    let is_requested = claim.annotations().get(DECRYPT).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    if was_encrypted && !encrypts && !is_requested {
        return Err(format!(
            "it is of an encrypted volume, and the StorageClass does not encrypt; create the claim again with a class that \
             does, or annotate it with {DECRYPT}=true"
        ));
    }
    Ok(())
}

fn is_block(spec: &PersistentVolumeClaimSpec) -> bool {
    spec.volume_mode.as_deref() == Some("Block")
}

/// What the provisioner would send for the claim.
fn request(
    claim: &Claim,
    spec: &PersistentVolumeClaimSpec,
    class: &StorageClass,
    backup: &VolumeBackup,
) -> Result<csi::CreateVolumeRequest, String> {
    let source = handle::source(backup).filter(|_| backup.holding(condition::READY).is_some());
    let source = source.ok_or_else(|| format!("it is not ready: {}", backup.message()))?;
    // A user of a raw device could otherwise make the kernel mount whatever that user has written.
    if backup.status.as_ref().and_then(|status| status.volume_mode.as_deref()) == Some("Block") && !is_block(spec) {
        return Err("it is of a raw device; create the claim again with volumeMode: Block".into());
    }
    let size = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()?.get("storage"));
    let (bytes, needed) =
        (size.and_then(|size| quantity::bytes(size).ok()).unwrap_or_default(), backups::size_bytes(backup));
    if bytes.next_multiple_of(1 << 20) < needed {
        return Err(format!(
            "it is larger than the claim; create the claim again with at least {}",
            quantity::exact(needed).0
        ));
    }
    let name = format!("pvc-{}", claim.uid().unwrap_or_default());
    let mut parameters = class.parameters.clone().unwrap_or_default();
    let about = [name.clone(), claim.name_any(), claim.namespace().unwrap_or_default()];
    parameters.extend(METADATA.into_iter().zip(about).map(|((key, _), value)| (key.to_owned(), value)));
    let capability = |mode: &String| {
        let mode = match mode.as_str() {
            "ReadWriteOnce" => Mode::SingleNodeMultiWriter,
            "ReadWriteOncePod" => Mode::SingleNodeSingleWriter,
            "ReadOnlyMany" => Mode::MultiNodeReaderOnly,
            _ => Mode::MultiNodeMultiWriter,
        };
        let kind =
            if is_block(spec) { AccessType::Block(BlockVolume {}) } else { AccessType::Mount(MountVolume::default()) };
        csi::VolumeCapability { access_mode: Some(AccessMode { mode: mode.into() }), access_type: Some(kind) }
    };
    let snapshot = Type::Snapshot(SnapshotSource { snapshot_id: handle::of(&source) });
    Ok(csi::CreateVolumeRequest {
        name,
        capacity_range: Some(csi::CapacityRange { required_bytes: signed(bytes), limit_bytes: 0 }),
        volume_capabilities: spec.access_modes.iter().flatten().map(capability).collect(),
        parameters,
        volume_content_source: Some(csi::VolumeContentSource { r#type: Some(snapshot) }),
        ..csi::CreateVolumeRequest::default()
    })
}

fn persistent_volume(
    claim: &Claim,
    spec: &PersistentVolumeClaimSpec,
    class: &StorageClass,
    volume: &csi::Volume,
) -> PersistentVolume {
    let file_system = class.parameters.as_ref().and_then(|parameters| parameters.get(FILE_SYSTEM));
    let term = |topology: &csi::Topology| {
        let each =
            topology.segments.iter().map(|(key, value)| json!({ "key": key, "operator": "In", "values": [value] }));
        json!({ "matchExpressions": each.collect::<Vec<_>>() })
    };
    let terms: Vec<_> = volume.accessible_topology.iter().map(term).collect();
    let mut reference = claim.object_ref(&());
    reference.resource_version = None;
    let object = json!({
        "metadata": { "name": volume.volume_id, "annotations": { "pv.kubernetes.io/provisioned-by": CSI_DRIVER } },
        "spec": {
            "claimRef": reference,
            "capacity": { "storage": quantity::exact(volume.capacity_bytes.unsigned_abs()) },
            "accessModes": spec.access_modes,
            "volumeMode": spec.volume_mode,
            "storageClassName": class.name_any(),
            "volumeAttributesClassName": spec.volume_attributes_class_name,
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "mountOptions": class.mount_options,
            "nodeAffinity": (!terms.is_empty()).then(|| json!({ "required": { "nodeSelectorTerms": terms } })),
            "csi": {
                "driver": CSI_DRIVER,
                "volumeHandle": volume.volume_id,
                "fsType": (!is_block(spec)).then(|| file_system.map_or("ext4", String::as_str)),
                "volumeAttributes": volume.volume_context,
            },
        },
    });
    serde_json::from_value(object).expect("the object is a PersistentVolume")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_backup_is_restored_as_plaintext_only_on_request() {
        let mut backup = VolumeBackup::new("b", Default::default());
        backup.status.get_or_insert_default().encrypted = true;
        let mut claim = Claim::default();
        assert!(check_encryption(&claim, &backup, true).is_ok() && check_encryption(&claim, &backup, false).is_err());
        claim.annotations_mut().insert(DECRYPT.into(), "True".into());
        assert!(check_encryption(&claim, &backup, false).is_ok());
    }
}
