//! VolumeMirror: keeps a copy of claims in a second Kubernetes cluster, which can take over.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Consistency;

/// Keeps a copy of claims at a second site, which has a VolumeMirror with the same namespace, name and backup store.
/// Deleting this object deletes no member.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "VolumeMirror",
    namespaced,
    category = "holdfast",
    status = "VolumeMirrorStatus",
    derive = "PartialEq",
    doc = "Keeps a copy of claims at a second site, which has a VolumeMirror with the same namespace, name and backup store. Deleting this object deletes no member.",
    printcolumn(name = "Role", type_ = "string", json_path = ".status.role"),
    printcolumn(name = "Term", type_ = "integer", json_path = ".status.term"),
    printcolumn(name = "Lag", type_ = "date", json_path = ".status.pointTime"),
    printcolumn(name = "State", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Store", type_ = "string", json_path = ".spec.store", priority = 1),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63").message("the name of a mirror has at most 63 characters, because it is the value of a label"),
)]
#[serde(rename_all = "camelCase")]
pub struct VolumeMirrorSpec {
    /// Name of the BackupStore; immutable. At both sites it has to lead to the same store.
    #[schemars(length(min = 1, max = 40))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the store of a mirror cannot be changed: delete the VolumeMirror at both sites, and create it again"))]
    pub store: String,
    /// What this site is to be. A change from `Primary` waits until no pod uses a member, and one to `Primary` until the
    /// other site has become a standby.
    pub role: MirrorRole,
    /// Selects 1 to 64 claims of this namespace by their labels; the same at both sites. Default: all that are volumes of
    /// Holdfast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<LabelSelector>,
    /// `keyspace/NAME`, `tables/NAME`, or in the namespace of the StorageCluster `s3/NAME`: selects only the claims of that
    /// Keyspace, TableStore or S3Store, also those that it gets later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 80))]
    pub service: Option<String>,
    /// Time between two points, from `10s` to `24h`; the same at both sites. Default: `5m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32))]
    pub interval: Option<String>,
    /// What is done before each point; see `spec.consistency` of a VolumeBackup.
    #[serde(default)]
    pub consistency: Consistency,
    /// StorageClass of the claims that the mirror creates at this site. Default: that of each claim at the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_class_name: Option<String>,
    /// With the role `Primary`: do not wait for the other site, and lack what it has written after its last point. It has
    /// to be `status.term`, so a manifest that is applied again later forces nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub take_over_after: Option<i64>,
    /// With the role `Standby`: follow the primary although this site has diverged. Its own writes stay as `status.kept`
    /// says. It has to be `status.term`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub resync_after: Option<i64>,
    /// Creates a claim `CLAIM-DRILL` for each member, with a clone of the last point. These claims are deleted when the
    /// field is removed or changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 20), regex(pattern = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub drill: Option<String>,
}

/// What a site is to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MirrorRole {
    /// Pods use the claims.
    Primary,
    /// The claims follow those of the primary, and no pod can use them.
    #[default]
    Standby,
}

/// What a site is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MirrorStanding {
    /// Pods can use the claims.
    Primary,
    /// The claims follow those of the primary.
    Standby,
    /// The claims can neither be used, nor are they overwritten.
    Fenced,
}

/// Observed state of the mirror at this site.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeMirrorStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// What this site is now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = crate::schema::keep_description)]
    pub role: Option<MirrorStanding>,
    /// The number of times that a site has become primary, as far as this site knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<i64>,
    /// `status.clusterId` of the StorageCluster that is primary. Absent if there is none, or the store does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<String>,
    /// The instant of the last point that this site has committed, or has received whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point_time: Option<Time>,
    /// What this site has sent to the store for its last point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point_size: Option<Quantity>,
    /// The members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<String>,
    /// Claims that the mirror holds although the last point does not have them. They can be deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_claims: Vec<String>,
    /// What this site has written and a later primary lacked. It stays until a person deletes it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<KeptData>,
    /// `spec.resyncAfter`, once the site has followed with it. It then approves no further divergence, until it is removed
    /// and set again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resynced_after: Option<i64>,
    /// The drill of `spec.drill`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<Drill>,
    /// Ready, Diverged and Degraded; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// A member as it was when its site was fenced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeptData {
    /// Name of the claim.
    pub claim: String,
    /// As `VOLUME@SNAPSHOT`.
    pub snapshot: String,
    /// The backup of that snapshot, for `spec.existing` of a VolumeBackup.
    pub backup_id: String,
}

/// Clones of one point.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Drill {
    /// As in the spec.
    pub name: String,
    /// Whether all its claims have their volumes.
    pub ready: bool,
    /// One for each member.
    pub claims: Vec<DrillClaim>,
}

/// The clone of one member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrillClaim {
    /// Name of the new claim.
    pub name: String,
    /// Name of the claim of the member.
    pub member: String,
    /// Identifier of the snapshot that it is cloned from.
    pub snapshot: String,
}
