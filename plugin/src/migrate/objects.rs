//! [`Objects`]: the Kubernetes objects that a migration creates. Pure.

use k8s_openapi::api::admissionregistration::v1::{ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde_json::json;

use super::decision::Pass;
use super::record::{MIGRATION, Record};
use crate::kubernetes::{CONTAINER, PROGRAM, object};

/// What Kubernetes notes about the binding of a claim. It would be wrong for another volume.
const BINDING_ANNOTATIONS: [&str; 3] = ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/"];
/// To read all files, and to set their owners, modes and attributes. The level `baseline` of Pod Security allows them.
const CAPABILITIES: [&str; 6] = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP"];

pub struct Objects<'a> {
    record: &'a Record,
    /// The name of the temporary claim and of the fence.
    pub name: String,
}

impl<'a> Objects<'a> {
    pub fn new(source: &PersistentVolume, record: &'a Record) -> Objects<'a> {
        Objects { record, name: format!("holdfast-migration-{}", source.uid().unwrap_or_default()) }
    }

    /// The claim as it was, with this volume.
    pub fn source_claim(&self, volume: &str) -> PersistentVolumeClaim {
        let mut claim = self.record.claim.clone();
        claim.spec.get_or_insert_default().volume_name = Some(volume.to_owned());
        claim
    }

    /// The claim in its new class.
    pub fn target_claim(&self, volume: Option<&str>) -> PersistentVolumeClaim {
        let former = self.record.claim.spec.clone().unwrap_or_default();
        object(json!({
            "metadata": self.record.claim.metadata,
            "spec": {
                "accessModes": former.access_modes,
                "volumeMode": former.volume_mode,
                "storageClassName": self.record.class,
                "resources": { "requests": { "storage": self.record.size } },
                "volumeName": volume,
            },
        }))
    }

    /// It has no labels and owners, so that no schedule or controller takes it for the application's.
    pub fn temporary_claim(&self) -> PersistentVolumeClaim {
        let mut claim = self.target_claim(None);
        let mut annotations = claim.annotations().clone();
        annotations.retain(|key, _| key.starts_with("holdfast.dev/"));
        claim.metadata =
            ObjectMeta { name: Some(self.name.clone()), annotations: Some(annotations), ..ObjectMeta::default() };
        claim
    }

    pub fn copy_name(&self, pass: Pass) -> String {
        format!("{}-{}", self.name, pass.ordinal())
    }

    /// It runs on the node of the application, so that it can mount the source beside it, and a local target is created there.
    pub fn copy_pod(&self, pass: Pass) -> Pod {
        let application = &self.record.application;
        let mut command = [PROGRAM, "copy", "/source", "/target"].map(str::to_owned).to_vec();
        if pass == Pass::Last {
            command.push("--last".into());
            command.extend(application.root_group.map(|group| format!("--root-group={group}")));
        }
        let mut container = json!({
            "name": CONTAINER,
            "image": self.record.image,
            "imagePullPolicy": "IfNotPresent",
            "command": command,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "resources": { "requests": { "cpu": "100m", "memory": "128Mi" } },
            "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"], "add": CAPABILITIES } },
        });
        if is_device(&self.record.claim) {
            container["volumeDevices"] =
                json!([{ "name": "source", "devicePath": "/source" }, { "name": "target", "devicePath": "/target" }]);
        } else {
            container["volumeMounts"] = json!([
                { "name": "source", "mountPath": "/source", "readOnly": true },
                { "name": "target", "mountPath": "/target" },
            ]);
        }
        let affinity = application.node.as_ref().map(|node| {
            let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] });
            json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } } })
        });
        object(json!({
            "metadata": { "name": self.copy_name(pass), "labels": { MIGRATION: self.name } },
            "spec": {
                "restartPolicy": "Never",
                "terminationGracePeriodSeconds": 1,
                "automountServiceAccountToken": false,
                "affinity": affinity,
                "tolerations": application.tolerations,
                "imagePullSecrets": application.image_pull_secrets,
                "securityContext": {
                    "runAsUser": 0,
                    "runAsGroup": 0,
                    "seLinuxOptions": application.se_linux_options,
                    "seccompProfile": { "type": "RuntimeDefault" },
                },
                "containers": [container],
                "volumes": [
                    { "name": "source", "persistentVolumeClaim": { "claimName": self.record.claim_name() } },
                    { "name": "target", "persistentVolumeClaim": { "claimName": self.name } },
                ],
            },
        }))
    }

    /// Refuses other pods with the claim. It also refuses a claim of that name without a volume, which a StatefulSet
    /// would create during the switch, and whose volume would be empty.
    pub fn fence_policy(&self) -> ValidatingAdmissionPolicy {
        // A string of JSON is also one of CEL.
        let claim = json!(self.record.claim_name());
        let is_copy = format!("object.metadata.?labels[?'{MIGRATION}'].orValue('') == '{}'", self.name);
        let has_claim = format!(
            "object.spec.?volumes.orValue([]).exists(v, v.?persistentVolumeClaim.claimName.orValue('') == {claim})"
        );
        let is_empty_claim =
            format!("object.metadata.?name.orValue('') == {claim} && object.spec.?volumeName.orValue('') == ''");
        let message = format!(
            "the claim {} is being migrated; if that was interrupted, continue with `{}`, or add --abort",
            self.record.claim_name(),
            self.record.command()
        );
        object(json!({
            "metadata": { "name": self.name },
            "spec": {
                "matchConstraints": {
                    "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": self.record.namespace() } },
                    "resourceRules": [{
                        "apiGroups": [""],
                        "apiVersions": ["v1"],
                        "operations": ["CREATE"],
                        "resources": ["pods", "persistentvolumeclaims"],
                    }],
                },
                "validations": [{
                    "expression": format!("request.kind.kind == 'Pod' ? {is_copy} || !{has_claim} : !({is_empty_claim})"),
                    "message": message,
                    "reason": "Forbidden",
                }],
            },
        }))
    }

    pub fn fence_binding(&self) -> ValidatingAdmissionPolicyBinding {
        object(json!({
            "metadata": { "name": self.name },
            "spec": { "policyName": self.name, "validationActions": ["Deny"] },
        }))
    }
}

/// A bound claim as it has to be created again.
pub fn manifest_of(claim: &PersistentVolumeClaim) -> PersistentVolumeClaim {
    let mut annotations = claim.annotations().clone();
    annotations.retain(|key, _| !BINDING_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix)));
    let metadata = ObjectMeta {
        name: claim.metadata.name.clone(),
        namespace: claim.metadata.namespace.clone(),
        labels: claim.metadata.labels.clone(),
        annotations: Some(annotations),
        owner_references: claim.metadata.owner_references.clone(),
        ..ObjectMeta::default()
    };
    PersistentVolumeClaim { metadata, spec: claim.spec.clone(), status: None }
}

pub fn is_device(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
}
