//! VolumeBackupSchedule: makes, deletes and tests the backups of claims.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Consistency;

/// Makes, deletes and tests backups of claims. Deleting this object deletes no backup.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "VolumeBackupSchedule",
    namespaced,
    category = "holdfast",
    status = "VolumeBackupScheduleStatus",
    derive = "PartialEq",
    doc = "Makes, deletes and tests backups of claims. Deleting this object deletes no backup.",
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Store", type_ = "string", json_path = ".spec.store"),
    printcolumn(name = "Protected", type_ = "string", json_path = r#".status.conditions[?(@.type=="Protected")].status"#),
    printcolumn(name = "Tested", type_ = "string", json_path = r#".status.conditions[?(@.type=="RestoreTested")].status"#),
    printcolumn(name = "Next", type_ = "string", json_path = ".status.nextTime"),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Protected")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63").message("the name of a schedule has at most 63 characters, because it is the value of a label"),
)]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackupScheduleSpec {
    /// Name of the BackupStore.
    #[schemars(length(min = 1, max = 40))]
    pub store: String,
    /// Selects claims of this namespace by their labels. Default: all that are volumes of Holdfast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<LabelSelector>,
    /// `keyspace/NAME`, `tables/NAME`, or in the namespace of the StorageCluster `s3/NAME`: selects only the claims of that
    /// Keyspace, TableStore or S3Store, also those that it gets later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 80))]
    pub service: Option<String>,
    /// When to make backups: five fields as for a CronJob, or `@hourly`, `@daily`, `@weekly` or `@monthly`. The first
    /// backup of a claim begins at once, and so does one that was missed.
    #[schemars(length(min = 1, max = 200))]
    pub schedule: String,
    /// Time zone of the schedules and of `keep`, such as `Europe/Berlin`. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Which backups of each claim are kept. The others that this schedule has made are deleted after each new one.
    #[x_kube(validation = Rule::new("has(self.last) || has(self.hourly) || has(self.daily) || has(self.weekly) || has(self.monthly)").message("give at least one of last, hourly, daily, weekly and monthly"))]
    pub keep: Keep,
    /// Whether the backups of all selected claims, at most 64, show the same instant. Those of an S3Store or a TableStore
    /// always do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub together: bool,
    /// What is done before each snapshot; see `spec.consistency` of a VolumeBackup.
    #[serde(default)]
    pub consistency: Consistency,
    /// Restores the newest backup of each claim to a temporary volume, and checks that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_test: Option<RestoreTestSchedule>,
    /// While this is true, no backups and no tests begin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspend: bool,
}

/// A backup is kept if any rule keeps it. Periods without a backup do not count.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Keep {
    /// Keeps this many of the newest backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub last: Option<i32>,
    /// Keeps the last backup of each hour, for this many hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub hourly: Option<i32>,
    /// Keeps the last backup of each day, for this many days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub daily: Option<i32>,
    /// Keeps the last backup of each week, for this many weeks. Weeks begin on Monday.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub weekly: Option<i32>,
    /// Keeps the last backup of each month, for this many months.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub monthly: Option<i32>,
    /// Deletes the backups of a claim that was deleted, replaced or is no longer selected, once the newest backup of the
    /// schedule is this many days later than the last of them. Default: they stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10000))]
    pub former_claim_days: Option<i32>,
}

/// When backups are tested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreTestSchedule {
    /// As `schedule` for backups. The first backup of a claim is tested at once.
    #[schemars(length(min = 1, max = 200))]
    pub schedule: String,
}

/// Observed state of the schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackupScheduleStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the next backups begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_time: Option<Time>,
    /// The selected claims.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<ClaimProtection>,
    /// Ready, Protected and RestoreTested; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// The backups of one claim.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClaimProtection {
    /// Name of the claim.
    pub name: String,
    /// Since when the schedule selects the claim.
    pub since: Time,
    /// Name of the claim's newest complete VolumeBackup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<String>,
    /// The instant that the claim's newest complete backup shows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup_time: Option<Time>,
    /// Whether the claim has missed two scheduled backups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overdue: bool,
    /// The VolumeBackup after which `keep` was last applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pruned_after: Option<String>,
    /// The last restore test that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_test: Option<RestoreTest>,
}

/// A restore test that has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreTest {
    /// Name of the VolumeBackup.
    pub backup: String,
    /// When the test began.
    pub time: Time,
    /// `Passed`; `OnlyRead` if the cluster had no space for a volume; or `Failed`.
    pub result: RestoreTestResult,
    /// What was checked, or what failed.
    pub message: String,
}

/// How a restore test ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum RestoreTestResult {
    /// The backup was restored and checked.
    Passed,
    /// The backup was read and has its hashes.
    OnlyRead,
    /// The backup was not restored, or has errors.
    #[default]
    Failed,
}
