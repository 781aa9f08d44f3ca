//! The routers of the storage nodes, on simulated connections.

use std::num::NonZeroU8;

use holdfast_storage_node_router::{Class, CloseCause, Network, Router, SendError};
use holdfast_types::id::{GroupId, NodeId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::wire::Encoded;

use crate::connections::{Connection, Connections, End};
use crate::host::Host;
use crate::world::{Failure, World};

/// A connection, with its other end.
pub type Socket = (End, Connection);

/// The connections of one storage node, for the length of a call to its router.
pub(super) struct Sockets<'a> {
    now: Timestamp,
    end: End,
    connections: &'a mut Connections,
    hosts: &'a [Host],
    /// A connection that the router has closed although both ends worked.
    overloaded: Option<End>,
}

impl Network for Sockets<'_> {
    type Connection = Socket;

    fn knows(&self, node: NodeId) -> bool {
        self.hosts.iter().any(|host| host.node == node)
    }

    fn address(&self, node: NodeId) -> Option<String> {
        Some(format!("{node}:7000"))
    }

    fn metadata_leader(&self) -> Option<NodeId> {
        let leads = |host: &&Host| {
            let group = GroupId::metadata(host.cluster());
            host.replica_reports().iter().any(|replica| replica.group == group && replica.serving)
        };
        self.hosts.iter().find(leads).map(|host| host.node)
    }

    fn queued_bytes(&self, (to, connection): Socket, class: Class) -> Option<usize> {
        self.connections
            .is_current(self.end, to, connection)
            .then(|| self.connections.queued_bytes(self.end, to, class))
    }

    fn send(&mut self, (to, connection): Socket, class: Class, message: Encoded) -> Result<(), SendError> {
        if !self.connections.is_current(self.end, to, connection) {
            return Err(SendError::Closed);
        }
        let drops = |host: &Host| host.end == self.end && self.now < host.drops_messages_until;
        if class == Class::Data && matches!(to, End::Node(_)) && self.hosts.iter().any(drops) {
            return Ok(());
        }
        self.connections.send(self.now, self.end, to, class, message)
    }

    /// Two ends have one connection here. What side connections add, messages out of order, is a fault of its own.
    fn open_side(&mut self, _: NodeId, _: NonZeroU8) {}

    fn close(&mut self, (to, connection): Socket, cause: CloseCause) {
        if self.connections.is_current(self.end, to, connection) {
            self.connections.close(self.now, self.end, to);
        }
        if matches!(cause, CloseCause::RepliesUnread) {
            self.overloaded = Some(to);
        }
    }
}

impl World {
    /// Calls the router of a storage node whose process exists, and passes its events to the shards.
    ///
    /// # Errors
    /// The router closes a working connection.
    pub(super) fn route(
        &mut self,
        end: End,
        call: impl FnOnce(&mut Router<Socket>, &mut Sockets<'_>),
    ) -> Result<(), Failure> {
        let Some(router) = self.routers.get_mut(&end) else { return Ok(()) };
        let (now, host) = (self.now, &self.hosts[end.first_host()]);
        let mut sockets =
            Sockets { now, end, connections: &mut self.connections, hosts: &self.hosts, overloaded: None };
        call(router, &mut sockets);
        if router.is_waiting() && !host.stopped {
            router.fill_connections(&mut sockets, host.clock.read(now));
        }
        if let Some(client) = sockets.overloaded {
            return Err(Failure::Incorrect(format!("{end:?} closes the working connection of {client:?}")));
        }
        if router.has_congested_peer(Class::Bulk) {
            self.marks.insert("a rebuild waiting for its connection");
        }
        if router.has_congested_peer(Class::Data) {
            self.marks.insert("a message waiting for its connection");
        }
        self.deliver(end);
        Ok(())
    }

    /// All connections of a router that is not among those of the world are broken.
    pub(super) fn forget_connections(&mut self, end: End, router: &mut Router<Socket>) {
        let broken = self.connections.sockets_of(end);
        let mut sockets =
            Sockets { now: self.now, end, connections: &mut self.connections, hosts: &self.hosts, overloaded: None };
        broken.into_iter().for_each(|socket| router.on_closed(&mut sockets, socket));
    }

    /// Passes the events of a router to the shards of its node.
    pub(super) fn deliver(&mut self, end: End) {
        let Some(router) = self.routers.get_mut(&end) else { return };
        for delivery in router.take_deliveries() {
            let host = self.hosts.iter_mut().find(|host| host.end == end && host.disk_number == delivery.disk);
            host.expect("a router knows the disks of its node").push(self.now, delivery.event, delivery.bytes);
        }
    }

    /// Checks that no storage node still counts a client whose connection it no longer has: the holder of a volume would
    /// seem to be alive.
    ///
    /// # Errors
    /// Which one does.
    pub fn check_clients(&self) -> Result<(), Failure> {
        for (end, router) in &self.routers {
            let is_closed = |(client, connection): &Socket| !self.connections.is_current(*end, *client, *connection);
            if let Some((client, _)) = router.clients().map(|(_, socket, _)| socket).find(is_closed) {
                return Err(Failure::Incorrect(format!("{end:?} has not forgotten the connection of {client:?}")));
            }
        }
        Ok(())
    }
}
