//! The session protocol: the messages between agents and storage nodes about volumes.
//!
//! One connection carries any number of volumes. A client normally sends a request to the node of the volume's leader.
//! A node that does not lead answers with the leader's node, if it knows it.

mod encoding;
pub mod kind;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use holdfast_types::block::{Error, Geometry, Limits, Operation};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_types::log::{Position, Term};
use holdfast_types::memory::Arena;

use crate::wire::Encoded;

/// Counts attachments of a volume. Allocated by the volume's own log; rises with every `Attach`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Epoch(pub u64);

/// Counts sessions over the volume's whole life. One session is open per epoch; opening a new one closes the former.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Session(pub u64);

/// A random value for one attempt of one agent process: if the same `instance` is sent again, the answer is the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instance(pub u128);

/// Makes a write take effect exactly once. `sequence` starts at 1 and rises by one with every mutation of the session.
/// `oldest` is the lowest sequence without an answer at the client; replicas forget the outcomes below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    pub epoch: Epoch,
    pub session: Session,
    pub sequence: u64,
    pub oldest: u64,
}

/// Longest name of a holder; a Kubernetes node name has at most 253 bytes.
pub const HOLDER_BYTES_MAX: usize = 256;
/// Longest text of a `NotAllowed`; longer ones are truncated when encoded.
pub const REASON_BYTES_MAX: usize = 1024;

/// The first version of the protocol with [`Request::Local`].
pub const LOCAL_VERSION: u16 = 6;
/// The first version of the protocol with [`Request::Lead`].
pub const LEAD_VERSION: u16 = 7;
/// The first version of the protocol in which [`Request::Detach`] names a session.
pub const DETACH_SESSION_VERSION: u16 = 7;

/// Maximum number of outstanding mutations of a session: `sequence < oldest + WINDOW`.
pub const SESSION_WINDOW: u64 = 1024;

/// Whether the volume contains a file system, as recorded in its log; never guessed from its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Formatted {
    #[default]
    None,
    Formatting,
    Formatted,
}

/// Why a client may use a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// It holds the attachment with this epoch.
    Holds(Epoch),
    /// It waits for the answer to a [`Request::Attach`] with these fields.
    Attaches { instance: Instance, take_over: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Starts a new epoch and opens its first session. Refused while another holder is attached, unless `take_over` is
    /// set.
    Attach {
        volume: VolumeId,
        holder: String,
        instance: Instance,
        take_over: bool,
    },
    /// Sent by a new process of the same holder: same epoch, new session. The former session is closed before the reply
    /// is sent.
    OpenSession {
        volume: VolumeId,
        epoch: Epoch,
        instance: Instance,
    },
    /// Ends the attachment, so that the volume can be attached again. Idempotent for the epoch of the attachment.
    Detach {
        volume: VolumeId,
        epoch: Epoch,
        /// The request is refused if a later session is open. Since [`DETACH_SESSION_VERSION`].
        session: Option<Session>,
    },
    SetFormatted {
        volume: VolumeId,
        epoch: Epoch,
        formatted: Formatted,
    },
    /// `node` is on the client's host, and the leader is not. The leader hands over to it if its replica is current.
    /// There is no reply. Since [`LOCAL_VERSION`].
    Local {
        volume: VolumeId,
        epoch: Epoch,
        node: NodeId,
    },
    /// The client does not reach the leader, and asks the receiver to lead instead. The only reply is
    /// [`Refusal::Stale`], if the claimed epoch has ended. Since [`LEAD_VERSION`].
    Lead {
        volume: VolumeId,
        claim: Claim,
    },
    /// `seen` is the highest (term, index) that the client has seen in a reply; a node behind it refuses. Reads and
    /// flushes carry a stamp too: their epoch and session are checked. Their sequence is not recorded; it may be any
    /// number with the top bit set that the client uses to match the reply.
    Io {
        volume: VolumeId,
        stamp: Stamp,
        seen: Position,
        operation: Operation,
    },
}

impl Request {
    pub fn volume(&self) -> VolumeId {
        match self {
            Request::Attach { volume, .. }
            | Request::OpenSession { volume, .. }
            | Request::Detach { volume, .. }
            | Request::SetFormatted { volume, .. }
            | Request::Local { volume, .. }
            | Request::Lead { volume, .. }
            | Request::Io { volume, .. } => *volume,
        }
    }

