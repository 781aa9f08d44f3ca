//! Finds the volume and the snapshot that a VolumeBackup is made of.

use holdfast_crds::ClusterRef;
use holdfast_crds::names::CSI_DRIVER;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::{calls, v1};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::runtime::reflector::ObjectRef;

use crate::context::Context;
use crate::pods;

/// The objects of one namespace, and the storage cluster of a store.
pub struct Sources<'a> {
    pub context: &'a Context,
    pub namespace: &'a str,
    pub cluster: ClusterRef,
    pub client: Client,
}

/// The snapshot behind a VolumeSnapshot.
pub struct Snapshot {
    pub id: String,
    /// The claim may have been deleted, or replaced by another one of that name.
    pub claim: Option<String>,
    pub volume_mode: String,
}

fn invalid(message: String) -> Obstacle {
    Obstacle::new(Reason::InvalidSource, message)
}

pub fn not_ready(error: impl ToString) -> Obstacle {
    Obstacle::new(Reason::SourceNotReady, error)
}

pub fn snapshot_kind(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", kind))
}

impl Sources<'_> {
    pub async fn claim(&self, name: &str) -> Result<Option<PersistentVolumeClaim>, Obstacle> {
        Api::namespaced(self.context.client.clone(), self.namespace).get_opt(name).await.map_err(not_ready)
    }

    /// The pods that use a claim, and have not ended.
    pub async fn pods(&self, claim: &str) -> Result<Vec<String>, Obstacle> {
        let pods = Api::<Pod>::namespaced(self.context.client.clone(), self.namespace);
        let running = ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed");
        let pods = pods.list(&running).await.map_err(not_ready)?.items;
        Ok(pods::by_claim(&pods).remove(claim).unwrap_or_default())
    }

    /// The volume of a claim, with a leader.
    pub async fn volume_of(&self, name: &str) -> Result<v1::Volume, Obstacle> {
        let claim = self.claim(name).await?.ok_or_else(|| invalid(format!("the claim {name} does not exist")))?;
        let is_bound = claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
        let disk = claim.spec.and_then(|spec| spec.volume_name).filter(|_| is_bound);
        let disk = disk.ok_or_else(|| not_ready(format!("the claim {name} is not bound yet")))?;
        let disk = Api::<PersistentVolume>::all(self.context.client.clone()).get(&disk).await.map_err(not_ready)?;
        let source = disk.spec.and_then(|spec| spec.csi).filter(|source| source.driver == CSI_DRIVER);
        let handle = source.ok_or_else(|| invalid(format!("the claim {name} is no volume of Holdfast")))?.volume_handle;
        let object = self.context.volumes.get().and_then(|volumes| volumes.get(&ObjectRef::new(&handle)));
        let Some(object) = object else {
            // The object is created again only if the storage cluster has the volume.
            self.volume(&handle).await?;
            return Err(not_ready(format!("the Volume {handle} does not exist")));
        };
        if object.spec.cluster_ref != self.cluster {
            return Err(invalid(format!("the claim {name} belongs to another StorageCluster than the store")));
        }
        self.volume(object.status.as_ref().and_then(|status| status.volume_id.as_deref()).unwrap_or(&handle)).await
    }

    /// A volume with a leader, since only that knows its snapshots.
    pub async fn volume(&self, id: &str) -> Result<v1::Volume, Obstacle> {
        let volume = calls::volume(&self.client, id).await.map_err(not_ready)?;
        let volume = volume.filter(|volume| volume.state() != v1::VolumeState::Deleting);
        let volume = volume.ok_or_else(|| invalid(format!("the volume {id} was deleted")))?;
        let name = &volume.name;
        if volume.leader_node_id.is_empty() {
            return Err(not_ready(format!(
                "volume {name} has no quorum; `kubectl holdfast explain volume {name}` says why"
            )));
        }
        if volume.labels.contains_key(RESTORE_LABEL) {
            return Err(not_ready(format!("volume {name} is still being restored")));
        }
        if volume.is_held_by_mirror() {
            return Err(not_ready(format!("a mirror holds volume {name}, because this site is not its primary")));
        }
        Ok(volume)
    }

    pub async fn snapshot_of(&self, name: &str) -> Result<Snapshot, Obstacle> {
        let client = &self.context.client;
        let snapshots: Api<DynamicObject> =
            Api::namespaced_with(client.clone(), self.namespace, &snapshot_kind("VolumeSnapshot"));
        let snapshot = snapshots.get_opt(name).await.map_err(not_ready)?;
        let snapshot = snapshot.ok_or_else(|| invalid(format!("the VolumeSnapshot {name} does not exist")))?;
        let waits = || not_ready(format!("the VolumeSnapshot {name} is not ready yet"));
        let content = snapshot.data["status"]["boundVolumeSnapshotContentName"].as_str().ok_or_else(waits)?;
        let contents: Api<DynamicObject> = Api::all_with(client.clone(), &snapshot_kind("VolumeSnapshotContent"));
        let content = contents.get(content).await.map_err(not_ready)?.data;
        let is_its = content["spec"]["volumeSnapshotRef"]["uid"].as_str() == snapshot.metadata.uid.as_deref();
        let handle = content["status"]["snapshotHandle"].as_str().filter(|_| is_its).ok_or_else(waits)?;
        if content["spec"]["driver"] != CSI_DRIVER || !handle.contains('@') {
            return Err(invalid(format!("the VolumeSnapshot {name} is not a snapshot in the storage cluster")));
        }
        let claim = snapshot.data["spec"]["source"]["persistentVolumeClaimName"].as_str().map(str::to_owned);
        // What a user of a raw device has written must never be mounted, so an unknown mode counts as that.
        let volume_mode = content["spec"]["sourceVolumeMode"].as_str().unwrap_or("Block").to_owned();
        Ok(Snapshot { id: handle.to_owned(), claim, volume_mode })
    }
}
