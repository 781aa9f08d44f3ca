//! [`Peers`]: one main connection to every known node, opened again when it is lost.
//!
//! Of each pair, the node with the lower identifier connects and the other one waits. If both know each other, there is
//! therefore exactly one. When a peer restarts before this node notices, the peer's new connection replaces
//! the first. A copy of the peer is refused; [`Claims`] decides which is which.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU8;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use holdfast_storage_node_shard::NodeAddress;
use holdfast_types::id::NodeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_transport::resolver::Resolver;
use holdfast_wire_transport::{
    CloseReason, ConnectionId, LARGE_LOST, PeerIdentity, PeerRole, Refusal, Transport, TransportEvent,
};

use crate::addresses::{Address, AddressBook};
use crate::claims::{Claims, Duplicate, Process, REMEMBERED_FOR};
use crate::clock;
use crate::connections::Connections;

/// Wait after a connection was lost or an attempt failed; doubled each time, up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// The maximum while the peer has another process with this node's identity.
const REFUSED_RETRY_MAX: Duration = Duration::from_secs(5);
/// A connection that ends sooner counts as a failed attempt.
const GOOD_AFTER: Duration = Duration::from_secs(1);

const _: () = assert!(3 * REFUSED_RETRY_MAX.as_secs() <= REMEMBERED_FOR.as_secs());

/// The state of the connection to another node.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) address: String,
    pub(crate) connected: bool,
    /// The other end of the connection, while there is one.
    pub(crate) host: Option<IpAddr>,
    /// How long `connected` has had its value, or how long this process has known the node.
    pub(crate) lasts: Duration,
    /// Why the last connection or attempt to connect ended.
    pub(crate) trouble: Option<String>,
    /// Large packets get lost on the way, so only small ones are sent.
    pub(crate) is_narrow: bool,
    /// A second process connects with the identity of the node.
    pub(crate) duplicate: Option<Duplicate>,
}

struct Peer {
    address: String,
    /// The address that the node reported itself; also tried while the catalogue's address does not work.
    reported_address: Option<String>,
    /// Only the next attempt uses it.
    next_address: Option<SocketAddr>,
    /// The address with which the node last tried to register here while it was not connected, and when.
    registration: Option<(String, Timestamp)>,
    /// The last list of the metadata leader did not have the node.
    is_unlisted: bool,
    /// When the connection was last opened or lost.
    changed_at: Timestamp,
    trouble: Option<String>,
    is_narrow: bool,
    /// The connection that is in use; its greeting is complete.
    connection: Option<ConnectionId>,
    /// Those beside it.
    side_connections: Vec<ConnectionId>,
    /// A connection that is being opened.
    connecting: Option<ConnectionId>,
    retry_at: Timestamp,
    retry_after: Duration,
    /// The wait after the peer has refused this process as a copy; doubled each time.
    refused_retry_after: Duration,
    claims: Claims,
    /// Flips with each attempt: `reported_address` is tried while it is true, and `address` while it is false.
    tries_reported: bool,
    /// Attempts to connect; a name with several addresses has them tried in turn.
    attempts: usize,
}

impl Peer {
    /// Whether this is the process that was admitted last.
    fn is_process(&self, process: Process) -> bool {
        self.claims.holder() == Some(process)
    }

    /// A node of which only the identifier is known; connected to immediately.
    fn new() -> Peer {
        Peer {
            address: String::new(),
            reported_address: None,
            next_address: None,
            registration: None,
            is_unlisted: false,
            changed_at: clock::now(),
            trouble: None,
            is_narrow: false,
            connection: None,
            side_connections: Vec::new(),
            connecting: None,
            retry_at: Timestamp::ZERO,
            retry_after: RETRY_MIN,
            refused_retry_after: RETRY_MIN,
            claims: Claims::default(),
            tries_reported: false,
            attempts: 0,
        }
    }

    fn is_unconnected(&self) -> bool {
        self.connection.is_none() && self.connecting.is_none()
    }

    fn also_try(&mut self, node: NodeId, address: String) {
        if self.address.is_empty() {
            self.address.clone_from(&address);
        }
        if self.connection.is_none() && self.address != address && self.reported_address.as_ref() != Some(&address) {
            tracing::info!(%node, former = self.address, %address, "also trying another address of a node");
            self.reported_address = Some(address);
            self.retry_at = Timestamp::ZERO;
        }
    }

