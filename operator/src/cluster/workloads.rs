//! Reads a cluster's workloads from the API server: pods, StatefulSets, claims, the CSI processes. I/O and conversion.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_crds::StorageNode;
use holdfast_crds::names::{HOST_SERVES, LABEL_CLUSTER, LABEL_GROUP, LABEL_WITHOUT_DISK, condition};
use holdfast_service_names::Kind;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ContainerStatus, Node, PersistentVolume, PersistentVolumeClaim, Pod as KubePod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};

use super::build::{HOST_CHECK, LOCAL_DISK, RESTARTED_ANNOTATION, TEMPLATE_LABEL, made_from};
use super::layout::{GROUP_SNAPSHOT_API, Layout, SNAPSHOT_API};
use super::observed::RETAIN;
use super::observed::{Claim, Disk, Kept, KubeNode, Observed, Pod, ServerHost, Shown, Snapshots};
use super::reserved_devices;
use super::validate::{self, ValidCluster};
use crate::apply;
use crate::claims::requested_bytes;
use crate::context::Context;
use crate::object::global_selector;

/// Annotation of a PersistentVolume: the storage node that its disk was formatted for.
pub const NODE_ANNOTATION: &str = "holdfast.dev/node-id";
/// Annotation of a PersistentVolume: its reclaim policy before the operator changed it to Retain.
pub const POLICY_ANNOTATION: &str = "holdfast.dev/reclaim-policy";
/// Annotation of a PersistentVolume: when its storage node returned to it from a disk that was created later.
pub const RESUMED_ANNOTATION: &str = "holdfast.dev/resumed-at";
/// Label of Kubernetes nodes with their failure domain. From Kubernetes 1.35 on, pods have it too.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// Containers of storage nodes, agents and keepers.
const PROCESSES: [&str; 3] = ["storage-node", "agent", "keeper"];

/// Reads everything about one cluster that the API server knows, apart from the StorageCluster object itself.
///
/// # Errors
/// The API server refused a request.
pub async fn observe(context: &Context, cluster: &ValidCluster) -> Result<Observed, kube::Error> {
    let layout = &cluster.layout;
    let mut observed = Observed::default();
    let all = ListParams::default().labels(&format!("{LABEL_CLUSTER}={}", layout.name));
    let pods = Api::<KubePod>::namespaced(context.client.clone(), &layout.namespace);
    let described = |pod: KubePod| {
        (pod.labels().get("app.kubernetes.io/component").cloned().unwrap_or_default(), pod.name_any(), read(&pod))
    };
    for (component, name, seen) in apply::list_in_pages(&pods, &all, described).await? {
        if component == "storage-node" {
            observed.pods.insert(name, seen);
        } else {
            observed.others.push((component, name, seen));
        }
    }
    observe_kube_nodes(context, cluster, &mut observed).await?;
    if !cluster.manage_budget {
        let budgets = Api::<PodDisruptionBudget>::namespaced(context.client.clone(), &layout.namespace);
        let budget = budgets.get_metadata_opt(&layout.nodes_service()).await?;
        observed.has_stale_budget =
            budget.is_some_and(|budget| budget.labels().get(LABEL_CLUSTER) == Some(&layout.name));
    }
    let sets: Api<StatefulSet> = Api::namespaced(context.client.clone(), &layout.namespace);
    for set in sets.list(&all).await? {
        let template = set.spec.template.metadata.as_ref();
        let group = template.and_then(|metadata| metadata.labels.as_ref()?.get(LABEL_GROUP));
        let replicas = set.spec.replicas.unwrap_or(0);
        observed.replicas.extend(group.map(|group| (group.clone(), replicas)));
        let template_bytes = set.spec.volume_claim_templates.iter().flatten().find_map(requested_bytes);
        observed.template_bytes.extend(group.cloned().zip(template_bytes));
        observed.restarted.extend(group.cloned().zip(restarted(template)));
    }
    let daemons = Api::<DaemonSet>::namespaced(context.client.clone(), &layout.namespace).list(&all).await?.items;
    for set in &daemons {
        let template = set.spec.template.metadata.as_ref();
        let component = template.and_then(|metadata| metadata.labels.as_ref()?.get("app.kubernetes.io/component"));
        observed.restarted.extend(component.cloned().zip(restarted(template)));
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), &layout.namespace);
    for claim in claims.list(&all).await? {
        let spec = claim.spec.as_ref();
        let seen = Claim {
            leaving: claim.metadata.deletion_timestamp.is_some(),
            disk: spec.and_then(|spec| spec.volume_name.clone()).filter(|name| !name.is_empty()),
            class: spec.and_then(|spec| spec.storage_class_name.clone()),
            requested_bytes: requested_bytes(&claim),
        };
        observed.claims.insert(claim.name_any(), seen);
    }
    let volumes = persistent_volumes(context, layout, &observed.claims).await?;
    let path =
        |volume: &PersistentVolume| Some((volume.name_any(), volume.spec.as_ref()?.local.as_ref()?.path.clone()));
    observed.disks = disks(layout, &volumes);
    observed.local_paths = volumes.iter().filter_map(path).collect();
    let is_spare = |volume: &&PersistentVolume| {
        let is_local = volume.labels().get("app.kubernetes.io/component").is_some_and(|of| of == LOCAL_DISK);
        is_local && volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
    };
    let version = |volume: &PersistentVolume| Some((volume.name_any(), volume.resource_version()?));
    observed.spare_disks = volumes.iter().filter(is_spare).filter_map(version).collect();
    let nodes: Api<StorageNode> = Api::namespaced(context.client.clone(), &layout.namespace);
    for node in nodes.list(&all).await?.items.iter().filter(|node| node.spec.cluster == layout.name) {
        observed.shown.insert(node.name_any(), shown(node));
    }
    observed.csi_waits = csi_waits(context, layout, &daemons, &observed).await?;
    observed.snapshots = snapshots(context).await?;
    Ok(observed)
}

