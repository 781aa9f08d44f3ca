//! [`Journal`]: the numbered records of one mirror in a store.
//!
//! A record is created unless its number exists, so of a point and a takeover only one gets the next number. Old records are
//! deleted in rising order. A process that has slept may then create a deleted number again. Such a record does not count: a
//! record is believed only if the one before it still exists afterwards, and is the one that it names.
//!
//! The process that has created a record also writes a spare copy, which is read if the record is damaged.

use bytes::Bytes;
use holdfast_backup_repository::{Created, MARK, Store};

use crate::bugs;
use crate::names::PointId;
use crate::record::{Record, State};

/// The directory of a store that has one directory for each journal.
pub const JOURNALS: &str = "m";
/// Records that stay before the last one. A reader that falls behind further begins again.
const RECORDS_KEPT: u64 = 4;
/// Exists before the first record is deleted, which has no predecessor that could vouch for it.
const TRIMMED: &str = "trimmed";
const HINTS: &str = "has";
const READS_MAX: usize = 8;

pub struct Journal<'a, S, C> {
    pub store: &'a S,
    /// `m/MIRROR`.
    pub directory: String,
    pub seal: &'a C,
}

/// Turns records into the content of objects, and back.
pub trait Seal {
    type Error;

    fn seal(&self, object: &str, record: &Record) -> Vec<u8>;
    fn open(&self, object: &str, content: &[u8]) -> Result<Record, Self::Error>;
}

/// A site has a point, or is about to have it. The owner keeps its backups, which only saves work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    pub site: String,
    pub point: PointId,
}

#[derive(Debug, thiserror::Error)]
pub enum JournalError<E> {
    #[error(transparent)]
    Store(#[from] E),
    #[error(
        "the journal {directory} lacks its last records, or its listing is outdated; if objects were deleted, put them \
         back, or create the mirror again under another name"
    )]
    Broken { directory: String },
    #[error(
        "{0}; it is the last record of a mirror, and has no intact copy: put it back, or delete the directory of that \
         object, upon which the primary begins a new journal with a full copy, and the standby needs a resync; the \
         terms begin anew, so first remove takeOverAfter from the VolumeMirrors of both sites"
    )]
    Unreadable(E),
}

impl<S: Store, C: Seal<Error = S::Error>> Journal<'_, S, C> {
    /// The record that was the last one at some instant during the call. With the number of a record that was read before,
    /// nothing is listed.
    pub async fn last(&self, mut known: Option<u64>) -> Result<Option<Record>, JournalError<S::Error>> {
        for _ in 0..READS_MAX {
            let mut number = match known.take() {
                Some(number) => number,
                None => {
                    let listed = self.store.list(&self.directory).await?;
                    listed.iter().filter_map(|object| object.name.parse().ok()).max().unwrap_or(0)
                }
            };
            while self.get(number + 1).await?.is_some() {
                number += 1;
            }
            // The successor was not yet created, rather than deleted, if this record is still valid.
            if number == 0 && !self.is_trimmed().await? {
                return Ok(None);
            }
            if let Some(record) = self.valid(number).await? {
                return Ok(Some(record));
            }
        }
        Err(JournalError::Broken { directory: self.directory.clone() })
    }

    /// Tries to write the successor of a record. Only [`Journal::last`] says whether that has succeeded.
    pub async fn append(&self, last: Option<&Record>, state: State) -> Result<(), S::Error> {
        let (number, previous, former_first) = last.map_or((1, 0, 1), |last| (last.number + 1, last.id, last.first));
        let first = former_first.max(number.saturating_sub(RECORDS_KEPT));
        for old in former_first..first {
            if old == 1 {
                self.store.create(&self.key(TRIMMED), MARK).await?;
            }
            self.store.delete(&self.spare_key(old)).await?;
            self.store.delete(&self.record_key(old)).await?;
        }
        let key = self.record_key(number);
        let record = Record { number, id: self.store.random(), previous, first, state };
        let content = Bytes::from(self.seal.seal(&key, &record));
        if self.store.create(&key, content.clone()).await? == Created::Now {
            // The record counts without it, and a failure would make a forced takeover give up the last point.
            _ = self.store.create(&self.spare_key(number), content).await;
        }
        Ok(())
    }

    pub async fn hints(&self) -> Result<Vec<Hint>, S::Error> {
        let parse = |name: &str| {
            let (site, point) = name.rsplit_once('.')?;
            Some(Hint { site: site.to_owned(), point: point.parse().ok()? })
        };
        Ok(self.store.list(&self.key(HINTS)).await?.iter().filter_map(|object| parse(&object.name)).collect())
    }

    /// Replaces the hints of a site.
    pub async fn set_hints(&self, site: &str, points: &[PointId]) -> Result<(), S::Error> {
        let key = |point: &PointId| self.key(&format!("{HINTS}/{site}.{point}"));
        let own = self.hints().await?.into_iter().filter(|hint| hint.site == site);
        let former: Vec<PointId> = own.map(|hint| hint.point).collect();
        for point in points.iter().filter(|point| !former.contains(point)) {
            self.store.create(&key(point), MARK).await?;
        }
        for point in former.iter().filter(|point| !points.contains(point)) {
            self.store.delete(&key(point)).await?;
        }
        Ok(())
    }

    /// The record with this number, if it is the first one that ever had it.
    async fn valid(&self, number: u64) -> Result<Option<Record>, JournalError<S::Error>> {
        let Some(content) = self.get(number).await? else { return Ok(None) };
        let key = self.record_key(number);
        let record = match self.seal.open(&key, &content) {
            Ok(record) => record,
            Err(cause) => {
                let spare = self.store.get(&self.spare_key(number)).await?;
                spare.and_then(|spare| self.seal.open(&key, &spare).ok()).ok_or(JournalError::Unreadable(cause))?
            }
        };
        let is_valid = match number {
            _ if bugs::RECREATED_RECORD_BELIEVED.is_planted() => true,
            1 => !self.is_trimmed().await?,
            // A predecessor that is damaged still proves that nothing was deleted up to here.
            _ => self.get(number - 1).await?.is_some_and(|content| {
                let before = self.seal.open(&self.record_key(number - 1), &content);
                before.ok().is_none_or(|before| before.id == record.previous)
            }),
        };
        Ok(is_valid.then_some(record))
    }

    async fn is_trimmed(&self) -> Result<bool, S::Error> {
        Ok(self.store.get(&self.key(TRIMMED)).await?.is_some())
    }

    async fn get(&self, number: u64) -> Result<Option<Bytes>, S::Error> {
        self.store.get(&self.record_key(number)).await
    }

    fn record_key(&self, number: u64) -> String {
        self.key(&format!("{number:020}"))
    }

    fn spare_key(&self, number: u64) -> String {
        self.key(&format!("spare-{number:020}"))
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}
