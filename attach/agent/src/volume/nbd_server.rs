//! [`NbdServer`]: the NBD socket of one volume, and the connections of its users.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use holdfast_attach_client::Client;
use holdfast_attach_nbd::{Export, Session};
use holdfast_types::block::{Completion, Geometry};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use mio::{Interest, Registry, Token};

use super::context::Context;
use super::requests::Requests;
use crate::nbd::{CONNECTIONS_MAX, NbdConnection, Turn};
use crate::socket::{ServerSocket, SocketError};
use crate::throttle::Origin;

pub(super) struct NbdServer {
    /// The name of the export. Never changes.
    volume: VolumeId,
    /// Never changes.
    is_read_only: bool,
    /// First of the volume's `mio` tokens: this one is for the socket, and `token_base + slot` for the connection in
    /// that slot. Never changes.
    token_base: usize,
    /// Accepts new users. `None` for a volume served as a device, and once [`NbdServer::close_socket`] was called; open
    /// connections stay.
    socket: Option<ServerSocket>,
    /// Connections may be waiting to be accepted at `socket`. Set by its readiness event, cleared when accepting fails
    /// or would block.
    may_accept: bool,
    /// The open connections by slot, 1 to [`CONNECTIONS_MAX`]. Slots are used again, serial numbers are not.
    connections: BTreeMap<usize, NbdConnection>,
    /// Serial number of the connection accepted last; only rises.
    serial_last: u64,
    /// Slot of the connection that submitted last; the one in the next used slot submits next.
    turn: usize,
}

impl NbdServer {
    /// Without a socket until [`NbdServer::listen`].
    pub fn new(volume: VolumeId, is_read_only: bool, token_base: usize) -> NbdServer {
        NbdServer {
            volume,
            is_read_only,
            token_base,
            socket: None,
            may_accept: true,
            connections: BTreeMap::new(),
            serial_last: 0,
            turn: 0,
        }
    }

    pub fn listen(&mut self, path: &Path, registry: &Registry) -> Result<(), SocketError> {
        let mut socket = ServerSocket::bind(path)?;
        let registered = registry.register(&mut socket.listener, Token(self.token_base), Interest::READABLE);
        registered.map_err(|source| SocketError::Io { path: path.to_owned(), source })?;
        self.socket = Some(socket);
        Ok(())
    }

    /// Accepts no more users, and deletes the socket's file.
    pub fn close_socket(&mut self) {
        self.socket = None;
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Number of connections that use the volume: they have finished the negotiation.
    pub fn users(&self) -> usize {
        self.connections.values().filter(|connection| connection.session.is_transmitting()).count()
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        self.connections.values().filter_map(NbdConnection::deadline).min()
    }

    /// An event of the socket (slot 0), or of the connection in `slot`.
    pub fn on_ready(&mut self, slot: usize, event: &mio::event::Event) {
        if slot == 0 {
            self.may_accept = true;
        } else if let Some(connection) = self.connections.get_mut(&slot) {
            connection.on_ready(event);
        }
    }

    pub fn on_resized(&mut self, geometry: Geometry) {
        self.connections.values_mut().for_each(|connection| connection.session.on_resized(geometry));
    }

    /// The connection may be closed, and another one may use its slot.
    pub fn on_completion(&mut self, slot: usize, serial: u64, completion: Completion) {
        if let Some(connection) = self.connections.get_mut(&slot)
            && connection.serial == serial
        {
            connection.session.on_completion(completion);
        }
    }

    pub fn accept(&mut self, geometry: Geometry, context: &Context<'_>) {
        let Some(socket) = &self.socket else { return };
        while self.may_accept {
            let stream = match socket.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.may_accept = false;
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    // Usually out of file descriptors; the next event of the socket tries again.
                    tracing::error!(volume = %self.volume, %error, "failed to accept an NBD connection");
                    self.may_accept = false;
                    return;
                }
            };
            let Some(slot) = (1..=CONNECTIONS_MAX).find(|slot| !self.connections.contains_key(slot)) else {
                tracing::warn!(
                    volume = %self.volume,
                    "NBD connection closed: the volume has {CONNECTIONS_MAX} connections already"
                );
                continue;
            };
            let export = Export::new(self.volume.to_string(), geometry)
                .expect("a volume identifier fits an export name")
                .with_read_only(self.is_read_only);
            self.serial_last += 1;
            let mut connection = NbdConnection::new(stream, self.serial_last, Session::new(export), context.now);
            if let Err(error) = connection.register(context.registry, Token(self.token_base + slot)) {
                tracing::error!(volume = %self.volume, %error, "failed to watch an NBD connection");
                continue;
            }
            self.connections.insert(slot, connection);
        }
    }

    /// Reads commands and writes replies. Returns whether there may be more input.
    pub fn serve(&mut self, context: &Context<'_>) -> bool {
        let mut more = false;
        self.connections.retain(|slot, connection| {
            let mut turn = connection.turn(context.now, context.takes_input);
            if let Err(error) = connection.watch(context.registry, Token(self.token_base + slot)) {
                turn = Turn::Ended(Some(error.to_string()));
            }
            more |= turn == Turn::MoreInput;
            let Turn::Ended(reason) = turn else { return true };
            if let Some(reason) = reason {
                tracing::warn!(
                    volume = %self.volume, %reason,
                    "closed the NBD connection of a client after an error"
                );
            }
            false
        });
        more
    }

    /// Submits requests to the client, in turn for each connection. Returns whether there were any.
    pub fn submit(&mut self, now: Timestamp, client: &mut Client, requests: &mut Requests, is_limited: bool) -> bool {
        let mut any = false;
        let mut idle = 0;
        while idle < self.connections.len() && client.can_submit() && requests.has_capacity() {
            let next = self.connections.range_mut(self.turn + 1..).next().map(|(slot, _)| *slot);
            let slot = next.or_else(|| self.connections.keys().next().copied()).unwrap_or_default();
            self.turn = slot;
            let Some(connection) = self.connections.get_mut(&slot) else { break };
            let Some(request) = connection.session.poll_request() else {
                idle += 1;
                continue;
            };
            (idle, any) = (0, true);
            let origin = Origin::Connection { slot, serial: connection.serial };
            requests.submit(now, client, origin, request, is_limited);
        }
        any
    }
}
