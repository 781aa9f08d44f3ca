//! [`Router`]: the connections of a storage node, and the way of each message between them and its shards.
//!
//! All shards share the connections: the frames between two nodes name the disks that they are for, and the requests of
//! clients go to the shard that has the volume. This file has the connections and what arrives on them; `sending` has what
//! the shards return.
//!
//! Invariants:
//! 1. Nothing is kept of a connection that has ended, whichever end has closed it.
//! 2. A node has at most one main connection: the newest. That and its side connections end together, except
//!    for a side connection that the node has not confirmed.
//! 3. Overload closes no connection whose other end reads.
//! 4. The Raft messages to one replica keep their order on a connection, in whichever class they travel.

mod sending;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;

use holdfast_storage_node_shard::{AdminRequest, ClientId, ClientRole, Event};
use holdfast_types::block::REQUEST_BYTES_MAX;
use holdfast_types::id::{ClusterId, GroupId, NodeId, VolumeId};
use holdfast_types::memory::Arena;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::PROTOCOL_VERSION;
use holdfast_wire_protocol::peer::disks::{self, BetweenDisks, Disks, Heartbeats, SideOpened};
use holdfast_wire_protocol::peer::{PeerMessage, kind};
use holdfast_wire_protocol::session::Request;
use holdfast_wire_protocol::wire::{DecodeError, Encoded};

use crate::bugs;
use crate::client_queue::ClientQueue;
use crate::held_heartbeats::HeldHeartbeats;
use crate::network::{Class, CloseCause, Network};
use crate::peer::{Link, MAIN, Peer};
use crate::peer_queue::PeerQueue;
use crate::routes::Routes;

/// Data is queued for a socket while it has less than this: enough to keep it busy between two turns of the event loop.
/// Whatever follows waits behind that much.
pub const SOCKET_BYTES: usize = 2 * REQUEST_BYTES_MAX as usize;
/// Nothing waits in the router for a class of a connection that has less than this queued.
pub const WAITS_FROM_BYTES: usize = sending::BULK_SOCKET_BYTES_MAX;
const _: () = assert!(WAITS_FROM_BYTES <= SOCKET_BYTES);

/// `C` identifies a connection.
pub struct Router<C> {
    node: NodeId,
    cluster: ClusterId,
    /// The disks that have a shard; never empty.
    disks: Disks,
    /// [`SOCKET_BYTES`], or less in a simulation.
    socket_bytes: usize,
    routes: Routes,
    /// The other end of each connection.
    remotes: BTreeMap<C, Remote>,
    peers: BTreeMap<NodeId, Peer<C>>,
    clients: BTreeMap<ClientId, Client<C>>,
    /// The messages that wait for the connection to a peer that has this number; only queues that have some.
    peer_queues: BTreeMap<(NodeId, u8, Class), PeerQueue>,
    held_heartbeats: HeldHeartbeats,
    /// The clients whose queues may have reads or replies.
    reading_clients: BTreeSet<ClientId>,
    next_client: u64,
    /// The groups of the requests of the control API that wait for an answer, by token.
    asked_groups: BTreeMap<u64, GroupId>,
    deliveries: Vec<Delivery>,
    /// For the metas of the frames that are sent.
    metas: Arena,
}

/// An event for the shard of one disk.
#[derive(Debug)]
pub struct Delivery {
    pub disk: u8,
    pub event: Event,
    /// The data in the event.
    pub bytes: usize,
}

#[derive(Clone, Copy)]
enum Remote {
    Node(NodeId),
    Client(ClientId),
}

/// An agent, or another process that uses volumes.
struct Client<C> {
    connection: C,
    role: ClientRole,
    queue: ClientQueue,
    /// The nodes whose addresses were reported to the client, each with the volume of the last such report.
    reported_nodes: BTreeMap<NodeId, VolumeId>,
}

impl Delivery {
    /// Whether its sender repeats the event if a shard that cannot keep up does not get it.
    pub fn is_repeated(&self) -> bool {
        matches!(self.event, Event::Peer { .. } | Event::Client { .. })
    }
}

