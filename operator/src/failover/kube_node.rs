//! Writes to the status of a silent Kubernetes node and of its pods what kubelet can no longer report. I/O.
//!
//! Kubernetes places no pod on a node whose condition `Ready` is `Unknown`, and detaches a volume only if kubelet does
//! not report it as in use. kubelet overwrites all of it when it is back, so nothing has to be undone.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_crds::names::CSI_DRIVER;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;

use crate::apply;

/// Taints with which Kubernetes keeps pods away from a node.
const KEEPS_AWAY: [&str; 3] =
    ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready", "node.kubernetes.io/unschedulable"];
/// Kubernetes' node controller sets the taint within milliseconds.
const TAINTED_WITHIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Attempts to change a list that others change, too.
const ATTEMPTS: usize = 5;
/// Pods that are changed at the same time.
const PODS_AT_ONCE: usize = 16;

/// Sets the condition `Ready` to `Unknown`, as Kubernetes itself does after 40 to 50 seconds without kubelet.
///
/// Kubernetes takes the pods of a node out of their Services only when it changes that condition itself. So this is done
/// here, and first: if it fails, the condition is left to Kubernetes.
///
/// # Errors
/// The API server refused a request.
pub async fn mark_unreachable(client: &Client, name: &str, message: &str) -> Result<(), kube::Error> {
    let nodes: Api<Node> = Api::all(client.clone());
    let node = nodes.get(name).await?;
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown") {
        return Ok(());
    }
    mark_pods_unready(client, name).await?;
    // The time of the last heartbeat stays: a later one would count as a sign of life.
    let condition = json!({
        "type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown", "message": message,
        "lastTransitionTime": Time(Timestamp::now()),
    });
    let patch = Patch::Strategic(json!({ "status": { "conditions": [condition] } }));
    nodes.patch_status(name, &PatchParams::default(), &patch).await.map(|_| ())
}

async fn mark_pods_unready(client: &Client, kube_node: &str) -> Result<(), kube::Error> {
    let on_node = ListParams::default().fields(&format!("spec.nodeName={kube_node}"));
    let pods = Api::<Pod>::all(client.clone()).list(&on_node).await?.items;
    let is_ready = |pod: &Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    let marks = stream::iter(pods.into_iter().filter(is_ready)).map(|pod| async move {
        let pods: Api<Pod> = Api::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
        let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": Time(Timestamp::now())});
        // With the UID, a successor of the same name on another node is not changed.
        let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [condition]}});
        match pods.patch_status(&pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch)).await {
            Err(error) if !apply::is_not_found(&error) && !apply::is_conflict(&error) => Err(error),
            _ => Ok(()),
        }
    });
    marks.buffer_unordered(PODS_AT_ONCE).try_collect().await
}

/// Waits until Kubernetes places no pods on the node. Returns whether it does.
///
/// # Errors
/// The API server refused a request.
pub async fn is_avoided(client: &Client, name: &str) -> Result<bool, kube::Error> {
    let nodes: Api<Node> = Api::all(client.clone());
    let begun = Instant::now();
    loop {
        let taints = nodes.get(name).await?.spec.and_then(|spec| spec.taints).unwrap_or_default();
        let is_avoided = taints.iter().any(|taint| KEEPS_AWAY.contains(&taint.key.as_str()));
        if is_avoided || begun.elapsed() >= TAINTED_WITHIN {
            return Ok(is_avoided);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes fenced volumes from those that the node reports as in use, so that Kubernetes detaches them at once and not
/// after six minutes.
///
/// # Errors
/// The API server refused a request.
pub async fn release(client: &Client, name: &str, handles: &BTreeSet<String>) -> Result<(), kube::Error> {
    let nodes: Api<Node> = Api::all(client.clone());
    let names: BTreeSet<String> = handles.iter().map(|handle| unique_name(handle)).collect();
    for attempt in 1.. {
        let node = nodes.get(name).await?;
        let version = node.resource_version();
        let in_use = node.status.and_then(|status| status.volumes_in_use).unwrap_or_default();
        let rest: Vec<&String> = in_use.iter().filter(|volume| !names.contains(*volume)).collect();
        if rest.len() == in_use.len() {
            return Ok(());
        }
        let patch = json!({ "metadata": { "resourceVersion": version }, "status": { "volumesInUse": rest } });
        match nodes.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if apply::is_conflict(&error) && attempt < ATTEMPTS => {}
            result => return result.map(|_| ()),
        }
    }
    Ok(())
}

/// The name that Kubernetes gives a volume of a CSI driver on a node.
fn unique_name(handle: &str) -> String {
    format!("kubernetes.io/csi/{CSI_DRIVER}^{handle}")
}
