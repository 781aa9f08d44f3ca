//! Executes the actions of a plan. I/O; all decisions are in the plan.

use holdfast_crds::names::{LABEL_CLUSTER, LABEL_WITHOUT_DISK};
use holdfast_reasons::Reason;
use holdfast_wire_api::calls;
use holdfast_wire_api::cluster_client::Client;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::{Value, json};

use super::bootstrap::{Record, Step};
use super::error::ClusterError;
use super::observed::Observed;
use super::plan::{Action, Effect, Note, Plan};
use super::validate::ValidCluster;
use super::workloads::{NODE_ANNOTATION, POLICY_ANNOTATION, RESUMED_ANNOTATION};
use super::{observed, record, storage, update};
use crate::apply::{self, ignore_missing};
use crate::context::Context;
use crate::object::{LABEL_CLUSTER_NAMESPACE, Object};
use crate::persistent_volumes::{freeing_patch, patch_disk};

/// Executes the plan of one reconcile.
pub struct Actor<'a> {
    pub context: &'a Context,
    pub client: &'a Client,
    pub cluster: &'a ValidCluster,
    pub observed: &'a Observed,
}

impl Actor<'_> {
    /// Returns a note for each object and action that was refused.
    ///
    /// # Errors
    /// A request to the API server failed and may succeed later.
    pub async fn carry_out(&self, plan: &Plan) -> Result<Vec<Note>, ClusterError> {
        let mut refused = Vec::new();
        for object in &plan.objects {
            if let Err(error) = apply::apply(self.context, object).await {
                let why = apply::refusal(&error).ok_or(error)?;
                refused.push(object_refused(object, &why));
            }
        }
        for action in &plan.actions {
            match self.act(action).await? {
                Ok(()) => tracing::info!(cluster = self.cluster.layout.name, "done: {action}"),
                Err(why) => {
                    tracing::warn!(cluster = self.cluster.layout.name, why, "refused: {action}");
                    refused.push(action.refused(&why));
                }
            }
        }
        Ok(refused)
    }

    async fn act(&self, action: &Action) -> Result<Result<(), String>, ClusterError> {
        let context = self.context;
        let layout = &self.cluster.layout;
        let pods: Api<Pod> = Api::namespaced(context.client.clone(), &layout.namespace);
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), &layout.namespace);
        match action {
            Action::Claim { claim } => create_claim(&claims, claim).await?,
            Action::ClaimAgain { claim, .. } => create_claim(&claims, claim).await?,
            Action::FreeDisk { disk, .. } => patch_disk(context, disk, freeing_patch()).await?,
            Action::KeepDisk { disk, node, policy, .. } => {
                let labels = json!({ LABEL_CLUSTER: layout.name, LABEL_CLUSTER_NAMESPACE: layout.namespace });
                let annotations = json!({ NODE_ANNOTATION: node.to_string(), POLICY_ANNOTATION: policy });
                let metadata = json!({ "labels": labels, "annotations": annotations });
                let spec = json!({ "persistentVolumeReclaimPolicy": observed::RETAIN });
                patch_disk(context, disk, json!({ "metadata": metadata, "spec": spec })).await?;
            }
            Action::ResumeDisk { disk, since } => {
                let annotations = json!({ RESUMED_ANNOTATION: since.to_string() });
                patch_disk(context, disk, json!({ "metadata": { "annotations": annotations } })).await?;
            }
            Action::ReturnDisk { disk, policy } => return_disk(context, disk, policy).await?,
            Action::DeleteClaim { claim } => {
                ignore_missing(claims.delete(claim, &DeleteParams::default()).await.map(|_| ()))?;
            }
            Action::ReserveDisk { disk, claim } => {
                let claim = json!({ "namespace": layout.namespace, "name": claim });
                patch_disk(context, disk, json!({ "spec": { "claimRef": claim } })).await?;
            }
            Action::DeleteSpareDisk { disk, version } => {
                let unchanged = Preconditions { resource_version: Some(version.clone()), uid: None };
                let volumes: Api<PersistentVolume> = Api::all(context.client.clone());
                match volumes.delete(disk, &DeleteParams::default().preconditions(unchanged)).await {
                    Err(error) if !apply::is_conflict(&error) => ignore_missing(Err(error))?,
                    _ => {}
                }
            }
            Action::DeleteBudget => {
                let budget =
                    Object::namespaced(layout, None, "policy/v1", "PodDisruptionBudget", &layout.nodes_service(), "");
                apply::delete(context, &budget).await?;
            }
            Action::Protect { pod, is_protected } => {
                let labels = json!({ LABEL_WITHOUT_DISK: (!is_protected).then_some("true") });
                let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
                ignore_missing(pods.patch(pod, &PatchParams::default(), &patch).await.map(|_| ()))?;
            }
            Action::Bootstrap(step) => return self.bootstrap(step).await,
            Action::SetOvercommit { percent } => {
                return Ok(storage::set_overcommit(self.client, *percent).await.map_err(|error| error.to_string()));
            }
            Action::SetBalance(changes) => {
                return Ok(calls::set_balance(self.client, *changes)
                    .await
                    .map(drop)
                    .map_err(|error| error.to_string()));
            }
            Action::SetNodeState { node, state } => {
                return Ok(storage::set_node_state(self.client, node, *state).await.map_err(|error| error.to_string()));
            }
            Action::Shrink { group, pods } => {
                let sets: Api<StatefulSet> = Api::namespaced(context.client.clone(), &layout.namespace);
                let patch = Patch::Merge(json!({ "spec": { "replicas": pods } }));
                ignore_missing(
                    sets.patch(&layout.stateful_set(group), &PatchParams::default(), &patch).await.map(|_| ()),
                )?;
            }
            Action::Disband { group } => self.disband(group).await?,
            Action::ReplacePod { pod } => ignore_missing(pods.delete(pod, &DeleteParams::default()).await.map(|_| ()))?,
            Action::Detach { pod } => {
                let patch = Patch::Merge(detached(self.cluster));
                ignore_missing(pods.patch(pod, &PatchParams::default(), &patch).await.map(|_| ()))?;
            }
        }
        Ok(Ok(()))
    }

    async fn bootstrap(&self, step: &Step) -> Result<Result<(), String>, ClusterError> {
        let context = self.context;
        let layout = &self.cluster.layout;
        match (step, &self.observed.record) {
            (Step::Mint { initial_members }, _) => {
                record::create(context, layout, &record::mint(self.cluster, initial_members, self.observed)?).await?;
            }
            (Step::Adopt { cluster_id }, _) => {
                let adopted_record = Record { cluster_id: cluster_id.clone(), ..Record::default() };
                record::create(context, layout, &adopted_record).await?;
            }
            (Step::RecordBootstrapped { disks }, Some(record)) => {
                let mut record = record.clone();
                record.confirmed.extend(disks.clone());
                record::write(context, layout, &record).await?;
            }
            (Step::Bootstrap { names }, Some(record)) => {
                return Ok(storage::bootstrap(self.client, layout, record, names).await);
            }
            (Step::Join { names }, Some(record)) => {
                let reported = &self.observed.reported;
                return Ok(storage::join(self.client, layout, &record.cluster_id, reported, names).await);
            }
            _ => {}
        }
        Ok(Ok(()))
    }

    async fn disband(&self, group: &str) -> Result<(), kube::Error> {
        let context = self.context;
        let layout = &self.cluster.layout;
        let class = Object::global(layout, "storage.k8s.io/v1", "StorageClass", &layout.local_class(group), "");
        if apply::is_ours(context, &class, layout).await? {
            apply::delete(context, &class).await?;
        }
        let set = layout.stateful_set(group);
        apply::delete(context, &Object::namespaced(layout, None, "apps/v1", "StatefulSet", &set, "")).await
    }
}

