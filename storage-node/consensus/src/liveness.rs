//! Liveness and leases per pair of nodes: which node promises not to vote against leaders on which other node.
//!
//! A node that received a heartbeat *supports* the sender for one lease after the receipt: no replica on it grants a
//! vote against a leader on the sender's node. The supported node counts the same lease from the time it *sent* the
//! heartbeat, so in its view the lease ends first. When support lapses, or a replica on the supporting node stops
//! following a leader on the supported one, the supporter raises the `SupportEpoch` for that node. Support given in an
//! older epoch proves nothing to a leader that learned its follower's epoch from an `AppendReply` of its own term.

mod congestion;
pub mod disk_times;
pub mod pairs;

use std::time::Duration;

use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::support::SupportEpoch;
use holdfast_types::time::Timestamp;

/// What a replica needs to know about the nodes of its peers; the shard answers from its node pairs.
pub trait Liveness {
    /// The promise of the peer's node to this node: its epoch, and when it ends by this node's clock (counted from the
    /// send time).
    fn supported_by(&self, peer: ReplicaId) -> Option<(SupportEpoch, Timestamp)>;
    /// Until when this node has promised not to vote against leaders on the peer's node.
    fn promised_to(&self, peer: ReplicaId) -> Timestamp;
    /// This node's current support epoch for the peer's node, as sent in `AppendReply`.
    fn epoch_for(&self, peer: ReplicaId) -> SupportEpoch;
    /// Called when a replica here stops following a leader on the peer's node, hence before it votes for another: every
    /// later promise to that node carries a higher epoch. `promised_to` stays as it is.
    fn withdraw(&mut self, peer: ReplicaId);
    /// The newest entry version that the node can read, as far as known here.
    fn reads(&self, node: NodeId) -> u16;
    /// Whether the peer's node was reported as suspected, and has not recovered since.
    fn is_suspected(&self, peer: ReplicaId) -> bool;
    /// Whether the peer's node has lately answered a heartbeat too late for a lease.
    fn answers_late(&self, peer: ReplicaId) -> bool;
    /// How long the disk of a replica, which may be this one, has lately needed for a write; `None` if its node is
    /// silent.
    fn write_time(&self, replica: ReplicaId) -> Option<Duration>;
}