    /// The first version of the protocol with this request. An older node would close the connection.
    pub fn first_version(&self) -> u16 {
        match self {
            Request::Attach { .. }
            | Request::OpenSession { .. }
            | Request::Detach { session: None, .. }
            | Request::SetFormatted { .. }
            | Request::Io { .. } => 1,
            Request::Local { .. } => LOCAL_VERSION,
            Request::Lead { .. } => LEAD_VERSION,
            Request::Detach { session: Some(_), .. } => DETACH_SESSION_VERSION,
        }
    }

    /// Encodes as much of the request as a node of this version reads; `None` if it has no such request.
    pub fn encode_for(&self, version: u16, arena: &mut Arena) -> Option<Encoded> {
        match *self {
            _ if version >= self.first_version() => Some(self.encode_in(arena)),
            Request::Detach { volume, epoch, .. } => Some(Request::Detach { volume, epoch, session: None }.encode()),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Attached {
        volume: VolumeId,
        instance: Instance,
        epoch: Epoch,
        session: Session,
        geometry: Geometry,
        formatted: Formatted,
    },
    Detached {
        volume: VolumeId,
        epoch: Epoch,
    },
    FormattedSet {
        volume: VolumeId,
        epoch: Epoch,
    },
    /// An `Attach`, `OpenSession`, `Detach` or `SetFormatted` that will not succeed if it is repeated.
    Refused {
        volume: VolumeId,
        instance: Option<Instance>,
        reason: Refusal,
    },
    /// This node does not lead the volume, or cannot prove that it does. `term` orders these replies: one with a lower
    /// term is out of date. The client sends its requests to `leader` instead, or, if that is `None`, tries each
    /// replica in turn.
    NotLeader {
        volume: VolumeId,
        term: Term,
        leader: Option<NodeId>,
    },
    /// Sent without a request to every connection that has used the volume: this node now leads and serves it.
    Leading {
        volume: VolumeId,
        term: Term,
    },
    /// The nodes of the volume's replicas. The leader sends this without a request whenever it may have changed: at
    /// first contact, when the leader begins to serve, and when members are added or removed. It replaces one with a
    /// lower or equal term. Term 0: sent together with `NotLeader` by a replica that does not lead; some of the
    /// replicas may not exist any more.
    Replicas {
        volume: VolumeId,
        term: Term,
        /// Node and `host:port`; 1 to 32 replicas.
        replicas: Vec<(NodeId, String)>,
    },
    /// `seen` is the (term, index) at which the result is valid. The client drops replies with a lower term than it has
    /// seen.
    Io {
        volume: VolumeId,
        session: Session,
        sequence: u64,
        seen: Position,
        result: Result<Bytes, Error>,
    },
    /// The volume has grown. Sent to the volume's clients when the leader has applied the log entry.
    Resized {
        volume: VolumeId,
        geometry: Geometry,
    },
    /// The limits of the volume's I/O rates. Sent on the same occasions as `Replicas`, and when the limits change.
    Limited {
        volume: VolumeId,
        limits: Limits,
    },
}

impl Reply {
    /// The volume that the reply is about.
    pub fn volume(&self) -> VolumeId {
        match self {
            Reply::Attached { volume, .. }
            | Reply::Detached { volume, .. }
            | Reply::FormattedSet { volume, .. }
            | Reply::Refused { volume, .. }
            | Reply::NotLeader { volume, .. }
            | Reply::Leading { volume, .. }
            | Reply::Replicas { volume, .. }
            | Reply::Io { volume, .. }
            | Reply::Resized { volume, .. }
            | Reply::Limited { volume, .. } => *volume,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the node has no replica of this volume")]
    UnknownVolume,
    #[error(
        "attached to {holder} (epoch {}): detach it there, or take it over, which permanently fences that holder",
        epoch.0
    )]
    AttachedElsewhere { holder: String, epoch: Epoch },
    #[error("epoch {} has ended: the volume was taken over or detached", epoch.0)]
    Stale { epoch: Epoch },
    #[error("not allowed: {reason}")]
    NotAllowed { reason: String },
}
