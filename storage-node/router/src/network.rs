//! [`Network`]: what the router needs from the connections of its process.

use std::fmt::Debug;
use std::num::NonZeroU8;

use holdfast_types::id::NodeId;
use holdfast_wire_protocol::wire::{DecodeError, Encoded};

/// A connection has one queue for each class. Nothing overtakes a control message, and the other two share the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Heartbeats, what nodes remember of each other's disks, and short messages that overtake the data of other groups.
    Control,
    /// Messages of groups, and replies to clients.
    Data,
    /// Rebuilds and repairs.
    Bulk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    /// The end of the connection is reported next.
    Closed,
    /// The queue of the class has no space.
    Full,
}

/// Why the router ends a connection.
#[derive(Debug, thiserror::Error)]
pub enum CloseCause {
    #[error("the node has connected again")]
    Replaced,
    #[error("another connection to the node has ended")]
    PeerClosed,
    #[error("failed to decode a message: {0}")]
    Undecodable(DecodeError),
    #[error("the client does not receive its replies")]
    RepliesUnread,
}

pub trait Network {
    /// Never used for a second connection.
    type Connection: Copy + Ord + Debug;

    /// Whether the node has an address, or has connected since this process started.
    fn knows(&self, node: NodeId) -> bool;

    /// The address at which agents reach a node, which may be this one.
    fn address(&self, node: NodeId) -> Option<String>;

    /// The node that led the metadata plane when this one last registered.
    fn metadata_leader(&self) -> Option<NodeId>;

    /// The bytes of this class that wait for the socket; `None` if the connection is not open.
    fn queued_bytes(&self, connection: Self::Connection, class: Class) -> Option<usize>;

    /// # Errors
    /// The message is not sent. A class with fewer than the router's `socket_bytes` queued is never full.
    fn send(&mut self, connection: Self::Connection, class: Class, message: Encoded) -> Result<(), SendError>;

    /// A side connection to this node would spread the work. Both ends are asked; at most one opens it, and neither has to.
    fn open_side(&mut self, node: NodeId, side: NonZeroU8);

    /// Ends the connection without reporting that to the router.
    fn close(&mut self, connection: Self::Connection, cause: CloseCause);
}
