//! Reads what one reconcile of a Volume needs from Kubernetes and from the storage cluster. I/O.

use holdfast_crds::Volume;
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::{calls, v1};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};

use super::error::VolumeError;
use super::plan::{self, Cluster, DesiredVolume, Observed};
use super::status::{self, Seen};
use crate::context::{Context, Running};
use crate::former_hosts;

/// The storage cluster is asked only if the object may have a volume there.
///
/// # Errors
/// The API server refused a request.
pub async fn observe(context: &Context, object: &Volume) -> Result<(Observed, Option<Running>), VolumeError> {
    let running = context.running(&object.spec.cluster_ref);
    let cluster = match &running {
        None => Cluster::NotReady,
        Some(running) if running.paused => Cluster::Paused,
        Some(running) => Cluster::Ready { default_replicas: running.default_replicas },
    };
    let mut observed = Observed { cluster, volume: Ok(None), needed_by: None, former_hosts: Vec::new() };
    if let Some(running) = &running
        && let Some(desired) = plan::desired_of(object, observed.cluster)
    {
        if plan::is_deleting(object) {
            observed.needed_by = needed_by(context, object).await?;
        }
        observed.volume = get(&running.client, &desired).await.map_err(|error| (&error).into());
        if let Ok(Some(volume)) = &observed.volume
            && let Some(former_id) = plan::replaced_id(&desired, volume)
        {
            observed.former_hosts = former_hosts::attached_hosts(context, former_id).await?;
        }
    }
    Ok((observed, running))
}

/// Reads from the API server, not from a cache, because the PersistentVolume may have been released a moment ago.
async fn needed_by(context: &Context, volume: &Volume) -> Result<Option<String>, VolumeError> {
    let disks: Api<PersistentVolume> = Api::all(context.client.clone());
    let name = volume.name_any();
    // PersistentVolumes that the CSI driver creates have the name of their Volume; those that people write can have
    // any name.
    let disks = match disks.get_opt(&name).await? {
        Some(disk) => vec![disk],
        None => disks.list(&ListParams::default()).await?.items,
    };
    Ok(plan::needed_by(&disks, &name))
}

/// Finds the volume by its identifier if that is known, since its name may belong to another volume by now; then by
/// name. The holders of a share are its hosts.
pub async fn get(client: &Client, desired: &DesiredVolume) -> Result<Option<v1::Volume>, CallError> {
    for id_or_name in desired.known_id.iter().chain([&desired.name]) {
        // A copy of an object has the identifier of the original, whose volume it must neither change nor delete.
        if let Some(volume) = calls::volume(client, id_or_name).await?.filter(|volume| volume.name == desired.name) {
            return Ok(Some(client.with_hosts(volume).await));
        }
    }
    Ok(None)
}

/// Disk space of the volume, if a new measurement is due. No reconcile waits for it: a failed request is repeated
/// later.
pub async fn usage(
    client: &Client,
    object: &Volume,
    seen: &Seen,
    now: Timestamp,
) -> Option<v1::GetVolumeUsageResponse> {
    let volume = seen.volume.as_ref().filter(|volume| status::needs_usage(object, volume, now))?;
    let request = v1::GetVolumeUsageRequest { volume_id: volume.volume_id.clone() };
    let answer = client.call_volume(&volume.volume_id, |mut node| {
        let request = request.clone();
        async move { node.get_volume_usage(request).await }
    });
    answer
        .await
        .inspect_err(
            |error| tracing::debug!(%error, volume = volume.name, "failed to read the disk usage of the volume"),
        )
        .ok()
}
