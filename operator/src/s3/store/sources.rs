//! [`Source`]: what a claim of a new S3Store begins with. Pure.

use std::collections::BTreeMap;

use holdfast_crds::names::GROUP;
use holdfast_crds::{Drill, VolumeBackup, quantity};
use holdfast_reasons::{Obstacle, Reason};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::objects::part_of_claim;

#[derive(Debug)]
pub struct Source {
    /// The `dataSourceRef` of the claim.
    pub reference: Value,
    pub bytes: u64,
}

/// The backups by their parts. Those of different instants would give an index that names data which is not there.
pub fn of_backups(backups: &[VolumeBackup]) -> Result<Vec<Source>, Obstacle> {
    let invalid = |why: &str| {
        Obstacle::new(Reason::InvalidSpec, format!("spec.source: {why}; delete this object, and name other backups"))
    };
    let mut parts = BTreeMap::new();
    let mut groups = Vec::new();
    for backup in backups {
        let name = backup.name_any();
        let status = backup.status.clone().unwrap_or_default();
        let size = status
            .size
            .as_ref()
            .and_then(|size| quantity::bytes(size).ok())
            .filter(|_| status.completion_time.is_some());
        let size = size
            .ok_or_else(|| Obstacle::new(Reason::ClaimPending, format!("the VolumeBackup {name} is not complete")))?;
        let claim = status.claim.unwrap_or_default();
        let (store, part) =
            part_of_claim(&claim).ok_or_else(|| invalid(&format!("{name} is no backup of a claim of a store")))?;
        parts.insert(
            part,
            Source { reference: json!({ "apiGroup": GROUP, "kind": "VolumeBackup", "name": name }), bytes: size },
        );
        groups.push((store.to_owned(), status.snapshot_id.and_then(|id| Some(id.split_once('@')?.1.to_owned()))));
    }
    groups.dedup();
    if !matches!(groups[..], [(_, Some(_))]) {
        return Err(invalid(
            "the backups are not of one store and one instant, as those of one time of a schedule are",
        ));
    }
    if !parts.keys().copied().eq(0..backups.len()) {
        return Err(invalid("the backup of a claim is missing, or given twice"));
    }
    Ok(parts.into_values().collect())
}

/// The claims of the drill `STORE/DRILL`, by their parts. `claim_bytes`: the sizes of the claims of drills.
pub fn of_drill(named: &str, drills: &[Drill], claim_bytes: &BTreeMap<String, u64>) -> Result<Vec<Source>, Obstacle> {
    let (store, name) = named.split_once('/').unwrap_or_default();
    let pending = || {
        let message = format!(
            "spec.source: no drill {name} with all claims of the S3Store {store} is ready; set spec.drill of its VolumeMirror"
        );
        Obstacle::new(Reason::ClaimPending, message)
    };
    let mut parts = BTreeMap::new();
    for claim in drills.iter().filter(|drill| drill.name == name && drill.ready).flat_map(|drill| &drill.claims) {
        if let Some((_, part)) = part_of_claim(&claim.member).filter(|(other, _)| *other == store) {
            let reference = json!({ "kind": "PersistentVolumeClaim", "name": claim.name });
            parts.insert(part, Source { reference, bytes: *claim_bytes.get(&claim.name).ok_or_else(pending)? });
        }
    }
    if parts.len() < 2 || !parts.keys().copied().eq(0..parts.len()) {
        return Err(pending());
    }
    Ok(parts.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::s3::parsed;

    #[test]
    fn only_the_backups_of_all_claims_at_one_instant_are_a_source() {
        let backup = |part: u8, group: &str| {
            let claim = format!("old-s3-{part}");
            let snapshot = format!("volume-{part}@{group}");
            let status = json!({ "claim": claim, "snapshotId": snapshot, "size": "1Ki", "completionTime": "2026-01-01T00:00:00Z" });
            parsed::<VolumeBackup>(&format!("of-{part}"), &json!({ "store": "far" }), &status)
        };
        let sources = of_backups(&[backup(1, "a"), backup(0, "a")]).unwrap();
        assert!(sources.iter().map(|source| &source.reference["name"]).eq(&["of-0", "of-1"]));
        assert_eq!(sources[0].bytes, 1024);
        for wrong in
            [[backup(0, "a"), backup(1, "b")], [backup(0, "a"), backup(2, "a")], [backup(0, "a"), backup(0, "a")]]
        {
            assert_eq!(of_backups(&wrong).unwrap_err().reason, Reason::InvalidSpec);
        }
    }
}
