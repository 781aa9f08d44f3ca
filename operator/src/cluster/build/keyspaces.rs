//! Builds the pool of servers of keyspaces. A server has no privileges. It runs as root only to reach the socket of a KMS
//! plugin.

use holdfast_crds::names::KEYSPACES;
use holdfast_types::service::KEYSPACES_API_PORT;
use serde_json::json;

use super::Inputs;
use super::hosts::selinux;
use super::pool::Pool;
use crate::cluster::layout::KEYSPACES_HTTP_PORT;
use crate::cluster::observed::Demand;
use crate::object::{Object, selector};

const USER: u32 = 65_532;

pub(super) fn build(inputs: &Inputs<'_>) -> Vec<Object> {
    let (spec, demand) = (&inputs.cluster.keyspaces, inputs.keyspaces);
    let pool = Pool { inputs, name: KEYSPACES, spec, demand, http_port: KEYSPACES_HTTP_PORT };
    if demand == Demand::None {
        return Vec::new();
    }
    let encryption = &inputs.cluster.encryption;
    let uses_kms = encryption.kms_socket.is_some() || !encryption.former_kms_sockets.is_empty();
    let mut container = pool.container("etcd", &[], &[("api", KEYSPACES_API_PORT)], Vec::new());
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
    let budget = json!({
        "maxUnavailable": 1,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": { "matchLabels": selector(inputs.layout(), KEYSPACES) },
    });
    vec![
        inputs.service_account(KEYSPACES),
        pool.object("policy/v1", "PodDisruptionBudget").with("spec", budget),
        pool.deployment(pod),
    ]
}
