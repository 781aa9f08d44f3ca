//! [`Source`]: what a claim of a new store begins with. Pure, except for [`read`].

pub mod read;

use std::collections::BTreeMap;

use holdfast_crds::names::GROUP;
use holdfast_crds::{Drill, VolumeBackup, quantity};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::parts::part_of_claim;

#[derive(Debug)]
pub struct Source {
    /// The `dataSourceRef` of the claim.
    pub reference: Value,
    pub bytes: u64,
}

/// In the order of their parts.
pub type Sources = Result<Vec<Source>, Obstacle>;

/// A backup or a snapshot.
struct ClaimCopy {
    source: Source,
    claim: String,
    /// The same for all copies of one instant.
    instant: Option<String>,
}

fn of_backups(kind: Kind, backups: &[VolumeBackup]) -> Sources {
    let mut copies = Vec::new();
    for backup in backups {
        let name = backup.name_any();
        let status = backup.status.clone().unwrap_or_default();
        let size = status.size.filter(|_| status.completion_time.is_some());
        let Some(bytes) = size.and_then(|size| quantity::bytes(&size).ok()) else {
            return Err(Obstacle::new(Reason::ClaimPending, format!("the VolumeBackup {name} is not complete")));
        };
        copies.push(ClaimCopy {
            source: Source { reference: json!({ "apiGroup": GROUP, "kind": "VolumeBackup", "name": name }), bytes },
            claim: status.claim.unwrap_or_default(),
            instant: status.snapshot_id.and_then(|id| Some(id.split_once('@')?.1.to_owned())),
        });
    }
    by_parts(kind, copies, "backup", "one time of a schedule")
}

fn of_snapshots(kind: Kind, snapshots: &[DynamicObject]) -> Sources {
    let mut copies = Vec::new();
    for snapshot in snapshots {
        let name = snapshot.name_any();
        let status = &snapshot.data["status"];
        let size = status["restoreSize"].as_str().filter(|_| status["readyToUse"] == true);
        let Some(bytes) = size.and_then(|size| quantity::bytes(&Quantity(size.into())).ok()) else {
            return Err(Obstacle::new(Reason::ClaimPending, format!("the VolumeSnapshot {name} is not ready")));
        };
        let reference = json!({ "apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": name });
        copies.push(ClaimCopy {
            source: Source { reference, bytes },
            claim: snapshot.data["spec"]["source"]["persistentVolumeClaimName"].as_str().unwrap_or_default().to_owned(),
            instant: status["volumeGroupSnapshotName"].as_str().map(str::to_owned),
        });
    }
    by_parts(kind, copies, "snapshot", "one VolumeGroupSnapshot")
}

/// With copies of different instants, one part would name data that another one lacks. `noun` and `group` are for messages.
fn by_parts(kind: Kind, copies: Vec<ClaimCopy>, noun: &str, group: &str) -> Sources {
    let invalid = |why: String| {
        Obstacle::new(Reason::InvalidSpec, format!("spec.source: {why}; delete this object, and name other {noun}s"))
    };
    let count = copies.len();
    let mut parts = BTreeMap::new();
    let mut groups = Vec::new();
    for ClaimCopy { source, claim, instant } in copies {
        let Some((store, part)) = part_of_claim(kind, &claim) else {
            return Err(invalid(format!(
                "{} is no {noun} of a claim of a store of this kind",
                source.reference["name"]
            )));
        };
        parts.insert(part, source);
        groups.push((store.to_owned(), instant));
    }
    groups.dedup();
    if count != 1 && !matches!(groups[..], [(_, Some(_))]) {
        return Err(invalid(format!("the {noun}s are not of one store and one instant, as those of {group} are")));
    }
    if !parts.keys().copied().eq(0..count) {
        return Err(invalid(format!("the {noun} of a claim is missing, or given twice")));
    }
    Ok(parts.into_values().collect())
}

/// The claims of the drill `STORE/DRILL`, by their parts. `claim_bytes`: the sizes of the claims of drills.
fn of_drill(kind: Kind, named: &str, drills: &[Drill], claim_bytes: &BTreeMap<String, u64>) -> Sources {
    let (store, name) = named.split_once('/').unwrap_or_default();
    let pending = || {
        let message = format!(
            "spec.source: no drill {name} with all claims of the store {store} is ready; set spec.drill of its VolumeMirror"
        );
        Obstacle::new(Reason::ClaimPending, message)
    };
    let mut parts = BTreeMap::new();
    for claim in drills.iter().filter(|drill| drill.name == name && drill.ready).flat_map(|drill| &drill.claims) {
        if let Some((_, part)) = part_of_claim(kind, &claim.member).filter(|(other, _)| *other == store) {
            let reference = json!({ "kind": "PersistentVolumeClaim", "name": claim.name });
            parts.insert(part, Source { reference, bytes: *claim_bytes.get(&claim.name).ok_or_else(pending)? });
        }
    }
    // An S3 store has a data volume beside its index.
    let parts_min = if kind == Kind::S3Store { 2 } else { 1 };
    if parts.len() < parts_min || !parts.keys().copied().eq(0..parts.len()) {
        return Err(pending());
    }
    Ok(parts.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::parsed;

    #[test]
    fn only_the_backups_of_all_claims_at_one_instant_are_a_source() {
        let backup = |part: u8, group: &str| {
            let claim = format!("old-s3-{part}");
            let snapshot = format!("volume-{part}@{group}");
            let status = json!({ "claim": claim, "snapshotId": snapshot, "size": "1Ki", "completionTime": "2026-01-01T00:00:00Z" });
            parsed::<VolumeBackup>(&format!("of-{part}"), &json!({ "store": "far" }), &status)
        };
        let sources = of_backups(Kind::S3Store, &[backup(1, "a"), backup(0, "a")]).unwrap();
        assert!(sources.iter().map(|source| &source.reference["name"]).eq(&["of-0", "of-1"]));
        assert_eq!(sources[0].bytes, 1024);
        for wrong in
            [[backup(0, "a"), backup(1, "b")], [backup(0, "a"), backup(2, "a")], [backup(0, "a"), backup(0, "a")]]
        {
            assert_eq!(of_backups(Kind::S3Store, &wrong).unwrap_err().reason, Reason::InvalidSpec);
        }
    }

    #[test]
    fn several_snapshots_are_a_source_only_if_they_are_of_one_group() {
        let count_of = |groups: &[Option<&str>]| {
            let snapshot = |(part, group)| {
                let spec = json!({ "source": { "persistentVolumeClaimName": format!("old-tables-{part}") } });
                let status = json!({ "readyToUse": true, "restoreSize": "1Gi", "volumeGroupSnapshotName": group });
                parsed("snapshot", &spec, &status)
            };
            let snapshots: Vec<_> = groups.iter().enumerate().map(snapshot).collect();
            of_snapshots(Kind::TableStore, &snapshots).ok().map(|sources| sources.len())
        };
        assert_eq!(count_of(&[None]), Some(1));
        assert_eq!(count_of(&[Some("a"), Some("a")]), Some(2));
        assert_eq!(count_of(&[Some("a"), Some("b")]), None);
        assert_eq!(count_of(&[None, None]), None);
    }
}
