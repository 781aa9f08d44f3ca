//! A Kubernetes node dies: its kubelet is silent, and no storage node is connected to its agent. Real storage nodes fence
//! its volumes; the test writes what kubelets and Kubernetes' own controllers would write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_csi_driver::csi::ProbeRequest;
use holdfast_csi_driver::csi::identity_client::IdentityClient;
use holdfast_reasons::Reason;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt as _};
use serde_json::{Value, json};

use super::{disk, members};
use crate::csi::{Controller, OTHER_WORKER, WORKER, add_node, attach, claim, detach, event};
use crate::nodes::{Member, run};
use crate::objects::{clusters, condition, kind, volumes};
use crate::servers::{NAMESPACE, Process, Servers};
use crate::wait::until;

/// The other nodes show that the API server and the network work.
const WORKERS: [&str; 4] = [WORKER, OTHER_WORKER, "worker-3", "worker-4"];
/// The default of kubelets. They renew it every second here, so that a loaded host makes no other node silent.
const LEASE_SECONDS: u64 = 40;

// With several threads, because the test waits for other programs while the Leases are renewed.
#[tokio::test(flavor = "multi_thread")]
async fn the_pods_of_a_dead_node_are_deleted_after_their_volumes_were_fenced() {
    let servers = Servers::start().await;
    let members: Vec<Member> = members("main").into_iter().take(3).collect();
    let hosts: Vec<_> = members.iter().map(Member::host).collect();
    let _operator = servers.operator(&hosts);
    let clusters = clusters(&servers.client);
    let failover = json!({"podFailover": {"timeout": "12s"}});
    // No kubelet runs the pods of the storage nodes, so the operator must not replace them.
    let update = json!({"type": "OnDelete"});
    clusters.create("main", json!({"storage": disk("1Gi"), "disruption": failover, "update": update})).await;
    let mut processes: Vec<Process> = Vec::new();
    for member in &members {
        processes.push(run(&servers, member).await);
    }
    clusters.until_condition("main", "Ready", "True", "Ready").await;
    // The operator finds storage nodes by the labels of their pods.
    for member in &members {
        let labels = ["holdfast.dev/cluster=main", "app.kubernetes.io/component=storage-node"];
        servers.kubectl(&[&["--namespace", NAMESPACE, "label", "pod", &member.name()], &labels[..]].concat(), "");
    }
    let is_dead = Arc::new(AtomicBool::new(false));
    for worker in WORKERS {
        add_node(&servers, worker).await;
        let dies = (worker == WORKER).then(|| Arc::clone(&is_dead));
        tokio::spawn(renew_lease(servers.client.clone(), worker.to_owned(), dies, Duration::from_secs(1)));
    }
    let _controller = Controller::start(&servers).await;
    let data = bound_claim(&servers, "data").await;
    let kept = bound_claim(&servers, "kept").await;
    let guarded = bound_claim(&servers, "guarded").await;
    for volume in [&data, &kept, &guarded] {
        attach(&servers, volume, WORKER).await;
    }
    foreign_claim(&servers, "foreign").await;
    pod(&servers, "db-0", &["data"]).await;
    pod(&servers, "mixed-0", &["kept", "foreign"]).await;
    pod(&servers, "web-0", &[]).await;
    pod(&servers, "guarded-0", &["guarded"]).await;
    forbid_deletion(&servers, "guarded-0").await;
    let name = |volume: &str| format!("kubernetes.io/csi/csi.holdfast.dev^{volume}");
    report_in_use(&servers, &[&name(&data), &name(&kept), "kubernetes.io/csi/other.example^lun"]).await;

    is_dead.store(true, Ordering::Relaxed);
    let pods = kind::<Pod>(&servers.client, Some("default"));
    pods.until_deleted("db-0").await;
    event(&servers, "db-0", "PodMoved", "the Kubernetes node worker-1 is silent").await;
    event(&servers, "mixed-0", "PodNotMoved", "the claim foreign of the driver other.example").await;
    assert!(pods.get("mixed-0").await.is_some_and(|pod| pod.metadata.deletion_timestamp.is_none()));

    let attachment = |volume: &str| {
        let volume: Value = serde_json::from_str(&servers.holdfast(&["volume", "get", volume, "--json"])).unwrap();
        volume["attachedTo"].as_str().unwrap_or_default().to_owned()
    };
    assert_eq!((attachment(&data).as_str(), attachment(&kept).as_str()), ("", WORKER));
    assert_eq!(attachment(&guarded), WORKER, "a pod that nothing would end keeps its volume");
    let nodes = kind::<Node>(&servers.client, None);
    nodes
        .until(WORKER, "Kubernetes can detach the fenced volume only", |node| {
            let in_use = &node.data["status"]["volumesInUse"];
            (*in_use == json!([name(&kept), "kubernetes.io/csi/other.example^lun"])).then_some(())
        })
        .await;
    let node = nodes.get(WORKER).await.unwrap();
    assert_eq!(condition(&node, "Ready").unwrap()["status"], "Unknown");
    let web = pods.get("web-0").await.expect("a pod without a volume stays");
    assert_eq!(condition(&web, "Ready").unwrap()["status"], "False", "it has left its Services");
    assert!(volumes(&servers.client).get(&data).await.is_some(), "the volume is there for the next pod");
    the_taint_moves_the_pod_that_stayed(&servers, &kept).await;
    assert_eq!(attachment(&kept), OTHER_WORKER);
}

