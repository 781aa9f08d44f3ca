//! The Kubernetes objects that lanes create.

use anyhow::{Context, Result};
use holdfast_crds::StorageCluster;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Namespace of the operator and the storage cluster.
pub const SYSTEM: &str = "holdfast-system";
/// Namespace of pods that use volumes.
pub const WORK: &str = "holdfast-e2e";
/// Name of the StorageCluster.
pub const CLUSTER: &str = "main";
/// User and group of `e2e/postgres/Dockerfile`.
const POSTGRES: u32 = 5432;
/// Directory on every node in which writers store their logs.
pub const LOGS: &str = "/var/log/holdfast-e2e";

/// How a pod uses a volume: with a file system, or as a block device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Ext4,
    Xfs,
    Block,
    /// A file system that pods on several nodes use.
    Share,
}

impl Mode {
    /// The StorageClass of `e2e/values.yaml`.
    fn class(self) -> &'static str {
        match self {
            Mode::Ext4 | Mode::Block | Mode::Share => "holdfast",
            Mode::Xfs => "holdfast-xfs",
        }
    }
}

pub fn storage_cluster(members: i32, disk_size: &str) -> Result<StorageCluster> {
    object(json!({
        "apiVersion": "holdfast.dev/v1alpha1",
        "kind": "StorageCluster",
        "metadata": {"name": CLUSTER, "namespace": SYSTEM},
        "spec": {
            "members": {"replicas": members},
            "storage": {"volumeClaimTemplate": {"size": disk_size}},
            "deletionPolicy": "Delete",
        },
    }))
}

/// A claim, empty or with the content of its `dataSource`.
pub fn claim(name: &str, mode: Mode, size: &str, source: Option<&Value>) -> Result<PersistentVolumeClaim> {
    object(json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name},
        "spec": {
            "storageClassName": mode.class(),
            "accessModes": [if mode == Mode::Share { "ReadWriteMany" } else { "ReadWriteOnce" }],
            "volumeMode": if mode == Mode::Block { "Block" } else { "Filesystem" },
            "resources": {"requests": {"storage": size}},
            "dataSource": source,
        },
    }))
}

/// A writer on a claim, on a certain Kubernetes node or on any. It is a StatefulSet with one pod, which Kubernetes
/// starts on another node if its node is lost.
pub fn writer(claim: &str, mode: Mode, image: &str, node: Option<&str>) -> Result<StatefulSet> {
    named_writer(claim, claim, mode, image, node)
}

/// A writer that is not named like its claim. On a share, its file has its name.
pub fn named_writer(name: &str, claim: &str, mode: Mode, image: &str, node: Option<&str>) -> Result<StatefulSet> {
    let labels = json!({"app": "writer", "writer": name});
    let log = format!("{LOGS}/{name}.log");
    let file = format!("/volume/{}", if mode == Mode::Share { name } else { "data" });
    let (path, mount) = match mode {
        Mode::Ext4 | Mode::Xfs | Mode::Share => (
            file.as_str(),
            json!({"volumeMounts": [
            {"name": "volume", "mountPath": "/volume"}, {"name": "logs", "mountPath": LOGS}]}),
        ),
        Mode::Block => (
            "/dev/volume",
            json!({
            "volumeDevices": [{"name": "volume", "devicePath": "/dev/volume"}],
            "volumeMounts": [{"name": "logs", "mountPath": LOGS}]}),
        ),
    };
    let mut container = json!({
        "name": "writer",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["holdfast-e2e", "write", "--path", path, "--log", log],
        // The directory of the logs and a raw device belong to root.
        "securityContext": {"runAsUser": 0},
    });
    merge(&mut container, mount);
    let selector = node.map(|node| json!({"kubernetes.io/hostname": node}));
    let pod = json!({
        "nodeSelector": selector,
        "terminationGracePeriodSeconds": 10,
        "containers": [container],
        "volumes": [
            {"name": "volume", "persistentVolumeClaim": {"claimName": claim}},
            {"name": "logs", "hostPath": {"path": LOGS, "type": "DirectoryOrCreate"}},
        ],
    });
    stateful_set(name, &labels, &pod)
}

/// A pod that opens connections to these addresses and sends nothing.
pub fn strangers(name: &str, image: &str, seconds: u64, addresses: &[String]) -> Result<Pod> {
    let seconds = seconds.to_string();
    let words = ["holdfast-e2e", "strangers", "--seconds", &seconds];
    let command: Vec<&str> = words.into_iter().chain(addresses.iter().map(String::as_str)).collect();
    object(json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": format!("{name}-silent")},
        "spec": {
            "restartPolicy": "Never",
            "containers": [{
                "name": "strangers",
                "image": image,
                "imagePullPolicy": "IfNotPresent",
                "command": command,
            }],
        },
    }))
}

/// A pod that only has a claim mounted, and is named like it.
pub fn idle(claim: &str, image: &str) -> Result<Pod> {
    object(json!({
        "metadata": {"name": claim},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "idle",
                "image": image,
                "imagePullPolicy": "IfNotPresent",
                "command": ["sleep", "infinity"],
                "volumeMounts": [{"name": "volume", "mountPath": "/volume"}],
            }],
            "volumes": [{"name": "volume", "persistentVolumeClaim": {"claimName": claim}}],
        },
    }))
}

/// PostgreSQL on a claim. An empty volume is initialised.
pub fn postgres(claim: &str, image: &str) -> Result<StatefulSet> {
    let labels = json!({"app": "postgres"});
    // The data needs a subdirectory, because a file system has its own directory (`lost+found`) in its root.
    let start = "[ -s $PGDATA/PG_VERSION ] || initdb --data-checksums --auth=trust --username=postgres; \
                 exec postgres -c unix_socket_directories=/tmp -c listen_addresses=";
    let pod = json!({
        "securityContext": {
            "runAsUser": POSTGRES,
            "runAsGroup": POSTGRES,
            "fsGroup": POSTGRES,
            // PostgreSQL does not start if its group can write to the data directory.
            "fsGroupChangePolicy": "OnRootMismatch",
        },
        "containers": [{
            "name": "postgres",
            "image": image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", start],
            "env": [{"name": "PGUSER", "value": "postgres"}],
            "volumeMounts": [{"name": "volume", "mountPath": "/volume"}],
        }],
        "volumes": [{"name": "volume", "persistentVolumeClaim": {"claimName": claim}}],
    });
    stateful_set(claim, &labels, &pod)
}

/// A StatefulSet with one pod, named like its claim.
fn stateful_set(claim: &str, labels: &Value, pod: &Value) -> Result<StatefulSet> {
    object(json!({
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": claim, "labels": labels},
        "spec": {
            "replicas": 1,
            "serviceName": claim,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }))
}

fn merge(into: &mut Value, more: Value) {
    let (Value::Object(into), Value::Object(more)) = (into, more) else { unreachable!("both are objects") };
    into.extend(more);
}

fn object<T: DeserializeOwned>(value: Value) -> Result<T> {
    serde_json::from_value(value).context("create an object for the tests")
}
