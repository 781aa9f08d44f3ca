//! Checks that the backups of a line can be restored, and marks damaged packs so that the next backup replaces them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt as _, stream};
use holdfast_backup_format::{FormatError, PackReader};
use holdfast_backup_repository::{BackupId, PackId, Store as _};
use holdfast_types::id::VolumeId;

use crate::error::joined;
use crate::{BackupStore, Error};

/// Whole packs that are in memory at the same time.
const PACKS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Every manifest is authentic, and every pack exists with its length.
    Lengths,
    /// Every byte of every pack is authentic, too, and every slot has its hash.
    Data,
    /// As `Data`, for one of `count` parts of the packs. The others are not checked.
    Part { number: u32, count: u32 },
}

#[derive(Debug, Default)]
pub struct Verified {
    pub backups: usize,
    /// The sum of the lengths of their packs.
    pub pack_bytes: u64,
    pub damage: Vec<Damage>,
}

#[derive(Debug)]
pub struct Damage {
    /// It names the object.
    pub cause: Error,
    /// The backups that name the object.
    pub backups: Vec<BackupId>,
}

/// Adds the length of each pack that is checked to `done_bytes`.
pub async fn verify(
    store: &Arc<BackupStore>,
    id: VolumeId,
    depth: Depth,
    done_bytes: &AtomicU64,
) -> Result<Verified, Error> {
    let (line, mut verified) = (store.line(id), Verified::default());
    let mut packs: BTreeMap<PackId, (u64, Vec<BackupId>)> = BTreeMap::new();
    for backup in line.ended().await? {
        match store.manifest(id, backup).await {
            Ok(manifest) => {
                for (pack, usage) in manifest.packs {
                    packs.entry(pack).or_insert((usage.pack_bytes.into(), Vec::new())).1.push(backup);
                }
            }
            Err(Error::Cancelled { .. }) => continue,
            // The listing had it, so it is lost just now, or a listing is outdated.
            Err(Error::Unfinished { .. }) => continue,
            Err(cause) if cause.is_damage() => verified.damage.push(Damage { cause, backups: vec![backup] }),
            Err(error) => return Err(error),
        }
        verified.backups += 1;
    }
    for backup in line.lost_manifests().await? {
        verified
            .damage
            .push(Damage { cause: Error::Missing { object: line.manifest_key(backup) }, backups: vec![backup] });
    }
    if let Depth::Part { number, count } = depth {
        packs.retain(|pack, _| {
            u32::from_be_bytes([pack.salt[0], pack.salt[1], pack.salt[2], pack.salt[3]]) % count == number
        });
    }
    let (listed, marked) = (&line.packs().await?, &line.damaged().await?);
    let check = |(pack, (bytes, backups)): (PackId, (u64, Vec<BackupId>))| async move {
        let name = store.line(id).pack_key(pack);
        let result = match depth {
            // Only its data shows whether a pack that was found damaged still is.
            Depth::Lengths if marked.contains(&pack) => check_data(store, name).await,
            Depth::Lengths if listed.get(&pack) == Some(&bytes) => Ok(()),
            // The listing may be outdated.
            Depth::Lengths => check_length(store, &name, bytes).await,
            Depth::Data | Depth::Part { .. } => check_data(store, name).await,
        };
        (pack, bytes, backups, result)
    };
    let mut checks = stream::iter(packs).map(check).buffered(PACKS_MAX);
    while let Some((pack, bytes, backups, result)) = checks.next().await {
        verified.pack_bytes += bytes;
        done_bytes.fetch_add(bytes, Ordering::Relaxed);
        match result {
            // It was repaired, or fetched from an archive.
            Ok(()) if marked.contains(&pack) && !store.objects.options.read_only => {
                if let Err(error) = line.unmark_damaged(pack).await {
                    tracing::warn!("{error}; the backups with that pack are still listed as damaged");
                }
            }
            Ok(()) => {}
            Err(cause) if cause.is_damage() => {
                // The damage is reported even if the credentials only allow reading.
                if let Err(error) = store.with_reserve(|| line.mark_damaged(pack)).await {
                    tracing::warn!("{error}; the next backup will not replace the damaged pack");
                }
                verified.damage.push(Damage { cause, backups });
            }
            Err(error) => return Err(error),
        }
    }
    Ok(verified)
}

async fn check_length(store: &BackupStore, name: &str, bytes: u64) -> Result<(), Error> {
    match store.objects.length(name).await? {
        Some(length) if length == bytes => Ok(()),
        Some(_) => Err(Error::damaged(name)(FormatError::Malformed)),
        None => Err(Error::Missing { object: name.to_owned() }),
    }
}

async fn check_data(store: &Arc<BackupStore>, name: String) -> Result<(), Error> {
    let content = store.objects.get(&name).await?.ok_or_else(|| Error::Missing { object: name.clone() })?;
    let store = Arc::clone(store);
    let check = move || PackReader::new(&store.key, &name).verify(&store.key, &content).map_err(Error::damaged(&name));
    joined(tokio::task::spawn_blocking(check).await).await
}
