//! Deletes the packs that no backup needs.
//!
//! A pack is *unused* if its run has ended and no manifest names it. It then stays unused, because a run names only its
//! own packs and those of its parent, whose manifest stays until the run has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;

use crate::bugs;
use crate::line::{DAMAGED, DELETED, MANIFESTS, PROBE, RUNS, SWEEPS, parse_ids};
use crate::{BackupId, Error, Line, PackId, State, Store};

/// The first line of a record.
const HEADING: &str = "holdfast sweep 1";
/// A sweep lists the manifests at most this often. Each further listing needs a commit since the one before.
const LISTINGS_MAX: usize = 16;
/// The unused packs in the record of a full store. They take 88 KB, and their deletion makes space for a complete record.
const SHORT_RECORD_PACKS: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// The packs that were deleted, with their lengths.
    pub deleted: BTreeMap<PackId, u64>,
    /// Unused packs that a later sweep deletes.
    pub waiting: BTreeMap<PackId, u64>,
}

/// What one sweep found.
#[derive(Debug, Default, PartialEq, Eq)]
struct Record {
    /// Runs that had ended and had no deletion mark.
    ended: BTreeSet<BackupId>,
    /// Each with the time at which it was first found unused, in milliseconds since 1970.
    unused: BTreeMap<PackId, u64>,
}

