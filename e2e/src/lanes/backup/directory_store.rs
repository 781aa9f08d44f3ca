//! A BackupStore in a directory of one Kubernetes node, for lanes that need no S3 server. One exists at a time.

use anyhow::{Context, Result};
use holdfast_e2e::command::{on_node, run as command};
use serde_json::{Value, json};

use super::objects::{apply, new_key, secret};
use crate::environment::{Environment, STEP_TIMEOUT};
use crate::objects::SYSTEM;

const DIRECTORY: &str = "/var/lib/e2e-store";

/// Its claim, its PersistentVolume and the Secret with its key have the same name. It opens some seconds later.
pub async fn create(environment: &Environment<'_>, name: &str) -> Result<()> {
    let node = environment.workers().await?.pop().context("no worker")?;
    on_node(&node, &format!("rm -rf {DIRECTORY} && install -d -o 65534 -g 65534 {DIRECTORY}")).await?;
    let object = |kind: &str, spec: Value| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name, "namespace": SYSTEM }, "spec": spec });
    let on_node =
        json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] }] });
    let modes = json!(["ReadWriteOnce"]);
    let size = json!({ "storage": "1Gi" });
    let disk = json!({ "capacity": size, "accessModes": modes, "hostPath": { "path": DIRECTORY },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [on_node] } } });
    let claim =
        json!({ "accessModes": modes, "resources": { "requests": size }, "storageClassName": "", "volumeName": name });
    let store = json!({ "apiVersion": "holdfast.dev/v1alpha1", "kind": "BackupStore", "metadata": { "name": name },
        "spec": { "claim": { "name": name, "prefix": "store" }, "keySecret": name } });
    apply(&[
        secret(name, &json!({ "key": new_key(environment).await? })),
        object("PersistentVolume", disk),
        object("PersistentVolumeClaim", claim),
        store,
    ])
    .await
}

pub async fn delete(environment: &Environment<'_>, name: &str) -> Result<()> {
    let objects = ["backupstore", "pvc", "pv", "secret"].map(|kind| format!("{kind}/{name}"));
    let objects = objects.each_ref().map(String::as_str);
    command("kubectl", &[&["delete", "--namespace", SYSTEM], &objects[..]].concat(), STEP_TIMEOUT).await?;
    environment.on_workers(&format!("rm -rf {DIRECTORY}")).await
}
