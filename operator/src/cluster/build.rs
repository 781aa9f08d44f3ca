//! Builds the objects of a StorageCluster, as a pure function of its spec and of the operator's settings.
//!
//! This module does not use the API server. The objects are complete and in a fixed order. Applying them deletes
//! nothing: other modules decide what is deleted, by name. Names, ports and directories are those of
//! [`super::layout`].
//!
//! No object has an owner: a deletion in the foreground would end the pods whatever finalizer the StorageCluster has.

mod csi;
mod hosts;
mod local;
mod nodes;
pub mod pool;
mod shares;
mod unprivileged;

use std::collections::BTreeMap;

use holdfast_crds::names::LABEL_GROUP;
use holdfast_service_names::Kind;
use serde_json::{Value, json};

use super::keys;
use super::layout::Layout;
use super::observed::{Demand, KubeNode, ServerHost, Snapshots};
use super::validate::{Disk, Group, ValidCluster};
pub use csi::HOST_CHECK;
pub use hosts::TOKEN_AUDIENCE;
pub use local::COMPONENT as LOCAL_DISK;
pub use nodes::{claim_of_class, claim_of_disk};

use crate::object::Object;
use crate::settings::Settings;

/// Label of a pod: fingerprint of the template that it was created from.
pub const TEMPLATE_LABEL: &str = "holdfast.dev/template";
/// Annotation that `kubectl rollout restart` adds to a template.
pub const RESTARTED_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

/// The spec, and the observed state that the objects depend on.
pub struct Inputs<'a> {
    pub cluster: &'a ValidCluster,
    pub settings: &'a Settings,
    /// Pods of each group's StatefulSet: more than the spec has while a storage node that is being removed still
    /// stores data.
    pub replicas: &'a BTreeMap<String, i32>,
    /// Kubernetes nodes for disks of their own; empty if no group uses such disks.
    pub kube_nodes: &'a [KubeNode],
    /// Empty if they are not known.
    pub server_hosts: &'a [ServerHost],
    /// By group, the size in the claim template of a StatefulSet that exists.
    pub template_bytes: &'a BTreeMap<String, u64>,
    /// The device paths that existing PersistentVolumes have, by name.
    pub local_paths: &'a BTreeMap<String, String>,
    /// Whether the CSI driver serves this cluster.
    pub with_csi: bool,
    /// The snapshot sidecar is omitted if its CRDs are missing, because it ends without them.
    pub snapshots: Snapshots,
    pub demands: BTreeMap<Kind, Demand>,
    /// Whether gateways of S3 run on the Kubernetes nodes now.
    pub has_s3_caches: bool,
    /// Certificates of the trusted authorities. Processes that read them only at their start are restarted when this
    /// changes.
    pub trust_pem: &'a str,
    /// The addresses of the storage nodes with their names, for processes that DNS does not answer.
    pub hosts: &'a str,
    /// Whether Kubernetes may drain a node with a storage node.
    pub may_drain: bool,
}

impl Inputs<'_> {
    fn layout(&self) -> &Layout {
        &self.cluster.layout
    }

    fn image(&self) -> &str {
        self.cluster.image.as_deref().unwrap_or(&self.settings.image)
    }

    /// The disk that a new storage node of the group begins with, before it grows to the size of the spec.
    fn first_disk(&self, group: &Group) -> Disk {
        group.disk.with_claim_bytes(self.template_bytes.get(&group.name).copied().unwrap_or(group.disk.claim_bytes()))
    }

    fn enrolls(&self) -> bool {
        keys::enrolls(self.cluster, self.settings)
    }

    /// Whether the processes have the operator's version. With another image they may lack what that version added.
    fn has_own_version(&self) -> bool {
        keys::enrolls(self.cluster, self.settings)
    }

    /// The common fields of the containers that run Holdfast.
    fn container(&self, name: &str, command: &[&str], arguments: &[String]) -> Value {
        json!({
            "name": name,
            "image": self.image(),
            "imagePullPolicy": self.settings.image_pull_policy,
            "command": command,
            "args": arguments,
            // The last log lines of a process that cannot start appear in a condition.
            "terminationMessagePolicy": "FallbackToLogsOnError",
        })
    }

    /// The metadata of a pod with these labels, and with those of the spec.
    fn pod_metadata(&self, labels: Value) -> Value {
        let mut metadata = json!({ "labels": merge(json!(self.cluster.pods.labels), labels) });
        if !self.cluster.pods.annotations.is_empty() {
            metadata["annotations"] = json!(self.cluster.pods.annotations);
        }
        metadata
    }

    fn service_account(&self, component: &str) -> Object {
        let layout = self.layout();
        let name = layout.part(component);
        let account = Object::namespaced(layout, None, "v1", "ServiceAccount", &name, component)
            .with("automountServiceAccountToken", json!(false));
        match &self.settings.image_pull_secrets[..] {
            [] => account,
            secrets => {
                let named: Vec<Value> = secrets.iter().map(|name| json!({ "name": name })).collect();
                account.with("imagePullSecrets", json!(named))
            }
        }
    }
}

