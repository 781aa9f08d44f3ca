//! StorageCluster: the storage nodes, their disks, and the processes that attach volumes to pods.

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::core::Duration;
use kube::{CustomResource, KubeSchema};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::balance::Balance;
use crate::network::Network;

/// Storage nodes that replicate block volumes, and the processes that attach these volumes to pods.
#[derive(CustomResource, Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "StorageCluster",
    namespaced,
    shortname = "stc",
    category = "holdfast",
    status = "StorageClusterStatus",
    derive = "PartialEq",
    doc = "Storage nodes that replicate block volumes, and the processes that attach these volumes to pods.",
    scale(
        spec_replicas_path = ".spec.members.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Members", type_ = "string", json_path = ".status.readyMembers"),
    printcolumn(name = "Volumes", type_ = "integer", json_path = ".status.volumes.total"),
    printcolumn(name = "Placed", type_ = "string", json_path = ".status.capacity.placed"),
    printcolumn(name = "Capacity", type_ = "string", json_path = ".status.capacity.total"),
    printcolumn(name = "Leader", type_ = "string", json_path = ".status.leader", priority = 1),
    printcolumn(name = "Cluster ID", type_ = "string", json_path = ".status.clusterId", priority = 1),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].message"#,
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40").message("the name of a StorageCluster has at most 40 characters, because pod names are derived from it"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')").message("the name of a StorageCluster consists of lower-case letters, digits and hyphens and begins with a letter, because service names are derived from it"),
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.nodeGroups) || self.nodeGroups.all(g, g.name != 'main')").message("the group name 'main' is reserved for spec.members"))]
pub struct StorageClusterSpec {
    /// Container image of all processes of this cluster. Default: the image of the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The storage nodes, which are the pods that store the data. They form the group `main`; further groups are in
    /// `nodeGroups`.
    #[serde(default)]
    pub members: Members,
    /// Where each storage node stores its data: exactly one of `volumeClaimTemplate`, `devices` and `hostPath`.
    pub storage: Storage,
    /// Further groups of storage nodes, on other Kubernetes nodes or with other disks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub node_groups: Vec<NodeGroup>,
    /// Settings of volumes whose StorageClass or Volume does not set them.
    #[serde(default)]
    pub defaults: Defaults,
    /// Overcommit: the total size of the volumes that may be placed on a disk, in percent of the size of the disk. With
    /// 100, every volume can be filled completely. With more, writes fail if disks become full before that.
    #[serde(default = "no_overcommit")]
    #[schemars(range(min = 100, max = 1000))]
    pub overcommit_percent: i32,
    /// How replicas move between disks that stay in use. A setting that is absent here keeps its value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance: Option<Balance>,
    /// A network of its own for the traffic between storage nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// Certificates of the cluster's processes. The operator keeps a certificate authority for each StorageCluster.
    #[serde(default)]
    pub security: Security,
    /// What wraps the keys of encrypted volumes. A StorageClass asks for encryption with `holdfast.dev/encryption`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// How storage nodes are updated when the image or other settings change.
    #[serde(default)]
    pub update: Update,
    /// How many storage nodes may be unavailable during drains, and what happens when nodes are lost.
    #[serde(default)]
    pub disruption: Disruption,
    /// What happens to disks and certificates when this object is deleted. `Retain`: they are kept, and the volumes are
    /// back when a StorageCluster with the same name is created in the same namespace. `Delete`: they are deleted; the
    /// deletion waits until no volumes exist.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
    /// Whether Kubernetes nodes on which the kernel's nbd driver is loaded use it for volumes that they attach from now
    /// on. It needs no FUSE, but requests of an agent that has ended wait for a timer of one second.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefer_nbd: bool,
    /// Whether storage nodes never ask the kernel for transparent huge pages. They speed up long requests, but on a host with
    /// fragmented memory a request may wait for one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_huge_pages: bool,
    /// Further labels and annotations of the pods of this cluster, such as those that switch a service mesh off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pods: Option<PodMetadata>,
    /// Where the processes that attach volumes run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub csi: Option<CsiPlacement>,
    /// The servers of shares: the volumes of claims that are `ReadWriteMany` or `ReadOnlyMany` and have a file system. They
    /// run only while there is a share, are privileged, and see the files of encrypted shares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shares: Option<PoolServers>,
    /// The servers of Keyspaces. They run only while there is a keyspace, and see the keys and values of encrypted ones.
    /// Each stays within its request of memory, which is 1Gi by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyspaces: Option<PoolServers>,
    /// The servers of S3Stores. They run only while there is a store, and see the objects of encrypted ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<PoolServers>,
    /// The cache of the servers of S3Stores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3_cache: Option<S3Cache>,
    /// The servers of TableStores. They run only while there is a store, and see the items of encrypted ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<PoolServers>,
    /// Storage nodes whose disks are still on Kubernetes nodes after Kubernetes was installed anew. Only for `devices` and
    /// `hostPath`, and only when this object is created; it can be removed once the cluster is ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1088))]
    pub former_members: Vec<FormerMember>,
    /// While this is true, the operator changes nothing in this cluster. Volumes stay available.
    #[serde(default)]
    pub paused: bool,
}

