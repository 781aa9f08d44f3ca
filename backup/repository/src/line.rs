//! The backups that may share packs, and how they begin, end and are deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use bytes::Bytes;
use holdfast_types::id::VolumeId;

use crate::bugs;
use crate::{BackupId, Created, Error, Listed, PackId, Store};

/// The directories of a line.
pub(crate) const RUNS: &str = "r";
pub(crate) const PACKS: &str = "p";
pub(crate) const MANIFESTS: &str = "b";
pub(crate) const DELETED: &str = "x";
pub(crate) const DAMAGED: &str = "d";
pub(crate) const SWEEPS: &str = "s";
const SOURCES: &str = "v";
/// Begins the name of an object that proves a listing to be current. It sorts after all identifiers, so a listing that
/// ends early lacks it too.
pub(crate) const PROBE: &str = "probe-";
/// The content of every object whose name says all.
pub const MARK: Bytes = Bytes::from_static(b"holdfast mark 1\n");

/// A volume with its clones and restores.
pub struct Line<'a, S> {
    pub store: &'a S,
    /// The first volume of the line.
    pub id: VolumeId,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The run has not begun, or not ended.
    Open,
    /// With the manifest.
    Committed(Bytes),
    /// The run was cancelled, or the backup deleted.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commit {
    /// With the manifest that counts. It is that of another process if that one was faster.
    Done(Bytes),
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    Done,
    /// The backup is not listed any more, but its packs stay until this run has ended.
    WaitsFor(BackupId),
}

/// An object in [`RUNS`]: `RUN` or `RUN.PARENT`.
pub(crate) struct Run {
    pub(crate) name: String,
    pub(crate) backup: BackupId,
    parent: Option<BackupId>,
}

impl Run {
    pub(crate) fn parse(Listed { name, .. }: Listed) -> Option<Run> {
        let (backup, parent) = match name.split_once('.') {
            Some((backup, parent)) => (backup.parse().ok()?, Some(parent.parse().ok()?)),
            None => (name.parse().ok()?, None),
        };
        Some(Run { name, backup, parent })
    }
}

