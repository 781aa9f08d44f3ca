//! Grows a volume, if need be after replicas have moved to make room.

use std::time::Duration;

use holdfast_crds::quantity;
use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use tokio::time::Instant;
use tonic::Code;

use super::cluster::ClusterError;
use super::error::ControllerError;
use super::spec::{SIZE_BYTES_MIN, Sizes};
use super::{Inner, bytes_of, outcome, present, signed};
use crate::capability::Access;
use crate::csi;

const RESIZE_AGAIN_AFTER: Duration = Duration::from_secs(1);

impl Inner {
    pub(super) async fn expand(
        &self,
        request: csi::ControllerExpandVolumeRequest,
    ) -> Result<csi::ControllerExpandVolumeResponse, ControllerError> {
        let name = request.volume_id;
        present("volume_id", &name)?;
        if request.capacity_range.is_none() {
            return Err(ControllerError::Missing("capacity_range"));
        }
        let block = match &request.volume_capability {
            Some(capability) => Access::of(Some(capability))?.is_block(),
            None => false,
        };
        let sizes = Sizes::of(request.capacity_range.as_ref(), SIZE_BYTES_MIN)?;
        let volume = self.must_volume(&name).await?;
        let limit = request.capacity_range.map(|range| range.limit_bytes).unwrap_or_default();
        let now = bytes_of(&volume);
        if limit > 0 && now > limit.unsigned_abs() {
            return Err(ControllerError::Shrink { now, limit: limit.unsigned_abs() });
        }
        // An earlier request may still be in progress, and cannot be undone.
        let desired = sizes.bytes.max(quantity::bytes(&volume.spec.size).unwrap_or_default());
        if desired > now {
            let cluster_volume =
                self.of_cluster(&volume).await?.ok_or_else(|| ControllerError::NotCreated(name.clone()))?;
            // A size in the object's spec cannot be reduced again, so it is changed only if there is enough space.
            match self.check_space(&cluster_volume, desired).await {
                Err(lack @ ControllerError::NoSpace { .. }) => {
                    self.grow_with_moves(&cluster_volume, desired, lack).await?
                }
                checked => checked?,
            }
            self.objects.grow(&name, desired).await?;
        }
        let bytes = self.objects.done(&name, outcome::of).await?;
        Ok(csi::ControllerExpandVolumeResponse {
            capacity_bytes: signed(bytes),
            // A raw device grows automatically, and the server of a share grows its file system. No pod mounts a
            // standby, whose file system is grown at the primary, and the resizer would wait for one.
            node_expansion_required: !block && volume.spec.service.is_none() && !outcome::is_held_by_mirror(&volume),
        })
    }

    /// Checks that every disk with a replica has space for the growth of the volume.
    async fn check_space(&self, volume: &v1::Volume, bytes: u64) -> Result<(), ControllerError> {
        let growth = bytes.saturating_sub(volume.size_bytes);
        let nodes = self.cluster.nodes().await?;
        for replica in &volume.replicas {
            let disk = nodes.iter().flat_map(|node| &node.disks).find(|disk| disk.disk_id == replica.disk_id);
            // A replica on a lost disk, or on one that is being removed, is replaced elsewhere and need not fit here.
            let Some(space) = disk.map(|disk| disk.placeable_bytes) else { continue };
            if space < growth {
                let node = replica.node_name.clone();
                let disk = replica.disk_id.clone();
                return Err(ControllerError::NoSpace { node, disk, space, growth });
            }
        }
        Ok(())
    }

    /// Grows the volume in the storage cluster. `lack` is the error if no moves can make the room.
    async fn grow_with_moves(
        &self,
        volume: &v1::Volume,
        bytes: u64,
        lack: ControllerError,
    ) -> Result<(), ControllerError> {
        let until = Instant::now() + self.objects.patience;
        loop {
            let refusal = match self.cluster.resize(&volume.volume_id, bytes).await {
                Err(ClusterError::Call(refusal @ CallError::Refused { code: Code::FailedPrecondition, .. })) => refusal,
                answer => return Ok(answer?),
            };
            if !matches!(refusal.reason(), Some(Reason::MakingRoom | Reason::ChangeUnderWay)) {
                return Err(lack);
            }
            if Instant::now() >= until {
                // With this code, the resizer repeats the call.
                let name = volume.name.clone();
                return Err(ControllerError::Refused { name, code: Code::Unavailable, message: refusal.to_string() });
            }
            tokio::time::sleep(RESIZE_AGAIN_AFTER).await;
        }
    }
}
