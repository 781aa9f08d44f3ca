//! The connections to storage nodes: one per node, shared by all volumes, reconnected when lost.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_attach_client::Client;
use holdfast_types::id::NodeId;
use holdfast_types::memory::Arena;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{HOLDER_BYTES_MAX, Reply, Request};
use holdfast_wire_protocol::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, socket_name};
use holdfast_wire_transport::resolver::Resolver;
use holdfast_wire_transport::{
    ConnectionId, Frame, LARGE_LOST, Options, PROBES_FROM, PeerIdentity, PeerRole, SharedPayloads, Transport,
    TransportError, TransportEvent, Versions,
};
use mio::{Registry, Waker};
use serde::{Deserialize, Serialize};

use crate::address::{Address, NodeAddress};
use crate::candidates::Candidates;
use crate::config::PeersConfig;
use crate::credentials::{self, Credentials, CredentialsError};
use crate::request_queue::{RequestQueue, TRANSPORT_DATA_BYTES};

/// The first wait before reconnecting to a lost node; a restarted process listens within milliseconds.
const RETRY_MIN: Duration = Duration::from_millis(5);
/// The longest wait: a node that is reachable again is noticed within this time.
const RETRY_MAX: Duration = Duration::from_secs(1);
/// After a connection that lasted this long, the next loss starts from [`RETRY_MIN`] again.
const GOOD_AFTER: Duration = Duration::from_secs(1);
/// Interval between attempts to connect to the Unix socket of a node on this host while the node is connected by its
/// address. Doubled each time: a restarted node has its socket within milliseconds, one that has moved to another host
/// leaves its socket file behind permanently.
const SOCKET_AGAIN_MIN: Duration = Duration::from_millis(100);
const SOCKET_AGAIN_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum PeersError {
    #[error("invalid holder name: {0} bytes long, 1 to {HOLDER_BYTES_MAX} are allowed")]
    Holder(usize),
    #[error("cannot use this host's certificate")]
    Identity(#[from] CredentialsError),
    #[error("cannot start the thread that reloads certificates")]
    Thread(#[source] io::Error),
    #[error("cannot get random numbers from the kernel: {0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Transport(#[from] TransportError),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub node: NodeId,
    pub address: Address,
    pub connected: bool,
    /// Why there is no connection.
    pub reason: Option<String>,
}

pub enum PeerEvent {
    Connected(NodeId),
    Closed(NodeId),
    Reply { from: NodeId, reply: Reply },
}

struct Peer {
    addresses: Candidates,
    /// Number of volumes that use the node; at zero the peer is removed.
    users: usize,
    /// The last attempt used the socket on this host and did not connect; the next one uses the address.
    socket_failed: bool,
    /// The connection that is used, or the attempt under way.
    connection: Option<ConnectionId>,
    /// When `connection` was established; `None` before that.
    connected_at: Option<Timestamp>,
    /// The protocol version of `connection`.
    version: u16,
    /// Set while the node is connected by its address although it has a socket on this host.
    detour: Option<Detour>,
    /// The last connection, or attempt, that used the socket.
    by_socket: Option<ConnectionId>,
    /// When to connect next; `None` while connected, connecting or resolving the name.
    retry_at: Option<Timestamp>,
    retry_wait: Duration,
    /// Dropped when the connection is lost.
    waiting: RequestQueue,
    /// Number of connection attempts to a resolved name; its addresses are tried in turn.
    attempts: usize,
    /// Why there is no connection.
    reason: Option<String>,
}

/// Attempts to connect by the socket while the connection by address is used; the first that succeeds replaces it.
struct Detour {
    /// The attempt under way.
    connection: Option<ConnectionId>,
    again_at: Option<Timestamp>,
    again_wait: Duration,
}

pub struct Peers {
    transport: Transport,
    /// The certificate, reloaded by a thread when its files change.
    credentials: Credentials,
    resolver: Resolver,
    /// The directory with the sockets of the nodes on this host.
    sockets: Option<PathBuf>,
    peers: BTreeMap<NodeId, Peer>,
    by_connection: BTreeMap<ConnectionId, NodeId>,
    /// Connections that were established or lost, for the volumes.
    events: VecDeque<PeerEvent>,
    /// For the metas of the requests.
    metas: Arena,
}

fn since_boot(now: Timestamp) -> Duration {
    Duration::from_nanos(now.0)
}

impl Peers {
    /// The connections get their tokens from `tokens`. `waker` triggers the event loop, which then calls
    /// [`Peers::on_deadline`].
    ///
    /// # Errors
    /// The holder's name or the certificate cannot be used, or the host lacks a resource.
    pub fn start(
        config: PeersConfig,
        registry: &Registry,
        tokens: Range<usize>,
        waker: Arc<Waker>,
        shared_payloads: SharedPayloads,
    ) -> Result<Peers, PeersError> {
        if !(1..=HOLDER_BYTES_MAX).contains(&config.holder.len()) {
            return Err(PeersError::Holder(config.holder.len()));
        }
        let (identity, roots) = credentials::load(&config.identity, &config.holder)?;
        let credentials = Credentials::watch_for_holder(config.identity, config.holder, Arc::clone(&waker))
            .map_err(PeersError::Thread)?;
        let versions = Versions { min: PROTOCOL_VERSION_MIN, max: PROTOCOL_VERSION };
        let mut options = Options::new(identity, roots, getrandom::u64().map_err(PeersError::Random)?, versions);
        options.cluster = config.cluster;
        options.probes_from = Some(PROBES_FROM);
        options.queue_bytes.data = TRANSPORT_DATA_BYTES;
        options.shared_payloads = Some(shared_payloads);
        Ok(Peers {
            transport: Transport::new(options, registry, tokens)?,
            credentials,
            // If this wake-up fails, the answer is processed at the next one.
            resolver: Resolver::of_the_system(Arc::new(move || drop(waker.wake()))),
            sockets: config.sockets,
            peers: BTreeMap::new(),
            by_connection: BTreeMap::new(),
            events: VecDeque::new(),
            metas: Arena::default(),
        })
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.connected_at.is_some())
    }

    /// The address at which the node is connected; `None` also if that is by its socket on this host.
    pub fn address(&self, node: NodeId) -> Option<NodeAddress> {
        let peer =
            self.peers.get(&node).filter(|peer| peer.connected_at.is_some() && peer.by_socket != peer.connection)?;
        Some(NodeAddress { node, address: peer.addresses.known().clone() })
    }

    /// Notifies a client of the connection to the node, if there is one.
    pub fn announce(&self, now: Timestamp, node: NodeId, client: &mut Client) {
        if self.peers.get(&node).is_some_and(|peer| peer.connected_at.is_some() && peer.by_socket == peer.connection) {
            client.on_local(node);
            client.keep_local_leader();
        }
        if self.is_connected(node) {
            client.on_connected(now, node);
        }
    }

    pub fn status(&self, entry: &NodeAddress) -> NodeStatus {
        let peer = self.peers.get(&entry.node);
        NodeStatus {
            node: entry.node,
            address: entry.address.clone(),
            connected: self.is_connected(entry.node),
            reason: peer.and_then(|peer| peer.reason.clone()),
        }
    }

    pub fn owns(&self, token: mio::Token) -> bool {
        self.transport.owns(token)
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        let transport = self.transport.deadline().map(|at| Timestamp(u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)));
        let now = (!self.events.is_empty()).then_some(Timestamp::ZERO);
        let retries = self.peers.values().filter_map(|peer| peer.retry_at);
        let sockets = self.peers.values().filter_map(|peer| peer.detour.as_ref()?.again_at);
        retries.chain(sockets).chain(transport).chain(now).min()
    }

    /// For the [`Waiter`](holdfast_wire_transport::Waiter) of the event loop, which has to watch it.
    pub fn transport(&mut self) -> &mut Transport {
        &mut self.transport
    }

    pub fn on_ready(&mut self, event: &mio::event::Event, now: Timestamp) {
        self.transport.on_ready(event, since_boot(now));
    }

    pub fn on_deadline(&mut self, now: Timestamp) {
        if self.transport.deadline().is_some_and(|at| at <= since_boot(now)) {
            self.transport.on_deadline(since_boot(now));
        }
        self.reload_certificates();
        for (node, addresses) in self.resolver.take() {
            self.on_resolved(now, node, addresses);
        }
        for node in self.nodes_due(now, |peer| peer.retry_at) {
            self.connect(now, node);
        }
        for node in self.nodes_due(now, |peer| peer.detour.as_ref()?.again_at) {
            self.try_socket(now, node);
        }
    }

    /// One more volume uses the node.
    pub fn add(&mut self, now: Timestamp, entry: &NodeAddress) {
        let peer = self.peers.entry(entry.node).or_insert_with(|| Peer {
            addresses: Candidates::new(entry.address.clone()),
            users: 0,
            socket_failed: false,
            connection: None,
            connected_at: None,
            version: 0,
            detour: None,
            by_socket: None,
            retry_at: Some(now),
            retry_wait: RETRY_MIN,
            waiting: RequestQueue::default(),
            attempts: 0,
            reason: Some("not connected yet".into()),
        });
        peer.users += 1;
        self.also_try(now, entry.clone());
    }

    /// The node may have moved to this address. It is tried whenever the node has no connection.
    pub fn also_try(&mut self, now: Timestamp, entry: NodeAddress) {
        let Some(peer) = self.peers.get_mut(&entry.node) else { return };
        if peer.addresses.on_reported(entry.address) {
            peer.retry_at = peer.retry_at.map(|_| now);
            peer.retry_wait = RETRY_MIN;
        }
    }

    /// One volume fewer uses the node.
    pub fn remove(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.users -= 1;
        if peer.users > 0 {
            return;
        }
        let detour = peer.detour.take().and_then(|detour| detour.connection);
        for connection in peer.connection.into_iter().chain(detour) {
            self.transport.close(connection);
            self.by_connection.remove(&connection);
        }
        self.peers.remove(&node);
    }

    /// Drops the request if the node is not connected: the client is notified of the loss and sends again.
    pub fn send(&mut self, to: NodeId, request: &Request) {
        let Some(peer) = self.peers.get_mut(&to) else { return };
        let Some(connection) = peer.connection.filter(|_| peer.connected_at.is_some()) else { return };
        let Some(encoded) = request.encode_for(peer.version, &mut self.metas) else { return };
        let frame = Frame { kind: encoded.kind, meta: encoded.meta, payload: encoded.payload };
        peer.waiting.send(&mut (&mut self.transport, connection), request, frame);
    }

    /// Writes queued frames to the sockets.
    pub fn flush(&mut self) {
        self.transport.flush();
    }

    pub fn poll(&mut self, now: Timestamp) -> Option<PeerEvent> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            let event = self.transport.poll()?;
            if let Some(reply) = self.on_transport(now, event) {
                return Some(reply);
            }
        }
    }

    /// New connections use the replaced certificate and roots.
    fn reload_certificates(&mut self) {
        self.credentials.maybe_replace(&mut self.transport);
    }

    fn nodes_due(&self, now: Timestamp, due_at: impl Fn(&Peer) -> Option<Timestamp>) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| due_at(peer).is_some_and(|at| at <= now)).map(|(node, _)| *node).collect()
    }

    /// Returns the reply that the event contains, if any. All other events for the volumes go to `events`.
    fn on_transport(&mut self, now: Timestamp, event: TransportEvent) -> Option<PeerEvent> {
        let node = *self.by_connection.get(&event.connection())?;
        let peer = self.peers.get_mut(&node).expect("a connection belongs to a peer");
        if peer.detour.as_ref().is_some_and(|detour| detour.connection == Some(event.connection())) {
            self.on_detour(now, node, event);
            return None;
        }
        match event {
            TransportEvent::Connected { connection, is_narrow, version, .. } => {
                peer.version = version;
                peer.connected_at = Some(now);
                peer.socket_failed = false;
                peer.reason = None;
                match is_narrow {
                    false => tracing::info!(%node, "connected to the storage node"),
                    true => {
                        tracing::warn!(
                            %node, address = %peer.addresses.tried(),
                            "connected to the storage node with small packets: {LARGE_LOST}"
                        )
                    }
                }
                self.events.push_back(PeerEvent::Connected(node));
                let by_socket = peer.by_socket == Some(connection);
                if !by_socket {
                    peer.addresses.on_connected();
                }
                let socket = self.sockets.as_ref().map(|sockets| sockets.join(socket_name(node)));
                peer.detour = socket.filter(|path| !by_socket && path.exists()).map(|_| Detour {
                    connection: None,
                    again_at: Some(now),
                    again_wait: SOCKET_AGAIN_MIN,
                });
            }
            TransportEvent::Frame { connection, frame } => match Reply::decode(frame.kind, frame.meta, frame.payload) {
                Ok(reply) => {
                    self.learn_addresses(now, &reply);
                    return Some(PeerEvent::Reply { from: node, reply });
                }
                Err(error) => {
                    self.transport.close(connection);
                    self.on_closed(now, node, format!("invalid reply from the node: {error}"));
                }
            },
            TransportEvent::Closed { reason, .. } => self.on_closed(now, node, reason.to_string()),
            TransportEvent::Writable { connection } => {
                peer.waiting.pass_on(&mut (&mut self.transport, connection));
                // No event reaches the owner, so it might sleep without another flush.
                self.transport.flush();
            }
        }
        None
    }

    fn learn_addresses(&mut self, now: Timestamp, reply: &Reply) {
        let Reply::Replicas { replicas, .. } = reply else { return };
        for (node, address) in replicas {
            // On a Unix socket no certificate would show that the report is right.
            if let Ok(address @ (Address::Tcp(_) | Address::Name(_))) = address.parse() {
                self.also_try(now, NodeAddress { node: *node, address });
            }
        }
    }

    fn try_socket(&mut self, now: Timestamp, node: NodeId) {
        let Some(sockets) = &self.sockets else { return };
        let Some(detour) = self.peers.get_mut(&node).and_then(|peer| peer.detour.as_mut()) else { return };
        detour.again_at = None;
        let connection = self.transport.connect_unix(&sockets.join(socket_name(node)), expected(node), since_boot(now));
        detour.connection = Some(connection);
        self.by_connection.insert(connection, node);
    }

    /// Handles an event of the socket that is tried while the node is connected by its address. When the socket
    /// replaces that connection, volumes see the connection lost and established again.
    fn on_detour(&mut self, now: Timestamp, node: NodeId, event: TransportEvent) {
        let peer = self.peers.get_mut(&node).expect("a connection belongs to a peer");
        let detour = peer.detour.as_mut().expect("the event belongs to the attempt by the socket");
        match event {
            TransportEvent::Connected { connection, version, .. } => {
                peer.version = version;
                peer.detour = None;
                peer.by_socket = Some(connection);
                if let Some(former) = peer.connection.replace(connection) {
                    self.transport.close(former);
                    self.by_connection.remove(&former);
                }
                peer.waiting = RequestQueue::default();
                peer.connected_at = Some(now);
                tracing::info!(%node, "connected to the storage node by its socket on this host");
                self.events.extend([PeerEvent::Closed(node), PeerEvent::Connected(node)]);
            }
            TransportEvent::Closed { connection, .. } => {
                self.by_connection.remove(&connection);
                detour.connection = None;
                detour.again_at = Some(now + detour.again_wait);
                detour.again_wait = (detour.again_wait * 2).min(SOCKET_AGAIN_MAX);
            }
            // No request was sent on this connection yet.
            TransportEvent::Frame { .. } | TransportEvent::Writable { .. } => {}
        }
    }

    fn connect(&mut self, now: Timestamp, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.retry_at = None;
        let expected = expected(node);
        let socket = self.sockets.as_ref().map(|sockets| sockets.join(socket_name(node)));
        let socket = socket.filter(|path| !peer.socket_failed && path.exists());
        // Reset once connected: after any failure, the address is tried next.
        peer.socket_failed = socket.is_some();
        let connection = match &socket {
            Some(path) => self.transport.connect_unix(path, expected, since_boot(now)),
            None => match peer.addresses.take_turn() {
                Address::Unix(path) => self.transport.connect_unix(path, expected, since_boot(now)),
                Address::Tcp(address) => self.transport.connect(*address, expected, since_boot(now)),
                Address::Name(name) => return self.resolver.ask(node, name),
            },
        };
        peer.connection = Some(connection);
        peer.by_socket = socket.map(|_| connection);
        self.by_connection.insert(connection, node);
    }

    /// The peer may have been removed in the meantime, or removed and added again; the new one connects at its own
    /// time.
    fn on_resolved(&mut self, now: Timestamp, node: NodeId, addresses: io::Result<Vec<SocketAddr>>) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.connection.is_some() || peer.retry_at.is_some() {
            return;
        }
        match addresses.as_deref() {
            Ok([]) => self.on_closed(now, node, "the node's host name has no address".into()),
            Ok(addresses) => {
                let address = addresses[peer.attempts % addresses.len()];
                peer.attempts = peer.attempts.wrapping_add(1);
                let connection = self.transport.connect(address, expected(node), since_boot(now));
                peer.connection = Some(connection);
                self.by_connection.insert(connection, node);
            }
            Err(error) => self.on_closed(now, node, format!("cannot resolve the node's host name: {error}")),
        }
    }

    fn on_closed(&mut self, now: Timestamp, node: NodeId, reason: String) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if let Some(connection) = peer.connection.take() {
            self.by_connection.remove(&connection);
        }
        if let Some(connection) = peer.detour.take().and_then(|detour| detour.connection) {
            self.transport.close(connection);
            self.by_connection.remove(&connection);
        }
        let connected_at = peer.connected_at.take();
        peer.waiting = RequestQueue::default();
        if connected_at.is_some_and(|at| now.since(at) >= GOOD_AFTER) {
            peer.retry_wait = RETRY_MIN;
        }
        peer.retry_at = Some(now + peer.retry_wait);
        peer.retry_wait = (peer.retry_wait * 2).min(RETRY_MAX);
        if connected_at.is_some() || peer.reason.as_ref() != Some(&reason) {
            let address = peer.addresses.tried();
            tracing::warn!(%node, %address, %reason, "no connection to the storage node; retrying");
        }
        peer.reason = Some(reason);
        if connected_at.is_some() {
            self.events.push_back(PeerEvent::Closed(node));
        }
    }
}

fn expected(node: NodeId) -> Option<PeerIdentity> {
    Some(PeerIdentity { role: PeerRole::Node, id: node.as_u128() })
}