impl<S: Store> Line<'_, S> {
    pub fn pack_key(&self, pack: PackId) -> String {
        self.key(PACKS, pack)
    }

    pub fn manifest_key(&self, backup: BackupId) -> String {
        self.key(MANIFESTS, backup)
    }

    /// Whether this content of a manifest's object, or the beginning of it, is a cancel mark.
    pub fn is_cancel_mark(content: &[u8]) -> bool {
        content == MARK
    }

    pub async fn state(&self, backup: BackupId) -> Result<State, S::Error> {
        // The manifest is read first: a process that commits late may create it again after the deletion.
        let manifest = self.store.get(&self.manifest_key(backup)).await?;
        Ok(match manifest {
            _ if self.is_deleted(backup).await? => State::Gone,
            Some(content) if content == MARK => State::Gone,
            Some(content) => State::Committed(content),
            None => State::Open,
        })
    }

    /// Whether the line has any trace of the backup, even if its manifest is lost.
    pub async fn knows(&self, backup: BackupId) -> Result<bool, S::Error> {
        Ok(self.ids::<BackupId>(MANIFESTS).await?.contains(&backup)
            || self.is_deleted(backup).await?
            || self.runs().await?.iter().any(|run| run.backup == backup)
            || self.last_sweep_saw(backup).await?)
    }

    /// Runs that have ended and have no deletion mark, oldest first. Cancelled ones are among them.
    pub async fn ended(&self) -> Result<BTreeSet<BackupId>, S::Error> {
        let ended = self.ids(MANIFESTS).await?;
        Ok(&ended - &self.ids(DELETED).await?)
    }

    /// Runs that have begun and not ended, whether a process works on them or not.
    pub async fn open_runs(&self) -> Result<BTreeSet<BackupId>, S::Error> {
        let mut open = BTreeSet::new();
        for run in self.runs().await? {
            if self.state(run.backup).await? == State::Open {
                open.insert(run.backup);
            }
        }
        Ok(open)
    }

    /// All packs with their lengths.
    pub async fn packs(&self) -> Result<BTreeMap<PackId, u64>, S::Error> {
        let listed = self.store.list(&self.directory(PACKS)).await?;
        Ok(listed.into_iter().filter_map(|object| Some((object.name.parse().ok()?, object.bytes))).collect())
    }

    /// Packs that no new backup may name.
    pub async fn damaged(&self) -> Result<BTreeSet<PackId>, S::Error> {
        self.ids(DAMAGED).await
    }

    pub async fn mark_damaged(&self, pack: PackId) -> Result<(), S::Error> {
        self.mark(&self.key(DAMAGED, pack)).await
    }

    /// For a pack that was read completely, and is intact.
    pub async fn unmark_damaged(&self, pack: PackId) -> Result<(), S::Error> {
        self.store.delete(&self.key(DAMAGED, pack)).await
    }

    /// Records the volume that a run copies, so that the run is found when its snapshot is gone.
    pub async fn note_source(&self, volume: VolumeId, backup: BackupId) -> Result<(), S::Error> {
        self.mark(&self.key(&format!("{SOURCES}/{volume}"), backup)).await
    }

    /// The runs that were noted for the volume and have not ended. Forgets the others.
    pub async fn open_runs_of(&self, volume: VolumeId) -> Result<BTreeSet<BackupId>, S::Error> {
        let directory = format!("{SOURCES}/{volume}");
        let noted: BTreeSet<BackupId> = self.ids(&directory).await?;
        let ended = &self.ids::<BackupId>(MANIFESTS).await? | &self.ids(DELETED).await?;
        for backup in noted.intersection(&ended) {
            self.store.delete(&self.key(&directory, backup)).await?;
        }
        // A backup that has lost its manifest is no run: cancelling it would hide the loss.
        let registered: BTreeSet<BackupId> = self.runs().await?.into_iter().map(|run| run.backup).collect();
        Ok(&(&noted - &ended) & &registered)
    }

    /// The directories of the records of sweeps, of the registrations of runs, and of packs. The names in the last two
    /// begin with the identifier of their run.
    pub fn activity_directories(&self) -> [String; 3] {
        [SWEEPS, RUNS, PACKS].map(|kind| self.directory(kind))
    }

    /// Registers a run, or a further attempt of one. Returns the parent's manifest, whose packs stay until the run has
    /// ended. Without it, the run may name only its own packs.
    ///
    /// # Panics
    /// If the parent does not sort before the backup: a listing in pages could then miss both.
    pub async fn begin(&self, backup: BackupId, parent: Option<BackupId>) -> Result<Option<Bytes>, S::Error> {
        let Some(parent) = parent else { return self.mark(&self.key(RUNS, backup)).await.map(|()| None) };
        assert!(parent < backup, "a parent sorts before its child");
        self.mark(&self.key(RUNS, format!("{backup}.{parent}"))).await?;
        if bugs::DELETED_PARENT_USED.is_planted() {
            return Ok(self.store.get(&self.manifest_key(parent)).await?.filter(|content| *content != MARK));
        }
        // The registration stays in any case: another process of this run may rely on it.
        Ok(match self.state(parent).await? {
            State::Committed(manifest) => Some(manifest),
            State::Open | State::Gone => None,
        })
    }

    /// Ends the run with this manifest, unless it has ended. All packs that the manifest names must exist.
    pub async fn commit(&self, backup: BackupId, manifest: Bytes) -> Result<Commit, S::Error> {
        let key = self.manifest_key(backup);
        if bugs::COMMIT_OVERWRITES.is_planted() {
            self.store.delete(&key).await?;
        }
        self.end(backup, manifest).await
    }

    /// Ends the run without a backup, unless it has been committed.
    pub async fn cancel(&self, backup: BackupId) -> Result<Commit, S::Error> {
        self.end(backup, MARK).await
    }

    /// Deletes a backup, or cancels its run. A later sweep deletes its packs.
    pub async fn delete(&self, backup: BackupId) -> Result<Deletion, Error<S::Error>> {
        // A deletion mark also proves that the run has ended.
        self.mark(&self.manifest_key(backup)).await?;
        self.mark(&self.key(DELETED, backup)).await?;
        self.unregister(backup).await?;
        self.delete_manifest(backup).await
    }

    async fn end(&self, backup: BackupId, content: Bytes) -> Result<Commit, S::Error> {
        let created = self.store.create(&self.manifest_key(backup), content.clone()).await?;
        let commit = match created {
            Created::Now if content == MARK || self.is_deleted(backup).await? => Commit::Cancelled,
            Created::Now => Commit::Done(content),
            Created::Before => match self.state(backup).await? {
                State::Committed(manifest) => Commit::Done(manifest),
                State::Open | State::Gone => Commit::Cancelled,
            },
        };
        self.unregister(backup).await?;
        Ok(commit)
    }

    /// Deletes the registrations of a run that has ended.
    pub(crate) async fn unregister(&self, backup: BackupId) -> Result<(), S::Error> {
        for run in self.runs().await?.into_iter().filter(|run| run.backup == backup) {
            self.store.delete(&self.key(RUNS, run.name)).await?;
        }
        Ok(())
    }

    /// Deletes the manifest of a backup that has a deletion mark, unless a run builds on it.
    pub(crate) async fn delete_manifest(&self, backup: BackupId) -> Result<Deletion, Error<S::Error>> {
        let runs = self.list_current(RUNS).await?.into_iter().filter_map(Run::parse);
        let mut children = runs.filter(|run| run.parent == Some(backup));
        if let Some(child) = children.next().filter(|_| !bugs::PARENT_DELETED_UNDER_RUN.is_planted()) {
            return Ok(Deletion::WaitsFor(child.backup));
        }
        self.store.delete(&self.manifest_key(backup)).await?;
        Ok(Deletion::Done)
    }

    /// A listing that contains every object that existed during the whole call. For decisions that rest on an absence.
    pub(crate) async fn list_current(&self, kind: &str) -> Result<Vec<Listed>, Error<S::Error>> {
        let (directory, probe) = (self.directory(kind), format!("{PROBE}{:016x}", self.store.random()));
        self.mark(&self.key(kind, &probe)).await?;
        let listed = self.store.list(&directory).await;
        self.store.delete(&self.key(kind, &probe)).await?;
        let listed = listed?;
        if listed.iter().any(|object| object.name == probe) || bugs::EMPTY_LISTING_TRUSTED.is_planted() {
            return Ok(listed);
        }
        Err(Error::StaleListing { directory })
    }

    pub async fn is_deleted(&self, backup: BackupId) -> Result<bool, S::Error> {
        Ok(self.store.get(&self.key(DELETED, backup)).await?.is_some())
    }

    pub(crate) async fn runs(&self) -> Result<Vec<Run>, S::Error> {
        Ok(self.store.list(&self.directory(RUNS)).await?.into_iter().filter_map(Run::parse).collect())
    }

    pub(crate) async fn ids<T: FromStr + Ord>(&self, kind: &str) -> Result<BTreeSet<T>, S::Error> {
        Ok(parse_ids(&self.store.list(&self.directory(kind)).await?))
    }

    async fn mark(&self, key: &str) -> Result<(), S::Error> {
        self.store.create(key, MARK).await.map(drop)
    }

    pub(crate) fn directory(&self, kind: &str) -> String {
        format!("l/{}/{kind}", self.id)
    }

    pub(crate) fn key(&self, kind: &str, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.directory(kind))
    }
}

