//! The memory and the requests of the operator with 500 Kubernetes nodes and 5,000 volumes, of which 100 nodes fall silent.
//! The volumes are real ones of three storage nodes; nodes, pods and attachments are generated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use super::failover::renew_lease;
use super::{disk, members, volume};
use crate::nodes::{Member, run};
use crate::objects::{clusters, kind, volumes};
use crate::servers::{NAMESPACE, Servers};

const NODES: usize = 500;
const VOLUMES: usize = 5000;
const SILENT_NODES: usize = 100;
const MEMORY_MIB_MAX: u64 = 200;
/// Long enough for the timeout of the failover, and for several rounds of each node.
const SILENCE: Duration = Duration::from_secs(120);
const AT_ONCE: usize = 16;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes a quarter of an hour; docs/reference/performance.md has the command"]
async fn a_large_cluster_that_loses_a_fifth_of_its_nodes_stays_within_the_memory_of_the_operator() {
    let servers = Servers::start().await;
    let members: Vec<Member> = members("main").into_iter().take(3).collect();
    let operator = servers.operator(&members.iter().map(Member::host).collect::<Vec<_>>());
    let clusters = clusters(&servers.client);
    let spec = json!({"storage": disk("8Gi"), "update": {"type": "OnDelete"}, "overcommitPercent": 1000});
    clusters.create("main", spec).await;
    let mut processes = Vec::new();
    for member in &members {
        processes.push(run(&servers, member).await);
        let labels = ["holdfast.dev/cluster=main", "app.kubernetes.io/component=storage-node"];
        servers.kubectl(&[&["--namespace", NAMESPACE, "label", "pod", &member.name()], &labels[..]].concat(), "");
    }
    clusters.until_condition("main", "Available", "True", "Available").await;
    stream::iter(0..VOLUMES).for_each_concurrent(AT_ONCE, |number| add_volume(&servers, number)).await;
    let daemons = kind::<DaemonSet>(&servers.client, Some(NAMESPACE)).list().await;
    let templates: Vec<Value> = daemons.iter().map(|set| set.data["spec"]["template"].clone()).collect();
    stream::iter(0..NODES).for_each_concurrent(AT_ONCE, |number| add_node(&servers, number, &templates)).await;
    let is_dead = Arc::new(AtomicBool::new(false));
    for number in 0..NODES {
        let dies = (number < SILENT_NODES).then(|| Arc::clone(&is_dead));
        tokio::spawn(renew_lease(servers.client.clone(), node_name(number), dies, Duration::from_secs(10)));
        tokio::time::sleep(Duration::from_secs(10) / NODES as u32).await;
    }
    println!("{NODES} nodes and {VOLUMES} volumes: at most {} MiB", operator.peak_mib());

    let before = lists_of_all_objects(&servers);
    is_dead.store(true, Ordering::Relaxed);
    tokio::time::sleep(SILENCE).await;
    let mut lists = lists_of_all_objects(&servers);
    lists.iter_mut().for_each(|(resource, count)| *count -= before.get(resource).unwrap_or(&0));
    lists.retain(|_, count| *count > 0);
    let peak_mib = operator.peak_mib();
    println!(
        "{SILENT_NODES} nodes silent for {SILENCE:?}: at most {peak_mib} MiB; lists of the whole cluster: {lists:?}"
    );
    assert!(peak_mib <= MEMORY_MIB_MAX);
    assert!(["volumeattachments", "volumes"].iter().all(|resource| !lists.contains_key(*resource)));
}

fn node_name(number: usize) -> String {
    format!("worker-{number}")
}

/// A volume with its PersistentVolume, claim, attachment and pod.
async fn add_volume(servers: &Servers, number: usize) {
    let (client, name, node) = (&servers.client, &format!("pvc-{number}"), node_name(number % NODES));
    volumes(client).create(name, volume("1Mi", json!({"replicas": 1}))).await;
    volumes(client).until(name, "has its volume", |volume| volume.data["status"]["volumeId"].as_str().map(drop)).await;
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Mi"}));
    let source = json!({"driver": "csi.holdfast.dev", "volumeHandle": name});
    let claim = json!({"namespace": "default", "name": name});
    let spec = json!({"accessModes": modes, "capacity": size, "csi": source, "claimRef": claim});
    kind::<PersistentVolume>(client, None).create(name, spec).await;
    let spec = json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": name});
    kind::<PersistentVolumeClaim>(client, Some("default")).create(name, spec).await;
    let spec = json!({"attacher": "csi.holdfast.dev", "nodeName": node, "source": {"persistentVolumeName": name}});
    kind::<VolumeAttachment>(client, None).create(name, spec).await;
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    let spec = json!({"nodeName": node, "containers": [{"name": "main", "image": "none"}], "volumes": volumes});
    kind::<Pod>(client, Some("default")).create(name, spec).await;
}

/// A node with the pods of the DaemonSets, which are ready.
async fn add_node(servers: &Servers, number: usize, templates: &[Value]) {
    let (name, params) = (node_name(number), PatchParams::default());
    let ready = Patch::Merge(json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    kind::<Node>(&servers.client, None).create(&name, json!({})).await;
    Api::<Node>::all(servers.client.clone()).patch_status(&name, &params, &ready).await.unwrap();
    let pods: Api<Pod> = Api::namespaced(servers.client.clone(), NAMESPACE);
    for (index, mut pod) in templates.iter().cloned().enumerate() {
        let pod_name = format!("daemon-{index}-{number}");
        (pod["metadata"]["name"], pod["spec"]["nodeName"]) = (json!(pod_name), json!(name));
        // No controller keeps the status of the quota for that class.
        pod["spec"]["priorityClassName"] = Value::Null;
        pods.create(&PostParams::default(), &serde_json::from_value(pod).unwrap()).await.unwrap();
        pods.patch_status(&pod_name, &params, &ready).await.unwrap();
    }
}

/// The requests so far that have listed a resource without a namespace, also with a selector.
fn lists_of_all_objects(servers: &Servers) -> BTreeMap<String, u64> {
    let mut lists = BTreeMap::new();
    let page = servers.kubectl(&["get", "--raw=/metrics"], "");
    let parts = ["apiserver_request_total{", "verb=\"LIST\"", "scope=\"cluster\""];
    for line in page.lines().filter(|line| parts.iter().all(|part| line.contains(part))) {
        let resource = line.split(",resource=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
        *lists.entry(resource.to_owned()).or_default() += line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    }
    lists
}