/// Builds all objects in the order in which they are applied: objects that others need come first.
pub fn build(inputs: &Inputs<'_>) -> Vec<Object> {
    let mut objects = vec![critical_pods(inputs)];
    objects.extend(nodes::build(inputs));
    if inputs.with_csi {
        objects.extend(hosts::build(inputs));
        objects.extend(csi::build(inputs));
    }
    for kind in Kind::ALL {
        let pool = &pool::Pool::new(inputs, kind);
        objects.extend(match kind {
            Kind::Share => shares::build(pool),
            Kind::S3Store => unprivileged::s3(pool),
            _ => unprivileged::build(pool),
        });
    }
    objects
}

/// Permits pods with the priority classes of Kubernetes' own components. Some clusters, such as those of GKE, admit them
/// only in a namespace with a ResourceQuota for these classes. Elsewhere the object has no effect.
fn critical_pods(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let classes = ["system-node-critical", "system-cluster-critical"];
    Object::namespaced(layout, None, "v1", "ResourceQuota", &layout.part("critical-pods"), "quota").with(
        "spec",
        json!({
            "hard": { "pods": "1000000" },
            "scopeSelector": {
                "matchExpressions": [{ "scopeName": "PriorityClass", "operator": "In", "values": classes }],
            },
        }),
    )
}

/// Fingerprints of the workloads whose pods the operator replaces itself, by group of storage nodes or by component.
/// `restarted`: when a person last requested new pods with `kubectl rollout restart`.
pub fn templates(objects: &[Object], restarted: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let of = |object: &Object| {
        let labels = &object.0["spec"]["template"]["metadata"]["labels"];
        let template = labels[TEMPLATE_LABEL].as_str()?;
        let key = match object.kind() {
            "StatefulSet" => &labels[LABEL_GROUP],
            _ => &labels["app.kubernetes.io/component"],
        };
        let key = key.as_str()?;
        Some((key.to_owned(), made_from(template, restarted.get(key).map(String::as_str))))
    };
    objects.iter().filter_map(of).collect()
}

/// Fingerprint that changes when pods have to be replaced: the values of [`TEMPLATE_LABEL`] and of
/// [`RESTARTED_ANNOTATION`].
pub fn made_from(template: &str, restarted: Option<&str>) -> String {
    match restarted {
        Some(at) => format!("{template}@{at}"),
        None => template.to_owned(),
    }
}

/// A probe of the process itself. It never depends on other processes, so that a failure elsewhere causes no restart.
fn probe(port: u16, failures: u32) -> Value {
    json!({
        "httpGet": { "path": "/healthz", "port": port },
        "periodSeconds": 10,
        "timeoutSeconds": 5,
        "failureThreshold": failures,
    })
}

/// FNV-1a, because the value must be the same in every build.
pub fn fingerprint(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Adds the fingerprint of the template as a label: pods with another one are outdated.
fn with_template_label(mut template: Value) -> Value {
    let hash = fingerprint(&template.to_string());
    template["metadata"]["labels"][TEMPLATE_LABEL] = json!(format!("{hash:016x}"));
    template
}

fn merge(mut value: Value, more: Value) -> Value {
    let (Value::Object(fields), Value::Object(more)) = (&mut value, more) else {
        unreachable!("both are JSON objects in this crate")
    };
    fields.extend(more);
    value
}

#[cfg(test)]
pub(crate) mod tests;
