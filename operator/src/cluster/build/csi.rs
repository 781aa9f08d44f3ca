//! Builds the objects with which pods use volumes: the CSIDriver, the CSI controller with its sidecars, and the node
//! plugin on every Kubernetes node.
//!
//! The plugin may be replaced at any time: no device and no mount depends on its process, so its DaemonSet uses a
//! rolling update. Plugin and agent have no access to the API server. The controller has the permissions of
//! ClusterRoles in the chart, so that the operator grants nothing that the person who installed the chart could not
//! review.

use holdfast_crds::names::CSI_DRIVER;
use serde_json::{Value, json};

use super::hosts::{append, daemon_set, host_path, trust, with_nbd, with_wrapping_keys};
use super::{Inputs, merge, probe};
use crate::cluster::layout::{
    CSI_CONTROLLER_HTTP_PORT, CSI_NODE_HTTP_PORT, GROUP_SNAPSHOT_API, HOST_API_PORT, SNAPSHOT_API, SNAPSHOT_CLASS,
};
use crate::cluster::observed::Snapshots;
use crate::object::{Object, labels, selector};

const CONTROLLER: &str = "csi-controller";
/// The container that checks whether a Kubernetes node can serve devices.
pub const HOST_CHECK: &str = "host-check";
const SOCKET: &str = "/csi/csi.sock";
const NOBODY: u32 = 65534;
/// ClusterRoles of the chart.
const CONTROLLER_ROLE: &str = "holdfast-csi-controller";
/// Permissions of the controller in its own namespace.
const CAPACITY_ROLE: &str = "holdfast-csi-controller-namespaced";

pub(super) fn build(inputs: &Inputs<'_>) -> Vec<Object> {
    let mut objects = vec![driver(inputs), inputs.service_account("csi-node"), inputs.service_account(CONTROLLER)];
    objects.extend(bindings(inputs));
    objects.extend([controller(inputs), node(inputs)]);
    if inputs.snapshots >= Snapshots::OfVolumes {
        objects.push(snapshot_class(inputs, SNAPSHOT_API, "VolumeSnapshotClass"));
    }
    if inputs.snapshots >= Snapshots::OfVolumesAndGroups {
        objects.push(snapshot_class(inputs, GROUP_SNAPSHOT_API, "VolumeGroupSnapshotClass"));
    }
    objects
}

fn snapshot_class(inputs: &Inputs<'_>, api: &str, kind: &str) -> Object {
    Object::global(inputs.layout(), api, kind, SNAPSHOT_CLASS, "snapshot-class")
        .with("driver", json!(CSI_DRIVER))
        .with("deletionPolicy", json!("Delete"))
}

fn driver(inputs: &Inputs<'_>) -> Object {
    Object::global(inputs.layout(), "storage.k8s.io/v1", "CSIDriver", CSI_DRIVER, "csi-driver").with(
        "spec",
        json!({
            "attachRequired": true,
            "podInfoOnMount": true,
            "fsGroupPolicy": "File",
            "seLinuxMount": true,
            "storageCapacity": true,
            "requiresRepublish": false,
            "volumeLifecycleModes": ["Persistent"],
        }),
    )
}

