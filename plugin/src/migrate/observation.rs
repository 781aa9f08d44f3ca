//! [`Observation`]: the objects of a migration as the API server has them, and the [`State`] that they amount to.

use anyhow::Result;
use holdfast_crds::pods::claims_of;
use k8s_openapi::api::admissionregistration::v1::{ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ListParams;
use kube::core::Selector;
use kube::{Api, Client, ResourceExt as _};

use super::decision::{ApplicationPod, Binding, Claim, CopyPod, Fence, Pass, Phase, Side, State, Volume};
use super::objects::Objects;
use super::record::{MIGRATION, Record};
use crate::kubernetes::{Outcome, dry_run};

pub const RETAIN: &str = "Retain";
/// The finalizer that every claim has.
pub const PROTECTION: &str = "kubernetes.io/pvc-protection";
/// Controllers that do not create a deleted pod again. A Node owns the copies of static pods; the others, which are those of
/// Kubernetes, Tekton, Argo and KubeVirt, take the deletion for a failure.
const UNREPLACING_KINDS: [&str; 5] = ["Node", "Job", "TaskRun", "Workflow", "VirtualMachineInstance"];

#[derive(Clone)]
pub struct Apis {
    pub client: Client,
    pub namespace: String,
    pub claims: Api<PersistentVolumeClaim>,
    pub pods: Api<Pod>,
    pub volumes: Api<PersistentVolume>,
    pub policies: Api<ValidatingAdmissionPolicy>,
    pub bindings: Api<ValidatingAdmissionPolicyBinding>,
}

pub struct Observation {
    pub source: PersistentVolume,
    pub record: Record,
    pub target: Option<PersistentVolume>,
    pub claim: Option<PersistentVolumeClaim>,
    pub temporary_claim: Option<PersistentVolumeClaim>,
    pub policy: Option<ValidatingAdmissionPolicy>,
    pub binding: Option<ValidatingAdmissionPolicyBinding>,
    is_fence_enforced: bool,
    pub unready_sibling: Option<String>,
    /// All that name the claim.
    pods: Vec<Pod>,
}

impl Apis {
    pub fn new(client: &Client, namespace: &str) -> Apis {
        Apis {
            client: client.clone(),
            namespace: namespace.to_owned(),
            claims: Api::namespaced(client.clone(), namespace),
            pods: Api::namespaced(client.clone(), namespace),
            volumes: Api::all(client.clone()),
            policies: Api::all(client.clone()),
            bindings: Api::all(client.clone()),
        }
    }

    pub async fn pods_with(&self, claim: &str) -> Result<Vec<Pod>> {
        let mut pods = self.pods.list(&ListParams::default()).await?.items;
        pods.retain(|pod| claims_of(pod).iter().any(|name| name == claim));
        Ok(pods)
    }

    /// A pod of the StatefulSet for whose sake the migration must not stop a ready one. A StatefulSet starts no pod while an
    /// earlier one is not ready, and a replicated application may need all others.
    pub async fn unready_sibling(&self, siblings: &Selector, record: &Record) -> Result<Option<String>> {
        if !record.application.was_ready {
            return Ok(None);
        }
        let pods = self.pods.list(&ListParams::default().labels_from(siblings)).await?;
        let mut others = pods.iter().filter(|pod| claims_of(pod).iter().all(|name| name != record.claim_name()));
        Ok(others.find(|pod| !application_pod(pod).is_ready).map(|pod| pod.name_any()))
    }
}

impl Observation {
    /// `None`: the migration has ended. `siblings` selects the pods of the StatefulSet that is migrated.
    pub async fn read(apis: &Apis, source_name: &str, siblings: Option<&Selector>) -> Result<Option<Observation>> {
        let source = apis.volumes.get(source_name).await?;
        let Some(record) = Record::of(&source)? else { return Ok(None) };
        let objects = Objects::new(&source, &record);
        // The fence is read before the pods, so that the list has all pods that were admitted before it.
        let is_fence_enforced = record.phase != Phase::Copying
            && match apis.claims.create(&dry_run(), &objects.target_claim(None)).await {
                Ok(_) => false,
                Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 409 | 422) => {
                    status.message.contains(&objects.name)
                }
                Err(error) => return Err(error.into()),
            };
        let target = match &record.target {
            Some(target) => apis.volumes.get_opt(&target.volume).await?,
            None => None,
        };
        let unready_sibling = match siblings {
            Some(siblings) if record.phase == Phase::Copying => apis.unready_sibling(siblings, &record).await?,
            _ => None,
        };
        Ok(Some(Observation {
            policy: apis.policies.get_opt(&objects.name).await?,
            binding: apis.bindings.get_opt(&objects.name).await?,
            claim: apis.claims.get_opt(record.claim_name()).await?,
            temporary_claim: apis.claims.get_opt(&objects.name).await?,
            pods: apis.pods_with(record.claim_name()).await?,
            is_fence_enforced,
            unready_sibling,
            target,
            source,
            record,
        }))
    }

    pub fn objects(&self) -> Objects<'_> {
        Objects::new(&self.source, &self.record)
    }

    pub fn copy_pod(&self, pass: Pass) -> Option<&Pod> {
        let name = self.objects().copy_name(pass);
        self.pods.iter().find(|pod| pod.name_any() == name)
    }

    pub fn application_pods(&self) -> impl Iterator<Item = &Pod> {
        let name = self.objects().name;
        self.pods.iter().filter(move |pod| pod.labels().get(MIGRATION) != Some(&name))
    }

    pub fn state(&self) -> State {
        let record = &self.record;
        let copy = |pass| {
            let pod = self.copy_pod(pass)?;
            Some(CopyPod { outcome: Outcome::of(pod), is_deleted: pod.metadata.deletion_timestamp.is_some() })
        };
        let target = self.target.as_ref().zip(record.target.as_ref());
        State {
            phase: record.phase.clone(),
            claim: self.claim.as_ref().map(|claim| self.state_of_claim(claim)),
            is_claim_kept: self.claim.as_ref().and_then(foreign_finalizer).is_some(),
            temporary_claim: self.temporary_claim.as_ref().map(|claim| self.state_of_claim(claim)),
            source: self.state_of_volume(&self.source, &record.source_policy),
            target: target.map(|(volume, target)| self.state_of_volume(volume, &target.policy)),
            has_switched: record.target.is_some(),
            pods: self.application_pods().map(application_pod).collect(),
            first_copy: copy(Pass::First),
            last_copy: copy(Pass::Last),
            fence: Fence {
                has_any_object: self.policy.is_some() || self.binding.is_some(),
                has_all_objects: self.policy.is_some() && self.binding.is_some(),
                is_enforced: self.is_fence_enforced,
            },
            can_copy_beside_application: can_copy_beside_application(record),
            has_controllers_to_wake: !record.controllers.is_empty(),
            was_ready: record.application.was_ready,
            has_unready_sibling: self.unready_sibling.is_some(),
        }
    }

    fn state_of_claim(&self, claim: &PersistentVolumeClaim) -> Claim {
        let target = self.record.target.as_ref().map(|target| target.volume.as_str());
        let volume = match volume_of(claim) {
            Some(name) if name == self.source.name_any() => Some(Side::Source),
            Some(name) if Some(name) == target => Some(Side::Target),
            _ => None,
        };
        Claim { volume, is_bound: is_bound(claim), is_deleted: claim.metadata.deletion_timestamp.is_some() }
    }

    fn state_of_volume(&self, volume: &PersistentVolume, former_policy: &str) -> Volume {
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone()).unwrap_or_default();
        let has_name = reference.namespace.as_deref() == Some(self.record.namespace())
            && reference.name.as_deref() == Some(self.record.claim_name());
        let binding = if has_name && reference.uid.is_none() {
            Binding::Name
        } else if self.claim.as_ref().is_some_and(|claim| is_bound_to(volume, claim)) {
            Binding::PresentClaim
        } else {
            Binding::Other
        };
        let policy = reclaim_policy(volume);
        Volume { is_retained: policy == RETAIN, has_former_policy: policy == former_policy, binding }
    }
}

pub fn application_pod(pod: &Pod) -> ApplicationPod {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    ApplicationPod {
        name: pod.name_any(),
        is_replaced: controller_of(pod).is_some_and(|owner| !UNREPLACING_KINDS.contains(&owner.kind.as_str())),
        is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        is_deleted: pod.metadata.deletion_timestamp.is_some(),
    }
}

pub fn can_copy_beside_application(record: &Record) -> bool {
    let mut modes = record.claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    record.application.node.is_some() && !modes.any(|mode| mode == "ReadWriteOncePod")
}

pub fn controller_of(pod: &Pod) -> Option<&OwnerReference> {
    pod.owner_references().iter().find(|owner| owner.controller == Some(true))
}

pub fn foreign_finalizer(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.finalizers().iter().map(String::as_str).find(|finalizer| *finalizer != PROTECTION)
}

pub fn volume_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"))
}

pub fn is_bound_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
    owner.is_some() && owner == claim.metadata.uid.as_ref()
}

pub fn reclaim_policy(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or(RETAIN)
}