/// Whether the object has content that cannot be written again: a pack, a manifest or a wrapped key.
pub fn is_data(key: &str) -> bool {
    key.starts_with("keys/") || key.starts_with("spare-keys/") || matches!(in_line(key), Some((PACKS | MANIFESTS, _)))
}

/// Whether the object is a pack with the data of a volume, and not with pages of a map.
pub fn is_slots(key: &str) -> bool {
    matches!(in_line(key), Some((PACKS, name)) if name.parse().is_ok_and(|pack: PackId| pack.first != PackId::PAGES))
}

/// Whether the object deletes a backup, or lets a sweep delete packs.
pub fn is_deletion(key: &str) -> bool {
    matches!(in_line(key), Some((DELETED | SWEEPS, _)))
}

/// Whether the object lets a sweep delete packs.
pub fn is_sweep(key: &str) -> bool {
    matches!(in_line(key), Some((SWEEPS, _)))
}

/// The directory and the name of an object of a line.
fn in_line(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix("l/")?.split_once('/')?.1.split_once('/').filter(|(_, name)| !name.starts_with(PROBE))
}

/// Objects with other names are not Holdfast's, and are left alone.
pub(crate) fn parse_ids<T: FromStr + Ord>(listed: &[Listed]) -> BTreeSet<T> {
    listed.iter().filter_map(|object| object.name.parse().ok()).collect()
}