    /// How long to wait before the next attempt, after a connection that was open for the time `lasted`.
    fn take_retry_wait(&mut self, reason: &CloseReason, lasted: Duration) -> Duration {
        if *reason == CloseReason::Refused(Refusal::DuplicateIdentity) {
            self.refused_retry_after = (self.refused_retry_after * 2).min(REFUSED_RETRY_MAX);
            return self.refused_retry_after;
        }
        if lasted >= GOOD_AFTER {
            (self.retry_after, self.refused_retry_after) = (RETRY_MIN, RETRY_MIN);
        }
        self.retry_after
    }
}

pub(crate) struct Peers {
    node: NodeId,
    /// The address at which other nodes reach this one.
    advertise: String,
    book: AddressBook,
    peers: BTreeMap<NodeId, Peer>,
    resolver: Resolver,
}

impl Peers {
    /// `notify` interrupts the wait of the thread that calls `connect_due`.
    pub(crate) fn open(
        dir: &Path,
        node: NodeId,
        advertise: String,
        notify: Arc<dyn Fn() + Send + Sync>,
    ) -> Result<Peers> {
        let book = AddressBook::open(dir)?;
        let mut peers =
            Peers { node, advertise, peers: BTreeMap::new(), book, resolver: Resolver::of_the_system(notify) };
        peers.refresh();
        Ok(peers)
    }

    /// Returns the nodes whose address is new.
    pub(crate) fn learn(&mut self, addresses: &[NodeAddress]) -> Result<Vec<NodeId>> {
        Ok(if self.book.learn(addresses)? { self.refresh() } else { Vec::new() })
    }

    fn refresh(&mut self) -> Vec<NodeId> {
        let mut moved_nodes = Vec::new();
        for (node, address) in self.book.iter().filter(|(node, _)| *node != self.node) {
            let peer = self.peers.entry(node).or_insert_with(Peer::new);
            if peer.address != address.peer {
                peer.address.clone_from(&address.peer);
                peer.retry_at = Timestamp::ZERO;
                moved_nodes.push(node);
            }
        }
        moved_nodes
    }

    /// `members`: all nodes of the cluster, from the metadata leader. Forgets the nodes without a connection that two such
    /// lists in a row do not have. One is not enough, because a node may have joined while that list was on its way.
    pub(crate) fn forget_removed(&mut self, members: &[NodeAddress]) -> Result<()> {
        let is_removed = |node: &NodeId, peer: &mut Peer| {
            let was_unlisted = peer.is_unlisted;
            peer.is_unlisted = members.iter().all(|member| member.node != *node);
            was_unlisted && peer.is_unlisted && peer.connection.is_none()
        };
        let removed_nodes: Vec<NodeId> = self.peers.extract_if(.., is_removed).map(|(node, _)| node).collect();
        for node in &removed_nodes {
            tracing::info!(%node, "forgetting a node that is no longer in the cluster");
        }
        self.book.forget(&removed_nodes)
    }

    /// A node tries to register here. Its address is only kept for [`Peers::also_try`]: as long as there is a metadata leader,
    /// that decides whether the node has moved or is a copy.
    pub(crate) fn on_registration(&mut self, address: NodeAddress, now: Timestamp) {
        if let Some(peer) = self.peers.get_mut(&address.node).filter(|peer| peer.connection.is_none()) {
            peer.registration = Some((address.peer, now));
        }
    }

    /// There is no metadata leader that could record the addresses of nodes that have moved. So until these nodes are
    /// connected, also tries what they reported themselves: as `seeds`, or in a recent registration.
    pub(crate) fn also_try(&mut self, seeds: &[NodeAddress], now: Timestamp) {
        for (node, peer) in &mut self.peers {
            if let Some((address, _)) = peer.registration.take().filter(|(_, at)| now.since(*at) < REMEMBERED_FOR) {
                peer.also_try(*node, address);
            }
        }
        for seed in seeds.iter().filter(|seed| seed.node != self.node) {
            self.peers.entry(seed.node).or_insert_with(Peer::new).also_try(seed.node, seed.peer.clone());
        }
    }

    /// Gives up the connection to a node, which the caller has to close, and makes the next attempt at this address.
    pub(crate) fn redirect(&mut self, node: NodeId, address: SocketAddr, now: Timestamp) -> Option<ConnectionId> {
        let peer = self.peers.get_mut(&node)?;
        let connection = peer.connection.take()?;
        tracing::info!(%node, %address, "moving the connection to the subnet for replication");
        peer.claims.on_closed(now);
        peer.next_address = Some(address);
        peer.changed_at = now;
        peer.retry_at = now + RETRY_MIN;
        Some(connection)
    }

