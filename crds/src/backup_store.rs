//! BackupStore: a bucket or a claim with backups.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ClusterRef;

/// A bucket or a claim with backups. Deleting this object deletes none of them.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "BackupStore",
    category = "holdfast",
    status = "BackupStoreStatus",
    derive = "PartialEq",
    doc = "A bucket or a claim with backups. Deleting this object deletes none of them.",
    printcolumn(name = "Location", type_ = "string", json_path = ".status.location"),
    printcolumn(name = "State", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Backups", type_ = "integer", json_path = ".status.backups"),
    printcolumn(name = "Stored", type_ = "string", json_path = ".status.stored"),
    printcolumn(name = "Checked", type_ = "date", json_path = ".status.lastCheckTime"),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')").message("the name of a BackupStore has at most 40 lower-case letters, digits and hyphens, because pod names are derived from it"),
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("[has(self.s3), has(self.azure), has(self.gcs), has(self.claim)].exists_one(x, x)").message("a store has one location: give exactly one of s3, azure, gcs and claim"),
    validation = Rule::new("!has(self.objectLock) || has(self.s3)").message("objectLock is possible only with s3"),
)]
pub struct BackupStoreSpec {
    /// The StorageCluster whose volumes are backed up. The mover runs in its namespace, and the objects that this spec
    /// names are there. Default: the one that provides the volumes of pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_ref: Option<ClusterRef>,
    /// A bucket of Amazon S3, or of a compatible server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Location>,
    /// A container of Azure Blob Storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub azure: Option<AzureLocation>,
    /// A bucket of Google Cloud Storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gcs: Option<GcsLocation>,
    /// A PersistentVolumeClaim, such as one for NFS. Its file system needs hard links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<ClaimLocation>,
    /// Name of a Secret whose entry `key` opens the store, from `holdfast backup key new`. Keep a copy outside the
    /// cluster: without it no backup can be restored.
    #[schemars(length(min = 1, max = 253))]
    pub key_secret: String,
    /// Name of a Secret whose entries become environment variables of the mover, such as `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY`, `AZURE_STORAGE_ACCOUNT_KEY`, or `GOOGLE_SERVICE_ACCOUNT_KEY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret: Option<String>,
    /// Name of a ConfigMap whose entry `ca.crt` has the authorities to trust for the server, instead of the public ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map: Option<String>,
    /// Limits of bandwidth.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<TransferLimits>,
    /// The namespaces that may use the store. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// Whether a namespace may restore backups of other namespaces, and those without a claim. The namespace of the
    /// StorageCluster always may.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restore_across_namespaces: bool,
    /// Only restore from the store, and never write to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Accepts a server that cannot create objects atomically. No other cluster and no command may write to the store
    /// then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_writer: bool,
    /// Keeps the objects of backups locked. The bucket needs S3 Object Lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_lock: Option<ObjectLock>,
    /// Settings of the mover's pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mover: Option<MoverPod>,
}

/// A bucket of S3.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3Location {
    /// Name of the bucket, which must exist.
    #[schemars(regex(pattern = r"^[-_.a-zA-Z0-9]+$"))]
    pub bucket: String,
    /// Path within the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Address of the server, with `https://` or `http://`. Default: that of Amazon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Region of the bucket. Default: `us-east-1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

/// A container of Azure Blob Storage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct AzureLocation {
    /// Name of the storage account.
    pub account: String,
    /// Name of the container, which must exist.
    #[schemars(regex(pattern = r"^[-_.a-zA-Z0-9]+$"))]
    pub container: String,
    /// Path within the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Address of the account. Default: that in the public cloud.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}

/// A bucket of Google Cloud Storage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct GcsLocation {
    /// Name of the bucket, which must exist.
    #[schemars(regex(pattern = r"^[-_.a-zA-Z0-9]+$"))]
    pub bucket: String,
    /// Path within the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// A claim that the mover mounts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClaimLocation {
    /// Name of the claim. User 65534 must be able to write to it.
    pub name: String,
    /// Directory within the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// Limits of bandwidth, in bytes per second on average. An absent field means no limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct TransferLimits {
    /// Most bytes per second that are sent to the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload_bps: Option<Quantity>,
    /// Most bytes per second that are read from the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub download_bps: Option<Quantity>,
    /// Most bytes per second that each backup reads from the storage nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_bps: Option<Quantity>,
}

/// S3 Object Lock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct ObjectLock {
    /// How long an object stays locked at least after the last backup that needs it was deleted.
    #[schemars(range(min = 1, max = 3650))]
    pub days: i32,
    /// `Governance`: users with a special permission can delete locked objects. `Compliance`: nobody can.
    #[serde(default)]
    pub mode: LockMode,
}

/// Who can delete a locked object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum LockMode {
    /// Users with a special permission.
    #[default]
    Governance,
    /// Nobody.
    Compliance,
}

/// Settings of a mover's pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverPod {
    /// A ServiceAccount with an identity of the cloud, instead of credentials in a Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account_name: Option<String>,
    /// Further labels of the pod, such as `azure.workload.identity/use`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Labels that a Kubernetes node needs to run the mover.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Further tolerations of the mover's pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// Resource requests and limits. Default: requests of 10m CPU and 128Mi of memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
}

/// Observed state of the store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupStoreStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Address of the store, in the form that the command line takes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// Identifier of the store, generated when it was created. No other store is accepted at the location afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_id: Option<String>,
    /// The Deployment of the mover, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mover: Option<String>,
    /// Number of backups at the last check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<i64>,
    /// Space that the backups used in the store at the last check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<Quantity>,
    /// End of the last daily check, which verifies that every object exists, and frees unused space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_check_time: Option<Time>,
    /// End of the last monthly check, which reads and authenticates all data. At first, when the store was opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_read_time: Option<Time>,
    /// The progress of a monthly check that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reading: Option<Reading>,
    /// The newest 100 backups that cannot be restored completely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_backups: Vec<String>,
    /// What the last check had to leave out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_failure: Option<String>,
    /// What the last reading of all data had to leave out. It is repeated after three days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_failure: Option<String>,
    /// Ready, Reconciling, Stalled and Degraded; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// A large store is read in parts, so that a restart of the mover repeats only one, and daily checks run between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reading {
    /// Number of parts.
    pub parts: i32,
    /// Number of parts that were read.
    pub done: i32,
    /// Whether something was left out in one of them.
    #[serde(default)]
    pub failed: bool,
}
