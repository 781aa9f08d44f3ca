//! `holdfast backup list`.

use std::collections::BTreeSet;

use anyhow::Result;
use chrono::{DateTime, SecondsFormat};
use holdfast_backup_format::Summary;
use holdfast_backup_mover::{BackupState, BackupStore, ListedBackup};
use holdfast_backup_repository::BackupId;
use holdfast_service_names::Part;
use holdfast_types::units::format_size;
use serde_json::{Value, json};

use crate::args::Format;
use crate::output::{print_json, print_table};

pub async fn run(store: &BackupStore, volume: Option<&str>, format: Format) -> Result<()> {
    let (mut backups, mut damaged) = (Vec::new(), BTreeSet::new());
    for line in store.lines().await? {
        let listed = store.list(line).await?;
        let is_meant = |backup: &ListedBackup| match (&backup.state, volume) {
            (_, None) => true,
            (BackupState::Complete(of), Some(volume)) => {
                of.volume_name == volume
                    || name(of) == volume
                    || volume.parse() == Ok(of.volume_id)
                    || is_of_service(of, volume)
            }
            (_, Some(volume)) => volume.parse() == Ok(line),
        };
        // The volume of the others is unknown.
        if listed.iter().any(is_meant) {
            let is_listed =
                |backup: &ListedBackup| is_meant(backup) || !matches!(backup.state, BackupState::Complete(_));
            backups.extend(listed.into_iter().filter(is_listed));
            damaged.extend(store.damaged(line).await?);
        }
    }
    backups.sort_by_key(|backup| backup.id);
    if format.json {
        return print_json(&backups.iter().map(|backup| json_of(backup, &damaged)).collect());
    }
    let mut head = vec!["BACKUP", "VOLUME", "TAKEN", "SIZE", "STATE"];
    let mut rows: Vec<_> = backups.iter().map(|backup| row(backup, &damaged)).collect();
    if backups.iter().filter_map(cluster).collect::<BTreeSet<_>>().len() > 1 {
        head.push("CLUSTER");
        rows.iter_mut().zip(&backups).for_each(|(row, backup)| row.push(cluster(backup).unwrap_or("-").to_owned()));
    }
    print_table(&head, &rows);
    Ok(())
}

/// Of a service with several volumes, the backup of the first one stands for all.
fn is_of_service(summary: &Summary, text: &str) -> bool {
    let first_part = Part::of(&summary.labels).filter(|part| part.number == 0);
    first_part
        .is_some_and(|part| text == part.service || text.split_once('/') == Some((part.kind.command(), part.service)))
}

/// The storage cluster of the backup of a claim.
fn cluster(backup: &ListedBackup) -> Option<&str> {
    let BackupState::Complete(summary) = &backup.state else { return None };
    Some(&summary.claim.as_ref()?.cluster_id)
}

fn state_of_complete(backup: &ListedBackup, damaged: &BTreeSet<BackupId>) -> &'static str {
    if damaged.contains(&backup.id) { "damaged" } else { "complete" }
}

fn row(backup: &ListedBackup, damaged: &BTreeSet<BackupId>) -> Vec<String> {
    let unknown = |state: String| ("-".to_owned(), backup.id.unix_ms(), "-".to_owned(), state);
    let (volume, taken, size, state) = match &backup.state {
        BackupState::Complete(of) => {
            (name(of), of.snapshot_unix_ms, format_size(of.size_bytes), state_of_complete(backup, damaged).into())
        }
        BackupState::Unfinished => unknown("unfinished".into()),
        BackupState::Unreadable(error) => unknown(format!("unreadable: {error}")),
    };
    vec![backup.id.to_string(), volume, time(taken), size, state]
}

/// `NAMESPACE/CLAIM`, or the name of a volume without a claim.
fn name(summary: &Summary) -> String {
    summary
        .claim
        .as_ref()
        .map_or_else(|| summary.volume_name.clone(), |claim| format!("{}/{}", claim.namespace, claim.name))
}

/// In UTC, because a backup is chosen by the time of an incident.
pub fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or("-".into(), |time| time.to_rfc3339_opts(SecondsFormat::Secs, true))
}

fn json_of(backup: &ListedBackup, damaged: &BTreeSet<BackupId>) -> Value {
    let mut value = match &backup.state {
        BackupState::Complete(of) => json!({
            "state": state_of_complete(backup, damaged),
            "cluster": cluster(backup),
            "volume": of.volume_name,
            "volumeId": of.volume_id,
            "takenUnixMs": of.snapshot_unix_ms,
            "sizeBytes": of.size_bytes,
            "labels": of.labels,
            "encrypted": of.encrypted,
            "claim": of.claim.as_ref().map(|claim| json!({ "namespace": claim.namespace, "name": claim.name })),
        }),
        BackupState::Unfinished => json!({ "state": "unfinished" }),
        BackupState::Unreadable(error) => json!({ "state": "unreadable", "problem": error.to_string() }),
    };
    value["backup"] = backup.id.to_string().into();
    value["line"] = json!(backup.line);
    value
}
