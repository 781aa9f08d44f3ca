//! The messages of a connection.
//!
//! The agent sends `Hello` and waits for `Welcome`. It then reports its open files and locks, sends its unanswered calls
//! again, and ends that with `Resumed`.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::file::{Attributes, Change, Entry, NewAttributes, Node, Query, Usage};
use crate::lease::{Item, Lease};
use crate::lock::Lock;
use crate::{Data, Errno};

/// How many changes of one session can be under way.
pub const SLOTS: usize = 32;
/// The longest name of a host.
pub const HOST_BYTES_MAX: usize = 253;
/// An agent has queries and writes of at most this [weight](Call::weight) under way.
pub const WINDOW_BYTES: usize = 24 << 20;
/// The most calls of one session that wait for a lock.
pub const WAITERS_MAX: usize = 16_384;
/// What any call weighs besides its data.
pub const CALL_BYTES: usize = 4096;

/// The directory of the server whose API has this address.
pub fn directory_of(server: SocketAddr) -> SocketAddr {
    SocketAddr::new(server.ip(), server.port().wrapping_add(1))
}

/// Identifies one mount of a share on one host; random.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionId(pub u128);

/// Makes a change take effect once: the server remembers the last sequence of each slot, with its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// Below [`SLOTS`]. It is used again only after its change was answered.
    pub slot: u8,
    /// Rises with every change of the session, from 1.
    pub sequence: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub volume: u128,
    /// A host has one session: a new one ends the former.
    pub host: String,
    pub session: SessionId,
    /// No server has welcomed this session yet.
    pub is_new: bool,
    /// The epoch with which the host was admitted. An agent that may attach any volume needs none.
    pub epoch: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Hello(Hello),
    /// The session has this file open. In version 2 it also reports an open under a lease, at any time.
    Reopen {
        node: Node,
    },
    /// The session holds this lock.
    Reclaim {
        node: Node,
        lock: Lock,
    },
    Resumed,
    /// `id` identifies the answer.
    Call {
        id: u64,
        call: Call,
    },
    /// The call is answered with `EINTR` if it still waits for a lock.
    Cancel {
        id: u64,
    },
    /// The session has this file open no more.
    Close {
        node: Node,
    },
    Ping,
    /// Ends the session. The server closes the connection when that is durable.
    Goodbye,
    /// The host has forgotten what the [`Reply::Recall`] with this number names. Version 2.
    Recalled {
        number: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    Query(Query),
    /// Returns the attributes. The file stays until [`Request::Close`], also without a name.
    Open {
        node: Node,
    },
    Write {
        node: Node,
        offset: u64,
        data: Data,
    },
    Change {
        ticket: Ticket,
        change: Change,
    },
    /// A granted lock returns the attributes.
    Lock {
        node: Node,
        lock: Lock,
        waits: bool,
    },
    TestLock {
        node: Node,
        lock: Lock,
    },
    /// Version 2.
    NumberedWrite(NumberedWrite),
}

/// A write that the server recognises when it arrives again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberedWrite {
    /// Rises with every such write of a connection, and stays the same on the next one.
    pub sequence: u64,
    pub node: Node,
    pub offset: u64,
    pub data: Data,
    /// These are set after the data is written, in order. None has a size.
    pub attributes: Vec<NewAttributes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The share is served at this port of the same host.
    Elsewhere {
        port: u16,
    },
    Refused {
        reason: String,
    },
    Welcome,
    /// The session has ended. Its locks are lost, and nobody knows any more what became of its unanswered calls.
    Ended,
    Answer {
        id: u64,
        result: Result<Answer, Errno>,
    },
    Pong,
    /// The directories of all servers of the pool.
    Servers {
        directories: Vec<SocketAddr>,
    },
    /// The server with this directory holds the share.
    Moved {
        directory: SocketAddr,
    },
    /// The epoch of the host has ended for good.
    Revoked,
    /// An answer that also renews the term of the host's leases. This and the following are of version 2.
    LeasedAnswer {
        id: u64,
        result: Result<Answer, Errno>,
        lease: Lease,
    },
    /// The host has to forget these items, and then send [`Request::Recalled`].
    Recall {
        number: u64,
        items: Vec<Item>,
    },
    /// A change of this host has made these items outdated. Its writes and appends are not reported.
    Changed {
        items: Vec<Item>,
    },
    /// The share is sure to have space for about this many bytes of this host's unanswered writes.
    Space {
        bytes: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Done,
    Attributes(Attributes),
    Data(Data),
    Entries(Vec<Entry>),
    Usage(Usage),
    /// The lock that is in the way, if there is one.
    Conflict(Option<Lock>),
    /// Version 2.
    Offset(u64),
}

impl Reply {
    /// The call that it answers, and the result.
    pub fn answer(&self) -> Option<(u64, &Result<Answer, Errno>)> {
        match self {
            Reply::Answer { id, result } | Reply::LeasedAnswer { id, result, .. } => Some((*id, result)),
            _ => None,
        }
    }
}

impl Call {
    /// About the memory that the call and its answer need at the server.
    pub fn weight(&self) -> usize {
        CALL_BYTES
            + match self {
                Call::Query(Query::Read { length: bytes, .. } | Query::ReadDirectory { bytes_max: bytes, .. }) => {
                    *bytes as usize
                }
                Call::Write { data, .. } | Call::Change { change: Change::Append { data, .. }, .. } => data.len(),
                Call::NumberedWrite(write) => write.data.len() + size_of_val(&write.attributes[..]),
                Call::Query(_)
                | Call::Open { .. }
                | Call::Change { .. }
                | Call::Lock { .. }
                | Call::TestLock { .. } => 0,
            }
    }
}
