//! One NBD connection of a user: moves bytes between the socket and the NBD session.

use std::io::{self, IoSlice, Write};
use std::os::fd::AsRawFd;
use std::time::Duration;

use bytes::BytesMut;
use holdfast_attach_nbd::{End, Session};
use holdfast_types::time::Timestamp;
use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use rustix::event::{PollFd, PollFlags, Timespec};

/// NBD connections that one volume serves at the same time; further ones are closed immediately.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// Bytes read from one connection before others are served.
const TURN_BYTES: usize = 4 << 20;
/// Buffers written with one call: more than replies usually need, less than the kernel's limit of 1024.
const SLICES: usize = 64;
/// Requested size of the socket's send buffer. The kernel doubles it, to one long reply, if its own limit allows that. A larger
/// buffer is no faster, and more often takes fresh pages, for which a virtual machine may wait.
const SEND_BYTES: usize = 512 << 10;
/// How long a connection may take to choose the export; the client is a process on this host.
const NEGOTIATION_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Nothing to do until an event or a completion.
    Waits,
    /// The socket may have more input, but other connections are served first.
    MoreInput,
    /// The connection is closed, with a reason unless the client or the server ended it normally.
    Ended(Option<String>),
}

pub(crate) struct NbdConnection {
    pub session: Session,
    /// Distinguishes connections that used the same slot.
    pub serial: u64,
    stream: UnixStream,
    opened: Timestamp,
    readable: bool,
    /// The kernel has reported the end of the input, or an error: the socket is read until a read returns it.
    ended: bool,
    writable: bool,
    /// Whether events for writing are requested. They are not while the output is empty, since each read of the client
    /// would then raise one.
    watches_writing: bool,
}

impl NbdConnection {
    pub fn new(stream: UnixStream, serial: u64, session: Session, now: Timestamp) -> NbdConnection {
        if let Err(error) = rustix::net::sockopt::set_socket_send_buffer_size(&stream, SEND_BYTES) {
            tracing::debug!(%error, "failed to enlarge a socket's send buffer; continuing with the default size");
        }
        NbdConnection {
            session,
            serial,
            stream,
            opened: now,
            readable: true,
            ended: false,
            writable: true,
            watches_writing: false,
        }
    }

    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.stream, token, Interest::READABLE)
    }

    /// Whether the other end is open at this moment.
    pub fn is_open(&self) -> bool {
        let mut watched = [PollFd::new(&self.stream, PollFlags::RDHUP)];
        rustix::event::poll(&mut watched, Some(&Timespec::default())) == Ok(0)
    }

    pub fn on_ready(&mut self, event: &mio::event::Event) {
        self.ended |= event.is_read_closed() || event.is_error();
        self.readable |= event.is_readable() || self.ended;
        self.writable |= event.is_writable() || event.is_write_closed() || event.is_error();
    }

    /// Requests the events that the connection needs from now on.
    pub fn watch(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let needs_writing = !self.writable && self.session.has_output();
        if needs_writing == self.watches_writing {
            return Ok(());
        }
        self.watches_writing = needs_writing;
        let interest = if needs_writing { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        registry.reregister(&mut self.stream, token, interest)
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        (!self.session.is_transmitting() && self.session.wants_input()).then(|| self.opened + NEGOTIATION_MAX)
    }

    /// Reads and writes as much as the socket and the session allow. `takes_input` is false while the agent shuts down.
    pub fn turn(&mut self, now: Timestamp, takes_input: bool) -> Turn {
        let mut budget = TURN_BYTES;
        loop {
            if let Err(error) = self.write() {
                return Turn::Ended(Some(error.to_string()));
            }
            if let Some(end) = self.session.end() {
                let reason = match end {
                    End::Disconnected | End::Aborted | End::Closed => None,
                    End::Violation(violation) => Some(violation.to_string()),
                };
                return Turn::Ended(reason);
            }
            if self.deadline().is_some_and(|deadline| deadline <= now) {
                return Turn::Ended(Some("the client did not choose an export in time".into()));
            }
            if !self.readable || !takes_input || !self.session.wants_input() {
                return Turn::Waits;
            }
            if budget == 0 {
                return Turn::MoreInput;
            }
            let buffer = self.session.input();
            let spare = buffer.capacity() - buffer.len();
            match receive(&self.stream, buffer) {
                Ok(0) => {
                    self.readable = false;
                    self.session.on_end_of_input();
                }
                Ok(length) => {
                    budget = budget.saturating_sub(length);
                    // A short read has emptied the socket, and new input raises an event; an end of input that was
                    // already reported does not.
                    self.readable = length == spare || self.ended;
                    self.session.on_input();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Turn::Ended(Some(error.to_string())),
            }
        }
    }

    /// Sends as much of the replies as the socket takes.
    pub fn write(&mut self) -> io::Result<()> {
        while self.writable && self.session.has_output() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let filled = self.session.output(&mut slices);
            match self.stream.write_vectored(&slices[..filled]) {
                Ok(sent) => self.session.on_sent(sent),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Reads into the spare capacity of `buffer` without zeroing it first, so that payloads are copied only once.
#[allow(unsafe_code)]
fn receive(stream: &UnixStream, buffer: &mut BytesMut) -> io::Result<usize> {
    let spare = buffer.spare_capacity_mut();
    assert!(!spare.is_empty(), "a session reserves space before each read");
    // SAFETY: `spare` is memory of `buffer`, writable for its whole length, and valid during the call.
    let received = unsafe { libc::recv(stream.as_raw_fd(), spare.as_mut_ptr().cast(), spare.len(), 0) };
    let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: the kernel has written the first `received` bytes of `spare`, and never more than its length.
    unsafe { buffer.set_len(buffer.len() + received) };
    Ok(received)
}
