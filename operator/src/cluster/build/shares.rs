//! Builds the pool of servers of shares.
//!
//! It is a Deployment and no DaemonSet, because every server sends heartbeats to every storage node. A server is privileged,
//! since it creates loop devices and mounts them. It has no access to the API server.

use holdfast_crds::names::{SHARES, SHARES_API_PORT, SHARES_DIRECTORY_PORT};
use serde_json::{Value, json};

use super::hosts::{host_path, trust, with_wrapping_keys};
use super::{Inputs, merge, probe};
use crate::cluster::layout::SHARES_HTTP_PORT;
use crate::cluster::observed::Shares;
use crate::object::{Object, labels, selector};

/// One may fail while another is updated.
const SERVERS_DEFAULT: i32 = 3;

pub(super) fn build(inputs: &Inputs<'_>) -> Vec<Object> {
    let (layout, storage_nodes) = (inputs.layout(), inputs.cluster.groups.iter().map(|group| group.replicas).sum());
    let servers = match inputs.shares {
        Shares::None => return Vec::new(),
        Shares::NoneAnyMore => 0,
        Shares::Some => inputs.cluster.shares.servers.unwrap_or(SERVERS_DEFAULT.min(storage_nodes)),
    };
    let object = |api, kind| Object::namespaced(layout, None, api, kind, &layout.part(SHARES), SHARES);
    let pods = json!({ "matchLabels": selector(layout, SHARES) });
    let service = json!({
        "clusterIP": "None",
        "publishNotReadyAddresses": true,
        "selector": selector(layout, SHARES),
        "ports": [{ "name": "directory", "port": SHARES_DIRECTORY_PORT, "protocol": "TCP" }],
    });
    let deployment = json!({
        "replicas": servers,
        // There may be no further Kubernetes node for a surge.
        "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 0, "maxUnavailable": 1 } },
        "selector": pods,
        "template": { "metadata": inputs.pod_metadata(labels(layout, SHARES)), "spec": with_wrapping_keys(inputs, pod(inputs), "--wrapping-key") },
    });
    vec![
        inputs.service_account(SHARES),
        object("v1", "Service").with("spec", service),
        object("apps/v1", "Deployment").with("spec", deployment),
    ]
}

fn pod(inputs: &Inputs<'_>) -> Value {
    let (layout, cluster) = (inputs.layout(), inputs.cluster);
    let beside = |component| json!({ "labelSelector": { "matchLabels": selector(layout, component) }, "topologyKey": "kubernetes.io/hostname" });
    let own = &cluster.shares.node_selector;
    let node_selector = if own.is_empty() { &cluster.csi.node_selector } else { own };
    // A server that is lost is replaced after 30 seconds, not after the default five minutes.
    let moves = |key| json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30 });
    let mut tolerations = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(moves).to_vec();
    let others = cluster.groups.iter().flat_map(|group| &group.tolerations).chain(&cluster.shares.tolerations);
    tolerations.extend(others.map(|toleration| json!(toleration)));
    json!({
        "serviceAccountName": layout.part(SHARES),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "priorityClassName": "system-node-critical",
        "terminationGracePeriodSeconds": 15,
        "nodeSelector": merge(json!(node_selector), json!({ "kubernetes.io/os": "linux" })),
        "tolerations": tolerations,
        "affinity": {
            "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [beside(SHARES)] },
            "podAffinity": {
                "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "podAffinityTerm": beside("storage-node") }],
            },
        },
        "containers": [container(inputs)],
        "volumes": [
            host_path("run", &layout.run_dir(), "DirectoryOrCreate"),
            host_path("dev", "/dev", "Directory"),
            { "name": "state", "emptyDir": {} },
            { "name": "pki", "secret": { "secretName": layout.shares_tls(), "defaultMode": 0o400 } },
            trust(layout),
        ],
    })
}

fn container(inputs: &Inputs<'_>) -> Value {
    let (layout, run) = (inputs.layout(), inputs.layout().run_dir());
    let mut arguments = ["supervise", "serve", "share", "--address=$(POD_IP)", "--pki=/pki", "--dir=/state"]
        .map(str::to_owned)
        .to_vec();
    arguments.extend([
        format!("--api={}", layout.api_of_all()),
        format!("--sockets={run}/nodes"),
        format!("--http=[::]:{SHARES_HTTP_PORT}"),
    ]);
    let port = |name, port| json!({ "name": name, "containerPort": port, "protocol": "TCP" });
    let requests = json!({ "requests": { "cpu": "50m", "memory": "128Mi" } });
    merge(
        inputs.container(SHARES, &["/usr/bin/holdfast"], &arguments),
        json!({
            "env": [{ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }],
            "ports": [port("http", SHARES_HTTP_PORT), port("api", SHARES_API_PORT), port("directory", SHARES_DIRECTORY_PORT)],
            "livenessProbe": probe(SHARES_HTTP_PORT, 6),
            "readinessProbe": {
                "httpGet": { "path": "/readyz", "port": SHARES_HTTP_PORT }, "periodSeconds": 2, "timeoutSeconds": 5,
            },
            "securityContext": { "privileged": true, "runAsUser": 0 },
            "resources": inputs.cluster.shares.resources.as_ref().map_or(requests, |resources| json!(resources)),
            "volumeMounts": [
                { "name": "run", "mountPath": run },
                { "name": "dev", "mountPath": "/dev" },
                { "name": "state", "mountPath": "/state" },
                { "name": "pki", "mountPath": "/pki", "readOnly": true },
                { "name": "trust", "mountPath": "/etc/holdfast", "readOnly": true },
            ],
        }),
    )
}
