//! One socket and its link: moves bytes between the two until one of them has no more.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use mio::{Interest, Registry, Token};

use super::operations::{Buffer, Operations, SENDS_MAX};
use super::{ConnectionId, TransportEvent};
use crate::bugs;
use crate::burst::Burst;
use crate::close::CloseReason;
use crate::link::{Link, LinkEvent, SLICES};
use crate::outgoing::Outgoing;
use crate::ring::Rings;
use crate::socket::{Received, Stream};

/// Bytes read by one system call, and processed before the next one.
const READ_BYTES: usize = 256 << 10;
/// The same without TLS: the part of a long payload that arrives with its frame's header is copied, the rest is not.
const PLAIN_READ_BYTES: usize = 64 << 10;
/// System calls that read from one connection before others have their turn.
const READS_PER_TURN: usize = 4;
/// Buffers kept for the next connection that writes.
const SPARE_BUFFERS_MAX: usize = SENDS_MAX + 1;
/// The buffer of a receive through the io_uring: for the frame of one short write, and for a connection that has filled that.
const RECEIVE_BYTES_MIN: usize = 8 << 10;
const RECEIVE_BYTES_MAX: usize = 128 << 10;
/// After an input as short as a heartbeat, a connection gives up the longer buffer.
const IDLE_INPUT_BYTES_MAX: usize = 128;
/// Longer output is written at once: its copy costs far more than the system call, and the peer can begin earlier.
const QUEUED_SEND_BYTES_MAX: usize = 32 << 10;

/// What the connections of a transport share, so that each of them costs little.
pub(super) struct Shared {
    pub events: VecDeque<TransportEvent>,
    /// `None`: all sockets take epoll and plain system calls.
    pub operations: Option<Operations>,
    input: Vec<u8>,
    spare: Vec<Outgoing>,
}

impl Shared {
    pub fn new() -> Shared {
        Shared { events: VecDeque::new(), operations: None, input: vec![0; READ_BYTES], spare: Vec::new() }
    }

    pub fn closed(&mut self, connection: ConnectionId, address: Option<SocketAddr>, reason: CloseReason) {
        self.events.push_back(TransportEvent::Closed { connection, address, reason });
    }

    /// Keeps the buffer of a connection that ends for another one.
    pub fn reclaim(&mut self, connection: &mut Connection) {
        if let Some(mut outgoing) = connection.outgoing.take() {
            outgoing.consume(outgoing.waiting().len());
            self.give_back(outgoing);
        }
    }

    fn give_back(&mut self, outgoing: Outgoing) {
        if self.spare.len() < SPARE_BUFFERS_MAX {
            self.spare.push(outgoing);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The kernel has not reported yet whether the peer answers.
    Connecting,
    /// TLS and the hellos.
    Greeting,
    Open,
    /// Closed for the owner; the close frame is still being delivered.
    Lingering,
}

/// The result of a step that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The connection waits for its socket.
    Waits,
    /// The socket may have more input, or the connection has output that waits for a send to end.
    MoreInput,
    /// The connection has finished lingering and can be removed.
    Finished,
}

/// How input is taken from the socket.
enum Receiving {
    /// With system calls, when epoll reports some.
    ByEvents,
    /// By a receive that is in the io_uring.
    InFlight,
    /// That receive has ended with this result, and has appended its bytes to the buffer.
    Ended(Vec<u8>, io::Result<usize>),
    /// With system calls until the socket is empty, and then by a receive into this buffer.
    Between(Vec<u8>),
}

pub(super) struct Connection {
    pub id: ConnectionId,
    pub stream: Stream,
    pub link: Link,
    pub phase: Phase,
    pub address: Option<SocketAddr>,
    /// Both ends send small packets only.
    pub is_narrow: bool,
    /// When the greeting was complete.
    pub opened_at: Option<Duration>,
    /// When the socket last had input.
    pub heard_at: Duration,
    /// The socket had input in the present step.
    pub had_input: bool,
    /// The socket took bytes of frames in the present step.
    pub had_output: bool,
    pub burst: Burst,
    /// Whether this end opened the connection.
    pub connects: bool,
    pub timer: Option<Duration>,
    /// The kernel has reported the end of the input or an error: read until it appears.
    pub ended: bool,
    /// What epoll reports of the socket.
    watched: Option<Interest>,
    receiving: Receiving,
    /// A send is in the io_uring; nothing else is written until it has ended.
    is_sending: bool,
    /// A write has failed while a receive was in the io_uring. The connection ends once the rest of its input is read.
    write_failure: Option<io::ErrorKind>,
    /// Output that the socket did not accept.
    outgoing: Option<Outgoing>,
    /// This end has shut down its direction of the socket.
    writing_ended: bool,
}

impl Connection {
    pub fn new(id: ConnectionId, stream: Stream, link: Link, address: Option<SocketAddr>) -> Connection {
        Connection {
            id,
            stream,
            link,
            phase: Phase::Connecting,
            address,
            is_narrow: false,
            opened_at: None,
            heard_at: Duration::ZERO,
            had_input: false,
            had_output: false,
            burst: Burst::default(),
            connects: false,
            timer: None,
            ended: false,
            watched: Some(Interest::READABLE | Interest::WRITABLE),
            receiving: Receiving::ByEvents,
            is_sending: false,
            write_failure: None,
            outgoing: None,
            writing_ended: false,
        }
    }

