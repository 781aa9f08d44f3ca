//! [`Core`]: state that all groups of the shard share: the disk's store, node-pair liveness, and the effects of this
//! step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_consensus::liveness::disk_times::DiskWait;
use holdfast_storage_node_consensus::liveness::pairs::Pairs;
use holdfast_storage_node_consensus::{DroppedTail, Message};
use holdfast_storage_node_metadata::intent::Control;
use holdfast_storage_node_replica::rebuild::Permits;
use holdfast_storage_node_replica::rebuild::message::{RebuildMessage, encode};
use holdfast_storage_node_replica::replica::Fetch;
use holdfast_storage_node_replica::{Buffers, Context, LogCommand, Output, Replica, StateMachine, wire};
use holdfast_storage_node_store::chunk::Kept;
use holdfast_storage_node_store::group::StoreEvent;
use holdfast_storage_node_store::ops::{DeviceError, DeviceOp, OpId};
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_volume::Outcome;
use holdfast_types::id::{GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::Term;
use holdfast_types::memory::{QueueMap, recycle};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::PeerMessage;
use holdfast_wire_protocol::session::Reply;

use crate::admin::{AdminError, AdminReply, Stall};
use crate::bugs;
use crate::disk_timer::DiskTimer;
use crate::lives::SetBack;
use crate::peer_space::{PeerSpace, SentReport};

/// A shorter stall only moves the leaderships, and needs no person.
const STALL_REPORTED_AFTER: Duration = Duration::from_secs(10);

/// Blocks in a slot of the store's map; rebuilds copy whole slots.
const SLOT_BLOCKS: u32 = 16;

/// Pause before writes are retried that failed because the storage below the disk was out of space: a person has to
/// free some first.
const SPACE_RETRY_AFTER: Duration = Duration::from_secs(1);

/// Time from the flush of the log's last batch until the store marks it as flushed. Until then, damage of that batch
/// resembles a torn write, so nothing but another batch may postpone the mark. The store's own limit is 100 ms.
const STORE_IDLE_AFTER: Duration = Duration::from_millis(50);

/// Limit for the memory of all writes on this node that are not in a log yet: paused for a snapshot, queued behind
/// writes that they overlap, or waiting for consensus to accept them. As much as four volumes at their own limit. Logs
/// have limits of their own.
pub const WAITING_BYTES_MAX: usize = 256 << 20;

/// A client connection, numbered by the event loop. Numbers are never reused while the process lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// The requester of a read from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    Client {
        token: u64,
    },
    /// The edge blocks of a read-modify-write.
    Edges {
        read: u64,
    },
    /// A slot, or a page of the list of changes, for a rebuild.
    Rebuild {
        request: u64,
    },
    /// The list of the blocks of a snapshot, or their data, for the control API.
    Admin {
        token: u64,
        /// Size of the volume when the snapshot was taken.
        size_bytes: u64,
    },
}

/// A read from the store in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingRead {
    pub(crate) group: GroupId,
    pub(crate) first_block: u64,
    pub(crate) count: u32,
    pub(crate) purpose: ReadPurpose,
}

/// The leadership was lost before the outcome was known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotLeader;

/// Where a node can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    pub node: NodeId,
    /// For other nodes and for agents.
    pub peer: String,
    /// For the control API.
    pub api: String,
}

/// The nodes of a volume's replicas, as its leader knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaNodes {
    pub volume: VolumeId,
    pub term: Term,
    /// Empty if this shard has neither a replica nor the catalogue: the client is sent to the metadata leader.
    pub nodes: Vec<NodeId>,
}

/// What changed in a step: a hint to watchers, which then ask for the new state.
#[derive(Debug, Default)]
pub struct Changed {
    /// Volumes whose leader, attachment or placement changed, or whose replicas caught up; as far as this node is the
    /// first to know.
    pub volumes: BTreeSet<VolumeId>,
    /// The catalogue changed, or another node connected or was suspected.
    pub cluster: bool,
}

