//! Carries out a [`Step`]. Each can be repeated, and fails with a conflict if its object has changed since it was observed.

use anyhow::{Context as _, Result, ensure};
use holdfast_crds::names::{CSI_DRIVER, VOLUME_CLAIM};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams, Preconditions,
};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::decision::{Phase, Side, Step};
use super::objects::manifest_of;
use super::observation::{Apis, Observation, RETAIN, controller_of, is_bound_to, reclaim_policy, volume_of};
use super::record::{Controller, MIGRATED, MIGRATION, Record, Target};
use crate::kubernetes::delete;

/// Stores the record of a new migration, and in the same request retains its source.
pub async fn begin(apis: &Apis, source: &PersistentVolume, record: &Record, parameters: &PatchParams) -> Result<()> {
    let patch = json!({
        "metadata": {
            "resourceVersion": source.resource_version(),
            "labels": { MIGRATION: record.namespace() },
            "annotations": { MIGRATION: serde_json::to_string(record)? },
        },
        "spec": { "persistentVolumeReclaimPolicy": RETAIN },
    });
    apis.volumes.patch(&source.name_any(), parameters, &Patch::Merge(patch)).await?;
    Ok(())
}

/// Returns what was done, as a sentence for the user.
pub async fn carry_out(apis: &Apis, observed: &Observation, step: &Step) -> Result<String> {
    const OBSERVED: &str = "the step is about an object that was observed";
    let objects = observed.objects();
    let record = &observed.record;
    let create = PostParams::default();
    Ok(match step {
        Step::Enter(phase) => enter(apis, observed, phase).await?,
        Step::CreateTemporaryClaim => {
            apis.claims.create(&create, &objects.temporary_claim()).await?;
            format!("created a temporary claim of {} in the class {}", record.size.0, record.class)
        }
        Step::DeleteTemporaryClaim => {
            delete(&apis.claims, observed.temporary_claim.as_ref().expect(OBSERVED)).await?;
            "deleted the temporary claim".into()
        }
        Step::StartCopy(pass) => {
            apis.pods.create(&create, &objects.copy_pod(*pass)).await?;
            format!("started the {} copy", pass.ordinal())
        }
        Step::DeleteCopy(pass) => {
            delete(&apis.pods, observed.copy_pod(*pass).expect(OBSERVED)).await?;
            format!("deleted the pod of the {} copy", pass.ordinal())
        }
        Step::CreateFence => create_fence(apis, observed).await?,
        Step::DeleteFence => delete_fence(apis, observed).await?,
        Step::StopApplication => stop_application(apis, observed).await?,
        Step::WakeControllers => wake_controllers(apis, observed).await?,
        Step::Retain(side) => {
            let name =
                patch_spec(apis, volume(observed, *side), json!({ "persistentVolumeReclaimPolicy": RETAIN })).await?;
            format!("protected the volume {name} from deletion")
        }
        Step::Reserve(side) => {
            let reference = json!({ "namespace": record.namespace(), "name": record.claim_name(), "uid": null, "resourceVersion": null });
            let name = patch_spec(apis, volume(observed, *side), json!({ "claimRef": reference })).await?;
            format!("reserved the volume {name} for the claim")
        }
        Step::DeleteClaim => delete_claim(apis, observed, observed.claim.as_ref().expect(OBSERVED)).await?,
        Step::CreateClaim(side) => {
            let name = volume(observed, *side).name_any();
            let claim = match side {
                Side::Source => objects.source_claim(&name),
                Side::Target => objects.target_claim(Some(&name)),
            };
            apis.claims.create(&create, &claim).await?;
            format!("created the claim again, with the volume {name}")
        }
        Step::RestoreTargetPolicy | Step::ReleaseTarget => {
            let policy = &record.target.as_ref().expect(OBSERVED).policy;
            let mut spec = json!({ "persistentVolumeReclaimPolicy": policy });
            if *step == Step::ReleaseTarget {
                // No claim has this identifier, so Kubernetes takes the volume for released.
                spec["claimRef"] = json!({ "name": objects.name, "uid": observed.source.uid() });
            }
            let name = patch_spec(apis, volume(observed, Side::Target), spec).await?;
            format!("gave the volume {name} the reclaim policy {policy} again")
        }
        Step::End => end(apis, observed).await?,
    })
}