    pub fn has_output(&self) -> bool {
        self.is_sending || self.outgoing.is_some() || self.link.has_output()
    }

    /// Asks for what the connection waits for from now on: events of epoll, and a receive in the io_uring.
    pub fn watch(
        &mut self,
        registry: &Registry,
        token: Token,
        shared: &mut Shared,
        progress: Progress,
    ) -> Result<(), CloseReason> {
        if let Some(operations) = shared.operations.as_mut().filter(|_| progress == Progress::Waits) {
            self.maybe_receive(operations);
        }
        // Space in a ring is announced by a wake-up.
        let has_output = if self.link.writes_ring() { self.outgoing.is_some() } else { self.has_output() };
        let writes = self.phase == Phase::Connecting || has_output || !self.stream.watches_writing_on_demand();
        let reads = matches!(self.receiving, Receiving::ByEvents);
        let needed = [(reads, Interest::READABLE), (writes, Interest::WRITABLE)].into_iter();
        let needed = needed.filter_map(|(is_needed, interest)| is_needed.then_some(interest)).reduce(Interest::add);
        let former = std::mem::replace(&mut self.watched, needed);
        self.stream.watch(registry, token, former, needed).map_err(|error| CloseReason::Lost { kind: error.kind() })
    }

    /// Ends all events of epoll. The next [`Connection::watch`] may name another registry.
    pub fn unwatch(&mut self, registry: &Registry) -> io::Result<()> {
        assert!(matches!(self.receiving, Receiving::ByEvents), "no operation is in an io_uring");
        registry.deregister(self.stream.source())?;
        self.watched = None;
        Ok(())
    }

    fn maybe_receive(&mut self, operations: &mut Operations) {
        // Only a plain system call receives a descriptor, or a payload into its own memory.
        let is_suited = !self.link.is_plain() || self.link.reads_ring() && self.link.writes_ring();
        let mut buffer = match &mut self.receiving {
            Receiving::Between(buffer) if operations.can_receive() => std::mem::take(buffer),
            // Another connection has taken its place.
            Receiving::Between(_) => return self.receiving = Receiving::ByEvents,
            Receiving::ByEvents if self.phase == Phase::Open && is_suited && operations.can_receive() => Vec::new(),
            _ => return,
        };
        buffer.clear();
        buffer.reserve(self.link.leftover().len() + RECEIVE_BYTES_MIN);
        buffer.extend_from_slice(self.link.leftover());
        operations.receive(self.id, &self.stream, buffer);
        self.receiving = Receiving::InFlight;
    }

