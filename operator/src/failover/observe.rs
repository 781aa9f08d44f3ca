//! Reads what a round for a silent Kubernetes node needs from Kubernetes and from the storage cluster. I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_crds::names::LABEL_CLUSTER;
use holdfast_crds::{StorageCluster, Volume};
use holdfast_service_names::Kind;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};

use super::error::FailoverError;
use super::plan::Attachment;
use super::pods::{self, Claims, PodOnNode};
use super::storage::{Presence, Storage};
use crate::cluster::context::layout_of;
use crate::cluster::observe::{chosen, reference};
use crate::context::Context;

/// Objects that are read at the same time.
const AT_ONCE: usize = 16;

/// The StorageCluster whose volumes pods use, and what it has on the silent node.
pub struct Seen {
    pub storage: Storage,
    /// `None`: the switch is off, or the StorageCluster is paused.
    pub timeout: Option<Duration>,
    pub agent: Presence,
    /// By the handle of the PersistentVolume.
    pub volumes: BTreeMap<String, Attachment>,
    pub pods: Vec<PodOnNode>,
}

/// `attached`: the PersistentVolumes that Kubernetes has attached to the node. `None`: the node has nothing of Holdfast.
///
/// # Errors
/// The API server refused a request.
pub async fn observe(context: &Context, kube_node: &str, attached: Vec<String>) -> Result<Option<Seen>, FailoverError> {
    let client = &context.client;
    let clusters = Api::<StorageCluster>::all(client.clone()).list(&ListParams::default()).await?.items;
    let chosen = chosen(context, &clusters);
    let Some(cluster) = clusters.iter().find(|cluster| Some(reference(cluster)) == chosen) else { return Ok(None) };

    let on_node = ListParams::default().fields(&format!("spec.nodeName={kube_node}"));
    let pods = Api::<Pod>::all(client.clone()).list(&on_node).await?.items;
    let claims = claims(client, &pods).await?;
    let concerned_pods = concerned(cluster, &pods, &claims);
    let mut handles: BTreeSet<String> = handles(client, attached).await?;
    handles.extend(concerned_pods.iter().flat_map(|pod| pod.volumes.iter().cloned()));
    if handles.is_empty() && concerned_pods.is_empty() {
        return Ok(None);
    }

    let ids = ids(client, cluster, handles).await?;
    let storage = Storage::open(context, cluster, kube_node).await?;
    let known: Vec<String> = ids.values().filter_map(|id| id.clone().ok()).collect();
    let answer = storage.ask(kube_node, &known).await;
    let attachment = |id: Result<String, String>| match id {
        Ok(id) => answer.volumes[&id].clone(),
        Err(why) => Attachment::Unknown(why),
    };
    let volumes = ids.into_iter().map(|(handle, id)| (handle, attachment(id))).collect();
    let failover = &cluster.spec.disruption.pod_failover;
    let is_on = failover.enabled && !cluster.spec.paused;
    let timeout = is_on.then(|| Duration::from(failover.timeout));
    Ok(Some(Seen { storage, timeout, agent: answer.agent, volumes, pods: concerned_pods }))
}

/// Pods that use Holdfast volumes, and the CSI controller: without it, no other node can attach them. Also the servers of
/// pools, which get a share of new connections for as long as they count as ready.
fn concerned(cluster: &StorageCluster, pods: &[Pod], claims: &Claims) -> Vec<PodOnNode> {
    let is_concerned =
        |pod: &Pod, pod_on_node: &PodOnNode| !pod_on_node.volumes.is_empty() || is_needed_elsewhere(cluster, pod);
    let candidates = pods.iter().filter_map(|pod| Some((pod, pods::on_node(pod, claims)?)));
    candidates.filter(|(pod, pod_on_node)| is_concerned(pod, pod_on_node)).map(|(_, pod_on_node)| pod_on_node).collect()
}

fn is_needed_elsewhere(cluster: &StorageCluster, pod: &Pod) -> bool {
    let label = |key: &str| pod.labels().get(key).map(String::as_str);
    pod.namespace() == cluster.namespace()
        && label("app.kubernetes.io/component")
            .is_some_and(|component| component == "csi-controller" || Kind::of_pool(component).is_some())
        && label(LABEL_CLUSTER) == Some(layout_of(cluster).name.as_str())
}

/// The PersistentVolumes of all claims that the pods use.
async fn claims(client: &Client, pods: &[Pod]) -> Result<Claims, kube::Error> {
    let used: BTreeSet<(String, String)> = pods
        .iter()
        .flat_map(|pod| {
            holdfast_crds::pods::claims_of(pod).into_iter().map(|claim| (pod.namespace().unwrap_or_default(), claim))
        })
        .collect();
    let disks = stream::iter(used).map(|(namespace, name)| async move {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &namespace);
        let Some(disk) = claims.get_opt(&name).await?.and_then(|claim| claim.spec?.volume_name) else {
            return Ok(None);
        };
        let disk = Api::<PersistentVolume>::all(client.clone()).get_opt(&disk).await?;
        Ok::<_, kube::Error>(disk.map(|disk| ((namespace, name), disk)))
    });
    let disks: Vec<Option<_>> = disks.buffer_unordered(AT_ONCE).try_collect().await?;
    Ok(disks.into_iter().flatten().collect())
}

/// The handles of these PersistentVolumes.
async fn handles(client: &Client, names: Vec<String>) -> Result<BTreeSet<String>, kube::Error> {
    let disks = stream::iter(names)
        .map(|name| async move { Api::<PersistentVolume>::all(client.clone()).get_opt(&name).await });
    let disks: Vec<Option<PersistentVolume>> = disks.buffer_unordered(AT_ONCE).try_collect().await?;
    Ok(disks.iter().flatten().filter_map(pods::ours).collect())
}

/// Identifiers of the volumes in the storage cluster, or why they are not known.
async fn ids(
    client: &Client,
    cluster: &StorageCluster,
    handles: BTreeSet<String>,
) -> Result<BTreeMap<String, Result<String, String>>, kube::Error> {
    let objects = stream::iter(handles).map(|handle| async move {
        let volume = Api::<Volume>::all(client.clone()).get_opt(&handle).await?;
        Ok::<_, kube::Error>((handle, volume))
    });
    let objects: Vec<(String, Option<Volume>)> = objects.buffer_unordered(AT_ONCE).try_collect().await?;
    let of = reference(cluster);
    let id = |volume: Option<Volume>| match volume {
        None => Err("it has no Volume object".to_owned()),
        Some(volume) if volume.spec.cluster_ref != of => Err("it belongs to another StorageCluster".to_owned()),
        Some(volume) => {
            let id = volume.status.and_then(|status| status.volume_id);
            id.ok_or_else(|| "its identifier is not known yet".to_owned())
        }
    };
    Ok(objects.into_iter().map(|(handle, volume)| (handle, id(volume))).collect())
}