async fn the_taint_moves_the_pod_that_stayed(servers: &Servers, volume: &str) {
    const TAINT: &str = "node.kubernetes.io/out-of-service";
    let advice_for = async |reason: Reason, step| event(servers, "mixed-0", reason.code(), step).await;
    advice_for(Reason::PodNotMoved, TAINT).await;
    servers.kubectl(&["taint", "node", WORKER, &format!("{TAINT}:NoExecute")], "");
    // Kubernetes then deletes the pods and attachments of the node without its kubelet.
    servers.kubectl(&["--namespace=default", "delete", "pod", "mixed-0", "--force", "--ignore-not-found"], "");
    detach(servers, volume).await;
    kind::<VolumeAttachment>(&servers.client, None).until_deleted(volume).await;
    attach(servers, volume, OTHER_WORKER).await;
    volumes(&servers.client).until_condition(volume, "Ready", "True", "Healthy").await;
}

/// The sidecars attach no volume before the driver is ready, so that must not depend on what a failure takes away.
#[tokio::test]
async fn the_csi_controller_is_ready_while_it_reaches_no_storage_node() {
    let servers = Servers::start().await;
    let _operator = servers.operator(&[]);
    clusters(&servers.client).create("main", json!({"storage": disk("1Gi")})).await;
    kind::<Deployment>(&servers.client, Some(NAMESPACE)).until("main-csi-controller", "exists", |_| Some(())).await;
    let controller = Controller::start(&servers).await;
    let mut identity = IdentityClient::new(controller.channel().await);
    assert_eq!(identity.probe(ProbeRequest::default()).await.unwrap().into_inner().ready, Some(true));
}

/// Renews the Lease of a Kubernetes node until the node dies.
pub async fn renew_lease(client: Client, kube_node: String, is_dead: Option<Arc<AtomicBool>>, every: Duration) {
    let leases: Api<Lease> = Api::namespaced(client, "kube-node-lease");
    let params = PatchParams::apply("kubelet").force();
    while !is_dead.as_ref().is_some_and(|is_dead| is_dead.load(Ordering::Relaxed)) {
        let now = MicroTime(Timestamp::now());
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": kube_node},
            "spec": {"holderIdentity": kube_node, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": now},
        });
        // As a kubelet, it tries again if the API server is busy.
        let _ = leases.patch(&kube_node, &params, &Patch::Apply(&lease)).await;
        tokio::time::sleep(every).await;
    }
}

/// Creates a claim and returns the name of its PersistentVolume, to which Kubernetes' controller would bind it.
pub async fn bound_claim(servers: &Servers, name: &str) -> String {
    claim(servers, name, "64Mi", json!({})).await;
    let disks: Api<PersistentVolume> = Api::all(servers.client.clone());
    let of = |disk: &&PersistentVolume| {
        let claim = disk.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        claim.and_then(|claim| claim.name.as_deref()) == Some(name)
    };
    let disk = until("the claim has a volume", async || {
        let disks = disks.list(&ListParams::default()).await.map_err(|error| error.to_string())?;
        disks.items.iter().find(of).map(|disk| disk.name_any()).ok_or_else(|| "no volume yet".to_owned())
    })
    .await;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(servers.client.clone(), "default");
    let bound = Patch::Merge(json!({"spec": {"volumeName": disk}}));
    claims.patch(name, &PatchParams::default(), &bound).await.unwrap();
    disk
}

/// A claim that is bound to a volume of another driver, which only one node can use.
async fn foreign_claim(servers: &Servers, name: &str) {
    let spec = |more: Value| {
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "other"});
        spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        spec
    };
    let source = json!({"driver": "other.example", "volumeHandle": "lun"});
    kind::<PersistentVolume>(&servers.client, None)
        .create(name, spec(json!({"capacity": {"storage": "1Gi"}, "csi": source})))
        .await;
    kind::<PersistentVolumeClaim>(&servers.client, Some("default"))
        .create(name, spec(json!({"resources": {"requests": {"storage": "1Gi"}}, "volumeName": name})))
        .await;
}

/// Creates a pod that runs on the node that dies.
pub async fn pod(servers: &Servers, name: &str, claims: &[&str]) {
    let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
    let volumes: Vec<Value> = claims.iter().map(volume).collect();
    let spec = json!({"nodeName": WORKER, "containers": [{"name": "main", "image": "none"}], "volumes": volumes});
    let pod: Pod = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
    let pods: Api<Pod> = Api::namespaced(servers.client.clone(), "default");
    pods.create(&PostParams::default(), &pod).await.unwrap();
    let ready = Patch::Merge(json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    pods.patch_status(name, &PatchParams::default(), &ready).await.unwrap();
}

/// Makes the API server refuse the deletion of the pod.
async fn forbid_deletion(servers: &Servers, name: &str) {
    let rule = json!({
        "apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["pods"], "resourceNames": [name],
    });
    let validation = json!({"expression": "false", "message": "it is guarded"});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    let binding = json!({"policyName": name, "validationActions": ["Deny"]});
    for (kind, spec) in [("ValidatingAdmissionPolicy", policy), ("ValidatingAdmissionPolicyBinding", binding)] {
        let object = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec,
        });
        servers.kubectl(&["create", "--filename=-"], &object.to_string());
    }
    let pods: Api<Pod> = Api::namespaced(servers.client.clone(), "default");
    let dry_run = DeleteParams::default().dry_run();
    until("the policy is in effect", async || match pods.delete(name, &dry_run).await {
        Err(refusal) if refusal.to_string().contains("it is guarded") => Ok(()),
        Err(error) => Err(error.to_string()),
        Ok(_) => Err("the deletion is accepted".to_owned()),
    })
    .await;
}

async fn report_in_use(servers: &Servers, names: &[&str]) {
    let ready = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady", "message": ""}]);
    let status = Patch::Merge(json!({"status": {"volumesInUse": names, "conditions": ready}}));
    let nodes: Api<Node> = Api::all(servers.client.clone());
    nodes.patch_status(WORKER, &PatchParams::default(), &status).await.unwrap();
}
