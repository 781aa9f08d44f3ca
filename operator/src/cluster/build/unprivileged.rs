//! Builds the pools of the servers of keyspaces and of S3. A server has no privileges. It runs as root only to reach the socket
//! of a KMS plugin.

use holdfast_crds::names::{KEYSPACES, LABEL_S3_GATEWAY, S3, S3_CACHE};
use holdfast_service_names::{KEYSPACES_API_PORT, S3_API_PORT};
use serde_json::{Value, json};

use super::Inputs;
use super::hosts::selinux;
use super::pool::Pool;
use crate::cluster::layout::{KEYSPACES_HTTP_PORT, S3_HTTP_PORT};
use crate::cluster::observed::Demand;
use crate::object::{Object, labels, selector};

const USER: u32 = 65_532;
const CACHE_MEBIBYTES_DEFAULT: i32 = 256;

pub(super) fn keyspaces(inputs: &Inputs<'_>) -> Vec<Object> {
    let (spec, demand) = (&inputs.cluster.keyspaces, inputs.keyspaces);
    let pool = Pool { inputs, name: KEYSPACES, spec, demand, http_port: KEYSPACES_HTTP_PORT };
    let container = pool.container("etcd", &[], &[("api", KEYSPACES_API_PORT)], Vec::new());
    objects(&pool, pool.deployment(pod(&pool, container, uses_kms(inputs))))
}

pub(super) fn s3(inputs: &Inputs<'_>) -> Vec<Object> {
    let pool = Pool { inputs, name: S3, spec: &inputs.cluster.s3, demand: inputs.s3, http_port: S3_HTTP_PORT };
    let cache = format!("--cache={}Mi", inputs.cluster.s3_cache.mebibytes.unwrap_or(CACHE_MEBIBYTES_DEFAULT));
    let container = |options: &[String]| pool.container("s3", options, &[("api", S3_API_PORT)], Vec::new());
    let mut deployment = pool.deployment(pod(&pool, container(std::slice::from_ref(&cache)), uses_kms(inputs)));
    deployment.0["spec"]["template"]["metadata"]["labels"][LABEL_S3_GATEWAY] = json!("true");
    let mut objects = objects(&pool, deployment);
    let is_due = inputs.cluster.s3_cache.per_node && inputs.s3 == Demand::Some;
    if is_due || inputs.has_s3_caches {
        objects.push(caches(inputs, pod(&pool, container(&[cache, "--gateway-only".into()]), false), is_due));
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

fn objects(pool: &Pool<'_>, deployment: Object) -> Vec<Object> {
    if pool.demand == Demand::None {
        return Vec::new();
    }
    let budget = json!({
        "maxUnavailable": 1,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": { "matchLabels": selector(pool.inputs.layout(), pool.name) },
    });
    vec![
        pool.inputs.service_account(pool.name),
        pool.object("policy/v1", "PodDisruptionBudget").with("spec", budget),
        deployment,
    ]
}
