//! Group snapshots: snapshots of several volumes at the same point in time. A group consists only of its snapshots: the
//! part of their identifiers after the `@` is the same, and identifies the group.

use std::sync::Arc;

use holdfast_wire_api::v1;
use tonic::{Request, Response, Status};

use super::error::ControllerError;
use super::snapshots::{check_class, csi_snapshot};
use super::{Controller, Inner, present, volume_id};
use crate::csi::group_controller_server::GroupController;
use crate::csi::group_controller_service_capability::{self, rpc::Type};
use crate::csi::{self, VolumeGroupSnapshot};

impl Inner {
    async fn create_group(
        &self,
        request: csi::CreateVolumeGroupSnapshotRequest,
    ) -> Result<VolumeGroupSnapshot, ControllerError> {
        check_class(&request.parameters)?;
        let mut volumes = Vec::new();
        for name in &request.source_volume_ids {
            let volume = self.must_volume(name).await?;
            if self.of_cluster(&volume).await?.is_some_and(|volume| volume.is_held_by_mirror()) {
                return Err(ControllerError::HeldByMirror(name.clone()));
            }
            volumes.push(volume_id(&volume).ok_or_else(|| ControllerError::NotCreated(name.clone()))?.to_owned());
        }
        // To a CO, a name belongs to one group only, whatever its volumes are.
        let of_name = v1::ListSnapshotsRequest { name: request.name.clone(), ..v1::ListSnapshotsRequest::default() };
        let taken = self.cluster.snapshots(of_name).await?.snapshots;
        if let Some(other) = taken.into_iter().find(|snapshot| !volumes.contains(&snapshot.volume_id)) {
            return Err(ControllerError::OtherSource { name: request.name, volume: other.volume_name });
        }
        let snapshots = self.cluster.create_group_snapshot(volumes, request.name.clone()).await?;
        group(snapshots).ok_or(ControllerError::UnknownGroup(request.name))
    }

    async fn delete_group(&self, id: &str, snapshots: &[String]) -> Result<(), ControllerError> {
        for snapshot in self.of_group(id, snapshots).await? {
            self.delete_snapshot(&snapshot.snapshot_id).await?;
        }
        Ok(())
    }

    /// The group's existing snapshots. If `named` is empty, all volumes are searched.
    async fn of_group(&self, id: &str, named: &[String]) -> Result<Vec<v1::Snapshot>, ControllerError> {
        let mut found = Vec::new();
        for snapshot in named {
            if group_of(snapshot) != Some(id) {
                return Err(ControllerError::OtherGroup { snapshot: snapshot.clone(), group: id.to_owned() });
            }
            found.extend(self.snapshot(snapshot).await?);
        }
        let mut request = v1::ListSnapshotsRequest::default();
        while named.is_empty() {
            let page = self.cluster.snapshots(request.clone()).await?;
            found.extend(page.snapshots.into_iter().filter(|snapshot| group_of(&snapshot.snapshot_id) == Some(id)));
            if page.next.is_empty() {
                break;
            }
            request.after = page.next;
        }
        Ok(found)
    }
}

#[tonic::async_trait]
impl GroupController for Controller {
    async fn group_controller_get_capabilities(
        &self,
        _: Request<csi::GroupControllerGetCapabilitiesRequest>,
    ) -> Result<Response<csi::GroupControllerGetCapabilitiesResponse>, Status> {
        let r#type = Type::CreateDeleteGetVolumeGroupSnapshot.into();
        let rpc = group_controller_service_capability::Type::Rpc(group_controller_service_capability::Rpc { r#type });
        let capability = csi::GroupControllerServiceCapability { r#type: Some(rpc) };
        Ok(Response::new(csi::GroupControllerGetCapabilitiesResponse { capabilities: vec![capability] }))
    }

    async fn create_volume_group_snapshot(
        &self,
        request: Request<csi::CreateVolumeGroupSnapshotRequest>,
    ) -> Result<Response<csi::CreateVolumeGroupSnapshotResponse>, Status> {
        let request = request.into_inner();
        // No volume name contains a space.
        let lock = format!("snapshot {}", request.name);
        self.work("CreateVolumeGroupSnapshot", lock, |inner| async move {
            present("name", &request.name)?;
            present("source_volume_ids", request.source_volume_ids.first().map_or("", String::as_str))?;
            let group_snapshot = Some(inner.create_group(request).await?);
            Ok(csi::CreateVolumeGroupSnapshotResponse { group_snapshot })
        })
        .await
    }

    async fn delete_volume_group_snapshot(
        &self,
        request: Request<csi::DeleteVolumeGroupSnapshotRequest>,
    ) -> Result<Response<csi::DeleteVolumeGroupSnapshotResponse>, Status> {
        let csi::DeleteVolumeGroupSnapshotRequest { group_snapshot_id: id, snapshot_ids, .. } = request.into_inner();
        self.work("DeleteVolumeGroupSnapshot", id.clone(), |inner| async move {
            present("group_snapshot_id", &id)?;
            inner.delete_group(&id, &snapshot_ids).await?;
            Ok(csi::DeleteVolumeGroupSnapshotResponse {})
        })
        .await
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<csi::GetVolumeGroupSnapshotRequest>,
    ) -> Result<Response<csi::GetVolumeGroupSnapshotResponse>, Status> {
        let csi::GetVolumeGroupSnapshotRequest { group_snapshot_id: id, snapshot_ids, .. } = request.into_inner();
        let get = |inner: Arc<Inner>, id: String| async move {
            present("group_snapshot_id", &id)?;
            let group_snapshot = group(inner.of_group(&id, &snapshot_ids).await?);
            let group_snapshot = Some(group_snapshot.ok_or(ControllerError::UnknownGroup(id))?);
            Ok(csi::GetVolumeGroupSnapshotResponse { group_snapshot })
        };
        self.inspect("GetVolumeGroupSnapshot", id.clone(), |inner| get(inner, id)).await
    }
}

fn group_of(snapshot_id: &str) -> Option<&str> {
    snapshot_id.split_once('@').map(|(_, group)| group)
}

/// `None` if there are no snapshots.
fn group(snapshots: Vec<v1::Snapshot>) -> Option<VolumeGroupSnapshot> {
    let id = group_of(&snapshots.first()?.snapshot_id)?.to_owned();
    let member = |snapshot| csi::Snapshot { group_snapshot_id: id.clone(), ..csi_snapshot(snapshot) };
    let snapshots: Vec<csi::Snapshot> = snapshots.into_iter().map(member).collect();
    let ready_to_use = snapshots.iter().all(|snapshot| snapshot.ready_to_use);
    let creation_time = snapshots[0].creation_time;
    Some(VolumeGroupSnapshot { group_snapshot_id: id, snapshots, creation_time, ready_to_use })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_ready_once_all_its_snapshots_are() {
        let one = |volume: &str, ready| v1::Snapshot {
            snapshot_id: format!("{volume}@s"),
            ready,
            created_unix_ms: 1,
            ..v1::Snapshot::default()
        };
        let made = group(vec![one("a", true), one("b", false)]).unwrap();
        assert_eq!((made.group_snapshot_id.as_str(), made.ready_to_use), ("s", false));
        assert!(made.snapshots.iter().all(|snapshot| snapshot.group_snapshot_id == "s"));
        assert!(group(vec![one("a", true)]).unwrap().ready_to_use);
        assert_eq!(group(Vec::new()), None);
    }
}