/// What the event loop must carry out after a step, each list in order.
#[derive(Debug, Default)]
pub struct Effects {
    pub device: Vec<DeviceOp>,
    pub peers: Vec<(NodeId, PeerMessage)>,
    pub clients: Vec<(ClientId, Reply)>,
    /// The nodes of a volume's replicas; the event loop adds the addresses and sends `Reply::Replicas`.
    pub replicas: Vec<(ClientId, ReplicaNodes)>,
    pub admin: Vec<(u64, AdminReply)>,
    /// Addresses of all nodes if any changed, else empty. The event loop keeps them across restarts.
    pub addresses: Vec<NodeAddress>,
    pub changed: Changed,
    /// All groups with a replica on this disk, if any was added or removed.
    pub groups: Option<Vec<GroupId>>,
    /// Replicas here were elected without doubtful entries.
    pub dropped_tails: Vec<(GroupId, DroppedTail)>,
    /// The disk was set back to an older state. Reported once.
    pub set_back: Option<SetBack>,
    /// The disk failed and this shard serves nothing any more. Reported once.
    pub failed: Option<String>,
}

impl Effects {
    /// Whether there is nothing to carry out.
    pub fn is_empty(&self) -> bool {
        let Effects {
            device,
            peers,
            clients,
            replicas,
            admin,
            addresses,
            changed,
            groups,
            dropped_tails,
            set_back,
            failed,
        } = self;
        let is_quiet = changed.volumes.is_empty() && !changed.cluster && groups.is_none() && dropped_tails.is_empty();
        let sends = !(peers.is_empty() && clients.is_empty() && replicas.is_empty() && admin.is_empty());
        is_quiet && !sends && device.is_empty() && addresses.is_empty() && set_back.is_none() && failed.is_none()
    }

    /// Removes everything. The lists that most steps fill keep their memory.
    pub fn clear(&mut self) {
        let Effects {
            device,
            peers,
            clients,
            replicas,
            admin,
            addresses,
            changed,
            groups,
            dropped_tails,
            set_back,
            failed,
        } = self;
        recycle(device);
        recycle(peers);
        recycle(clients);
        dropped_tails.clear();
        (*replicas, *admin, *addresses, *changed, *groups, *set_back, *failed) = Default::default();
    }
}

pub(crate) struct Core {
    /// This node; never changes.
    pub(crate) node: NodeId,
    /// The time of the present step. Only the shard sets it, once per step.
    pub(crate) now: Timestamp,
    /// Everything on the disk. Groups write to it through their replicas; the shard takes its events.
    pub(crate) store: Store,
    /// The heartbeats of each pair of nodes, and the support that follows from them.
    pub(crate) pairs: Pairs,
    /// What the event loop has to carry out. Taken at the end of each step, so it is empty between two steps.
    pub(crate) effects: Effects,
    /// The rebuilds that replicas here serve; their number is limited for all groups together.
    pub(crate) permits: Permits,
    /// Reads from the store in progress, by token. Each is removed by the store's answer.
    pub(crate) reads: QueueMap<u64, PendingRead>,
    /// Groups with pending work in this step; each is processed before the step ends.
    pub(crate) touched: BTreeSet<GroupId>,
    /// Outcomes of log entries that the metadata plane requested: applied, or lost with the leadership. By the token of
    /// the request. Answered within the step.
    pub(crate) outcomes: Vec<(u64, Result<(), NotLeader>)>,
    /// The members of a group changed, so this node may have to exchange heartbeats with other nodes. Reset within the
    /// step.
    pub(crate) members_changed: bool,
    /// A group was added to this disk or removed from it. Reset at the end of the step.
    pub(crate) groups_changed: bool,
    /// The next identifier that this node generates. Counted up from the random seed, so no other node or life
    /// generates the same.
    next_identifier: u128,
    /// Elections won here during a change of the group's members, since the start.
    pub(crate) elected_in_joint_change: u64,
    /// Writes applied here whose session had ended before, since the start. They changed nothing.
    pub(crate) stragglers: u64,
    /// Control messages between the metadata leader and the rest of this same shard. Carried out within the step.
    pub(crate) own_messages: Vec<Control>,
    /// Groups whose deadline must be read again at the end of the step.
    pub(crate) due: BTreeSet<GroupId>,
    /// Nodes with an open connection to this one.
    pub(crate) connected: BTreeSet<NodeId>,
    /// When the connection to each disconnected node closed. A node is in here or in `connected`, or was never
    /// connected.
    closed_at: BTreeMap<NodeId, Timestamp>,
    /// When this process opened the disk; never changes.
    started_at: Timestamp,
    /// The newest log entry version that each node can read: this node, and others as of their last connection.
    pub(crate) versions: BTreeMap<NodeId, u16>,
    /// Other nodes whose disks had no space for more data, as of their last heartbeat.
    pub(crate) full: BTreeSet<NodeId>,
    /// From the same heartbeats, if their version has the figures.
    pub(crate) peer_spaces: BTreeMap<NodeId, PeerSpace>,
    pub(crate) sent_reports: BTreeMap<NodeId, SentReport>,
    /// See [`AdminRequest::KeepPromises`](crate::AdminRequest::KeepPromises).
    pub(crate) repaired_volumes: BTreeSet<VolumeId>,
    /// Nodes that share a group with this one. Heartbeats go to them only.
    pub(crate) watched: BTreeSet<NodeId>,
    /// Memory of writes that are not in a log yet, the sum of all groups' parts; at most [`WAITING_BYTES_MAX`].
    pub(crate) waiting_bytes: usize,
    /// Groups with clients whose writes were rejected because of that limit. Taken when half of the memory is free.
    pub(crate) turned_away: BTreeSet<GroupId>,
    /// Times the disk operations from [`Core::submit`] to [`Core::on_completion`].
    pub(crate) disk_timer: DiskTimer,
    /// The data of groups that was sent to other nodes or received from them, since the start.
    pub(crate) traffic_bytes: u64,
    /// When the last batch of the log became durable.
    batch_flushed_at: Timestamp,
    /// When a write last failed because the storage below the disk was out of space, or was last retried.
    refused_at: Timestamp,
    /// Since when writes of the log or of a checkpoint wait for space below the disk.
    refused_since: Option<Timestamp>,
    /// The last token used, for reads and proposals of all groups. Never reused while the process lives.
    next_token: u64,
    /// Memory that all groups use in turn. The lists are empty between their uses.
    buffers: Buffers,
    pub(crate) encoder: wire::Encoder,
    pub(crate) outputs: Vec<Output<Outcome>>,
    pub(crate) store_events: Vec<StoreEvent>,
}