    /// The state of the connection to every other known node.
    pub(crate) fn links(&self, now: Timestamp) -> BTreeMap<NodeId, Link> {
        let link = |peer: &Peer| Link {
            address: peer.address.clone(),
            connected: peer.connection.is_some(),
            host: peer.connection.and(peer.claims.holder()).and_then(|process| process.host),
            lasts: now.since(peer.changed_at),
            trouble: peer.trouble.clone().filter(|_| peer.connection.is_none()),
            is_narrow: peer.is_narrow && peer.connection.is_some(),
            duplicate: peer.claims.duplicate(now),
        };
        self.peers.iter().map(|(node, peer)| (*node, link(peer))).collect()
    }

    /// Records whether the connection to the node carries small packets only.
    pub(crate) fn note_width(&mut self, node: NodeId, is_narrow: bool) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.is_narrow = is_narrow;
        if is_narrow {
            tracing::warn!(%node, address = peer.address, "peer connected with small packets: {LARGE_LOST}");
        }
    }

    /// The address at which other nodes and the hosts that attach volumes reach this node.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        match self.peers.get(&node) {
            Some(peer) => Some(peer.address.clone()),
            None => (node == self.node).then(|| self.advertise.clone()),
        }
    }

    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, Address> {
        self.book.iter().map(|(node, address)| (node, address.clone())).collect()
    }

    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    /// When `connect_due` has something to do.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.peers
            .iter()
            .filter(|(node, peer)| self.node < **node && peer.is_unconnected() && !self.resolver.is_under_way(**node))
            .map(|(_, peer)| peer.retry_at)
            .min()
    }

    pub(crate) fn connect_due(&mut self, transport: &mut Transport, now: Timestamp) {
        for (node, found) in self.resolver.take() {
            match found.as_deref() {
                Ok([]) => tracing::warn!(%node, "the name resolves to no address"),
                Ok(found) => self.connect(transport, node, found, now),
                Err(error) => tracing::warn!(%node, %error, "failed to resolve the address"),
            }
        }
        let own = self.node;
        let due = |(node, peer): (&NodeId, &Peer)| {
            (own < *node && peer.is_unconnected() && peer.retry_at <= now).then_some(*node)
        };
        for node in self.peers.iter().filter_map(due).collect::<Vec<_>>() {
            let peer = self.peers.get_mut(&node).expect("taken from this map above");
            if self.resolver.is_under_way(node) {
                continue;
            }
            peer.retry_at = now + peer.retry_after;
            peer.retry_after = (peer.retry_after * 2).min(RETRY_MAX);
            peer.tries_reported = !peer.tries_reported;
            let target =
                peer.reported_address.as_ref().filter(|_| peer.tries_reported).unwrap_or(&peer.address).clone();
            match peer.next_address.take().map_or_else(|| target.parse(), Ok) {
                Ok(address) => self.connect(transport, node, &[address], now),
                // Names are resolved again each time: a pod that moved keeps its name, not its address.
                Err(_) => self.resolver.ask(node, &target),
            }
        }
    }

    fn connect(&mut self, transport: &mut Transport, node: NodeId, to: &[SocketAddr], now: Timestamp) {
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.is_unconnected()) else { return };
        let expected = PeerIdentity { role: PeerRole::Node, id: node.as_u128() };
        let address = to[peer.attempts % to.len()];
        peer.attempts = peer.attempts.wrapping_add(1);
        peer.connecting = Some(transport.connect(address, Some(expected), clock::since_boot(now)));
    }

    /// Only the end that has opened the main connection does. If the attempt fails, that one goes on carrying everything.
    pub(crate) fn connect_side(&self, connections: &mut Connections, node: NodeId, side: NonZeroU8, now: Timestamp) {
        let main_connection = self.peers.get(&node).and_then(|peer| peer.connection).filter(|_| self.node < node);
        if let Some(address) = main_connection.and_then(|connection| connections.address(connection)) {
            let expected = PeerIdentity { role: PeerRole::Node, id: node.as_u128() };
            connections.transport.connect_side(address, expected, side, clock::since_boot(now));
        }
    }

    /// Admits a side connection only from the process that has the main one.
    fn admit_side(&mut self, node: NodeId, connection: ConnectionId, process: Process) -> bool {
        let is_connected = |peer: &&mut Peer| peer.connection.is_some() && peer.is_process(process);
        let Some(peer) = self.peers.get_mut(&node).filter(is_connected) else { return false };
        tracing::info!(%node, %connection, "peer has a side connection");
        peer.side_connections.push(connection);
        true
    }

    /// Closes a new connection of a node if another process has its place. Returns whether it did; the event is void then.
    pub(crate) fn maybe_refuse(
        &mut self,
        event: &TransportEvent,
        connections: &mut Connections,
        now: Timestamp,
    ) -> bool {
        let TransportEvent::Connected { connection, identity, boot, side, .. } = *event else { return false };
        let node = NodeId::from_bytes(identity.id.to_be_bytes()).filter(|_| identity.role == PeerRole::Node);
        let Some(node) = node else { return false };
        let process =
            Process { boot, host: connections.address(connection).map(|address| address.ip().to_canonical()) };
        if side.is_some() {
            let is_admitted = self.admit_side(node, connection, process);
            if !is_admitted {
                connections.close(connection);
            }
            return !is_admitted;
        }
        let peer = self.peers.entry(node).or_insert_with(Peer::new);
        let heard_at = peer.connection.and_then(|present| connections.heard_at(present));
        let was_reported = peer.claims.duplicate(now).is_some();
        if peer.claims.on_connected(now, process, heard_at.map(|since_boot| Timestamp::ZERO + since_boot)) {
            return false;
        }
        if let Some(Duplicate { admitted, refused }) = peer.claims.duplicate(now).filter(|_| !was_reported) {
            tracing::error!(
                %node, first = ?admitted.host, second = ?refused.host,
                "two processes have the identity of this peer; refusing the second"
            );
        }
        connections.transport.refuse(connection, &CloseReason::DuplicateIdentity);
        self.on_closed(connection, &CloseReason::DuplicateIdentity, now);
        true
    }

    /// The connection replaces any former one. [`Peers::maybe_refuse`] has admitted it.
    pub(crate) fn on_connected(&mut self, node: NodeId, connection: ConnectionId) {
        let peer = self.peers.entry(node).or_insert_with(Peer::new);
        peer.connecting = None;
        peer.changed_at = clock::now();
        peer.trouble = None;
        peer.reported_address = None;
        tracing::info!(%node, %connection, "peer connected");
        peer.connection = Some(connection);
        peer.side_connections.clear();
    }

    pub(crate) fn on_closed(&mut self, connection: ConnectionId, reason: &CloseReason, now: Timestamp) {
        for (node, peer) in &mut self.peers {
            // The end of a side connection ends the main one too, and has the reason for that.
            if peer.connection.is_some_and(|main| main == connection || peer.side_connections.contains(&connection)) {
                tracing::info!(%node, %connection, %reason, "peer disconnected");
                peer.connection = None;
                peer.claims.on_closed(now);
                peer.retry_at = now + peer.take_retry_wait(reason, now.since(peer.changed_at));
                peer.changed_at = now;
                peer.trouble = Some(reason.to_string());
            } else if peer.connecting == Some(connection) {
                tracing::debug!(%node, %connection, %reason, "failed to connect to peer");
                peer.connecting = None;
                peer.trouble = Some(reason.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u8) -> NodeAddress {
        let node = NodeId::from_bytes([number; 16]).unwrap();
        NodeAddress { node, peer: format!("node-{number}:1"), api: format!("node-{number}:2") }
    }

    #[test]
    fn a_copy_with_the_memory_of_a_node_is_another_process() {
        let process = |boot, host| Process { boot, host: Some(IpAddr::from([192, 0, 2, host])) };
        let mut peer = Peer::new();
        assert!(peer.claims.on_connected(Timestamp::ZERO, process(7, 1), None));
        let processes = [process(7, 1), process(7, 2), process(8, 1)];
        assert_eq!(processes.map(|process| peer.is_process(process)), [true, false, false]);
    }

    #[test]
    fn a_node_is_not_dialled_after_two_lists_in_a_row_without_it() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Peers::open(directory.path(), address(1).node, address(1).peer, Arc::new(|| ())).unwrap();
        let members = [address(1), address(2)];
        let mut peers = open();
        peers.learn(&members).unwrap();
        for count in [1, 2, 1, 1] {
            assert!(peers.deadline().is_some());
            peers.forget_removed(&members[..count]).unwrap();
        }
        peers.on_registration(address(2), Timestamp::ZERO);
        peers.also_try(&[], Timestamp::ZERO);
        assert_eq!(peers.deadline(), None);
        assert_eq!(open().deadline(), None, "nor after a restart");
    }
}
