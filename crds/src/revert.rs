//! VolumeRevert: gives a claim the content of one of its snapshots.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

/// Gives a claim the content of one of its snapshots, once. Deleting this object before it is ready cancels that.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "VolumeRevert",
    namespaced,
    category = "holdfast",
    status = "VolumeRevertStatus",
    derive = "PartialEq",
    doc = "Gives a claim the content of one of its snapshots, once. Deleting this object before it is ready cancels that.",
    printcolumn(name = "Claim", type_ = "string", json_path = ".spec.claim"),
    printcolumn(name = "Snapshot", type_ = "string", json_path = ".spec.volumeSnapshot"),
    printcolumn(name = "State", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].message"#,
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct VolumeRevertSpec {
    /// Name of the claim; immutable. The revert waits up to an hour until no pod uses it.
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("a VolumeRevert cannot be changed: create another one"))]
    pub claim: String,
    /// Name of a VolumeSnapshot of that claim; immutable.
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("a VolumeRevert cannot be changed: create another one"))]
    pub volume_snapshot: String,
}

/// Observed state of the revert.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeRevertStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of the Volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The snapshot of that volume with its content before the revert. It is deleted after a day, or with this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_snapshot: Option<String>,
    /// Ready, Reconciling and Stalled; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}
