//! What the cases of the lane share: the servers, the BackupStore, the classes, and ways to ask about objects.

use std::io::Write as _;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::command::{SHORT, kubectl, on_node, run};
use crate::environment::{Environment, LATE, SOON};
use crate::lanes::faults;
use crate::objects::{self, Mode, SYSTEM, WORK};
use crate::servers::{BUCKET, DIRECTORY, PASSWORD, S3_PORT, USER};
use crate::wait::{Seen, until};

pub const STORE: &str = "offsite";
pub const WRAPPING: &str = "wrapping";
/// The namespace of the servers, which outlasts an installation.
const SERVERS: &str = "e2e-servers";
const PLUGIN: &str = include_str!("../../../../ctl/src/kubectl-holdfast");

/// Returns the key of the store.
pub async fn begin(environment: &Environment<'_>) -> Result<String> {
    let program = environment.run.s3_server.as_deref().and_then(|path| path.to_str()).context("--s3-server")?;
    let node = &store_node(environment).await?;
    remove_servers(environment).await?;
    environment.on_workers(&format!("mkdir -p {DIRECTORY}/kms && echo first > {DIRECTORY}/kms/keys")).await?;
    run("docker", &["cp", program, &format!("{node}:{DIRECTORY}/versitygw")], SHORT).await?;
    let image = &environment.run.tests_image;
    let service = json!({"selector": {"app": "s3"}, "ports": [{"port": S3_PORT}]});
    let class = |provider: &str| {
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": provider},
            "provisioner": "csi.holdfast.dev", "volumeBindingMode": "WaitForFirstConsumer",
            "parameters": {"holdfast.dev/encryption": provider}})
    };
    apply(&[
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": SERVERS}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s3", "namespace": SERVERS}, "spec": service}),
        server("s3", image, &json!({"kubernetes.io/hostname": node})),
        server("kms", image, &json!({})),
        class("secret"),
        class("kms"),
        secret(WRAPPING, &json!({"key": new_key(environment).await?})),
    ])
    .await?;
    let encryption = json!({"secretName": WRAPPING, "kmsSocket": format!("{DIRECTORY}/kms/kms.sock")});
    environment.patch_cluster(json!({"encryption": encryption})).await?;
    let key = new_key(environment).await?;
    open_store(&key, &json!({})).await?;
    environment.cluster_ready().await?;
    faults::daemons_updated(environment).await?;
    Ok(key)
}

pub async fn end(environment: &Environment<'_>) -> Result<()> {
    kubectl(&["delete", "backupstores", "--all"]).await?;
    kubectl(&["delete", "storageclass", "secret", "kms"]).await?;
    environment.patch_cluster(json!({"encryption": null})).await?;
    environment.cluster_ready().await?;
    faults::daemons_updated(environment).await?;
    remove_servers(environment).await
}

async fn remove_servers(environment: &Environment<'_>) -> Result<()> {
    run("kubectl", &["delete", "namespace", SERVERS, "--ignore-not-found"], LATE).await?;
    environment.on_workers(&format!("rm -rf {DIRECTORY}")).await
}

fn server(name: &str, image: &str, nodes: &Value) -> Value {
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

pub async fn new_key(environment: &Environment<'_>) -> Result<String> {
    environment.holdfast(&["backup", "key", "new"]).await
}

pub fn secret(name: &str, entries: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": SYSTEM}, "stringData": entries})
}

/// A BackupStore with the key in the Secret of its name.
pub fn store(name: &str, bucket: &str, limits: &Value) -> Value {
    let s3 = json!({"bucket": bucket, "prefix": "cluster", "endpoint": format!("http://s3.{SERVERS}.svc:{S3_PORT}")});
    json!({"apiVersion": "holdfast.dev/v1alpha1", "kind": "BackupStore", "metadata": {"name": name},
        "spec": {"s3": s3, "keySecret": name, "credentialsSecret": "s3", "limits": limits}})
}

pub async fn open_store(key: &str, limits: &Value) -> Result<()> {
    let credentials = json!({"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": PASSWORD});
    apply(&[secret("s3", &credentials), secret(STORE, &json!({"key": key}))]).await?;
    limit(limits).await
}

/// Waits until the mover runs with these limits.
pub async fn limit(limits: &Value) -> Result<()> {
    apply(&[store(STORE, BUCKET, limits)]).await?;
    let object = format!("backupstore/{STORE}");
    let generation = field(&object, ".metadata.generation").await?;
    becomes(&object, ".status.observedGeneration", &generation).await?;
    becomes(&object, ".status.mover", &format!("{SYSTEM}/holdfast-mover-{STORE}")).await?;
    let deployment = format!("deploy/holdfast-mover-{STORE}");
    run("kubectl", &["rollout", "status", "--namespace", SYSTEM, &deployment], SOON).await?;
    has(&object, "Ready", "StoreOpen").await
}

/// An object of Holdfast in the namespace of the claims.
pub fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "holdfast.dev/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": WORK}, "spec": spec})
}

