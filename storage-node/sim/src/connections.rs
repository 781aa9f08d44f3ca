//! Connections between simulated processes, like those of TCP: messages arrive whole and in order, or the connection
//! closes.
//!
//! What it is: messages over [`Network`], one connection per pair of ends. A blocked link loses nothing: the kernels
//! send the messages again, and these arrive late and in order once the link works, unless the connection was given up
//! meanwhile. A stopped process still has a kernel that accepts its messages, up to a buffer; a storage node's message
//! that finds the buffer of its class full is refused, as by the product's transport. What it is not: TLS, frames,
//! priorities. Who
//! drives it: the world's loop.
//!
//! Invariants: an end gets no event of a connection before `Connected` and none after `Closed`; of the messages of one
//! direction it gets those that were accepted, in order, each once. A link between two nodes can be set to break the
//! second of these: see `FaultKind::Reorder`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use holdfast_storage_node_router::{Class, SendError};
use holdfast_testkit_random::Prng;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::wire::Encoded;

use crate::network::{Link, Network};

/// The product's transport refuses longer ones, so no process may send them.
const META_BYTES_MAX: usize = 256 << 10;
const PAYLOAD_BYTES_MAX: usize = (4 << 20) + (64 << 10);
/// What the queue for data has beyond the buffer that a router fills: for a reply with data, and for short replies.
const DATA_SPARE_BYTES: usize = 256 << 10;

/// One process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Node(u8),
    Client(u32),
}

