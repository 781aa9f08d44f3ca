//! [`Sockets`]: the connections of this process, as the router uses them.

use std::num::NonZeroU8;

use holdfast_storage_node_router::{Class, CloseCause, Network, SendError};
use holdfast_types::id::NodeId;
use holdfast_wire_protocol::wire::Encoded;
use holdfast_wire_transport::{self as transport, CloseReason, ConnectionId, Frame};

use crate::clock;
use crate::connections::Connections;
use crate::peers::Peers;

pub(crate) struct Sockets {
    pub(crate) connections: Connections,
    pub(crate) peers: Peers,
    /// The other node at which this one last registered.
    pub(crate) metadata_leader: Option<NodeId>,
}

impl Network for Sockets {
    type Connection = ConnectionId;

    fn knows(&self, node: NodeId) -> bool {
        self.peers.knows(node)
    }

    fn address(&self, node: NodeId) -> Option<String> {
        self.peers.address(node)
    }

    fn metadata_leader(&self) -> Option<NodeId> {
        self.metadata_leader
    }

    fn queued_bytes(&self, connection: ConnectionId, class: Class) -> Option<usize> {
        self.connections.queued_bytes(connection, transport_class(class))
    }

    fn send(&mut self, connection: ConnectionId, class: Class, message: Encoded) -> Result<(), SendError> {
        let Encoded { kind, meta, payload } = message;
        match self.connections.send(connection, transport_class(class), Frame { kind, meta, payload }) {
            Ok(()) => Ok(()),
            Err(transport::SendError::Closed) => Err(SendError::Closed),
            Err(transport::SendError::Full) => Err(SendError::Full),
            Err(error @ transport::SendError::TooLong) => {
                tracing::error!(%connection, %error, "dropped a message that can never be sent");
                Ok(())
            }
        }
    }

    fn open_side(&mut self, node: NodeId, side: NonZeroU8) {
        if self.connections.has_threads() {
            self.peers.connect_side(&mut self.connections, node, side, clock::now());
        }
    }

    fn close(&mut self, connection: ConnectionId, cause: CloseCause) {
        if !matches!(cause, CloseCause::Replaced | CloseCause::PeerClosed) {
            tracing::warn!(%connection, "{cause}, closing the connection");
        }
        self.connections.close(connection);
        self.peers.on_closed(connection, &CloseReason::Goodbye, clock::now());
    }
}

fn transport_class(class: Class) -> transport::Class {
    match class {
        Class::Control => transport::Class::Control,
        Class::Data => transport::Class::Data,
        Class::Bulk => transport::Class::Bulk,
    }
}
