//! Runs the CSI controller and its sidecars as plain processes, with the arguments and permissions of the operator's
//! Deployment. Also writes the objects that Kubernetes' own controllers would write for nodes, claims and attachments.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use hyper_util::rt::TokioIo;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Secret};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::storage::v1::{CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

use crate::nodes::program;
use crate::servers::{NAMESPACE, Process, Servers, address, start};
use crate::wait::until;

pub const WORKER: &str = "worker-1";
pub const OTHER_WORKER: &str = "worker-2";
const DRIVER: &str = "csi.holdfast.dev";
const KEY: &str = "topology.holdfast.dev/node";
/// Nodes that can serve devices have this label.
const DEVICES: &str = "topology.holdfast.dev/devices";

/// The processes of the Deployment's pod.
pub struct Controller {
    socket: PathBuf,
    _processes: Vec<Process>,
}

fn object<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

impl Controller {
    pub async fn start(servers: &Servers) -> Controller {
        let deployments: Api<Deployment> = Api::namespaced(servers.client.clone(), NAMESPACE);
        let deployment = deployments.get("main-csi-controller").await.unwrap();
        let directory = servers.directory.path().join("csi");
        let secrets: Api<Secret> = Api::namespaced(servers.client.clone(), NAMESPACE);
        let files = secrets.get("main-csi-controller-tls").await.unwrap().data.unwrap();
        fs::create_dir_all(directory.join("pki")).unwrap();
        for (name, text) in files {
            fs::write(directory.join("pki").join(name), text.0).unwrap();
        }
        let path = |name: &str| directory.join(name).display().to_string();
        let kubeconfig: PathBuf = servers.directory.path().join("csi.kubeconfig");
        let mut processes = Vec::new();
        for container in deployment.spec.template.spec.unwrap().containers {
            let program = match container.name.as_str() {
                "driver" => program("holdfast-csi"),
                sidecar => format!("csi-{sidecar}"),
            };
            let mut command: Command = servers.with_names(&program);
            for argument in container.args.unwrap() {
                let argument = argument.replace("[::]", &address(0).to_string());
                let replaced = match argument.split_once('=') {
                    Some((key @ ("--csi-address" | "--endpoint"), _)) => format!("{key}={}", path("csi.sock")),
                    Some(("--pki", _)) => format!("--pki={}", path("pki")),
                    Some(("--http-endpoint", port)) => format!("--http-endpoint={}{port}", address(0)),
                    _ => argument,
                };
                command.arg(replaced);
            }
            command.env("KUBECONFIG", &kubeconfig).env("NAMESPACE", NAMESPACE).env("POD_NAME", "csi");
            if container.name != "driver" {
                command.arg(format!("--kubeconfig={}", kubeconfig.display()));
            }
            processes.push(start(&directory, &container.name, &mut command));
        }
        Controller { socket: directory.join("csi.sock"), _processes: processes }
    }

    /// Connects as the sidecars do.
    pub async fn channel(&self) -> Channel {
        until("the controller listens", async || {
            let path = self.socket.clone();
            let connect = tower::service_fn(move |_| {
                let path = path.clone();
                async move { UnixStream::connect(path).await.map(TokioIo::new) }
            });
            let endpoint = Endpoint::from_static("http://localhost");
            endpoint.connect_with_connector(connect).await.map_err(|error| error.to_string())
        })
        .await
    }
}

/// Adds a Kubernetes node on which the driver is registered.
pub async fn add_node(servers: &Servers, name: &str) {
    let client = &servers.client;
    register(servers, name).await;
    let drivers = json!([{"name": DRIVER, "nodeID": name, "topologyKeys": [KEY, DEVICES]}]);
    let node: CSINode = object(json!({"metadata": {"name": name}, "spec": {"drivers": drivers}}));
    Api::all(client.clone()).create(&PostParams::default(), &node).await.unwrap();
}

async fn register(servers: &Servers, name: &str) {
    let labels = json!({"kubernetes.io/hostname": name, KEY: name, DEVICES: "true"});
    let node: Node = object(json!({"metadata": {"name": name, "labels": labels}}));
    Api::all(servers.client.clone()).create(&PostParams::default(), &node).await.unwrap();
}

/// Deletes a Kubernetes node, and adds another one with the same name.
pub async fn replace_node(servers: &Servers, name: &str) {
    let nodes: Api<Node> = Api::all(servers.client.clone());
    nodes.delete(name, &Default::default()).await.unwrap();
    register(servers, name).await;
}

/// Creates a claim in the state after the scheduler has selected a node for its pod. Each claim has its own storage
/// class.
pub async fn claim(servers: &Servers, name: &str, size: &str, parameters: Value) {
    let client = &servers.client;
    let class: StorageClass = object(json!({
        "metadata": {"name": name}, "provisioner": DRIVER, "parameters": parameters,
        "volumeBindingMode": "WaitForFirstConsumer",
    }));
    Api::all(client.clone()).create(&PostParams::default(), &class).await.unwrap();
    let annotations = json!({
        "volume.kubernetes.io/storage-provisioner": DRIVER, "volume.kubernetes.io/selected-node": WORKER,
    });
    let claim: PersistentVolumeClaim = object(json!({
        "metadata": {"name": name, "annotations": annotations},
        "spec": {
            "storageClassName": name, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}},
        },
    }));
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), "default");
    claims.create(&PostParams::default(), &claim).await.unwrap();
}

