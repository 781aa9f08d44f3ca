//! [`Router`]: the connections of a storage node, and the way of each message between them and its shards.
//!
//! All shards share the connections: the frames between two nodes name the disks that they are for, and the requests of
//! clients go to the shard that has the volume. This file has the connections and what arrives on them; `sending` has what
//! the shards return.
//!
//! Invariants:
//! 1. Every connection ends in [`Router::on_closed`], whichever side closes it, and nothing of it is kept afterwards.
//! 2. A node has at most one connection: the newest.
//! 3. Overload closes no connection whose other end reads.
//! 4. The Raft messages to one replica keep their order on a connection, in whichever class they travel.

mod sending;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use holdfast_storage_node_shard::{AdminRequest, ClientId, ClientRole, Event};
use holdfast_types::block::REQUEST_BYTES_MAX;
use holdfast_types::id::{ClusterId, GroupId, NodeId, VolumeId};
use holdfast_types::memory::Arena;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::PROTOCOL_VERSION;
use holdfast_wire_protocol::peer::disks::{self, BetweenDisks, Disks};
use holdfast_wire_protocol::peer::{PeerMessage, kind};
use holdfast_wire_protocol::session::Request;
use holdfast_wire_protocol::wire::{DecodeError, Encoded};

use crate::bugs;
use crate::client_queue::ClientQueue;
use crate::data_positions::DataPositions;
use crate::network::{Class, CloseCause, Network};
use crate::peer_queue::PeerQueue;
use crate::routes::Routes;

/// Data is queued for a socket while it has less than this: enough to keep it busy between two turns of the event loop.
/// Whatever follows waits behind that much.
pub const SOCKET_BYTES: usize = 2 * REQUEST_BYTES_MAX as usize;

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
    /// The messages that wait for the connection to a peer; only queues that have some.
    peer_queues: BTreeMap<(NodeId, Class), PeerQueue>,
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

/// Another storage node that is connected.
struct Peer<C> {
    connection: C,
    /// The protocol version of the connection, and the disks that the node has reported on it.
    version: u16,
    disks: Disks,
    data_positions: DataPositions,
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

    /// Whether anything waits for space in a connection.
    pub fn is_waiting(&self) -> bool {
        !(self.peer_queues.is_empty() && self.reading_clients.is_empty())
    }

    /// Whether messages of this class wait for the connection to another node.
    pub fn has_congested_peer(&self, class: Class) -> bool {
        self.peer_queues.keys().any(|(_, waiting)| *waiting == class)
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
        let peer = Peer { connection, version, disks: Disks(0), data_positions: DataPositions::default() };
        self.remotes.insert(connection, Remote::Node(node));
        self.peer_queues.retain(|(to, _), _| *to != node);
        if let Some(former) = self.peers.insert(node, peer) {
            self.close(network, former.connection, CloseCause::Replaced);
            // The shard of the first disk is connected again at once.
            self.report_closed(node, Disks(former.disks.0 & !Disks::default().0));
        }
        if self.disks != Disks::default() && version >= disks::VERSION {
            // If it is lost, the connection is closed, and the next one begins with it.
            let _ = network.send(connection, Class::Control, self.disks.encode());
        }
        self.on_disks(node, Disks::default());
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
            Some(Remote::Node(node)) => self.on_peer_frame(node, frame),
            Some(Remote::Client(client)) => self.on_client_frame(now, client, frame),
            None => return,
        };
        if let Err(error) = result {
            self.close(network, connection, CloseCause::Undecodable(error));
        }
        self.assert_invariants();
    }

    /// The connection need not be known.
    pub fn on_closed(&mut self, connection: C) {
        match self.remotes.remove(&connection) {
            // A newer connection to the same node may have replaced this one.
            Some(Remote::Node(node)) if self.peers[&node].connection == connection => {
                let peer = self.peers.remove(&node).expect("found above");
                self.peer_queues.retain(|(to, _), _| *to != node);
                self.report_closed(node, peer.disks);
            }
            Some(Remote::Client(client)) => {
                self.clients.remove(&client);
                self.reading_clients.remove(&client);
                self.deliver_to_all(|| Event::ClientClosed(client));
            }
            Some(Remote::Node(_)) | None => {}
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

    fn on_peer_frame(&mut self, node: NodeId, Encoded { kind, meta, payload }: Encoded) -> Result<(), DecodeError> {
        if kind == kind::DISKS {
            self.on_disks(node, Disks::decode(&meta, &payload)?);
            return Ok(());
        }
        let BetweenDisks { from, to, message: Encoded { kind, meta, payload } } =
            BetweenDisks::decode(kind, meta, payload)?;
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
        let is_replaced = matches!(cause, CloseCause::Replaced);
        network.close(connection, cause);
        if is_replaced || !bugs::CLOSED_CONNECTION_KEPT.is_planted() {
            self.on_closed(connection);
        }
    }

    fn assert_invariants(&self) {
        assert_eq!(self.remotes.len(), self.peers.len() + self.clients.len(), "each connection has one remote");
        debug_assert!(self.reading_clients.iter().all(|client| self.clients.contains_key(client)));
        debug_assert!(self.peer_queues.iter().all(|((to, _), queue)| self.peers.contains_key(to) && !queue.is_empty()));
    }
}