/// Labels and annotations of pods. Those that the operator sets itself cannot be changed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodMetadata {
    /// Further labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Further annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// Where the processes that attach volumes run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CsiPlacement {
    /// Labels that a Kubernetes node needs to run agent, keeper and CSI plugin, and so pods with volumes. Drain a node
    /// before it loses them: its devices end with these pods. Default: every node with Linux.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Labels that a Kubernetes node needs to run the CSI controller.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub controller_node_selector: BTreeMap<String, String>,
    /// Tolerations of the CSI controller, for Kubernetes nodes with taints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub controller_tolerations: Vec<Toleration>,
    /// Resource requests and limits (CPU, memory) of each container of the CSI controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller_resources: Option<ResourceRequirements>,
}

/// The servers of shares, of keyspaces, of S3 or of tables, at most one of each per Kubernetes node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PoolServers {
    /// Number of servers. Each of their volumes is served by one of them. Default: one for each storage node, up to 3, and
    /// no more than there are Kubernetes nodes that can run one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    pub servers: Option<i32>,
    /// Labels that a Kubernetes node needs to run a server. Default: those of `csi.nodeSelector`. Nodes with a storage node
    /// are preferred.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the servers, in addition to those of the storage nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// Resource requests and limits (CPU, memory) of each server. A limit of its CPU can cause needless failovers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// Whether each server logs a line for each request of a client. A change restarts the servers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub access_log: bool,
}

/// Memory for objects that were read lately.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3Cache {
    /// MiB in each server; 0: no cache. Default: 256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_048_576))]
    pub mebibytes: Option<i32>,
    /// Also runs a gateway with such a cache on every Kubernetes node of `s3.nodeSelector`, which the pods of that node prefer;
    /// needs Kubernetes 1.34. Root on such a node can read and change all S3Stores.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub per_node: bool,
}

/// A storage node of a former installation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FormerMember {
    /// The name that its pod had, such as `main-main-0`.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// The identifier that its disks are formatted for.
    #[schemars(regex(pattern = r"^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$"))]
    pub node_id: String,
    /// Name of the Kubernetes node that has its disks.
    #[schemars(length(min = 1, max = 253))]
    pub kubernetes_node: String,
}

/// What wraps the keys of encrypted volumes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    /// Name of a Secret in this namespace, for volumes with `secret`. Its entry `key` wraps, and all its entries unwrap.
    /// Without that key nobody can read the volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Path of the Unix socket of a plugin with the KMS v2 API of Kubernetes, for volumes with `kms`. The plugin must run
    /// on every Kubernetes node that uses such volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = r"^(/[-_.a-zA-Z0-9]+){2,}$"))]
    pub kms_socket: Option<String>,
    /// Sockets of further plugins, which only unwrap: for a change of the key with plugins that have one key each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4), inner(length(max = 253), regex(pattern = r"^(/[-_.a-zA-Z0-9]+){2,}$")))]
    pub former_kms_sockets: Vec<String>,
}

