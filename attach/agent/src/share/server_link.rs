//! [`ServerLink`]: the connection to the server of a share. It asks the directories of the pool where that is, and asks again
//! whenever the server is gone or silent.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use holdfast_attach_peers::{Credentials, IdentityPaths};
use holdfast_attach_share::Client;
use holdfast_service_names::SHARE_POOL;
use holdfast_wire_share::message::{Reply, Request};
use holdfast_wire_share::{FRAME_KIND, VERSION, VERSION_MIN, decode, encode};
use holdfast_wire_transport::{
    Class, ConnectionId, Frame, Options, PeerRole, SendError, Transport, TransportEvent, Versions,
};
use mio::Registry;

use super::directories::Directories;

const PING_INTERVAL: Duration = Duration::from_millis(250);
/// The server answers pings also while it waits for its volume. A silent one has a successor after about this time.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// The time for an attempt to connect is the first during a takeover, and the second once the pause is at its maximum.
const CONNECTED_WITHIN: Range<Duration> = Duration::from_millis(750)..Duration::from_secs(2);
/// The pause before the next attempt doubles from the first to the second.
const PAUSES: Range<Duration> = Duration::from_millis(10)..Duration::from_millis(500);

pub(super) struct ServerLink {
    transport: Transport,
    credentials: Credentials,
    directories: Directories,
    /// The directory that was asked last.
    directory: Option<SocketAddr>,
    /// The connection, or the attempt under way.
    connection: Option<ConnectionId>,
    /// When the attempt is given up; `None` once it has succeeded.
    connected_by: Option<Duration>,
    /// When to ping, or without a connection to try again.
    due_at: Duration,
    pause: Duration,
    /// Frames for which the transport had no space.
    waiting: VecDeque<Frame>,
    /// Why the last connection has ended.
    pub reason: String,
    pub is_revoked: bool,
}

impl ServerLink {
    pub fn new(
        servers: Vec<String>,
        paths: IdentityPaths,
        registry: &Registry,
        tokens: Range<usize>,
    ) -> io::Result<ServerLink> {
        let (identity, roots) = paths.load().map_err(io::Error::other)?;
        let options = Options::new(identity, roots, 0, Versions { min: VERSION_MIN, max: VERSION });
        Ok(ServerLink {
            transport: Transport::new(options, registry, tokens).map_err(io::Error::other)?,
            credentials: Credentials::watch(paths)?,
            reason: format!("the agent connects to the servers at {}", servers.join(", ")),
            is_revoked: false,
            directories: Directories::new(servers),
            directory: None,
            connection: None,
            connected_by: None,
            due_at: Duration::ZERO,
            pause: PAUSES.start,
            waiting: VecDeque::new(),
        })
    }

    pub fn deadline(&self) -> Duration {
        self.transport.deadline().map_or(self.due_at, |deadline| deadline.min(self.due_at))
    }

    pub fn on_ready(&mut self, event: &mio::event::Event, now: Duration) {
        self.transport.on_ready(event, now);
    }

    /// Passes to the client what has happened.
    pub fn turn(&mut self, now: Duration, client: &mut Client) {
        self.transport.on_deadline(now);
        while let Some(event) = self.transport.poll() {
            if self.connection == Some(event.connection())
                && let Err(reason) = self.on_event(now, event, client)
            {
                self.close(now, reason, client);
            }
        }
        if now < self.due_at {
            return;
        }
        self.due_at = now + PING_INTERVAL;
        match self.connection.map(|connection| (connection, self.transport.heard_at(connection))) {
            None => {
                self.directory = self.directories.next();
                self.directory.into_iter().for_each(|directory| self.connect(directory, now));
            }
            Some(_) if self.connected_by.is_some() => {
                if self.connected_by <= Some(now) {
                    self.close(now, "it does not accept the connection".into(), client);
                }
            }
            Some((_, Some(heard_at))) if heard_at + SILENCE_MAX < now => {
                self.close(now, "it has become silent".into(), client)
            }
            Some((connection, _)) => _ = self.transport.send(connection, Class::Control, frame(&Request::Ping)),
        }
    }

    pub fn send(&mut self, request: &Request) {
        self.waiting.push_back(frame(request));
    }

    pub fn flush(&mut self) {
        while let Some((connection, frame)) = self.connection.zip(self.waiting.front())
            && self.transport.send(connection, Class::Data, frame.clone()) != Err(SendError::Full)
        {
            self.waiting.pop_front();
        }
        self.transport.flush();
    }

    fn on_event(&mut self, now: Duration, event: TransportEvent, client: &mut Client) -> Result<(), String> {
        match event {
            TransportEvent::Connected { identity, holder, version, .. }
                if identity.role == PeerRole::Service && holder.as_deref() == Some(SHARE_POOL) =>
            {
                self.connected_by = None;
                client.on_connected(version);
            }
            TransportEvent::Connected { identity, .. } => {
                return Err(format!(
                    "its certificate, of the role {}, is not that of a server of shares",
                    identity.role
                ));
            }
            TransportEvent::Frame { frame, .. } => match decode(&frame.payload).map_err(|error| error.to_string())? {
                Reply::Elsewhere { port } => {
                    self.close(now, "it starts".into(), client);
                    let holder = self.directory.expect("a directory was asked");
                    self.directories.on_moved(holder);
                    self.connect(SocketAddr::new(holder.ip(), port), now);
                }
                Reply::Servers { directories } => self.directories.on_listed(directories),
                Reply::Moved { directory } => {
                    self.close(now, format!("the server at {directory} holds it"), client);
                    self.directories.on_moved(directory);
                }
                Reply::Revoked => self.is_revoked = true,
                Reply::Refused { reason } => return Err(reason),
                reply => {
                    match reply {
                        Reply::Welcome => self.pause = PAUSES.start,
                        Reply::Ended => tracing::error!(
                            "the server has ended the session of this host: open files with locks or unanswered writes fail"
                        ),
                        _ => {}
                    }
                    client.on_reply(reply);
                }
            },
            TransportEvent::Closed { reason, .. } => return Err(reason.to_string()),
            TransportEvent::Writable { .. } => {}
        }
        Ok(())
    }

    fn connect(&mut self, address: SocketAddr, now: Duration) {
        self.credentials.maybe_replace(&mut self.transport);
        self.connection = Some(self.transport.connect(address, None, now));
        self.connected_by =
            Some(now + if self.pause < PAUSES.end { CONNECTED_WITHIN.start } else { CONNECTED_WITHIN.end });
    }

    fn close(&mut self, now: Duration, reason: String, client: &mut Client) {
        if let Some(directory) = self.directory {
            self.reason = format!("the server at {directory} does not serve the share: {reason}");
            self.directories.on_failed(directory);
        }
        if client.is_served() {
            tracing::warn!(reason = self.reason, "the connection to the server of a share has ended; calls wait");
        }
        self.connection.take().into_iter().for_each(|connection| self.transport.close(connection));
        self.waiting.clear();
        (self.due_at, self.pause) = (now + self.pause, PAUSES.end.min(2 * self.pause));
        client.on_disconnected();
    }
}

fn frame(request: &Request) -> Frame {
    Frame { kind: FRAME_KIND, meta: bytes::Bytes::new(), payload: encode(request).into() }
}
