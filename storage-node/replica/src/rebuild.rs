//! Rebuilds: a replica that is new, or whose missing entries were compacted, gets the slots that differ: the delta.
//!
//! A leader [`Sender`](sender::Sender) freezes its map at a checkpoint S and offers it. A
//! [`Receiver`](receiver::Receiver) asks for the slots that changed above its own checkpoint, page by page; for the
//! content of those whose index differs from its own; and for the state machine at S. It passes everything to the
//! store, which accepts the result as complete only if the hash of the map equals the sender's. Both are pure:
//! messages, answers of the store and the time are inputs, actions are outputs; `rebuilding` executes them for a
//! [`Replica`](crate::Replica).
//!
//! Every request that is lost is repeated, and every message has the identifier of its rebuild. So lost,
//! repeated and late messages do no harm. After a restart of either side a new rebuild starts, which recognizes by
//! their index the slots that were already copied. Drawn in `docs/internals/protocols/rebuild.md`.

pub mod message;
pub mod receiver;
pub mod sender;

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::Duration;

use holdfast_types::id::{GroupId, ReplicaId};
use holdfast_types::log::Term;

/// The largest number of rebuilds that one shard serves at a time: more would only slow each other down, and each keeps
/// a frozen map.
pub const SENT_MAX: usize = 2;
/// The largest number of slots that a receiver has requested and not received: 4 MiB in flight, of which two rebuilds
/// fit the queue of a connection. On a busy host a round trip through two shards and a disk takes tens of milliseconds,
/// and a rebuild has to be faster than the writes of clients.
pub const SLOTS_IN_FLIGHT_MAX: usize = 64;
/// The number of slots in flight at the start and after a missing answer; each answer allows one more.
pub const SLOTS_IN_FLIGHT_MIN: usize = 16;
/// After this many installed bytes the receiver makes them durable; at twice as many it stops requesting.
pub const COMMIT_BYTES: u64 = 16 << 20;
/// The largest part of the state in one message, in bytes.
pub const STATE_CHUNK_BYTES: usize = 256 << 10;
/// From this protocol version on, a sender answers probes.
pub const PROBES_VERSION: u16 = 9;
/// The wait for an answer before a probe is sent, or an offer is repeated.
pub const RESEND_AFTER: Duration = Duration::from_millis(500);
/// A rebuild is cancelled after this long without a message from the other side; the slots copied so far stay.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The wait before a step that is not possible now is tried again.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
/// After a rebuild the leader keeps the log above it for this long, because the receiver needs those entries next.
pub const LOG_KEPT_FOR: Duration = Duration::from_secs(30);
/// Clients are throttled for a rebuild that takes no longer than this, so that one rebuild is enough: what clients
/// write meanwhile has to fit the log. Each further rebuild in a row may take twice as long.
pub const THROTTLED_REBUILD_MAX: Duration = Duration::from_secs(10);
/// The most log bytes that a leader keeps above a rebuild in progress. If more are written, another rebuild from there
/// follows.
pub const LOG_KEPT_BYTES_MAX: usize = 128 << 20;

/// Identifies a rebuild: each term has one leader, which numbers its rebuilds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RebuildId {
    pub term: Term,
    pub number: u64,
}

/// The progress of a rebuild, as its leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RebuildProgress {
    /// Slots of the leader's map that changed above the receiver's base.
    pub slots_compared: u64,
    /// Bytes of those slots that were sent to the receiver so far; a slot that was lost in transit counts again.
    pub bytes_copied: u64,
    /// Bytes of the changed slots listed so far; rises until all are listed.
    pub bytes_listed: u64,
    pub phase: RebuildPhase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RebuildPhase {
    /// The rebuild waits for its turn, for a checkpoint, or for the receiver.
    #[default]
    Waiting,
    Copying,
    /// The receiver has the state at the rebuild's index and follows the log again.
    Done,
}

/// The rebuilds that a shard serves, and the pace of those that are moves. At most [`SENT_MAX`] are no moves.
#[derive(Debug, Default)]
pub struct Permits {
    taken: BTreeSet<(GroupId, ReplicaId)>,
    /// The new replicas of moves. The metadata plane limits their number, and no other rebuild waits for them.
    paced: BTreeSet<ReplicaId>,
    bytes_per_second: u64,
}

impl Permits {
    /// The rate for this receiver, if it belongs to a move.
    pub fn pace_of(&self, receiver: ReplicaId) -> Option<NonZeroU64> {
        NonZeroU64::new(self.bytes_per_second).filter(|_| self.paced.contains(&receiver))
    }

    pub fn set_pace(&mut self, receivers: BTreeSet<ReplicaId>, bytes_per_second: u64) {
        self.paced = receivers;
        self.bytes_per_second = bytes_per_second;
    }

    /// Whether the rebuild may start; it keeps its permit until [`Permits::give_back`].
    pub fn take(&mut self, group: GroupId, receiver: ReplicaId) -> bool {
        let unpaced = self.taken.iter().filter(|(_, other)| !self.paced.contains(other));
        unpaced.count() < SENT_MAX && self.taken.insert((group, receiver))
    }

    pub fn give_back(&mut self, group: GroupId, receiver: ReplicaId) {
        self.taken.remove(&(group, receiver));
    }

    /// The group was removed from this shard.
    pub fn forget(&mut self, group: GroupId) {
        self.taken.retain(|(taken, _)| *taken != group);
    }
}