    /// An operation of this connection has ended. Returns whether the connection needs a turn.
    pub fn on_ended(&mut self, shared: &mut Shared, buffer: Buffer, result: io::Result<usize>) -> bool {
        match buffer {
            Buffer::Receive(input) => self.receiving = Receiving::Ended(input, result),
            Buffer::Send(outgoing) => {
                self.is_sending = false;
                self.burst.on_written(*result.as_ref().unwrap_or(&0));
                // What is left is written with a system call, and a read may have added to it.
                let later = self.outgoing.take();
                self.keep_outgoing(shared, outgoing.followed_by(later));
                if let Some(error) = result.err().filter(|error| !is_passing(error)) {
                    self.on_write_failure(error.kind());
                }
                return self.has_output() || self.phase != Phase::Open;
            }
        }
        true
    }

    /// Ends the receive, which then delivers what the peer has sent before: perhaps its reason, which is more useful.
    fn on_write_failure(&mut self, kind: io::ErrorKind) {
        (self.ended, self.write_failure) = (true, Some(kind));
        // If it fails, the socket has ended anyway.
        let _ = self.stream.shutdown(Shutdown::Read);
    }

    /// Does everything that the socket allows now.
    pub fn turn(&mut self, shared: &mut Shared) -> Result<Progress, CloseReason> {
        if self.phase == Phase::Connecting {
            match self.stream.finish_connect() {
                Ok(false) => return Ok(Progress::Waits),
                Ok(true) => {}
                Err(error) => return Err(CloseReason::ConnectFailed { kind: error.kind() }),
            }
            self.begin(shared)?;
        }
        let progress = self.read(shared)?;
        if progress == Progress::Finished {
            return Ok(progress);
        }
        match self.write(shared)? {
            Progress::Waits => Ok(progress),
            other => Ok(other),
        }
    }

    fn begin(&mut self, shared: &mut Shared) -> Result<(), CloseReason> {
        self.phase = Phase::Greeting;
        let lost = |error: io::Error| CloseReason::Lost { kind: error.kind() };
        self.stream.tune().map_err(lost)?;
        if let Some(uid) = self.stream.foreign_user().map_err(lost)? {
            return Err(CloseReason::ForeignUser { uid });
        }
        let mut out = self.take_outgoing(shared);
        let outcome = self.link.start(&mut out);
        self.keep_outgoing(shared, out);
        outcome
    }

    fn read(&mut self, shared: &mut Shared) -> Result<Progress, CloseReason> {
        let mut input = std::mem::take(&mut shared.input);
        let mut out = self.take_outgoing(shared);
        let outcome = self.read_into(&mut input, &mut out, &mut shared.events);
        self.keep_outgoing(shared, out);
        shared.input = input;
        if self.phase == Phase::Greeting && self.link.is_open() {
            self.phase = Phase::Open;
        }
        outcome
    }

    fn read_into(
        &mut self,
        input: &mut [u8],
        out: &mut Outgoing,
        events: &mut VecDeque<TransportEvent>,
    ) -> Result<Progress, CloseReason> {
        let (connection, is_narrow) = (self.id, self.is_narrow);
        let mut on_event = |event| {
            events.push_back(match event {
                LinkEvent::Frame(frame) => TransportEvent::Frame { connection, frame },
                LinkEvent::Connected(peer) => TransportEvent::Connected {
                    connection,
                    identity: peer.bearer.peer,
                    holder: peer.bearer.holder,
                    version: peer.version,
                    boot: peer.boot,
                    cluster: peer.cluster,
                    side: peer.side,
                    is_narrow,
                },
            });
        };
        let has_only_wake_ups = self.link.reads_ring() && self.phase == Phase::Open && !self.ended;
        let may_skip = |link: &mut Link| has_only_wake_ups && !link.rings.as_mut().is_some_and(Rings::take_drain);
        let outcome = match self.receiving {
            Receiving::InFlight => Ok(Progress::Waits),
            Receiving::Ended(..) => self.on_received(input, out, &mut on_event),
            Receiving::ByEvents if may_skip(&mut self.link) => Ok(Progress::Waits),
            Receiving::ByEvents | Receiving::Between(_) => self.read_socket(input, out, &mut on_event),
        };
        // Also after the end of the socket: the ring may have the last frames of the peer.
        self.had_input |= self.link.read_ring(&mut on_event)?;
        match (outcome, self.write_failure) {
            (Err(CloseReason::Vanished), Some(kind)) => Err(CloseReason::Lost { kind }),
            (outcome, _) => outcome,
        }
    }

