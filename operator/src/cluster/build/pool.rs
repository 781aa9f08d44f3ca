//! Builds what all pools of servers have in common.
//!
//! A pool is a Deployment and no DaemonSet, because every server sends heartbeats to every storage node. A server has no
//! access to the API server.

use holdfast_crds::PoolServers;
use holdfast_service_names::Kind;
use k8s_openapi::api::core::v1::Taint;
use serde_json::{Value, json};

use super::hosts::{trust, with_wrapping_keys};
use super::{Inputs, merge, probe};
use crate::cluster::observed::{Demand, ServerHost};
use crate::object::{Object, labels, selector};

/// One may fail while another is updated.
pub const SERVERS_DEFAULT: i32 = 3;

pub(super) struct Pool<'a> {
    pub inputs: &'a Inputs<'a>,
    /// Also the name of its component.
    pub name: &'static str,
    pub spec: &'a PoolServers,
    pub demand: Demand,
    kind: Kind,
}

impl<'a> Pool<'a> {
    pub fn new(inputs: &'a Inputs<'a>, kind: Kind) -> Pool<'a> {
        let demand = inputs.demands.get(&kind).copied().unwrap_or(Demand::None);
        Pool { inputs, name: kind.pool(), spec: &inputs.cluster.pools[&kind], demand, kind }
    }

    /// What every pool has, and then its own objects. Nothing, if it never had servers.
    pub fn objects_with(&self, own: impl IntoIterator<Item = Object>) -> Vec<Object> {
        if self.demand == Demand::None {
            return Vec::new();
        }
        let budget = json!({
            "maxUnavailable": 1,
            "unhealthyPodEvictionPolicy": "AlwaysAllow",
            "selector": { "matchLabels": selector(self.inputs.layout(), self.name) },
        });
        let budget = self.object("policy/v1", "PodDisruptionBudget").with("spec", budget);
        [self.inputs.service_account(self.name), budget].into_iter().chain(own).collect()
    }

    pub fn object(&self, api: &str, kind: &str) -> Object {
        let layout = self.inputs.layout();
        Object::namespaced(layout, None, api, kind, &layout.part(self.name), self.name)
    }

    pub fn deployment(&self, pod: Value) -> Object {
        let (inputs, layout) = (self.inputs, self.inputs.layout());
        let storage_nodes = inputs.cluster.groups.iter().map(|group| group.replicas).sum();
        // A number in the spec is kept, because an autoscaler adds nodes only for pods that wait.
        let default_servers = SERVERS_DEFAULT.min(storage_nodes).min(servers_max(inputs.server_hosts, self.name, &pod));
        let servers = self.spec.servers.unwrap_or(default_servers);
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
    pub fn container(&self, options: &[String], ports: &[(&str, u16)], mut mounts: Vec<Value>) -> Value {
        let mut arguments = ["supervise", "serve", self.kind.server_command(), "--address=$(POD_IP)", "--pki=/pki"]
            .map(str::to_owned)
            .to_vec();
        arguments.push(format!("--api={}", self.inputs.layout().api_of_all()));
        arguments.push(format!("--http=[::]:{}", self.kind.http_port()));
        arguments.extend_from_slice(options);
        let port = |(name, port): &(&str, u16)| json!({ "name": name, "containerPort": port, "protocol": "TCP" });
        let ports: Vec<Value> =
            [("http", self.kind.http_port()), ("api", self.kind.api_port())].iter().chain(ports).map(port).collect();
        let requests = json!({ "requests": { "cpu": "50m", "memory": "128Mi" } });
        mounts.extend([
            json!({ "name": "pki", "mountPath": "/pki", "readOnly": true }),
            json!({ "name": "trust", "mountPath": "/etc/holdfast", "readOnly": true }),
        ]);
        let mut variables =
            vec![json!({ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } })];
        if self.spec.access_log {
            variables.push(json!({ "name": "HOLDFAST_LOG", "value": "info,access_log=debug" }));
        }
        merge(
            self.inputs.container(self.name, &["/usr/bin/holdfast"], &arguments),
            json!({
                "env": variables,
                "ports": ports,
                "livenessProbe": probe(self.kind.http_port(), 6),
                "readinessProbe": {
                    "httpGet": { "path": "/readyz", "port": self.kind.http_port() }, "periodSeconds": 2, "timeoutSeconds": 5,
                },
                "resources": self.spec.resources.as_ref().map_or(requests, |resources| json!(resources)),
                "volumeMounts": mounts,
            }),
        )
    }
}

/// A server that cannot be placed would use up what drains and updates may take from the pool. A node counts while it has a
/// ready server, so the Deployment gives up only one that does not work.
fn servers_max(hosts: &[ServerHost], pool: &str, pod: &Value) -> i32 {
    if hosts.is_empty() {
        return i32::MAX;
    }
    let tolerations = || pod["tolerations"].as_array().into_iter().flatten();
    let has_place = |host: &&ServerHost| {
        let mut selector = pod["nodeSelector"].as_object().into_iter().flatten();
        let is_selected = selector.all(|(label, value)| host.labels.get(label).is_some_and(|own| value == own));
        let is_tolerated =
            |taint: &Taint| taint.effect == "PreferNoSchedule" || tolerations().any(|it| tolerates(it, taint));
        is_selected && (host.components.contains(pool) || host.taints.iter().all(is_tolerated))
    };
    hosts.iter().filter(has_place).count().max(1) as i32
}

fn tolerates(toleration: &Value, taint: &Taint) -> bool {
    let field = |name: &str| toleration[name].as_str().unwrap_or_default();
    ["", &taint.key].contains(&field("key"))
        && ["", &taint.effect].contains(&field("effect"))
        && (field("operator") == "Exists" || field("value") == taint.value.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_has_no_more_servers_than_nodes_that_can_run_one() {
        let pod =
            json!({ "nodeSelector": { "role": "storage" }, "tolerations": [{ "key": "own", "operator": "Exists" }] });
        let host = |role: &str, taint: &str| ServerHost {
            labels: [("role".into(), role.into())].into(),
            taints: vec![Taint { key: taint.into(), effect: "NoSchedule".into(), ..Taint::default() }],
            ..ServerHost::default()
        };
        let mut hosts =
            [host("web", "own"), host("storage", "cordoned"), host("storage", "own"), host("storage", "own")];
        assert_eq!(servers_max(&hosts, "s3", &pod), 2);
        assert_eq!(servers_max(&hosts[..2], "s3", &pod), 1);
        hosts[1].components.insert("s3".into());
        assert_eq!(servers_max(&hosts, "s3", &pod), 3);
    }
}
