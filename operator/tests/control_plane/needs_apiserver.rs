//! Tests what the API server accepts, and what the operator does with it.

mod encryption;
mod failover;
mod ownership;
mod scale;
mod sharing;

use std::time::{Duration, Instant, SystemTime};

use holdfast_crds::StorageCluster;
use holdfast_reasons::Reason;
use holdfast_wire_transport::pki::{Authority, Validity};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::events::v1::Event;
use kube::api::{DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::csi::{
    Controller, OTHER_WORKER, WORKER, add_node, attach, attach_with_name, claim, corrects_addresses, detach, event,
    forget_attachment, has_capacity, release, replace_node,
};
use crate::nodes::{HOST_OF_B, Member, renew, run};
use crate::objects::{Kind, clusters, condition, disks, kind, nodes, version, volumes};
use crate::servers::{NAMESPACE, Process, Servers};
use crate::wait::until;

/// Number of reconciles after which an object that nobody changes must still be unchanged.
const RECONCILES: u64 = 3;

fn disk(size: &str) -> Value {
    json!({"volumeClaimTemplate": {"size": size}})
}

fn volume(size: &str, more: Value) -> Value {
    let mut spec = json!({"clusterRef": {"namespace": NAMESPACE, "name": "main"}, "size": size});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    spec
}

/// Checks that the object is refused, with these words in the message.
async fn refused(kind: &Kind, name: &str, spec: Value, words: &str) {
    let refusal = kind.try_create(name, spec.clone()).await.expect_err(&spec.to_string());
    assert!(refusal.contains(words), "{spec}: {refusal}");
}

async fn refused_change(kind: &Kind, name: &str, spec: Value, words: &str) {
    let refusal = kind.try_change(name, spec.clone()).await.expect_err(&spec.to_string());
    assert!(refusal.contains(words), "{spec}: {refusal}");
}

#[tokio::test]
async fn an_invalid_spec_is_refused_with_advice() {
    let servers = Servers::start().await;
    let clusters = clusters(&servers.client);
    let one_of = "give exactly one of volumeClaimTemplate, devices and hostPath";
    refused(&clusters, "main", json!({"storage": {}}), one_of).await;
    let two =
        json!({"storage": {"volumeClaimTemplate": {"size": "2Gi"}, "hostPath": {"path": "/data", "size": "2Gi"}}});
    refused(&clusters, "main", two, one_of).await;
    refused(&clusters, "main", json!({"storage": disk("500Mi")}), "a storage node needs at least 1Gi").await;
    let members = |replicas: i32| json!({"storage": disk("2Gi"), "members": {"replicas": replicas}});
    refused(&clusters, "main", members(0), "should be greater than or equal to 1").await;
    refused(&clusters, "main", members(65), "should be less than or equal to 64").await;
    let group = json!({"storage": disk("2Gi"), "nodeGroups": [{"name": "main"}]});
    refused(&clusters, "main", group, "the group name 'main' is reserved for spec.members").await;
    let promised = |percent: i32| json!({"storage": disk("2Gi"), "overcommitPercent": percent});
    refused(&clusters, "main", promised(99), "should be greater than or equal to 100").await;
    refused(&clusters, "main", promised(1001), "should be less than or equal to 1000").await;
    let too_many = json!({"storage": disk("2Gi"), "defaults": {"replicas": 6}});
    refused(&clusters, "main", too_many, "should be less than or equal to 5").await;
    let relative = json!({"storage": {"hostPath": {"path": "data", "size": "2Gi"}}});
    refused(&clusters, "main", relative, "should match").await;
    let timeout = |text: &str| json!({"storage": disk("2Gi"), "disruption": {"nodeLossTimeout": text}});
    refused(&clusters, "main", timeout("soon"), "a duration such as 10m").await;
    refused(&clusters, "main", timeout("-1m"), "a duration such as 10m").await;
    let failover = json!({"storage": disk("2Gi"), "disruption": {"podFailover": {"timeout": "5s"}}});
    refused(&clusters, "main", failover, "a duration of at least 12s").await;
    let spec = json!({"storage": disk("2Gi")});
    refused(&clusters, &"a".repeat(41), spec.clone(), "at most 40 characters").await;
    refused(&clusters, "1st", spec.clone(), "begins with a letter").await;
    clusters.create("main", spec).await;
    let both = json!({"network": {"subnet": "10.20.0.0/24", "hostNetwork": true, "attachment": "storage"}});
    refused_change(&clusters, "main", both, "either hostNetwork or attachment").await;
    let other = json!({"storage": {"volumeClaimTemplate": null, "hostPath": {"path": "/data", "size": "2Gi"}}});
    refused_change(&clusters, "main", other, "the kind of storage cannot be changed").await;
    let named = json!({"storage": {"volumeClaimTemplate": {"size": "2Gi", "storageClassName": "other"}}});
    refused_change(&clusters, "main", named, "the storage class of claims cannot be added").await;
    let device = |path: &str| json!({"storage": {"devices": [{"path": path}]}});
    clusters.create("devices", device("/dev/sdb")).await;
    refused_change(&clusters, "devices", device("/dev/sdc"), "the path of the device cannot be changed").await;
    let rule = |rule| json!({"storage": {"devices": [rule]}});
    for wrong in [json!({}), json!({"allEmpty": false}), json!({"path": "/dev/sdb", "rotational": false})] {
        refused(&clusters, "rules", rule(wrong), "give either path, or at least one of").await;
    }
    clusters.create("rules", rule(json!({"model": "Fast*", "minSize": "1Ti"}))).await;
    refused_change(&clusters, "rules", device("/dev/sdb"), "cannot be reduced to a single path").await;

    let volumes = volumes(&servers.client);
    refused(&volumes, "v", volume("0", json!({})), "must be greater than zero").await;
    for (replicas, words) in [(0, "greater than or equal to 1"), (6, "less than or equal to 5")] {
        refused(&volumes, "v", volume("1Gi", json!({"replicas": replicas})), words).await;
    }
    refused(&volumes, "v", volume("1Gi", json!({"logicalBlockSize": 1000})), "512 or 4096 bytes").await;
    refused(&volumes, "v", volume("1Gi", json!({"placement": {"spread": "rack"}})), "Unsupported value").await;
    refused(&volumes, &"v".repeat(64), volume("1Gi", json!({})), "at most 63 characters").await;
    volumes.create("v", volume("2Gi", json!({}))).await;
    refused_change(&volumes, "v", json!({"size": "1Gi"}), "a volume cannot shrink: create a smaller one").await;
    refused_change(&volumes, "v", json!({"logicalBlockSize": 512}), "block size of a volume cannot be changed").await;
    refused_change(&volumes, "v", json!({"clusterRef": {"name": "other"}}), "cannot be moved to another cluster").await;
    volumes.change("v", json!({"size": "3Gi"})).await;
}

/// Without storage nodes: the status names what cannot start, and the operator writes nothing while nothing changes.
#[tokio::test]
async fn a_cluster_without_pods_reports_why_and_writes_nothing_meanwhile() {
    let servers = Servers::start().await;
    let _operator = servers.operator(&[]);
    let clusters = clusters(&servers.client);
    clusters.create("main", json!({"storage": disk("2Gi")})).await;
    let message = clusters.until_condition("main", "Reconciling", "True", "WaitingForMembers").await;
    assert!(message.contains("main-main-0: it has no pod yet"), "{message}");

    // The status shows why a process cannot start: the last lines that the kubelet found in its log.
    let pods: Api<Pod> = Api::namespaced(servers.client.clone(), NAMESPACE);
    let why = "the disk /dev/sdb is that of node 7a of cluster 5c";
    broken_pod(&servers, &pods, why).await;
    clusters
        .until("main", "the reason of a pod that crashes repeatedly", |cluster| {
            condition(cluster, "Reconciling")?["message"].as_str().filter(|message| message.contains(why)).map(|_| ())
        })
        .await;
    unchanged(&servers, "StorageCluster").await;

    clusters.create("second", json!({"storage": disk("2Gi")})).await;
    let message = clusters.until_condition("second", "CSIReady", "False", "AnotherCluster").await;
    assert!(message.contains("storage/main"), "{message}");

    // Some changes pass validation, but Kubernetes refuses the resulting object.
    let grouped = |group: Value| json!({ "nodeGroups": [group] });
    clusters.change("second", grouped(json!({"name": "more", "replicas": 1}))).await;
    let sets = kind::<StatefulSet>(&servers.client, Some(NAMESPACE));
    sets.until("second-more", "exists", |_| Some(())).await;
    let other_class = json!({"volumeClaimTemplate": {"size": "2Gi", "storageClassName": "other"}});
    clusters.change("second", grouped(json!({"name": "more", "replicas": 1, "storage": other_class}))).await;
    let message = clusters.until_condition("second", "Stalled", "True", "ObjectRefused").await;
    assert!(message.contains("StatefulSet second-more") && message.contains("revert the last change"), "{message}");
    let elsewhere = kind::<StorageCluster>(&servers.client, Some("default"));
    elsewhere.create("main", json!({"storage": disk("2Gi")})).await;
    let message = elsewhere.until_condition("main", "Stalled", "True", "OperatorRefused").await;
    assert!(message.contains("forbidden"), "{message}");

    let volumes = volumes(&servers.client);
    volumes.create("early", volume("1Gi", json!({}))).await;
    let message = volumes.until_condition("early", "Reconciling", "True", "ClusterNotReady").await;
    assert!(message.contains("StorageCluster storage/main"), "{message}");
    unchanged(&servers, "Volume").await;
    volumes.delete("early").await;
    let message = volumes.until_condition("early", "DeletionBlocked", "True", "ClusterNotReady").await;
    assert!(message.contains("StorageCluster storage/main"), "{message}");
}

/// Every disk of a Kubernetes node becomes a PersistentVolume, which binds its pod to that node. Disks of another
/// cluster are not touched.
#[tokio::test]
async fn disks_of_nodes_are_bound_to_them_and_to_the_older_cluster() {
    let servers = Servers::start().await;
    let _operator = servers.operator(&[]);
    let nodes: Api<Node> = Api::all(servers.client.clone());
    for (name, role) in [("worker-1", "storage"), ("worker-2", "web")] {
        let labels = json!({"kubernetes.io/hostname": name, "role": role});
        let node = serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).unwrap();
        nodes.create(&PostParams::default(), &node).await.unwrap();
    }
    let clusters = clusters(&servers.client);
    let on = |device: &str| json!({"members": {"nodeSelector": {"role": "storage"}}, "storage": {"devices": [{"path": device}]}});
    clusters.create("old", on("/dev/sdb")).await;
    clusters.until_condition("old", "Reconciling", "True", "WaitingForMembers").await;
    let disks = kind::<PersistentVolume>(&servers.client, None);
    let names: Vec<String> = disks.list().await.iter().map(|disk| version(disk).0).collect();
    assert_eq!(names, ["storage.old.main.worker-1"]);
    let disk = disks.get(&names[0]).await.unwrap().data["spec"].clone();
    let term = &disk["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0];
    assert_eq!((&term["values"], &disk["local"]["path"]), (&json!(["worker-1"]), &json!("/dev/sdb")));
    let sets = kind::<StatefulSet>(&servers.client, Some(NAMESPACE));
    let claim = sets.get("old-main").await.unwrap().data["spec"]["volumeClaimTemplates"][0]["spec"].clone();
    assert_eq!((&claim["storageClassName"], &claim["volumeMode"]), (&disk["storageClassName"], &json!("Block")));

    clusters.create("young", on("/dev/sdb")).await;
    let message = clusters.until_condition("young", "Stalled", "True", "DevicesTaken").await;
    assert!(message.contains("the StorageCluster storage/old uses /dev/sdb"), "{message}");
    assert!(sets.get("young-main").await.is_none(), "the young cluster is not started");
    unchanged(&servers, "StorageCluster").await;
}

async fn broken_pod(servers: &Servers, pods: &Api<Pod>, why: &str) {
    let sets: Api<StatefulSet> = Api::namespaced(servers.client.clone(), NAMESPACE);
    let template = sets.get("main-main").await.unwrap().spec.template;
    let mut pod: Pod = serde_json::from_value(json!({"metadata": {"name": "main-main-0"}})).unwrap();
    pod.metadata.labels = template.metadata.unwrap().labels;
    let mut spec = template.spec.unwrap();
    // Its claim does not exist, and no kubelet mounts it.
    spec.containers[0].volume_mounts = None;
    spec.priority_class_name = None;
    pod.spec = Some(spec);
    pods.create(&PostParams::default(), &pod).await.unwrap();
    let status = json!({"status": {"containerStatuses": [{
        "name": "storage-node", "image": "", "imageID": "", "ready": false, "restartCount": 3,
        "state": {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 40s restarting failed container"}},
        "lastState": {"terminated": {"exitCode": 1, "message": why}},
    }]}});
    pods.patch_status("main-main-0", &PatchParams::default(), &Patch::Merge(&status)).await.unwrap();
}

/// Checks that the operator writes nothing in several reconciles of this kind.
async fn unchanged(servers: &Servers, reconciled: &str) {
    let seen = async || {
        let client = &servers.client;
        let mut seen: Vec<(String, String)> = Vec::new();
        let kinds = [
            clusters(client),
            volumes(client),
            nodes(client),
            disks(client),
            kind::<StatefulSet>(client, Some(NAMESPACE)),
            kind::<Secret>(client, Some(NAMESPACE)),
        ];
        for kind in kinds {
            seen.extend(kind.list().await.iter().map(version));
        }
        let events: Api<Event> = Api::all(client.clone());
        let events = events.list(&ListParams::default()).await.unwrap().items.len();
        (seen, events)
    };
    let reconcile = async |count: u64| {
        let first = servers.reconciles(reconciled).unwrap();
        until("the operator reconciles again", async || match servers.reconciles(reconciled)? - first {
            reconciles if reconciles >= count => Ok(()),
            reconciles => Err(format!("{reconciles} reconciles")),
        })
        .await;
    };
    // Work in progress, and changes that the storage cluster makes on its own, end at some point. From then on nothing
    // is written.
    until("nothing is written", async || {
        let before = seen().await;
        reconcile(RECONCILES).await;
        let after = seen().await;
        if before == after { Ok(()) } else { Err(format!("{before:?}\n{after:?}")) }
    })
    .await;
}

/// Two groups in two zones. The storage nodes of the second group get theirs from their Kubernetes node.
const MEMBERS: [(&str, u32); 4] = [("main", 0), ("main", 1), ("main", 2), ("b", 0)];

fn members(cluster: &'static str) -> Vec<Member> {
    let member = |(index, (group, ordinal)): (usize, (&'static str, u32))| Member {
        cluster,
        group,
        ordinal,
        index: u32::try_from(index).unwrap() + 1,
    };
    MEMBERS.into_iter().enumerate().map(member).collect()
}

fn two_zones() -> Value {
    json!({
        "members": {"replicas": 3, "zone": "a"},
        "nodeGroups": [{"name": "b", "replicas": 1}],
        "storage": disk("1Gi"),
        "deletionPolicy": "Delete",
    })
}

#[tokio::test]
async fn a_cluster_of_storage_nodes_from_its_bootstrap_to_its_deletion() {
    let servers = Servers::start().await;
    let members = members("main");
    let hosts: Vec<_> = members.iter().map(Member::host).collect();
    let _operator = servers.operator(&hosts);
    let clusters = clusters(&servers.client);
    let zone = json!({"metadata": {"name": HOST_OF_B, "labels": {"topology.kubernetes.io/zone": "b"}}});
    let nodes_api: Api<Node> = Api::all(servers.client.clone());
    nodes_api.create(&PostParams::default(), &serde_json::from_value(zone).unwrap()).await.unwrap();
    let volumes = volumes(&servers.client);
    volumes.create("early", volume("64Mi", json!({}))).await;
    volumes.advice_for(Reason::ClusterNotReady, "early", "check the StorageCluster").await;
    clusters.create("main", two_zones()).await;
    let mut processes: Vec<Option<Process>> = Vec::new();
    for member in &members {
        processes.push(Some(run(&servers, member).await));
    }
    clusters.until_condition("main", "Ready", "True", "Ready").await;
    let status = clusters.get("main").await.unwrap().data["status"].clone();
    assert_eq!((&status["readyMembers"], &status["phase"]), (&json!("4/4"), &json!("Ready")));
    assert_eq!((nodes(&servers.client).list().await.len(), disks(&servers.client).list().await.len()), (4, 4));
    // Pods cannot read the label on every version of Kubernetes.
    let in_zone = |node: &DynamicObject| (node.data["status"]["zone"] == "b").then_some(());
    nodes(&servers.client).until("main-b-0", "has the zone of its Kubernetes node", in_zone).await;
    volumes.until_condition("early", "Ready", "True", "Healthy").await;
    volumes.delete("early").await;
    volumes.until_deleted("early").await;

    volumes_are_created_grown_and_refused(&servers).await;
    claims_get_volumes_or_report_why_not(&servers).await;
    unchanged(&servers, "StorageCluster").await;
    paused(&servers, &clusters).await;
    a_jump_of_versions(&servers, &clusters).await;
    a_disk_and_its_claim_are_deleted(&servers, &clusters, &members, &mut processes).await;
    another_authority(&servers, &clusters, &members).await;
    a_wrong_authority(&servers, &clusters).await;
    clusters.change("main", json!({"disruption": {"nodeLossTimeout": "1s"}})).await;
    a_node_is_lost_and_returns(&servers, &members, &mut processes).await;
    clusters.change("main", json!({"disruption": {"nodeLossTimeout": "10m"}})).await;
    a_group_is_removed_and_another_gets_its_name(&servers, &clusters, &members[3], &mut processes[3]).await;
    it_is_deleted(&servers, &clusters).await;
}

async fn volumes_are_created_grown_and_refused(servers: &Servers) {
    let volumes = volumes(&servers.client);
    volumes.create("data", volume("64Mi", json!({}))).await;
    volumes.until_condition("data", "Ready", "True", "Healthy").await;
    let status = volumes.get("data").await.unwrap().data["status"].clone();
    assert_eq!((&status["readyReplicas"], &status["state"]), (&json!("3/3"), &json!("Detached")));

    for (name, size, more, words) in [
        ("five-copies", "64Mi", json!({"replicas": 5}), "5 replicas need 5 nodes"),
        ("three-zones", "64Mi", json!({"placement": {"spread": "zone"}}), "need 3 zones"),
        ("too-large", "1Ti", json!({}), "have 0"),
    ] {
        volumes.create(name, volume(size, more)).await;
        let message = volumes.until_condition(name, "Stalled", "True", "NoPlacement").await;
        assert!(message.contains(words), "{name}: {message}");
        let error = volumes.get(name).await.unwrap().data["status"]["lastError"].clone();
        assert_eq!(error["code"], "NoPlacement", "{error}");
        until("an event has the same reason", async || {
            let events: Api<Event> = Api::all(servers.client.clone());
            let events = events.list(&ListParams::default()).await.map_err(|error| error.to_string())?;
            let is_refusal = |event: &Event| {
                let of = event.regarding.as_ref().and_then(|regarding| regarding.name.as_deref());
                of == Some(name) && event.reason.as_deref() == Some("NoPlacement")
            };
            events.items.iter().any(is_refusal).ok_or_else(|| format!("{} events", events.items.len()))
        })
        .await;
        volumes.delete(name).await;
        volumes.until_deleted(name).await;
    }

    // A volume that was refused is created once the overcommit ratio is higher.
    let clusters = clusters(&servers.client);
    volumes.create("thin", volume("1Gi", json!({}))).await;
    volumes.until_condition("thin", "Stalled", "True", "NoPlacement").await;
    clusters.change("main", json!({"overcommitPercent": 400})).await;
    volumes.until_condition("thin", "Ready", "True", "Healthy").await;
    volumes.delete("thin").await;
    volumes.until_deleted("thin").await;
    clusters.change("main", json!({"overcommitPercent": null})).await;

    volumes.change("data", json!({"size": "128Mi"})).await;
    volumes.until("data", "has grown", |volume| (volume.data["status"]["size"] == json!("128Mi")).then_some(())).await;
}

/// Runs the provisioner and the attacher of Kubernetes. Mistakes are reported as events of the claim.
async fn claims_get_volumes_or_report_why_not(servers: &Servers) {
    for kube_node in [WORKER, OTHER_WORKER] {
        add_node(servers, kube_node).await;
    }
    let _controller = Controller::start(servers).await;
    // The sidecars take some time to start.
    claim(servers, "first", "64Mi", json!({})).await;
    event(servers, "first", "ProvisioningSucceeded", "pvc-").await;
    for (name, size, parameters, words) in [
        ("typo", "64Mi", json!({"holdfast.dev/replica": "3"}), "parameter holdfast.dev/replica is not known"),
        ("five-copies", "64Mi", json!({"holdfast.dev/replicas": "5"}), "5 replicas need 5 nodes"),
        ("three-zones", "64Mi", json!({"holdfast.dev/spread": "zone"}), "need 3 zones"),
        ("too-large", "1Ti", json!({}), "have 0"),
    ] {
        claim(servers, name, size, parameters).await;
        event(servers, name, "ProvisioningFailed", words).await;
    }
    let begun = Instant::now();
    claim(servers, "used", "64Mi", json!({})).await;
    let disks: Api<PersistentVolume> = Api::all(servers.client.clone());
    let volume = until("the claim has a volume", async || {
        let disks = disks.list(&ListParams::default()).await.map_err(|error| error.to_string())?;
        let of = |disk: &&PersistentVolume| {
            let claim = disk.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            claim.and_then(|claim| claim.name.as_deref()) == Some("used")
        };
        disks.items.iter().find(of).map(|disk| disk.name_any()).ok_or_else(|| "no volume yet".to_owned())
    })
    .await;
    let provisioned = begun.elapsed();
    attach(servers, &volume, WORKER).await;
    let affinity = disks.get(&volume).await.unwrap().spec.unwrap().node_affinity.unwrap().required.unwrap();
    let terms = serde_json::to_string(&affinity.node_selector_terms).unwrap();
    assert!(terms.contains("topology.holdfast.dev/devices") && !terms.contains(WORKER), "{terms}");
    corrects_addresses(servers, &volume).await;
    has_capacity(servers, &["first", "typo", "used"]).await;
    println!("claim to volume: {provisioned:?}; to its attachment: {:?}", begun.elapsed());

    let volumes = volumes(&servers.client);
    attachments_that_kubernetes_forgot(servers, &volumes, &volume).await;
    let objects =
        async || volumes.get(&volume).await.map(|object| (object.uid(), object.data["status"]["volumeId"].clone()));
    let before = objects().await.unwrap();
    volumes.delete(&volume).await;
    event(servers, &volume, "VolumeKept", "the claim default/used uses the volume").await;
    let is_same =
        |after: &DynamicObject| (after.uid() != before.0 && after.data["status"]["volumeId"] == before.1).then_some(());
    volumes.until(&volume, "another object has the same volume", is_same).await;
    volumes.until_condition(&volume, "Ready", "True", "Healthy").await;

    release(servers, &volume).await;
    volumes.delete(&volume).await;
    let message = volumes.until_condition(&volume, "DeletionBlocked", "True", "Attached").await;
    assert!(message.contains(OTHER_WORKER), "{message}");
    detach(servers, &volume).await;
    volumes.until_deleted(&volume).await;
    let first =
        volumes.list().await.iter().map(|object| object.name_any()).find(|name| name.starts_with("pvc-")).unwrap();
    release(servers, &first).await;
    volumes.delete(&first).await;
    volumes.until_deleted(&first).await;
}

/// A volume can be attached to the next node even if nobody detached it from the last one. If another node has the
/// same name, it gets a new epoch, and the writes of the former one are rejected.
async fn attachments_that_kubernetes_forgot(servers: &Servers, volumes: &Kind, volume: &str) {
    let epoch = async |kube_node: &str| {
        let at = |object: &DynamicObject| {
            let attachment = &object.data["status"]["attachment"];
            attachment["epoch"].as_u64().filter(|_| attachment["node"] == kube_node)
        };
        volumes.until(volume, &format!("is attached to {kube_node}"), at).await
    };
    let first = epoch(WORKER).await;
    forget_attachment(servers, volume).await;
    attach_with_name(servers, "second", volume, OTHER_WORKER).await;
    let second = epoch(OTHER_WORKER).await;
    assert!(second > first);
    forget_attachment(servers, "second").await;
    attach_with_name(servers, "third", volume, OTHER_WORKER).await;
    assert_eq!(epoch(OTHER_WORKER).await, second, "the same node keeps its epoch");
    forget_attachment(servers, "third").await;
    replace_node(servers, OTHER_WORKER).await;
    attach(servers, volume, OTHER_WORKER).await;
    volumes
        .until(volume, "has another epoch", |object| {
            (object.data["status"]["attachment"]["epoch"].as_u64()? > second).then_some(())
        })
        .await;
}

async fn paused(servers: &Servers, clusters: &Kind) {
    clusters.change("main", json!({"paused": true})).await;
    clusters.until_condition("main", "Ready", "Unknown", "Paused").await;
    let sets = kind::<StatefulSet>(&servers.client, Some(NAMESPACE));
    let before: Vec<(String, String)> = sets.list().await.iter().map(version).collect();
    clusters.change("main", json!({"members": {"tolerations": [{"key": "x", "operator": "Exists"}]}})).await;
    clusters.until_condition("main", "Ready", "Unknown", "Paused").await;
    let after: Vec<(String, String)> = sets.list().await.iter().map(version).collect();
    assert_eq!(before, after, "nothing is changed while the cluster is paused");
    clusters.change("main", json!({"paused": false})).await;
    sets.until("main-main", "has the settings that were changed meanwhile", |set| {
        set.data["spec"]["template"]["spec"]["tolerations"].as_array().map(|_| ())
    })
    .await;
    clusters.until_condition("main", "Ready", "True", "Ready").await;
}

async fn a_jump_of_versions(servers: &Servers, clusters: &Kind) {
    clusters.change("main", json!({"image": "registry.example/holdfast:9.7.0"})).await;
    let message = clusters.until_condition("main", "Stalled", "True", "UnsupportedVersion").await;
    assert!(message.contains("9.7"), "{message}");
    let sets: Api<StatefulSet> = Api::namespaced(servers.client.clone(), NAMESPACE);
    let image = sets.get("main-main").await.unwrap().spec.template.spec.unwrap().containers[0].image.clone();
    assert_eq!(image.as_deref(), Some("holdfast:test"), "no pod uses the new image");
    clusters.change("main", json!({"image": null})).await;
    clusters.until_condition("main", "Ready", "True", "Ready").await;
}

/// Goes through the phases of a replacement without waiting for their duration. No process is restarted.
async fn another_authority(servers: &Servers, clusters: &Kind, members: &[Member]) {
    let secrets: Api<Secret> = Api::namespaced(servers.client.clone(), NAMESPACE);
    let configs: Api<ConfigMap> = Api::namespaced(servers.client.clone(), NAMESPACE);
    let bundle = async || {
        let config = configs.get("main-ca").await.map_err(|error| error.to_string())?;
        config.data.unwrap_or_default().remove("ca.pem").ok_or_else(|| "no bundle".to_owned())
    };
    let change = async |data: Value| {
        let patch = Patch::Merge(json!({ "stringData": data }));
        secrets.patch("main-ca", &PatchParams::default(), &patch).await.unwrap();
    };
    let now = SystemTime::now();
    let day = Duration::from_secs(86_400);
    let validity = Validity { not_before: now - day * 100, not_after: now + day * 1000 };
    let next = Authority::create("next", validity).unwrap();
    change(json!({"next.pem": next.certificate_pem(), "next.key": next.key_pem(), "phase-days": "200"})).await;
    let announced = async || match bundle().await? {
        text if text.ends_with(next.certificate_pem()) && text.len() > next.certificate_pem().len() => Ok(()),
        text => Err(text),
    };
    until("the next authority is announced", announced).await;
    renew(servers, members).await;

    change(json!({"phase-days": "1"})).await;
    let signs = async || match bundle().await? {
        text if text.starts_with(next.certificate_pem()) && text.len() > next.certificate_pem().len() => Ok(()),
        text => Err(text),
    };
    until("the next authority signs", signs).await;
    renew(servers, members).await;
    let volumes = volumes(&servers.client);
    volumes.create("after", volume("64Mi", json!({}))).await;
    volumes.until_condition("after", "Ready", "True", "Healthy").await;
    volumes.delete("after").await;
    volumes.until_deleted("after").await;
    clusters.until_condition("main", "Ready", "True", "Ready").await;
}

/// A person has replaced the certificate authority.
async fn a_wrong_authority(servers: &Servers, clusters: &Kind) {
    let secrets: Api<Secret> = Api::namespaced(servers.client.clone(), NAMESPACE);
    let right = secrets.get("main-ca").await.unwrap().data;
    let nodes_tls = secrets.get("main-nodes-tls").await.unwrap().data;
    let now = SystemTime::now();
    let day = Duration::from_secs(86_400);
    let wrong = Authority::create("wrong", Validity { not_before: now - day, not_after: now + day * 1000 }).unwrap();
    let put = async |files: Value| {
        secrets.patch("main-ca", &PatchParams::default(), &Patch::Merge(files)).await.unwrap();
    };
    put(json!({"stringData": {"ca.pem": wrong.certificate_pem(), "ca.key": wrong.key_pem()}})).await;
    clusters.until_condition("main", "Available", "False", "CertificateRefused").await;
    clusters.advice_for(Reason::CertificateRefused, "main", "if the Secret main-ca was replaced, restore it").await;
    assert!(
        secrets.get("main-nodes-tls").await.unwrap().data == nodes_tls,
        "the certificates of the storage nodes are unchanged"
    );
    put(json!({ "data": right })).await;
    clusters.until_condition("main", "Available", "True", "Available").await;
    clusters.until_condition("main", "Ready", "True", "Ready").await;
}

/// A disk is removed, and its claim is deleted by hand: the storage node starts again with an empty disk.
async fn a_disk_and_its_claim_are_deleted(
    servers: &Servers,
    clusters: &Kind,
    members: &[Member],
    processes: &mut [Option<Process>],
) {
    let member = &members[1];
    let process = &mut processes[1];
    let name = member.name();
    let nodes = nodes(&servers.client);
    let disks = disks(&servers.client);
    servers.holdfast(&["disk", "remove", &name]);
    let message = nodes.until_condition(&name, "Schedulable", "False", "NoDisk").await;
    assert!(message.contains("delete its claim and its pod"), "{message}");
    let former: Vec<String> = disks.list().await.iter().map(|object| object.name_any()).collect();

    // Creates the claim as the StatefulSet controller would. Kubernetes keeps it for as long as a pod uses it.
    let sets: Api<StatefulSet> = Api::namespaced(servers.client.clone(), NAMESPACE);
    let set = sets.get("main-main").await.unwrap().spec;
    let mut template = set.volume_claim_templates.unwrap().remove(0);
    template.metadata.labels.get_or_insert_default().extend(set.selector.match_labels.unwrap_or_default());
    let claim = format!("{}-{name}", template.name_any());
    template.metadata.name = Some(claim.clone());
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(servers.client.clone(), NAMESPACE);
    claims.create(&PostParams::default(), &template).await.unwrap();
    claims.delete(&claim, &Default::default()).await.unwrap();
    let message = clusters.until_condition("main", "Degraded", "True", "ClaimDeleted").await;
    assert!(message.contains(&name), "{message}");

    *process = None;
    let released = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    claims.patch(&claim, &PatchParams::default(), &released).await.unwrap();
    std::fs::remove_dir_all(servers.directory.path().join(&name)).unwrap();
    *process = Some(run(servers, member).await);
    nodes.until_condition(&name, "Schedulable", "True", "Active").await;
    until("a new disk appears", async || {
        let now: Vec<String> = disks.list().await.iter().map(|object| object.name_any()).collect();
        if now.iter().any(|disk| !former.contains(disk)) { Ok(()) } else { Err(now.join(", ")) }
    })
    .await;
    clusters.until_condition("main", "Ready", "True", "Ready").await;
}

/// Stops a storage node with a replica of `data`, and starts it again after the replica was recreated on another one.
async fn a_node_is_lost_and_returns(servers: &Servers, members: &[Member], processes: &mut [Option<Process>]) {
    let volumes = volumes(&servers.client);
    let nodes = nodes(&servers.client);
    let holders = |volume: &DynamicObject| -> Vec<String> {
        let replicas = volume.data["status"]["replicas"].as_array().cloned().unwrap_or_default();
        replicas.iter().filter_map(|replica| Some(replica["node"].as_str()?.to_owned())).collect()
    };
    let placed = holders(&volumes.get("data").await.unwrap());
    let lost = members.iter().position(|member| placed.contains(&member.name())).unwrap();
    let name = members[lost].name();
    processes[lost] = None;
    nodes.until(&name, "is away", |node| (node.data["status"]["state"] == "Away").then_some(())).await;
    volumes
        .until("data", "has all replicas on the others", |volume| {
            let whole = volume.data["status"]["readyReplicas"] == "3/3" && volume.data["status"]["health"] == "Healthy";
            (whole && !holders(volume).contains(&name)).then_some(())
        })
        .await;
    processes[lost] = Some(run(servers, &members[lost]).await);
    nodes.until(&name, "accepts replicas again", |node| (node.data["status"]["state"] == "Active").then_some(())).await;
    nodes.until_condition(&name, "Ready", "True", "Connected").await;
}

async fn a_group_is_removed_and_another_gets_its_name(
    servers: &Servers,
    clusters: &Kind,
    last: &Member,
    process: &mut Option<Process>,
) {
    let sets = kind::<StatefulSet>(&servers.client, Some(NAMESPACE));
    let nodes = nodes(&servers.client);
    let former = nodes.get(&last.name()).await.unwrap().data["spec"]["nodeId"].clone();
    clusters.change("main", json!({ "nodeGroups": null })).await;
    sets.until_deleted("main-b").await;
    nodes.until_deleted(&last.name()).await;
    clusters.until_condition("main", "Ready", "True", "Ready").await;
    *process = None;
    std::fs::remove_dir_all(servers.directory.path().join(last.name())).unwrap();

    // Volumes with three replicas need the remaining three storage nodes.
    clusters.change("main", json!({"members": {"replicas": 2}})).await;
    let message = clusters.until_condition("main", "Stalled", "True", "CannotShrink").await;
    assert!(message.contains("cannot remove the storage node main-main-2"), "{message}");
    assert_eq!(clusters.get("main").await.unwrap().data["status"]["phase"], "Stalled");
    clusters.change("main", json!({"members": {"replicas": 3}})).await;

    clusters.change("main", json!({"nodeGroups": [{"name": "b", "replicas": 1, "zone": "b"}]})).await;
    sets.until("main-b", "has one pod again", |set| (set.data["spec"]["replicas"] == 1).then_some(())).await;
    *process = Some(run(servers, last).await);
    nodes.until_condition(&last.name(), "Ready", "True", "Connected").await;
    assert_ne!(
        nodes.get(&last.name()).await.unwrap().data["spec"]["nodeId"],
        former,
        "the new storage node has another identifier"
    );
    clusters.until_condition("main", "Ready", "True", "Ready").await;
}

async fn it_is_deleted(servers: &Servers, clusters: &Kind) {
    let volumes = volumes(&servers.client);
    clusters.delete("main").await;
    let message = clusters.until_condition("main", "DeletionBlocked", "True", "VolumesExist").await;
    assert!(message.contains("data"), "{message}");
    volumes.delete("data").await;
    volumes.until_deleted("data").await;
    clusters.until_deleted("main").await;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(servers.client.clone(), NAMESPACE);
    assert_eq!(claims.list(&ListParams::default()).await.unwrap().items.len(), 0);
}
