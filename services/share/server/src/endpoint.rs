//! [`Endpoint`]: a port at which agents speak the protocol of shares, and the thread's wait for them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_attach_peers::{Credentials, IdentityPaths};
use holdfast_service_metrics::Requests;
use holdfast_share_core::Connection;
use holdfast_wire_share::message::{CALL_BYTES, Reply, Request, SLOTS, WAITERS_MAX, WINDOW_BYTES};
use holdfast_wire_share::{FRAME_KIND, VERSION, VERSION_MIN, decode, encode, file};
use holdfast_wire_transport::pki::PkiError;
use holdfast_wire_transport::{
    Class, CloseReason, ConnectionId, Frame, Options, PeerRole, SendError, Transport, TransportError, TransportEvent,
    Versions,
};
use mio::{Events, Poll, Token, Waker};

use crate::methods;

/// Every host may have a second connection while its former one ends.
const TOKENS: std::ops::Range<usize> = 1..1024;
/// What an agent can have under way: its window and one call beyond, its changes, and its calls that wait for locks.
const OWED_BYTES_MAX: usize =
    WINDOW_BYTES + (1 + SLOTS) * (file::DATA_BYTES_MAX + CALL_BYTES) + 2 * WAITERS_MAX * CALL_BYTES;
/// An agent sends something several times a second.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("cannot wait for agents")]
    Poll(#[from] io::Error),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Certificate(#[from] PkiError),
}

pub(crate) enum Input {
    /// With the version of the protocol.
    Connected(Connection, u16),
    Request(Connection, Request),
    Closed(Connection),
}

pub(crate) struct Endpoint {
    poll: Poll,
    events: Events,
    transport: Transport,
    credentials: Credentials,
    pub requests: Requests,
    started: Instant,
    agents: BTreeMap<Connection, Agent>,
    connections: BTreeMap<ConnectionId, Connection>,
    last_connection: u64,
    inputs: Vec<Input>,
}

struct Agent {
    connection: ConnectionId,
    /// The one host that it may be, if it has to be admitted.
    host: Option<Arc<str>>,
    /// The host that it has named.
    name: String,
    unanswered: BTreeMap<u64, holdfast_service_metrics::Request>,
    /// The weight of each call whose answer the transport does not have yet, and their sum.
    owed: BTreeMap<u64, usize>,
    owed_bytes: usize,
    /// Frames for which the transport had no space, each with the call that it answers.
    waiting: VecDeque<(Option<u64>, Frame)>,
}

