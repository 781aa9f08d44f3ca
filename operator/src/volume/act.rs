//! Executes the step that a plan chose, and reads the volume again afterwards. I/O.

use holdfast_crds::names::{VOLUME_FINALIZER, VOLUME_ID};
use holdfast_crds::{Service, Volume, VolumeStatus};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::{BYTES_PER_INODE_LABEL, PORT_LABEL, Part, SERVICE_LABEL, service_label};
use holdfast_wire_api::cluster_client::{CallError, Client, Times};
use holdfast_wire_api::{calls, v1};
use kube::api::{Api, PostParams};
use kube::api::{Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

use super::error::VolumeError;
use super::observe::get;
use super::plan::{self, DesiredVolume, Observed, Step, Trouble};
use super::status::Seen;
use super::{content, policy, ports};
use crate::context::{Context, Running};
use crate::{apply, former_hosts};

/// Executes a step that concerns the storage cluster. If that deletes the volume completely, the step in the result is
/// [`Step::Release`].
pub async fn act(context: &Context, object: &Volume, observed: Observed, running: Option<Running>, step: Step) -> Seen {
    let desired = plan::desired_of(object, observed.cluster);
    let volume = observed.volume.ok().flatten().filter(|volume| step.is_about(volume));
    let mut seen = Seen { volume, step: Some(step), ..Seen::default() };
    let (Some(desired), Some(running)) = (desired, running) else { return seen };
    match change(context, object, &desired, &running, &mut seen).await {
        Ok(()) => {}
        // The storage cluster finishes that change first; the volume's status shows its progress.
        Err(error) if error.reason() == Some(Reason::ChangeUnderWay) => {}
        Err(error) if error.reason() == Some(Reason::MakingRoom) => {
            seen.obstacle = Some(Obstacle::new(Reason::MakingRoom, error.to_string()));
        }
        Err(error) => seen.trouble = Some(Trouble::from(&error)),
    }
    // Only speed depends on it, so a failure is no state of the object.
    if let (Some(Step::Idle), Some(volume)) = (&seen.step, &seen.volume)
        && let Some(request) = policy::to_follow(&desired.placement, volume, &running.nodes_by_kube_node)
        && let Err(error) = calls::set_policy(&running.client, &request).await
    {
        tracing::info!(%error, volume = volume.name, "no replica can follow the pod yet");
    }
    seen
}

/// Sends the requests of the step to the storage cluster.
async fn change(
    context: &Context,
    object: &Volume,
    desired: &DesiredVolume,
    running: &Running,
    seen: &mut Seen,
) -> Result<(), CallError> {
    let client = &running.client;
    match seen.step.clone() {
        Some(Step::Create) => {
            let mut request = create_request(desired, running, object);
            seen.obstacle = content::prepare(context, object, &mut request).await.err();
            if seen.obstacle.is_some() {
                return Ok(());
            }
            if Part::of(&request.labels).is_some_and(Part::has_port) {
                let port = ports::reserve(context, &object.spec.cluster_ref, client, &desired.name).await?;
                request.labels.insert(PORT_LABEL.to_owned(), port.to_string());
            }
            create(client, &request).await?;
        }
        Some(Step::Idle) if content::tend(context, object, client, seen).await => {}
        // These states can last for months, and snapshots need the key as the volume does.
        Some(Step::Blocked { .. } | Step::Stuck { .. }) if content::tend_key(context, object, client, seen).await => {}
        Some(Step::Detach { volume_id, epoch }) => calls::detach(client, &volume_id, epoch).await?,
        Some(Step::Grow { volume_id, size_bytes }) => drop(calls::resize(client, &volume_id, size_bytes).await?),
        Some(Step::SetPolicy(request)) => calls::set_policy(client, &request).await?,
        Some(Step::SetReplicas { volume_id, replicas }) => set_replicas(client, &volume_id, replicas).await?,
        Some(Step::SetLimits { volume_id, limits }) => set_limits(client, &volume_id, limits).await?,
        Some(Step::DropReplaced { volume_id, hosts }) => {
            former_hosts::drop_on(context, &object.spec.cluster_ref, &volume_id, &hosts).await;
            return Ok(());
        }
        Some(Step::Delete { volume }) => {
            if delete(client, &volume).await? {
                seen.step = Some(Step::Release);
            }
            return Ok(());
        }
        _ => return Ok(()),
    }
    seen.volume = get(client, desired).await?;
    Ok(())
}

/// Somebody deleted the object of a volume that is in use. The object is removed, and a successor is created.
///
/// # Errors
/// The API server refused to remove the finalizer.
pub async fn keep(context: &Context, volume: &Volume, volume_id: &str, owner: &str) -> Result<(), VolumeError> {
    let volumes: Api<Volume> = Api::all(context.client.clone());
    // The successor has the same name, so the finalizer cannot wait for the end of the reconcile.
    apply::finalize(&volumes, volume, VOLUME_FINALIZER, false).await?;
    let name = volume.name_any();
    tracing::warn!(volume = name, owner, "the object of a volume in use was deleted, keeping the volume");
    match volumes.create(&PostParams::default(), &plan::successor(volume, volume_id)).await {
        Ok(successor) => {
            let message = format!(
                "this object was deleted while {owner} uses the volume. The volume was kept with its data, and the \
                 object was created again. To delete the volume, delete its claim"
            );
            context.warn(&successor.object_ref(&()), Reason::VolumeKept, "Delete", &message).await;
        }
        // Fails while the CRD is being deleted, or while other finalizers keep the old object: `adopt` creates the
        // object later.
        Err(error) => {
            tracing::info!(%error, volume = name, "cannot create the object of a volume in use again yet, retrying \
                                                   later")
        }
    }
    Ok(())
}

/// Records the identifier where it outlasts a restore of the object, before the status lets anybody use the volume. Velero
/// is asked to leave the object out, since `adopt` creates it again if the volume exists.
///
/// # Errors
/// The API server refused the request.
pub async fn note_identifier(context: &Context, volume: &Volume, status: &VolumeStatus) -> Result<(), kube::Error> {
    let id = status.volume_id.as_ref().filter(|id| volume.annotations().get(VOLUME_ID) != Some(id));
    let Some(id) = id.filter(|_| !plan::is_deleting(volume)) else { return Ok(()) };
    let labels = json!({ "velero.io/exclude-from-backup": "true" });
    let patch = json!({ "metadata": { "uid": volume.uid(), "annotations": { VOLUME_ID: id }, "labels": labels } });
    let volumes: Api<Volume> = Api::all(context.client.clone());
    apply::ignore_missing(
        volumes.patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await.map(drop),
    )
}

fn create_request(desired: &DesiredVolume, running: &Running, object: &Volume) -> v1::CreateVolumeRequest {
    let preferred = &object.spec.placement.preferred_nodes;
    let nodes = preferred.iter().filter_map(|kube_node| running.nodes_by_kube_node.get(kube_node).cloned());
    let annotations = object.metadata.annotations.iter().flatten();
    let labels = annotations
        .filter(|(key, _)| key.starts_with("holdfast.dev/pv") || *key == BYTES_PER_INODE_LABEL)
        .filter(|(_, value)| !value.is_empty() && value.len() <= 256)
        .map(|(key, value)| (key.clone(), value.clone()));
    let labels = labels.chain(desired.service.map(|service| label_of(service, &desired.name, object)));
    let source = desired.source.clone().unwrap_or_default();
    v1::CreateVolumeRequest {
        name: desired.name.clone(),
        size_bytes: desired.size_bytes,
        logical_block_bytes: desired.block_bytes,
        replicas: desired.replicas,
        wait_ready: true,
        preferred_nodes: nodes.take(desired.replicas as usize).collect(),
        spread: desired.spread.to_owned(),
        labels: labels.collect(),
        from_snapshot: source.snapshot.unwrap_or_default(),
        from_volume: source.volume.unwrap_or_default(),
        wrapped_key: String::new(),
        policy: policy::of_new_volume(&desired.placement),
    }
}

/// Without an annotation that names its part, the volume is the first one of a service with its own name.
fn label_of(service: Service, name: &str, object: &Volume) -> (String, String) {
    let pool = service.kind().pool();
    match service.object().and_then(|kind| object.annotations().get(kind.part_label?)) {
        Some(part) => (SERVICE_LABEL.to_owned(), format!("{pool}/{part}")),
        None => service_label(pool, name),
    }
}

async fn create(client: &Client, request: &v1::CreateVolumeRequest) -> Result<(), CallError> {
    // Creating replicas takes longer than other requests, so this one has the default time limit, not a shorter one.
    let patient = client.clone().with_times(Times { call: Times::default().call, ..client.times() });
    patient
        .call(|mut cluster| {
            let request = request.clone();
            async move { cluster.create_volume(request).await }
        })
        .await
        .map(|_| ())
}

async fn set_replicas(client: &Client, volume_id: &str, replicas: u32) -> Result<(), CallError> {
    let request = v1::SetVolumeReplicasRequest { volume: volume_id.to_owned(), replicas, expected_generation: 0 };
    client
        .call(|mut cluster| {
            let request = request.clone();
            async move { cluster.set_volume_replicas(request).await }
        })
        .await
        .map(|_| ())
}

async fn set_limits(client: &Client, volume_id: &str, limits: v1::VolumeLimits) -> Result<(), CallError> {
    let volume = volume_id.to_owned();
    let limits = Some(limits);
    let request = v1::SetVolumeLimitsRequest { volume, limits, expected_generation: 0 };
    client
        .call(|mut cluster| {
            let request = request.clone();
            async move { cluster.set_volume_limits(request).await }
        })
        .await
        .map(|_| ())
}

/// Returns whether the volume is deleted completely.
async fn delete(client: &Client, volume: &str) -> Result<bool, CallError> {
    let request = v1::DeleteVolumeRequest { volume: volume.to_owned(), ..Default::default() };
    client
        .call(|mut cluster| {
            let request = request.clone();
            async move { cluster.delete_volume(request).await }
        })
        .await
        .map(|answer| answer.gone)
}
