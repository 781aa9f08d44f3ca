//! What others may do to the objects of a StorageCluster, and what the operator leaves to them.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{
    ConfigMap, Node, PersistentVolume, PersistentVolumeClaim, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt as _;
use serde_json::json;

use super::{disk, volume};
use crate::objects::{clusters, kind, volumes};
use crate::servers::{NAMESPACE, Servers};
use crate::wait::until;

#[tokio::test]
async fn workloads_outlast_a_blocked_deletion_and_a_deleted_default_cluster_stays_away() {
    let servers = Servers::start().await;
    let (client, clusters) = (&servers.client, clusters(&servers.client));
    let spec = json!({"storage": disk("2Gi"), "deletionPolicy": "Delete"});
    let metadata = json!({"name": "main", "namespace": NAMESPACE});
    let default =
        json!({"apiVersion": "holdfast.dev/v1alpha1", "kind": "StorageCluster", "metadata": metadata, "spec": spec});
    std::fs::write(servers.directory.path().join("default-cluster.yaml"), default.to_string()).unwrap();
    servers.kubectl(&["--namespace", NAMESPACE, "create", "configmap", "holdfast-default-cluster"], "");
    let operator = servers.operator(&[]);
    clusters.until_condition("main", "Reconciling", "True", "WaitingForMembers").await;
    let inside = Some(NAMESPACE);
    let budgets = kind::<PodDisruptionBudget>(client, inside);
    let built = async || {
        let workloads = [
            kind::<StatefulSet>(client, inside),
            kind::<DaemonSet>(client, inside),
            kind::<Deployment>(client, inside),
        ];
        let others =
            [kind::<Service>(client, inside), kind::<ServiceAccount>(client, inside), kind::<Secret>(client, inside)];
        let mut objects = kind::<ConfigMap>(client, inside).list().await;
        for kind in workloads.iter().chain(&others).chain([&budgets]) {
            objects.extend(kind.list().await);
        }
        objects.retain(|object| object.labels().contains_key("holdfast.dev/cluster"));
        objects
    };
    let objects = built().await;
    assert!(objects.len() > 10 && objects.iter().all(|object| object.owner_references().is_empty()), "{objects:?}");

    volumes(client).create("data", volume("1Gi", json!({}))).await;
    clusters.delete("main").await;
    clusters.until_condition("main", "DeletionBlocked", "True", "VolumesExist").await;
    clusters.change("main", json!({"disruption": {"manageBudget": false}})).await;
    budgets.until_deleted("main-nodes").await;
    clusters.change("main", json!({"deletionPolicy": "Retain"})).await;
    clusters.until_deleted("main").await;
    let mut left: Vec<String> = built().await.iter().map(|object| object.name_any()).collect();
    left.sort();
    assert_eq!(left, ["main-ca", "main-nodes-tls"]);

    drop(operator);
    servers.kubectl(&["delete", "lease", "holdfast-operator"], "");
    let _operator = servers.operator(&[]);
    clusters.create("other", json!({"storage": disk("2Gi")})).await;
    clusters.until_condition("other", "Reconciling", "True", "WaitingForMembers").await;
    assert!(clusters.get("main").await.is_none());
}

#[tokio::test]
async fn disks_of_nodes_go_to_their_former_members_and_to_no_other_namespace() {
    let servers = Servers::start().await;
    let (client, _operator) = (&servers.client, servers.operator(&[]));
    for name in ["worker-1", "worker-2"] {
        kind::<Node>(client, None).create(name, json!({})).await;
        servers.kubectl(&["label", "node", name, &format!("kubernetes.io/hostname={name}")], "");
    }
    let id = "0a1d2c52-4655-00ab-8e15-90e7c6474567";
    let former = json!([{"name": "main-main-2", "nodeId": id, "kubernetesNode": "worker-1"}]);
    let storage = json!({"hostPath": {"path": "/data", "size": "1Gi"}});
    clusters(client).create("main", json!({"storage": storage, "formerMembers": former})).await;
    kind::<StatefulSet>(client, Some(NAMESPACE)).until("main-main", "exists", |_| Some(())).await;
    let disks = kind::<PersistentVolume>(client, None);
    let reserved = disks.get("storage.main.main.worker-1").await.unwrap();
    assert_eq!(reserved.data["spec"]["claimRef"]["name"], "disk-main-main-2");
    let ids = servers.kubectl(
        &[
            "-n",
            NAMESPACE,
            "get",
            "secret",
            "main-nodes-tls",
            "-o",
            "go-template={{range .data}}{{base64decode .}}{{end}}",
        ],
        "",
    );
    assert!(ids.contains(id), "{ids}");

    let claim = |class: &str| json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let (theirs, mut attempts) = (kind::<PersistentVolumeClaim>(client, Some("default")), 0);
    // The API server learns of the class a moment after it was created.
    until("the claim of another namespace is refused", async || {
        attempts += 1;
        let refusal = theirs.try_create(&format!("mine-{attempts}"), claim("storage.main.main")).await.err();
        refusal.filter(|refusal| refusal.contains("disks of Holdfast")).ok_or_else(|| "accepted".to_owned())
    })
    .await;
    theirs.create("ordinary", claim("holdfast")).await;
    kind::<PersistentVolumeClaim>(client, Some(NAMESPACE)).create("own", claim("storage.main.main")).await;

    for name in ["worker-1", "worker-2"] {
        kind::<Node>(client, None).delete(name).await;
    }
    // No controller removes the finalizer of Kubernetes here.
    disks.until("storage.main.main.worker-2", "is deleted", |disk| disk.metadata.deletion_timestamp.clone()).await;
    assert!(
        disks.get("storage.main.main.worker-1").await.is_some_and(|disk| disk.metadata.deletion_timestamp.is_none())
    );
}
