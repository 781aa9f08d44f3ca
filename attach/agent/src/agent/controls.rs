//! [`Controls`]: the control socket, its connections, and the commands that wait for a volume.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;

use holdfast_attach_control::{Command, Failure};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::Formatted;
use mio::{Interest, Registry, Token};
use serde_json::Value;

use crate::control::ControlConnection;
use crate::socket::ServerSocket;
use crate::tokens::{CONTROL_CONNECTIONS_MAX, CONTROL_FIRST};

/// The state of a volume that a control connection waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Attached,
    Formatted(Formatted),
    Released,
}

/// A control connection whose command is answered once the volume reaches a state, or at `until`.
pub(super) struct Waiter {
    pub slot: usize,
    serial: u64,
    pub volume: VolumeId,
    pub goal: Goal,
    pub until: Timestamp,
}

pub(super) struct Controls {
    socket: ServerSocket,
    /// Connections may be waiting to be accepted. Set by the socket's readiness event, cleared when accepting fails or
    /// would block.
    may_accept: bool,
    /// The open connections by slot, below [`CONTROL_CONNECTIONS_MAX`]. Slots are used again, serial numbers are not.
    connections: BTreeMap<usize, ControlConnection>,
    /// Serial number of the connection accepted last; only rises.
    serial_last: u64,
    /// Commands that are not answered yet, at most one per connection.
    waiters: Vec<Waiter>,
}

impl Controls {
    pub fn new(socket: ServerSocket) -> Controls {
        Controls { socket, may_accept: true, connections: BTreeMap::new(), serial_last: 0, waiters: Vec::new() }
    }

    /// Whether nobody is connected.
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// When the first waiting command has to be answered.
    pub fn deadline(&self) -> Option<Timestamp> {
        self.waiters.iter().map(|waiter| waiter.until).min()
    }

    /// An event of the socket.
    pub fn on_connecting(&mut self) {
        self.may_accept = true;
    }

    /// An event of the connection in `slot`.
    pub fn on_ready(&mut self, slot: usize, event: &mio::event::Event) {
        if let Some(connection) = self.connections.get_mut(&slot) {
            connection.on_ready(event);
        }
    }

    pub fn accept(&mut self, registry: &Registry) {
        while self.may_accept {
            let mut stream = match self.socket.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    // An error other than `WouldBlock` usually means that file descriptors ran out; the next event
                    // tries again.
                    if error.kind() != io::ErrorKind::WouldBlock {
                        tracing::error!(%error, "failed to accept a control connection");
                    }
                    self.may_accept = false;
                    return;
                }
            };
            let Some(slot) = (0..CONTROL_CONNECTIONS_MAX).find(|slot| !self.connections.contains_key(slot)) else {
                tracing::warn!("control connection closed: there are {CONTROL_CONNECTIONS_MAX} already");
                continue;
            };
            let both = Interest::READABLE | Interest::WRITABLE;
            match registry.register(&mut stream, Token(CONTROL_FIRST + slot), both) {
                Ok(()) => {
                    self.serial_last += 1;
                    self.connections.insert(slot, ControlConnection::new(stream, self.serial_last));
                }
                Err(error) => tracing::error!(%error, "failed to watch a control connection"),
            }
        }
    }

    /// The next command that can be executed, with the slot of its connection. Closes connections that have ended.
    pub fn next_command(&mut self) -> Option<(usize, Command)> {
        for (slot, connection) in &mut self.connections {
            while let Some(line) = connection.next_line() {
                match Command::parse(&line) {
                    Ok(command) => return Some((*slot, command)),
                    Err(failure) => connection.answer::<()>(Err(failure)),
                }
            }
        }
        self.connections.retain(|_, connection| !connection.has_ended());
        None
    }

    pub fn answer(&mut self, slot: usize, result: Result<Value, Failure>) {
        if let Some(connection) = self.connections.get_mut(&slot) {
            connection.answer(result);
            connection.write();
        }
    }

    /// The next answer on this connection has the descriptor.
    pub fn enclose(&mut self, slot: usize, descriptor: Option<OwnedFd>) {
        if let Some(connection) = self.connections.get_mut(&slot) {
            connection.descriptor = descriptor;
        }
    }

    /// The command that the connection has just sent is answered later: [`Controls::take_waiters`] returns it.
    pub fn wait(&mut self, slot: usize, volume: VolumeId, goal: Goal, until: Timestamp) {
        let connection = self.connections.get_mut(&slot).expect("the connection has just sent the command");
        connection.waiting = true;
        self.waiters.push(Waiter { slot, serial: connection.serial, volume, goal, until });
    }

    /// The waiting commands whose connections still exist. Those that have to wait longer are given back to
    /// [`Controls::keep_waiting`].
    pub fn take_waiters(&mut self) -> Vec<Waiter> {
        let mut waiters = std::mem::take(&mut self.waiters);
        let is_open = |waiter: &Waiter| {
            self.connections.get(&waiter.slot).is_some_and(|connection| connection.serial == waiter.serial)
        };
        waiters.retain(is_open);
        waiters
    }

    pub fn keep_waiting(&mut self, waiter: Waiter) {
        self.waiters.push(waiter);
    }

    /// Writes pending answers, as far as the sockets accept them.
    pub fn write(&mut self) {
        self.connections.values_mut().for_each(ControlConnection::write);
    }
}