impl<C: Copy + Ord + std::fmt::Debug> Router<C> {
    pub fn new(node: NodeId, cluster: ClusterId, disks: Disks, socket_bytes: usize) -> Router<C> {
        assert!(disks.numbers().next().is_some(), "a node that serves has a disk");
        let mut router = Router {
            node,
            cluster,
            disks,
            socket_bytes,
            routes: Routes::default(),
            remotes: BTreeMap::new(),
            peers: BTreeMap::new(),
            clients: BTreeMap::new(),
            peer_queues: BTreeMap::new(),
            held_heartbeats: HeldHeartbeats::default(),
            reading_clients: BTreeSet::new(),
            next_client: 0,
            asked_groups: BTreeMap::new(),
            deliveries: Vec::new(),
            metas: Arena::default(),
        };
        // The shards of one node exchange messages as those of different nodes do.
        for from in disks.numbers() {
            for to in disks.numbers().filter(|to| *to != from) {
                router.deliver(to, Event::PeerConnected { node: node.of_disk(from), version: PROTOCOL_VERSION }, 0);
            }
        }
        router
    }

    /// The clients that are connected.
    pub fn clients(&self) -> impl Iterator<Item = (ClientId, C, &ClientRole)> {
        self.clients.iter().map(|(id, client)| (*id, client.connection, &client.role))
    }

    /// Whether anything waits for [`Router::fill_connections`].
    pub fn is_waiting(&self) -> bool {
        !(self.peer_queues.is_empty() && self.reading_clients.is_empty() && self.held_heartbeats.is_empty())
    }

    /// When [`Router::fill_connections`] has to be called at the latest.
    pub fn deadline(&self) -> Option<Timestamp> {
        self.held_heartbeats.deadline()
    }

    /// Whether messages of this class wait for the connection to another node.
    pub fn has_congested_peer(&self, class: Class) -> bool {
        self.peer_queues.keys().any(|(.., waiting)| *waiting == class)
    }

    /// Another node has connected, perhaps again. `version`: the highest that both support.
    pub fn on_node_connected(
        &mut self,
        network: &mut impl Network<Connection = C>,
        connection: C,
        node: NodeId,
        version: u16,
    ) {
        assert!(!self.remotes.contains_key(&connection), "{connection:?} connects once");
        if let Some(former) = self.remove_peer(node) {
            former.links.values().for_each(|link| network.close(link.connection, CloseCause::Replaced));
            // The shard of the first disk is connected again at once.
            self.report_closed(node, Disks(former.disks.0 & !Disks::default().0));
        }
        self.remotes.insert(connection, Remote::Node(node));
        self.peers.insert(node, Peer::new(connection, version));
        if self.disks != Disks::default() && version >= disks::VERSION {
            // If it is lost, the connection is closed, and the next one begins with it.
            let _ = network.send(connection, Class::Control, self.disks.encode());
        }
        self.on_disks(node, Disks::default());
        self.assert_invariants();
    }

    /// The process at the other end of the main connection to this node has a further one.
    pub fn on_side_connected(
        &mut self,
        network: &mut impl Network<Connection = C>,
        connection: C,
        node: NodeId,
        side: NonZeroU8,
    ) {
        assert!(!self.remotes.contains_key(&connection), "{connection:?} connects once");
        let Some(peer) = self.peers.get_mut(&node) else { return network.close(connection, CloseCause::PeerClosed) };
        self.remotes.insert(connection, Remote::Node(node));
        // One of the two was opened beside a former main connection, and the other end may use either.
        if let Some(former) = peer.links.insert(side.get(), Link::new(connection)) {
            self.close(network, former.connection, CloseCause::Replaced);
        } else {
            let _ = network.send(peer.main_connection(), Class::Control, SideOpened(side.get()).encode());
        }
        self.assert_invariants();
    }

    pub fn on_client_connected(&mut self, connection: C, role: ClientRole) {
        assert!(!self.remotes.contains_key(&connection), "{connection:?} connects once");
        self.next_client += 1;
        let client = ClientId(self.next_client);
        self.clients.insert(
            client,
            Client { connection, role, queue: ClientQueue::default(), reported_nodes: BTreeMap::new() },
        );
        self.remotes.insert(connection, Remote::Client(client));
        self.assert_invariants();
    }

