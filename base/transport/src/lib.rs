//! Frames between the processes of Holdfast: mutually authenticated TLS, classes, backpressure; opaque bytes.
//!
//! The owner has a thread and a `mio::Poll`. [`Transport`] registers its sockets there; the owner passes it events, the
//! time, and frames to send. The transport never blocks, sleeps, starts a thread or reads a clock (only the validity of
//! certificates is checked against the system's wall clock, inside rustls). Names are resolved beside it, by
//! [`resolver`], on threads, and the owner waits beside it, with a [`Waiter`]. An owner that has an io_uring can let the
//! sockets use it too.
//! The meaning of frames, heartbeats, reconnecting and permissions belong to the layers
//! above. The bytes are drawn in `docs/internals/protocols/transport.md`.
//!
//! Invariants: no frame reaches the owner before both ends agreed on cluster, identity and version; a peer can make
//! this end buffer a bounded number of bytes only; every end of a connection has a [`CloseReason`].

#![deny(unsafe_code)]

pub mod bugs;
mod burst;
pub mod clients;
mod close;
mod crypto;
pub mod enrollment;
mod frame;
mod hello;
mod identity;
mod inbox;
mod link;
mod listen;
mod memory;
pub mod names;
mod outbox;
mod outgoing;
pub mod pki;
pub mod resolver;
mod ring;
mod socket;
mod tls;
mod transport;
mod versions;
mod waiter;

pub use close::{CertificateRefusal, CloseReason, Refusal};
pub use frame::{Class, Frame, FrameError, HEADER_BYTES, KIND_MIN, META_BYTES_MAX, PAYLOAD_BYTES_MAX};
pub use identity::{Bearer, HOLDER_BYTES_MAX, ParseIdentityError, PeerIdentity, PeerRole};
pub use listen::listen;
pub use memory::{RINGS_FROM, SHARED_MEMORY_FROM, SharedPayloads};
pub use outbox::QueueBytes;
pub use tls::TlsConfigs;
pub use transport::{
    ConnectionId, LARGE_LOST, MovedConnection, Options, PROBES_FROM, SendError, Transport, TransportError,
    TransportEvent,
};
pub use versions::Versions;
pub use waiter::Waiter;
