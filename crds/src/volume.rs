//! Volume: one replicated block volume, the counterpart of one PersistentVolume.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::{ADOPTED, VOLUME_ID};
use crate::{ClusterRef, Service};

/// A replicated block volume. Deleting it deletes its data.
#[derive(CustomResource, Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "Volume",
    category = "holdfast",
    status = "VolumeStatus",
    derive = "PartialEq",
    doc = "A replicated block volume. Deleting it deletes its data.",
    printcolumn(name = "Size", type_ = "string", json_path = ".spec.size"),
    printcolumn(name = "Replicas", type_ = "string", json_path = ".status.readyReplicas"),
    printcolumn(name = "Health", type_ = "string", json_path = ".status.health"),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Node", type_ = "string", json_path = ".status.attachment.node"),
    printcolumn(name = "Namespace", type_ = "string", json_path = ".status.kubernetes.namespace", priority = 1),
    printcolumn(name = "PVC", type_ = "string", json_path = ".status.kubernetes.pvc", priority = 1),
    printcolumn(name = "Wrapping key", type_ = "string", json_path = ".status.encryption.wrappingKey", priority = 1),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].message"#,
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63").message("names of volumes have at most 63 characters"),
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')").message("names of volumes consist of lower-case letters, digits and hyphens"),
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.logicalBlockSize) == has(oldSelf.logicalBlockSize)").message("the logical block size of a volume cannot be changed: create another volume and copy the data"),
    validation = Rule::new("has(self.source) == has(oldSelf.source)").message("the source of a volume cannot be changed"),
    validation = Rule::new("has(self.encryption) == has(oldSelf.encryption)").message("the encryption of a volume cannot be changed: restore a backup of it to another volume"),
    validation = Rule::new("has(self.service) == has(oldSelf.service)").message("a volume cannot become a share, a keyspace or a part of a store, nor stop being one: clone it"),
)]
pub struct VolumeSpec {
    /// The StorageCluster that stores the volume; immutable.
    #[x_kube(validation = Rule::new("self == oldSelf").message("a volume cannot be moved to another cluster"))]
    pub cluster_ref: ClusterRef,
    /// Size of the volume, 1 MiB to 64 TiB, rounded up to a multiple of 4 KiB. It can grow, not shrink.
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity(string(oldSelf))) >= 0").message("a volume cannot shrink: create a smaller one and copy the data"))]
    #[x_kube(validation = Rule::new("quantity(string(self)).isGreaterThan(quantity('0'))").message("the size of a volume must be greater than zero"))]
    pub size: Quantity,
    /// Number of replicas, each on its own storage node. Default: `defaults.replicas` of the StorageCluster. May be
    /// changed while the volume is in use: replicas are added or removed one after the other. If the field is removed,
    /// the volume keeps the replicas that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    pub replicas: Option<i32>,
    /// Smallest write in bytes: 512 or 4096; immutable. Default: 4096, for clones the value of their source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self == 512 || self == 4096").message("the logical block size is 512 or 4096 bytes"))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the logical block size of a volume cannot be changed: create another volume and copy the data"))]
    pub logical_block_size: Option<i32>,
    /// Rules for the placement of the replicas.
    #[serde(default)]
    pub placement: Placement,
    /// Limits of IOPS and throughput, enforced on the node that has the volume attached. May be changed while the
    /// volume is in use. If the whole field is removed, the volume keeps its current limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qos: Option<Qos>,
    /// The snapshot, volume or backup that this volume begins with; immutable. `size` must be at least the size of the
    /// source. Default: the volume begins empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("[has(self.snapshot), has(self.volume), has(self.backup)].exists_one(x, x)").message("a volume has one source: give exactly one of snapshot, volume and backup"))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the source of a volume cannot be changed"))]
    pub source: Option<VolumeSource>,
    /// Encrypts the volume with a key of its own, which is wrapped as `encryption` of the StorageCluster says. It can
    /// change between `secret` and `kms`, but cannot be added or removed. A clone is encrypted exactly if its source is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = crate::schema::keep_description)]
    pub encryption: Option<KeyProvider>,
    /// The servers that hold the volume instead of a Kubernetes node; immutable. Set for claims that are `ReadWriteMany`
    /// or `ReadOnlyMany` and have a file system, and for the claims of Keyspaces, S3Stores and TableStores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self == oldSelf").message("a volume cannot become a share, a keyspace or a part of a store, nor stop being one: clone it"))]
    #[schemars(transform = crate::schema::keep_description)]
    pub service: Option<Service>,
}