async fn enter(apis: &Apis, observed: &Observation, phase: &Phase) -> Result<String> {
    let mut record = Record { phase: phase.clone(), ..observed.record.clone() };
    if record.phase == Phase::Switching && record.target.is_none() {
        let claim = observed.temporary_claim.as_ref().context("the temporary claim is gone")?;
        let name = volume_of(claim).context("the temporary claim has no volume")?;
        let volume = apis.volumes.get(name).await?;
        // Users of the namespace can create a claim that names the volume of somebody else.
        ensure!(is_bound_to(&volume, claim), "the volume {name} does not belong to the temporary claim");
        let policy = reclaim_policy(&volume).to_owned();
        record.target = Some(Target { volume: name.to_owned(), policy });
        // The copy may have taken hours. With an owner that was replaced meanwhile, Kubernetes would delete the new claim.
        record.claim = manifest_of(observed.claim.as_ref().context("the claim is gone")?);
    }
    store(apis, observed, &record).await?;
    Ok(match phase {
        Phase::Copying => unreachable!("a migration only begins with this phase"),
        Phase::Stopping => "the rest is copied without the application".into(),
        Phase::Switching => "the copy is verified".into(),
        Phase::Finishing => "the claim is bound to the new volume".into(),
        Phase::RollingBack(cause) => format!("rolling back, because {cause}"),
    })
}

async fn create_fence(apis: &Apis, observed: &Observation) -> Result<String> {
    if observed.policy.is_none() {
        apis.policies.create(&PostParams::default(), &observed.objects().fence_policy()).await?;
    }
    if observed.binding.is_none() {
        apis.bindings.create(&PostParams::default(), &observed.objects().fence_binding()).await?;
    }
    Ok("new pods with the claim are refused".into())
}

async fn delete_fence(apis: &Apis, observed: &Observation) -> Result<String> {
    if let Some(binding) = &observed.binding {
        delete(&apis.bindings, binding).await?;
    }
    if let Some(policy) = &observed.policy {
        delete(&apis.policies, policy).await?;
    }
    Ok("new pods with the claim are admitted again".into())
}

async fn stop_application(apis: &Apis, observed: &Observation) -> Result<String> {
    let mut record = observed.record.clone();
    for owner in observed.application_pods().filter_map(controller_of).filter(|owner| owner.api_version == "apps/v1") {
        let controller = Controller { kind: owner.kind.clone(), name: owner.name.clone() };
        if !record.controllers.contains(&controller) {
            record.controllers.push(controller);
        }
    }
    store(apis, observed, &record).await?;
    let mut names = Vec::new();
    for pod in observed.application_pods() {
        delete(&apis.pods, pod).await?;
        names.push(pod.name_any());
    }
    Ok(format!("stopped the application: {}", names.join(", ")))
}

/// A controller whose pods were refused waits ever longer before it tries again, unless its object changes.
async fn wake_controllers(apis: &Apis, observed: &Observation) -> Result<String> {
    let patch = json!({ "metadata": { "annotations": { MIGRATED: observed.source.resource_version() } } });
    let mut sentences = Vec::new();
    for Controller { kind, name } in &observed.record.controllers {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", kind));
        let api = Api::<DynamicObject>::namespaced_with(apis.client.clone(), &apis.namespace, &resource);
        sentences.push(match api.patch(name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            Ok(_) => format!("the {kind} {name} starts its pod"),
            Err(error) => format!("the {kind} {name} may take minutes to start its pod: {error}"),
        });
    }
    store(apis, observed, &Record { controllers: Vec::new(), ..observed.record.clone() }).await?;
    Ok(sentences.join("; "))
}

