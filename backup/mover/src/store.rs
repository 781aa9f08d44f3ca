//! A backup store that was opened with one of its keys.

mod keys;
mod locks;
mod mirrors;
mod reserve;
mod rewind;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_backup_format::{Entry, Manifest, MasterKey, PackReader, SUMMARY_PREFIX_BYTES, StoreId, Summary, Table};
use holdfast_backup_repository::{BackupId, Created, Deletion, Line, PackId, State, Store as _, Swept};
use holdfast_encryption_cipher::UserKey;
use holdfast_types::id::VolumeId;

pub use self::keys::KeyProblem;
pub use self::locks::Locked;
pub use self::rewind::rewind;
use crate::error::joined;
use crate::location::Client;
use crate::objects::{FORMAT, Objects};
use crate::{Error, Location, Options, directory};

const LINES: &str = "l";
/// Small requests that are under way at the same time.
pub(crate) const REQUESTS_MAX: usize = 8;
/// A wrong address must be reported soon.
const OPEN_REPEAT_FOR: Duration = Duration::from_secs(4);
/// How often the test of atomic creation is repeated, each time with [`REQUESTS_MAX`] writes.
const RACES: usize = 4;
/// A run that has written nothing for this long was abandoned. It keeps its packs and those of its parent.
const ABANDONED_AFTER_MS: u64 = 7 * 86_400_000;

pub struct BackupStore {
    pub(crate) objects: Objects,
    pub(crate) key: MasterKey,
    /// The key that opened it.
    user_key: UserKey,
    location: Location,
    client: Client,
}

#[derive(Debug)]
pub struct ListedBackup {
    pub line: VolumeId,
    pub id: BackupId,
    pub state: BackupState,
}

#[derive(Debug)]
pub enum BackupState {
    Complete(Box<Summary>),
    /// The run has not ended. Its process may have.
    Unfinished,
    Unreadable(Error),
}

impl BackupStore {
    /// Opens the store, after creating it if it does not exist. Returns whether it existed.
    pub async fn create(location: &Location, key: &UserKey, options: Options) -> Result<(BackupStore, bool), Error> {
        if let Location::Directory(path) = location {
            let failed =
                |error: std::io::Error| Error::Location { location: location.to_string(), why: error.to_string() };
            std::fs::create_dir_all(path).map_err(failed)?;
        }
        let client = location.connect(&options)?;
        let objects = impatient(&client, options);
        let existed = objects.get(FORMAT).await?.is_some();
        if !existed {
            check_atomic(&objects, location).await?;
            // The key comes first, so that there is never a store that no key opens.
            let name = keys::object(&key.name());
            if objects.directories(LINES).await?.is_empty() {
                objects.create(&name, MasterKey::generate().wrap_with(key).into()).await?;
            }
            let wrapped =
                objects.get(&name).await?.ok_or_else(|| Error::FormatMissing { location: location.to_string() })?;
            let master = MasterKey::unwrap_with(key, &wrapped).map_err(Error::damaged(&name))?;
            objects.create(FORMAT, master.store().encode().into()).await?;
        }
        let store = BackupStore::open(location, key, options).await?;
        if !existed {
            store.add_key(key).await?;
            store.fill_reserve().await;
        }
        Ok((store, existed))
    }

    pub async fn open(location: &Location, key: &UserKey, options: Options) -> Result<BackupStore, Error> {
        let client = location.connect(&options)?;
        let objects = impatient(&client, options);
        let id = read_id(&objects, location).await?;
        let master = keys::unwrap(&objects, location, key, id).await?;
        let objects = client.objects_with(options).of_store(id);
        Ok(BackupStore { objects, key: master, user_key: key.clone(), location: location.clone(), client })
    }

    pub fn id(&self) -> StoreId {
        self.key.store()
    }