fn bindings(inputs: &Inputs<'_>) -> [Object; 2] {
    let layout = inputs.layout();
    let account = layout.part(CONTROLLER);
    let subjects = json!([{ "kind": "ServiceAccount", "name": account, "namespace": layout.namespace }]);
    let role = |name| json!({ "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name });
    let api = "rbac.authorization.k8s.io/v1";
    [
        Object::global(layout, api, "ClusterRoleBinding", &layout.global(CONTROLLER), CONTROLLER)
            .with("roleRef", role(CONTROLLER_ROLE))
            .with("subjects", subjects.clone()),
        Object::namespaced(layout, None, api, "RoleBinding", &account, CONTROLLER)
            .with("roleRef", role(CAPACITY_ROLE))
            .with("subjects", subjects),
    ]
}

fn controller(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let mut arguments = vec![
        "controller".to_owned(),
        format!("--endpoint={SOCKET}"),
        format!("--cluster={}/{}", layout.namespace, layout.name),
        format!("--default-replicas={}", inputs.cluster.default_replicas),
        format!("--api={}", layout.api_of_all()),
        "--pki=/pki".to_owned(),
        format!("--http=[::]:{CSI_CONTROLLER_HTTP_PORT}"),
    ];
    if inputs.has_own_version() {
        arguments.push("--publish-capacity".to_owned());
    }
    let driver = merge(
        inputs.container("driver", &["/usr/bin/holdfast-csi"], &arguments),
        json!({
            "ports": [{ "name": "http", "containerPort": CSI_CONTROLLER_HTTP_PORT, "protocol": "TCP" }],
            "env": [
                { "name": "POD_NAME", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } },
                // For people who run `kubectl exec deploy/... -c driver -- holdfast status`.
                { "name": "HOLDFAST_API", "value": layout.api_of_all() },
                { "name": "HOLDFAST_PKI", "value": "/pki" },
            ],
            "livenessProbe": probe(CSI_CONTROLLER_HTTP_PORT, 6),
            "resources": { "requests": { "cpu": "10m", "memory": "32Mi" } },
            "securityContext": unprivileged(),
            "volumeMounts": [
                { "name": "csi", "mountPath": "/csi" },
                { "name": "pki", "mountPath": "/pki", "readOnly": true },
                { "name": "trust", "mountPath": "/etc/holdfast", "readOnly": true },
            ],
        }),
    );
    let mut containers = vec![driver];
    containers.extend(sidecars(inputs));
    let placement = &inputs.cluster.csi;
    if let Some(resources) = &placement.controller_resources {
        containers.iter_mut().for_each(|container| container["resources"] = json!(resources));
    }
    // After a node failure the controller moves after 30 seconds, not after the default five minutes, because the volumes
    // of the failed pods wait for it.
    let moves = |key| json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30 });
    let mut tolerations = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(moves).to_vec();
    tolerations.extend(placement.controller_tolerations.iter().map(|own| json!(own)));
    let spec = json!({
        "serviceAccountName": layout.part(CONTROLLER),
        // No other process of the cluster uses the API server.
        "automountServiceAccountToken": true,
        "enableServiceLinks": false,
        "priorityClassName": "system-cluster-critical",
        "terminationGracePeriodSeconds": 30,
        "securityContext": {
            "runAsNonRoot": true,
            "runAsUser": NOBODY,
            "runAsGroup": NOBODY,
            "fsGroup": NOBODY,
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        "tolerations": tolerations,
        "nodeSelector": placement.controller_node_selector,
        "containers": containers,
        "volumes": [
            { "name": "csi", "emptyDir": {} },
            { "name": "pki", "secret": { "secretName": layout.csi_controller_tls(), "defaultMode": 0o440 } },
            trust(layout),
        ],
    });
    Object::namespaced(layout, None, "apps/v1", "Deployment", &layout.part(CONTROLLER), CONTROLLER).with(
        "spec",
        json!({
            "replicas": 1,
            "strategy": { "type": "Recreate" },
            "selector": { "matchLabels": selector(layout, CONTROLLER) },
            "template": { "metadata": inputs.pod_metadata(labels(layout, CONTROLLER)), "spec": spec },
        }),
    )
}

/// Builds the sidecars of Kubernetes, each of which turns changes of one kind of object into calls of the driver.
fn sidecars(inputs: &Inputs<'_>) -> Vec<Value> {
    let settings = inputs.settings;
    let mut provisioner = vec![
        "--feature-gates=Topology=true",
        "--strict-topology=false",
        "--immediate-topology=false",
        "--extra-create-metadata=true",
        "--default-fstype=ext4",
        "--http-endpoint=:7733",
    ];
    if !inputs.has_own_version() {
        // A driver that may not publish the capacity itself. The provisioner writes one object per class and node. With
        // its default of one per second, pods with a new class would wait for a long time.
        provisioner.extend([
            "--enable-capacity=true",
            "--capacity-ownerref-level=2",
            "--capacity-poll-interval=30s",
            "--kube-api-capacity-qps=20",
            "--kube-api-capacity-burst=40",
        ]);
    }
    let attacher = ["--default-fstype=ext4", "--reconcile-sync=30s", "--http-endpoint=:7734"];
    let groups =
        format!("--feature-gates=CSIVolumeGroupSnapshot={}", inputs.snapshots == Snapshots::OfVolumesAndGroups);
    let snapshotter = [groups.as_str(), "--http-endpoint=:7736"];
    let mut containers = vec![
        sidecar(inputs, "provisioner", &settings.provisioner_image, &provisioner),
        sidecar(inputs, "attacher", &settings.attacher_image, &attacher),
        sidecar(inputs, "resizer", &settings.resizer_image, &["--http-endpoint=:7735"]),
    ];
    if inputs.snapshots >= Snapshots::OfVolumes {
        containers.push(sidecar(inputs, "snapshotter", &settings.snapshotter_image, &snapshotter));
    }
    containers
}

fn sidecar(inputs: &Inputs<'_>, name: &str, image: &str, more: &[&str]) -> Value {
    let mut arguments = vec![
        format!("--csi-address={SOCKET}"),
        "--v=2".into(),
        "--timeout=120s".into(),
        // The lease prevents conflicts with a former pod, which may continue to run on a node that Kubernetes cannot
        // reach. A sidecar ends if it cannot renew the lease before the deadline, which therefore outlasts an election in
        // the control plane. The successor of a pod that has died waits for the whole duration.
        "--leader-election=true".into(),
        format!("--leader-election-namespace={}", inputs.layout().namespace),
        "--leader-election-lease-duration=10s".into(),
        "--leader-election-renew-deadline=8s".into(),
        "--leader-election-retry-period=1s".into(),
        // Pods wait for their volumes. With the default of five requests per second, ten volumes would delay each
        // other.
        "--kube-api-qps=50".into(),
        "--kube-api-burst=100".into(),
        "--retry-interval-start=200ms".into(),
    ];
    arguments.extend(more.iter().map(|&argument| argument.to_owned()));
    let field = |path: &str| json!({ "fieldRef": { "fieldPath": path } });
    json!({
        "name": name,
        "image": image,
        "imagePullPolicy": inputs.settings.image_pull_policy,
        "args": arguments,
        "env": [
            { "name": "POD_NAME", "valueFrom": field("metadata.name") },
            { "name": "NAMESPACE", "valueFrom": field("metadata.namespace") },
            { "name": "POD_NAMESPACE", "valueFrom": field("metadata.namespace") },
        ],
        "securityContext": unprivileged(),
        "resources": { "requests": { "cpu": "10m", "memory": "32Mi" } },
        "volumeMounts": [{ "name": "csi", "mountPath": "/csi" }],
    })
}

