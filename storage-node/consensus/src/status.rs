//! The state of a replica at one moment, for people, metrics and tests.

use holdfast_types::id::ReplicaId;
use holdfast_types::support::SupportEpoch;

use crate::progress::ProgressState;
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub id: ReplicaId,
    pub standing: Standing,
    pub term: Term,
    pub vote: Option<ReplicaId>,
    pub leader: Option<ReplicaId>,
    pub base: Position,
    pub last: Position,
    pub flushed: LogIndex,
    pub committed: LogIndex,
    /// False while the replica is distrusted; true again once it has been healed, see `Raft::distrust`.
    pub may_vote: bool,
    /// The log has every entry that was ever durable here, or what an elected leader put in its place.
    pub whole: bool,
    /// This replica leads and the first entry of its term is committed here.
    pub serving: bool,
    /// When the lease ends, as computed at the last event that needed it; `None` without a lease.
    pub lease_until: Option<Timestamp>,
    /// The other members; only a leader has these. Sorted by replica.
    pub peers: Vec<PeerStatus>,
}

/// A candidate has a majority only with doubtful votes, and waits for the voters that may have the entries in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailWait {
    pub voters: Vec<ReplicaId>,
    pub until: Timestamp,
}

/// A leader was elected without entries that a majority may have acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedTail {
    /// The term of that leader.
    pub term: Term,
    /// The end of its log.
    pub after: LogIndex,
    /// The voters that may have the entries; empty if all have answered.
    pub unheard: Vec<ReplicaId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub replica: ReplicaId,
    pub state: ProgressState,
    pub next: LogIndex,
    pub submitted: LogIndex,
    pub flushed: LogIndex,
    pub reachable: bool,
    pub epoch: Option<SupportEpoch>,
}
