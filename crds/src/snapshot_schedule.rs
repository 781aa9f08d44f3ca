//! VolumeSnapshotSchedule: takes and deletes the snapshots of claims.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

/// Creates and deletes VolumeSnapshots of claims. Deleting this object deletes no snapshot.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "VolumeSnapshotSchedule",
    namespaced,
    category = "holdfast",
    status = "VolumeSnapshotScheduleStatus",
    derive = "PartialEq",
    doc = "Creates and deletes VolumeSnapshots of claims. Deleting this object deletes no snapshot.",
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Keep", type_ = "integer", json_path = ".spec.keep"),
    printcolumn(name = "Next", type_ = "string", json_path = ".status.nextTime"),
    printcolumn(name = "State", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63").message("the name of a schedule has at most 63 characters, because it is the value of a label"),
)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSnapshotScheduleSpec {
    /// Selects claims of this namespace by their labels. Default: all that are volumes of Holdfast, except ephemeral ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<LabelSelector>,
    /// `keyspace/NAME`: selects only the claim of that Keyspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 80))]
    pub service: Option<String>,
    /// When to take snapshots: five fields as for a CronJob, or `@hourly`, `@daily`, `@weekly` or `@monthly`. The first
    /// snapshot of a claim is taken at once, and so is one that was missed.
    #[schemars(length(min = 1, max = 200))]
    pub schedule: String,
    /// Time zone of the schedule, such as `Europe/Berlin`. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// How many ready snapshots of each claim are kept. A volume has at most 64 snapshots of all kinds.
    #[schemars(range(min = 1, max = 56))]
    pub keep: i32,
    /// While this is true, no snapshot is taken or deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspend: bool,
}

/// Observed state of the schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSnapshotScheduleStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the next snapshots are taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_time: Option<Time>,
    /// Ready, Reconciling and Stalled; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}