impl Endpoint {
    /// The waker ends a [`Endpoint::receive`].
    pub fn new(listener: TcpListener, identity: IdentityPaths) -> Result<(Endpoint, Arc<Waker>), EndpointError> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), Token(0))?);
        let (certificate, roots) = identity.load()?;
        let options = Options::new(certificate, roots, 0, Versions { min: VERSION_MIN, max: VERSION });
        let mut transport = Transport::new(options, poll.registry(), TOKENS)?;
        transport.listen(listener)?;
        let endpoint = Endpoint {
            poll,
            events: Events::with_capacity(256),
            transport,
            credentials: Credentials::watch(identity)?,
            requests: Requests::default(),
            started: Instant::now(),
            agents: BTreeMap::new(),
            connections: BTreeMap::new(),
            last_connection: 0,
            inputs: Vec::new(),
        };
        Ok((endpoint, waker))
    }

    /// Sends what is queued, and waits for input, for a second at most.
    pub fn receive(&mut self) -> Result<Vec<Input>, EndpointError> {
        self.transport.flush();
        let deadline = self.transport.deadline().map_or(WAIT_MAX, |at| at.saturating_sub(self.started.elapsed()));
        match self.poll.poll(&mut self.events, Some(deadline.min(WAIT_MAX))) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.events.clear(),
            result => result?,
        }
        let now = self.started.elapsed();
        self.credentials.maybe_replace(&mut self.transport);
        self.events.iter().for_each(|event| self.transport.on_ready(event, now));
        self.transport.on_deadline(now);
        while let Some(event) = self.transport.poll() {
            self.on_event(event);
        }
        let is_silent = |id: &ConnectionId| self.transport.heard_at(*id).is_some_and(|at| at + SILENCE_MAX < now);
        let silent = self.connections.iter().filter(|(id, _)| is_silent(id)).map(|(_, connection)| *connection);
        silent.collect::<Vec<_>>().into_iter().for_each(|connection| self.close(connection));
        Ok(std::mem::take(&mut self.inputs))
    }

    pub fn send(&mut self, connection: Connection, reply: &Reply) {
        let Some(agent) = self.agents.get_mut(&connection) else { return };
        if let Some((id, result)) = reply.answer()
            && let Some(counted) = agent.unanswered.remove(&id)
        {
            counted.end(result.as_ref().err().map(|errno| nix::errno::Errno::from_raw(errno.0.into())));
        }
        let call = reply.answer().map(|(id, _)| id);
        agent.waiting.push_back((call, frame(reply)));
        agent.send_waiting(&mut self.transport);
    }

    pub fn close(&mut self, connection: Connection) {
        let Some(agent) = self.agents.remove(&connection) else { return };
        self.connections.remove(&agent.connection);
        self.transport.close(agent.connection);
        self.inputs.push(Input::Closed(connection));
    }

    fn on_event(&mut self, event: TransportEvent) {
        match (self.connections.get(&event.connection()).copied(), event) {
            (_, TransportEvent::Connected { connection, identity, holder: host, version, .. })
                if matches!(identity.role, PeerRole::Agent | PeerRole::Admin | PeerRole::NodeAgent) =>
            {
                self.last_connection += 1;
                let agent = Agent {
                    connection,
                    host,
                    name: String::new(),
                    unanswered: BTreeMap::new(),
                    owed: BTreeMap::new(),
                    owed_bytes: 0,
                    waiting: VecDeque::new(),
                };
                self.agents.insert(Connection(self.last_connection), agent);
                self.connections.insert(connection, Connection(self.last_connection));
                self.inputs.push(Input::Connected(Connection(self.last_connection), version));
            }
            (_, TransportEvent::Connected { connection, identity, .. }) => {
                self.transport.refuse(connection, &CloseReason::RoleNotAllowed { role: identity.role });
            }
            (None, _) => {}
            (Some(connection), TransportEvent::Frame { frame, .. }) => {
                if let Err(why) = self.on_frame(connection, &frame) {
                    tracing::warn!(why, "closing the connection of an agent that breaks the protocol");
                    self.close(connection);
                }
            }
            (Some(connection), TransportEvent::Writable { .. }) => {
                self.agents.get_mut(&connection).expect("it is connected").send_waiting(&mut self.transport);
            }
            (Some(connection), TransportEvent::Closed { .. }) => self.close(connection),
        }
    }

    fn on_frame(&mut self, connection: Connection, received: &Frame) -> Result<(), String> {
        let agent = self.agents.get_mut(&connection).expect("it is connected");
        if received.kind != FRAME_KIND {
            return Err(format!("frames of kind {} do not exist", received.kind));
        }
        let request = decode(&received.payload).map_err(|error| error.to_string())?;
        match &request {
            // The other roles may attach any volume, and so may use any share.
            Request::Hello(hello)
                if agent.host.as_deref().is_some_and(|host| host != hello.host || hello.epoch.is_none()) =>
            {
                return Err("the agent of a Kubernetes node has to name that node, and its epoch".into());
            }
            Request::Hello(hello) => agent.name = format!("{:.253}", hello.host),
            // Answered here, so that a server that waits for its volume does not seem dead.
            Request::Ping => _ = self.transport.send(agent.connection, Class::Control, frame(&Reply::Pong)),
            Request::Call { id, call } => {
                let mut counted = self.requests.begin(methods::name_of(call));
                counted.set_client(&agent.name);
                agent.unanswered.insert(*id, counted);
                agent.owed_bytes += call.weight();
                if agent.owed.insert(*id, call.weight()).is_some() || agent.owed_bytes > OWED_BYTES_MAX {
                    return Err("it has too many calls under way, or two with one number".into());
                }
            }
            _ => {}
        }
        self.inputs.push(Input::Request(connection, request));
        Ok(())
    }
}

impl Agent {
    fn send_waiting(&mut self, transport: &mut Transport) {
        while let Some((call, frame)) = self.waiting.front() {
            if transport.send(self.connection, Class::Data, frame.clone()) == Err(SendError::Full) {
                return;
            }
            self.owed_bytes -= call.and_then(|call| self.owed.remove(&call)).unwrap_or(0);
            self.waiting.pop_front();
        }
    }
}

fn frame(reply: &Reply) -> Frame {
    Frame { kind: FRAME_KIND, meta: bytes::Bytes::new(), payload: encode(reply).into() }
}
