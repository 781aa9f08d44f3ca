//! [`Set`]: the backups of all volumes of a service, of one instant.
//!
//! Each volume has an ordinary backup in its own line. Their identifiers differ only in the last byte, so each leads to
//! the others. That of part 0 stands for the set: it is made last, and deleted first.

use anyhow::{Context, Result};
use holdfast_backup_format::{Manifest, Summary};
use holdfast_backup_mover::{BackupStore, Error};
use holdfast_backup_repository::BackupId;
use holdfast_service_names::Part;
use holdfast_types::id::VolumeId;

/// A label of each backup in a set, with their number.
pub const SIZE_LABEL: &str = "holdfast.dev/backup-set-size";
/// In the name of a snapshot, it stands between the first backup and the size.
const SEPARATOR: &str = "-of-";

/// A backup that stands alone is a set of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Set {
    pub first: BackupId,
    pub size: u8,
}

/// A complete backup.
pub struct Stored {
    pub line: VolumeId,
    pub manifest: Manifest,
}

impl Set {
    pub fn of(backup: BackupId, summary: &Summary) -> Set {
        let size = summary.labels.get(SIZE_LABEL).and_then(|size| size.parse().ok());
        match size.zip(Part::of(&summary.labels)) {
            Some((size, part)) => Set { first: flip(backup, part.number), size },
            None => Set { first: backup, size: 1 },
        }
    }

    /// `None` if the backup is unknown, unfinished, deleted or damaged.
    pub async fn of_complete(store: &BackupStore, backup: BackupId) -> Result<Option<Set>, Error> {
        match Stored::read(store, backup).await {
            Ok(stored) => Ok(Some(Set::of(backup, &stored.manifest.summary))),
            Err(Error::UnknownBackup { .. } | Error::Unfinished { .. } | Error::Cancelled { .. }) => Ok(None),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Of a first backup that is not complete, the second one names the set.
    pub async fn find(store: &BackupStore, backup: BackupId) -> Result<Set, Error> {
        if let Some(set) = Set::of_complete(store, backup).await? {
            return Ok(set);
        }
        let of_second = Set::of_complete(store, flip(backup, 1)).await?;
        Ok(of_second.filter(|set| set.first == backup).unwrap_or(Set { first: backup, size: 1 }))
    }

    /// From the end of the name of a snapshot.
    pub fn parse(text: &str) -> Option<Set> {
        let (first, size) = text.split_once(SEPARATOR).unwrap_or((text, "1"));
        Some(Set { first: first.parse().ok()?, size: size.parse().ok()? })
    }

    /// The end of the name of its snapshots.
    pub fn name(self) -> String {
        if self.size == 1 { self.first.to_string() } else { format!("{}{SEPARATOR}{}", self.first, self.size) }
    }

    pub fn backup_of(self, part: u8) -> BackupId {
        if self.size == 1 { self.first } else { flip(self.first, part) }
    }

    /// In the order of their parts.
    pub async fn read(self, store: &BackupStore) -> Result<Vec<Stored>> {
        let mut all = Vec::new();
        for part in 0..self.size {
            let stored = Stored::read(store, self.backup_of(part)).await;
            all.push(stored.with_context(|| format!("cannot read part {part} of this backup; choose another backup"))?);
        }
        Ok(all)
    }
}

impl Stored {
    pub async fn read(store: &BackupStore, backup: BackupId) -> Result<Stored, Error> {
        let line = store.find(backup).await?;
        Ok(Stored { line, manifest: store.manifest(line, backup).await? })
    }
}

/// It is its own inverse.
fn flip(backup: BackupId, part: u8) -> BackupId {
    let mut bytes = backup.to_bytes();
    bytes[BackupId::BYTES - 1] ^= part;
    BackupId::from_bytes(bytes)
}
