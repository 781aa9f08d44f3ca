//! [`Plan`]: a migration that has passed all checks which are possible before anything changes.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_crds::names::{LABEL_CLUSTER, LABEL_KEYSPACE, LABEL_S3_STORE, LABEL_TABLE_STORE};
use holdfast_crds::quantity;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{DeleteParams, PatchParams};
use kube::{Api, ResourceExt as _};

use super::decision::{Pass, Phase, unreplaced_pod};
use super::objects::{Objects, is_device, manifest_of};
use super::observation::{
    Apis, application_pod, can_copy_beside_application, foreign_finalizer, is_bound, reclaim_policy, volume_of,
};
use super::record::{Application, Record, VERSION};
use super::steps;
use crate::kubernetes::{dry_run, refusal};

/// What the user has asked for.
pub struct Destination {
    pub class: String,
    pub size: Option<Quantity>,
    pub image: String,
}

pub struct Plan {
    pub source: PersistentVolume,
    pub record: Record,
    pod_names: Vec<String>,
}

impl Plan {
    /// `None`: the claim has the class already.
    pub async fn new(apis: &Apis, name: &str, destination: &Destination) -> Result<Option<Plan>> {
        let claim = apis.claims.get_opt(name).await?;
        let claim =
            claim.with_context(|| format!("it does not exist; see: kubectl get pvc --namespace {}", apis.namespace))?;
        if class_of(&claim) == destination.class {
            return Ok(None);
        }
        check_claim(&claim)?;
        let source = apis.volumes.get(volume_of(&claim).unwrap_or_default()).await?;
        let pods = apis.pods_with(name).await?;
        if let Some(obstacle) = unreplaced_pod(&pods.iter().map(application_pod).collect::<Vec<_>>()) {
            bail!(obstacle);
        }
        let record = Record {
            version: VERSION,
            phase: Phase::Copying,
            claim: manifest_of(&claim),
            source_policy: reclaim_policy(&source).to_owned(),
            class: destination.class.clone(),
            size: target_size(&claim, destination.size.as_ref())?,
            image: destination.image.clone(),
            application: application(&pods),
            target: None,
            controllers: Vec::new(),
        };
        if let Some(node) = &record.application.node {
            check_node(apis, node).await?;
        }
        let plan = Plan { source, record, pod_names: pods.iter().map(|pod| pod.name_any()).collect() };
        plan.try_requests(apis).await.map_err(|error| match refusal(&error) {
            Some(message) if message.contains("PodSecurity") => anyhow!(
                "the copy runs as root, which its namespace forbids; for the migration, run: kubectl label --overwrite \
                 namespace {} pod-security.kubernetes.io/enforce=baseline",
                apis.namespace
            ),
            Some(message) => anyhow!("Kubernetes would refuse a step: {message}"),
            None => error,
        })?;
        Ok(Some(plan))
    }

    pub fn description(&self) -> String {
        let record = &self.record;
        let pods = self.pod_names.join(", ");
        let pause = if pods.is_empty() {
            "no pod uses it".to_owned()
        } else if can_copy_beside_application(record) {
            format!("stops {pods} after a first copy")
        } else {
            format!("stops {pods} for the whole copy")
        };
        format!(
            "from the class {} to {} in the class {}; {pause}",
            class_of(&record.claim),
            record.size.0,
            record.class
        )
    }

    /// Has the API server check rights, quotas and admission, without changing anything.
    async fn try_requests(&self, apis: &Apis) -> Result<()> {
        let objects = Objects::new(&self.source, &self.record);
        let deletion = DeleteParams::default().dry_run();
        steps::begin(apis, &self.source, &self.record, &PatchParams::default().dry_run()).await?;
        apis.claims.create(&dry_run(), &objects.temporary_claim()).await?;
        apis.pods.create(&dry_run(), &objects.copy_pod(Pass::Last)).await?;
        apis.policies.create(&dry_run(), &objects.fence_policy()).await?;
        apis.bindings.create(&dry_run(), &objects.fence_binding()).await?;
        for pod in &self.pod_names {
            apis.pods.delete(pod, &deletion).await?;
        }
        apis.claims.delete(self.record.claim_name(), &deletion).await?;
        // The claims of a rollback and of the switch. The present one has their name and their quota until then.
        for claim in [objects.source_claim(&self.source.name_any()), objects.target_claim(Some(&objects.name))] {
            match apis.claims.create(&dry_run(), &claim).await {
                Err(kube::Error::Api(status)) if status.code == 409 || status.message.contains("exceeded quota") => {}
                result => drop(result?),
            }
        }
        Ok(())
    }
}

/// Without a first copy, this would show only after the application was stopped.
async fn check_node(apis: &Apis, name: &str) -> Result<()> {
    let node = Api::<Node>::all(apis.client.clone()).get_opt(name).await?;
    ensure!(
        node.and_then(|node| node.spec?.unschedulable) != Some(true),
        "the copy cannot start beside its pod, because that node is cordoned; move the pod, or run: kubectl uncordon {name}"
    );
    Ok(())
}

