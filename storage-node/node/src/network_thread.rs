//! [`NetworkThread`]: a thread that encrypts, sends and receives for some open connections.
//!
//! The data thread never waits for it: what it queues is limited by each connection's [`Gauges`]. This thread does wait for the
//! data thread, and reads no socket meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, TryRecvError, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use holdfast_storage_node_router::WAITS_FROM_BYTES;
use holdfast_wire_transport::pki::{Identity, Roots};
use holdfast_wire_transport::{
    Class, CloseReason, ConnectionId, Frame, MovedConnection, Transport, TransportEvent, Waiter,
};
use mio::{Events, Poll, Token, Waker};

use crate::clock;

const WAKER: Token = Token(0);
/// Tokens `[TRANSPORT, TRANSPORT_END)` are the transport's: one for each socket.
const TRANSPORT: usize = 1;
const TRANSPORT_END: usize = 1 << 20;
/// Most readiness events received per wake-up.
const EVENTS_MAX: usize = 256;
/// Turns whose events may wait for the data thread.
const TURNS_MAX: usize = 16;

/// Connections keep the identifiers that they had in the data thread, in commands and in events.
pub(crate) enum Command {
    Serve(ConnectionId, MovedConnection, Arc<Gauges>),
    Send(ConnectionId, Class, Frame),
    Close(ConnectionId),
    SetIdentity(Box<(Identity, Roots)>),
    End,
}

/// What both threads know of a connection.
#[derive(Default)]
pub(crate) struct Gauges {
    /// For each class, the bytes in commands and in the connection.
    queued_bytes: [AtomicUsize; Class::ALL.len()],
    heard_at_ns: AtomicU64,
}

/// The data thread's end. The thread ends when this is dropped.
pub(crate) struct NetworkThread {
    unsent_commands: Vec<Command>,
    commands: Sender<Vec<Command>>,
    events: Receiver<Vec<TransportEvent>>,
    waker: Waker,
    /// `None` only while this is dropped.
    thread: Option<JoinHandle<()>>,
}

struct NetworkLoop {
    transport: Transport,
    /// By their identifiers in the data thread.
    connections: BTreeMap<ConnectionId, Served>,
    /// Those identifiers, by the ones of `transport`.
    original_ids: BTreeMap<ConnectionId, ConnectionId>,
    /// The connections whose gauges count bytes that were passed to `transport`.
    sending: BTreeSet<ConnectionId>,
    commands: Receiver<Vec<Command>>,
    events: SyncSender<Vec<TransportEvent>>,
    notify: Arc<Waker>,
    is_ending: bool,
}

struct Served {
    /// In the transport of this thread.
    id: ConnectionId,
    gauges: Arc<Gauges>,
    /// The part of the gauges that is no longer in commands.
    passed_bytes: [usize; Class::ALL.len()],
}

/// The number of network threads for a node whose configuration has none. A single one would only add a change of threads.
pub(crate) fn default_count(shards: usize, cores: usize) -> usize {
    Some(shards.min(cores / 2)).filter(|count| *count > 1).unwrap_or(0)
}

impl Gauges {
    pub(crate) fn queued_bytes(&self, class: Class) -> usize {
        self.queued_bytes[class.index()].load(Ordering::Acquire)
    }

    pub(crate) fn on_queued(&self, class: Class, bytes: usize) {
        self.queued_bytes[class.index()].fetch_add(bytes, Ordering::AcqRel);
    }

    pub(crate) fn heard_at(&self) -> Duration {
        Duration::from_nanos(self.heard_at_ns.load(Ordering::Relaxed))
    }

    pub(crate) fn on_heard(&self, now: Duration) {
        self.heard_at_ns.store(now.as_nanos() as u64, Ordering::Relaxed);
    }
}

impl NetworkThread {
    /// `notify` interrupts the wait of the data thread, which has `transport`.
    pub(crate) fn start(number: usize, transport: &Transport, notify: Arc<Waker>) -> Result<NetworkThread> {
        let poll = Poll::new().context("epoll")?;
        let waker = Waker::new(poll.registry(), WAKER).context("eventfd")?;
        let transport = transport.sibling(poll.registry(), TRANSPORT..TRANSPORT_END)?;
        let (commands, received_commands) = channel();
        let (sent_events, events) = sync_channel(TURNS_MAX);
        let network_loop = NetworkLoop {
            transport,
            connections: BTreeMap::new(),
            original_ids: BTreeMap::new(),
            sending: BTreeSet::new(),
            commands: received_commands,
            events: sent_events,
            notify,
            is_ending: false,
        };
        let thread = std::thread::Builder::new().name(format!("network-{number}")).spawn(move || {
            if let Err(error) = network_loop.run(poll) {
                tracing::error!("a network thread has failed: {error:#}");
            }
        });
        let thread = Some(thread.context("start a network thread")?);
        Ok(NetworkThread { unsent_commands: Vec::new(), commands, events, waker, thread })
    }

    pub(crate) fn push(&mut self, command: Command) {
        self.unsent_commands.push(command);
    }

