//! Why a step of the protocol failed.

use crate::BackupId;

/// `E` is the error of the store, or of the function that decodes manifests.
#[derive(Debug, thiserror::Error)]
pub enum Error<E> {
    #[error(transparent)]
    Store(#[from] E),
    #[error(
        "the listing of {directory} lacks an object that was just created, so it cannot be trusted; try again, and use a \
         store with consistent listings"
    )]
    StaleListing { directory: String },
    #[error(
        "the manifest of backup {backup} is missing, and Holdfast did not delete it; put it back, or confirm the loss \
         with `holdfast backup delete {backup}`"
    )]
    ManifestMissing { backup: BackupId },
    #[error("the record of the last sweep, {name}, is invalid; delete that object")]
    InvalidRecord { name: String },
    #[error("backups are committed faster than the sweep reads them; try again later")]
    Busy,
}