/// Lists the Kubernetes nodes only if the cluster has disks of theirs or servers, or if a pod is not ready.
async fn observe_kube_nodes(
    context: &Context,
    cluster: &ValidCluster,
    observed: &mut Observed,
) -> Result<(), kube::Error> {
    let has_local_disks = cluster.groups.iter().any(|group| group.disk.is_local());
    let has_servers = Kind::ALL.iter().any(|kind| observed.has_pods_of(kind.pool()));
    if !has_local_disks && !has_servers && observed.others.iter().all(|(.., pod)| pod.ready && !pod.terminating) {
        return Ok(());
    }
    let described = |node: Node| {
        let kube_node = KubeNode { name: node.name_any(), labels: node.labels().clone(), ..KubeNode::default() };
        (is_ready(&node), kube_node, node.spec.and_then(|spec| spec.taints).unwrap_or_default())
    };
    let mut components: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
    for (component, _, pod) in &observed.others {
        if let Some(kube_node) = pod.kube_node.as_ref().filter(|_| pod.ready && !pod.terminating) {
            components.entry(kube_node).or_default().insert(component.clone());
        }
    }
    let nodes = apply::list_in_pages(&Api::all(context.client.clone()), &ListParams::default(), described).await?;
    for (is_ready, node, taints) in nodes {
        let components = components.remove(&node.name).unwrap_or_default();
        observed.server_hosts.push(ServerHost { labels: node.labels.clone(), taints, components });
        observed.unready_nodes.extend((!is_ready).then(|| node.name.clone()));
        observed.kube_nodes.extend(has_local_disks.then_some(node));
    }
    observed.kube_nodes.sort_by(|a, b| a.name.cmp(&b.name));
    if cluster.groups.iter().any(|group| matches!(group.disk, validate::Disk::Selected { .. })) {
        reserved_devices::observe(context, &cluster.layout, &mut observed.kube_nodes).await?;
    }
    Ok(())
}