    /// Once for all commands of a turn, so that their frames share records and system calls.
    pub(crate) fn flush(&mut self) {
        // `take_events` reports a thread that has ended.
        if !self.unsent_commands.is_empty() && self.commands.send(std::mem::take(&mut self.unsent_commands)).is_ok() {
            let _ = self.waker.wake();
        }
    }

    /// # Errors
    /// The thread has ended.
    pub(crate) fn take_events(&self, events: &mut impl Extend<TransportEvent>) -> Result<()> {
        // At most as many as the queue can have: the sender may be as fast as this thread.
        for _ in 0..TURNS_MAX {
            match self.events.try_recv() {
                Ok(of_turn) => events.extend(of_turn),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => bail!("a network thread has ended; the lines above say why"),
            }
        }
        Ok(())
    }
}

impl Drop for NetworkThread {
    fn drop(&mut self) {
        self.push(Command::End);
        self.flush();
        self.events.iter().for_each(drop);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl NetworkLoop {
    fn run(mut self, mut poll: Poll) -> Result<()> {
        let mut readiness = Events::with_capacity(EVENTS_MAX);
        let mut waiter = Waiter::from_environment()?;
        while !self.is_ending {
            let timeout = self.transport.deadline().map(|at| at.saturating_sub(clock::since_boot(clock::now())));
            match waiter.wait(&mut poll, &mut readiness, Some(&mut self.transport), timeout) {
                Err(error) if error.kind() != std::io::ErrorKind::Interrupted => return Err(error).context("epoll"),
                _ => {}
            }
            let now = clock::since_boot(clock::now());
            readiness.iter().for_each(|event| self.transport.on_ready(event, now));
            self.transport.on_deadline(now);
            self.pass_events(now);
            let commands: Vec<_> = self.commands.try_iter().collect();
            commands.into_iter().flatten().try_for_each(|command| self.execute(command))?;
            self.transport.flush();
            self.update_gauges();
        }
        Ok(())
    }

    fn execute(&mut self, command: Command) -> Result<()> {
        match command {
            Command::Serve(connection, moved, gauges) => {
                let id = self.transport.take_in(moved);
                self.original_ids.insert(id, connection);
                self.connections.insert(connection, Served { id, gauges, passed_bytes: [0; _] });
            }
            Command::Send(connection, class, frame) => {
                let Some(served) = self.connections.get_mut(&connection) else { return Ok(()) };
                served.passed_bytes[class.index()] += frame.wire_bytes();
                self.sending.insert(connection);
                // The data thread has checked the limits, and an end is reported by its event.
                let _ = self.transport.send(served.id, class, frame);
            }
            Command::Close(connection) => {
                if let Some(served) = self.forget(connection) {
                    // Without its queue: a peer that still hears this process would refuse its next connection as that of a copy.
                    self.transport.refuse(served.id, &CloseReason::Goodbye);
                }
            }
            Command::SetIdentity(credentials) => self.transport.set_identity(credentials.0, credentials.1)?,
            Command::End => self.is_ending = true,
        }
        Ok(())
    }

    fn forget(&mut self, connection: ConnectionId) -> Option<Served> {
        let served = self.connections.remove(&connection)?;
        self.original_ids.remove(&served.id);
        self.sending.remove(&connection);
        Some(served)
    }

    fn pass_events(&mut self, now: Duration) {
        let mut events = Vec::new();
        while let Some(event) = self.transport.poll() {
            let Some(&connection) = self.original_ids.get(&event.connection()) else { continue };
            match event {
                TransportEvent::Frame { frame, .. } => {
                    self.connections[&connection].gauges.on_heard(now);
                    events.push(TransportEvent::Frame { connection, frame });
                }
                TransportEvent::Closed { address, reason, .. } => {
                    self.forget(connection);
                    events.push(TransportEvent::Closed { connection, address, reason });
                }
                TransportEvent::Connected { .. } | TransportEvent::Writable { .. } => {}
            }
        }
        if !events.is_empty() && self.events.send(events).is_ok() {
            let _ = self.notify.wake();
        }
    }

    /// Subtracts what the sockets have taken, and wakes the data thread if its router may wait for that.
    fn update_gauges(&mut self) {
        let mut is_awaited = false;
        self.sending.retain(|connection| {
            let served = self.connections.get_mut(connection).expect("it is forgotten in both places");
            for class in Class::ALL {
                let passed_bytes = &mut served.passed_bytes[class.index()];
                let taken_bytes =
                    passed_bytes.saturating_sub(self.transport.queued_bytes(served.id, class).unwrap_or(0));
                if taken_bytes > 0 {
                    *passed_bytes -= taken_bytes;
                    let former_bytes =
                        served.gauges.queued_bytes[class.index()].fetch_sub(taken_bytes, Ordering::AcqRel);
                    is_awaited |= former_bytes >= WAITS_FROM_BYTES;
                }
            }
            served.passed_bytes != [0; _]
        });
        if is_awaited {
            let _ = self.notify.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_shards_and_the_cores() {
        let counts = [(1, 64), (8, 3), (8, 4), (8, 64)].map(|(shards, cores)| default_count(shards, cores));
        assert_eq!(counts, [0, 0, 2, 8]);
    }
}