impl Volume {
    /// The identifier of the volume that belongs to this object, once it is known. An object from a backup has no status.
    pub fn known_id(&self) -> Option<&str> {
        let annotation = |key| self.metadata.annotations.as_ref()?.get(key);
        let reported = self.status.as_ref().and_then(|status| status.volume_id.as_ref());
        reported.or(annotation(ADOPTED)).or(annotation(VOLUME_ID)).map(String::as_str)
    }
}

/// What wraps the key of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum KeyProvider {
    /// A key in a Secret.
    #[default]
    Secret,
    /// A KMS plugin.
    Kms,
}

/// A backup that is written to a new volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupSource {
    /// Name of the BackupStore.
    #[schemars(length(min = 1, max = 40))]
    pub store: String,
    /// `status.line` of the VolumeBackup to restore.
    #[schemars(length(min = 36, max = 36))]
    pub line: String,
    /// `status.backupId` of the VolumeBackup to restore.
    #[schemars(length(min = 24, max = 24))]
    pub id: String,
    /// Also read the volume afterwards, and compare it with the hashes of the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_back: bool,
}

/// How the key of an encrypted volume is wrapped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeEncryption {
    /// Whether a Secret or a KMS wraps the key of the volume.
    pub provider: KeyProvider,
    /// Name of the present wrapping key. The volume needs no earlier wrapping key.
    pub wrapping_key: String,
}

/// Rules for the placement of a volume's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Placement {
    /// Names of Kubernetes nodes. A replica is placed on a storage node there if it has enough space. Used only when
    /// the volume is created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub preferred_nodes: Vec<String>,
    /// What no two replicas may share: a storage node (`node`) or a failure domain (`zone`).
    #[serde(default)]
    pub spread: Spread,
    /// Only disks of this class get a replica; `any`: all do. A change moves the volume while it is in use. If the field is
    /// removed, the volume keeps its class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub disk_class: Option<String>,
    /// Volumes with the same value avoid each other's storage nodes; empty: none. If the field is removed, the volume keeps
    /// its value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 127), regex(pattern = r"^[-_./a-zA-Z0-9]*$"))]
    pub apart: Option<String>,
    /// Whether replicas depend on where their volume is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
}

impl Placement {
    /// The class as the storage cluster names it: empty for any. `None` if none is requested.
    pub fn requested_class(&self) -> Option<&str> {
        self.disk_class.as_deref().map(|class| if class == "any" { "" } else { class })
    }
}

/// With `follow`, a replica moves to the Kubernetes node that has the volume attached, if that has a storage node and
/// `balance.mode` of the StorageCluster is `Full`. Default: `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Locality {
    /// They do not.
    None,
    /// One of them follows the pod.
    Follow,
}

/// What no two replicas of a volume may share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Spread {
    /// Each replica is on another storage node.
    #[default]
    Node,
    /// Each replica is in another zone.
    Zone,
}

/// Limits of IOPS and throughput. An absent field means no limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Qos {
    /// Maximum reads per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10, max = 1_000_000_000))]
    pub max_read_iops: Option<i64>,
    /// Maximum writes and discards per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10, max = 1_000_000_000))]
    pub max_write_iops: Option<i64>,
    /// Maximum bytes read per second, 64Ki to 1T.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_read_bps: Option<Quantity>,
    /// Maximum bytes written per second, 64Ki to 1T.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_write_bps: Option<Quantity>,
}