impl Core {
    pub(crate) fn new(now: Timestamp, store: Store, pairs: Pairs, seed: u128, version: u16) -> Core {
        let node = store.superblock().node;
        Core {
            node,
            now,
            store,
            pairs,
            effects: Effects::default(),
            permits: Permits::default(),
            reads: QueueMap::new(),
            touched: BTreeSet::new(),
            outcomes: Vec::new(),
            next_identifier: seed,
            elected_in_joint_change: 0,
            stragglers: 0,
            members_changed: false,
            groups_changed: false,
            own_messages: Vec::new(),
            due: BTreeSet::new(),
            connected: BTreeSet::new(),
            closed_at: BTreeMap::new(),
            started_at: now,
            versions: [(node, version)].into(),
            full: BTreeSet::new(),
            peer_spaces: BTreeMap::new(),
            sent_reports: BTreeMap::new(),
            repaired_volumes: BTreeSet::new(),
            watched: BTreeSet::new(),
            waiting_bytes: 0,
            turned_away: BTreeSet::new(),
            disk_timer: DiskTimer::default(),
            traffic_bytes: 0,
            batch_flushed_at: now,
            refused_at: now,
            refused_since: None,
            next_token: 0,
            buffers: Buffers::default(),
            encoder: wire::Encoder::default(),
            outputs: Vec::new(),
            store_events: Vec::new(),
        }
    }