/// This command may have stalled while another one rolled back, after which the deletion would take the source with it. So the
/// claim has to be as it was while the record was the observed one. A rollback changes it: see [`touch_claim`].
async fn delete_claim(apis: &Apis, observed: &Observation, claim: &PersistentVolumeClaim) -> Result<String> {
    let source = apis.volumes.get_metadata(&observed.source.name_any()).await?;
    ensure!(source.resource_version() == observed.source.resource_version(), "the former volume has changed");
    let preconditions = Preconditions { uid: claim.uid(), resource_version: claim.resource_version() };
    apis.claims.delete(&claim.name_any(), &DeleteParams::default().preconditions(preconditions)).await?;
    Ok("deleted the claim, and kept its volume".into())
}

/// Gives the claim a new version, if it has the observed one.
async fn touch_claim(apis: &Apis, claim: &PersistentVolumeClaim) -> Result<()> {
    let version = claim.resource_version();
    let with_mark = json!({ "resourceVersion": version, "labels": { MIGRATION: version } });
    let without_mark = json!({ "labels": { MIGRATION: null } });
    for metadata in [with_mark, without_mark] {
        let patch = Patch::Merge(json!({ "metadata": metadata }));
        apis.claims.patch_metadata(&claim.name_any(), &PatchParams::default(), &patch).await?;
    }
    Ok(())
}

async fn end(apis: &Apis, observed: &Observation) -> Result<String> {
    let record = &observed.record;
    let source = observed.source.name_any();
    let mut patch = json!({ "metadata": { "labels": { MIGRATION: null }, "annotations": { MIGRATION: null } } });
    if record.phase != Phase::Finishing {
        // Without its claim, the former policy could delete the source.
        let is_kept_by = |claim: &&PersistentVolumeClaim| {
            is_bound_to(&observed.source, claim) && claim.metadata.deletion_timestamp.is_none()
        };
        if let Some(claim) = observed.claim.as_ref().filter(is_kept_by) {
            touch_claim(apis, claim).await?;
            patch["spec"] = json!({ "persistentVolumeReclaimPolicy": record.source_policy });
        }
        patch_volume(apis, &observed.source, patch).await?;
        return Ok(format!("rolled back; the data is in the volume {source}, as before"));
    }
    let csi = observed.target.as_ref().and_then(|target| target.spec.as_ref()?.csi.as_ref());
    if let Some(csi) = csi.filter(|csi| csi.driver == CSI_DRIVER) {
        let claim = Patch::Merge(json!({ "metadata": { "annotations": { VOLUME_CLAIM: record.claim_name() } } }));
        let volumes = Api::<holdfast_crds::Volume>::all(apis.client.clone());
        volumes.patch_metadata(&csi.volume_handle, &PatchParams::default(), &claim).await?;
    }
    patch["metadata"]["labels"][MIGRATED] = "true".into();
    patch_volume(apis, &observed.source, patch).await?;
    Ok(format!("moved to the class {}; the former volume {source} is kept", record.class))
}

async fn store(apis: &Apis, observed: &Observation, record: &Record) -> Result<()> {
    let patch = json!({ "metadata": { "annotations": { MIGRATION: serde_json::to_string(record)? } } });
    patch_volume(apis, &observed.source, patch).await
}

/// Returns the name of the volume.
async fn patch_spec(apis: &Apis, volume: &PersistentVolume, spec: Value) -> Result<String> {
    patch_volume(apis, volume, json!({ "spec": spec })).await?;
    Ok(volume.name_any())
}

async fn patch_volume(apis: &Apis, volume: &PersistentVolume, mut patch: Value) -> Result<()> {
    patch["metadata"]["resourceVersion"] = json!(volume.resource_version());
    apis.volumes.patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    Ok(())
}

fn volume(observed: &Observation, side: Side) -> &PersistentVolume {
    match side {
        Side::Source => &observed.source,
        Side::Target => observed.target.as_ref().expect("the step is about a target that was observed"),
    }
}