    /// Processes what a receive of the io_uring has delivered, and reads on if there may be more.
    fn on_received(
        &mut self,
        input: &mut [u8],
        out: &mut Outgoing,
        on_event: &mut dyn FnMut(LinkEvent),
    ) -> Result<Progress, CloseReason> {
        let Receiving::Ended(mut buffer, result) =
            std::mem::replace(&mut self.receiving, Receiving::Between(Vec::new()))
        else {
            unreachable!("the caller has checked it")
        };
        match result {
            // A system call finds the end of the input again.
            Ok(0) => self.read_socket(input, out, on_event),
            Ok(count) => {
                self.had_input = true;
                self.link.on_bytes(&mut buffer, out, on_event)?;
                let is_full = buffer.len() == buffer.capacity();
                if is_full && buffer.len() < RECEIVE_BYTES_MAX {
                    buffer = Vec::with_capacity(RECEIVE_BYTES_MAX);
                }
                if count > IDLE_INPUT_BYTES_MAX || buffer.capacity() < RECEIVE_BYTES_MAX {
                    self.receiving = Receiving::Between(buffer);
                }
                if is_full { self.read_socket(input, out, on_event) } else { Ok(Progress::Waits) }
            }
            Err(error) if is_passing(&error) => Ok(Progress::Waits),
            Err(error) => Err(CloseReason::Lost { kind: error.kind() }),
        }
    }

