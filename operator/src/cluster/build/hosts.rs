//! Builds the two processes that run on every Kubernetes node: the keeper, which only stores file descriptors, and the
//! agent, which serves devices.
//!
//! Both DaemonSets use `OnDelete`, and only the operator replaces their pods, because the two must never be away from
//! one node at the same time. The keeper has no privileges; an init container changes the owner of its socket
//! directory. The agent is privileged, because it creates loop devices and FUSE file systems.

use serde_json::{Value, json};

use super::{Inputs, merge, probe, with_template_label};
use crate::cluster::layout::{AGENT_HTTP_PORT, ENROLL_PORT, KEEPER_HTTP_PORT, Layout};
use crate::object::{Object, labels, selector};
use crate::settings::Settings;

/// Audience of the tokens with which agents and storage nodes enroll.
pub const TOKEN_AUDIENCE: &str = "holdfast.dev";
/// Lifetime of a token in seconds. The kubelet renews it after four fifths of this time.
const TOKEN_SECONDS: u32 = 3600;
/// User of the keeper. No other process runs as this user: it could impersonate the keeper towards the agent.
const KEEPER_USER: u32 = 47_115;

pub(super) fn build(inputs: &Inputs<'_>) -> Vec<Object> {
    vec![inputs.service_account("agent"), keeper(inputs), agent(inputs)]
}

/// Builds a DaemonSet for all Kubernetes nodes.
pub(super) fn daemon_set(inputs: &Inputs<'_>, component: &str, strategy: &Value, spec: Value) -> Object {
    let layout = inputs.layout();
    let spec = merge(
        json!({
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "priorityClassName": "system-node-critical",
            "terminationGracePeriodSeconds": 30,
            "nodeSelector": merge(json!(inputs.cluster.csi.node_selector), json!({ "kubernetes.io/os": "linux" })),
            "tolerations": [{ "operator": "Exists" }],
        }),
        spec,
    );
    Object::namespaced(layout, None, "apps/v1", "DaemonSet", &layout.part(component), component).with(
        "spec",
        json!({
            "selector": { "matchLabels": selector(layout, component) },
            "updateStrategy": strategy,
            "template": with_template_label(json!({ "metadata": inputs.pod_metadata(labels(layout, component)), "spec": spec })),
        }),
    )
}

/// Lets the containers of a pod prefer the kernel's nbd driver, if the spec asks for it. The driver answers only in the
/// network namespace of the host, which they find in its `/proc`.
pub(super) fn with_nbd(inputs: &Inputs<'_>, mut spec: Value) -> Value {
    if !inputs.cluster.prefer_nbd {
        return spec;
    }
    let append =
        |list: &mut Value, item: Value| *list = list.as_array().into_iter().flatten().cloned().chain([item]).collect();
    append(&mut spec["volumes"], host_path("proc", "/proc", "Directory"));
    for kind in ["initContainers", "containers"] {
        for container in spec.get_mut(kind).and_then(Value::as_array_mut).into_iter().flatten() {
            append(&mut container["env"], json!({ "name": "HOLDFAST_PREFER_NBD", "value": "true" }));
            append(
                &mut container["volumeMounts"],
                json!({ "name": "proc", "mountPath": "/host/proc", "readOnly": true }),
            );
        }
    }
    spec
}

/// Gives the first container of a pod what unwraps the keys of volumes. `option` names the directory of the Secret.
pub(super) fn with_wrapping_keys(inputs: &Inputs<'_>, mut spec: Value, option: &str) -> Value {
    let mut add = |list, item| append(&mut spec, list, item);
    let [arguments, mounts] = ["/containers/0/args", "/containers/0/volumeMounts"];
    let encryption = &inputs.cluster.encryption;
    if let Some(secret) = &encryption.secret_name {
        // Optional, so that volumes without encryption do not depend on it.
        add(
            "/volumes",
            json!({ "name": "keys", "secret": { "secretName": secret, "optional": true, "defaultMode": 0o400 } }),
        );
        add(mounts, json!({ "name": "keys", "mountPath": "/keys", "readOnly": true }));
        add(arguments, json!(format!("{option}=/keys")));
    }
    let sockets = encryption.kms_socket.iter().chain(&encryption.former_kms_sockets);
    for (number, (directory, socket)) in sockets.filter_map(|path| path.rsplit_once('/')).enumerate() {
        let name = if number == 0 { "kms".to_owned() } else { format!("kms-{number}") };
        add("/volumes", host_path(&name, directory, "DirectoryOrCreate"));
        add(mounts, json!({ "name": name, "mountPath": format!("/{name}") }));
        add(arguments, json!(format!("--kms-socket=/{name}/{socket}")));
    }
    spec
}

/// `list` is a JSON pointer.
pub(super) fn append(value: &mut Value, list: &str, item: Value) {
    value.pointer_mut(list).and_then(Value::as_array_mut).expect("it is a list").push(item);
}

/// Lets an unprivileged pod use directories of the host where SELinux is enforcing. The kubelet does not label such
/// directories for containers. Without SELinux, the runtime ignores this.
pub(super) fn selinux() -> Value {
    json!({ "seLinuxOptions": { "type": "spc_t" } })
}

pub(super) fn host_path(name: &str, path: &str, kind: &str) -> Value {
    json!({ "name": name, "hostPath": { "path": path, "type": kind } })
}

/// A volume with a token of the pod's service account, for enrollment.
pub(super) fn token() -> Value {
    let token = json!({ "audience": TOKEN_AUDIENCE, "expirationSeconds": TOKEN_SECONDS, "path": "token" });
    json!({
        "name": "token",
        "projected": { "defaultMode": 0o400, "sources": [{ "serviceAccountToken": token }] },
    })
}