/// The note for an object that Kubernetes refuses. Retrying cannot help: a person has to change the spec or the
/// operator's permissions.
fn object_refused(object: &Object, why: &str) -> Note {
    let message = format!(
        "Kubernetes refused the {} {}: {why}; revert the last change of the spec, or add a node group with the new \
         settings and shrink the old one",
        object.kind(),
        object.name()
    );
    Note::new(Effect::Stalled, Reason::ObjectRefused, message)
}

async fn create_claim(claims: &Api<PersistentVolumeClaim>, claim: &Object) -> Result<(), kube::Error> {
    let claim = serde_json::from_value(claim.0.clone()).expect("the object is one of its kind");
    match claims.create(&PostParams::default(), &claim).await {
        Err(error) if !apply::is_conflict(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Removes the operator's labels and annotations from the PersistentVolume and restores its reclaim policy.
///
/// # Errors
/// The API server refused the request.
pub async fn return_disk(context: &Context, disk: &str, policy: &str) -> Result<(), kube::Error> {
    let labels = json!({ LABEL_CLUSTER: null, LABEL_CLUSTER_NAMESPACE: null });
    let annotations = json!({ NODE_ANNOTATION: null, POLICY_ANNOTATION: null, RESUMED_ANNOTATION: null });
    let metadata = json!({ "labels": labels, "annotations": annotations });
    let spec = json!({ "persistentVolumeReclaimPolicy": policy });
    patch_disk(context, disk, json!({ "metadata": metadata, "spec": spec })).await
}

/// Patch that detaches a pod from its DaemonSet, which then creates another pod on that node.
fn detached(cluster: &ValidCluster) -> Value {
    let own = Object::namespaced(&cluster.layout, None, "v1", "Pod", "", update::LEAVING_AGENT);
    let metadata = &own.0["metadata"];
    json!({ "metadata": { "labels": metadata["labels"], "ownerReferences": null } })
}