/// PersistentVolumes of this cluster: those with its labels, and those that are bound to its claims.
///
/// # Errors
/// The API server refused a request.
pub async fn persistent_volumes(
    context: &Context,
    layout: &Layout,
    claims: &BTreeMap<String, Claim>,
) -> Result<Vec<PersistentVolume>, kube::Error> {
    let volumes: Api<PersistentVolume> = Api::all(context.client.clone());
    let mut persistent_volumes = volumes.list(&ListParams::default().labels(&global_selector(layout))).await?.items;
    for name in claims.values().filter_map(|claim| claim.disk.as_ref()) {
        if persistent_volumes.iter().all(|volume| volume.metadata.name.as_ref() != Some(name)) {
            persistent_volumes.extend(volumes.get_opt(name).await?);
        }
    }
    Ok(persistent_volumes)
}

/// Those of the PersistentVolumes that storage nodes use or used, by name.
pub fn disks(layout: &Layout, volumes: &[PersistentVolume]) -> BTreeMap<String, Disk> {
    volumes.iter().filter_map(|volume| Some((volume.name_any(), disk(layout, volume)?))).collect()
}

/// The result of the container that checks the Kubernetes node, if the pod has one.
fn host_report(pod: &KubePod) -> Option<&str> {
    let mut containers = pod.status.as_ref()?.init_container_statuses.iter().flatten();
    let ended = containers.find(|container| container.name == HOST_CHECK)?.state.as_ref()?.terminated.as_ref()?;
    ended.message.as_deref().filter(|_| ended.exit_code == 0)
}

/// `None`: no claim of this namespace is or was bound to it.
fn disk(layout: &Layout, volume: &PersistentVolume) -> Option<Disk> {
    let spec = volume.spec.as_ref()?;
    let claim = spec.claim_ref.as_ref().filter(|claim| claim.namespace.as_ref() == Some(&layout.namespace))?;
    let note = |key: &str| volume.annotations().get(key).cloned();
    let resumed = note(RESUMED_ANNOTATION).and_then(|time| time.parse().ok());
    let kept = || Some(Kept { node: note(NODE_ANNOTATION)?.parse().ok()?, policy: note(POLICY_ANNOTATION)?, resumed });
    Some(Disk {
        claim: claim.name.clone()?,
        released: volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Released"),
        created: volume.creation_timestamp().map(|time| time.0).unwrap_or_default(),
        class: spec.storage_class_name.clone().unwrap_or_default(),
        size: spec.capacity.iter().flatten().find(|(what, _)| *what == "storage").map(|(_, size)| size.0.clone())?,
        mode: spec.volume_mode.clone().unwrap_or_else(|| "Filesystem".to_owned()),
        policy: spec.persistent_volume_reclaim_policy.clone().unwrap_or_else(|| RETAIN.to_owned()),
        kept: kept(),
    })
}

fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn shown(node: &StorageNode) -> Shown {
    let conditions = node.status.iter().flat_map(|status| &status.conditions);
    let mut gone = conditions.filter(|condition| condition.type_ == condition::READY && condition.status != "True");
    Shown {
        id: node.spec.node_id.parse().ok(),
        disconnected_since: gone.next().map(|gone| gone.last_transition_time.0),
    }
}

fn restarted(template: Option<&ObjectMeta>) -> Option<String> {
    template?.annotations.as_ref()?.get(RESTARTED_ANNOTATION).cloned()
}

/// Until a failed container is restarted, the kubelet may report it as waiting or as terminated.
fn why_not_running(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref()?;
    let problem = if let Some(waiting) = &state.waiting {
        let ended = container.last_state.as_ref().and_then(|state| state.terminated.as_ref());
        let reason = waiting.reason.clone().unwrap_or_default();
        // The message with which the process ended explains more than the back-off before its restart.
        let why = ended.and_then(|ended| ended.message.clone()).or_else(|| waiting.message.clone()).unwrap_or_default();
        format!("is waiting: {reason} {why}")
    } else {
        let ended = state.terminated.as_ref().filter(|ended| ended.exit_code != 0)?;
        let why = ended.message.as_deref().or(ended.reason.as_deref()).unwrap_or_default();
        format!("has ended with exit code {}: {why}", ended.exit_code)
    };
    Some(format!("its container {} {}", container.name, problem.trim_end()))
}