/// A volume with the certificates of the trusted authorities, for processes that have no certificate yet.
pub(super) fn trust(layout: &Layout) -> Value {
    json!({ "name": "trust", "configMap": { "name": layout.trust(), "defaultMode": 0o444 } })
}

/// Arguments for enrollment. They need [`token`] and [`trust`], mounted as in [`enrollment_mounts`].
pub(super) fn enrollment_arguments(settings: &Settings) -> [String; 3] {
    [
        format!("--enroll={}.{}.svc:{ENROLL_PORT}", settings.service, settings.namespace),
        "--enroll-token=/var/run/secrets/holdfast.dev/token".to_owned(),
        "--enroll-ca=/etc/holdfast/ca.pem".to_owned(),
    ]
}

pub(super) fn enrollment_mounts() -> [Value; 2] {
    [
        json!({ "name": "token", "mountPath": "/var/run/secrets/holdfast.dev", "readOnly": true }),
        json!({ "name": "trust", "mountPath": "/etc/holdfast", "readOnly": true }),
    ]
}

fn keeper(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let run = layout.run_dir();
    let mount = json!([{ "name": "run", "mountPath": run }]);
    let arguments =
        ["keeper".to_owned(), format!("--socket={run}/keeper.sock"), format!("--http=[::]:{KEEPER_HTTP_PORT}")];
    let keeper = merge(
        inputs.container("keeper", &["/usr/bin/holdfast"], &arguments),
        json!({
            "ports": [{ "name": "http", "containerPort": KEEPER_HTTP_PORT, "protocol": "TCP" }],
            // There is no liveness probe: if the kubelet could not reach the pods of its node, it would restart keeper
            // and agent together, and the devices would be lost. The readiness probe waits for 3 seconds, because an
            // agent that lost its keeper searches for the next one every second. When the keeper is ready, the agent
            // may therefore be replaced.
            "readinessProbe": {
                "httpGet": { "path": "/readyz", "port": KEEPER_HTTP_PORT },
                "initialDelaySeconds": 3,
                "periodSeconds": 2,
                "timeoutSeconds": 5,
            },
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": KEEPER_USER,
                "runAsGroup": KEEPER_USER,
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"] },
            },
            "resources": { "requests": { "cpu": "5m", "memory": "8Mi" } },
            "volumeMounts": mount,
        }),
    );
    let directory = merge(
        inputs.container("directory", &["/usr/bin/chown"], &[KEEPER_USER.to_string(), run.clone()]),
        json!({
            "securityContext": {
                "runAsUser": 0,
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"], "add": ["CHOWN"] },
            },
            "resources": { "requests": { "cpu": "5m", "memory": "8Mi" } },
            "volumeMounts": mount,
        }),
    );
    let spec = json!({
        "serviceAccountName": layout.part("agent"),
        // It needs no time to shut down: the agent has all its descriptors too.
        "terminationGracePeriodSeconds": 1,
        "securityContext": selinux(),
        "initContainers": [directory],
        "containers": [keeper],
        "volumes": [host_path("run", &run, "DirectoryOrCreate")],
    });
    daemon_set(inputs, "keeper", &json!({ "type": "OnDelete" }), spec)
}

fn agent(inputs: &Inputs<'_>) -> Object {
    let layout = inputs.layout();
    let run = layout.run_dir();
    let dir = layout.agent_dir();
    let mut arguments = vec![
        "supervise".to_owned(),
        "agent".to_owned(),
        format!("--dir={dir}"),
        "--holder=$(NODE_NAME)".to_owned(),
        format!("--pki={dir}/pki"),
        format!("--sockets={run}/nodes"),
        format!("--keeper-socket={run}/keeper.sock"),
        format!("--http=[::]:{AGENT_HTTP_PORT}"),
    ];
    arguments.extend(enrollment_arguments(inputs.settings));
    let [token_mount, trust_mount] = enrollment_mounts();
    let container = merge(
        inputs.container("agent", &["/usr/bin/holdfast"], &arguments),
        json!({
            "env": [{ "name": "NODE_NAME", "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } } }],
            "ports": [{ "name": "http", "containerPort": AGENT_HTTP_PORT, "protocol": "TCP" }],
            // An agent that has enrolled and waits for the cluster is alive, and /healthz reports that.
            "livenessProbe": probe(AGENT_HTTP_PORT, 6),
            // The agent is ready while it and the keeper both have the devices, so that either of them may be
            // replaced.
            "readinessProbe": {
                "httpGet": { "path": "/readyz", "port": AGENT_HTTP_PORT }, "periodSeconds": 2, "timeoutSeconds": 5,
            },
            "securityContext": { "privileged": true, "runAsUser": 0, "readOnlyRootFilesystem": true },
            "resources": { "requests": { "cpu": "50m", "memory": "64Mi" } },
            "volumeMounts": [
                { "name": "run", "mountPath": run },
                { "name": "dir", "mountPath": dir },
                { "name": "dev", "mountPath": "/dev" },
                token_mount,
                trust_mount,
            ],
        }),
    );
    let spec = json!({
        "serviceAccountName": layout.part("agent"),
        "containers": [container],
        "volumes": [
            host_path("run", &run, "DirectoryOrCreate"),
            host_path("dir", &dir, "DirectoryOrCreate"),
            host_path("dev", "/dev", "Directory"),
            token(),
            trust(layout),
        ],
    });
    daemon_set(inputs, "agent", &json!({ "type": "OnDelete" }), with_nbd(inputs, spec))
}
