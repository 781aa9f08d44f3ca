//! What a replica borrows from its shard during a call, and what it returns.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_storage_node_consensus::liveness::pairs::Pairs;
use holdfast_storage_node_consensus::{Effect, Message};
use holdfast_storage_node_store::chunk::{Changes, Kept};
use holdfast_storage_node_store::group::ReadError;
use holdfast_storage_node_store::store::Store;
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::log::{Position, Term};
use holdfast_types::memory::Arena;
use holdfast_types::time::Timestamp;

use crate::codec::LogCommand;
use crate::rebuild::Permits;
use crate::rebuild::message::RebuildMessage;

/// The parts of a shard that a replica borrows for the length of one call.
pub struct Context<'a> {
    pub now: Timestamp,
    pub pairs: &'a mut Pairs,
    pub store: &'a mut Store,
    pub permits: &'a mut Permits,
    /// The newest entry version that each node reads, this node included; 1 where it is not known.
    pub reads: &'a BTreeMap<NodeId, u16>,
    /// Nodes whose disks had no space for more data when they last reported.
    pub full: &'a BTreeSet<NodeId>,
    /// The data of all groups that the shard has exchanged with other nodes since its start.
    pub traffic_bytes: u64,
    pub buffers: &'a mut Buffers,
}

/// Memory that the replicas of a shard use in turn, so that a write allocates none of it and an idle replica keeps none.
#[derive(Debug, Default)]
pub struct Buffers {
    /// Empty between calls.
    pub(super) effects: Vec<Effect<LogCommand>>,
    /// For the headers of log records with a payload.
    pub(super) headers: Arena,
}

/// Requests and notifications for the shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<O> {
    Send {
        to: ReplicaId,
        message: Message<LogCommand>,
    },
    Applied {
        position: Position,
        outcome: O,
    },
    /// The entry is committed, and will have this outcome when it is applied. Only a leader reports it, and only if its own
    /// disk is not among the first of the quorum.
    Decided {
        position: Position,
        outcome: O,
    },
    BecameLeader(Term),
    /// All entries of older terms are applied: requests may be served.
    Serving(Term),
    LostLeadership(Term),
    /// The group accepts newer entry versions than before.
    VersionRaised,
    /// Everything that the linearizable read must see is applied.
    ReadReady {
        token: u64,
    },
    ReadFailed {
        token: u64,
    },
    /// Send the message to the replica's node.
    SendRebuild {
        to: ReplicaId,
        message: RebuildMessage,
    },
    /// `Replica::directory` has changed.
    DirectoryChanged,
    /// Query the store, and pass the answer to [`Replica::on_fetched`](crate::Replica::on_fetched) with the same number.
    Fetch {
        request: u64,
        fetch: Fetch,
    },
    /// This replica has stopped and answers nothing any more.
    Stopped {
        reason: String,
    },
}

/// A query of a rebuild to the store; the shard gives it a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// Slots changed above an index, in a kept map or, with `None`, in that of the last checkpoint.
    Changes {
        kept: Option<Kept>,
        above: u64,
        from_slot: u64,
    },
    Slot {
        kept: Kept,
        slot: u64,
    },
}

/// The answer of the store to a [`Fetch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Changes(Result<Changes, ReadError>),
    Slot(Result<Bytes, ReadError>),
}