fn check_claim(claim: &PersistentVolumeClaim) -> Result<()> {
    ensure!(claim.metadata.deletion_timestamp.is_none(), "it is being deleted");
    ensure!(is_bound(claim), "it has no volume; delete it, and create it with the other class");
    let own_labels = [LABEL_CLUSTER, LABEL_KEYSPACE, LABEL_S3_STORE, LABEL_TABLE_STORE];
    if let Some(label) = own_labels.into_iter().find(|label| claim.labels().contains_key(*label)) {
        bail!(
            "its label {label} shows that Holdfast itself uses it; replace the disk, or restore the service from a backup"
        );
    }
    if let Some(finalizer) = foreign_finalizer(claim) {
        bail!("its finalizer {finalizer} shows that a controller is using it; wait until that has removed it");
    }
    if let Some(pod) = claim.owner_references().iter().find(|owner| owner.kind == "Pod") {
        bail!("it ends with the pod {}; change the class in the template of that pod", pod.name);
    }
    Ok(())
}

fn class_of(claim: &PersistentVolumeClaim) -> &str {
    let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    class.filter(|class| !class.is_empty()).unwrap_or("(none)")
}

/// Whether the files fit into a smaller size shows only during the copy.
fn target_size(claim: &PersistentVolumeClaim, requested: Option<&Quantity>) -> Result<Quantity> {
    let capacity = claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage"));
    let capacity = capacity.context("its status has no capacity")?;
    let size = requested.unwrap_or(capacity);
    ensure!(
        !is_device(claim) || quantity::bytes(size)? >= quantity::bytes(capacity)?,
        "it is a raw device of {}, so --size must be at least that",
        capacity.0
    );
    Ok(size.clone())
}

fn application(pods: &[Pod]) -> Application {
    let Some(pod) = pods.iter().max_by_key(|pod| application_pod(pod).is_ready) else { return Application::default() };
    let spec = pod.spec.clone().unwrap_or_default();
    let security = spec.security_context.unwrap_or_default();
    let checks_only_root = security.fs_group_change_policy.as_deref() == Some("OnRootMismatch");
    Application {
        was_ready: application_pod(pod).is_ready,
        node: spec.node_name,
        tolerations: spec.tolerations,
        image_pull_secrets: spec.image_pull_secrets,
        se_linux_options: security.se_linux_options,
        root_group: security.fs_group.filter(|_| checks_only_root),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::kubernetes::object;
    use crate::migrate::observation::PROTECTION;

    fn claim(metadata: &Value, mode: &str) -> PersistentVolumeClaim {
        let status = json!({ "phase": "Bound", "capacity": { "storage": "2Gi" } });
        object(json!({ "metadata": metadata, "spec": { "volumeMode": mode }, "status": status }))
    }

    #[test]
    fn a_claim_that_another_controller_needs_is_refused_by_name() {
        let check = |metadata| check_claim(&claim(&metadata, "Filesystem")).map_err(|error| error.to_string());
        assert_eq!(check(json!({ "finalizers": [PROTECTION] })), Ok(()));
        let in_use = check(json!({ "finalizers": [PROTECTION, "example.com/copy"] }));
        assert!(in_use.unwrap_err().contains("example.com/copy"));
        for label in [LABEL_CLUSTER, LABEL_KEYSPACE, LABEL_S3_STORE, LABEL_TABLE_STORE] {
            assert!(check(json!({ "labels": { label: "main" } })).unwrap_err().contains("Holdfast itself"));
        }
        let ephemeral = check(json!({ "ownerReferences": [{ "kind": "Pod", "name": "scratch" }] }));
        assert!(ephemeral.unwrap_err().contains("the pod scratch"));
    }

    #[test]
    fn a_pod_is_stopped_only_if_its_controller_starts_it_again() {
        for (kind, is_refused) in [("StatefulSet", false), ("StrimziPodSet", false), ("Job", true), ("TaskRun", true)] {
            let pod = object(json!({ "metadata": { "ownerReferences": [{ "kind": kind, "controller": true }] } }));
            assert_eq!(unreplaced_pod(&[application_pod(&pod)]).is_some(), is_refused, "{kind}");
        }
    }

    #[test]
    fn only_a_file_system_can_become_smaller() {
        let size = |mode, size: Option<&str>| {
            target_size(&claim(&json!({}), mode), size.map(|size| Quantity(size.into())).as_ref())
                .ok()
                .map(|size| size.0)
        };
        assert_eq!(size("Block", None).as_deref(), Some("2Gi"));
        assert_eq!(size("Block", Some("2048Mi")).as_deref(), Some("2048Mi"));
        assert_eq!(size("Block", Some("2G")), None);
        assert_eq!(size("Filesystem", Some("1Gi")).as_deref(), Some("1Gi"));
    }
}
