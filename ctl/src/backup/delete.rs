//! `holdfast backup delete`.

use anyhow::{Result, ensure};
use holdfast_backup_mover::{BackupStore, Error};
use holdfast_backup_repository::{BackupId, Deletion};
use serde_json::json;

use super::set::Set;
use crate::args::Format;
use crate::output::print_result;

pub async fn run(store: &BackupStore, backup: BackupId, format: Format) -> Result<()> {
    let set = Set::find(store, backup).await?;
    let mut backups = Vec::new();
    if set.size > 1 && backup == set.first {
        // The second one is last, so that a repetition of this command still finds the set.
        for member in [0].into_iter().chain((1..set.size).rev()).map(|part| set.backup_of(part)) {
            match store.find(member).await {
                Err(Error::UnknownBackup { .. }) => {}
                line => backups.push((line?, member)),
            }
        }
    } else {
        ensure!(
            set.size == 1 || Set::of_complete(store, set.first).await?.is_none(),
            "this is a part of the backup of a store; delete all parts with: holdfast backup delete {}",
            set.first
        );
        backups.push((store.find(backup).await?, backup));
    }
    let mut waits_for = None;
    for (line, backup) in backups {
        if let Deletion::WaitsFor(run) = store.delete(line, backup).await? {
            waits_for = Some(run.to_string());
        }
    }
    let when =
        waits_for.as_ref().map(|run| format!(", once the backup {run} is complete or deleted")).unwrap_or_default();
    let message = format!("deleted; two runs of `holdfast backup sweep`, a day apart, free its space{when}");
    print_result(format, &message, &json!({ "deleted": backup.to_string(), "waitsFor": waits_for }))
}