impl End {
    /// The number of the host with the first disk of a storage node.
    pub fn first_host(self) -> usize {
        let End::Node(number) = self else { panic!("{self:?} has no disk") };
        usize::from(number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Connection(u64);

/// An event at one end of a connection.
#[derive(Clone, Debug)]
pub enum Arrival {
    Connected,
    Message(Encoded),
    Closed,
}

#[derive(Clone, Debug)]
enum Packet {
    Open,
    Opened,
    Message(Class, Encoded),
    Close,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Statistics {
    pub messages: u64,
    pub opened: u64,
    pub closed: u64,
    /// Messages that arrived only after a blocked link worked again.
    pub delayed: u64,
}

type Pair = (End, End);

pub struct Connections {
    network: Network<End, (Connection, Packet)>,
    /// By the end that has the connection, and the end it leads to.
    open: BTreeMap<Pair, Connection>,
    /// Connections that were requested, and not answered.
    opening: BTreeMap<Pair, Connection>,
    /// Processes that run or are stopped; all others refuse connections.
    alive: BTreeSet<End>,
    stopped: BTreeSet<End>,
    /// Hosts without power: they do not even refuse.
    dark: BTreeSet<End>,
    blocked: BTreeSet<Pair>,
    /// What waits for a blocked link.
    awaiting_link: BTreeMap<Pair, VecDeque<(Connection, Packet)>>,
    /// Bytes that are on their way, by direction and class.
    under_way: BTreeMap<Pair, BTreeMap<Class, usize>>,
    /// The part of these bytes that a stopped process has not read.
    untaken: BTreeMap<(Pair, Class), usize>,
    buffer_bytes: usize,
    ready: VecDeque<(End, End, Connection, Arrival)>,
    next: u64,
    statistics: Statistics,
}

impl Connections {
    /// A direction accepts a message while fewer than `buffer_bytes` of its class are on their way in it.
    pub fn new(prng: Prng, link: Link, buffer_bytes: usize) -> Connections {
        assert!(link == Link { loss_ppm: 0, duplicate_ppm: 0, reorder_ppm: 0, ..link }, "TCP hides these");
        Connections {
            network: Network::new(prng, link),
            open: BTreeMap::new(),
            opening: BTreeMap::new(),
            alive: BTreeSet::new(),
            stopped: BTreeSet::new(),
            dark: BTreeSet::new(),
            blocked: BTreeSet::new(),
            awaiting_link: BTreeMap::new(),
            under_way: BTreeMap::new(),
            untaken: BTreeMap::new(),
            buffer_bytes,
            ready: VecDeque::new(),
            next: 0,
            statistics: Statistics::default(),
        }
    }

    pub fn statistics(&self) -> Statistics {
        self.statistics
    }

    pub fn next_delivery(&self) -> Option<Timestamp> {
        if self.ready.is_empty() { self.network.next_delivery() } else { Some(Timestamp::ZERO) }
    }

    /// The next event by `now`: the end that gets it, the other end, the connection, and the event.
    pub fn deliver(&mut self, now: Timestamp) -> Option<(End, End, Connection, Arrival)> {
        loop {
            if let Some(arrival) = self.ready.pop_front() {
                return Some(arrival);
            }
            let delivery = self.network.deliver(now)?;
            let (from, to, (connection, packet)) = (delivery.from, delivery.to, delivery.message);
            if self.blocked.contains(&(from, to)) {
                self.awaiting_link.entry((from, to)).or_default().push_back((connection, packet));
                continue;
            }
            self.receive(now, from, to, connection, packet);
        }
    }

    pub fn is_open(&self, from: End, to: End) -> bool {
        self.open.contains_key(&(from, to))
    }

    pub fn is_current(&self, from: End, to: End, connection: Connection) -> bool {
        self.open.get(&(from, to)) == Some(&connection)
    }

    pub fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// The bytes of this class that are on their way.
    pub fn queued_bytes(&self, from: End, to: End, class: Class) -> usize {
        self.under_way.get(&(from, to)).and_then(|classes| classes.get(&class)).copied().unwrap_or(0)
    }

    pub fn sockets_of(&self, end: End) -> Vec<(End, Connection)> {
        self.open.iter().filter(|((holder, _), _)| *holder == end).map(|((_, peer), open)| (*peer, *open)).collect()
    }

    pub fn is_opening(&self, from: End, to: End) -> bool {
        self.opening.contains_key(&(from, to))
    }

    pub fn peers_of(&self, end: End) -> Vec<End> {
        self.open.keys().filter(|(holder, _)| *holder == end).map(|(_, peer)| *peer).collect()
    }

    /// A process begins to listen. Its kernel does not know the connections that it had before power was lost, and
    /// closes them when the peers send again.
    pub fn start(&mut self, now: Timestamp, end: End) {
        self.alive.insert(end);
        self.dark.remove(&end);
        let leading_here = self.open.iter().filter(|((_, to), _)| *to == end);
        let unknown: Vec<(End, Connection)> = leading_here
            .filter(|((holder, _), connection)| self.open.get(&(end, *holder)) != Some(connection))
            .map(|((holder, _), connection)| (*holder, *connection))
            .collect();
        for (holder, connection) in unknown {
            self.put(now, end, holder, connection, Packet::Close);
        }
    }

    /// Requests a connection; an earlier request without an answer is given up.
    pub fn connect(&mut self, now: Timestamp, from: End, to: End) {
        self.next += 1;
        let connection = Connection(self.next);
        self.opening.insert((from, to), connection);
        self.put(now, from, to, connection, Packet::Open);
    }

    /// # Errors
    /// The message is lost: there is no connection, or its buffer is full.
    pub fn send(
        &mut self,
        now: Timestamp,
        from: End,
        to: End,
        class: Class,
        message: Encoded,
    ) -> Result<(), SendError> {
        assert!(
            message.meta.len() <= META_BYTES_MAX && message.payload.len() <= PAYLOAD_BYTES_MAX,
            "a message of kind {} with {} + {} bytes fits no frame",
            message.kind,
            message.meta.len(),
            message.payload.len()
        );
        let Some(connection) = self.open.get(&(from, to)).copied() else { return Err(SendError::Closed) };
        let bytes = message.meta.len() + message.payload.len();
        let under_way = self.under_way.entry((from, to)).or_default().entry(class).or_default();
        let bytes_max = self.buffer_bytes + if class == Class::Bulk { 0 } else { DATA_SPARE_BYTES };
        // An agent keeps what its transport does not accept.
        if *under_way >= bytes_max && matches!(from, End::Node(_)) {
            return Err(SendError::Full);
        }
        *under_way += bytes;
        self.statistics.messages += 1;
        self.put(now, from, to, connection, Packet::Message(class, message));
        Ok(())
    }

    /// The end closes its connection; the other one is notified.
    pub fn close(&mut self, now: Timestamp, from: End, to: End) {
        if let Some(connection) = self.open.remove(&(from, to)) {
            self.put(now, from, to, connection, Packet::Close);
        }
    }

    /// Both kernels give up the connection.
    pub fn time_out(&mut self, one: End, other: End) {
        for (holder, peer) in [(one, other), (other, one)] {
            self.opening.remove(&(holder, peer));
            if let Some(connection) = self.open.remove(&(holder, peer)) {
                self.statistics.closed += 1;
                self.ready.push_back((holder, peer, connection, Arrival::Closed));
            }
            self.drop_awaiting_link(holder, peer);
        }
    }

    /// The process has ended; its kernel closes the connections that it had.
    pub fn kill(&mut self, now: Timestamp, end: End) {
        self.alive.remove(&end);
        self.stopped.remove(&end);
        for peer in self.peers_of(end) {
            self.close(now, end, peer);
        }
        self.opening.retain(|(holder, _), _| *holder != end);
        self.untaken.retain(|((_, to), _), _| *to != end);
        self.under_way.retain(|(_, to), _| *to != end);
    }

    /// The host has lost power; its peers are not notified.
    pub fn vanish(&mut self, end: End) {
        self.alive.remove(&end);
        self.stopped.remove(&end);
        self.dark.insert(end);
        self.open.retain(|(holder, _), _| *holder != end);
        self.opening.retain(|(holder, _), _| *holder != end);
        self.network.forget(end);
        let gone: Vec<Pair> =
            self.awaiting_link.keys().copied().filter(|(from, to)| *from == end || *to == end).collect();
        for (from, to) in gone {
            self.drop_awaiting_link(from, to);
        }
        self.untaken.retain(|((from, to), _), _| *from != end && *to != end);
        self.under_way.retain(|(from, to), _| *from != end && *to != end);
    }

    /// SIGSTOP: messages wait in the kernel, and no new connection is accepted.
    pub fn stop(&mut self, end: End) {
        self.stopped.insert(end);
    }

    /// SIGCONT, once the process has read what waited.
    pub fn resume(&mut self, end: End) {
        self.stopped.remove(&end);
        let taken: Vec<_> = self.untaken.extract_if(.., |((_, to), _), _| *to == end).collect();
        for ((pair, class), bytes) in taken {
            self.arrived(pair, class, bytes);
        }
    }

    pub fn block(&mut self, from: End, to: End) {
        self.blocked.insert((from, to));
    }

    /// What waited for the link is sent again, in order.
    pub fn unblock(&mut self, now: Timestamp, from: End, to: End) {
        self.blocked.remove(&(from, to));
        for (connection, packet) in self.awaiting_link.remove(&(from, to)).unwrap_or_default() {
            self.statistics.delayed += 1;
            self.put(now, from, to, connection, packet);
        }
    }

    pub fn blocked(&self) -> Vec<(End, End)> {
        self.blocked.iter().copied().collect()
    }

    pub fn set_link(&mut self, from: End, to: End, link: Link) {
        self.network.set_link(from, to, link);
    }

    pub fn heal_links(&mut self) {
        self.network.heal();
    }

    fn put(&mut self, now: Timestamp, from: End, to: End, connection: Connection, packet: Packet) {
        if self.dark.contains(&from) {
            return;
        }
        let bytes = match &packet {
            Packet::Message(_, message) => message.meta.len() + message.payload.len(),
            _ => 0,
        };
        let between_nodes = matches!((from, to), (End::Node(_), End::Node(_)));
        if between_nodes && matches!(packet, Packet::Message(..)) {
            self.network.send(now, from, to, bytes + 64, (connection, packet));
        } else {
            self.network.send_in_order(now, from, to, bytes + 64, (connection, packet));
        }
    }

    fn receive(&mut self, now: Timestamp, from: End, to: End, connection: Connection, packet: Packet) {
        if self.dark.contains(&to) {
            return;
        }
        let current = self.open.get(&(to, from)) == Some(&connection);
        match packet {
            Packet::Open if !self.alive.contains(&to) => self.put(now, to, from, connection, Packet::Close),
            Packet::Open if self.stopped.contains(&to) => {}
            Packet::Open => {
                if let Some(former) = self.open.insert((to, from), connection) {
                    self.statistics.closed += 1;
                    self.ready.push_back((to, from, former, Arrival::Closed));
                }
                self.statistics.opened += 1;
                self.under_way.remove(&(to, from));
                self.put(now, to, from, connection, Packet::Opened);
                self.ready.push_back((to, from, connection, Arrival::Connected));
            }
            Packet::Opened if self.opening.get(&(to, from)) == Some(&connection) => {
                self.opening.remove(&(to, from));
                self.open.insert((to, from), connection);
                self.under_way.remove(&(to, from));
                self.ready.push_back((to, from, connection, Arrival::Connected));
            }
            Packet::Opened => self.put(now, to, from, connection, Packet::Close),
            Packet::Message(class, message) => {
                let bytes = message.meta.len() + message.payload.len();
                if self.stopped.contains(&to) && current {
                    *self.untaken.entry(((from, to), class)).or_default() += bytes;
                } else {
                    self.arrived((from, to), class, bytes);
                }
                if current {
                    self.ready.push_back((to, from, connection, Arrival::Message(message)));
                } else {
                    self.put(now, to, from, connection, Packet::Close);
                }
            }
            Packet::Close => {
                if current {
                    self.statistics.closed += 1;
                    self.open.remove(&(to, from));
                    self.ready.push_back((to, from, connection, Arrival::Closed));
                } else if self.opening.get(&(to, from)) == Some(&connection) {
                    self.opening.remove(&(to, from));
                }
            }
        }
    }

    fn drop_awaiting_link(&mut self, from: End, to: End) {
        for (_, packet) in self.awaiting_link.remove(&(from, to)).unwrap_or_default() {
            if let Packet::Message(class, message) = packet {
                self.arrived((from, to), class, message.meta.len() + message.payload.len());
            }
        }
    }

    fn arrived(&mut self, pair: Pair, class: Class, bytes: usize) {
        if let Some(under_way) = self.under_way.get_mut(&pair).and_then(|classes| classes.get_mut(&class)) {
            *under_way = under_way.saturating_sub(bytes);
        }
    }
}
