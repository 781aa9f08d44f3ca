//! Builds the storage nodes: a StatefulSet for each group, a headless Service for their DNS names, and a
//! PodDisruptionBudget.
//!
//! All pods of a group start at the same time (`Parallel`), so that a broken first pod does not delay the quorum of
//! the others. Only the operator replaces pods (`OnDelete`), because only it knows when the volumes can do without
//! one. DNS names resolve before a pod is ready (`publishNotReadyAddresses`), because storage nodes need each other to
//! become ready. The pods run as root without capabilities, because root owns the directory for sockets on the host.
//! Those that select their devices are privileged: Kubernetes has no other way to let a pod open devices that appear
//! later, and SMART needs it too.

use serde_json::{Value, json};

use super::hosts::{enrollment_arguments, enrollment_mounts, host_path, selinux, token, trust};
use super::{Inputs, local, merge, probe, with_template_label};
use crate::cluster::layout::{API_PORT, CLAIM, DATA_DIR, NODE_HTTP_PORT, PEER_PORT};
use crate::cluster::observed::Disk;
use crate::cluster::validate::{self, Group, ValidCluster};
use crate::object::{Object, labels, selector};
use holdfast_crds::names::{LABEL_GROUP, LABEL_WITHOUT_DISK};

const COMPONENT: &str = "storage-node";
/// Path of the node's device in the pod.
const DEVICE: &str = "/dev/holdfast";
/// Begins the name of the file with the reserved devices of a Kubernetes node.
const RESERVED_DEVICES: &str = "reserved";
/// Path of the Secret with certificates and keys, in the pod of a storage node that does not enroll.
const TLS_DIR: &str = "/etc/holdfast/tls";
/// Time to shut down. A storage node transfers its leaders and closes its disk within seconds.
const GRACE_SECONDS: u32 = 60;
/// Failures of the startup probe, at intervals of ten seconds: one hour. A storage node reads its log before it
/// serves, which takes long on a slow disk, and a restart would begin again.
const START_FAILURES_MAX: u32 = 360;

pub(super) fn build(inputs: &Inputs<'_>) -> Vec<Object> {
    let mut objects = vec![inputs.service_account("nodes"), authorities(inputs), service(inputs)];
    if inputs.cluster.manage_budget {
        objects.push(budget(inputs));
    }
    objects.extend(inputs.cluster.groups.iter().flat_map(|group| local::build(inputs, group)));
    objects.extend(inputs.cluster.groups.iter().map(|group| stateful_set(inputs, group)));
    objects
}

fn authorities(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let mut files = json!({ "ca.pem": inputs.trust_pem, "hosts": inputs.hosts });
    let with_rules =
        || inputs.cluster.groups.iter().filter(|group| matches!(group.disk, validate::Disk::Selected { .. }));
    // Also if nothing is reserved: without its file, a storage node formats no device.
    for kube_node in
        inputs.kube_nodes.iter().filter(|kube_node| with_rules().any(|group| local::fits(group, kube_node)))
    {
        let lines: String = kube_node.reserved_devices.iter().flat_map(|path| [path.as_str(), "\n"]).collect();
        files[format!("{RESERVED_DEVICES}.{}", kube_node.name)] = json!(lines);
    }
    Object::namespaced(layout, None, "v1", "ConfigMap", &layout.trust(), "trust").with("data", files)
}

fn service(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let port = |name: &str, port: u16| json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" });
    Object::namespaced(layout, None, "v1", "Service", &layout.nodes_service(), COMPONENT).with(
        "spec",
        json!({
            "clusterIP": "None",
            "publishNotReadyAddresses": true,
            "selector": selector(layout, COMPONENT),
            "ports": [port("peer", PEER_PORT), port("api", API_PORT), port("http", NODE_HTTP_PORT)],
        }),
    )
}