/// Sets the state that Kubernetes' PersistentVolume controller, which does not run here, sets after the claim was
/// deleted.
pub async fn release(servers: &Servers, disk: &str) {
    let disks: Api<PersistentVolume> = Api::all(servers.client.clone());
    let released = Patch::Merge(json!({"status": {"phase": "Released"}}));
    disks.patch_status(disk, &PatchParams::default(), &released).await.unwrap();
}

/// Waits for an event of the object with this reason and these words, as `kubectl describe` shows it.
pub async fn event(servers: &Servers, about: &str, reason: &str, words: &str) {
    let events: Api<Event> = Api::all(servers.client.clone());
    until(&format!("an event of {about} with {reason}: {words}"), async || {
        let events = events.list(&ListParams::default()).await.map_err(|error| error.to_string())?;
        let of_it = events
            .items
            .iter()
            .filter(|event| event.regarding.as_ref().and_then(|regarding| regarding.name.as_deref()) == Some(about));
        let texts: Vec<String> =
            of_it.map(|event| format!("{:?}: {}", event.reason, event.note.as_deref().unwrap_or_default())).collect();
        let found = texts.iter().any(|texts| texts.contains(reason) && texts.contains(words));
        found.ok_or_else(|| texts.join("\n"))
    })
    .await;
}

/// Requests an attachment as Kubernetes does when a pod with the volume is scheduled. Returns once the volume is
/// attached.
pub async fn attach(servers: &Servers, volume: &str, kube_node: &str) {
    attach_with_name(servers, volume, volume, kube_node).await;
}

/// Attachments that follow each other at once need different names. The attacher may repeat the request of the earlier
/// one, and writes the answer into whichever object has that name by then.
pub async fn attach_with_name(servers: &Servers, name: &str, volume: &str, kube_node: &str) {
    let attachments: Api<VolumeAttachment> = Api::all(servers.client.clone());
    let spec = json!({"attacher": DRIVER, "nodeName": kube_node, "source": {"persistentVolumeName": volume}});
    let desired: VolumeAttachment = object(json!({"metadata": {"name": name}, "spec": spec}));
    attachments.create(&PostParams::default(), &desired).await.unwrap();
    until("the volume is attached", async || {
        let found = attachments.get(name).await.map_err(|error| error.to_string())?;
        let status = found.status.unwrap_or_default();
        status.attached.ok_or_else(|| format!("{:?}", status.attach_error))
    })
    .await;
}

/// Replaces the addresses of the replicas in the attachment, and waits until the controller has corrected them.
pub async fn corrects_addresses(servers: &Servers, volume: &str) {
    let attachments: Api<VolumeAttachment> = Api::all(servers.client.clone());
    let nodes = async || {
        let found = attachments.get(volume).await.map_err(|error| error.to_string())?;
        let metadata = found.status.and_then(|status| status.attachment_metadata).unwrap_or_default();
        metadata.get("nodes").cloned().ok_or_else(|| "the attachment has no addresses".to_owned())
    };
    let before = nodes().await.unwrap();
    let former = Patch::Merge(json!({"status": {"attachmentMetadata": {"nodes": "[]"}}}));
    attachments.patch_status(volume, &PatchParams::default(), &former).await.unwrap();
    until("the attachment has the present addresses", async || match nodes().await? {
        now if now == before => Ok(()),
        now => Err(now),
    })
    .await;
}

/// Waits for the capacity of these storage classes, and checks that there is one object for each, whatever the number
/// of nodes.
pub async fn has_capacity(servers: &Servers, classes: &[&str]) {
    let capacities: Api<CSIStorageCapacity> = Api::namespaced(servers.client.clone(), NAMESPACE);
    until("every storage class has its capacity", async || {
        let found = capacities.list(&ListParams::default()).await.map_err(|error| error.to_string())?.items;
        let of = |class: &&str| found.iter().filter(|capacity| capacity.storage_class_name == **class).count() == 1;
        classes.iter().all(of).ok_or_else(|| format!("{found:?}"))
    })
    .await;
}

pub async fn detach(servers: &Servers, volume: &str) {
    let attachments: Api<VolumeAttachment> = Api::all(servers.client.clone());
    attachments.delete(volume, &Default::default()).await.unwrap();
}

/// Removes the attachment as if Kubernetes had been restored from an older backup: no controller ever requests a
/// detach.
pub async fn forget_attachment(servers: &Servers, name: &str) {
    let attachments: Api<VolumeAttachment> = Api::all(servers.client.clone());
    let unheld = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    attachments.patch(name, &PatchParams::default(), &unheld).await.unwrap();
    attachments.delete(name, &Default::default()).await.unwrap();
    until("the attachment is forgotten", async || {
        let found = attachments.get_opt(name).await.map_err(|error| error.to_string())?;
        found.map_or(Ok(()), |found| Err(format!("{:?}", found.metadata)))
    })
    .await;
}
