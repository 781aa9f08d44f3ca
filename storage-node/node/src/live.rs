//! [`Live`]: what a node has once it belongs to a cluster. It moves messages between the sockets, the router and the
//! shards of the node's disks.
//!
//! The shard of the first disk is on this thread, unless its device has several or the node has network threads. All others
//! have threads of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use anyhow::{Context, Result, bail};
use holdfast_storage_node_router::{Backlog, Router, SOCKET_BYTES};
use holdfast_storage_node_shard::{AdminRequest, ClientRole, Effects, Event, NodeAddress, Shard};
use holdfast_storage_node_store::ops::DeviceOp;
use holdfast_types::id::{ClusterId, NodeId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::disks::Disks;
use holdfast_wire_protocol::wire::Encoded;
use holdfast_wire_transport::{CloseReason, ConnectionId, Frame, PeerRole, TransportEvent};
use mio::Events;
use tokio::sync::oneshot;

use crate::change_feed::ChangePublisher;
use crate::clock;
use crate::control::Answer;
use crate::disk_thread::{DiskThread, Results};
use crate::served::Served;
use crate::sockets::Sockets;

/// Most steps per wake-up: there is another one if the disk has completed operations by the time the last one is
/// carried out.
const ROUNDS_MAX: usize = 4;
/// From this length on, a write starts before the messages of its step are sent: encrypting it takes longer than a system call.
const LONG_WRITE_BYTES: usize = 64 << 10;

pub(crate) struct Live {
    cluster: ClusterId,
    /// The disk whose shard is on this thread.
    pub(crate) first: Option<Served>,
    pub(crate) others: Vec<DiskThread>,
    results: Receiver<Results>,
    /// Events for the first disk's shard, for its next steps.
    events: Backlog,
    /// The events of one step and its effects, whose memory each step uses again.
    step_events: Vec<Event>,
    effects: Effects,
    router: Router<ConnectionId>,
    pub(crate) sockets: Sockets,
    /// Control calls that wait for an answer, by token.
    waiting: BTreeMap<u64, oneshot::Sender<Answer>>,
    next_token: u64,
}

impl Live {
    pub(crate) fn new(
        node: NodeId,
        cluster: ClusterId,
        first: Option<Served>,
        others: Vec<DiskThread>,
        results: Receiver<Results>,
        sockets: Sockets,
    ) -> Live {
        let disks = Disks::of(first.iter().map(|first| first.number).chain(others.iter().map(|other| other.number)));
        let router = Router::new(node, cluster, disks, SOCKET_BYTES);
        let mut live = Live {
            cluster,
            first,
            others,
            results,
            events: Backlog::default(),
            step_events: Vec::new(),
            effects: Effects::default(),
            router,
            sockets,
            waiting: BTreeMap::new(),
            next_token: 0,
        };
        live.deliver();
        live
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let transport = self.sockets.connections.transport.deadline().map(|since_boot| Timestamp::ZERO + since_boot);
        let shard = self.shard().and_then(Shard::deadline);
        let backlog = (!self.events.is_empty()).then_some(Timestamp::ZERO);
        [backlog, shard, transport, self.router.deadline(), self.sockets.peers.deadline()].into_iter().flatten().min()
    }

    /// The hosts whose agents are connected.
    pub(crate) fn connected_holders(&self) -> BTreeSet<String> {
        let holder = |(_, _, role): (_, _, &ClientRole)| match role {
            ClientRole::NodeAgent(holder) => Some(holder.to_string()),
            ClientRole::Agent | ClientRole::Service(_) => None,
        };
        self.router.clients().filter_map(holder).collect()
    }

    /// The index and the number of each disk that has a shard.
    fn numbers(&self) -> impl Iterator<Item = (usize, u8)> {
        let first = self.first.iter().map(|first| (first.index, first.number));
        first.chain(self.others.iter().map(|other| (other.index, other.number)))
    }

    /// The shard on this thread.
    fn shard(&self) -> Option<&Shard> {
        self.first.as_ref()?.shard()
    }

    /// Handles what has happened since the last turn. `disk_ready`: the first disk has completed operations.
    ///
    /// # Errors
    /// The address book cannot be written, or a network thread has ended.
    pub(crate) fn turn(&mut self, readiness: &Events, disk_ready: bool, publisher: &ChangePublisher) -> Result<()> {
        self.receive_frames(readiness)?;
        self.take_results(publisher)?;
        let mut effects = std::mem::take(&mut self.effects);
        for round in 1..=ROUNDS_MAX {
            let now = self.step(disk_ready && round == 1, &mut effects);
            self.start_long_operations(&mut effects)?;
            if let Some(number) = self.first.as_ref().map(|first| first.number) {
                self.carry_out(number, &mut effects, publisher)?;
            }
            self.sockets.peers.connect_due(&mut self.sockets.connections.transport, now);
            self.flush(now);
            self.deliver();
            let Some(first) = &mut self.first else { break };
            // Short writes follow the messages to the followers: the way to their disks is longer than that to this one.
            first.disk.submit(&mut effects.device);
            // After the other nodes were notified that this node leads no more: a broken disk may take long.
            if let Some(reason) = effects.failed.take() {
                self.sockets.connections.transport.send_now().context("io_uring")?;
                first.disk.fail(reason);
            }
            if !first.disk.is_ready() {
                break;
            }
        }
        self.effects = effects;
        Ok(())
    }

    /// Steps the shard on this thread, if there is one. Returns the time of the step.
    fn step(&mut self, disk_ready: bool, effects: &mut Effects) -> Timestamp {
        self.events.take_into(&mut self.step_events);
        let Some(first) = &mut self.first else {
            self.step_events.clear();
            return clock::now();
        };
        if disk_ready || first.disk.is_ready() {
            self.step_events.extend(first.completions());
        }
        // Read after the last event was received: an answer that waited in a queue must not appear fresh.
        let now = clock::now();
        first.step(&mut self.step_events, now, effects);
        now
    }

    /// The disk would be idle while the replies to earlier reads, or the same data for the followers, are copied or encrypted.
    fn start_long_operations(&mut self, effects: &mut Effects) -> Result<()> {
        let is_long = |operation: &DeviceOp| match operation {
            DeviceOp::Read { cached, .. } => !cached,
            DeviceOp::Write { data, .. } => data.len() >= LONG_WRITE_BYTES,
            DeviceOp::Flush { .. } => false,
        };
        let Some(first) = self.first.as_mut().filter(|_| effects.device.iter().any(is_long)) else {
            return Ok(());
        };
        first.disk.submit(&mut effects.device);
        self.sockets.connections.transport.submit().context("io_uring")
    }

    /// Writes to the sockets as long as they take more, and starts the reads for which that makes space.
    fn flush(&mut self, now: Timestamp) {
        self.router.fill_connections(&mut self.sockets, now);
        self.sockets.connections.flush();
        while self.router.fill_connections(&mut self.sockets, now) {
            self.sockets.connections.flush();
        }
    }

    /// Passes the router's events to the shards, and wakes the threads that got any.
    fn deliver(&mut self) {
        for delivery in self.router.take_deliveries() {
            match self.others.iter_mut().find(|other| other.number == delivery.disk) {
                Some(other) if delivery.is_repeated() => other.offer(delivery.event, delivery.bytes),
                Some(other) => other.send(delivery.event),
                None => self.events.push(delivery.event, delivery.bytes),
            }
        }
        self.others.iter_mut().for_each(DiskThread::flush);
    }

    fn take_results(&mut self, publisher: &ChangePublisher) -> Result<()> {
        while let Ok((number, mut effects)) = self.results.try_recv() {
            self.carry_out(number, &mut effects, publisher)?;
        }
        self.deliver();
        Ok(())
    }

    /// Hands over the groups that this node leads.
    pub(crate) fn stop(&mut self) {
        self.router.stop();
        self.deliver();
    }

    pub(crate) fn is_handed_over(&self) -> bool {
        self.shard().is_none_or(Shard::is_handed_over) && self.others.iter().all(DiskThread::has_ended)
    }

    /// Fails if the thread of a disk has ended although the node goes on.
    pub(crate) fn check_threads(&mut self) -> Result<()> {
        let Some(ended) = self.others.iter().position(DiskThread::has_ended) else { return Ok(()) };
        let ended = self.others.swap_remove(ended);
        let number = ended.number;
        ended.join().with_context(|| format!("disk {number} of this node"))?;
        bail!("the thread of disk {number} has ended")
    }

    /// Records the clean shutdown on all disks.
    pub(crate) fn close(mut self) -> Result<()> {
        // The last messages leave before the disks are waited for. If that fails, the other nodes notice the end anyway.
        let _ = self.sockets.connections.transport.send_now();
        // Otherwise a thread would wait for this one to take its effects.
        drop(self.results);
        let first = self.first.map_or(Ok(()), Served::close);
        let others: Vec<Result<()>> = self.others.into_iter().map(DiskThread::join).collect();
        others.into_iter().fold(first, Result::and)
    }

    fn receive_frames(&mut self, readiness: &Events) -> Result<()> {
        let now = clock::now();
        self.sockets.connections.receive(readiness, clock::since_boot(now))?;
        while let Some(event) = self.sockets.connections.poll() {
            if !self.sockets.peers.maybe_refuse(&event, &mut self.sockets.connections, now) {
                self.on_transport_event(now, event);
            }
        }
        Ok(())
    }

    fn on_transport_event(&mut self, now: Timestamp, event: TransportEvent) {
        match event {
            TransportEvent::Connected { connection, identity, holder, version, is_narrow, side, .. } => {
                let node = NodeId::from_bytes(identity.id.to_be_bytes()).filter(|_| identity.role == PeerRole::Node);
                if let Some(node) = node {
                    self.sockets.connections.move_to_thread(connection, Some(node), clock::since_boot(now));
                    if let Some(side) = side {
                        return self.router.on_side_connected(&mut self.sockets, connection, node, side);
                    }
                    self.sockets.peers.on_connected(node, connection);
                    self.sockets.peers.note_width(node, is_narrow);
                    self.router.on_node_connected(&mut self.sockets, connection, node, version);
                } else if let Some(role) = client_role(identity.role, holder) {
                    self.sockets.connections.move_to_thread(connection, None, clock::since_boot(now));
                    self.router.on_client_connected(connection, role);
                } else {
                    self.sockets
                        .connections
                        .transport
                        .refuse(connection, &CloseReason::RoleNotAllowed { role: identity.role });
                }
            }
            TransportEvent::Frame { connection, frame: Frame { kind, meta, payload } } => {
                self.router.on_frame(&mut self.sockets, now, connection, Encoded { kind, meta, payload });
            }
            TransportEvent::Closed { connection, reason, .. } => {
                if self.router.is_unconfirmed_side(connection) {
                    tracing::info!(%connection, %reason, "a side connection has ended unused; the main one carries its data");
                } else {
                    self.sockets.peers.on_closed(connection, &reason, now);
                }
                self.router.on_closed(&mut self.sockets, connection);
            }
            // Every turn fills the connections that have space.
            TransportEvent::Writable { .. } => {}
        }
    }

    /// The present connection ends first, or the peer would take a second host for a copy of this node.
    pub(crate) fn reconnect(&mut self, node: NodeId, address: SocketAddr) {
        if let Some(connection) = self.sockets.peers.redirect(node, address, clock::now()) {
            self.sockets.connections.close(connection);
            self.router.on_closed(&mut self.sockets, connection);
        }
    }

    /// Passes on a request of the control API. `index`: the disk whose shard is to answer; `None`: the one that has the
    /// group concerned.
    pub(crate) fn ask(&mut self, index: Option<usize>, request: AdminRequest, answer: oneshot::Sender<Answer>) {
        let number = index.and_then(|index| self.numbers().find(|(of, _)| *of == index)).map(|(_, number)| number);
        if index.is_some() && number.is_none() {
            // The caller may have stopped waiting.
            let _ = answer.send(Answer::Refused("the disk is not in use".into()));
            return;
        }
        self.next_token += 1;
        self.waiting.insert(self.next_token, answer);
        self.router.ask(number, self.next_token, request);
    }

    /// Stores the addresses of nodes, and passes those that have changed on to the clients.
    pub(crate) fn learn(&mut self, addresses: &[NodeAddress]) -> Result<()> {
        for node in self.sockets.peers.learn(addresses)? {
            self.router.on_node_moved(&mut self.sockets, node);
        }
        Ok(())
    }

    /// Carries out what the shard of this disk returned.
    fn carry_out(&mut self, number: u8, effects: &mut Effects, publisher: &ChangePublisher) -> Result<()> {
        publisher.publish(std::mem::take(&mut effects.changed));
        self.router.on_effects(&mut self.sockets, number, effects);
        // A device with several shards has none of them on this thread.
        if effects.set_back.is_some()
            && let Some(device) = self.others.iter().find(|other| other.number == number).map(|other| other.device)
        {
            let same_device = self.others.iter_mut().filter(|other| other.device == device && other.number != number);
            same_device.for_each(|other| other.send(Event::DeviceSetBack));
        }
        for (token, reply) in effects.admin.drain(..) {
            // The caller may have stopped waiting.
            let _ = self.waiting.remove(&token).map(|answer| answer.send(Answer::Shard(reply)));
        }
        if !effects.addresses.is_empty() {
            self.learn(&effects.addresses)?;
        }
        Ok(())
    }
}

fn client_role(role: PeerRole, holder: Option<Arc<str>>) -> Option<ClientRole> {
    match role {
        PeerRole::Agent | PeerRole::Admin => Some(ClientRole::Agent),
        PeerRole::NodeAgent => holder.map(ClientRole::NodeAgent),
        PeerRole::Service => holder.map(ClientRole::Service),
        PeerRole::Node | PeerRole::Mover => None,
    }
}