/// Builds the PodDisruptionBudget. It allows no drain while a volume lacks a replica, because that could end the
/// volume's quorum.
fn budget(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let may_go = u8::from(inputs.may_drain);
    let with_disk = json!([{ "key": LABEL_WITHOUT_DISK, "operator": "DoesNotExist" }]);
    let selector = json!({ "matchLabels": selector(layout, COMPONENT), "matchExpressions": with_disk });
    Object::namespaced(layout, None, "policy/v1", "PodDisruptionBudget", &layout.nodes_service(), COMPONENT)
        .with("spec", json!({ "maxUnavailable": may_go, "selector": selector }))
}

fn stateful_set(inputs: &Inputs<'_>, group: &Group) -> Object {
    let layout = inputs.layout();
    let matched = merge(selector(layout, COMPONENT), json!({ LABEL_GROUP: group.name }));
    let pod_labels = merge(labels(layout, COMPONENT), json!({ LABEL_GROUP: group.name }));
    let mut metadata = inputs.pod_metadata(pod_labels);
    if group.disk.is_local() {
        // Karpenter does not know that the disk would go with the node.
        metadata["annotations"]["karpenter.sh/do-not-disrupt"] = json!("true");
    }
    let mut pod = pod(inputs, group);
    if let Some(network) = &inputs.cluster.network {
        if let Some(attachment) = &network.attachment {
            metadata["annotations"]["k8s.v1.cni.cncf.io/networks"] = json!(attachment);
        }
        if network.host_network {
            pod["hostNetwork"] = json!(true);
            pod["dnsPolicy"] = json!("ClusterFirstWithHostNet");
        }
    }
    let name = layout.stateful_set(&group.name);
    let replicas = inputs.replicas.get(&group.name).copied().unwrap_or(group.replicas);
    Object::namespaced(layout, None, "apps/v1", "StatefulSet", &name, COMPONENT).with(
        "spec",
        json!({
            "replicas": replicas,
            "serviceName": layout.nodes_service(),
            "podManagementPolicy": "Parallel",
            "updateStrategy": { "type": "OnDelete" },
            "persistentVolumeClaimRetentionPolicy": { "whenDeleted": "Retain", "whenScaled": "Retain" },
            "selector": { "matchLabels": matched },
            "template": with_template_label(json!({
                "metadata": metadata,
                "spec": pod,
            })),
            "volumeClaimTemplates": [claim(inputs, group)],
        }),
    )
}

fn pod(inputs: &Inputs<'_>, group: &Group) -> Value {
    let layout = inputs.layout();
    let mut volumes = vec![host_path("sockets", &format!("{}/nodes", layout.run_dir()), "DirectoryOrCreate")];
    if inputs.enrolls() {
        volumes.extend([token(), trust(layout)]);
    } else {
        volumes.push(json!({ "name": "tls", "secret": { "secretName": layout.nodes_tls(), "defaultMode": 0o400 } }));
    }
    if let validate::Disk::Selected { .. } = group.disk {
        volumes.push(host_path("dev", "/dev", "Directory"));
    }
    if group.disk.is_raw() {
        // A device has no file system for the few files of a storage node, so they are in a directory of the host. The
        // pod never runs on another one.
        volumes.push(host_path("data", &layout.records_dir(&group.name), "DirectoryOrCreate"));
    }
    json!({
        "serviceAccountName": layout.part("nodes"),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        // The kubelet evicts and the kernel kills such pods last. The data on the disks of this Kubernetes node can be
        // served by no other pod.
        "priorityClassName": "system-node-critical",
        "securityContext": selinux(),
        "nodeSelector": group.node_selector,
        "tolerations": group.tolerations,
        "affinity": {
            "podAntiAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": [{
                    "labelSelector": { "matchLabels": selector(layout, COMPONENT) },
                    "topologyKey": "kubernetes.io/hostname",
                }],
            },
        },
        "topologySpreadConstraints": [{
            "maxSkew": 1,
            "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": { "matchLabels": selector(layout, COMPONENT) },
        }],
        "containers": [container(inputs, group)],
        "volumes": volumes,
    })
}

