//! S3Store: the volumes and the endpoint of buckets.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::keyspace::default_class;
use crate::{ClusterRef, DataPolicy, PublicAccess};

/// An endpoint of S3 with the volumes for its buckets. Its Service `NAME-s3` and its claims `NAME-s3-0`, `NAME-s3-1` and so on
/// are in the namespace of the StorageCluster.
#[derive(CustomResource, Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "S3Store",
    category = "holdfast",
    status = "S3StoreStatus",
    derive = "PartialEq",
    doc = "An endpoint of S3 with the volumes for its buckets. A BucketClaim gets a bucket in it.",
    printcolumn(name = "Size", type_ = "string", json_path = ".status.size"),
    printcolumn(name = "Used%", type_ = "integer", json_path = ".status.usedPercent"),
    printcolumn(name = "Buckets", type_ = "integer", json_path = ".status.buckets"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Reason", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Endpoint", type_ = "string", json_path = ".status.endpoint"),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')").message("the name of a store begins with a letter and has at most 40 lower-case letters, digits and hyphens, because it is part of the name of a Service"),
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.source) == has(oldSelf.source)").message("the source of a store cannot be changed"),
    validation = Rule::new("has(self.indexStorageClassName) == has(oldSelf.indexStorageClassName)").message("the StorageClass of a store cannot be changed"),
)]
pub struct S3StoreSpec {
    /// Space for its objects, 64Mi to 250Ti. It can grow while the store is in use, and cannot shrink. The claims are thin.
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity(string(oldSelf))) >= 0").message("a store cannot shrink: copy its objects to a smaller one"))]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('64Mi')) >= 0 && quantity(string(self)).compareTo(quantity('250Ti')) <= 0").message("the size of a store is 64Mi to 250Ti"))]
    pub size: Quantity,
    /// Whenever the store is 80 % full it grows by a quarter, up to this size. Default: it keeps its `size`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_size: Option<Quantity>,
    /// The least space for the rows of its index, 8Mi to 64Gi; a small object takes about 250 bytes. Its claim requests four
    /// times this and 128Mi. Default: it begins small, and doubles whenever it is half full, up to a sixteenth of the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('8Mi')) >= 0 && quantity(string(self)).compareTo(quantity('64Gi')) <= 0").message("the size of an index must be 8Mi to 64Gi"))]
    pub index_size: Option<Quantity>,
    /// A StorageClass of Holdfast, which sets the number of replicas and the encryption; immutable.
    #[serde(default = "default_class")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the StorageClass of a store cannot be changed"))]
    pub storage_class_name: String,
    /// The same for the index, without which no object can be read; immutable. Default: `storageClassName`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the StorageClass of a store cannot be changed"))]
    pub index_storage_class_name: Option<String>,
    /// The backups or the drill that it begins with, with their buckets and keys; immutable. Default: it begins empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the source of a store cannot be changed"))]
    #[x_kube(validation = Rule::new("has(self.volumeBackups) != has(self.drill)").message("give either volumeBackups or drill"))]
    pub source: Option<S3StoreSource>,
    /// The namespaces whose BucketClaims get buckets in it. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// Limit of what the buckets of each namespace take together, whatever their own quotas. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('1')) >= 0").message("a quota is at least one byte; remove it to have none"))]
    pub namespace_quota: Option<Quantity>,
    /// The most that a BucketClaim can allow with its `allowPublic`. `None` also ends `publicRead`. Default: `Get`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = crate::schema::keep_description)]
    pub allow_public: Option<PublicAccess>,
    /// The longest retention that Object Lock accepts from now on; with 0, no further bucket gets Object Lock. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 36525))]
    pub max_retention_days: Option<i32>,
    /// Whether clients may also connect without TLS. The Secrets of claims then name that endpoint.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_http: bool,
    /// A Secret in the namespace of the StorageCluster with `tls.crt`, `tls.key` and optionally `ca.crt`, for the servers.
    /// Default: the store has an authority of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_secret: Option<String>,
    /// The URL that the Secrets of claims name, if you expose the store yourself. Default: that of its Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 300), regex(pattern = r"^https?://[-.a-zA-Z0-9]+(:[0-9]+)?$"))]
    pub public_endpoint: Option<String>,
    /// A request for the host `BUCKET.DOMAIN` concerns that bucket; you provide the DNS records. Default: only the path names
    /// buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 189))]
    pub domain: Option<String>,
    /// What deleting this object does to its volumes. `Retain`: they stay, also without their claims, and a new S3Store of the
    /// same name has their data.
    /// `Delete`: they are deleted once the store has no buckets.
    #[serde(default)]
    pub deletion_policy: DataPolicy,
}

/// What a store is restored from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3StoreSource {
    /// The VolumeBackups of all claims of a store, from one group, in the namespace of the StorageCluster.
    #[schemars(length(min = 2, max = 64), inner(length(min = 1, max = 253)))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_backups: Vec<String>,
    /// `STORE/DRILL`: the name of a mirrored S3Store, and `spec.drill` of its VolumeMirror.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128), regex(pattern = r"^[-a-z0-9]+/[-a-z0-9]+$"))]
    pub drill: Option<String>,
}

/// Observed state of the store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3StoreStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The StorageCluster that has it: the one that provided the volumes of pods when it was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_ref: Option<ClusterRef>,
    /// The URL for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The authority that clients have to trust, as PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_certificate: Option<String>,
    /// Names of its Volumes; the first has the index.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The space for objects that it has now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Quantity>,
    /// How much of that is taken, or of its index if that is fuller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_percent: Option<i32>,
    /// Number of its buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buckets: Option<i32>,
    /// Ready, Reconciling, Stalled, Degraded and DeletionBlocked; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}