    pub(crate) fn context(&mut self) -> Context<'_> {
        let Core { now, pairs, store, permits, versions: reads, full, traffic_bytes, buffers, .. } = self;
        Context { now: *now, pairs, store, permits, reads, full, traffic_bytes: *traffic_bytes, buffers }
    }

    /// What holds between two steps.
    pub(crate) fn assert_invariants(&self) {
        assert!(self.due.is_empty(), "every deadline that may have changed is read");
        assert!(self.outcomes.is_empty() && self.own_messages.is_empty(), "these are handled within the step");
        assert!(!self.watched.contains(&self.node), "a shard sends itself no heartbeats");
        assert!(self.reads.last_key_value().is_none_or(|(token, _)| *token <= self.next_token));
        debug_assert!(self.connected.iter().all(|node| !self.closed_at.contains_key(node)));
        debug_assert!(self.connected.iter().all(|node| self.versions.contains_key(node)));
    }

    /// Whether writes of this size may wait on this node.
    pub(crate) fn has_memory_for(&self, bytes: usize) -> bool {
        self.waiting_bytes + bytes <= WAITING_BYTES_MAX || bugs::WAITING_UNBOUNDED.is_planted()
    }

    /// Takes the groups whose clients must send rejected writes again. Empty until half of the memory is free:
    /// otherwise one more write would get the clients rejected again.
    pub(crate) fn take_turned_away(&mut self) -> BTreeSet<GroupId> {
        let has_memory = self.waiting_bytes <= WAITING_BYTES_MAX / 2;
        if has_memory { std::mem::take(&mut self.turned_away) } else { BTreeSet::new() }
    }

    pub(crate) fn on_peer_connected(&mut self, node: NodeId, version: u16) {
        self.connected.insert(node);
        self.versions.insert(node, version);
        self.closed_at.remove(&node);
    }

    pub(crate) fn on_elected<S: StateMachine>(&mut self, replica: &Replica<S>, term: Term) {
        self.elected_in_joint_change += u64::from(replica.configuration().is_joint());
        if let Some(dropped) = replica.dropped_tail().filter(|dropped| dropped.term == term) {
            self.effects.dropped_tails.push((replica.group(), dropped.clone()));
        }
    }

    pub(crate) fn on_peer_closed(&mut self, node: NodeId) {
        self.connected.remove(&node);
        self.closed_at.insert(node, self.now);
    }

    /// Why a member keeps its group from using newer log entries. Consensus assumes the oldest version of a node that has
    /// not connected since this one started.
    pub(crate) fn version_error(&self, node: NodeId) -> AdminError {
        if self.versions.contains_key(&node) {
            AdminError::Outdated { node }
        } else {
            AdminError::VersionUnknown { node }
        }
    }

    /// Whether another node has been disconnected for this long.
    pub(crate) fn is_absent(&self, node: NodeId, after: Duration) -> bool {
        let since = *self.closed_at.get(&node).unwrap_or(&self.started_at);
        node != self.node && !self.connected.contains(&node) && since + after <= self.now
    }

    pub(crate) fn boot(&self) -> u64 {
        self.pairs.boot()
    }

    /// Collects the disk operations that the store requests.
    pub(crate) fn submit(&mut self) {
        if self.idle_at().is_some_and(|at| at <= self.now) {
            self.store.on_idle();
        }
        if self.space_retry_at().is_some_and(|at| at <= self.now) {
            self.refused_at = self.now;
            self.store.retry_refused_writes();
        }
        assert!(self.effects.device.is_empty(), "operations are collected once in a step");
        self.store.take_ops_into(&mut self.effects.device);
        let operations = &self.effects.device;
        if !operations.is_empty() && bugs::READS_POSTPONE_MARK.is_planted() {
            self.batch_flushed_at = self.now;
        }
        for operation in operations {
            self.disk_timer.on_submitted(self.now, operation);
        }
    }

    pub(crate) fn on_completion(&mut self, id: OpId, result: Result<Bytes, DeviceError>) {
        self.disk_timer.on_completed(self.now, id);
        if matches!(result, Err(DeviceError::NoSpaceBelow { .. })) {
            self.refused_at = self.now;
        }
        let flushed_before = self.store.flushed_sequence();
        self.store.on_completion(id, result);
        if self.store.flushed_sequence() > flushed_before && !bugs::READS_POSTPONE_MARK.is_planted() {
            self.batch_flushed_at = self.now;
        }
        self.refused_since = self.store.lacks_space_below().then(|| self.refused_since.unwrap_or(self.now));
    }

    /// When to retry writes that failed because the storage below the disk was out of space.
    pub(crate) fn space_retry_at(&self) -> Option<Timestamp> {
        self.store.lacks_space_below().then(|| self.refused_at + SPACE_RETRY_AFTER)
    }

    /// When to let the store record how far its log is whole.
    pub(crate) fn idle_at(&self) -> Option<Timestamp> {
        self.store.wants_idle().then(|| self.batch_flushed_at + STORE_IDLE_AFTER)
    }

    /// What the disk stalls at, which may be space below it for the log. The node must then give its leaderships to
    /// faster disks even if the rest of it works, so that peers do not wait.
    pub(crate) fn disk_wait(&self) -> Option<DiskWait> {
        if self.store.log_lacks_space() {
            return Some(DiskWait::ENDLESS);
        }
        let wait = self.disk_timer.stall(self.now)?;
        Some(if bugs::STALL_IS_ABSOLUTE.is_planted() { DiskWait::ENDLESS } else { wait })
    }

    /// Whether the disk stalls for much longer than its operations have lately taken.
    pub(crate) fn disk_hangs(&self) -> bool {
        self.disk_wait().is_some_and(|wait| self.disk_timer.completed(self.now).is_faster_than(wait))
    }

    /// For how long the disk has refused a write or left an operation unanswered, if that is long enough to be reported.
    /// Other operations may succeed meanwhile, such as the reads of the scrub.
    pub(crate) fn stall(&self) -> Option<Stall> {
        let hung_since = self.disk_timer.waiting_since();
        let lacks_space = self.refused_since.is_some();
        let duration = self.now.since(self.refused_since.or(hung_since)?);
        (duration >= STALL_REPORTED_AFTER).then_some(Stall { duration, lacks_space })
    }

    pub(crate) fn next_replica(&mut self) -> ReplicaId {
        loop {
            self.next_identifier = self.next_identifier.wrapping_add(1);
            if let Some(replica) = ReplicaId::from_bytes(self.next_identifier.to_be_bytes()) {
                return replica;
            }
        }
    }

    /// Whether disk operations are in flight.
    pub(crate) fn disk_is_busy(&self) -> bool {
        self.disk_timer.is_busy()
    }

    pub(crate) fn next_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    pub(crate) fn read(&mut self, group: GroupId, first_block: u64, count: u32, purpose: ReadPurpose) {
        let token = self.next_token();
        self.reads.insert(token, PendingRead { group, first_block, count, purpose });
        self.store.read(group, first_block, count, token);
    }

    /// Requests from the store what a rebuild needs.
    pub(crate) fn fetch(&mut self, group: GroupId, request: u64, fetch: Fetch) {
        let purpose = ReadPurpose::Rebuild { request };
        match fetch {
            Fetch::Changes { kept, above, from_slot } => self.request_changes(group, kept, above, from_slot, purpose),
            Fetch::Slot { kept, slot } => {
                self.read_kept(group, kept, slot * u64::from(SLOT_BLOCKS), SLOT_BLOCKS, purpose);
            }
        }
    }

    pub(crate) fn read_below_log(&mut self, group: GroupId, first_block: u64, count: u32, purpose: ReadPurpose) {
        let token = self.next_token();
        self.reads.insert(token, PendingRead { group, first_block, count, purpose });
        self.store.read_below_log(group, first_block, count, token);
    }

    pub(crate) fn read_kept(&mut self, group: GroupId, kept: Kept, first_block: u64, count: u32, purpose: ReadPurpose) {
        let token = self.next_token();
        self.reads.insert(token, PendingRead { group, first_block, count, purpose });
        self.store.read_kept(group, kept, first_block, count, token);
    }

    pub(crate) fn request_changes(
        &mut self,
        group: GroupId,
        kept: Option<Kept>,
        above: u64,
        from_slot: u64,
        purpose: ReadPurpose,
    ) {
        let token = self.next_token();
        self.reads.insert(token, PendingRead { group, first_block: 0, count: 0, purpose });
        self.store.changed_since(group, kept, above, from_slot, token);
    }

    pub(crate) fn send_rebuild(
        &mut self,
        node: NodeId,
        group: GroupId,
        from: ReplicaId,
        to: ReplicaId,
        message: &RebuildMessage,
    ) {
        let (meta, payload) = encode(message);
        self.traffic_bytes += payload.len() as u64;
        self.effects.peers.push((node, PeerMessage::Delta { group, from, to, meta, payload }));
    }

    pub(crate) fn send_raft(
        &mut self,
        node: NodeId,
        group: GroupId,
        from: ReplicaId,
        to: ReplicaId,
        message: &Message<LogCommand>,
    ) {
        let (meta, payload) = self.encoder.encode(group, message);
        self.traffic_bytes += payload.len() as u64;
        self.effects.peers.push((node, PeerMessage::Raft { group, from, to, meta, payload }));
    }

    /// The receiver may be this shard.
    pub(crate) fn deliver_control(&mut self, node: NodeId, message: Control) {
        if node == self.node {
            self.own_messages.push(message);
        } else {
            self.send_control(node, Bytes::from(message.encode()));
        }
    }

    pub(crate) fn send_control(&mut self, node: NodeId, body: Bytes) {
        self.effects.peers.push((node, PeerMessage::Control { body }));
    }
}