fn container(inputs: &Inputs<'_>, group: &Group) -> Value {
    let layout = inputs.layout();
    let host = layout.host_of("$(POD_NAME)");
    let mut arguments = vec!["storage-node".to_owned(), "--name=$(POD_NAME)".to_owned(), format!("--dir={DATA_DIR}")];
    arguments.extend(device_arguments(&group.disk));
    arguments.extend(group.disk_class.as_ref().map(|class| format!("--disk-class={class}")));
    arguments.extend(group.shards.map(|shards| format!("--shards={shards}")));
    arguments.extend(inputs.cluster.no_huge_pages.then(|| "--no-huge-pages".to_owned()));
    arguments.extend(size_arguments(inputs, group));
    arguments.extend(inputs.cluster.network.as_ref().map(|network| format!("--replication-subnet={}", network.subnet)));
    arguments.extend([
        format!("--listen=[::]:{PEER_PORT}"),
        format!("--advertise={host}:{PEER_PORT}"),
        format!("--api=[::]:{API_PORT}"),
        format!("--advertise-api={host}:{API_PORT}"),
        "--zone=$(ZONE)".to_owned(),
        format!("--sockets={}/nodes", layout.run_dir()),
        format!("--http=[::]:{NODE_HTTP_PORT}"),
    ]);
    let mut mounts = vec![
        json!({ "name": if group.disk.is_raw() { "data" } else { CLAIM }, "mountPath": DATA_DIR }),
        json!({ "name": "sockets", "mountPath": format!("{}/nodes", layout.run_dir()) }),
    ];
    if inputs.enrolls() {
        arguments.push(format!("--pki={DATA_DIR}/pki"));
        arguments.extend(enrollment_arguments(inputs.settings));
        arguments.push(format!("--enroll-cluster={}/{}", layout.namespace, layout.name));
        mounts.extend(enrollment_mounts());
    } else {
        arguments.push(format!("--pki={TLS_DIR}"));
        mounts.push(json!({ "name": "tls", "mountPath": TLS_DIR, "readOnly": true }));
    }
    let zone = match &group.zone {
        Some(zone) => json!({ "name": "ZONE", "value": zone }),
        None => json!({
            "name": "ZONE",
            "valueFrom": { "fieldRef": { "fieldPath": "metadata.labels['topology.kubernetes.io/zone']" } },
        }),
    };
    let port = |name: &str, port: u16| json!({ "name": name, "containerPort": port, "protocol": "TCP" });
    let mut container = merge(
        inputs.container(COMPONENT, &["/usr/bin/holdfast"], &arguments),
        json!({
            "env": [
                { "name": "POD_NAME", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } },
                zone,
            ],
            "ports": [port("peer", PEER_PORT), port("api", API_PORT), port("http", NODE_HTTP_PORT)],
            "startupProbe": probe(NODE_HTTP_PORT, START_FAILURES_MAX),
            "livenessProbe": probe(NODE_HTTP_PORT, 6),
            "readinessProbe": probe(NODE_HTTP_PORT, 3),
            "securityContext": {
                "runAsUser": 0,
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"] },
            },
            "resources": { "requests": { "cpu": "100m", "memory": "256Mi" } },
            "volumeMounts": mounts,
        }),
    );
    grant_devices(&mut container, &group.disk);
    if inputs.has_own_version() && matches!(group.disk, validate::Disk::Selected { .. }) {
        spare_reserved_devices(&mut container);
    }
    if let Some(resources) = &group.resources {
        container["resources"] = serde_json::to_value(resources).expect("resources have string keys");
    }
    container
}

fn size_arguments(inputs: &Inputs<'_>, group: &Group) -> Vec<String> {
    let first_bytes = inputs.first_disk(group).file_bytes();
    let mut arguments = vec![format!("--disk-size={first_bytes}")];
    if group.disk.file_bytes() > first_bytes {
        arguments.push(format!("--grow-disk-to={}", group.disk.file_bytes()));
    }
    arguments
}

