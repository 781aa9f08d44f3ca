//! Siblings: the transports of several threads of one process, between which open connections move.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mio::Registry;

use super::connection::Connection;
use super::{ConnectionId, Slot, Transport, TransportError};
use crate::close::CloseReason;

/// An open connection on its way to a sibling, with all that it has queued.
pub struct MovedConnection {
    connection: Box<Connection>,
    certificate_ends_at: Option<Duration>,
}

impl Transport {
    /// A transport with the same options, and without sockets.
    pub fn sibling(&self, registry: &Registry, tokens: Range<usize>) -> Result<Transport, TransportError> {
        let mut sibling = Transport::new(self.options.clone(), registry, tokens)?;
        sibling.lost_large = Arc::clone(&self.lost_large);
        Ok(sibling)
    }

    /// Its events that wait to be polled stay here. `None`: it is not open, or this transport uses an io_uring.
    pub fn take_out(&mut self, id: ConnectionId) -> Option<MovedConnection> {
        self.open(id).filter(|_| !self.has_uring())?;
        let Slot::Connection(mut connection) = std::mem::replace(&mut self.slots[id.slot], Slot::Free) else {
            unreachable!("it is open")
        };
        if let Err(error) = connection.unwatch(&self.registry) {
            self.fail(id.slot, connection, CloseReason::Lost { kind: error.kind() });
            return None;
        }
        let certificate_ends_at = connection.timer;
        self.vacate(id.slot, &mut connection);
        Some(MovedConnection { connection, certificate_ends_at })
    }

    /// Returns the identifier that the connection has here. It has no further `Connected`.
    pub fn take_in(&mut self, moved: MovedConnection) -> ConnectionId {
        let MovedConnection { mut connection, certificate_ends_at } = moved;
        self.serial += 1;
        let slot = self.free_slot();
        let id = ConnectionId { serial: self.serial, slot: slot.unwrap_or(usize::MAX) };
        let Some(slot) = slot else {
            self.shared.closed(id, connection.address, CloseReason::Exhausted);
            return id;
        };
        connection.id = id;
        self.free.remove(&slot);
        self.set_timer(slot, &mut connection, certificate_ends_at);
        self.in_rings.extend(connection.link.reads_ring().then_some(slot));
        self.slots[slot] = Slot::Connection(connection);
        // Its first turn registers its socket.
        self.mark_unread(slot);
        id
    }
}
