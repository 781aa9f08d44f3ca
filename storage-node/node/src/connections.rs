//! [`Connections`]: all connections of this process, on whichever thread they are served.
//!
//! The data thread opens and accepts each, and moves it to a network thread, if it has any, once it has admitted the peer.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use holdfast_types::id::NodeId;
use holdfast_wire_transport::pki::{Identity, Roots};
use holdfast_wire_transport::{
    Class, ConnectionId, Frame, QueueBytes, SendError, Transport, TransportError, TransportEvent,
};
use mio::{Events, Waker};

use crate::network_thread::{Command, Gauges, NetworkThread};

/// Its methods are those of [`Transport`].
pub(crate) struct Connections {
    /// That of the data thread.
    pub(crate) transport: Transport,
    threads: Vec<NetworkThread>,
    moved: BTreeMap<ConnectionId, Moved>,
    /// From the threads.
    events: VecDeque<TransportEvent>,
}

struct Moved {
    thread: usize,
    /// `None` for a client.
    node: Option<NodeId>,
    address: Option<SocketAddr>,
    gauges: Arc<Gauges>,
}

impl Connections {
    /// `notify` interrupts the wait of the data thread.
    pub(crate) fn start(transport: Transport, thread_count: usize, notify: &Arc<Waker>) -> Result<Connections> {
        let threads = (0..thread_count).map(|number| NetworkThread::start(number, &transport, Arc::clone(notify)));
        let threads = threads.collect::<Result<_>>()?;
        Ok(Connections { transport, threads, moved: BTreeMap::new(), events: VecDeque::new() })
    }

    pub(crate) fn has_threads(&self) -> bool {
        !self.threads.is_empty()
    }

    /// Chooses the thread with the fewest connections to the same node, or with `None` to clients of the same host: those
    /// tend to be busy together. Nothing has been sent on the connection yet.
    pub(crate) fn move_to_thread(&mut self, connection: ConnectionId, node: Option<NodeId>, now: Duration) {
        let address = self.transport.address(connection);
        let is_alike =
            |moved: &&Moved| moved.node == node && moved.address.map(|it| it.ip()) == address.map(|it| it.ip());
        let load = |thread: &usize| {
            let served = self.moved.values().filter(|moved| moved.thread == *thread);
            (served.clone().filter(is_alike).count(), served.count())
        };
        let Some(thread) = (0..self.threads.len()).min_by_key(load) else { return };
        let Some(open) = self.transport.take_out(connection) else { return };
        let gauges = Arc::<Gauges>::default();
        gauges.on_heard(now);
        self.threads[thread].push(Command::Serve(connection, open, Arc::clone(&gauges)));
        self.moved.insert(connection, Moved { thread, node, address, gauges });
    }

    /// Collects the events for [`Connections::poll`].
    ///
    /// # Errors
    /// A thread has ended.
    pub(crate) fn receive(&mut self, readiness: &Events, now: Duration) -> Result<()> {
        for event in readiness {
            if self.transport.owns(event.token()) {
                self.transport.on_ready(event, now);
            }
        }
        self.transport.on_deadline(now);
        self.threads.iter().try_for_each(|thread| thread.take_events(&mut self.events))
    }

    /// The events of the threads come first, so that the end of a connection precedes its successor. The caller takes all
    /// events before it flushes, so the frames from before a move precede those after it.
    pub(crate) fn poll(&mut self) -> Option<TransportEvent> {
        let mut of_threads = std::iter::from_fn(|| self.events.pop_front());
        let event = of_threads.find(|event| self.moved.contains_key(&event.connection()));
        if let Some(TransportEvent::Closed { connection, .. }) = &event {
            self.moved.remove(connection);
        }
        event.or_else(|| self.transport.poll())
    }

    pub(crate) fn send(&mut self, connection: ConnectionId, class: Class, frame: Frame) -> Result<(), SendError> {
        let Some(moved) = self.moved.get(&connection) else { return self.transport.send(connection, class, frame) };
        if frame.is_too_long() {
            return Err(SendError::TooLong);
        }
        if moved.gauges.queued_bytes(class) + frame.wire_bytes() > QueueBytes::default().of(class) {
            return Err(SendError::Full);
        }
        moved.gauges.on_queued(class, frame.wire_bytes());
        self.threads[moved.thread].push(Command::Send(connection, class, frame));
        Ok(())
    }

    pub(crate) fn flush(&mut self) {
        self.threads.iter_mut().for_each(NetworkThread::flush);
        self.transport.flush();
    }

    pub(crate) fn close(&mut self, connection: ConnectionId) {
        if let Some(moved) = self.moved.remove(&connection) {
            self.threads[moved.thread].push(Command::Close(connection));
        }
        self.transport.close(connection);
    }

    pub(crate) fn set_identity(&mut self, identity: &Identity, roots: &Roots) -> Result<(), TransportError> {
        self.transport.set_identity(identity.clone(), roots.clone())?;
        for thread in &mut self.threads {
            thread.push(Command::SetIdentity(Box::new((identity.clone(), roots.clone()))));
        }
        Ok(())
    }

    pub(crate) fn queued_bytes(&self, connection: ConnectionId, class: Class) -> Option<usize> {
        let on_thread = self.moved.get(&connection).map(|moved| moved.gauges.queued_bytes(class));
        on_thread.or_else(|| self.transport.queued_bytes(connection, class))
    }

    pub(crate) fn heard_at(&self, connection: ConnectionId) -> Option<Duration> {
        self.moved.get(&connection).map(|moved| moved.gauges.heard_at()).or_else(|| self.transport.heard_at(connection))
    }

    pub(crate) fn address(&self, connection: ConnectionId) -> Option<SocketAddr> {
        self.moved.get(&connection).map_or_else(|| self.transport.address(connection), |moved| moved.address)
    }
}
