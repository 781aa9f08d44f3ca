//! [`Controls`]: the control socket and its connections.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;

use holdfast_attach_control::{Command, Failure};
use mio::{Interest, Registry, Token};
use serde_json::Value;

use crate::control::{Caller, ControlConnection};
use crate::socket::ServerSocket;
use crate::tokens::{CONTROL_CONNECTIONS_MAX, CONTROL_FIRST};

pub(super) struct Controls {
    socket: ServerSocket,
    /// Connections may be waiting to be accepted. Set by the socket's readiness event, cleared when accepting fails or
    /// would block.
    may_accept: bool,
    /// The open connections by slot, below [`CONTROL_CONNECTIONS_MAX`]. Slots are used again, serial numbers are not.
    connections: BTreeMap<usize, ControlConnection>,
    /// Serial number of the connection accepted last; only rises.
    serial_last: u64,
}

impl Controls {
    pub fn new(socket: ServerSocket) -> Controls {
        Controls { socket, may_accept: true, connections: BTreeMap::new(), serial_last: 0 }
    }

    /// Whether nobody is connected.
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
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

    /// The next command that can be executed; its connection waits for the answer. Closes connections that have ended.
    pub fn next_command(&mut self) -> Option<(Caller, Command)> {
        for (slot, connection) in &mut self.connections {
            while let Some(line) = connection.next_line() {
                match Command::parse(&line) {
                    Ok(command) => {
                        connection.waiting = true;
                        return Some((Caller { slot: *slot, serial: connection.serial }, command));
                    }
                    Err(failure) => connection.answer::<()>(Err(failure)),
                }
            }
        }
        self.connections.retain(|_, connection| !connection.has_ended());
        None
    }

    pub fn answer(&mut self, caller: Caller, result: Result<Value, Failure>) {
        if let Some(connection) = self.connection_of(caller) {
            connection.answer(result);
            connection.write();
        }
    }

    /// The next answer on this connection has the descriptor.
    pub fn enclose(&mut self, caller: Caller, descriptor: Option<OwnedFd>) {
        if let Some(connection) = self.connection_of(caller) {
            connection.descriptor = descriptor;
        }
    }

    /// Writes pending answers, as far as the sockets accept them.
    pub fn write(&mut self) {
        self.connections.values_mut().for_each(ControlConnection::write);
    }

    fn connection_of(&mut self, caller: Caller) -> Option<&mut ControlConnection> {
        self.connections.get_mut(&caller.slot).filter(|connection| connection.serial == caller.serial)
    }
}