fn device_arguments(disk: &validate::Disk) -> Vec<String> {
    match disk {
        validate::Disk::Claim { .. } | validate::Disk::Directory { .. } => vec![format!("--device={DATA_DIR}/disk")],
        validate::Disk::Device { .. } => vec![format!("--device={DEVICE}")],
        validate::Disk::Selected { rules } => {
            let mut arguments = Vec::new();
            for validate::ClassedRule { rule, class } in rules {
                // The kubelet would replace `$(NAME)` by a variable.
                let text = serde_json::to_string(rule).expect("a rule has string keys").replace('$', "$$");
                arguments.push(format!("--device-rule={text}"));
                arguments.extend(class.as_ref().map(|class| format!("--device-class={class}={text}")));
            }
            arguments
        }
    }
}

fn spare_reserved_devices(container: &mut Value) {
    let mut add = |list: &str, item: Value| container[list].as_array_mut().expect("it is a list").push(item);
    add("env", json!({ "name": "NODE_NAME", "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } } }));
    add("args", json!(format!("--reserved-devices=/etc/holdfast/{RESERVED_DEVICES}.$(NODE_NAME)")));
}

fn grant_devices(container: &mut Value, disk: &validate::Disk) {
    match disk {
        validate::Disk::Claim { .. } | validate::Disk::Directory { .. } => {}
        validate::Disk::Device { .. } => container["volumeDevices"] = json!([{ "name": CLAIM, "devicePath": DEVICE }]),
        validate::Disk::Selected { .. } => {
            container["securityContext"] =
                json!({ "privileged": true, "runAsUser": 0, "readOnlyRootFilesystem": true });
            let mounts = container["volumeMounts"].as_array_mut().expect("the container has mounts");
            mounts.push(json!({ "name": "dev", "mountPath": "/dev" }));
        }
    }
}

/// Builds the claim of one storage node for the disk that it had before.
pub fn claim_of_disk(cluster: &ValidCluster, group: &Group, claim: &str, name: &str, disk: &Disk) -> Object {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": { "requests": { "storage": disk.size } },
        "volumeMode": disk.mode,
        "storageClassName": disk.class,
        "volumeName": name,
    });
    own_claim(cluster, group, claim, spec)
}

/// Builds the claim of one storage node with the storage class that the others of its group have.
pub fn claim_of_class(cluster: &ValidCluster, group: &Group, claim: &str, class: &str) -> Object {
    own_claim(cluster, group, claim, claim_spec(&group.disk, Some(class)))
}

/// Adds the labels that the StatefulSet controller would set.
fn own_claim(cluster: &ValidCluster, group: &Group, claim: &str, spec: Value) -> Object {
    let layout = &cluster.layout;
    let mut object = Object::namespaced(layout, None, "v1", "PersistentVolumeClaim", claim, COMPONENT);
    object.0["metadata"]["labels"] = merge(selector(layout, COMPONENT), json!({ LABEL_GROUP: group.name }));
    object.with("spec", spec)
}

fn claim(inputs: &Inputs<'_>, group: &Group) -> Value {
    let class = match &group.disk {
        validate::Disk::Claim { storage_class, .. } => storage_class.clone(),
        validate::Disk::Directory { .. } | validate::Disk::Device { .. } | validate::Disk::Selected { .. } => {
            Some(inputs.layout().local_class(&group.name))
        }
    };
    // The claim has no labels of its own, because the template of a StatefulSet is immutable.
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "name": CLAIM },
        "spec": claim_spec(&inputs.first_disk(group), class.as_deref()),
    })
}

fn claim_spec(disk: &validate::Disk, class: Option<&str>) -> Value {
    let mut spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": { "requests": { "storage": holdfast_crds::quantity::exact(disk.claim_bytes()).0 } },
        // The API server adds this field. Without it, the immutable template would seem to differ.
        "volumeMode": disk.volume_mode(),
    });
    if let Some(class) = class {
        spec["storageClassName"] = json!(class);
    }
    spec
}
