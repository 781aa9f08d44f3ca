//! [`Options`]: the identity and the limits of a transport.

use std::time::Duration;

use holdfast_types::id::ClusterId;

use crate::memory::SharedPayloads;
use crate::outbox::QueueBytes;
use crate::pki::{Identity, Roots};
use crate::versions::Versions;

/// The owner gives the time: `now` is always the time since boot.
#[derive(Clone, Debug)]
pub struct Options {
    pub identity: Identity,
    pub roots: Roots,
    /// `None` if this process does not know its cluster (yet): any cluster is then accepted.
    pub cluster: Option<ClusterId>,
    /// Sent to every peer: differs between any two lives of this process.
    pub boot: u64,
    pub versions: Versions,
    pub connect_timeout: Duration,
    /// Limit for TLS and the greeting together.
    pub handshake_timeout: Duration,
    /// How long a closed connection may make no progress in delivering what was sent, and the reason for the end.
    pub linger: Duration,
    pub queue_bytes: QueueBytes,
    /// Peers that agree on this version or a later one send each other a probe, which shows that large packets pass;
    /// earlier versions do not know the frame. `None`: no probes are sent.
    pub probes_from: Option<u16>,
    /// How long payloads of a peer on a Unix socket are received from shared memory. `None`: they take the socket.
    /// An owner that shares memory waits with [`Transport::sleep`](crate::Transport::sleep) or a [`Waiter`](crate::Waiter).
    pub shared_payloads: Option<SharedPayloads>,
}

impl Options {
    /// With the usual limits: 1 s to connect, 3 s for the handshake, 2 s to linger.
    pub fn new(identity: Identity, roots: Roots, boot: u64, versions: Versions) -> Options {
        Options {
            identity,
            roots,
            cluster: None,
            boot,
            versions,
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(3),
            linger: Duration::from_secs(2),
            queue_bytes: QueueBytes::default(),
            probes_from: None,
            shared_payloads: None,
        }
    }
}
