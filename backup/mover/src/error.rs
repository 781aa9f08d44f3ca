//! Why a backup, a restore or a command on a store failed.

use holdfast_backup_format::FormatError;
use holdfast_backup_mirror::JournalError;
use holdfast_backup_repository::BackupId;

type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid backup store {location:?}: {why}")]
    Location { location: String, why: String },
    #[error("failed to {action} {object} in the backup store: {cause}")]
    Store { action: &'static str, object: String, cause: String },
    #[error(
        "failed to create {object} in the backup store: it is full; give it more space, or delete backups and sweep: {cause}"
    )]
    Full { object: String, cause: String },
    #[error(
        "the backup store denies the right to {action} {object}; check the credentials, the region and this host's clock: \
         {cause}"
    )]
    Denied { action: &'static str, object: String, cause: String },
    #[error("there is no backup store at {location}; check the address, or create one: holdfast backup store create")]
    NoStore { location: String },
    #[error(
        "{location} contains backups, but its object `format` is missing; run this command with the key of that store"
    )]
    FormatMissing { location: String },
    #[error("the key {key} does not open the backup store at {location}, which has the keys {}", keys.join(", "))]
    WrongKey { location: String, key: String, keys: Vec<String> },
    #[error(
        "{location} is refused: {accepted} of {tried} concurrent writes created the same object; use a store that \
         supports `If-None-Match: *` atomically, or declare a single writer"
    )]
    NotAtomic { location: String, accepted: usize, tried: usize },
    #[error(
        "{location} is refused, because it {lack}; use another store, or declare a single writer with --single-writer or \
         spec.singleWriter: {cause}"
    )]
    NoAtomicCreation { location: String, lack: &'static str, cause: String },
    #[error(
        "the directory of the backup store no longer has that store; if its file system was unmounted, mount it again"
    )]
    Unmounted,
    #[error("{count} objects were not locked; the first: {first}")]
    NotLocked { count: usize, first: Box<Error> },
    #[error("{location} had the backup store {expected}, and has {found} now; nothing is written there")]
    OtherStore { location: String, expected: String, found: String },
    #[error("cannot {action} {object}: the backup store is opened read-only")]
    ReadOnly { action: &'static str, object: String },
    #[error("the restored volume differs from the backup at offset {offset}")]
    Differs { offset: u64 },
    #[error("the key {key} is in use by this command; remove it with another key of the store")]
    KeyInUse { key: String },
    #[error("the store has no key {key:?}; `holdfast backup key list` shows them")]
    UnknownKey { key: String },
    #[error("the store has no backup {backup}; `holdfast backup list` shows them")]
    UnknownBackup { backup: BackupId },
    #[error("backup {backup} is not complete; the next backup of its volume completes it")]
    Unfinished { backup: BackupId },
    #[error("backup {backup} was cancelled or deleted")]
    Cancelled { backup: BackupId },
    #[error("cannot use {object} of the backup store: {cause}")]
    Damaged { object: String, cause: FormatError },
    #[error("{object} is missing in the backup store")]
    Missing { object: String },
    #[error("{object} of the backup store cannot be read, although other objects can: {cause}")]
    Unreadable { object: String, cause: String },
    #[error(
        "{object} of the backup store is in an archive; restore it with the tools of the server, and remove the rule that \
         archives objects"
    )]
    Archived { object: String },
    #[error(transparent)]
    Protocol(Box<holdfast_backup_repository::Error<Error>>),
    #[error(transparent)]
    Journal(Box<JournalError<Error>>),
    #[error(
        "a mirror cannot use a store with a single writer, because both sites write to it; use a store that creates \
         objects atomically, without --single-writer or spec.singleWriter"
    )]
    MirrorWithSingleWriter,
    #[error("failed to read the snapshot")]
    Snapshot(#[source] Cause),
    #[error("the snapshot has lost data, so this backup cannot be completed; delete it, and make a new one: {0}")]
    SnapshotDamaged(String),
    #[error("failed to write the restored data")]
    Target(#[source] std::io::Error),
}

impl Error {
    /// Whether the store answered, but without the data that was written to it.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Error::Damaged { .. } | Error::Missing { .. } | Error::Unreadable { .. } | Error::Archived { .. }
        )
    }

    pub(crate) fn damaged(object: &str) -> impl FnOnce(FormatError) -> Error {
        move |cause| Error::Damaged { object: object.to_owned(), cause }
    }
}

impl From<holdfast_backup_repository::Error<Error>> for Error {
    fn from(error: holdfast_backup_repository::Error<Error>) -> Error {
        match error {
            holdfast_backup_repository::Error::Store(error) => error,
            error => Error::Protocol(Box::new(error)),
        }
    }
}

impl From<JournalError<Error>> for Error {
    fn from(error: JournalError<Error>) -> Error {
        match error {
            JournalError::Store(error) => error,
            error => Error::Journal(Box::new(error)),
        }
    }
}

/// The result of a task. Its panic continues here. Only the end of the runtime cancels it, and that ends the caller too.
pub(crate) async fn joined<T>(result: Result<T, tokio::task::JoinError>) -> T {
    match result.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}
