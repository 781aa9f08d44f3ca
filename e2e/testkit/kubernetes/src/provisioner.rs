//! Gives raw claims their volumes through the production CSI controller, as its sidecars and Kubernetes would.

use std::sync::Arc;
use std::time::Duration;

use holdfast_crds::names::CSI_DRIVER;
use holdfast_crds::{ClusterRef, quantity};
use holdfast_csi_driver::controller::cluster::Cluster;
use holdfast_csi_driver::controller::{Controller, Inner, restores};
use holdfast_csi_driver::csi;
use holdfast_csi_driver::csi::controller_server::Controller as _;
use holdfast_csi_driver::csi::volume_capability::{AccessMode, AccessType, BlockVolume, access_mode};
use holdfast_csi_driver::csi::volume_content_source::{Type, VolumeSource};
use holdfast_wire_api::cluster_client::Client;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;
use tonic::{Request, Status};

use crate::api_server::ApiServer;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(api: ApiServer, cluster: ClusterRef, client: Client, replicas: u8) {
    let inner = Inner::new(cluster, replicas.into(), api.client(), Cluster::with_client(client));
    tokio::spawn(restores::keep(Arc::clone(&inner)));
    let csi = Controller::new(inner, Arc::default());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for refusal in step(&api, &csi).await {
            println!("the CSI controller refuses: {refusal}");
        }
    }
}

/// Returns what the CSI controller has refused.
pub(crate) async fn step(api: &ApiServer, csi: &Controller) -> Vec<String> {
    let mut refusals = Vec::new();
    for claim in api.list("persistentvolumeclaims") {
        if claim["spec"]["storageClassName"] == "holdfast"
            && let Err(status) = provide(api, csi, serde_json::from_value(claim).unwrap()).await
        {
            refusals.push(status.message().to_owned());
        }
    }
    reclaim(api, csi).await;
    refusals
}

/// The sidecar completes a creation whose claim was deleted meanwhile, and then deletes the volume.
pub(crate) async fn end_abandoned(api: &ApiServer, csi: &Controller) {
    let claims = api.list("persistentvolumeclaims");
    for volume in api.list("volumes") {
        let name = volume["metadata"]["name"].as_str().unwrap();
        let has_claim = claims.iter().any(|claim| claim["metadata"]["uid"].as_str() == name.strip_prefix("pvc-"));
        if !has_claim && api.get("persistentvolumes", name).is_none() {
            let request = csi::DeleteVolumeRequest { volume_id: name.to_owned(), ..Default::default() };
            // The next round repeats it.
            let _ = csi.delete_volume(Request::new(request)).await;
        }
    }
}

/// Takes the next step for a claim: creates its volume, binds it, or grows it.
async fn provide(api: &ApiServer, csi: &Controller, claim: PersistentVolumeClaim) -> Result<(), Status> {
    let namespace = claim.namespace().unwrap();
    let spec = claim.spec.clone().unwrap();
    let name = spec.volume_name.clone().unwrap_or_else(|| format!("pvc-{}", claim.uid().unwrap()));
    let bytes = quantity::bytes(&spec.resources.unwrap().requests.unwrap()["storage"]).unwrap();
    let capacity = json!({ "storage": quantity::exact(bytes) });
    let capacity_range = Some(csi::CapacityRange { required_bytes: bytes.cast_signed(), limit_bytes: 0 });
    match api.get("persistentvolumes", &name) {
        None if spec.volume_name.is_none()
            && spec.data_source_ref.as_ref().is_none_or(|source| source.api_group.is_none()) =>
        {
            let capability = csi::VolumeCapability {
                access_type: Some(AccessType::Block(BlockVolume {})),
                access_mode: Some(AccessMode { mode: access_mode::Mode::SingleNodeWriter.into() }),
            };
            let about = [("name", claim.name_any()), ("namespace", namespace.clone())];
            let request = csi::CreateVolumeRequest {
                name: name.clone(),
                capacity_range,
                volume_capabilities: vec![capability],
                parameters: about.map(|(key, value)| (format!("csi.storage.k8s.io/pvc/{key}"), value)).into(),
                volume_content_source: spec
                    .data_source_ref
                    .map(|source| clone_of(api, &format!("{namespace}/{}", source.name))),
                ..Default::default()
            };
            csi.create_volume(Request::new(request)).await?;
            let spec = json!({
                "csi": { "driver": CSI_DRIVER, "volumeHandle": name },
                "claimRef": claim.object_ref(&()),
                "capacity": capacity,
                "persistentVolumeReclaimPolicy": "Delete",
            });
            api.apply("persistentvolumes", &name, json!({ "spec": spec }));
        }
        Some(disk)
            if disk["spec"]["claimRef"]["uid"].as_str().is_some_and(|uid| Some(uid) != claim.uid().as_deref()) => {}
        Some(_) if claim.status.is_none() => {
            let reference = json!({ "claimRef": claim.object_ref(&()) });
            api.apply("persistentvolumes", &name, json!({ "spec": reference, "status": { "phase": "Bound" } }));
            let binding = json!({ "spec": { "volumeName": name }, "status": { "phase": "Bound" } });
            api.apply("persistentvolumeclaims", &format!("{namespace}/{}", claim.name_any()), binding);
        }
        Some(disk) if disk["spec"]["capacity"] != capacity => {
            let request =
                csi::ControllerExpandVolumeRequest { volume_id: name.clone(), capacity_range, ..Default::default() };
            csi.controller_expand_volume(Request::new(request)).await?;
            api.apply("persistentvolumes", &name, json!({ "spec": { "capacity": capacity } }));
        }
        Some(_) | None => {}
    }
    Ok(())
}

fn clone_of(api: &ApiServer, claim: &str) -> csi::VolumeContentSource {
    let volume_id =
        api.get("persistentvolumeclaims", claim).unwrap()["spec"]["volumeName"].as_str().unwrap().to_owned();
    csi::VolumeContentSource { r#type: Some(Type::Volume(VolumeSource { volume_id })) }
}

/// Releases the PersistentVolumes of deleted claims, and deletes those that are not retained.
async fn reclaim(api: &ApiServer, csi: &Controller) {
    for disk in api.list("persistentvolumes") {
        let claims = api.list("persistentvolumeclaims");
        if claims.iter().any(|claim| claim["metadata"]["uid"] == disk["spec"]["claimRef"]["uid"]) {
            continue;
        }
        let name = disk["metadata"]["name"].as_str().unwrap();
        api.apply("persistentvolumes", name, json!({ "status": { "phase": "Released" } }));
        let request = Request::new(csi::DeleteVolumeRequest { volume_id: name.to_owned(), ..Default::default() });
        if disk["spec"]["persistentVolumeReclaimPolicy"] != "Delete" {
            continue;
        }
        if let Err(refusal) = csi.delete_volume(request).await {
            api.apply("persistentvolumes", name, json!({ "status": { "message": refusal.message() } }));
        } else {
            api.delete("persistentvolumes", name);
        }
    }
}