/// A group of storage nodes, at most one per Kubernetes node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Members {
    /// Number of storage nodes. With three, volumes stay available after the loss of one.
    #[serde(default = "three")]
    #[schemars(range(min = 1, max = 64))]
    pub replicas: i32,
    /// Labels that a Kubernetes node needs to run a storage node. Default: every node is eligible.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the pods, for Kubernetes nodes with taints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// Failure domain of all storage nodes of the group, such as a data center. Default: each has the zone of its
    /// Kubernetes node, in the label `topology.kubernetes.io/zone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Resource requests and limits (CPU, memory) of each storage node's container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
}

impl Default for Members {
    fn default() -> Members {
        Members {
            replicas: three(),
            node_selector: BTreeMap::new(),
            tolerations: Vec::new(),
            zone: None,
            resources: None,
        }
    }
}

/// A further group of storage nodes, with its own placement and disks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeGroup {
    /// Name of the group, unique in the cluster: lower-case letters, digits and hyphens. Pod names contain it.
    #[schemars(length(max = 15), regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
    /// The same fields as in `spec.members`.
    #[serde(flatten)]
    pub members: Members,
    /// Where the storage nodes of this group store their data. Default: as in `spec.storage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
}

/// Where the disks of a storage node come from. Exactly one of these fields is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("(has(self.volumeClaimTemplate) ? 1 : 0) + (has(self.devices) ? 1 : 0) + (has(self.hostPath) ? 1 : 0) == 1").message("give exactly one of volumeClaimTemplate, devices and hostPath"),
    validation = Rule::new("has(self.volumeClaimTemplate) == has(oldSelf.volumeClaimTemplate) && has(self.devices) == has(oldSelf.devices) && has(self.hostPath) == has(oldSelf.hostPath)").message("the kind of storage cannot be changed; add a node group with the other kind, then shrink this one"),
    // These rules are here because the items of a list have no former value. A pod with a single path gets only that
    // device, and would lose the disks that it had before.
    validation = Rule::new("!has(self.devices) || !has(oldSelf.devices) || size(oldSelf.devices) > 1 || !has(oldSelf.devices[0].path) || (has(self.devices[0].path) && self.devices[0].path == oldSelf.devices[0].path)").message("the path of the device cannot be changed; append the other device to the list, then take this one out with: kubectl holdfast disk remove"),
    validation = Rule::new("!has(self.devices) || !has(oldSelf.devices) || size(self.devices) > 1 || !has(self.devices[0].path) || (size(oldSelf.devices) == 1 && has(oldSelf.devices[0].path))").message("the list cannot be reduced to a single path, because the storage nodes would lose access to their other disks; write the path as pathPattern"),
)]
pub struct Storage {
    /// A file on a PersistentVolume of another storage class, such as one for local disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_claim_template: Option<VolumeClaimDisk>,
    /// Block devices of the Kubernetes node, by path or by rule. A storage node formats every empty device that an entry
    /// selects, and keeps its disks when entries change. Unless this is a single `path`, its pod is privileged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32))]
    pub devices: Option<Vec<RawDevice>>,
    /// A file in a directory of the Kubernetes node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_path: Option<HostPathDisk>,
    /// Threads that serve each device or file. Each has an equal part of it, which is a StorageDisk, and a replica has to
    /// fit into one part. A device keeps the number that it was formatted with. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 16))]
    pub shards: Option<i32>,
    /// Class of these disks, which `holdfast.dev/diskClass` of a StorageClass selects. Default: `hdd` for each disk that the
    /// kernel reports as rotating, as many virtual ones are, and `ssd` for the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    #[x_kube(validation = Rule::new("self != 'any'").message("the word any stands for all classes; choose another name"))]
    pub class: Option<String>,
}

/// A PersistentVolumeClaim for each storage node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.storageClassName) == has(oldSelf.storageClassName)").message("the storage class of claims cannot be added or removed later; add a node group with the other class, then shrink this one"))]
pub struct VolumeClaimDisk {
    /// Storage class of the claims; immutable. Default: the default storage class of the Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the storage class of claims cannot be changed; add a node group with the other class, then shrink this one"))]
    pub storage_class_name: Option<String>,
    /// Size of each claim, at least 1Gi. A sixteenth of it is left to the file system. Disks grow with it if their storage
    /// class allows expansion, and never shrink.
    #[x_kube(validation = Rule::new("quantity(self).compareTo(quantity('1Gi')) >= 0").message("a storage node needs at least 1Gi"))]
    #[schemars(schema_with = "short_text")]
    pub size: Quantity,
}

