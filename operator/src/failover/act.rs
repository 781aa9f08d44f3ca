//! Carries out a plan: marks pods as terminating, fences their volumes, removes the pods, and lets Kubernetes detach the volumes. I/O.

use std::collections::BTreeSet;

use futures::future::join_all;
use holdfast_reasons::Reason;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, Preconditions};

use super::error::FailoverError;
use super::heartbeats::Silence;
use super::kube_node;
use super::plan::Plan;
use super::pods::PodOnNode;
use super::storage::Storage;
use crate::apply;
use crate::context::Context;
use crate::metrics::Metrics;

/// Namespace of the Leases that kubelets renew.
pub const LEASES: &str = "kube-node-lease";

/// Carries out the plan for a node that is silent. What fails for one pod or volume is logged, and the next round repeats it.
///
/// # Errors
/// The API server refused a request before anything was changed.
pub async fn act(context: &Context, storage: &Storage, silence: &Silence, plan: &Plan) -> Result<(), FailoverError> {
    let name = &silence.kube_node;
    let why = format!(
        "the Kubernetes node {name} is silent: its kubelet has not renewed its Lease for {} s, and no storage node is \
         connected to its Holdfast agent",
        silence.lasts.as_secs()
    );
    if !plan.fence.is_empty() || !plan.free.is_empty() {
        if is_back(context, silence).await? {
            return Ok(());
        }
        if let Err(error) = kube_node::mark_unreachable(&context.client, name, &why).await {
            tracing::warn!(%error, kube_node = name, "failed to mark a silent node and its pods as not ready");
        }
    }
    if !plan.free.is_empty() && !kube_node::is_avoided(&context.client, name).await.unwrap_or(false) {
        tracing::warn!(
            kube_node = name,
            "Kubernetes did not mark the silent node as unreachable: it may place pods there"
        );
    }
    let mut unfenced = terminate_all(context, &plan.free).await;
    unfenced.extend(fence(storage, name, plan, &unfenced).await);
    let is_fenced = |pod: &&PodOnNode| !pod.volumes.iter().any(|handle| unfenced.contains(handle));
    join_all(plan.free.iter().filter(is_fenced).map(|pod| remove(context, pod, &why))).await;
    let release = plan.release.difference(&unfenced).cloned().collect();
    if let Err(error) = kube_node::release(&context.client, name, &release).await {
        tracing::warn!(%error, kube_node = name, "failed to release fenced volumes for other nodes, retrying");
    }
    Ok(())
}

/// Reports why a pod stays on the silent node.
pub async fn report(context: &Context, kube_node: &str, pod: &PodOnNode, why: &str) {
    Metrics::count(&context.metrics.pods_not_moved);
    tracing::warn!(kube_node, pod = pod.name(), why, "a pod on a silent Kubernetes node is not moved");
    let message = format!(
        "the Kubernetes node {kube_node} is silent, but this pod is not moved: {why}. If the node is off, allow it \
         with the taint node.kubernetes.io/out-of-service"
    );
    context.warn(&pod.reference, Reason::PodNotMoved, "Move", &message).await;
}

/// Whether kubelet has renewed its Lease meanwhile, as the API server's database has it.
async fn is_back(context: &Context, silence: &Silence) -> Result<bool, kube::Error> {
    let leases: Api<Lease> = Api::namespaced(context.client.clone(), LEASES);
    let lease = leases.get(&silence.kube_node).await?;
    Ok(lease.spec.and_then(|spec| spec.renew_time).map(|time| time.0) != silence.renewed)
}

/// Ends the epochs of the plan, except those of `spared` volumes. Returns the volumes for which this failed.
async fn fence(storage: &Storage, kube_node: &str, plan: &Plan, spared: &BTreeSet<String>) -> BTreeSet<String> {
    let fences = plan.fence.iter().filter(|(handle, _)| !spared.contains(*handle)).map(|(handle, epoch)| async move {
        let ended = storage.fence(epoch).await;
        match &ended {
            Ok(()) => {
                tracing::warn!(volume = handle, kube_node, epoch = epoch.number, "fenced a volume of a silent node")
            }
            Err(error) => {
                tracing::warn!(error, volume = handle, kube_node, "failed to fence a volume of a silent node, retrying")
            }
        }
        ended.is_err().then(|| handle.clone())
    });
    join_all(fences).await.into_iter().flatten().collect()
}

/// Marks the pods as terminating. Returns the volumes of those for which this failed.
async fn terminate_all(context: &Context, pods: &[PodOnNode]) -> BTreeSet<String> {
    // Without any grace period, the pod would be removed at once.
    let results = join_all(pods.iter().map(|pod| delete(context, pod, pod.grace_seconds.max(1)))).await;
    let failed = pods.iter().zip(results).filter(|(_, result)| result.is_err());
    failed.flat_map(|(pod, _)| pod.volumes.iter().cloned()).collect()
}

/// Removes the pod at once: the kubelet that could confirm its end is silent.
async fn remove(context: &Context, pod: &PodOnNode, why: &str) {
    if let Ok(true) = delete(context, pod, 0).await {
        Metrics::count(&context.metrics.pods_moved);
        tracing::warn!(pod = pod.name(), why, "deleted a pod, so that it starts on another Kubernetes node");
        let message = format!("{why}. Its volumes are fenced, and it was deleted so that it starts on another node");
        context.warn(&pod.reference, Reason::PodMoved, "Move", &message).await;
    }
}

/// Deletes exactly this pod. Returns whether it still existed.
async fn delete(context: &Context, pod: &PodOnNode, grace_seconds: u32) -> Result<bool, kube::Error> {
    let part = |text: &Option<String>| text.clone().unwrap_or_default();
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &part(&pod.reference.namespace));
    let this = Preconditions { uid: pod.reference.uid.clone(), ..Preconditions::default() };
    let params = DeleteParams::default().grace_period(grace_seconds).preconditions(this);
    match pods.delete(&part(&pod.reference.name), &params).await {
        Ok(_) => Ok(true),
        // Another operator or a person was faster.
        Err(error) if apply::is_not_found(&error) || apply::is_conflict(&error) => Ok(false),
        Err(error) => {
            tracing::warn!(%error, pod = pod.name(), "failed to delete a pod of a silent node, retrying");
            Err(error)
        }
    }
}
