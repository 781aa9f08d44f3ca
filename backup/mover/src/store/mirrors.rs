//! The journals of mirrors.

use holdfast_backup_mirror::{Hint, JOURNALS, Journal, JournalError, PointId, Record, Seal, State};
use holdfast_backup_repository::BackupId;
use holdfast_types::id::VolumeId;

use super::BackupStore;
use crate::Error;
use crate::objects::Objects;

impl BackupStore {
    /// See [`Journal::last`]. A store that is away is reported soon, because a forced promotion waits for that.
    pub async fn last_record(&self, mirror: &str, known: Option<u64>) -> Result<Option<Record>, Error> {
        Ok(self.journal(&self.impatient(), mirror)?.last(known).await?)
    }

    /// It fails as soon as [`BackupStore::last_record`], for the same reason.
    pub async fn append_record(&self, mirror: &str, last: Option<&Record>, state: State) -> Result<(), Error> {
        let objects = &self.impatient();
        self.with_reserve(|| async { self.journal(objects, mirror)?.append(last, state.clone()).await }).await
    }

    /// An error for each journal whose last record cannot be read.
    pub async fn check_journals(&self) -> Result<Vec<Error>, Error> {
        let mut problems = Vec::new();
        for name in self.objects.directories(JOURNALS).await? {
            let journal = Journal { store: &self.objects, directory: format!("{JOURNALS}/{name}"), seal: self };
            match journal.last(None).await {
                Ok(_) => {}
                Err(JournalError::Store(error)) => return Err(error),
                Err(problem) => problems.push(problem.into()),
            }
        }
        Ok(problems)
    }

    pub async fn hints(&self, mirror: &str) -> Result<Vec<Hint>, Error> {
        self.journal(&self.objects, mirror)?.hints().await
    }

    pub async fn set_hints(&self, mirror: &str, site: &str, points: &[PointId]) -> Result<(), Error> {
        self.with_reserve(|| async { self.journal(&self.objects, mirror)?.set_hints(site, points).await }).await
    }

    /// Whether an attempt of this backup has begun, and none has ended it. It lists no deletion marks.
    pub async fn has_begun(&self, line: VolumeId, backup: BackupId) -> Result<bool, Error> {
        Ok(self.line(line).open_runs().await?.contains(&backup))
    }

    fn journal<'a>(&'a self, objects: &'a Objects, mirror: &str) -> Result<Journal<'a, Objects, BackupStore>, Error> {
        if objects.options.single_writer {
            return Err(Error::MirrorWithSingleWriter);
        }
        Ok(Journal { store: objects, directory: self.key.mirror_directory(mirror), seal: self })
    }
}

impl Seal for BackupStore {
    type Error = Error;

    fn seal(&self, object: &str, record: &Record) -> Vec<u8> {
        self.key.seal_record(object, record)
    }

    fn open(&self, object: &str, content: &[u8]) -> Result<Record, Error> {
        self.key.open_record(object, content).map_err(Error::damaged(object))
    }
}