/// Selects block devices on each Kubernetes node of the group: one by its `path`, or all that meet the other fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.path) != ((has(self.allEmpty) && self.allEmpty) || has(self.pathPattern) || has(self.model) || has(self.rotational) || has(self.minSize) || has(self.maxSize))").message("give either path, or at least one of allEmpty: true, pathPattern, model, rotational, minSize and maxSize"))]
#[x_kube(validation = Rule::new("!has(self.allEmpty) || self.allEmpty").message("allEmpty can only be true; remove the entry to select nothing"))]
pub struct RawDevice {
    /// Path of one device. If it is the only entry, it is immutable, and must stay the same when the node restarts and
    /// when the disk is replaced, as paths in /dev/disk/by-path and /dev/disk/by-partlabel do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), regex(pattern = r"^/dev/[-_.:/A-Za-z0-9]+$"))]
    pub path: Option<String>,
    /// Selects every whole local disk that is empty. Do not use it where another driver attaches disks to the same nodes,
    /// as in clouds: a new volume of that driver is an empty disk too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_empty: Option<bool>,
    /// Shell pattern for the path of a device or of a link to it, such as `/dev/disk/by-partlabel/holdfast-*`. It also
    /// selects partitions, logical volumes and remote disks; without it, a rule selects whole local disks only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), regex(pattern = r"^/dev/[!-~]+$"))]
    pub path_pattern: Option<String>,
    /// Shell pattern for the model as `kubectl get storagedisks --output wide` shows it, in upper or lower case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128))]
    pub model: Option<String>,
    /// True selects hard disks, false selects solid-state disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotational: Option<bool>,
    /// Smallest size of a device, such as 500Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_size: Option<Quantity>,
    /// Largest size of a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_size: Option<Quantity>,
    /// Class of the devices that this entry selects, in place of `storage.class`. The first entry with a class counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    #[x_kube(validation = Rule::new("self != 'any'").message("the word any stands for all classes; choose another name"))]
    pub class: Option<String>,
}

/// A file in a directory of the Kubernetes node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct HostPathDisk {
    /// Absolute path of the directory; immutable. The namespace and name of the StorageCluster are appended, so that
    /// two clusters never share a directory.
    #[schemars(regex(pattern = r"^/[-_./A-Za-z0-9]+$"))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the directory cannot be changed; add a node group with the other directory, then shrink this one"))]
    pub path: String,
    /// Size of the file, at least 1Gi. Disks grow with it, and never shrink.
    #[x_kube(validation = Rule::new("quantity(self).compareTo(quantity('1Gi')) >= 0").message("a storage node needs at least 1Gi"))]
    #[schemars(schema_with = "short_text")]
    pub size: Quantity,
}

/// Settings of volumes whose spec does not set them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Defaults {
    /// Number of replicas of a volume, each on its own storage node.
    #[serde(default = "three")]
    #[schemars(range(min = 1, max = 5))]
    pub replicas: i32,
}

impl Default for Defaults {
    fn default() -> Defaults {
        Defaults { replicas: three() }
    }
}

/// Settings of certificates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Security {
    /// Lifetime of a certificate in days. It is renewed after two thirds of this time.
    #[serde(default = "ninety")]
    #[schemars(range(min = 1, max = 825))]
    pub certificate_days: i32,
}

impl Default for Security {
    fn default() -> Security {
        Security { certificate_days: ninety() }
    }
}

/// How storage nodes are updated when the image or other settings change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Update {
    /// `Rolling`: the operator restarts one storage node at a time. `OnDelete`: a storage node is updated when a person
    /// deletes its pod.
    #[serde(default, rename = "type")]
    pub kind: UpdateType,
    /// Whether the operator waits until every volume has all its replicas before it restarts the next storage node.
    #[serde(default = "yes")]
    pub require_healthy_volumes: bool,
}

impl Default for Update {
    fn default() -> Update {
        Update { kind: UpdateType::Rolling, require_healthy_volumes: true }
    }
}

/// Whether the operator or a person decides when a storage node restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum UpdateType {
    #[default]
    Rolling,
    OnDelete,
}

