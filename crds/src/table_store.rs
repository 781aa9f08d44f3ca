//! TableStore: what clients of DynamoDB use as their account.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::DataPolicy;
use crate::keyspace::default_class;

/// An endpoint with the API of DynamoDB, at which applications create their tables. Its Service and the Secret for its clients
/// are named `NAME-tables`, and its claims `NAME-tables-0`, `NAME-tables-1` and so on.
#[derive(CustomResource, Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "TableStore",
    namespaced,
    category = "holdfast",
    status = "TableStoreStatus",
    derive = "PartialEq",
    doc = "An endpoint with the API of DynamoDB, at which applications create their tables. The Secret NAME-tables has all that a client needs to use it.",
    printcolumn(name = "Size", type_ = "string", json_path = ".status.size"),
    printcolumn(name = "Used%", type_ = "integer", json_path = ".status.usedPercent"),
    printcolumn(name = "Parts", type_ = "integer", json_path = ".status.parts"),
    printcolumn(name = "Tables", type_ = "integer", json_path = ".status.tables"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Reason", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Endpoint", type_ = "string", json_path = ".status.endpoint"),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')").message("the name of a store must begin with a letter and have at most 40 lower-case letters, digits and hyphens, because it is part of the name of a Service"),
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.source) == has(oldSelf.source)").message("the source of a store cannot be changed"),
)]
pub struct TableStoreSpec {
    /// The least space for its items and indexes, 64Mi to 8Ti, which is divided equally among its parts. It can grow while the
    /// store is in use, and cannot shrink. The claim of a part is thin, and requests four times its share and 192Mi.
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity(string(oldSelf))) >= 0").message("a store cannot shrink: copy its tables to a smaller one"))]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('64Mi')) >= 0 && quantity(string(self)).compareTo(quantity('8Ti')) <= 0").message("the size of a store must be 64Mi to 8Ti"))]
    pub size: Quantity,
    /// Whenever one of its parts is 80 % full the store grows by a quarter, up to this size. Default: it keeps its `size`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_size: Option<Quantity>,
    /// The least number of its parts: volumes with 64Mi to 256Gi of its size, each served by one server. It can rise while the
    /// store is in use; parts are never removed. Default: when it begins or grows, it gets one for each server, as far as each
    /// has 256Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    #[x_kube(validation = Rule::new("self >= oldSelf").message("parts cannot be removed: copy the tables to a store with fewer"))]
    pub parts: Option<i32>,
    /// A StorageClass of Holdfast, which sets the number of replicas and the encryption; immutable.
    #[serde(default = "default_class")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the StorageClass of a store cannot be changed"))]
    pub storage_class_name: String,
    /// The backups, the snapshots or the drill that it begins with; immutable. Default: it begins empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the source of a store cannot be changed"))]
    #[x_kube(validation = Rule::new("(has(self.volumeBackups) ? 1 : 0) + (has(self.volumeSnapshots) ? 1 : 0) + (has(self.drill) ? 1 : 0) == 1").message("give one of volumeBackups, volumeSnapshots and drill"))]
    pub source: Option<TableStoreSource>,
    /// Access keys, each in the Secret `NAME-tables-KEY`. To rotate one, add another and then remove it. Default: one with the
    /// access `Owner`, in the Secret `NAME-tables`, which the key `default` has too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub keys: Vec<TableKey>,
    /// Whether clients may also connect without TLS. Its Secrets then name that endpoint.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_http: bool,
    /// A Secret of this namespace with `tls.crt`, `tls.key` and optionally `ca.crt`, for the servers. Default: the store has an
    /// authority of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_secret: Option<String>,
    /// What deleting this object does to its claims. `Retain`: they stay, and a new TableStore of the same name has their data.
    /// `Delete`: they are deleted with all tables, also protected ones.
    #[serde(default)]
    pub deletion_policy: DataPolicy,
}

/// What a store is restored or cloned from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TableStoreSource {
    /// The VolumeBackups of all claims of a store, from one group, in this namespace.
    #[schemars(length(min = 1, max = 32), inner(length(min = 1, max = 253)))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_backups: Vec<String>,
    /// The VolumeSnapshots of all claims of a store in this namespace. Several must be of one VolumeGroupSnapshot.
    #[schemars(length(min = 1, max = 32), inner(length(min = 1, max = 253)))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_snapshots: Vec<String>,
    /// `STORE/DRILL`: the name of a mirrored TableStore of this namespace, and `spec.drill` of its VolumeMirror.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128), regex(pattern = r"^[-a-z0-9]+/[-a-z0-9]+$"))]
    pub drill: Option<String>,
}

/// An access key for all tables of the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TableKey {
    /// Ends the name of its Secret.
    #[schemars(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
    /// `Read`: read items, and list and describe tables. `Write`: also change items. `Owner`: also create, change and delete
    /// tables.
    #[serde(default)]
    pub access: TableAccess,
    /// A Secret of this namespace, such as that of a BucketClaim, with the `AWS_ACCESS_KEY_ID` and the `AWS_SECRET_ACCESS_KEY`
    /// that it is to have. Default: it gets random ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub from_secret: Option<String>,
}

/// What a key may do in its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TableAccess {
    /// Read items, and list and describe tables.
    Read,
    /// Also change items.
    #[default]
    Write,
    /// Also create, change and delete tables.
    Owner,
}

/// Observed state of the store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct TableStoreStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The URL for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The address of the Service behind the endpoint, for clients that cannot resolve the names of Services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Names of its Volumes, in the order of its parts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The space that its parts have now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Quantity>,
    /// How much of its fullest part is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_percent: Option<i32>,
    /// Number of the parts that it uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<i32>,
    /// Number of its tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<i32>,
    /// Names of the Secrets for its clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Ready, Reconciling, Stalled and Degraded; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}
