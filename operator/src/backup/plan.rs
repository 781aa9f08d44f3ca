//! Decides the next step of a VolumeBackup. Pure.

use std::sync::Arc;

use holdfast_crds::names::BACKUP_ID;
use holdfast_crds::{BackupStore, VolumeBackup};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use kube::ResourceExt as _;

use crate::recorded;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Take the snapshot, and choose the identifier.
    Begin,
    /// Write `LINE/IDENTIFIER` into the annotation.
    Record(String),
    /// This backup can build on that of the named object when it is complete.
    WaitFor(String),
    Copy {
        id: String,
        snapshot_id: String,
    },
    /// Read a complete backup from the store. `line` may be empty.
    Find {
        line: String,
        id: String,
    },
}

/// `others` returns all VolumeBackups, and is called only for one that is being copied.
pub fn plan(backup: &VolumeBackup, others: impl FnOnce() -> Vec<Arc<VolumeBackup>>) -> Step {
    let status = backup.status.clone().unwrap_or_default();
    let Some(id) = status.backup_id else {
        let Some(existing) = existing(backup).map(str::to_ascii_lowercase) else { return Step::Begin };
        let (line, id) = existing.split_once('/').unwrap_or(("", &existing));
        return Step::Find { line: line.into(), id: id.into() };
    };
    let line = status.line.unwrap_or_default();
    let fact = format!("{line}/{id}");
    if backup.spec.existing.is_none() && recorded::get(backup, BACKUP_ID) != Some(&fact) {
        return Step::Record(fact);
    }
    if !writes(backup) {
        return Step::Find { line, id };
    }
    let snapshot_id = status.snapshot_id.unwrap_or_default();
    let is_earlier = |other: &Arc<VolumeBackup>| {
        let of = other.status.as_ref().and_then(|status| status.snapshot_id.as_deref());
        let is_same = other.spec.store == backup.spec.store && of.map(volume_of) == Some(volume_of(&snapshot_id));
        is_same && other.is_under_way() && other.backup_id().is_some_and(|other| *other < *id)
    };
    match others().into_iter().filter(is_earlier).map(|other| other.name_any()).min() {
        Some(earlier) => Step::WaitFor(earlier),
        None => Step::Copy { id, snapshot_id },
    }
}

/// Whether the backup is still to be made.
pub fn writes(backup: &VolumeBackup) -> bool {
    let is_complete = backup.status.as_ref().is_some_and(|status| status.completion_time.is_some());
    !is_complete && existing(backup).is_none()
}

/// The backup that the spec names, or that the object stood for before it lost its status.
fn existing(backup: &VolumeBackup) -> Option<&str> {
    let recovered = recorded::recover(backup, BACKUP_ID).filter(|_| backup.backup_id().is_none());
    backup.spec.existing.as_deref().or(recovered)
}

/// Whether an object in `namespace` may be restored from a backup that was found. `own`: the namespace of the
/// StorageCluster.
pub fn check_found(found: &v1::Backup, store: &BackupStore, namespace: &str, own: &str) -> Result<(), Obstacle> {
    let is_of_namespace = found.claim.as_ref().is_some_and(|claim| claim.namespace == namespace);
    if !is_of_namespace && own != namespace && !store.spec.restore_across_namespaces {
        let name = store.name_any();
        let message = format!(
            "the backup is not of this namespace, and the BackupStore {name} lacks spec.restoreAcrossNamespaces"
        );
        return Err(Obstacle::new(Reason::StoreForbidden, message));
    }
    if store.status.as_ref().is_some_and(|status| status.damaged_backups.contains(&found.backup_id)) {
        return Err(Obstacle::new(
            Reason::BackupDamaged,
            "the store has lost data of this backup; restore another one",
        ));
    }
    Ok(())
}

pub fn volume_of(snapshot_id: &str) -> &str {
    snapshot_id.split('@').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use holdfast_crds::{VolumeBackupSpec, VolumeBackupStatus};

    use super::*;

    #[test]
    fn an_object_without_its_status_finds_its_backup_and_a_copy_of_it_makes_a_new_one() {
        let mut backup = VolumeBackup::new("monday", VolumeBackupSpec::default());
        assert_eq!(plan(&backup, Vec::new), Step::Begin);
        let (line, backup_id, snapshot_id) = (Some("line".into()), Some("id".into()), Some("volume@1".into()));
        backup.status = Some(VolumeBackupStatus { backup_id, line, snapshot_id, ..Default::default() });
        assert_eq!(plan(&backup, Vec::new), Step::Record("line/id".into()));
        backup.annotations_mut().insert(BACKUP_ID.into(), "monday/line/id".into());
        assert_eq!(plan(&backup, Vec::new), Step::Copy { id: "id".into(), snapshot_id: "volume@1".into() });
        backup.status = None;
        assert_eq!(plan(&backup, Vec::new), Step::Find { line: "line".into(), id: "id".into() });
        backup.metadata.name = Some("tuesday".into());
        assert_eq!(plan(&backup, Vec::new), Step::Begin);
    }
}