/// How many storage nodes may be unavailable during drains, and what happens when nodes are lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Disruption {
    /// Whether the operator manages a PodDisruptionBudget that lets drains evict one storage node at a time.
    #[serde(default = "yes")]
    pub manage_budget: bool,
    /// How long a storage node may be unavailable before its replicas are created again on other storage nodes, such as
    /// 90s or 1h30m; at least 1s. A storage node that returns earlier only receives the changes that it missed.
    #[serde(default = "ten_minutes")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]{1,6}[smh])+$') && duration(self) >= duration('1s')").message("a duration such as 10m, 90s or 1h30m"))]
    #[schemars(schema_with = "short_text")]
    pub node_loss_timeout: Duration,
    /// What happens to pods with volumes of this cluster when their Kubernetes node dies.
    #[serde(default)]
    pub pod_failover: PodFailover,
}

impl Default for Disruption {
    fn default() -> Disruption {
        Disruption { manage_budget: true, node_loss_timeout: ten_minutes(), pod_failover: PodFailover::default() }
    }
}

/// Whether and when pods leave a Kubernetes node that died.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodFailover {
    /// Whether the operator fences the volumes of a Kubernetes node that fell silent, and deletes the pods that use
    /// them, so that they start on other nodes.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// How long the kubelet of the node must have been silent before, such as 15s or 2m; at least 12s, because a kubelet
    /// reports every 10 seconds.
    #[serde(default = "fifteen_seconds")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]{1,6}[smh])+$') && duration(self) >= duration('12s')").message("a duration of at least 12s, such as 15s or 2m"))]
    #[schemars(schema_with = "short_text")]
    pub timeout: Duration,
}

impl Default for PodFailover {
    fn default() -> PodFailover {
        PodFailover { enabled: true, timeout: fifteen_seconds() }
    }
}

/// Whether disks and certificates are deleted together with the StorageCluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// Claims and certificates are kept. If the same StorageCluster is created again, it has its volumes again.
    #[default]
    Retain,
    /// Claims and certificates are deleted, and with them the data of every volume. Blocked while volumes exist.
    Delete,
}

/// Observed state of the storage cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct StorageClusterStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Summary in one word for people. Programs should read the conditions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Ready, Reconciling, Stalled, Available and others; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
    /// Identifier of the storage cluster, generated when it was bootstrapped. Its disks are formatted for this
    /// identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Number of storage nodes in the group `main`.
    #[serde(default)]
    pub replicas: i32,
    /// Label selector for the pods of the storage nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Connected storage nodes out of the desired number, such as `3/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_members: Option<String>,
    /// Name of the storage node that leads the metadata plane.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Every storage node, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub members: Vec<MemberStatus>,
    /// Capacity of all disks together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// Number of volumes in the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<VolumeCounts>,
    /// The wrapping keys that encrypted volumes need, with the number of volumes for each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wrapping_keys: BTreeMap<String, i32>,
}

/// State of one storage node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// Name of its pod and of its StorageNode object.
    pub name: String,
    /// Identifier of the storage node, from its certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// The Kubernetes node that its pod runs on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// State in one word, such as Active or Disconnected.
    pub state: String,
    /// Version of Holdfast that it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// Capacity of several disks together, in bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Capacity {
    /// Space for data on the disks that are in use.
    pub total: Quantity,
    /// Sum of the sizes of all replicas.
    pub placed: Quantity,
    /// Space that is left for further replicas.
    pub available: Quantity,
}

/// Numbers of volumes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeCounts {
    /// All volumes.
    pub total: i64,
    /// Volumes whose replicas have been created.
    pub ready: i64,
}

/// A text of bounded length, so that the API server can bound the cost of its rules for each of the groups.
fn short_text(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "maxLength": 32 })
}

fn three() -> i32 {
    3
}

fn no_overcommit() -> i32 {
    100
}

fn ten_minutes() -> Duration {
    Duration::from(std::time::Duration::from_secs(600))
}

fn fifteen_seconds() -> Duration {
    Duration::from(std::time::Duration::from_secs(15))
}

fn ninety() -> i32 {
    90
}

fn yes() -> bool {
    true
}
