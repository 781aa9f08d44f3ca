//! What a case of the lane works with: a namespace and a BackupStore, and ways to create their objects and wait for them.

use anyhow::Result;
use holdfast_e2e::command::{KUBECTL_PLUGIN, kubectl, on_node, run};
use serde_json::{Value, json};

use super::objects::{apply, namespace, secret, store};
use super::servers::s3_node;
use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::faults;
use crate::objects::{self, Mode, SYSTEM};
use crate::servers::{DIRECTORY, PASSWORD, USER};
use crate::wait::{Seen, until};

pub struct World<'a> {
    /// Has the namespace of the claims.
    pub environment: Environment<'a>,
    /// The name of the BackupStore, and of its bucket.
    pub store: &'static str,
}

impl<'a> World<'a> {
    pub fn new(environment: Environment<'a>, store: &'static str) -> World<'a> {
        World { environment, store }
    }

    /// Creates the namespace, the bucket and the BackupStore, as far as they do not exist.
    pub async fn open(&self, key: &str) -> Result<()> {
        self.on_s3_node(&format!("mkdir -p {}", self.bucket_directory())).await?;
        let credentials = json!({"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": PASSWORD});
        apply(&[
            namespace(self.environment.namespace),
            secret(&self.credentials_secret(), &credentials),
            secret(self.store, &json!({"key": key})),
        ])
        .await?;
        self.set_store_limits(&json!({})).await
    }

    /// Deletes the BackupStore and the namespace.
    pub async fn close(&self) -> Result<()> {
        self.delete(&[&format!("backupstore/{}", self.store)]).await?;
        run("kubectl", &["delete", "namespace", self.environment.namespace], ROLLOUT_TIMEOUT).await.map(drop)
    }

    pub fn credentials_secret(&self) -> String {
        format!("{}-credentials", self.store)
    }

    /// The directory of the bucket on the Kubernetes node of the S3 server.
    pub fn bucket_directory(&self) -> String {
        format!("{DIRECTORY}/buckets/{}", self.store)
    }

    pub async fn on_s3_node(&self, script: &str) -> Result<String> {
        on_node(&s3_node(&self.environment).await?, script).await
    }

    /// Waits until the mover runs with these limits.
    pub async fn set_store_limits(&self, limits: &Value) -> Result<()> {
        apply(&[store(self.store, self.store, &self.credentials_secret(), limits)]).await?;
        let object = format!("backupstore/{}", self.store);
        let generation = self.field(&object, ".metadata.generation").await?;
        self.wait_for_field(&object, ".status.observedGeneration", &generation).await?;
        let mover = format!("holdfast-mover-{}", self.store);
        self.wait_for_field(&object, ".status.mover", &format!("{SYSTEM}/{mover}")).await?;
        run("kubectl", &["rollout", "status", "--namespace", SYSTEM, &format!("deploy/{mover}")], STEP_TIMEOUT).await?;
        self.wait_for_reason(&object, "Ready", "StoreOpen").await
    }

    /// Creates or changes a VolumeBackup or a VolumeBackupSchedule of the store.
    pub async fn apply(&self, kind: &str, name: &str, mut spec: Value) -> Result<()> {
        spec["store"] = json!(self.store);
        let metadata = json!({"name": name, "namespace": self.environment.namespace});
        apply(&[json!({"apiVersion": "holdfast.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})]).await
    }

    pub async fn delete(&self, objects: &[&str]) -> Result<()> {
        let words = [&["delete", "--namespace", self.environment.namespace], objects].concat();
        run("kubectl", &words, STEP_TIMEOUT).await.map(drop)
    }

    pub async fn field(&self, object: &str, path: &str) -> Result<String> {
        let output = format!("--output=jsonpath={{{path}}}");
        kubectl(&["get", "--namespace", self.environment.namespace, object, &output]).await
    }

    pub async fn wait_for_field(&self, object: &str, path: &str, expected: &str) -> Result<()> {
        let outcome = until(&format!("{path} of {object} is {expected}"), STEP_TIMEOUT, async || {
            let value = self.field(object, path).await?;
            Ok(if value == expected { Seen::Done(()) } else { Seen::Not(value) })
        })
        .await;
        let Err(error) = outcome else { return Ok(()) };
        Err(error.context(format!("the status is {}", self.field(object, ".status").await?)))
    }

    /// Waits until the condition has this reason.
    pub async fn wait_for_reason(&self, object: &str, condition: &str, reason: &str) -> Result<()> {
        self.wait_for_field(object, &format!(".status.conditions[?(@.type==\"{condition}\")].reason"), reason).await
    }

    /// Waits for an event of an object with this name whose message contains the text.
    pub async fn wait_for_event(&self, name: &str, text: &str) -> Result<()> {
        until(&format!("an event of {name} contains {text:?}"), STEP_TIMEOUT, async || {
            let selector = format!("--field-selector=involvedObject.name={name}");
            let events = kubectl(&["get", "events", "--namespace", self.environment.namespace, &selector]).await?;
            Ok(if events.contains(text) { Seen::Done(()) } else { Seen::Not(events) })
        })
        .await
    }

    /// Makes a backup with this name.
    pub async fn back_up(&self, name: &str, claim: &str, consistency: &str) -> Result<()> {
        self.apply("VolumeBackup", name, json!({"claim": claim, "consistency": consistency})).await?;
        self.wait_for_reason(&format!("volumebackup/{name}"), "Ready", "Complete").await
    }

    pub async fn create_claim(&self, name: &str, class: &str, size: &str, backup: Option<&str>) -> Result<()> {
        let mut claim = objects::claim(name, Mode::Ext4, size, None)?;
        let spec = claim.spec.get_or_insert_default();
        spec.storage_class_name = Some(class.into());
        let source = backup.map(|name| json!({"apiGroup": "holdfast.dev", "kind": "VolumeBackup", "name": name}));
        spec.data_source_ref = source.map(serde_json::from_value).transpose()?;
        self.environment.create(&claim).await
    }

    /// Creates a claim with a writer. Returns its Kubernetes node.
    pub async fn start_writer(&self, claim: &str, class: &str) -> Result<String> {
        self.create_claim(claim, class, "256Mi", None).await?;
        let node = self.environment.start_writer(claim, Mode::Ext4, None).await?;
        self.environment.written(claim, 500).await.map(|_| node)
    }

    /// Sets the fault of the requests to the bucket; see [`crate::servers::s3`].
    pub async fn inject_fault(&self, fault: &str) -> Result<()> {
        self.on_s3_node(&format!("echo {fault} > {DIRECTORY}/fault-{}", self.store)).await.map(drop)
    }

    /// Waits until the mover runs, and kills it.
    pub async fn kill_mover(&self) -> Result<()> {
        let selector = format!("--selector=holdfast.dev/store={}", self.store);
        until("the mover is killed", STEP_TIMEOUT, async || {
            let output = "--output=jsonpath={.items[0].spec.nodeName}";
            let node = kubectl(&["get", "pods", "--namespace", SYSTEM, &selector, output]).await?;
            let mover =
                faults::process_of_pod(&node, &format!("holdfast-mover-{}-", self.store), "holdfast mover .*").await?;
            on_node(&node, &format!("kill -9 {mover}")).await.map(|_| Seen::Done(()))
        })
        .await
    }
}

/// Runs `kubectl holdfast`.
pub async fn run_plugin(words: &[&str]) -> Result<String> {
    run("sh", &[&["-c", KUBECTL_PLUGIN, "kubectl-holdfast"], words].concat(), STEP_TIMEOUT).await
}