fn read(pod: &KubePod) -> Pod {
    let status = pod.status.clone().unwrap_or_default();
    let condition = |kind: &str| status.conditions.iter().flatten().find(|condition| condition.type_ == kind);
    let containers =
        || status.init_container_statuses.iter().flatten().chain(status.container_statuses.iter().flatten());
    let ready = condition("Ready").is_some_and(|condition| condition.status == "True");
    let restarts: i32 = containers().map(|container| container.restart_count).sum();
    let waiting = containers().find_map(why_not_running);
    let unscheduled = condition("PodScheduled").filter(|condition| condition.status == "False");
    let waits = match (ready, unscheduled, waiting) {
        (true, _, _) => String::new(),
        (_, Some(condition), _) => {
            format!("its pod is not scheduled: {}", condition.message.clone().unwrap_or_default())
        }
        (_, None, Some(why)) => why,
        (false, None, None) => "its pod is not ready".to_owned(),
    };
    Pod {
        kube_node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        address: status.pod_ip.clone(),
        is_unprotected: pod.labels().contains_key(LABEL_WITHOUT_DISK),
        zone: pod.labels().get(ZONE_LABEL).cloned(),
        ready,
        running: status
            .container_statuses
            .iter()
            .flatten()
            .any(|container| container.state.as_ref().is_some_and(|state| state.running.is_some())),
        terminating: pod.metadata.deletion_timestamp.is_some(),
        template: made_from(
            pod.labels().get(TEMPLATE_LABEL).map(String::as_str).unwrap_or_default(),
            restarted(Some(&pod.metadata)).as_deref(),
        ),
        waits,
        host_unfit: host_report(pod).filter(|report| !report.starts_with(HOST_SERVES)).unwrap_or_default().to_owned(),
        host_devices: host_report(pod).and_then(|report| report.strip_prefix(HOST_SERVES)).map(str::to_owned),
        life: format!("{}/{restarts}", pod.uid().unwrap_or_default()),
        // The containers of these pods are named like their component, and others may stand beside them.
        image: pod
            .spec
            .iter()
            .flat_map(|spec| &spec.containers)
            .find(|c| PROCESSES.contains(&c.name.as_str()))
            .and_then(|c| c.image.clone()),
        reads_key: pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| volume.secret.is_some()),
    }
}

async fn snapshots(context: &Context) -> Result<Snapshots, kube::Error> {
    let of_volumes = ["VolumeSnapshot", "VolumeSnapshotContent", "VolumeSnapshotClass"];
    let of_groups = ["VolumeGroupSnapshot", "VolumeGroupSnapshotContent", "VolumeGroupSnapshotClass"];
    Ok(if !knows(context, SNAPSHOT_API, of_volumes).await? {
        Snapshots::Unknown
    } else if !knows(context, GROUP_SNAPSHOT_API, of_groups).await? {
        Snapshots::OfVolumes
    } else {
        Snapshots::OfVolumesAndGroups
    })
}

async fn knows(context: &Context, api: &str, kinds: [&str; 3]) -> Result<bool, kube::Error> {
    let known = match context.client.list_api_group_resources(api).await {
        Ok(known) => known.resources,
        Err(error) if apply::is_not_found(&error) => return Ok(false),
        Err(error) => return Err(error),
    };
    Ok(kinds.iter().all(|kind| known.iter().any(|resource| resource.kind == *kind)))
}

