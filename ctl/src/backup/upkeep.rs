//! `holdfast backup verify` and `sweep`. Both go on with the next line of backups after one has failed.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_backup_cluster::unix_ms;
use holdfast_backup_mover::{BackupStore, Damage, Depth, Error, Locked, Verified};
use holdfast_backup_repository::BackupId;
use holdfast_types::id::VolumeId;
use holdfast_types::units::format_size;
use serde_json::{Value, json};

use crate::args::Format;
use crate::output::{print_error, print_json, print_line, print_result};
use crate::progress;

/// The lines for which a step has failed.
#[derive(Default)]
struct Failures(usize);

impl Failures {
    /// Fails only if the whole store does.
    async fn note<T>(&mut self, store: &BackupStore, line: VolumeId, result: Result<T, Error>) -> Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if matches!(error, Error::ReadOnly { .. }) || !store.answers().await => Err(error.into()),
            Err(error) => {
                print_error(&format!("the backups of volume {line}: {error}"));
                self.0 += 1;
                Ok(None)
            }
        }
    }
}

pub async fn verify(store: &Arc<BackupStore>, depth: Depth, format: Format) -> Result<()> {
    let keys = store.check_keys().await?;
    keys.iter().for_each(|problem| print_error(&format!("warning: {problem}")));
    let (lines, mut total_bytes) = (store.lines().await?, 0);
    for line in &lines {
        // The check of that line reports the failure.
        total_bytes += store.pack_bytes(*line).await.unwrap_or(0);
    }
    let (mut all, mut failures, done_bytes) = (Verified::default(), Failures::default(), AtomicU64::new(0));
    let check = async {
        for line in lines {
            let verified = holdfast_backup_mover::verify(store, line, depth, &done_bytes).await;
            let Some(verified) = failures.note(store, line, verified).await? else { continue };
            all.backups += verified.backups;
            all.pack_bytes += verified.pack_bytes;
            all.damage.extend(verified.damage);
        }
        anyhow::Ok(())
    };
    progress::show("checking", &done_bytes, total_bytes, check).await?;
    print_verified(&all, format)?;
    let journals = store.check_journals().await?;
    journals.iter().for_each(|problem| print_error(&problem.to_string()));
    ensure!(
        all.damage.is_empty(),
        "the store has lost data; create new backups of these volumes, which will not depend on it; `holdfast backup \
         restore --skip-damaged` restores the rest of an old one"
    );
    ensure!(failures.0 == 0, "the backups of {} volumes could not be checked", failures.0);
    ensure!(journals.is_empty(), "the journals of {} mirrors cannot be read", journals.len());
    ensure!(keys.iter().all(|problem| problem.is_repaired), "the store has lost the object of a key");
    Ok(())
}

fn print_verified(all: &Verified, format: Format) -> Result<()> {
    let names = |damage: &Damage| damage.backups.iter().map(BackupId::to_string).collect::<Vec<_>>();
    if format.json {
        let damage =
            all.damage.iter().map(|found| json!({ "problem": found.cause.to_string(), "backups": names(found) }));
        return print_json(
            &json!({ "backups": all.backups, "storedBytes": all.pack_bytes, "damage": damage.collect::<Value>() }),
        );
    }
    all.damage.iter().for_each(|found| print_line!("{}; it is used by {}", found.cause, names(found).join(", ")));
    let (size, damaged) = (format_size(all.pack_bytes), all.damage.len());
    print_line!("checked {} backups, which use {size}; {damaged} objects are damaged", all.backups);
    Ok(())
}

pub async fn sweep(store: &BackupStore, grace: Duration, format: Format) -> Result<()> {
    let (mut freed, mut waiting, mut all_locked) = (0, 0, Locked::default());
    let (mut not_locked, mut not_swept) = (Failures::default(), Failures::default());
    for line in store.lines().await? {
        let locked = not_locked.note(store, line, store.lock(line, None, unix_ms()).await).await?;
        all_locked.in_other_mode += locked.unwrap_or_default().in_other_mode;
        let sweep = async {
            let swept = store.sweep(line, unix_ms(), grace).await?;
            for backup in store.cancel_abandoned(line, |_| false).await? {
                eprintln!("cancelled the backup {backup}, which has written nothing for a week");
            }
            Ok(swept)
        };
        let swept = not_swept.note(store, line, sweep.await).await?.unwrap_or_default();
        freed += swept.deleted.values().sum::<u64>();
        waiting += swept.waiting.values().sum::<u64>();
    }
    all_locked.warning().inspect(|warning| print_error(&format!("warning: {warning}")));
    let message =
        format!("freed {}; {} more are unused, and wait for a later sweep", format_size(freed), format_size(waiting));
    print_result(format, &message, &json!({ "freedBytes": freed, "waitingBytes": waiting }))?;
    ensure!(not_locked.0 == 0, "the backups of {} volumes were not locked completely", not_locked.0);
    ensure!(not_swept.0 == 0, "the backups of {} volumes were not swept", not_swept.0);
    Ok(())
}
