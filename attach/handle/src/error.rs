//! Why starting, attaching or a request fails.

use std::io;

use holdfast_attach_handover::NODES_MAX;
use holdfast_attach_peers::PeersError;
use holdfast_types::block;
use holdfast_wire_protocol::session::Refusal;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Peers(#[from] PeersError),
    #[error("cannot {step}")]
    Setup { step: &'static str, source: io::Error },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AttachError {
    #[error("a volume has 1 to {NODES_MAX} nodes, not {0}")]
    Nodes(usize),
    #[error("the volume has a handle already")]
    AlreadyAttached,
    #[error(transparent)]
    Refused(Refusal),
    /// The cluster may have granted the attachment all the same. The same holder can attach again without a takeover.
    #[error("the volume was not attached in time: {reason}")]
    Unavailable { reason: String },
    #[error("cannot get random numbers from the kernel: {0}")]
    Random(getrandom::Error),
    #[error("the thread that serves the volumes has ended")]
    Stopped,
}

/// Why a call of a handle fails. The first five concern one request, which has changed nothing unless it says so here.
/// The others are final for the handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("offset or length is not a multiple of the logical block size, or the length is zero")]
    Misaligned,
    #[error("the request has more than 1 MiB of data, or discards more than 64 MiB")]
    TooLarge,
    #[error("the range lies beyond the end of the volume")]
    OutOfRange,
    /// The write may take effect all the same, if it was also sent to a former leader. Until the range is written
    /// again, it has its old or its new content.
    #[error("the cluster has no space left for this write")]
    NoSpace,
    #[error("no replica has intact data for this range")]
    Corrupt,
    /// An unanswered write took effect before the fence, or never will.
    #[error("the volume was taken over, or detached by another process")]
    Fenced,
    /// An unanswered write may have taken effect, and still may until the volume is attached again.
    #[error("the volume did not answer in time")]
    Unavailable,
    #[error("the volume was detached")]
    Detached,
    #[error("the handle was released")]
    Released,
    /// Unanswered writes are as with [`Error::Unavailable`].
    #[error("the thread that serves the volumes has ended")]
    Stopped,
}

impl From<block::Error> for Error {
    fn from(error: block::Error) -> Error {
        match error {
            block::Error::Misaligned => Error::Misaligned,
            block::Error::TooLarge => Error::TooLarge,
            block::Error::OutOfRange => Error::OutOfRange,
            block::Error::NoSpace => Error::NoSpace,
            block::Error::Corrupt => Error::Corrupt,
            block::Error::Fenced => Error::Fenced,
            block::Error::Unavailable => Error::Unavailable,
        }
    }
}
