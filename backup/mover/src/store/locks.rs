//! Chooses the objects that are locked, and extends their locks.

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use holdfast_backup_repository::{BackupId, PackId};
use holdfast_types::id::VolumeId;

use super::{BackupStore, REQUESTS_MAX, keys};
use crate::lock::{DAY_MS, Lock, Locker};
use crate::objects::FORMAT;
use crate::{Error, LockMode};

/// Each failure may take minutes.
const FAILURES_IN_A_ROW_MAX: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Locked {
    /// Objects whose locks were extended in the mode that they had, because the server refuses to change it.
    pub in_other_mode: usize,
}

impl Locked {
    pub fn warning(self) -> Option<String> {
        let count = Some(self.in_other_mode).filter(|count| *count > 0)?;
        Some(format!(
            "{count} objects keep the former mode of their locks, which the server does not change; set that mode again, \
             or use a new store"
        ))
    }
}

impl BackupStore {
    /// Extends the object locks of all backups of the line, or of one. Does nothing unless the options ask for locks.
    pub async fn lock(&self, id: VolumeId, only: Option<BackupId>, unix_ms: u64) -> Result<Locked, Error> {
        let (Some(lock), Some(locker)) = (self.objects.options.lock, &self.client.locker) else {
            return Ok(Locked::default());
        };
        let mut names: BTreeSet<String> = self.keys().await?.iter().flat_map(|name| keys::copies(name)).collect();
        names.insert(FORMAT.into());
        let (line, mut manifests) = (self.line(id), BTreeSet::new());
        let skipped = match only {
            Some(backup) => self.locked_before(locker, lock, (id, backup), unix_ms).await?,
            None => BTreeSet::new(),
        };
        for backup in line.ended().await?.into_iter().filter(|backup| only.is_none_or(|only| only == *backup)) {
            let Some(packs) = self.packs_of(id, backup).await? else { continue };
            names.extend(packs.difference(&skipped).map(|pack| line.pack_key(*pack)));
            manifests.insert(line.manifest_key(backup));
        }
        // A manifest comes last, because later backups take its lock for that of its packs. If one of those
        // is not locked, its lock is a day shorter than the next backup needs.
        let objects = self.extend_all(locker, (lock, unix_ms), names).await;
        let shorter_ms = if objects.is_ok() { 0 } else { DAY_MS.unsigned_abs() };
        let manifests = self.extend_all(locker, (lock, unix_ms.saturating_sub(shorter_ms)), manifests).await;
        Ok(Locked { in_other_mode: objects? + manifests? })
    }

    /// The packs of the backup before this one, if that is locked for as long as this one will be.
    async fn locked_before(
        &self,
        locker: &Locker,
        lock: Lock,
        (id, backup): (VolumeId, BackupId),
        unix_ms: u64,
    ) -> Result<BTreeSet<PackId>, Error> {
        let Some(before) = self.newest(id, Some(backup)).await? else { return Ok(BTreeSet::new()) };
        let (objects, name) = (&self.objects, self.line(id).manifest_key(before));
        let present = objects.repeat("lock", &name, || objects.within(0, locker.present(&name))).await?;
        if present.is_none_or(|(_, until)| until < lock.until(unix_ms)) {
            return Ok(BTreeSet::new());
        }
        Ok(self.packs_of(id, before).await?.unwrap_or_default())
    }

    /// `None`: the backup is deleted, or its manifest is damaged.
    async fn packs_of(&self, id: VolumeId, backup: BackupId) -> Result<Option<BTreeSet<PackId>>, Error> {
        match self.manifest(id, backup).await {
            Ok(manifest) => Ok(Some(manifest.packs.into_keys().collect())),
            Err(error) if error.is_damage() || matches!(error, Error::Cancelled { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Goes on after a refusal, as long as the store answers. Returns how many locks have the other mode.
    async fn extend_all(
        &self,
        locker: &Locker,
        (lock, unix_ms): (Lock, u64),
        names: BTreeSet<String>,
    ) -> Result<usize, Error> {
        let (objects, until) = (&self.objects, lock.until(unix_ms));
        let extend = |name: String| async move {
            objects.repeat("lock", &name, || objects.within(0, locker.extend(&name, lock.mode, until))).await
        };
        let mut results = stream::iter(names).map(extend).buffer_unordered(REQUESTS_MAX);
        let (mut in_other_mode, mut count, mut in_a_row, mut first) = (0, 0, 0, None);
        while in_a_row < FAILURES_IN_A_ROW_MAX
            && let Some(result) = results.next().await
        {
            let result: Result<LockMode, Error> = result;
            in_a_row = if result.is_ok() { 0 } else { in_a_row + 1 };
            match result {
                Ok(mode) => in_other_mode += usize::from(mode != lock.mode),
                Err(error) if !objects.answers().await => return Err(error),
                Err(error) => {
                    count += 1;
                    first.get_or_insert(error);
                }
            }
        }
        first.map_or(Ok(in_other_mode), |first| Err(Error::NotLocked { count, first: Box::new(first) }))
    }
}
