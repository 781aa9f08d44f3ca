//! What the shards return: messages to other nodes, replies to clients, and answers to the control API.

use holdfast_storage_node_replica::wire;
use holdfast_storage_node_shard::{AdminError, AdminReply, ClientId, Effects, Event, ReplicaNodes};
use holdfast_types::id::{GroupId, NODE_DISKS_MAX, NodeId};
use holdfast_types::log::Term;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::PeerMessage;
use holdfast_wire_protocol::peer::disks::{self, BetweenDisks, Disks, Heartbeats};
use holdfast_wire_protocol::session::Reply;
use holdfast_wire_protocol::wire::Encoded;

use crate::bugs;
use crate::naming::{name_in_answer, name_in_reply};
use crate::network::{Class, CloseCause, Network, SendError};
use crate::peer::MAIN;
use crate::peer_queue::Stream;
use crate::router::{Client, Router};

/// The longest message that overtakes data: enough for a vote or an acknowledgement, and too little for any write.
const OVERTAKING_BYTES_MAX: usize = 512;
/// Less data than this is not worth overtaking.
const OVERTAKEN_BYTES_MIN: usize = 64 << 10;
/// With so many control bytes queued, nothing more overtakes: the votes of thousands of groups must not delay a heartbeat.
const CONTROL_BYTES_MAX: usize = 16 << 10;
/// The answer to a repair, for which a client may wait, is queued behind this much of a rebuild.
pub(super) const BULK_SOCKET_BYTES_MAX: usize = 1 << 20;

impl<C: Copy + Ord + std::fmt::Debug> Router<C> {
    /// Takes the messages, replies and groups from the effects of the shard of a disk. The answers to the control API stay
    /// there, and name nodes in place of shards afterwards.
    pub fn on_effects(&mut self, network: &mut impl Network<Connection = C>, disk: u8, effects: &mut Effects) {
        assert!(self.disks.contains(disk), "disk {disk} has a shard");
        // Requests for the groups of a failed disk go to another disk of the node, once that has a replica.
        let groups = if effects.failed.is_some() { Some(Vec::new()) } else { effects.groups.take() };
        if let Some(groups) = groups.filter(|_| self.disks != Disks::of([disk])) {
            self.routes.update(disk, groups);
        }
        for (to, message) in effects.peers.drain(..) {
            self.send_to_shard(network, disk, to, message);
        }
        for (client, mut reply) in effects.clients.drain(..) {
            self.follow_leader(disk, &reply);
            name_in_reply(&mut reply, &|shard| self.node_of(network, shard));
            self.reply(network, client, reply);
        }
        for (client, replicas) in effects.replicas.drain(..) {
            self.report_replicas(network, client, replicas);
        }
        for (token, answer) in &mut effects.admin {
            let group = self.asked_groups.remove(token);
            if let (Some(group), AdminReply::Failed(AdminError::NotLeader { leader })) = (group, &*answer) {
                self.note_leader(disk, group, *leader);
            }
            name_in_answer(answer, &|shard| self.node_of(network, shard));
        }
        self.assert_invariants();
    }

    /// The address of the node has changed. Reports it to the clients that got the former one: an idle client asks nothing,
    /// and would lose one node after the other.
    pub fn on_node_moved(&mut self, network: &mut impl Network<Connection = C>, node: NodeId) {
        let Some(address) = network.address(node) else { return };
        let concerned = self.clients.iter().filter_map(|(id, client)| Some((*id, *client.reported_nodes.get(&node)?)));
        for (client, volume) in concerned.collect::<Vec<_>>() {
            let replicas = vec![(node, address.clone())];
            self.reply(network, client, Reply::Replicas { volume, term: Term::default(), replicas });
        }
        self.assert_invariants();
    }

