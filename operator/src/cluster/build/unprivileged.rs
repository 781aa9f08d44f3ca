//! Builds the pools of the servers of keyspaces, S3 and tables. A server has no privileges. It runs as root only to reach the socket
//! of a KMS plugin.

use holdfast_crds::names::{LABEL_S3_GATEWAY, S3_CACHE};
use holdfast_service_names::KEYSPACE_POOL;
use serde_json::{Value, json};

use super::Inputs;
use super::hosts::selinux;
use super::pool::Pool;
use crate::cluster::observed::Demand;
use crate::object::{Object, labels, selector};

const USER: u32 = 65_532;
const CACHE_MEBIBYTES_DEFAULT: i32 = 256;
/// With this much, keyspaces and table stores reach each of their limits.
const MEMORY_DEFAULT: &str = "1Gi";

pub(super) fn build(pool: &Pool<'_>) -> Vec<Object> {
    let mut container = pool.container(&[], &[], Vec::new());
    request_memory(pool, &mut container);
    if pool.name == KEYSPACE_POOL {
        pass_memory_request(&mut container);
    }
    pool.objects_with([pool.deployment(pod(pool, container, uses_kms(pool.inputs)))])
}

fn request_memory(pool: &Pool<'_>, container: &mut Value) {
    // Without a request, Kubernetes takes the limit for it.
    let has_memory = ["requests", "limits"].iter().any(|kind| !container["resources"][kind]["memory"].is_null());
    if pool.spec.resources.is_none() || !has_memory {
        container["resources"]["requests"]["memory"] = json!(MEMORY_DEFAULT);
    }
}

/// A server of keyspaces keeps within the memory that it requests.
fn pass_memory_request(container: &mut Value) {
    if let Some(variables) = container["env"].as_array_mut() {
        let request = json!({ "resourceFieldRef": { "resource": "requests.memory", "divisor": "1" } });
        variables.push(json!({ "name": "HOLDFAST_KEYSPACE_MEMORY", "valueFrom": request }));
    }
}

/// Its servers are also gateways, and have a cache.
pub(super) fn s3(pool: &Pool<'_>) -> Vec<Object> {
    let inputs = pool.inputs;
    let cache = format!("--cache={}Mi", inputs.cluster.s3_cache.mebibytes.unwrap_or(CACHE_MEBIBYTES_DEFAULT));
    let container = |options: &[String]| pool.container(options, &[], Vec::new());
    let mut deployment = pool.deployment(pod(pool, container(std::slice::from_ref(&cache)), uses_kms(inputs)));
    deployment.0["spec"]["template"]["metadata"]["labels"][LABEL_S3_GATEWAY] = json!("true");
    let mut objects = pool.objects_with([deployment]);
    let is_due = inputs.cluster.s3_cache.per_node && pool.demand == Demand::Some;
    if is_due || inputs.has_s3_caches {
        objects.push(caches(inputs, pod(pool, container(&[cache, "--gateway-only".into()]), false), is_due));
    }
    objects
}

/// They hold no volume, so they get no wrapping key. `is_due`: otherwise their pods end.
fn caches(inputs: &Inputs<'_>, mut pod: Value, is_due: bool) -> Object {
    let layout = inputs.layout();
    (pod["affinity"], pod["containers"][0]["name"]) = (json!({}), json!(S3_CACHE));
    if !is_due {
        pod["nodeSelector"] = json!({ "holdfast.dev/no-node": "true" });
    }
    let mut metadata = inputs.pod_metadata(labels(layout, S3_CACHE));
    metadata["labels"][LABEL_S3_GATEWAY] = json!("true");
    let spec = json!({
        "selector": { "matchLabels": selector(layout, S3_CACHE) },
        "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": "25%" } },
        "template": { "metadata": metadata, "spec": pod },
    });
    Object::namespaced(layout, None, "apps/v1", "DaemonSet", &layout.part(S3_CACHE), S3_CACHE).with("spec", spec)
}

fn uses_kms(inputs: &Inputs<'_>) -> bool {
    let encryption = &inputs.cluster.encryption;
    encryption.kms_socket.is_some() || !encryption.former_kms_sockets.is_empty()
}

fn pod(pool: &Pool<'_>, mut container: Value, uses_kms: bool) -> Value {
    container["securityContext"] = json!({
        "runAsUser": if uses_kms { 0 } else { USER },
        "runAsNonRoot": !uses_kms,
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    });
    let mut pod = pool.pod(&container, Vec::new());
    pod["securityContext"] =
        if uses_kms { selinux() } else { json!({ "runAsUser": USER, "runAsGroup": USER, "fsGroup": USER }) };
    pod
}
