//! All connections of one thread, driven by the owner's `mio::Poll`.
//!
//! The owner calls `on_ready` for every event whose token belongs to the transport, `on_deadline` once `deadline` has
//! passed, `poll` until it is empty, and `flush` once it has sent all its frames; then it waits, until `deadline` at
//! most. Work per call is bounded: while work is left over, or events are not yet polled, `deadline` lies in the past,
//! so that the owner returns after its other duties.
//!
//! A connection that ends sends its peer the reason, and stays for a short while after its `Closed` event until the
//! peer has read it (a socket closed with unread input would be reset, and the reason lost). Meanwhile it occupies a
//! token and nothing else.

mod connection;
mod operations;
mod options;
mod siblings;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use holdfast_types::id::ClusterId;
use mio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use mio::{Interest, Registry, Token};

use self::connection::{Connection, Phase, Progress, Shared};
pub use self::options::Options;
pub use self::siblings::MovedConnection;
use crate::bugs;
use crate::close::CloseReason;
use crate::frame::{Class, Frame, KIND_MIN};
use crate::hello::{Demands, Hello};
use crate::identity::PeerIdentity;
use crate::link::Link;
use crate::pki::{Identity, Roots};
use crate::socket::{Listener, Stream, connect_narrow};
use crate::tls::TlsConfigs;
use crate::versions::Versions;

/// Connections accepted from one listener before other sockets have their turn.
const ACCEPTS_PER_TURN: usize = 64;
/// Successive connections on which large packets got lost, until small ones are sent. A single one may have led to a
/// host that died.
const LOST_LARGE_MAX: u32 = 2;
/// How long a probe may take to arrive; it is sent when a connection opens.
const PROBE_WITHIN: Duration = Duration::from_secs(1);
/// Time until a listener that could not accept tries again; the usual cause is a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Most accepted connections that have not finished the greeting. With one more, or when no token is left, the oldest
/// is closed: strangers that connect and stay silent must not block other peers.
const GREETINGS_MAX: usize = 256;

/// Peers of this protocol version and later know the probe of the transport.
pub const PROBES_FROM: u16 = 3;
/// Why both ends send only small packets, and what to do about it.
pub const LARGE_LOST: &str =
    "larger ones get lost on the way; give the pod network an MTU that the network below it carries";

/// Identifies a connection of one transport; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    serial: u64,
    slot: usize,
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.serial)
    }
}

/// Events of one connection arrive in order: `Connected`, then any number of others, then `Closed`. A connection that
/// never opened has `Closed` only. No event follows after the owner called `close`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransportEvent {
    Connected {
        connection: ConnectionId,
        identity: PeerIdentity,
        /// Set for a `node-agent`: the only holder that it may be.
        holder: Option<Arc<str>>,
        /// The highest protocol version that both ends support.
        version: u16,
        boot: u64,
        cluster: Option<ClusterId>,
        /// Large packets got lost on the way there, so that both ends send small ones only.
        is_narrow: bool,
        /// The number that either end has passed to [`Transport::connect_side`].
        side: Option<NonZeroU8>,
    },
    Frame {
        connection: ConnectionId,
        frame: Frame,
    },
    /// `address` is `None` for Unix sockets.
    Closed {
        connection: ConnectionId,
        address: Option<SocketAddr>,
        reason: CloseReason,
    },
    /// A queue that refused a frame has space again.
    Writable {
        connection: ConnectionId,
    },
}