    /// Moves what waits to the connections that have space, and starts the reads for which that makes space. Returns
    /// whether any connection got more: then it is worth calling again after the sockets were written to.
    pub fn fill_connections(&mut self, network: &mut impl Network<Connection = C>, now: Timestamp) -> bool {
        let socket_bytes = self.socket_bytes;
        let mut has_queued = false;
        for (node, heartbeats) in self.held_heartbeats.take_due(now) {
            has_queued |=
                network.send(self.peers[&node].main_connection(), Class::Control, heartbeats.encode()).is_ok();
        }
        let mut fill = |connection: C, class: Class, take: &mut dyn FnMut(usize) -> Option<_>| {
            while let Some(queued_bytes) = network.queued_bytes(connection, class)
                && has_space(class, queued_bytes, socket_bytes)
                && let Some(message) = take(queued_bytes)
            {
                let result = network.send(connection, class, message);
                assert_eq!(result, Ok(()), "an open connection with a short queue takes the longest message");
                has_queued = true;
            }
        };
        self.peer_queues.retain(|(node, side, class), queue| {
            let peer = self.peers.get_mut(node).expect("a node with a queue is connected");
            let link = peer.links.get_mut(side).expect("a queue ends with its connection");
            fill(link.connection, *class, &mut |queued_bytes| {
                let (stream, message) = queue.take()?;
                if *class == Class::Data {
                    link.data_positions.on_queued(stream, &message, queued_bytes);
                }
                Some(message)
            });
            !queue.is_empty()
        });
        let mut reads = Vec::new();
        self.reading_clients.retain(|id| {
            let Client { connection, queue, .. } = self.clients.get_mut(id).expect("a client that reads is connected");
            fill(*connection, Class::Data, &mut |_| queue.take_reply().map(|reply| reply.encode_in(&mut self.metas)));
            reads.extend(queue.take_reads(now).into_iter().map(|request| (*id, request)));
            !queue.is_empty()
        });
        reads.into_iter().for_each(|(client, request)| self.deliver_request(client, request, 0));
        self.assert_invariants();
        has_queued
    }

    /// Sends a message of the shard of disk `from` to another shard. A sender that needs an answer sends again if the
    /// message is lost.
    fn send_to_shard(
        &mut self,
        network: &mut impl Network<Connection = C>,
        from: u8,
        to: NodeId,
        message: PeerMessage,
    ) {
        let Some((node, disk)) = self.locate(network, to) else { return };
        if node == self.node {
            let bytes = message.encode().payload.len();
            return self.deliver(disk, Event::Peer { from: node.of_disk(from), message }, bytes);
        }
        let Some(peer) = self.peers.get(&node) else { return };
        if (from, disk) != (0, 0) && peer.version < disks::VERSION {
            return;
        }
        let between = BetweenDisks { from, to: disk, message: message.encode_in(&mut self.metas) };
        if class_of(&message) == Class::Control {
            self.send_control(network, node, between);
        } else {
            self.maybe_open_side(network, node, &between);
            self.send_or_queue(network, node, between, &message);
        }
    }

    fn send_control(&mut self, network: &mut impl Network<Connection = C>, node: NodeId, between: BetweenDisks) {
        let peer = &self.peers[&node];
        let has_several_disks = [self.disks, peer.disks].iter().any(|disks| disks.numbers().count() > 1);
        let is_held =
            has_several_disks && peer.version >= disks::HEARTBEATS_VERSION && Heartbeats::admits(between.message.kind);
        let side = peer.side_for(&between);
        let frames = if is_held {
            [self.held_heartbeats.push(node, between).map(Heartbeats::encode), None]
        } else if side != MAIN {
            [None, Some(between.encode())]
        } else {
            // The class keeps its order.
            [self.held_heartbeats.take(node).map(Heartbeats::encode), Some(between.encode())]
        };
        for frame in frames.into_iter().flatten() {
            let _ = network.send(peer.links[&side].connection, Class::Control, frame);
        }
    }

    /// `between` is the encoding of `message`.
    fn send_or_queue(
        &mut self,
        network: &mut impl Network<Connection = C>,
        node: NodeId,
        between: BetweenDisks,
        message: &PeerMessage,
    ) {
        let peer = self.peers.get_mut(&node).expect("the node is connected");
        let side = peer.side_for(&between);
        let link = peer.links.get_mut(&side).expect("only a connection that exists is chosen");
        let class = class_of(message);
        let frame = between.encode();
        let stream = stream_of(message);
        let queued_bytes = network.queued_bytes(link.connection, class).unwrap_or(0);
        let queue = self.peer_queues.get(&(node, side, class));
        let is_congested = queue.is_some() || !has_space(class, queued_bytes, self.socket_bytes);
        let overtakes = class == Class::Data
            && (is_congested || queued_bytes >= OVERTAKEN_BYTES_MIN)
            && fits_control_class(network, link.connection, &frame)
            && !queue.is_some_and(|queue| queue.has_stream(stream))
            && !link.data_positions.may_wait(stream, queued_bytes);
        if overtakes {
            let _ = network.send(link.connection, Class::Control, frame);
        } else if is_congested {
            let entries = match message {
                PeerMessage::Raft { meta, .. } => wire::appended_entries(meta),
                _ => None,
            };
            self.peer_queues.entry((node, side, class)).or_default().push(stream, frame, entries);
        } else {
            if class == Class::Data {
                link.data_positions.on_queued(stream, &frame, queued_bytes);
            }
            let _ = network.send(link.connection, class, frame);
        }
    }

