//! Starts and removes the S3 server and the KMS plugin of [`crate::servers`], and the classes of encrypted volumes.

use anyhow::{Context, Result};
use holdfast_e2e::command::{REQUEST_TIMEOUT, kubectl, run};
use serde_json::{Value, json};

use super::objects::{SERVERS, apply, namespace, new_key, secret};
use crate::environment::{Environment, ROLLOUT_TIMEOUT};
use crate::lanes::faults;
use crate::servers::{DIRECTORY, S3_PORT};

/// The Secret with the keys that wrap those of the volumes.
pub const WRAPPING_SECRET: &str = "wrapping";

/// Also configures encryption, which replaces pods: see [`wait_for_rollout`].
pub async fn start(environment: &Environment<'_>) -> Result<()> {
    let program = environment.run.s3_server.as_deref().and_then(|path| path.to_str()).context("--s3-server")?;
    let node = &s3_node(environment).await?;
    remove_pods_and_files(environment).await?;
    environment.on_workers(&format!("mkdir -p {DIRECTORY}/kms && echo first > {DIRECTORY}/kms/keys")).await?;
    run("docker", &["cp", program, &format!("{node}:{DIRECTORY}/versitygw")], REQUEST_TIMEOUT).await?;
    let image = &environment.run.tests_image;
    let service = json!({"selector": {"app": "s3"}, "ports": [{"port": S3_PORT}]});
    let class = |provider: &str| {
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": provider},
            "provisioner": "csi.holdfast.dev", "volumeBindingMode": "WaitForFirstConsumer",
            "parameters": {"holdfast.dev/encryption": provider}})
    };
    apply(&[
        namespace(SERVERS),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s3", "namespace": SERVERS}, "spec": service}),
        daemon_set("s3", image, &json!({"kubernetes.io/hostname": node})),
        daemon_set("kms", image, &json!({})),
        class("secret"),
        class("kms"),
        secret(WRAPPING_SECRET, &json!({"key": new_key(environment).await?})),
    ])
    .await?;
    let encryption = json!({"secretName": WRAPPING_SECRET, "kmsSocket": format!("{DIRECTORY}/kms/kms.sock")});
    environment.patch_cluster(json!({"encryption": encryption})).await
}

pub async fn wait_for_rollout(environment: &Environment<'_>) -> Result<()> {
    environment.cluster_ready().await?;
    faults::daemons_updated(environment).await
}

pub async fn remove(environment: &Environment<'_>) -> Result<()> {
    kubectl(&["delete", "backupstores", "--all"]).await?;
    kubectl(&["delete", "storageclass", "secret", "kms"]).await?;
    environment.patch_cluster(json!({"encryption": null})).await?;
    wait_for_rollout(environment).await?;
    remove_pods_and_files(environment).await
}

/// The Kubernetes node of the S3 server.
pub async fn s3_node(environment: &Environment<'_>) -> Result<String> {
    environment.workers().await?.pop().context("no worker")
}

async fn remove_pods_and_files(environment: &Environment<'_>) -> Result<()> {
    run("kubectl", &["delete", "namespace", SERVERS, "--ignore-not-found"], ROLLOUT_TIMEOUT).await?;
    environment.on_workers(&format!("rm -rf {DIRECTORY}")).await
}

fn daemon_set(name: &str, image: &str, nodes: &Value) -> Value {
    let pod = json!({
        "nodeSelector": nodes,
        "terminationGracePeriodSeconds": 1,
        "containers": [{
            "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": ["holdfast-e2e", name],
            "securityContext": {"runAsUser": 0},
            "volumeMounts": [{"name": "files", "mountPath": DIRECTORY}],
        }],
        "volumes": [{"name": "files", "hostPath": {"path": DIRECTORY}}],
    });
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": name, "namespace": SERVERS},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}})
}
