//! Builds what all pools of servers have in common.
//!
//! A pool is a Deployment and no DaemonSet, because every server sends heartbeats to every storage node. A server has no
//! access to the API server.

use holdfast_crds::PoolServers;
use serde_json::{Value, json};

use super::hosts::{trust, with_wrapping_keys};
use super::{Inputs, merge, probe};
use crate::cluster::observed::Demand;
use crate::object::{Object, labels, selector};

/// One may fail while another is updated.
const SERVERS_DEFAULT: i32 = 3;

pub(super) struct Pool<'a> {
    pub inputs: &'a Inputs<'a>,
    /// Also the name of its component.
    pub name: &'static str,
    pub spec: &'a PoolServers,
    pub demand: Demand,
    pub http_port: u16,
}

impl Pool<'_> {
    pub fn object(&self, api: &str, kind: &str) -> Object {
        let layout = self.inputs.layout();
        Object::namespaced(layout, None, api, kind, &layout.part(self.name), self.name)
    }

    pub fn deployment(&self, pod: Value) -> Object {
        let (inputs, layout) = (self.inputs, self.inputs.layout());
        let storage_nodes = inputs.cluster.groups.iter().map(|group| group.replicas).sum();
        let servers = self.spec.servers.unwrap_or(SERVERS_DEFAULT.min(storage_nodes));
        let metadata = inputs.pod_metadata(labels(layout, self.name));
        let deployment = json!({
            "replicas": if self.demand == Demand::Some { servers } else { 0 },
            // There may be no further Kubernetes node for a surge.
            "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 0, "maxUnavailable": 1 } },
            "selector": { "matchLabels": selector(layout, self.name) },
            "template": { "metadata": metadata, "spec": with_wrapping_keys(inputs, pod, "--wrapping-key") },
        });
        self.object("apps/v1", "Deployment").with("spec", deployment)
    }

    pub fn pod(&self, container: &Value, mut volumes: Vec<Value>) -> Value {
        let (layout, cluster) = (self.inputs.layout(), self.inputs.cluster);
        let beside = |component| json!({ "labelSelector": { "matchLabels": selector(layout, component) }, "topologyKey": "kubernetes.io/hostname" });
        let own = &self.spec.node_selector;
        let node_selector = if own.is_empty() { &cluster.csi.node_selector } else { own };
        // A server that is lost is replaced after 30 seconds, not after the default five minutes.
        let moves = |key| json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30 });
        let mut tolerations = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(moves).to_vec();
        let others = cluster.groups.iter().flat_map(|group| &group.tolerations).chain(&self.spec.tolerations);
        tolerations.extend(others.map(|toleration| json!(toleration)));
        let pki =
            json!({ "name": "pki", "secret": { "secretName": layout.pool_tls(self.name), "defaultMode": 0o400 } });
        volumes.extend([pki, trust(layout)]);
        json!({
            "serviceAccountName": layout.part(self.name),
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "priorityClassName": "system-node-critical",
            "terminationGracePeriodSeconds": 15,
            "nodeSelector": merge(json!(node_selector), json!({ "kubernetes.io/os": "linux" })),
            "tolerations": tolerations,
            "affinity": {
                "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [beside(self.name)] },
                "podAffinity": {
                    "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "podAffinityTerm": beside("storage-node") }],
                },
            },
            "containers": [container],
            "volumes": volumes,
        })
    }

    /// Runs `holdfast serve SERVICE`.
    pub fn container(&self, service: &str, options: &[String], ports: &[(&str, u16)], mut mounts: Vec<Value>) -> Value {
        let mut arguments =
            ["supervise", "serve", service, "--address=$(POD_IP)", "--pki=/pki"].map(str::to_owned).to_vec();
        arguments.push(format!("--api={}", self.inputs.layout().api_of_all()));
        arguments.push(format!("--http=[::]:{}", self.http_port));
        arguments.extend_from_slice(options);
        let port = |(name, port): &(&str, u16)| json!({ "name": name, "containerPort": port, "protocol": "TCP" });
        let ports: Vec<Value> = [("http", self.http_port)].iter().chain(ports).map(port).collect();
        let requests = json!({ "requests": { "cpu": "50m", "memory": "128Mi" } });
        mounts.extend([
            json!({ "name": "pki", "mountPath": "/pki", "readOnly": true }),
            json!({ "name": "trust", "mountPath": "/etc/holdfast", "readOnly": true }),
        ]);
        merge(
            self.inputs.container(self.name, &["/usr/bin/holdfast"], &arguments),
            json!({
                "env": [{ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }],
                "ports": ports,
                "livenessProbe": probe(self.http_port, 6),
                "readinessProbe": {
                    "httpGet": { "path": "/readyz", "port": self.http_port }, "periodSeconds": 2, "timeoutSeconds": 5,
                },
                "resources": self.spec.resources.as_ref().map_or(requests, |resources| json!(resources)),
                "volumeMounts": mounts,
            }),
        )
    }
}