/// What a volume is cloned from. Source and clone are independent: either can be deleted or changed without affecting
/// the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSource {
    /// A snapshot, either by names as `VOLUME@SNAPSHOT` or by its identifier in `status.snapshots`. The volume that it
    /// was taken of may have been deleted since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 3, max = 317))]
    pub snapshot: Option<String>,
    /// Name of another Volume of the same StorageCluster. The clone has the data that this volume contains at the time
    /// of cloning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub volume: Option<String>,
    /// A backup. The volume is ready once all of it is written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupSource>,
}

/// Observed state of the volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Identifier of the volume, generated when it was created and never reused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_id: Option<String>,
    /// Creating, Restoring, Detached, Attached or Deleting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Healthy, Degraded, Unavailable or Unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// Replicas that are up to date out of the desired number, such as `3/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<String>,
    /// State of each replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<VolumeReplica>,
    /// The current size in the storage cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Quantity>,
    /// The current limits. Absent: there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qos: Option<Qos>,
    /// The class of disks that the replicas are on, or move to. Absent: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_class: Option<String>,
    /// Snapshots of the volume, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<VolumeSnapshot>,
    /// Disk space that the volume occupies on one replica. Reported only for volumes that may share space with
    /// snapshots or with their source. Measured when a snapshot is created or deleted, and every hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<VolumeUsage>,
    /// The node that has the volume attached, the latest if there are several. Absent: no node has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attachment: Option<Attachment>,
    /// All nodes that have the volume attached, if its claim is `ReadWriteMany` or `ReadOnlyMany`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_attachments: Vec<Attachment>,
    /// Absent if the volume is not encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<VolumeEncryption>,
    /// While a backup is restored: the offset in bytes below which it is written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_bytes: Option<i64>,
    /// The PersistentVolume, claim and pods that use the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesUse>,
    /// Why the storage cluster refused the last request for this volume. Absent after a request succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<LastError>,
    /// Ready, Reconciling, Stalled and others; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// State of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeReplica {
    /// Name of the storage node that stores the replica.
    pub node: String,
    /// Identifier of the disk that stores the replica.
    pub disk: String,
    /// Leader, Follower, Candidate, Learner or Unknown.
    pub role: String,
    /// Healthy, Creating, CatchingUp, Rebuilding, Learner, Unreachable, Stopped, Lost or Unknown.
    pub state: String,
}

/// A snapshot of the volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSnapshot {
    /// Identifier of the snapshot, never reused; the snapshot handle of a VolumeSnapshotContent.
    pub id: String,
    /// Name given when the snapshot was created; unique among the snapshots of the volume.
    pub name: String,
    /// Size of the volume when the snapshot was taken.
    pub size: Quantity,
    /// Disk space on one replica that is freed if only this snapshot is deleted. Absent until it was measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<Quantity>,
}

/// Disk space that the volume occupies on one replica, without its snapshots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeUsage {
    /// All space of the volume, including what it shares with snapshots and clones.
    pub allocated: Quantity,
    /// Space that no snapshot and no clone shares.
    pub exclusive: Quantity,
    /// Time of the measurement.
    pub time: Time,
}

/// The attachment of a volume to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Attachment {
    /// Name of the Kubernetes node; outside Kubernetes the name that the client gave.
    pub node: String,
    /// Number of the attachment, which increases with each one. Writes of attachments that have ended are rejected.
    pub epoch: i64,
}

/// The Kubernetes objects that use the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KubernetesUse {
    /// Name of the PersistentVolume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pv: Option<String>,
    /// Name of the PersistentVolumeClaim that is bound to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pvc: Option<String>,
    /// Namespace of the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Pods that use the claim.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<String>,
}

/// Why the storage cluster refused a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LastError {
    /// Stable reason code in CamelCase, such as NoPlacement.
    pub code: String,
    /// Explanation for people.
    pub message: String,
    /// Time of the first refusal with this code.
    pub time: Time,
}