    /// A frame of a connection that has ended is ignored.
    pub fn on_frame(
        &mut self,
        network: &mut impl Network<Connection = C>,
        now: Timestamp,
        connection: C,
        frame: Encoded,
    ) {
        let result = match self.remotes.get(&connection).copied() {
            Some(Remote::Node(node)) => self.on_peer_frame(network, node, frame),
            Some(Remote::Client(client)) => self.on_client_frame(now, client, frame),
            None => return,
        };
        if let Err(error) = result {
            self.close(network, connection, CloseCause::Undecodable(error));
        }
        self.assert_invariants();
    }

    /// Whether the node stays connected if this connection ends.
    pub fn is_unconfirmed_side(&self, connection: C) -> bool {
        self.unconfirmed_side(connection).is_some()
    }

    /// The connection need not be known.
    pub fn on_closed(&mut self, network: &mut impl Network<Connection = C>, connection: C) {
        let Some((node, side)) = self.unconfirmed_side(connection) else { return self.end(network, connection) };
        // This end has sent nothing on it. If the other end has, that one ends all connections.
        self.remotes.remove(&connection);
        self.peers.get_mut(&node).expect("the node is connected").links.remove(&side);
        self.assert_invariants();
    }

    fn unconfirmed_side(&self, connection: C) -> Option<(NodeId, u8)> {
        let Remote::Node(node) = *self.remotes.get(&connection)? else { return None };
        let peer = &self.peers[&node];
        let (side, _) = peer.links.iter().find(|(_, link)| link.connection == connection)?;
        (*side != MAIN && !peer.confirmed_sides.contains(side)).then_some((node, *side))
    }

    /// Forgets the other end of this connection, and closes its further ones.
    fn end(&mut self, network: &mut impl Network<Connection = C>, connection: C) {
        match self.remotes.remove(&connection) {
            Some(Remote::Node(node)) => {
                let peer = self.remove_peer(node).expect("the node is connected");
                // Shards send again what was lost when the node connects again.
                let other_links = peer.links.values().filter(|link| link.connection != connection);
                other_links.for_each(|link| network.close(link.connection, CloseCause::PeerClosed));
                self.report_closed(node, peer.disks);
            }
            Some(Remote::Client(client)) => {
                self.clients.remove(&client);
                self.reading_clients.remove(&client);
                self.deliver_to_all(|| Event::ClientClosed(client));
            }
            None => {}
        }
        self.assert_invariants();
    }

    /// Passes on a request of the control API, whose answer will have the token. `disk`: the one whose shard is to answer;
    /// `None`: the one that has the group concerned.
    pub fn ask(&mut self, disk: Option<u8>, token: u64, request: AdminRequest) {
        let group = request.volume().map_or(GroupId::metadata(self.cluster), GroupId::first);
        let is_new = self.asked_groups.insert(token, group).is_none();
        assert!(is_new, "token {token} is used once");
        self.deliver(disk.unwrap_or_else(|| self.find(group)), Event::Admin { token, request }, 0);
    }

    /// The process is about to exit: all shards hand over their leaderships.
    pub fn stop(&mut self) {
        self.deliver_to_all(|| Event::Stop);
    }

    /// The events for the shards, in order.
    pub fn take_deliveries(&mut self) -> impl Iterator<Item = Delivery> {
        self.deliveries.drain(..)
    }

    fn remove_peer(&mut self, node: NodeId) -> Option<Peer<C>> {
        let peer = self.peers.remove(&node)?;
        for link in peer.links.values() {
            self.remotes.remove(&link.connection);
        }
        self.peer_queues.retain(|(to, ..), _| *to != node);
        self.held_heartbeats.take(node);
        Some(peer)
    }

    fn on_peer_frame(&mut self, network: &mut impl Network, node: NodeId, frame: Encoded) -> Result<(), DecodeError> {
        let Encoded { kind, meta, payload } = frame;
        match kind {
            kind::DISKS => self.on_disks(node, Disks::decode(&meta, &payload)?),
            kind::SIDE_OPENED => {
                let SideOpened(side) = SideOpened::decode(&meta, &payload)?;
                self.peers.get_mut(&node).expect("the node is connected").confirmed_sides.insert(side);
            }
            kind::HEARTBEATS => {
                for heartbeat in Heartbeats::decode(&meta, &payload)?.0 {
                    self.on_peer_message(node, heartbeat)?;
                }
            }
            _ => {
                let message = BetweenDisks::decode(kind, meta, payload)?;
                self.maybe_open_side(network, node, &message);
                self.on_peer_message(node, message)?;
            }
        }
        Ok(())
    }