/// CSI workloads that are not ready, with the reason.
async fn csi_waits(
    context: &Context,
    layout: &Layout,
    daemons: &[DaemonSet],
    observed: &Observed,
) -> Result<Vec<String>, kube::Error> {
    let mut waits = Vec::new();
    let desired = BTreeSet::from(["keeper", "agent", "csi-node"].map(|part| layout.part(part)));
    let mut missing = desired;
    for set in daemons {
        let name = set.name_any();
        if !missing.remove(&name) {
            continue;
        }
        let status = set.status.clone().unwrap_or_default();
        let is_stranded = |(component, _, pod): &&(String, String, Pod)| {
            layout.part(component) == name && !pod.ready && observed.is_stranded(pod)
        };
        let stranded = observed.others.iter().filter(is_stranded).count() as i32;
        if status.observed_generation != set.metadata.generation
            || status.number_ready + stranded < status.desired_number_scheduled
        {
            waits.push(format!("{name}: {} of {} ready", status.number_ready, status.desired_number_scheduled));
        }
    }
    let controller = layout.part("csi-controller");
    match Api::<Deployment>::namespaced(context.client.clone(), &layout.namespace).get_opt(&controller).await? {
        Some(deployment) => {
            let status = deployment.status.unwrap_or_default();
            if status.available_replicas.unwrap_or(0) < 1 {
                waits.push(format!("{controller}: not available"));
            }
        }
        None => {
            missing.insert(controller);
        }
    }
    waits.extend(missing.into_iter().map(|name| format!("{name}: not created yet")));
    Ok(waits)
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_kubernetes::api_server::ApiServer;
    use serde_json::json;

    use super::*;
    use crate::cluster::build::tests::settings;
    use crate::cluster::subscription;
    use crate::cluster::validate::tests::three;

    fn pod_with(status: serde_json::Value) -> Pod {
        read(&serde_json::from_value(json!({ "status": status })).unwrap())
    }

    #[test]
    fn the_error_of_a_container_is_reported_in_both_states_before_its_restart() {
        let failed = json!({ "terminated": { "exitCode": 1, "message": "No space left on device\n" } });
        let backs_off = json!({ "waiting": { "reason": "CrashLoopBackOff", "message": "back-off 10s" } });
        let completed = json!({ "name": "check", "state": { "terminated": { "exitCode": 0, "message": "fit" } } });
        for (state, expected) in [
            (&backs_off, "its container node is waiting: CrashLoopBackOff No space left on device"),
            (&failed, "its container node has ended with exit code 1: No space left on device"),
        ] {
            let container = json!({ "name": "node", "state": state, "lastState": failed });
            let pod = pod_with(json!({ "initContainerStatuses": [completed], "containerStatuses": [container] }));
            assert_eq!(pod.waits, expected);
        }
        let killed = json!({ "name": "node", "state": { "terminated": { "exitCode": 137, "reason": "OOMKilled" } } });
        let pod = pod_with(json!({ "containerStatuses": [killed] }));
        assert_eq!(pod.waits, "its container node has ended with exit code 137: OOMKilled");
    }

    #[tokio::test]
    async fn an_agent_on_a_kubernetes_node_that_is_down_is_not_waited_for() {
        let context = Context::new(ApiServer::default().client(), settings(), subscription::channel().0);
        let layout = three().layout;
        let mut agents = DaemonSet::default();
        agents.metadata.name = Some("main-agent".into());
        agents.status = serde_json::from_value(json!({
            "desiredNumberScheduled": 2, "currentNumberScheduled": 2, "numberMisscheduled": 0, "numberReady": 1,
        }))
        .unwrap();
        let (daemons, mut observed) = ([agents], Observed::default());
        let pod = Pod { kube_node: Some("w0".into()), ..Pod::default() };
        observed.others.push(("agent".into(), "main-agent-w0".into(), pod));
        let wait = "main-agent: 1 of 2 ready".to_owned();
        assert!(csi_waits(&context, &layout, &daemons, &observed).await.unwrap().contains(&wait));
        observed.unready_nodes.insert("w0".into());
        assert!(!csi_waits(&context, &layout, &daemons, &observed).await.unwrap().contains(&wait));
    }
}
