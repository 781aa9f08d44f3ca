//! Messages between the replicas of one group.
//!
//! Every message carries its sender's term. Node-pair heartbeats and their leases are not here: see `liveness`.

use holdfast_types::id::ReplicaId;
use holdfast_types::support::SupportEpoch;

use crate::entry::Entry;
use holdfast_types::log::{LogIndex, Position, Term};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<C> {
    pub term: Term,
    pub body: MessageBody<C>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageBody<C> {
    /// A request for a vote, or (`pre`) the question whether the vote would be granted; in both, `term` is the term of
    /// the election. `last` is the end of the candidate's log. `transfer`: the previous leader gave up its lease.
    Vote {
        pre: bool,
        last: Position,
        transfer: bool,
    },
    VoteReply {
        pre: bool,
        granted: bool,
    },
    /// Answers `Vote`, in the term of the election: the sender is distrusted, and leaves the decision to all other
    /// voters.
    Abstention {
        pre: bool,
    },
    /// As a `VoteReply` that grants the vote, but the sender may have acknowledged entries that the candidate lacks.
    DoubtfulVote {
        pre: bool,
    },
    /// A candidate that has got its votes late asks whether the receiver still knows its vote.
    ConfirmVote,
    /// Answers `ConfirmVote`: the sender is trusted, and has voted for the receiver in this term.
    VoteConfirmed,
    /// Entries directly after `previous`; empty in a probe, a commit notice or a read-index round.
    Append {
        previous: Position,
        commit: LogIndex,
        entries: Vec<Entry<C>>,
        round: u64,
    },
    /// `flushed` is the highest index that is durable at the sender and matches the leader's log in this term.
    /// `support` is the current support epoch of the sender's node for the leader's node, see `liveness`.
    AppendReply {
        result: AppendResult,
        flushed: LogIndex,
        round: u64,
        support: SupportEpoch,
    },
    /// The leader asks the receiver to stand for election immediately; the leader has already renounced its lease.
    TransferNow,
    /// A follower asks its leader for the leadership.
    TransferRequest,
    /// A replica that lost a part of its log asks for the entries below `at`, and for the entry at `at` unless it has
    /// that one (`held`).
    Recall {
        at: Position,
        held: bool,
    },
    /// Answers `Recall`: the entries directly after `previous`, whose term is zero where it is not known.
    Recalled {
        at: Position,
        previous: Position,
        entries: Vec<Entry<C>>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendResult {
    /// Everything up to and including this index matches the leader's log and is submitted to the disk.
    Submitted(LogIndex),
    /// The entry at `previous` does not match. The leader tries again at `hint` or below. A hint above the rejected
    /// index means that the replica's log begins there, and the leader tries again just above the hint.
    Mismatch { rejected: LogIndex, hint: Position },
    /// The disk is full and nothing was appended; the replica falls behind until space is freed.
    Full { last: LogIndex, of: Shortage },
}

/// What a full disk has no space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Log entries, or data for which the next checkpoints free space.
    Passing,
    /// Data, and no pending work will free space.
    Data,
}

/// A message with its sender and receiver, both replicas of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addressed<C> {
    pub from: ReplicaId,
    pub to: ReplicaId,
    pub message: Message<C>,
}
