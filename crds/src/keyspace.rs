//! Keyspace: what clients of etcd use as their cluster.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::DataPolicy;

/// What clients of etcd use as their cluster. Its Service, the Secret for its clients and the claim with its data are all
/// named `NAME-etcd`.
#[derive(CustomResource, Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "Keyspace",
    namespaced,
    category = "holdfast",
    status = "KeyspaceStatus",
    derive = "PartialEq",
    doc = "What clients of etcd use as their cluster. Its Service, the Secret for its clients and the claim with its data are all named NAME-etcd.",
    printcolumn(name = "Size", type_ = "string", json_path = ".status.size"),
    printcolumn(name = "Used%", type_ = "integer", json_path = ".status.usedPercent"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Reason", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Endpoint", type_ = "string", json_path = ".status.endpoint"),
    printcolumn(name = "Volume", type_ = "string", json_path = ".status.volume", priority = 1),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 58 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')").message("the name of a keyspace begins with a letter and has at most 58 lower-case letters, digits and hyphens, because it is part of the name of a Service"),
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.source) == has(oldSelf.source)").message("the source of a keyspace cannot be changed"),
)]
pub struct KeyspaceSpec {
    /// Limit of its keys, values and history, 1Mi to 1Ti. It can grow while the keyspace is in use, and cannot shrink. The
    /// claim is thin, and requests four times this size and 192Mi.
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity(string(oldSelf))) >= 0").message("a keyspace cannot shrink: import a snapshot of it into a smaller one"))]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('1Mi')) >= 0 && quantity(string(self)).compareTo(quantity('1Ti')) <= 0").message("the size of a keyspace is 1Mi to 1Ti"))]
    pub size: Quantity,
    /// A StorageClass of Holdfast, which sets the number of replicas and the encryption; immutable.
    #[serde(default = "default_class")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the StorageClass of a keyspace cannot be changed"))]
    pub storage_class_name: String,
    /// The keys, leases and users that it begins with; immutable. `size` must be at least that of the source. Default: it
    /// begins empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the source of a keyspace cannot be changed"))]
    pub source: Option<KeyspaceSource>,
    /// How clients connect. `Mutual`: with TLS and a certificate from a Secret of the keyspace. `Server`: with TLS; anybody
    /// may connect, so enable authentication. `None`: without TLS; anybody may connect and listen.
    #[serde(default)]
    pub tls: KeyspaceTls,
    /// Further host names or IP addresses under which clients reach the keyspace, for the certificate of its servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 253)))]
    pub server_names: Vec<String>,
    /// Users that get a certificate of their own, in the Secret `NAME-etcd-USER`. The certificate in `NAME-etcd` is that of
    /// `root`. Users have different rights only once authentication is enabled in the keyspace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")))]
    pub users: Vec<String>,
    /// Another number ends all certificates and tokens of the keyspace, and gives its Secrets new certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub credentials_generation: Option<i32>,
    /// History that is older than this many seconds is compacted. Default: only clients compact, as in etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 315_360_000))]
    pub history_seconds: Option<i32>,
    /// What deleting this object does to its claim. `Retain`: the claim stays, and a new Keyspace of the same name has its
    /// data. `Delete`: the claim is deleted.
    #[serde(default)]
    pub deletion_policy: DataPolicy,
}

/// An object in the namespace of the keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyspaceSource {
    /// Another Keyspace, or a VolumeSnapshot or VolumeBackup of the claim of one.
    pub kind: KeyspaceSourceKind,
    /// Name of the object, in the same namespace.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// What a keyspace can begin with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum KeyspaceSourceKind {
    /// Its present state.
    Keyspace,
    /// A snapshot of its claim.
    VolumeSnapshot,
    /// A backup of its claim.
    VolumeBackup,
}

/// How the clients of a keyspace connect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum KeyspaceTls {
    /// With TLS and a certificate of the keyspace.
    #[default]
    Mutual,
    /// With TLS.
    Server,
    /// Without TLS.
    None,
}

/// Observed state of the keyspace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyspaceStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The URL for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The address of the Service behind the endpoint, for clients that cannot resolve the names of Services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Name of its Volume, which is also its name for `kubectl holdfast keyspace`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The limit that is in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Quantity>,
    /// How much of that limit its keys, values and history take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_percent: Option<i32>,
    /// Names of the Secrets for its clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Ready, Reconciling, Stalled and Degraded; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

pub(crate) fn default_class() -> String {
    "holdfast".to_owned()
}
