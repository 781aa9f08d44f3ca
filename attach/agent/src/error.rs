//! [`AgentError`]: why the agent cannot start or go on.

use std::io;

use holdfast_attach_peers::PeersError;
use holdfast_types::id::VolumeId;

use crate::keeper_link::KeeperLinkError;
use crate::record::RecordError;
use crate::socket::SocketError;

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("volume {volume}: {detail}")]
    Volume { volume: VolumeId, detail: String },
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Peers(#[from] PeersError),
    #[error(transparent)]
    Keeper(#[from] KeeperLinkError),
    #[error("cannot {step}")]
    Setup { step: &'static str, source: io::Error },
    #[error("the event loop failed")]
    Loop(#[source] io::Error),
    #[error("a thread that serves volumes has ended; the lines above say why")]
    WorkerEnded,
    #[error("cannot get random numbers from the kernel: {0}")]
    Random(getrandom::Error),
}

impl AgentError {
    pub(crate) fn setup(step: &'static str) -> impl Fn(io::Error) -> AgentError + Copy {
        move |source| AgentError::Setup { step, source }
    }
}
