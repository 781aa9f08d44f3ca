//! VolumeBackup: one backup of one claim.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::condition;

/// One backup of a claim. Deleting this object does not delete the backup.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "VolumeBackup",
    namespaced,
    category = "holdfast",
    status = "VolumeBackupStatus",
    derive = "PartialEq",
    doc = "One backup of a claim. Deleting this object does not delete the backup.",
    printcolumn(name = "Claim", type_ = "string", json_path = ".status.claim"),
    printcolumn(name = "Store", type_ = "string", json_path = ".spec.store"),
    printcolumn(name = "State", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Size", type_ = "string", json_path = ".status.size"),
    printcolumn(name = "Sent", type_ = "string", json_path = ".status.sent"),
    printcolumn(name = "Taken", type_ = "date", json_path = ".status.snapshotTime"),
    printcolumn(name = "Backup", type_ = "string", json_path = ".status.backupId", priority = 1),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].message"#,
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("[has(self.claim), has(self.volumeSnapshot), has(self.existing)].exists_one(x, x)").message("a backup has one source: give exactly one of claim, volumeSnapshot and existing"),
    validation = Rule::new("!has(self.group) || has(self.claim) && self.claim in self.group.claims").message("a group must contain the claim of the backup"),
    validation = Rule::new("self == oldSelf").message("a backup cannot be changed: create another one"),
)]
pub struct VolumeBackupSpec {
    /// Name of the BackupStore.
    #[schemars(length(min = 1, max = 40))]
    pub store: String,
    /// Name of a claim in this namespace. A snapshot of it is taken and copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9][-.a-z0-9]*$"))]
    pub claim: Option<String>,
    /// Name of a VolumeSnapshot in this namespace, which is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9][-.a-z0-9]*$"))]
    pub volume_snapshot: Option<String>,
    /// A backup that is in the store already, to restore it: its identifier, or `LINE/IDENTIFIER`, which is found faster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^([-0-9a-fA-F]{36}/)?[0-9a-fA-F]{24}$"))]
    pub existing: Option<String>,
    /// What is done before the snapshot of a claim that is in use. `Sync`: its file system is flushed. `Freeze`: it also
    /// accepts no writes until the snapshot is taken, for ten seconds at most. `None`: nothing.
    #[serde(default)]
    pub consistency: Consistency,
    /// Makes backups of several claims show the same instant. Each claim needs a VolumeBackup with the same group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<BackupGroup>,
}

/// What is done before a snapshot is taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum Consistency {
    /// Nothing: the snapshot has the state after a loss of power.
    None,
    /// The file system is flushed.
    #[default]
    Sync,
    /// The file system is frozen.
    Freeze,
}

/// Backups that show the same instant.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupGroup {
    /// A name that no other group of this namespace has or had.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Names of all claims of the group.
    #[schemars(length(min = 1, max = 64), inner(length(max = 253), regex(pattern = r"^[a-z0-9][-.a-z0-9]*$")))]
    pub claims: Vec<String>,
}

/// Observed state of the backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackupStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Identifier of the backup in its store. Set once the snapshot is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_id: Option<String>,
    /// The backups that may share data with it: those of one volume with its clones and restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<String>,
    /// Name of the claim that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// `Filesystem` or `Block`, as in the claim that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_mode: Option<String>,
    /// The StorageClass, access modes and labels that the claim had when the snapshot was taken; until the backup is
    /// complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_settings: Option<ClaimSettings>,
    /// Whether the volume was encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// The snapshot that is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_id: Option<String>,
    /// The instant that the backup shows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_time: Option<Time>,
    /// What was achieved of `spec.consistency`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = crate::schema::keep_description)]
    pub consistency: Option<Consistency>,
    /// Size of the volume. A claim that is restored from the backup must have at least this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Quantity>,
    /// Progress of the backup, as the offset up to which the volume is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<Quantity>,
    /// When `done` last changed, to the minute; until the backup is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_time: Option<Time>,
    /// What the last attempt has sent to the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent: Option<Quantity>,
    /// Hash of the data. Backups with equal data in one store have the same hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_hash: Option<String>,
    /// When the backup was found complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<Time>,
    /// Ready, Reconciling and Stalled; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// What is needed to create a claim again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimSettings {
    /// Empty: none.
    pub storage_class: String,
    /// As in the claim.
    pub access_modes: Vec<String>,
    /// As in the claim.
    pub labels: BTreeMap<String, String>,
}

impl VolumeBackup {
    /// Whether its backup was complete, and is no longer in the store.
    pub fn has_vanished(&self) -> bool {
        let was_complete = self.status.as_ref().is_some_and(|status| status.completion_time.is_some());
        was_complete && self.holding(condition::STALLED).is_some_and(|stalled| stalled.reason == "BackupGone")
    }

    /// The condition of this type, if it is true.
    pub fn holding(&self, kind: &str) -> Option<&Condition> {
        condition::holding(&self.status.as_ref()?.conditions, kind)
    }

    /// What the condition Ready says.
    pub fn message(&self) -> &str {
        let mut conditions = self.status.iter().flat_map(|status| &status.conditions);
        let ready = conditions.find(|found| found.type_ == condition::READY);
        ready.map_or("the operator has not processed it yet", |ready| &ready.message)
    }

    pub fn backup_id(&self) -> Option<&str> {
        self.status.as_ref()?.backup_id.as_deref()
    }

    /// Whether it is still to be made, and nothing prevents that.
    pub fn is_under_way(&self) -> bool {
        let is_complete = self.status.as_ref().is_some_and(|status| status.completion_time.is_some());
        !is_complete && self.holding(condition::STALLED).is_none()
    }
}