    /// Checks that the server answers, and that the location still has the store with this identifier.
    pub async fn check_identity(&self, expected: &str) -> Result<(), Error> {
        let found = read_id(&impatient(&self.client, self.objects.options), &self.location).await?;
        if found == self.id() && found.to_string() == expected {
            return Ok(());
        }
        Err(Error::OtherStore {
            location: self.location.to_string(),
            expected: expected.into(),
            found: found.to_string(),
        })
    }

    /// Whether the store answers at this moment. If so, a failure concerns only some objects.
    pub async fn answers(&self) -> bool {
        self.objects.answers().await
    }

    /// Checks that the server creates objects atomically, unless the options make that unnecessary.
    pub async fn check_atomic(&self) -> Result<(), Error> {
        check_atomic(&self.impatient(), &self.location).await
    }

    pub async fn lines(&self) -> Result<BTreeSet<VolumeId>, Error> {
        Ok(self.objects.directories(LINES).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// The backups and unfinished runs of a line, oldest first.
    pub async fn list(&self, id: VolumeId) -> Result<Vec<ListedBackup>, Error> {
        let line = self.line(id);
        let ids = &line.open_runs().await? | &line.ended().await?;
        let listed = stream::iter(ids).map(|backup| self.listed(id, backup)).buffered(REQUESTS_MAX);
        Ok(listed.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    pub async fn state(&self, line: VolumeId, backup: BackupId) -> Result<State, Error> {
        self.line(line).state(backup).await
    }

    /// The last backup of the line that was committed or cancelled.
    pub async fn newest(&self, line: VolumeId, before: Option<BackupId>) -> Result<Option<BackupId>, Error> {
        let ended = self.line(line).ended().await?;
        Ok(ended.into_iter().rfind(|backup| before.is_none_or(|before| *backup < before)))
    }

    /// Returns the line that has any trace of the backup.
    pub async fn find(&self, backup: BackupId) -> Result<VolumeId, Error> {
        let lines = stream::iter(self.lines().await?);
        let has_it = |id| async move { Ok::<_, Error>(self.line(id).knows(backup).await?.then_some(id)) };
        let mut answers = lines.map(has_it).buffer_unordered(REQUESTS_MAX);
        while let Some(answer) = answers.try_next().await? {
            if let Some(line) = answer {
                return Ok(line);
            }
        }
        Err(Error::UnknownBackup { backup })
    }

    pub async fn manifest(&self, line: VolumeId, backup: BackupId) -> Result<Manifest, Error> {
        match self.state(line, backup).await? {
            State::Committed(content) => self.decode(line, backup, &content),
            State::Open => Err(Error::Unfinished { backup }),
            State::Gone => Err(Error::Cancelled { backup }),
        }
    }

    /// As [`BackupStore::manifest`], without reading the map.
    pub async fn summary(&self, line: VolumeId, backup: BackupId) -> Result<Summary, Error> {
        let listed = self.listed(line, backup).await?;
        match listed.map(|listed| listed.state) {
            _ if self.line(line).is_deleted(backup).await? => Err(Error::Cancelled { backup }),
            None => Err(Error::Cancelled { backup }),
            Some(BackupState::Complete(summary)) => Ok(*summary),
            Some(BackupState::Unfinished) => Err(Error::Unfinished { backup }),
            Some(BackupState::Unreadable(error)) => Err(error),
        }
    }

    pub fn root_hash(&self, manifest: &Manifest) -> String {
        manifest.root_hash(&self.key)
    }

    /// The backups of the line that name a pack which was found damaged.
    pub async fn damaged(&self, id: VolumeId) -> Result<BTreeSet<BackupId>, Error> {
        let (line, mut damaged) = (self.line(id), BTreeSet::new());
        let marked = line.damaged().await?;
        if marked.is_empty() {
            return Ok(damaged);
        }
        for backup in line.ended().await? {
            match self.manifest(id, backup).await {
                Ok(manifest) if marked.iter().all(|pack| !manifest.packs.contains_key(pack)) => {}
                Err(Error::Cancelled { .. }) => {}
                Err(error) if !error.is_damage() => return Err(error),
                Ok(_) | Err(_) => _ = damaged.insert(backup),
            }
        }
        Ok(damaged)
    }

    /// The sum of the lengths of the packs of the line, used or not.
    pub async fn pack_bytes(&self, line: VolumeId) -> Result<u64, Error> {
        Ok(self.line(line).packs().await?.values().sum())
    }

    pub async fn delete(&self, line: VolumeId, backup: BackupId) -> Result<Deletion, Error> {
        self.with_reserve(|| async { Ok(self.line(line).delete(backup).await?) }).await
    }

    /// See [`Line::sweep`].
    pub async fn sweep(&self, line: VolumeId, unix_ms: u64, grace: Duration) -> Result<Swept, Error> {
        if let Location::Directory(root) = &self.location {
            let packs = root.join(format!("{LINES}/{line}/p"));
            joined(tokio::task::spawn_blocking(move || directory::delete_partial_files(&packs)).await).await;
        }
        let packs_of = |backup, content: Bytes| Ok(self.decode(line, backup, &content)?.packs.into_keys().collect());
        let swept = self.with_reserve(|| async { Ok(self.line(line).sweep(unix_ms, grace, packs_of).await?) }).await?;
        if !swept.deleted.is_empty() {
            self.fill_reserve().await;
        }
        Ok(swept)
    }

    /// Ends a run without a backup, unless it is complete.
    pub async fn cancel(&self, line: VolumeId, backup: BackupId) -> Result<(), Error> {
        self.with_reserve(|| async { self.line(line).cancel(backup).await.map(drop) }).await
    }

    /// Cancels the runs that had written nothing for a week at the last sweep, by the clock of the store, and returns them.
    pub async fn cancel_abandoned(
        &self,
        id: VolumeId,
        is_running: impl Fn(BackupId) -> bool,
    ) -> Result<Vec<BackupId>, Error> {
        let (line, mut cancelled) = (self.line(id), Vec::new());
        let files = |directory: String| async move { self.objects.files(&directory).await };
        for run in line.open_runs().await? {
            let [sweeps, runs, packs] = line.activity_directories();
            let swept_at = files(sweeps).await?.iter().map(|record| record.written_unix_ms).max();
            let (written, name) = (files(runs).await?.into_iter().chain(files(packs).await?), run.to_string());
            let written_at = written.filter(|file| file.name.starts_with(&name)).map(|file| file.written_unix_ms).max();
            if written_at.zip(swept_at).is_some_and(|(then, now)| then + ABANDONED_AFTER_MS < now) && !is_running(run) {
                self.cancel(id, run).await?;
                cancelled.push(run);
            }
        }
        Ok(cancelled)
    }

    /// See [`Line::note_source`].
    pub async fn note_source(&self, line: VolumeId, volume: VolumeId, backup: BackupId) -> Result<(), Error> {
        self.line(line).note_source(volume, backup).await
    }

    /// See [`Line::open_runs_of`].
    pub async fn open_runs_of(&self, line: VolumeId, volume: VolumeId) -> Result<BTreeSet<BackupId>, Error> {
        self.line(line).open_runs_of(volume).await
    }

    /// For requests whose failure must be reported soon.
    fn impatient(&self) -> Objects {
        impatient(&self.client, self.objects.options).of_store(self.id())
    }

    pub(crate) fn line(&self, id: VolumeId) -> Line<'_, Objects> {
        Line { store: &self.objects, id }
    }

    pub(crate) fn decode(&self, line: VolumeId, backup: BackupId, content: &[u8]) -> Result<Manifest, Error> {
        let name = self.line(line).manifest_key(backup);
        Manifest::decode(&self.key, &name, content).map_err(Error::damaged(&name))
    }

    /// Reads a page of a map.
    pub(crate) async fn page(&self, line: VolumeId, number: u32, entry: Entry) -> Result<Table, Error> {
        let (name, reader, sealed) = self.read_pack(line, entry.pack, entry.range()).await?;
        reader.page(&self.key, number, &entry, &sealed).map_err(Error::damaged(&name))
    }

    /// Returns the name of the pack, its reader, and as much of the range as exists.
    pub(crate) async fn read_pack(
        &self,
        line: VolumeId,
        pack: PackId,
        range: Range<u64>,
    ) -> Result<(String, PackReader, Bytes), Error> {
        let name = self.line(line).pack_key(pack);
        let content = self.objects.range(&name, range).await?.ok_or_else(|| Error::Missing { object: name.clone() })?;
        let reader = PackReader::new(&self.key, &name);
        Ok((name, reader, content))
    }

    /// `None`: the run was cancelled.
    async fn listed(&self, line: VolumeId, id: BackupId) -> Result<Option<ListedBackup>, Error> {
        let name = self.line(line).manifest_key(id);
        let state = match self.objects.range(&name, 0..SUMMARY_PREFIX_BYTES as u64).await {
            Err(error) if error.is_damage() => BackupState::Unreadable(error),
            Err(error) => return Err(error),
            Ok(None) => BackupState::Unfinished,
            Ok(Some(prefix)) if Line::<Objects>::is_cancel_mark(&prefix) => return Ok(None),
            Ok(Some(prefix)) => Summary::decode(&self.key, &name, &prefix)
                .map_err(Error::damaged(&name))
                .map_or_else(BackupState::Unreadable, |summary| BackupState::Complete(Box::new(summary))),
        };
        Ok(Some(ListedBackup { line, id, state }))
    }
}

async fn read_id(objects: &Objects, location: &Location) -> Result<StoreId, Error> {
    let format = objects.get(FORMAT).await?.ok_or_else(|| Error::NoStore { location: location.to_string() })?;
    StoreId::decode(&format).map_err(Error::damaged(FORMAT))
}

fn impatient(client: &Client, options: Options) -> Objects {
    client.objects_with(Options { repeat_for: options.repeat_for.min(OPEN_REPEAT_FOR), ..options })
}

/// Lets writes race for one name. This finds a store that ignores the condition, and usually one that checks it first
/// and writes later.
async fn check_atomic(objects: &Objects, location: &Location) -> Result<(), Error> {
    if objects.options.single_writer || objects.options.read_only {
        return Ok(());
    }
    for _ in 0..RACES {
        let name = format!("probe-{:016x}", objects.random());
        let writes = (0..REQUESTS_MAX).map(|_| objects.create(&name, vec![0; 256 << 10].into()));
        let answers: Result<Vec<Created>, Error> = futures::future::join_all(writes).await.into_iter().collect();
        let deleted = objects.delete(&name).await;
        let answers = answers.map_err(|error| explain_refusal(error, location))?;
        let accepted = answers.into_iter().filter(|answer| *answer == Created::Now).count();
        if accepted > 1 {
            return Err(Error::NotAtomic { location: location.to_string(), accepted, tried: REQUESTS_MAX });
        }
        deleted?;
    }
    Ok(())
}

/// Recognises a store that refuses every conditional write.
fn explain_refusal(error: Error, location: &Location) -> Error {
    let Error::Store { cause, .. } = &error else { return error };
    let lack = match location {
        // The library links a file to its name, and calls that renaming.
        Location::Directory(_) if cause.contains("Unable to rename") => "is on a file system without hard links",
        Location::Bucket { .. } if cause.contains("501 Not Implemented") => "does not support `If-None-Match: *`",
        _ => return error,
    };
    Error::NoAtomicCreation { location: location.to_string(), lack, cause: cause.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_hard_links_is_named_with_its_remedy() {
        // The error of the library on exFAT.
        let cause = "Generic LocalFileSystem error: Unable to rename file: Operation not permitted (os error 1)";
        let error = Error::Store { action: "create", object: "probe".into(), cause: cause.into() };
        let message = explain_refusal(error, &Location::Directory("/usb".into())).to_string();
        assert!(message.contains("without hard links") && message.contains("--single-writer"), "{message}");
    }
}