impl<S: Store> Line<'_, S> {
    /// Completes deletions, and deletes the packs that a sweep at least `grace` earlier has found unused too. The delay
    /// lets restores end, and lets people notice a mistake. `packs_of` decodes a manifest.
    pub async fn sweep(
        &self,
        unix_ms: u64,
        grace: Duration,
        packs_of: impl Fn(BackupId, Bytes) -> Result<Vec<PackId>, S::Error>,
    ) -> Result<Swept, Error<S::Error>> {
        let records: BTreeSet<BackupId> = self.ids(SWEEPS).await?;
        let last = self.record(records.last().copied()).await?;
        // The order matters. The deletion mark of a run proves that its packs are unused only if the manifests, among
        // them those of its children, are listed afterwards.
        let packs = self.packs().await?;
        let mut deleted: BTreeSet<BackupId> = self.ids(DELETED).await?;
        self.complete_interrupted(&deleted).await?;
        let (ended, used) = self.read_manifests(packs_of).await?;
        if bugs::MANIFESTS_LISTED_FIRST.is_planted() {
            deleted = self.ids(DELETED).await?;
        }
        for backup in last.ended.difference(&ended) {
            if self.state(*backup).await? == State::Open {
                return Err(Error::ManifestMissing { backup: *backup });
            }
        }

        let mut record = Record { ended: &ended - &deleted, unused: BTreeMap::new() };
        let mut swept = Swept::default();
        for (pack, bytes) in packs {
            if used.contains(&pack) || !(ended.contains(&pack.run) || deleted.contains(&pack.run)) {
                continue;
            }
            let since = last.unused.get(&pack).copied();
            if since.is_some_and(|since| Duration::from_millis(unix_ms.saturating_sub(since)) >= grace) {
                swept.deleted.insert(pack, bytes);
            } else {
                swept.waiting.insert(pack, bytes);
            }
            // A time in the future is from a clock that was wrong.
            record.unused.insert(pack, since.unwrap_or(unix_ms).min(unix_ms));
        }
        self.write_record(record, &swept, records.last().copied(), unix_ms).await?;
        for former in records {
            self.store.delete(&self.key(SWEEPS, former)).await?;
        }
        let damaged = self.damaged().await?;
        for pack in swept.deleted.keys() {
            self.store.delete(&self.pack_key(*pack)).await?;
            if damaged.contains(pack) {
                self.store.delete(&self.key(DAMAGED, pack)).await?;
            }
        }
        Ok(swept)
    }

    /// The backups that the last sweep has seen, and that have neither a manifest nor a deletion mark now.
    pub async fn lost_manifests(&self) -> Result<BTreeSet<BackupId>, S::Error> {
        let seen = match self.record(self.ids(SWEEPS).await?.last().copied()).await {
            Err(Error::Store(error)) => return Err(error),
            record => record.map(|record| record.ended).unwrap_or_default(),
        };
        let mut lost = BTreeSet::new();
        for backup in &seen - &self.ids(MANIFESTS).await? {
            if self.state(backup).await? == State::Open {
                lost.insert(backup);
            }
        }
        Ok(lost)
    }

    pub(crate) async fn last_sweep_saw(&self, backup: BackupId) -> Result<bool, S::Error> {
        match self.record(self.ids(SWEEPS).await?.last().copied()).await {
            Err(Error::Store(error)) => Err(error),
            record => Ok(record.is_ok_and(|record| record.ended.contains(&backup))),
        }
    }

    /// A long record may not fit into a full store. A shorter one only delays the deletion of the packs that it leaves out.
    async fn write_record(
        &self,
        mut record: Record,
        swept: &Swept,
        last: Option<BackupId>,
        unix_ms: u64,
    ) -> Result<(), S::Error> {
        let name = BackupId::after(last, unix_ms, self.store.random());
        let outcome = self.store.create(&self.key(SWEEPS, name), record.encode()).await;
        if outcome.is_ok() || record.unused.len() <= SHORT_RECORD_PACKS {
            return outcome.map(drop);
        }
        let waiting = record.unused.into_iter().filter(|(pack, _)| swept.waiting.contains_key(pack));
        record.unused = waiting.take(SHORT_RECORD_PACKS).collect();
        let name = BackupId::after(Some(name), unix_ms, self.store.random());
        self.store.create(&self.key(SWEEPS, name), record.encode()).await.map(drop)
    }

    async fn record(&self, name: Option<BackupId>) -> Result<Record, Error<S::Error>> {
        let Some(name) = name.map(|name| self.key(SWEEPS, name)) else { return Ok(Record::default()) };
        // Another sweep may have replaced it.
        let Some(content) = self.store.get(&name).await? else { return Ok(Record::default()) };
        Record::decode(&content).ok_or(Error::InvalidRecord { name })
    }

    /// Does what processes that ended early have left undone.
    async fn complete_interrupted(&self, deleted: &BTreeSet<BackupId>) -> Result<(), Error<S::Error>> {
        for kind in [RUNS, MANIFESTS] {
            let listed = self.store.list(&self.directory(kind)).await?;
            // If a probe is still in use, its process reports a stale listing, and changes nothing.
            for probe in listed.iter().filter(|object| object.name.starts_with(PROBE)) {
                self.store.delete(&self.key(kind, &probe.name)).await?;
            }
        }
        for run in self.runs().await? {
            if self.state(run.backup).await? != State::Open {
                self.store.delete(&self.key(RUNS, run.name)).await?;
            }
        }
        for backup in self.ids(MANIFESTS).await?.intersection(deleted) {
            self.delete_manifest(*backup).await?;
        }
        Ok(())
    }

    /// Returns the runs that have ended, and the packs that their manifests name.
    ///
    /// A manifest may be deleted between the listing and its reading, and even be created again with another content.
    /// Its children are committed by then, so the listing is repeated until it has nothing new.
    async fn read_manifests(
        &self,
        packs_of: impl Fn(BackupId, Bytes) -> Result<Vec<PackId>, S::Error>,
    ) -> Result<(BTreeSet<BackupId>, BTreeSet<PackId>), Error<S::Error>> {
        let (mut ended, mut used) = (BTreeSet::new(), BTreeSet::new());
        for _ in 0..LISTINGS_MAX {
            let new = &parse_ids(&self.list_current(MANIFESTS).await?) - &ended;
            if new.is_empty() {
                return Ok((ended, used));
            }
            for backup in new {
                let content = self.store.get(&self.manifest_key(backup)).await?;
                if let Some(manifest) = content.filter(|content| !Self::is_cancel_mark(content)) {
                    used.extend(packs_of(backup, manifest)?);
                }
                ended.insert(backup);
            }
        }
        Err(Error::Busy)
    }
}

impl Record {
    fn encode(&self) -> Bytes {
        let mut text = format!("{HEADING}\n");
        self.ended.iter().for_each(|backup| _ = writeln!(text, "ended {backup}"));
        self.unused.iter().for_each(|(pack, since)| _ = writeln!(text, "unused {pack} {since}"));
        text.into()
    }

    fn decode(content: &[u8]) -> Option<Record> {
        let mut lines = str::from_utf8(content).ok()?.lines();
        lines.next().filter(|line| *line == HEADING)?;
        let mut record = Record::default();
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["ended", backup] => _ = record.ended.insert(backup.parse().ok()?),
                ["unused", pack, since] => _ = record.unused.insert(pack.parse().ok()?, since.parse().ok()?),
                _ => return None,
            }
        }
        Some(record)
    }
}
