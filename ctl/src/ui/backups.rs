//! The backups of the console's store.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use holdfast_backup_mover::{BackupStore, ListedBackup};
use holdfast_console_server::{Backup, BackupState};

/// Returns them by their identifiers, and the bytes that they take.
pub async fn list(store: &BackupStore, location: &str) -> Result<(BTreeMap<String, Backup>, u64)> {
    let (mut backups, mut stored_bytes) = (BTreeMap::new(), 0);
    for line in store.lines().await? {
        let damaged = store.damaged(line).await?;
        for listed in store.list(line).await? {
            backups.insert(listed.id.to_string(), backup(&listed, damaged.contains(&listed.id), location));
        }
        stored_bytes += store.pack_bytes(line).await?;
    }
    Ok((backups, stored_bytes))
}

fn backup(listed: &ListedBackup, is_damaged: bool, location: &str) -> Backup {
    let time = |unix_ms| Some(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms));
    let unfinished = Backup {
        name: listed.id.to_string(),
        namespace: None,
        source: String::new(),
        volume_id: listed.line.to_string(),
        store: location.to_owned(),
        taken: time(listed.id.unix_ms()),
        size_bytes: 0,
        is_block: false,
        state: BackupState::Unfinished { done_bytes: 0 },
    };
    match &listed.state {
        holdfast_backup_mover::BackupState::Unfinished => unfinished,
        holdfast_backup_mover::BackupState::Unreadable(error) => {
            Backup { state: BackupState::Failed(error.to_string()), ..unfinished }
        }
        holdfast_backup_mover::BackupState::Complete(summary) => Backup {
            source: summary.volume_name.clone(),
            volume_id: summary.volume_id.to_string(),
            taken: time(summary.snapshot_unix_ms),
            size_bytes: summary.size_bytes,
            state: match is_damaged {
                true => BackupState::Failed("holdfast backup verify has found it damaged".to_owned()),
                false => BackupState::Complete,
            },
            ..unfinished
        },
    }
}