    /// Counts a message to or from a connected node.
    fn maybe_open_side(&mut self, network: &mut impl Network, node: NodeId, between: &BetweenDisks) {
        if between.message.kind == kind::RAFT
            && let Some(peer) = self.peers.get_mut(&node)
            && let Some(side) = peer.count_raft_bytes(between.from, between.message.payload.len())
        {
            network.open_side(node, side);
        }
    }

    fn on_peer_message(&mut self, node: NodeId, between: BetweenDisks) -> Result<(), DecodeError> {
        let BetweenDisks { from, to, message: Encoded { kind, meta, payload } } = between;
        let bytes = payload.len();
        let message = PeerMessage::decode(kind, meta, payload)?;
        self.deliver(to, Event::Peer { from: node.of_disk(from), message }, bytes);
        Ok(())
    }

    /// A connected node has reported which disks it serves.
    fn on_disks(&mut self, node: NodeId, served: Disks) {
        let peer = self.peers.get_mut(&node).expect("the node is connected");
        let (former, version) = (std::mem::replace(&mut peer.disks, served), peer.version);
        self.report_closed(node, Disks(former.0 & !served.0));
        for number in Disks(served.0 & !former.0).numbers() {
            self.deliver_to_all(|| Event::PeerConnected { node: node.of_disk(number), version });
        }
    }

    fn report_closed(&mut self, node: NodeId, disks: Disks) {
        disks.numbers().for_each(|number| self.deliver_to_all(|| Event::PeerClosed(node.of_disk(number))));
    }

    fn on_client_frame(&mut self, now: Timestamp, id: ClientId, frame: Encoded) -> Result<(), DecodeError> {
        let bytes = frame.payload.len();
        let request = Request::decode(frame.kind, frame.meta, frame.payload)?;
        let client = self.clients.get_mut(&id).expect("the client is connected");
        let is_unlimited = bugs::REPLIES_UNLIMITED.is_planted();
        let admitted = if is_unlimited { Some(request) } else { client.queue.on_request(now, request) };
        if !client.queue.is_empty() {
            self.reading_clients.insert(id);
        }
        if let Some(request) = admitted {
            self.deliver_request(id, request, bytes);
        }
        Ok(())
    }

    fn deliver_request(&mut self, client: ClientId, request: Request, bytes: usize) {
        let (disk, role) = (self.find(GroupId::first(request.volume())), self.clients[&client].role.clone());
        self.deliver(disk, Event::Client { client, role, request }, bytes);
    }

    /// The disk whose shard handles requests for the group. Any shard answers that it has no replica, and the one with
    /// the catalogue adds where the replicas are.
    fn find(&self, group: GroupId) -> u8 {
        let disk = self.routes.find(group).or_else(|| self.routes.find(GroupId::metadata(self.cluster)));
        disk.or_else(|| self.disks.numbers().next()).expect("the node has a disk")
    }

    /// An event for a disk that has no shard is lost.
    fn deliver(&mut self, disk: u8, event: Event, bytes: usize) {
        if self.disks.contains(disk) {
            self.deliveries.push(Delivery { disk, event, bytes });
        }
    }

    fn deliver_to_all(&mut self, event: impl Fn() -> Event) {
        self.disks.numbers().for_each(|disk| self.deliver(disk, event(), 0));
    }

    fn close(&mut self, network: &mut impl Network<Connection = C>, connection: C, cause: CloseCause) {
        network.close(connection, cause);
        if !bugs::CLOSED_CONNECTION_KEPT.is_planted() {
            self.end(network, connection);
        }
    }

    fn assert_invariants(&self) {
        let links = || self.peers.values().map(|peer| peer.links.len()).sum::<usize>();
        debug_assert_eq!(self.remotes.len(), links() + self.clients.len(), "each connection has one remote");
        debug_assert!(self.reading_clients.iter().all(|client| self.clients.contains_key(client)));
        debug_assert!(
            self.peer_queues.iter().all(|((to, ..), queue)| self.peers.contains_key(to) && !queue.is_empty())
        );
    }
}
