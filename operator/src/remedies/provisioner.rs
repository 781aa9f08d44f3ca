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
use holdfast_testkit_kubernetes::api_server::ApiServer;
use holdfast_wire_api::cluster_client::Client;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;
use tonic::{Request, Status};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(api: ApiServer, cluster: ClusterRef, client: Client, replicas: u8) {
    let inner = Inner::new(cluster, replicas.into(), api.client(), Cluster::with_client(client));
    tokio::spawn(restores::keep(Arc::clone(&inner)));
    let csi = Controller::new(inner, Arc::default());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for claim in api.list("persistentvolumeclaims") {
            if claim["spec"]["storageClassName"] == "holdfast"
                && let Err(status) = provide(&api, &csi, serde_json::from_value(claim).unwrap()).await
            {
                println!("the CSI controller refuses: {}", status.message());
            }
        }
        reclaim(&api, &csi).await;
    }
}

/// Takes the next step for a claim: creates its volume, binds it, or grows it.
async fn provide(api: &ApiServer, csi: &Controller, claim: PersistentVolumeClaim) -> Result<(), Status> {
    let name = format!("pvc-{}", claim.uid().unwrap());
    let namespace = claim.namespace().unwrap();
    let spec = claim.spec.clone().unwrap();
    let bytes = quantity::bytes(&spec.resources.unwrap().requests.unwrap()["storage"]).unwrap();
    let capacity = json!({ "storage": quantity::exact(bytes) });
    let capacity_range = Some(csi::CapacityRange { required_bytes: bytes.cast_signed(), limit_bytes: 0 });
    match api.get("persistentvolumes", &name) {
        None if spec.data_source_ref.is_none() => {
            let capability = csi::VolumeCapability {
                access_type: Some(AccessType::Block(BlockVolume {})),
                access_mode: Some(AccessMode { mode: access_mode::Mode::SingleNodeWriter.into() }),
            };
            let about = [("name", claim.name_any()), ("namespace", namespace)];
            let request = csi::CreateVolumeRequest {
                name: name.clone(),
                capacity_range,
                volume_capabilities: vec![capability],
                parameters: about.map(|(key, value)| (format!("csi.storage.k8s.io/pvc/{key}"), value)).into(),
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
        Some(_) if spec.volume_name.is_none() => {
            api.apply("persistentvolumes", &name, json!({ "status": { "phase": "Bound" } }));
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
