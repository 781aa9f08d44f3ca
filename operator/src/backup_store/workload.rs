//! Builds the Deployment of a mover. Pure.

use holdfast_crds::names::LABEL_STORE;
use holdfast_crds::{BackupStore, BackupStoreSpec, LockMode, quantity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::{Resource as _, ResourceExt as _};
use serde_json::{Value, json};

use crate::cluster::layout::{Layout, MOVER_API_PORT, MOVER_HTTP_PORT};
use crate::object::{Object, labels};
use crate::settings::Settings;

const COMPONENT: &str = "mover";
const NOBODY: u32 = 65534;
const MOUNT: &str = "/store";
/// Gives a pod the identity of its ServiceAccount. GKE sets no variable that says so.
const GKE_METADATA_HOST: &str = "metadata.google.internal";

/// The name of the Deployment, and of the Secret with its certificates.
pub fn name(store: &BackupStore) -> String {
    format!("holdfast-mover-{}", store.name_any())
}

/// The address of the store, as the mover takes it.
pub fn location(spec: &BackupStoreSpec) -> String {
    let s3 = spec.s3.as_ref().map(|s3| (format!("s3://{}", s3.bucket), &s3.prefix));
    let azure = spec.azure.as_ref().map(|azure| (format!("az://{}", azure.container), &azure.prefix));
    let gcs = spec.gcs.as_ref().map(|gcs| (format!("gs://{}", gcs.bucket), &gcs.prefix));
    let claim = spec.claim.as_ref().map(|claim| (MOUNT.to_owned(), &claim.prefix));
    let (root, prefix) = s3.or(azure).or(gcs).or(claim).unwrap_or((String::new(), &None));
    format!("{root}/{}", prefix.as_deref().unwrap_or_default().trim().trim_matches('/'))
}

/// An object that is deleted with the store.
pub fn owned(store: &BackupStore, layout: &Layout, api: &str, kind: &str) -> Object {
    let mut object = Object::namespaced(layout, None, api, kind, &name(store), COMPONENT);
    object.0["metadata"]["labels"][LABEL_STORE] = json!(store.name_any());
    object.0["metadata"]["ownerReferences"] = json!([store.owner_ref(&())]);
    object
}

/// `inputs`: changes when a Secret or ConfigMap does that the mover reads only at its start. The error is for people.
pub fn deployment(store: &BackupStore, layout: &Layout, settings: &Settings, inputs: &str) -> Result<Object, String> {
    let spec = &store.spec;
    let pod = store.spec.mover.clone().unwrap_or_default();
    let mut volumes = vec![
        ("/pki", json!({ "name": "pki", "secret": { "secretName": name(store), "defaultMode": 0o440 } })),
        ("/key", json!({ "name": "key", "secret": { "secretName": spec.key_secret, "defaultMode": 0o440 } })),
        ("/tmp", json!({ "name": "tmp", "emptyDir": {} })),
    ];
    volumes
        .extend(spec.ca_config_map.iter().map(|name| ("/ca", json!({ "name": "ca", "configMap": { "name": name } }))));
    let claim =
        |name| json!({ "name": "store", "persistentVolumeClaim": { "claimName": name, "readOnly": spec.read_only } });
    volumes.extend(spec.claim.iter().map(|of| (MOUNT, claim(&of.name))));
    let container = json!({
        "name": COMPONENT,
        "image": settings.image,
        "imagePullPolicy": settings.image_pull_policy,
        "command": ["/usr/bin/holdfast"],
        "args": arguments(spec)?,
        "env": environment(store),
        "envFrom": spec.credentials_secret.iter().map(|name| json!({ "secretRef": { "name": name } })).collect::<Value>(),
        "ports": [
            { "name": "http", "containerPort": MOVER_HTTP_PORT, "protocol": "TCP" },
            { "name": "api", "containerPort": MOVER_API_PORT, "protocol": "TCP" },
        ],
        "livenessProbe": { "httpGet": { "path": "/healthz", "port": MOVER_HTTP_PORT }, "timeoutSeconds": 10, "failureThreshold": 12 },
        "resources": pod.resources.map_or(json!({ "requests": { "cpu": "10m", "memory": "128Mi" } }), |own| json!(own)),
        "securityContext": { "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] } },
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": volumes.iter().map(|(path, volume)| json!({ "name": volume["name"], "mountPath": path })).collect::<Value>(),
    });
    let moves = |key| json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30 });
    let mut tolerations: Vec<Value> = pod.tolerations.iter().map(|own| json!(own)).collect();
    tolerations.extend(["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(moves));
    let mut pod_labels = labels(layout, COMPONENT);
    pod_labels[LABEL_STORE] = json!(store.name_any());
    for (key, value) in pod.labels {
        pod_labels.as_object_mut().expect("labels are an object").entry(key).or_insert(json!(value));
    }
    let pod = json!({
        "serviceAccountName": pod.service_account_name.as_deref().unwrap_or("default"),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "imagePullSecrets": settings.image_pull_secrets.iter().map(|name| json!({ "name": name })).collect::<Value>(),
        "nodeSelector": pod.node_selector,
        "tolerations": tolerations,
        "terminationGracePeriodSeconds": 5,
        "securityContext": {
            "runAsNonRoot": true,
            "runAsUser": NOBODY,
            "runAsGroup": NOBODY,
            "fsGroup": NOBODY,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        "containers": [container],
        "volumes": volumes.into_iter().map(|(_, volume)| volume).collect::<Value>(),
    });
    let template =
        json!({ "metadata": { "labels": pod_labels, "annotations": { "holdfast.dev/inputs": inputs } }, "spec": pod });
    let selector = json!({ "matchLabels": { LABEL_STORE: store.name_any() } });
    let spec = json!({ "replicas": 1, "strategy": { "type": "Recreate" }, "selector": selector, "template": template });
    Ok(owned(store, layout, "apps/v1", "Deployment").with("spec", spec))
}

fn arguments(spec: &BackupStoreSpec) -> Result<Vec<String>, String> {
    let mut arguments = vec![
        "mover".to_owned(),
        format!("--listen=[::]:{MOVER_API_PORT}"),
        format!("--http=[::]:{MOVER_HTTP_PORT}"),
        "--pki=/pki".to_owned(),
        "--former-keys=/key".to_owned(),
    ];
    let limits = spec.limits.clone().unwrap_or_default();
    for (name, limit) in [("upload", limits.upload_bps), ("download", limits.download_bps), ("read", limits.read_bps)] {
        let bytes = |limit: Quantity| quantity::bytes(&limit).ok().filter(|bytes| *bytes >= 64 << 10);
        let invalid = || format!("spec.limits.{name}Bps must be a quantity of at least 64Ki, such as 50Mi");
        let bytes = limit.map(|limit| bytes(limit).ok_or_else(invalid)).transpose()?;
        arguments.extend(bytes.map(|bytes| format!("--max-{name}-bps={bytes}")));
    }
    Ok(arguments)
}

/// In the environment, so that commands that people run in the pod use the store in the same way.
fn environment(store: &BackupStore) -> Value {
    let spec = &store.spec;
    let s3 = spec.s3.as_ref();
    let azure = spec.azure.as_ref();
    let lock = spec.object_lock.as_ref();
    let mode = |mode| if mode == LockMode::Governance { "governance" } else { "compliance" };
    let variables = [
        ("HOLDFAST_BACKUP_STORE", Some(location(spec))),
        ("HOLDFAST_BACKUP_STORE_NAME", Some(store.name_any())),
        ("HOLDFAST_BACKUP_KEY_FILE", Some("/key/key".into())),
        ("HOLDFAST_BACKUP_READ_ONLY", spec.read_only.then(|| "true".into())),
        ("HOLDFAST_BACKUP_SINGLE_WRITER", spec.single_writer.then(|| "true".into())),
        ("HOLDFAST_BACKUP_LOCK_DAYS", lock.map(|lock| lock.days.to_string())),
        ("HOLDFAST_BACKUP_LOCK_MODE", lock.map(|lock| mode(lock.mode).into())),
        ("AWS_ENDPOINT_URL", s3.and_then(|s3| s3.endpoint.clone())),
        ("AWS_REGION", s3.and_then(|s3| s3.region.clone())),
        ("AZURE_STORAGE_ACCOUNT_NAME", azure.map(|azure| azure.account.clone())),
        ("AZURE_STORAGE_ENDPOINT", azure.and_then(|azure| azure.endpoint.clone())),
        (
            "GCE_METADATA_HOST",
            (spec.gcs.is_some() && spec.credentials_secret.is_none()).then(|| GKE_METADATA_HOST.into()),
        ),
        ("SSL_CERT_FILE", spec.ca_config_map.as_ref().map(|_| "/ca/ca.crt".into())),
    ];
    // Kubernetes would replace `$(NAME)` with a variable, such as a credential.
    let variable = |(name, value): (&str, Option<String>)| {
        Some(json!({ "name": name, "value": value?.trim().replace('$', "$$") }))
    };
    variables.into_iter().filter_map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(spec: &str) -> BackupStore {
        serde_saphyr::from_str(&format!("{{metadata: {{name: s}}, spec: {{keySecret: k, {spec}}}}}")).unwrap()
    }

    #[test]
    fn the_text_of_users_stays_text_and_limits_are_checked() {
        let odd = store("s3: {bucket: b, prefix: ' /a/$(AWS_SECRET_ACCESS_KEY)/ '}, limits: {uploadBps: 1Mi}");
        assert_eq!(environment(&odd)[0]["value"], "s3://b/a/$$(AWS_SECRET_ACCESS_KEY)");
        assert_eq!(arguments(&odd.spec).unwrap().last().unwrap(), "--max-upload-bps=1048576");
        assert!(arguments(&store("claim: {name: c}, limits: {readBps: 50m}").spec).unwrap_err().contains("readBps"));
    }

    #[test]
    fn a_mover_without_credentials_for_gcs_uses_the_identity_of_its_pod() {
        let has_host = |spec| environment(&store(spec)).to_string().contains("GCE_METADATA_HOST");
        assert!(has_host("gcs: {bucket: b}") && !has_host("gcs: {bucket: b}, credentialsSecret: c"));
    }
}