impl TransportEvent {
    pub fn connection(&self) -> ConnectionId {
        match self {
            TransportEvent::Connected { connection, .. }
            | TransportEvent::Frame { connection, .. }
            | TransportEvent::Closed { connection, .. }
            | TransportEvent::Writable { connection } => *connection,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    #[error("the connection is closed, or not connected yet")]
    Closed,
    #[error("the queue is full until `Writable`")]
    Full,
    #[error("meta is longer than 256 KiB, or the payload longer than 4 MiB + 64 KiB")]
    TooLong,
}

#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("every token of this transport is in use")]
    Exhausted,
    #[error("invalid range of protocol versions: {0}")]
    Versions(Versions),
    #[error("cannot build a TLS configuration from identity and roots")]
    Tls(#[from] rustls::Error),
    #[error("a socket failed")]
    Socket(#[from] io::Error),
}

enum Slot {
    Free,
    Listener(Listener),
    Connection(Box<Connection>),
}

pub struct Transport {
    options: Options,
    tls: TlsConfigs,
    registry: Registry,
    tokens: Range<usize>,
    /// Before `slots`, so that it is dropped first: its operations name their sockets.
    shared: Shared,
    /// One per token that was ever used.
    slots: Vec<Slot>,
    free: BTreeSet<usize>,
    serial: u64,
    /// The latest time that the owner passed; `close` counts from it.
    now: Duration,
    /// Deadlines by time, with their slots: timeouts and expiring certificates of connections, and retries of
    /// listeners.
    timers: BTreeSet<(Duration, usize)>,
    /// Accepted connections that have not finished the greeting, the oldest first.
    greetings: BTreeSet<(u64, usize)>,
    /// Slots that need a turn without an event, such as those with more input than one turn reads; each at most once.
    unread: VecDeque<usize>,
    /// For each address, the successive connections on which greetings passed and larger packets did not. Siblings share it.
    lost_large: Arc<Mutex<BTreeMap<SocketAddr, u32>>>,
    /// Connections with frames queued since the last flush.
    unflushed: BTreeSet<usize>,
    /// Connections whose input arrives in shared memory.
    in_rings: BTreeSet<usize>,
}

impl Transport {
    /// The transport owns the `tokens` of the registry: one for each listener and connection.
    pub fn new(options: Options, registry: &Registry, tokens: Range<usize>) -> Result<Transport, TransportError> {
        if options.versions.min > options.versions.max {
            return Err(TransportError::Versions(options.versions));
        }
        Ok(Transport {
            tls: TlsConfigs::new(&options.identity, &options.roots)?,
            registry: registry.try_clone()?,
            slots: Vec::new(),
            free: BTreeSet::new(),
            serial: 0,
            now: Duration::ZERO,
            timers: BTreeSet::new(),
            greetings: BTreeSet::new(),
            unread: VecDeque::new(),
            lost_large: Arc::default(),
            unflushed: BTreeSet::new(),
            in_rings: BTreeSet::new(),
            shared: Shared::new(),
            tokens,
            options,
        })
    }

    pub fn owns(&self, token: Token) -> bool {
        self.tokens.contains(&token.0)
    }

    /// How long the owner may sleep. In the past while there is work: `on_deadline`, and events to `poll`, which every
    /// call may cause, `flush` too.
    pub fn deadline(&self) -> Option<Duration> {
        if self.unread.is_empty() && self.shared.events.is_empty() && !self.has_ring_input() {
            self.timers.first().map(|(at, _)| *at)
        } else {
            Some(Duration::ZERO)
        }
    }

    /// New connections present and trust these; existing ones keep what they began with, unless the authority of
    /// the peer is no longer trusted.
    pub fn set_identity(&mut self, identity: Identity, roots: Roots) -> Result<(), TransportError> {
        self.tls = TlsConfigs::new(&identity, &roots)?;
        self.options.identity = identity;
        self.options.roots = roots;
        for slot in 0..self.slots.len() {
            match std::mem::replace(&mut self.slots[slot], Slot::Free) {
                Slot::Connection(connection)
                    if connection.phase != Phase::Lingering && connection.link.is_peer_foreign(&self.options.roots) =>
                {
                    self.fail(slot, connection, CloseReason::Certificate(crate::CertificateRefusal::UnknownAuthority));
                }
                other => self.slots[slot] = other,
            }
        }
        Ok(())
    }

    /// Accepts peers over TLS for as long as the transport lives.
    pub fn listen(&mut self, listener: std::net::TcpListener) -> Result<(), TransportError> {
        listener.set_nonblocking(true)?;
        self.add_listener(Listener::Tcp(TcpListener::from_std(listener)))
    }

    /// Accepts agents and admins of the same host that run as our user or root; without TLS.
    pub fn listen_unix(&mut self, listener: std::os::unix::net::UnixListener) -> Result<(), TransportError> {
        listener.set_nonblocking(true)?;
        self.add_listener(Listener::Unix(UnixListener::from_std(listener)))
    }

    /// The lowest slot that is not in use.
    fn free_slot(&mut self) -> Option<usize> {
        if self.free.is_empty() && self.slots.len() < self.tokens.len() {
            self.free.insert(self.slots.len());
            self.slots.push(Slot::Free);
        }
        self.free.first().copied()
    }

    fn add_listener(&mut self, mut listener: Listener) -> Result<(), TransportError> {
        let slot = self.free_slot().ok_or(TransportError::Exhausted)?;
        self.registry.register(listener.source(), Token(self.tokens.start + slot), Interest::READABLE)?;
        self.free.remove(&slot);
        self.slots[slot] = Slot::Listener(listener);
        // A peer that connected before the registration raises no event.
        self.mark_unread(slot);
        Ok(())
    }

    /// Leads to `Connected` or `Closed`. With `expected`, any other peer that answers there is refused.
    pub fn connect(&mut self, address: SocketAddr, expected: Option<PeerIdentity>, now: Duration) -> ConnectionId {
        self.connect_tcp(address, expected, None, now)
    }

    /// Like `connect`, for a further connection to a peer. Both owners get its number; a peer of a version without side
    /// connections would not.
    pub fn connect_side(
        &mut self,
        address: SocketAddr,
        expected: PeerIdentity,
        side: NonZeroU8,
        now: Duration,
    ) -> ConnectionId {
        self.connect_tcp(address, Some(expected), Some(side), now)
    }

    fn connect_tcp(
        &mut self,
        address: SocketAddr,
        expected: Option<PeerIdentity>,
        side: Option<NonZeroU8>,
        now: Duration,
    ) -> ConnectionId {
        let is_narrow = self.lost_large().get(&address).is_some_and(|count| *count >= LOST_LARGE_MAX);
        let stream = if is_narrow { connect_narrow(address) } else { TcpStream::connect(address) };
        let id = self.connect_stream(stream.map(Stream::Tcp), Some(address), expected, now);
        if let Some(Slot::Connection(connection)) = self.slots.get_mut(id.slot) {
            connection.is_narrow = is_narrow;
            connection.link.set_side(side);
        }
        id
    }

    /// Like `connect`, to a `listen_unix` on this host.
    pub fn connect_unix(&mut self, path: &Path, expected: Option<PeerIdentity>, now: Duration) -> ConnectionId {
        self.connect_stream(UnixStream::connect(path).map(Stream::Unix), None, expected, now)
    }

    fn connect_stream(
        &mut self,
        stream: io::Result<Stream>,
        address: Option<SocketAddr>,
        expected: Option<PeerIdentity>,
        now: Duration,
    ) -> ConnectionId {
        self.now = now;
        let stream = stream.map_err(|error| CloseReason::ConnectFailed { kind: error.kind() });
        let demands = Demands { expected, agents_and_admins_only: false };
        self.add_connection(stream, address, demands, true)
    }

    fn add_connection(
        &mut self,
        stream: Result<Stream, CloseReason>,
        address: Option<SocketAddr>,
        demands: Demands,
        connecting: bool,
    ) -> ConnectionId {
        self.serial += 1;
        if self.free_slot().is_none() {
            self.evict_oldest_greeting();
        }
        let Some(slot) = self.free_slot() else {
            let id = ConnectionId { serial: self.serial, slot: usize::MAX };
            self.shared.closed(id, address, CloseReason::Exhausted);
            return id;
        };
        let id = ConnectionId { serial: self.serial, slot };
        let made = stream.and_then(|stream| self.make_connection(id, stream, address, demands, connecting));
        match made {
            Ok(connection) => {
                self.free.remove(&slot);
                let timeout = if connecting { self.options.connect_timeout } else { self.options.handshake_timeout };
                let mut connection = Box::new(connection);
                self.set_timer(slot, &mut connection, Some(self.now.saturating_add(timeout)));
                connection.connects = connecting;
                if connecting {
                    self.slots[slot] = Slot::Connection(connection);
                } else {
                    self.greetings.insert((id.serial, slot));
                    self.drive(slot, connection, Connection::turn);
                }
            }
            Err(reason) => self.shared.closed(id, address, reason),
        }
        id
    }

    fn make_connection(
        &self,
        id: ConnectionId,
        mut stream: Stream,
        address: Option<SocketAddr>,
        demands: Demands,
        connecting: bool,
    ) -> Result<Connection, CloseReason> {
        let hello = Hello {
            versions: self.options.versions,
            bearer: self.options.identity.bearer().clone(),
            cluster: self.options.cluster,
            boot: self.options.boot,
            accepts_pieces: true,
            side: None,
        };
        let session = match (&stream, connecting) {
            (Stream::Unix(_), _) => None,
            (Stream::Tcp(_), true) => Some(self.tls.connect()),
            (Stream::Tcp(_), false) => Some(self.tls.accept()),
        };
        let session = session.transpose().map_err(|error| CloseReason::Tls { detail: error.to_string() })?;
        let Options { queue_bytes, probes_from, shared_payloads, .. } = self.options;
        let link = Link::new(session, hello, demands, queue_bytes, probes_from).sharing_memory(shared_payloads);
        stream
            .register(&self.registry, Token(self.tokens.start + id.slot))
            .map_err(|error| CloseReason::Lost { kind: error.kind() })?;
        Ok(Connection::new(id, stream, link, address))
    }

    /// To be called for the events whose tokens the transport owns.
    pub fn on_ready(&mut self, event: &mio::event::Event, now: Duration) {
        self.now = now;
        let Some(slot) = event.token().0.checked_sub(self.tokens.start).filter(|slot| *slot < self.slots.len()) else {
            return;
        };
        let ended = event.is_read_closed() || event.is_error();
        self.take_turn(slot, ended);
    }

    /// Ends what has timed out, and continues what earlier turns left over.
    pub fn on_deadline(&mut self, now: Duration) {
        self.now = now;
        self.take_ended_operations();
        for _ in 0..self.unread.len() {
            let Some(slot) = self.unread.pop_front() else { break };
            self.take_turn(slot, false);
        }
        self.read_rings();
        while let Some((at, slot)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, slot));
            match std::mem::replace(&mut self.slots[slot], Slot::Free) {
                Slot::Free => unreachable!("a freed slot keeps no timer"),
                Slot::Listener(listener) => self.accept(slot, listener),
                Slot::Connection(mut connection) => {
                    connection.timer = None;
                    match connection.phase {
                        Phase::Connecting => self.fail(slot, connection, CloseReason::ConnectTimeout),
                        Phase::Greeting => self.fail(slot, connection, CloseReason::HandshakeTimeout),
                        Phase::Lingering => self.release(slot, connection),
                        Phase::Open => self.fail(slot, connection, CloseReason::CertificateExpired),
                    }
                }
            }
        }
    }

    fn mark_unread(&mut self, slot: usize) {
        if !self.unread.contains(&slot) {
            self.unread.push_back(slot);
        }
    }

    fn take_turn(&mut self, slot: usize, ended: bool) {
        match std::mem::replace(&mut self.slots[slot], Slot::Free) {
            // An event of a connection that was removed meanwhile.
            Slot::Free => {}
            Slot::Listener(listener) => self.accept(slot, listener),
            Slot::Connection(mut connection) => {
                connection.ended |= ended;
                self.drive(slot, connection, Connection::turn);
            }
        }
    }

    fn accept(&mut self, slot: usize, listener: Listener) {
        let agents_and_admins_only = matches!(listener, Listener::Unix(_));
        let mut turns = ACCEPTS_PER_TURN;
        let outcome = loop {
            if turns == 0 {
                self.mark_unread(slot);
                break Ok(());
            }
            turns -= 1;
            match listener.accept() {
                Ok((stream, address)) => {
                    if self.greetings.len() >= GREETINGS_MAX {
                        self.evict_oldest_greeting();
                    }
                    let demands = Demands { expected: None, agents_and_admins_only };
                    self.add_connection(Ok(stream), address, demands, false);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break Ok(()),
                Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted) => {
                }
                Err(error) => break Err(error),
            }
        };
        if outcome.is_err() {
            self.timers.insert((self.now.saturating_add(ACCEPT_RETRY), slot));
        }
        self.slots[slot] = Slot::Listener(listener);
    }

    /// Sends no close frame, which would keep the token in use.
    fn evict_oldest_greeting(&mut self) {
        let Some((_, slot)) = self.greetings.first().copied() else { return };
        if let Slot::Connection(connection) = std::mem::replace(&mut self.slots[slot], Slot::Free) {
            self.shared.closed(connection.id, connection.address, CloseReason::Crowded);
            self.release(slot, connection);
        }
    }

    /// Queues a frame for the next `flush`.
    ///
    /// # Panics
    /// If the kind is below [`KIND_MIN`]: those are the transport's own.
    pub fn send(&mut self, connection: ConnectionId, class: Class, frame: Frame) -> Result<(), SendError> {
        assert!(frame.kind >= KIND_MIN, "frame kind {} is the transport's own", frame.kind);
        if frame.is_too_long() {
            return Err(SendError::TooLong);
        }
        let Some(Slot::Connection(open)) = self.slots.get_mut(connection.slot) else { return Err(SendError::Closed) };
        if open.id != connection || !open.link.is_open() {
            return Err(SendError::Closed);
        }
        open.link.send(class, frame).map_err(|_| SendError::Full)?;
        self.unflushed.insert(connection.slot);
        Ok(())
    }

    /// The bytes of this class that wait for the socket; `None` if the connection is not open.
    pub fn queued_bytes(&self, connection: ConnectionId, class: Class) -> Option<usize> {
        Some(self.open(connection)?.link.queued_bytes(class))
    }

    /// When something last arrived; `None` if the connection is not open.
    pub fn heard_at(&self, connection: ConnectionId) -> Option<Duration> {
        Some(self.open(connection)?.heard_at)
    }

    /// The address of the other end; `None` if the connection is not open, and for Unix sockets.
    pub fn address(&self, connection: ConnectionId) -> Option<SocketAddr> {
        self.open(connection)?.address
    }

    fn open(&self, connection: ConnectionId) -> Option<&Connection> {
        let Some(Slot::Connection(open)) = self.slots.get(connection.slot) else { return None };
        (open.id == connection && open.link.is_open()).then_some(open)
    }

    /// Writes queued frames as far as the sockets accept them: several frames per TLS record and system call.
    pub fn flush(&mut self) {
        while let Some(slot) = self.unflushed.pop_first() {
            if let Slot::Connection(connection) = std::mem::replace(&mut self.slots[slot], Slot::Free) {
                self.drive(slot, connection, Connection::write);
            }
        }
    }

    /// The next event, in order.
    pub fn poll(&mut self) -> Option<TransportEvent> {
        self.shared.events.pop_front()
    }

    /// Frames that were sent are still delivered if the peer reads them in time, followed by a goodbye. No event
    /// follows, not even those that wait to be polled.
    pub fn close(&mut self, connection: ConnectionId) {
        self.end(connection, Link::finish);
    }

    /// Like `close`, but drops queued frames, and sends the peer the reason if there is a code for it.
    pub fn refuse(&mut self, connection: ConnectionId, reason: &CloseReason) {
        self.end(connection, |link| link.abort(reason));
    }

    fn end(&mut self, connection: ConnectionId, end_link: impl FnOnce(&mut Link)) {
        self.shared.events.retain(|event| event.connection() != connection);
        let Some(slot) = self.slots.get_mut(connection.slot) else { return };
        match slot {
            Slot::Connection(open) if open.id == connection && open.phase != Phase::Lingering => {}
            _ => return,
        }
        let Slot::Connection(mut open) = std::mem::replace(slot, Slot::Free) else { return };
        end_link(&mut open.link);
        self.linger(connection.slot, open);
    }

    /// Runs one step of the connection, then stores the connection according to its new state.
    fn drive(
        &mut self,
        slot: usize,
        mut connection: Box<Connection>,
        step: impl FnOnce(&mut Connection, &mut Shared) -> Result<Progress, CloseReason>,
    ) {
        let connecting = connection.phase == Phase::Connecting;
        let token = Token(self.tokens.start + slot);
        connection.burst.on_time(self.now);
        let progress = step(&mut connection, &mut self.shared);
        let had_output = std::mem::take(&mut connection.had_output);
        if had_output && connection.phase == Phase::Lingering && !bugs::LINGER_IGNORES_PROGRESS.is_planted() {
            self.set_timer(slot, &mut connection, Some(self.now.saturating_add(self.options.linger)));
        }
        if std::mem::take(&mut connection.had_input) {
            connection.heard_at = self.now;
            self.in_rings.extend(connection.link.reads_ring().then_some(slot));
        }
        match progress
            .and_then(|progress| connection.watch(&self.registry, token, &mut self.shared, progress).map(|()| progress))
        {
            Ok(progress) => {
                if connecting && connection.phase != Phase::Connecting {
                    let at = self.now.saturating_add(self.options.handshake_timeout);
                    self.set_timer(slot, &mut connection, Some(at));
                }
                match progress {
                    Progress::Waits => {}
                    Progress::MoreInput => {
                        self.mark_unread(slot);
                    }
                    Progress::Finished => return self.release(slot, connection),
                }
                if connection.phase == Phase::Open && connection.opened_at.is_none() {
                    connection.opened_at = Some(self.now);
                    let left = connection.link.peer_expires_at().map(|end| end.duration_since(SystemTime::now()));
                    let end = left.map(|left| self.now.saturating_add(left.unwrap_or_default()));
                    self.set_timer(slot, &mut connection, end);
                    self.greetings.remove(&(connection.id.serial, slot));
                }
                self.slots[slot] = Slot::Connection(connection);
            }
            Err(reason) => self.fail(slot, connection, reason),
        }
    }

    fn fail(&mut self, slot: usize, mut connection: Box<Connection>, reason: CloseReason) {
        if connection.phase == Phase::Lingering {
            return self.release(slot, connection);
        }
        self.note_large_packets(&connection, &reason);
        connection.link.abort(&reason);
        self.shared.closed(connection.id, connection.address, reason);
        self.linger(slot, connection);
    }

    /// Records whether large packets reach the address of a connection that this end opened: an overlay network with a
    /// wrong MTU carries greetings and heartbeats, and drops the rest.
    fn note_large_packets(&mut self, connection: &Connection, reason: &CloseReason) {
        // Side connections end together, so a single dead host would count several times.
        let counts = connection.connects && !connection.is_narrow && connection.link.side().is_none();
        let Some(address) = connection.address.filter(|_| counts) else { return };
        let lasted = connection.opened_at.map(|at| self.now.saturating_sub(at));
        let unheard = connection.link.lacks_probe() && lasted.is_some_and(|lasted| lasted >= PROBE_WITHIN);
        let unacknowledged = matches!(reason, CloseReason::Lost { kind: io::ErrorKind::TimedOut });
        if lasted.is_some() && (unheard || unacknowledged) {
            *self.lost_large().entry(address).or_default() += 1;
        } else {
            // The peer does not answer at all, or large packets pass.
            self.lost_large().remove(&address);
        }
    }

    fn lost_large(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, u32>> {
        self.lost_large.lock().expect("no holder panics")
    }

    /// Keeps the connection until the peer has read the close frame, if there is one to send and a peer to read it.
    fn linger(&mut self, slot: usize, mut connection: Box<Connection>) {
        let connected = connection.phase != Phase::Connecting;
        self.greetings.remove(&(connection.id.serial, slot));
        connection.phase = Phase::Lingering;
        if connected && connection.has_output() {
            let at = self.now.saturating_add(self.options.linger);
            self.set_timer(slot, &mut connection, Some(at));
            self.drive(slot, connection, Connection::write);
        } else {
            self.release(slot, connection);
        }
    }

    fn release(&mut self, slot: usize, mut connection: Box<Connection>) {
        self.vacate(slot, &mut connection);
        // Fails only for a socket that was never registered; closing it removes it in any case.
        let _ = self.registry.deregister(connection.stream.source());
        self.shared.reclaim(&mut connection);
        if let Some(operations) = &mut self.shared.operations {
            operations.cancel(connection.id, connection.stream);
        }
    }

    fn vacate(&mut self, slot: usize, connection: &mut Connection) {
        self.set_timer(slot, connection, None);
        self.greetings.remove(&(connection.id.serial, slot));
        self.unread.retain(|unread| *unread != slot);
        self.unflushed.remove(&slot);
        self.in_rings.remove(&slot);
        self.slots[slot] = Slot::Free;
        self.free.insert(slot);
    }

    fn set_timer(&mut self, slot: usize, connection: &mut Connection, at: Option<Duration>) {
        if let Some(old) = connection.timer.take() {
            self.timers.remove(&(old, slot));
        }
        if let Some(at) = at {
            self.timers.insert((at, slot));
            connection.timer = Some(at);
        }
    }
}