    fn read_socket(
        &mut self,
        input: &mut [u8],
        out: &mut Outgoing,
        on_event: &mut dyn FnMut(LinkEvent),
    ) -> Result<Progress, CloseReason> {
        let most = if self.link.is_plain() { PLAIN_READ_BYTES } else { input.len() };
        for _ in 0..READS_PER_TURN {
            let (start, space, read) = match self.link.payload() {
                Some(payload) => (None, payload.capacity() - payload.len(), self.stream.read_to(payload)),
                None => {
                    let start = self.link.begin_read(input);
                    (Some(start), most - start, self.stream.read(&mut input[start..most]))
                }
            };
            match read {
                Ok(Received { count: 0, .. }) if self.phase == Phase::Lingering => return Ok(Progress::Finished),
                Ok(Received { count: 0, .. }) => return Err(CloseReason::Vanished),
                Ok(Received { count, descriptor, is_cut }) => {
                    self.had_input = true;
                    descriptor.into_iter().for_each(|descriptor| self.link.on_descriptor(descriptor));
                    match start {
                        Some(start) => self.link.on_bytes(&mut input[..start + count], out, on_event)?,
                        None => self.link.on_payload(on_event)?,
                    }
                    // A short read has emptied the socket, and more input raises a new event; but an end that was
                    // already reported raises none.
                    if count < space && !self.ended && !is_cut {
                        return Ok(Progress::Waits);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Progress::Waits),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(CloseReason::Lost { kind: error.kind() }),
            }
        }
        Ok(Progress::MoreInput)
    }

    /// Writes until the socket accepts no more or nothing is left.
    pub fn write(&mut self, shared: &mut Shared) -> Result<Progress, CloseReason> {
        if self.phase == Phase::Connecting || self.write_failure.is_some() {
            return Ok(Progress::Waits);
        }
        if self.is_sending {
            return Ok(if self.link.has_output() { Progress::MoreInput } else { Progress::Waits });
        }
        let may_queue = self.phase == Phase::Open
            && !matches!(self.receiving, Receiving::ByEvents)
            && shared.operations.as_ref().is_some_and(|operations| operations.sends() < SENDS_MAX);
        let mut out = self.take_outgoing(shared);
        let outcome = self.write_from(&mut out, may_queue);
        match shared.operations.as_mut().filter(|_| matches!(outcome, Ok(Written::ToQueue))) {
            Some(operations) => {
                operations.send(self.id, &self.stream, out);
                self.is_sending = true;
            }
            None => self.keep_outgoing(shared, out),
        }
        if self.link.take_writable() {
            shared.events.push_back(TransportEvent::Writable { connection: self.id });
        }
        match outcome {
            Ok(_) => {}
            Err(WriteError::Socket(kind)) if matches!(self.receiving, Receiving::InFlight) => {
                self.on_write_failure(kind);
                return Ok(Progress::Waits);
            }
            // The peer may have sent its reason before it closed; that is more useful than the error.
            Err(WriteError::Socket(kind)) => {
                self.ended = true;
                self.read(shared)?;
                return Err(CloseReason::Lost { kind });
            }
            Err(WriteError::Link(reason)) => return Err(reason),
        }
        if self.phase == Phase::Lingering && !self.has_output() && !self.writing_ended {
            self.writing_ended = true;
            if self.stream.shutdown(Shutdown::Write).is_err() {
                return Ok(Progress::Finished);
            }
            // The peer may have closed its side already, which raises no further event.
            return self.read(shared);
        }
        Ok(Progress::Waits)
    }

    fn write_from(&mut self, out: &mut Outgoing, may_queue: bool) -> Result<Written, WriteError> {
        while self.link.is_plain() && !self.link.writes_ring() && self.link.has_output() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let descriptor = self.link.descriptor.take();
            let filled = self.link.slices(&mut slices);
            // The farewell has no close frame: only the end has to be recorded.
            let written =
                if filled == 0 { Ok(0) } else { self.stream.write_vectored(&slices[..filled], descriptor.as_ref()) };
            self.link.descriptor = descriptor.filter(|_| written.is_err());
            match written {
                Ok(count) => {
                    self.link.on_written(count);
                    self.had_output |= count > 0;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Written::AsFarAsPossible),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(WriteError::Socket(error.kind())),
            }
        }
        loop {
            while !out.is_empty() {
                match self.stream.write(out.waiting()) {
                    Ok(count) => {
                        out.consume(count);
                        self.burst.on_written(count);
                        self.had_output |= !self.link.is_plain();
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Written::AsFarAsPossible),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(WriteError::Socket(error.kind())),
                }
            }
            if !self.link.has_output() {
                return Ok(Written::AsFarAsPossible);
            }
            self.apply_burst();
            self.link.fill(out).map_err(WriteError::Link)?;
            if out.is_empty() {
                return Ok(Written::AsFarAsPossible);
            }
            if may_queue && !self.link.has_output() && out.waiting().len() <= QUEUED_SEND_BYTES_MAX {
                return Ok(Written::ToQueue);
            }
        }
    }

    /// Limits the bytes that a later control frame cannot overtake. Within a host they are no delay.
    fn apply_burst(&mut self) {
        if self.link.is_plain() {
            return;
        }
        let bytes = self.burst.bytes();
        if self.link.set_burst_bytes(bytes) && !bugs::UNSENT_BYTES_UNLIMITED.is_planted() {
            self.stream.limit_unsent(bytes);
        }
    }

    fn take_outgoing(&mut self, shared: &mut Shared) -> Outgoing {
        self.outgoing.take().or_else(|| shared.spare.pop()).unwrap_or_default()
    }

    fn keep_outgoing(&mut self, shared: &mut Shared, outgoing: Outgoing) {
        if outgoing.is_empty() {
            shared.give_back(outgoing);
        } else {
            self.outgoing = Some(outgoing);
        }
    }
}

enum WriteError {
    Socket(io::ErrorKind),
    Link(CloseReason),
}

enum Written {
    AsFarAsPossible,
    /// The rest of the output is to be queued in the io_uring.
    ToQueue,
}

fn is_passing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