pub async fn apply(objects: &[Value]) -> Result<()> {
    let mut file = tempfile::NamedTempFile::new()?;
    write!(file, "{}", json!({"apiVersion": "v1", "kind": "List", "items": objects}))?;
    kubectl(&["apply", "--filename", &file.path().to_string_lossy()]).await.map(drop)
}

pub async fn delete(objects: &[&str]) -> Result<()> {
    run("kubectl", &[&["delete", "--namespace", WORK], objects].concat(), SOON).await.map(drop)
}

pub async fn field(object: &str, path: &str) -> Result<String> {
    kubectl(&["get", "--namespace", WORK, object, &format!("--output=jsonpath={{{path}}}")]).await
}

pub async fn becomes(object: &str, path: &str, expected: &str) -> Result<()> {
    until(&format!("{path} of {object} is {expected}"), SOON, async || {
        let is_there = field(object, path).await? == expected;
        Ok(if is_there { Seen::Done(()) } else { Seen::Not(field(object, ".status").await?) })
    })
    .await
}

/// Waits until the condition has this reason.
pub async fn has(object: &str, condition: &str, reason: &str) -> Result<()> {
    becomes(object, &format!(".status.conditions[?(@.type==\"{condition}\")].reason"), reason).await
}

/// Waits for an event of an object with this name whose message contains the text.
pub async fn reports(name: &str, text: &str) -> Result<()> {
    until(&format!("an event of {name} contains {text:?}"), SOON, async || {
        let selector = format!("--field-selector=involvedObject.name={name}");
        let events = kubectl(&["get", "events", "--namespace", WORK, &selector]).await?;
        Ok(if events.contains(text) { Seen::Done(()) } else { Seen::Not(events) })
    })
    .await
}

/// Makes a backup with this name.
pub async fn back_up(name: &str, claim: &str, consistency: &str) -> Result<()> {
    apply(&[object("VolumeBackup", name, &json!({"store": STORE, "claim": claim, "consistency": consistency}))])
        .await?;
    has(&format!("volumebackup/{name}"), "Ready", "Complete").await
}

pub async fn claim(
    environment: &Environment<'_>,
    name: &str,
    class: &str,
    size: &str,
    backup: Option<&str>,
) -> Result<()> {
    let mut claim = objects::claim(name, Mode::Ext4, size, None)?;
    let spec = claim.spec.get_or_insert_default();
    spec.storage_class_name = Some(class.into());
    let source = backup.map(|name| json!({"apiGroup": "holdfast.dev", "kind": "VolumeBackup", "name": name}));
    spec.data_source_ref = source.map(serde_json::from_value).transpose()?;
    environment.create(&claim).await
}

/// Creates a claim with a writer. Returns its Kubernetes node.
pub async fn writing(environment: &Environment<'_>, name: &str, class: &str) -> Result<String> {
    claim(environment, name, class, "256Mi", None).await?;
    let node = environment.start_writer(name, Mode::Ext4, None).await?;
    environment.written(name, 500).await.map(|_| node)
}

pub async fn store_node(environment: &Environment<'_>) -> Result<String> {
    environment.workers().await?.pop().context("no worker")
}

/// See [`crate::servers::s3`].
pub async fn inject(environment: &Environment<'_>, fault: &str) -> Result<()> {
    on_node(&store_node(environment).await?, &format!("echo {fault} > {DIRECTORY}/fault")).await.map(drop)
}

/// Returns the Kubernetes node of the pod of Holdfast with this label.
pub async fn node_of(label: &str) -> Result<String> {
    kubectl(&["get", "pods", "--namespace", SYSTEM, "--selector", label, "--output=jsonpath={.items[0].spec.nodeName}"])
        .await
}

/// Waits until the mover runs, and kills it.
pub async fn kill_mover() -> Result<()> {
    let kill =
        async || faults::kill(&node_of(&format!("holdfast.dev/store={STORE}")).await?, "holdfast mover .*").await;
    until("the mover is killed", SOON, async || kill().await.map(Seen::Done)).await
}

/// Runs `kubectl holdfast`.
pub async fn plugin(words: &[&str]) -> Result<String> {
    run("sh", &[&["-c", PLUGIN, "kubectl-holdfast"], words].concat(), SOON).await
}