    fn reply(&mut self, network: &mut impl Network<Connection = C>, id: ClientId, reply: Reply) {
        let Some(Client { connection, queue, .. }) = self.clients.get_mut(&id) else { return };
        let connection = *connection;
        let is_unlimited = bugs::REPLIES_UNLIMITED.is_planted();
        let Some(reply) = (if is_unlimited { Some(reply) } else { queue.on_reply(reply) }) else {
            self.reading_clients.insert(id);
            return;
        };
        // Full: there are more short replies than the windows of all its volumes allow.
        if network.send(connection, Class::Data, reply.encode_in(&mut self.metas)) == Err(SendError::Full) {
            self.close(network, connection, CloseCause::RepliesUnread);
        }
    }

    fn report_replicas(&mut self, network: &mut impl Network<Connection = C>, client: ClientId, nodes: ReplicaNodes) {
        let ReplicaNodes { volume, term, mut nodes } = nodes;
        if nodes.is_empty() {
            nodes.extend(network.metadata_leader());
        }
        let mut replicas: Vec<(NodeId, String)> = Vec::new();
        for node in nodes.into_iter().map(|shard| self.node_of(network, shard)) {
            // A replica whose address is not known yet is reported with the next change, or by the next leader.
            let address = network.address(node).filter(|_| replicas.iter().all(|(known, _)| *known != node));
            replicas.extend(address.map(|address| (node, address)));
        }
        if let Some(Client { reported_nodes, .. }) = self.clients.get_mut(&client) {
            reported_nodes.extend(replicas.iter().map(|(node, _)| (*node, volume)));
        }
        if !replicas.is_empty() {
            self.reply(network, client, Reply::Replicas { volume, term, replicas });
        }
    }

    /// A replica may move from one disk of this node to another, and the leadership with it.
    fn follow_leader(&mut self, disk: u8, reply: &Reply) {
        match reply {
            Reply::Leading { volume, .. } => self.routes.note_leader(GroupId::first(*volume), disk),
            Reply::NotLeader { volume, leader, .. } => self.note_leader(disk, GroupId::first(*volume), *leader),
            _ => {}
        }
    }

    /// The shard of a disk has named the leader of a group.
    fn note_leader(&mut self, disk: u8, group: GroupId, leader: Option<NodeId>) {
        match leader.map(|leader| self.node.disk_number(leader)) {
            Some(Some(leader)) => self.routes.note_leader(group, leader),
            Some(None) => {}
            None => self.routes.note_leaderless(group, disk),
        }
    }

    fn node_of(&self, network: &impl Network, shard: NodeId) -> NodeId {
        self.locate(network, shard).map_or(shard, |(node, _)| node)
    }

    /// The node of a shard, which may be this one, and the number of its disk.
    fn locate(&self, network: &impl Network, shard: NodeId) -> Option<(NodeId, u8)> {
        if let Some(disk) = self.node.disk_number(shard) {
            return Some((self.node, disk));
        }
        // The identifier of a node is as far from that of its shard as the other way round.
        let disk = (0..NODE_DISKS_MAX).find(|disk| network.knows(shard.of_disk(*disk)))?;
        Some((shard.of_disk(disk), disk))
    }
}

fn has_space(class: Class, queued_bytes: usize, socket_bytes: usize) -> bool {
    queued_bytes < socket_bytes && (class != Class::Bulk || queued_bytes < BULK_SOCKET_BYTES_MAX)
}

fn fits_control_class<N: Network>(network: &N, connection: N::Connection, frame: &Encoded) -> bool {
    frame.meta.len() + frame.payload.len() <= OVERTAKING_BYTES_MAX
        && network.queued_bytes(connection, Class::Control).is_some_and(|bytes| bytes < CONTROL_BYTES_MAX)
}

fn stream_of(message: &PeerMessage) -> Stream {
    match message {
        PeerMessage::Raft { group, to, .. }
        | PeerMessage::Delta { group, to, .. }
        | PeerMessage::RepairRequest { group, to, .. }
        | PeerMessage::RepairReply { group, to, .. } => Some((*group, *to)),
        _ => None,
    }
}

fn class_of(message: &PeerMessage) -> Class {
    match message {
        PeerMessage::Heartbeat { .. } | PeerMessage::HeartbeatReply { .. } => Class::Control,
        PeerMessage::DiskLife { .. } | PeerMessage::DiskRemembered { .. } => Class::Control,
        PeerMessage::Raft { .. } | PeerMessage::Control { .. } | PeerMessage::RepairRequest { .. } => Class::Data,
        PeerMessage::Delta { .. } | PeerMessage::RepairReply { .. } => Class::Bulk,
    }
}
