//! Why an index cannot be opened, or has to be opened again.

use holdfast_service_journal::{HeaderError, ReadError};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Volume(#[from] holdfast_attach_handle::Error),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("the volume is too small: it needs more than {0} bytes")]
    TooSmall(u64),
    #[error("the index is damaged; restore a snapshot or a backup")]
    Damaged,
    #[error("the volume has no space left for the index")]
    VolumeFull,
    #[error(
        "this read took so long that the space of its rows was needed; repeat it, or raise the size of the service"
    )]
    ViewExpired,
    #[error(transparent)]
    Read(ReadError),
    #[error("cannot read the index of format 1: {0}")]
    Redb(#[from] redb::Error),
    #[error("cannot get random numbers from the kernel: {0}")]
    Random(#[from] getrandom::Error),
    #[error("the process is ending")]
    Stopped,
}
