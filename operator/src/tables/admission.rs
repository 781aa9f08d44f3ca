//! Decides whether a new volume may become a part of a table store.
//!
//! Anybody can give a claim the labels of a part. And the volumes of a deleted namespace may outlast it, while somebody else
//! gets its name. The servers would take both for parts of the store.

use holdfast_crds::names::LABEL_TABLE_STORE;
use holdfast_crds::{TableStore, Volume};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::tables::PARTS_MAX;
use holdfast_service_names::{Kind, Part, service_label};
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::{Api, ResourceExt as _};

use super::objects;
use crate::claims::bound_disk;
use crate::cluster::storage;
use crate::context::Context;
use crate::service::parts::part_of_claim;
use crate::volume::status::claim;

/// `request`: for the volume of `object`.
pub async fn check(context: &Context, object: &Volume, request: &mut v1::CreateVolumeRequest) -> Result<(), Obstacle> {
    let Some((namespace, claim_name)) = claim(object) else { return Ok(()) };
    if !is_claimed(context, &namespace, &claim_name, &request.name).await? {
        // Kubernetes deletes the volume of a deleted claim only once it is created. No store must put data into it.
        request.labels.extend([service_label(Kind::TableStore.pool(), &request.name)]);
        return Ok(());
    }
    let foreign = || {
        let message = format!(
            "the claim {claim_name} belongs to no TableStore: create that, or create the claim again without the label {LABEL_TABLE_STORE}"
        );
        Obstacle::new(Reason::Creating, message)
    };
    let (name, number) =
        part_of_claim(Kind::TableStore, &claim_name).filter(|(_, number)| *number < PARTS_MAX).ok_or_else(foreign)?;
    let store = context.get::<TableStore>(&namespace, name).await.map_err(Obstacle::of(Reason::Creating))?;
    let store = store.ok_or_else(foreign)?;
    if objects::number_in(&store, Part::of(&request.labels)) != Some(number) {
        return Err(foreign());
    }
    let running = context.running(&object.spec.cluster_ref);
    let running = running.ok_or_else(|| Obstacle::new(Reason::ClusterNotReady, "its StorageCluster is not ready"))?;
    for volume in storage::volumes(&running.client, false).await.map_err(Obstacle::of(Reason::Creating))? {
        if let Some(part) = objects::number_in(&store, volume.part())
            && volume.state() != v1::VolumeState::Deleting
            && !is_claimed(context, &namespace, &objects::claim_name(&store, part), &volume.name).await?
        {
            return Err(Obstacle::new(Reason::Creating, objects::left_volume(&volume.name).message));
        }
    }
    Ok(())
}

/// Whether the claim has the volume with this name, or is about to get it from the provisioner.
async fn is_claimed(context: &Context, namespace: &str, claim: &str, volume: &str) -> Result<bool, Obstacle> {
    let claim = context.get::<PersistentVolumeClaim>(namespace, claim).await.map_err(Obstacle::of(Reason::Creating))?;
    let Some(claim) = claim else { return Ok(false) };
    let Some(disk) = bound_disk(&claim) else {
        return Ok(volume == format!("pvc-{}", claim.uid().unwrap_or_default()));
    };
    let disk = Api::<PersistentVolume>::all(context.client.clone())
        .get_opt(&disk)
        .await
        .map_err(Obstacle::of(Reason::Creating))?;
    Ok(disk.and_then(|disk| disk.spec?.csi).is_some_and(|source| source.volume_handle == volume))
}