fn unprivileged() -> Value {
    json!({
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": { "drop": ["ALL"] },
    })
}

/// A directory with a file `config`, for `/etc/selinux`.
///
/// mount(8) drops the SELinux labels that the kubelet requests (`context=`) unless libselinux finds SELinux enabled.
/// For that, it needs a writable `/sys/fs/selinux`, which only the `/sys` of the host contains, and a file
/// `/etc/selinux/config`, whose content does not matter. The directory of the host is not mounted, because hosts
/// without SELinux do not have it.
fn selinux_configuration() -> Value {
    let config = json!({ "path": "config", "fieldRef": { "fieldPath": "metadata.name" } });
    json!({ "name": "selinux", "downwardAPI": { "items": [config] } })
}

/// Reports how a Kubernetes node serves devices, or why it cannot, as the message with which the container ends.
/// `kubectl describe pod` shows it, and the operator adds it to a condition.
fn check(inputs: &Inputs<'_>) -> Value {
    let report = "/run/report";
    let arguments = ["check-host".to_owned(), format!("--report={report}")];
    merge(
        inputs.container(HOST_CHECK, &["/usr/bin/holdfast-csi"], &arguments),
        json!({
            // The default path is in /dev, which is that of the host here.
            "terminationMessagePath": report,
            "resources": { "requests": { "cpu": "10m", "memory": "32Mi" } },
            "securityContext": { "privileged": true, "runAsUser": 0 },
            "volumeMounts": [{ "name": "dev", "mountPath": "/dev" }],
        }),
    )
}

fn node(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let kubelet = &inputs.settings.kubelet_dir;
    let agent = layout.agent_dir();
    let arguments = [
        "node".to_owned(),
        "--node-name=$(NODE_NAME)".to_owned(),
        format!("--kubelet-dir={kubelet}"),
        format!("--agent-socket={agent}/control.sock"),
        format!("--http=[::]:{CSI_NODE_HTTP_PORT}"),
    ];
    let container = merge(
        inputs.container("plugin", &["/usr/bin/holdfast-csi"], &arguments),
        json!({
            "env": [{ "name": "NODE_NAME", "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } } }],
            "ports": [{ "name": "http", "containerPort": CSI_NODE_HTTP_PORT, "protocol": "TCP" }],
            "livenessProbe": probe(CSI_NODE_HTTP_PORT, 6),
            "resources": { "requests": { "cpu": "10m", "memory": "32Mi" } },
            // Bidirectional, because mounts for pods have to appear on the host.
            "securityContext": { "privileged": true, "runAsUser": 0 },
            "volumeMounts": [
                { "name": "kubelet", "mountPath": kubelet, "mountPropagation": "Bidirectional" },
                { "name": "dev", "mountPath": "/dev" },
                { "name": "agent", "mountPath": agent },
                { "name": "sys", "mountPath": "/sys" },
                { "name": "selinux", "mountPath": "/etc/selinux", "readOnly": true },
            ],
        }),
    );
    let checks: Vec<Value> = inputs.has_own_version().then(|| check(inputs)).into_iter().collect();
    let spec = json!({
        "serviceAccountName": layout.part("csi-node"),
        "initContainers": checks,
        "containers": [container],
        "volumes": [
            host_path("kubelet", kubelet, "Directory"),
            host_path("dev", "/dev", "Directory"),
            host_path("agent", &agent, "DirectoryOrCreate"),
            host_path("sys", "/sys", "Directory"),
            selinux_configuration(),
        ],
    });
    // The pod of a node that is down counts as unavailable.
    let strategy = json!({ "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": "33%" } });
    daemon_set(inputs, "csi-node", &strategy, with_nbd(inputs, with_host_api(inputs, spec)))
}

/// Adds what the plugin needs for backups and for encrypted volumes.
fn with_host_api(inputs: &Inputs<'_>, mut spec: Value) -> Value {
    if !inputs.has_own_version() {
        return spec;
    }
    let (mut add, arguments) = (|list, item| append(&mut spec, list, item), "/containers/0/args");
    add(arguments, json!(format!("--host-api=[::]:{HOST_API_PORT}")));
    add(arguments, json!(format!("--agent-pki={}/pki", inputs.layout().agent_dir())));
    add("/containers/0/ports", json!({ "name": "host-api", "containerPort": HOST_API_PORT, "protocol": "TCP" }));
    with_wrapping_keys(inputs, spec, "--wrapping-keys")
}
