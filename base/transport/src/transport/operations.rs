//! [`Operations`]: receiving and sending through the io_uring of the thread, in place of a system call for each.
//!
//! A connection whose socket is empty keeps one receive in the kernel, and reads nothing else until it has ended. The last
//! bytes that a turn has for a socket are queued as a send that does not wait, so it ends within the system call that submits
//! it. Everything else still takes epoll and plain system calls: the start of a connection, the rest of a long input, and
//! output that the socket does not accept at once.
//!
//! Invariant: an operation owns its buffer, and its socket stays open until it has ended.

#![allow(unsafe_code, reason = "the kernel uses memory and descriptors after the call that passes them")]

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use holdfast_wire_uring::{Completion, OPERATIONS_MAX, Uring, User, user_data};
use io_uring::{opcode, squeue, types};
use rustix::event::PollFlags;
use rustix::net::SendFlags;

use super::ConnectionId;
use crate::outgoing::Outgoing;
use crate::socket::Stream;

/// Further connections stay with epoll. Each may add a cancellation, and the disk needs its share.
const RECEIVES_MAX: usize = OPERATIONS_MAX / 4;
/// Each keeps a buffer until the next turn: the followers of a busy volume, and its agent.
pub(super) const SENDS_MAX: usize = 4;
/// `IORING_RECVSEND_POLL_FIRST`: the socket is known to be empty.
const POLL_FIRST: u16 = 1;
/// The number of every cancellation.
const CANCELLATION: u32 = u32::MAX;

pub(super) struct Operations {
    pub uring: Uring,
    /// By number.
    in_flight: Vec<Option<Operation>>,
    free: Vec<u32>,
    receives: usize,
    sends: usize,
    watches_epoll: bool,
}

struct Operation {
    connection: ConnectionId,
    buffer: Buffer,
    /// The socket, once its connection is removed.
    orphan: Option<Arc<Stream>>,
}

pub(super) enum Buffer {
    /// The input is appended, up to the capacity.
    Receive(Vec<u8>),
    Send(Outgoing),
}

/// An operation that has ended, with the number of bytes that it has moved. Its buffer shows them already.
pub(super) struct Ended {
    pub connection: ConnectionId,
    pub buffer: Buffer,
    pub result: io::Result<usize>,
}

impl Operations {
    pub fn new(uring: Uring) -> Operations {
        Operations { uring, in_flight: Vec::new(), free: Vec::new(), receives: 0, sends: 0, watches_epoll: false }
    }

    pub fn can_receive(&self) -> bool {
        self.receives < RECEIVES_MAX
    }

    /// The sends that have not been taken.
    pub fn sends(&self) -> usize {
        self.sends
    }

    /// The caller keeps `stream` until the operation is taken, or passes it to [`Operations::cancel`].
    pub fn receive(&mut self, connection: ConnectionId, stream: &Stream, mut buffer: Vec<u8>) {
        let space = buffer.spare_capacity_mut();
        let entry = opcode::Recv::new(types::Fd(stream.as_raw_fd()), space.as_mut_ptr().cast(), space.len() as u32);
        self.receives += 1;
        self.push(connection, Buffer::Receive(buffer), entry.ioprio(POLL_FIRST).build());
    }

    /// As [`Operations::receive`].
    pub fn send(&mut self, connection: ConnectionId, stream: &Stream, outgoing: Outgoing) {
        let (bytes, flags) = (outgoing.waiting(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        let entry = opcode::Send::new(types::Fd(stream.as_raw_fd()), bytes.as_ptr(), bytes.len() as u32);
        self.sends += 1;
        self.push(connection, Buffer::Send(outgoing), entry.flags(flags.bits() as i32).build());
    }

    /// The connection is removed. Its socket is closed when its operations have ended.
    pub fn cancel(&mut self, connection: ConnectionId, stream: Stream) {
        let stream = Arc::new(stream);
        for (number, operation) in (0..).zip(&mut self.in_flight) {
            if let Some(operation) = operation.as_mut().filter(|operation| operation.connection == connection) {
                operation.orphan = Some(Arc::clone(&stream));
                push_cancellation(&self.uring, number);
            }
        }
    }

    pub fn take(&mut self) -> Option<Ended> {
        let Completion { number, result } =
            std::iter::from_fn(|| self.uring.take(User::Sockets)).find(|done| done.number != CANCELLATION)?;
        let operation = self.in_flight[number as usize].take().expect("only an operation in flight ends");
        self.free.push(number);
        let result = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        let (mut buffer, count) = (operation.buffer, *result.as_ref().unwrap_or(&0));
        match &mut buffer {
            Buffer::Receive(input) => {
                self.receives -= 1;
                // SAFETY: the kernel has written so many bytes to the spare capacity.
                unsafe { input.set_len(input.len() + count) };
            }
            Buffer::Send(outgoing) => {
                self.sends -= 1;
                outgoing.consume(count);
            }
        }
        Some(Ended { connection: operation.connection, buffer, result })
    }

    /// Lets the next event of the epoll end a wait in the ring.
    pub fn watch_epoll(&mut self, epoll: RawFd) {
        if !std::mem::replace(&mut self.watches_epoll, true) {
            let entry = opcode::PollAdd::new(types::Fd(epoll), PollFlags::IN.bits().into()).build();
            // SAFETY: the entry names no memory, and only reads the state of whatever the descriptor is.
            unsafe { self.uring.push(User::Epoll, 0, entry) };
        }
    }

    /// Whether the epoll may have events.
    pub fn take_epoll(&mut self) -> bool {
        let is_ready = self.uring.take(User::Epoll).is_some();
        self.watches_epoll &= !is_ready;
        is_ready
    }

    fn push(&mut self, connection: ConnectionId, buffer: Buffer, entry: squeue::Entry) {
        let number = self.free.pop().unwrap_or_else(|| {
            self.in_flight.push(None);
            self.in_flight.len() as u32 - 1
        });
        self.in_flight[number as usize] = Some(Operation { connection, buffer, orphan: None });
        // SAFETY: the entry names the heap memory of the buffer, which stays in `in_flight` until the completion is taken, and
        // a socket that stays open as long.
        unsafe { self.uring.push(User::Sockets, number, entry) };
    }
}

/// Queued sends are still submitted.
impl Drop for Operations {
    fn drop(&mut self) {
        let numbers = (0..).zip(&self.in_flight).filter(|(_, operation)| operation.is_some());
        numbers.for_each(|(number, _)| push_cancellation(&self.uring, number));
        while self.receives + self.sends > 0 {
            if self.take().is_none() && self.uring.wait(1, None).is_err() {
                // The kernel may still use the memory, so it is leaked rather than freed.
                return std::mem::forget(std::mem::take(&mut self.in_flight));
            }
        }
    }
}

/// It is submitted after the operation that it names, and before a later one with the same number.
fn push_cancellation(uring: &Uring, number: u32) {
    let entry = opcode::AsyncCancel::new(user_data(User::Sockets, number)).build();
    // SAFETY: the entry names no memory and no descriptor.
    unsafe { uring.push(User::Sockets, CANCELLATION, entry) };
}
