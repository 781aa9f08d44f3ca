//! Why an index cannot be opened, or has to be opened again.

use holdfast_service_journal::HeaderError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Volume(#[from] holdfast_attach_handle::Error),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("the volume is too small: it needs more than {0} bytes")]
    TooSmall(u64),
    #[error("the checkpoint failed: {0}")]
    Tree(#[from] redb::Error),
    #[error("cannot get random numbers from the kernel: {0}")]
    Random(#[from] getrandom::Error),
    #[error("the process is ending")]
    Stopped,
}
