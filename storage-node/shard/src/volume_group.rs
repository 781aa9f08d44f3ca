//! [`VolumeGroup`]: this node's replica of one volume and, while it leads, the requests that it is handling.
//!
//! This file has the state, the outputs of the replica, and the end of a leadership. The modules below have the
//! requests, by kind, and their log entries.
//!
//! Invariants:
//! 1. A mutation is answered only with the outcome of its own log entry, once that is committed.
//! 2. A read is answered only with committed state as of a moment at which this replica provably led.
//! 3. When the leadership is lost, every open request is answered with `NotLeader` and forgotten: the next leader
//!    decides its outcome.
//! 4. A request is refused because of the volume's state only if this replica provably led when it checked. Otherwise a
//!    later leader may have granted what the request refers to.

mod attachments;
mod blocked_log;
mod invariants;
mod io;
mod proposals;
mod recent_io;
mod snapshots;
mod space;

use std::collections::BTreeSet;

use holdfast_storage_node_metadata::spec::{self as metadata, Description};
use holdfast_storage_node_replica::{Output, Replica};
use holdfast_storage_node_volume::{Admission, Outcome, Volume};
use holdfast_types::block::Limits;
use holdfast_types::id::{NodeId, ReplicaId, SnapshotId, VolumeId};
use holdfast_types::log::{LogIndex, Term};
use holdfast_types::memory::{QueueMap, recycle};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{self, Epoch, Instance, Reply, Request};

use crate::access::{self, ClientRole, Denial};
use crate::admin::{AdminError, AdminReply};
use crate::attaching::Attaching;
use crate::bugs;
use crate::core::{ClientId, Core, NotLeader, ReplicaNodes};
use crate::state_machines::VolumeStateMachine;
use crate::volume_group::attachments::Doubted;
use crate::volume_group::blocked_log::AwaitedCommit;
use crate::volume_group::io::{ClientRead, Requester};
use crate::volume_group::proposals::Proposal;
use crate::volume_group::recent_io::RecentIo;
use crate::volume_group::space::SpaceState;
use crate::waiting::{Backlog, WritePause};

/// A replica more than this many entries behind its leader cannot take over immediately.
pub const BEHIND_MAX: u64 = 1024;

/// A request that is answered only with proof that this replica leads.
enum Read {
    /// Stays in the table until the store has returned the blocks.
    Client(ClientRead),
    Doubted(Doubted),
    /// Requested by the control API.
    Attach(Attaching),
}

pub(crate) struct VolumeGroup {
    /// This node's replica. The shard passes it the events of the group; `process_pending` handles its outputs.
    pub(crate) replica: Replica<VolumeStateMachine>,
    /// The term in which this replica leads and serves; `None` otherwise. Follows the outputs of the replica.
    serving: Option<Term>,
    /// Writes of clients from their admission to their outcome, with their requesters. Empty while this replica does
    /// not lead.
    admission: Admission<Requester>,
    /// Log entries that consensus has not accepted yet, in order. Each new entry passes through it. Empty while this
    /// replica does not lead.
    backlog: Backlog<Proposal>,
    /// Log entries proposed here whose outcome is awaited, with the term of the proposal. An entry is removed when the
    /// entry at its index is applied, and all of them when the leadership is lost.
    proposals: QueueMap<LogIndex, (Term, Proposal)>,
    /// The last entry whose write was answered before it was applied here. Never falls.
    answered_ahead: LogIndex,
    /// Requests that wait for proof that this replica leads, by the token of that read. Consensus limits how many wait.
    /// Empty while this replica does not lead.
    reads: QueueMap<u64, Read>,
    /// Connections that have sent requests for this volume and are open. They are notified when this node begins to
    /// serve it.
    clients: BTreeSet<ClientId>,
    /// Which holders have sent reads and writes to this replica lately.
    recent_io: RecentIo,
    /// The last attachment whose holder has reported that it is on this host.
    local_epoch: Option<Epoch>,
    space: SpaceState,
    /// Set while this replica serves and has entries that are not committed.
    awaited_commit: Option<AwaitedCommit>,
    /// Set while writes are paused for a snapshot: from the request of the control API until the snapshot, the deadline
    /// or the end of the leadership.
    write_pause: Option<WritePause>,
    /// The last snapshot that was not taken before its pause of writes expired. Writes are not paused for it again.
    lapsed: Option<SnapshotId>,
    /// Clients whose requests were dropped for lack of memory. They are notified when some is free, or when the
    /// leadership is lost.
    turned_away: BTreeSet<ClientId>,
    /// This group's part of the node's `waiting_bytes`, as of the last `count_waiting`.
    waiting_bytes: usize,
    /// Whether a replica was unreachable, behind or new when that was last checked. Set by every change of the
    /// replicas, and cleared when a leader finds all of them current.
    lacks_a_replica: bool,
    /// Why the replica has stopped; `None` while it works. Never reset.
    stopped: Option<String>,
}

impl VolumeGroup {
    pub(crate) fn new(replica: Replica<VolumeStateMachine>) -> VolumeGroup {
        VolumeGroup {
            replica,
            serving: None,
            admission: Admission::new(),
            backlog: Backlog::default(),
            proposals: QueueMap::new(),
            answered_ahead: LogIndex(0),
            reads: QueueMap::new(),
            clients: BTreeSet::new(),
            recent_io: RecentIo::default(),
            local_epoch: None,
            space: SpaceState::default(),
            awaited_commit: None,
            write_pause: None,
            lapsed: None,
            turned_away: BTreeSet::new(),
            waiting_bytes: 0,
            lacks_a_replica: false,
            stopped: None,
        }
    }

    pub(crate) fn volume(&self) -> VolumeId {
        self.replica.group().volume
    }

    /// The replicated state as of the last entry that was applied here.
    pub(crate) fn state(&self) -> &Volume {
        &self.replica.state_machine().volume
    }

    pub(crate) fn serving(&self) -> bool {
        self.serving.is_some()
    }

    pub(crate) fn stopped(&self) -> Option<&str> {
        self.stopped.as_deref()
    }

    pub(crate) fn has_local_holder(&self) -> bool {
        self.local_epoch.is_some_and(|epoch| self.state().attachment(epoch).is_some())
    }

    /// Only a leader knows this.
    pub(crate) fn are_voters_current(&self) -> bool {
        self.are_current(|peer| self.replica.configuration().is_voter(peer))
    }

    fn are_current(&self, is_concerned: impl Fn(ReplicaId) -> bool) -> bool {
        let status = self.replica.status();
        let mut peers = status.peers.iter().filter(|peer| is_concerned(peer.replica));
        peers.all(|peer| peer.reachable && status.committed.0.saturating_sub(peer.flushed.0) <= BEHIND_MAX)
    }

    /// This group's part of the shard's count.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let pause_end = self.write_pause.as_ref().map(WritePause::until);
        [self.replica.deadline(), pause_end, self.space.retry_at].into_iter().flatten().min()
    }

    /// The limits that the metadata plane has recorded in the volume's log.
    fn limits(&self) -> Limits {
        let description = Description::decode(self.state().description());
        let metadata::Limits { read_iops, write_iops, read_bytes, write_bytes } =
            description.map(|description| description.limits).unwrap_or_default();
        Limits { read_iops, write_iops, read_bytes, write_bytes }
    }

    fn leader_elsewhere(&self) -> Option<NodeId> {
        let elsewhere = self.replica.leader().filter(|leader| *leader != self.replica.id());
        elsewhere.and_then(|leader| self.replica.node_of(leader))
    }

    fn led_elsewhere(&self) -> AdminError {
        AdminError::NotLeader { leader: self.leader_elsewhere() }
    }

    pub(crate) fn on_client(&mut self, core: &mut Core, client: ClientId, role: &ClientRole, request: Request) {
        assert_eq!(request.volume(), self.volume(), "the shard passes a request to its volume");
        if let Request::Local { epoch, node, .. } = request {
            let is_alone = self.state().attachments().len() == 1 || self.recent_io.is_alone(core.now, epoch);
            let is_attached = self.state().attachment(epoch).is_some();
            let is_holder = is_attached && access::judge(role, self.state(), &request).is_ok();
            match self.shard_of(node).filter(|_| self.serving.is_some()) {
                Some(shard) if shard == core.node && is_holder => self.local_epoch = Some(epoch),
                Some(shard) if is_holder && is_alone => self.replica.hand_over_if_current(&mut core.context(), shard),
                _ => {}
            }
            return;
        }
        if let Request::Lead { claim, .. } = request {
            if access::judge(role, self.state(), &request).is_ok() {
                self.on_lead(core, client, claim);
            }
            return;
        }
        let new = self.clients.insert(client);
        // A client that searches for the leader may have outdated addresses.
        if new || self.serving.is_none() {
            self.send_replicas(core, client);
        }
        if self.serving.is_none() {
            return self.send_not_leader(core, client);
        }
        if new {
            let (volume, limits) = (self.volume(), self.limits());
            core.effects.clients.push((client, Reply::Limited { volume, limits }));
        }
        match access::judge(role, self.state(), &request) {
            Err(Denial::NotGranted { .. }) if !bugs::DEPOSED_LEADER_REFUSES.is_planted() => {
                self.doubt(core, Doubted { client, role: role.clone(), request });
            }
            Err(denial) => self.deny(core, client, &request, &denial),
            Ok(()) => match request {
                Request::Io { stamp, seen, operation, .. } => self.on_io(core, client, stamp, seen, operation),
                request => self.on_attachment(core, client, request),
            },
        }
        self.assert_invariants(core);
    }

    pub(crate) fn on_client_closed(&mut self, core: &mut Core, client: ClientId) {
        self.clients.remove(&client);
        // The log entries stay in the log, but no client waits for their outcome any more.
        self.admission.retain_tickets(|requester| requester.client != client);
        self.reads.retain(|_, read| match read {
            Read::Client(read) => read.requester.client != client,
            Read::Doubted(doubted) => doubted.client != client,
            Read::Attach(_) => true,
        });
        self.turned_away.remove(&client);
        if let Some(write_pause) = &mut self.write_pause {
            write_pause.forget(client);
        }
        self.count_waiting(core);
        self.assert_invariants(core);
    }

    /// The volume is deleted: waiting clients learn that this node has no replica of it.
    pub(crate) fn on_deleted(&mut self, core: &mut Core) {
        self.serving = None;
        self.forget_requests(core);
        let volume = self.volume();
        core.effects.changed.volumes.insert(volume);
        for client in std::mem::take(&mut self.clients) {
            let reason = session::Refusal::UnknownVolume;
            core.effects.clients.push((client, Reply::Refused { volume, instance: None, reason }));
        }
        self.assert_invariants(core);
    }

    /// Something changed about the volume's replicas. When all of them are current again, that is reported as another
    /// change.
    pub(crate) fn on_replicas_changed(&mut self, core: &mut Core) {
        core.effects.changed.volumes.insert(self.volume());
        self.lacks_a_replica = true;
    }

    /// Processes pending work of the replica until it produces no more output.
    pub(crate) fn process_pending(&mut self, core: &mut Core) {
        // Done once: each attempt to propose an entry that waits for the lease makes the replica request the lease
        // again.
        self.work_off_backlog(core);
        self.maybe_unblock_log(core);
        let mut outputs = std::mem::take(&mut core.outputs);
        loop {
            self.replica.process_pending(&mut core.context(), &mut outputs);
            if outputs.is_empty() {
                recycle(&mut outputs);
                core.outputs = outputs;
                core.encoder.release_payloads();
                self.count_waiting(core);
                self.notice_whole(core);
                self.follow_space(core);
                return self.assert_processed(core);
            }
            for output in outputs.drain(..) {
                self.on_output(core, output);
            }
        }
    }

    fn on_output(&mut self, core: &mut Core, output: Output<Outcome>) {
        let group = self.replica.group();
        match output {
            Output::Send { to, message } => {
                if let Some(node) = self.replica.node_of(to) {
                    core.send_raft(node, group, self.replica.id(), to, &message);
                }
            }
            Output::Applied { position, outcome } => self.on_applied(core, position, &outcome),
            Output::Decided { position, outcome } => self.on_decided(core, position, &outcome),
            Output::BecameLeader(term) => core.on_elected(&self.replica, term),
            Output::DirectoryChanged => {
                core.members_changed = true;
                if self.serving.is_some() {
                    self.on_replicas_changed(core);
                    self.clients.iter().for_each(|client| self.send_replicas(core, *client));
                }
            }
            Output::SendRebuild { to, message } => {
                if let Some(node) = self.replica.node_of(to) {
                    core.send_rebuild(node, group, self.replica.id(), to, &message);
                }
            }
            Output::Fetch { request, fetch } => core.fetch(group, request, fetch),
            Output::Serving(term) => self.on_serving(core, term),
            Output::LostLeadership(_) => {
                self.serving = None;
                core.effects.changed.volumes.insert(self.volume());
                self.forget_requests(core);
            }
            // In an idle group nothing else triggers the proposals that waited for this.
            Output::VersionRaised => self.work_off_backlog(core),
            Output::ReadReady { token } => self.on_read_ready(core, token),
            Output::ReadFailed { token } => match self.reads.remove(&token) {
                Some(Read::Client(read)) => self.send_not_leader(core, read.requester.client),
                Some(Read::Doubted(doubted)) => self.send_not_leader(core, doubted.client),
                Some(Read::Attach(attaching)) => fail(core, attaching.token, self.led_elsewhere()),
                None => {}
            },
            Output::Stopped { reason } => {
                self.stopped = Some(reason);
                self.serving = None;
                core.effects.changed.volumes.insert(self.volume());
                self.forget_requests(core);
            }
        }
    }

    fn on_serving(&mut self, core: &mut Core, term: Term) {
        assert!(self.serving.is_none(), "the former leadership has ended");
        self.assert_invariants(core);
        self.serving = Some(term);
        self.on_replicas_changed(core);
        let (volume, geometry, limits) = (self.volume(), self.state().geometry(), self.limits());
        for client in &self.clients {
            core.effects.clients.push((*client, Reply::Leading { volume, term }));
            self.send_replicas(core, *client);
            // The former leader may have lost its leadership before it sent these.
            core.effects.clients.push((*client, Reply::Resized { volume, geometry }));
            core.effects.clients.push((*client, Reply::Limited { volume, limits }));
        }
    }

    /// This replica led when the read was requested, and has applied every entry that the read must see.
    fn on_read_ready(&mut self, core: &mut Core, token: u64) {
        if let Some(Read::Client(_)) = self.reads.get(&token) {
            return self.on_client_read_ready(core, token);
        }
        match self.reads.remove(&token) {
            Some(Read::Doubted(doubted)) => self.on_doubt_ready(core, doubted),
            Some(Read::Attach(attaching)) => self.on_attach_ready(core, attaching),
            Some(Read::Client(_)) | None => {}
        }
    }

    /// Reports a change once all replicas are current again.
    fn notice_whole(&mut self, core: &mut Core) {
        if !self.lacks_a_replica || self.serving.is_none() {
            return;
        }
        if self.are_current(|_| true) {
            self.lacks_a_replica = false;
            core.effects.changed.volumes.insert(self.volume());
        }
    }

    /// Sends the client the nodes of the volume's replicas, which may have changed since the client learned them.
    fn send_replicas(&self, core: &mut Core, client: ClientId) {
        let term = self.serving.unwrap_or_default();
        let mut nodes: Vec<NodeId> = {
            let configuration = self.replica.configuration();
            configuration.members.iter().chain(&configuration.outgoing).map(|member| member.node).collect()
        };
        nodes.sort_unstable();
        nodes.dedup();
        if nodes.is_empty() {
            return; // A new replica that does not know its group's members yet.
        }
        core.effects.replicas.push((client, ReplicaNodes { volume: self.volume(), term, nodes }));
    }

    fn send_not_leader(&self, core: &mut Core, client: ClientId) {
        let (volume, term, leader) = (self.volume(), self.replica.term(), self.leader_elsewhere());
        core.effects.clients.push((client, Reply::NotLeader { volume, term, leader }));
    }

    /// Drops a client's request for lack of memory, and remembers the client.
    fn turn_away(&mut self, core: &mut Core, client: ClientId) {
        self.turned_away.insert(client);
        core.turned_away.insert(self.replica.group());
    }

    /// Memory is free again. A client that receives `NotLeader` searches for the leader and immediately sends all
    /// requests without an answer again.
    pub(crate) fn notify_turned_away(&mut self, core: &mut Core) {
        for client in std::mem::take(&mut self.turned_away) {
            self.send_not_leader(core, client);
        }
    }

    /// Updates the node's count of waiting bytes with this group's part.
    fn count_waiting(&mut self, core: &mut Core) {
        let paused_bytes = self.write_pause.as_ref().map_or(0, WritePause::bytes);
        let waiting_bytes = paused_bytes + self.admission.waiting_bytes() + self.backlog.bytes();
        core.waiting_bytes = core.waiting_bytes - self.waiting_bytes + waiting_bytes;
        self.waiting_bytes = waiting_bytes;
    }

    /// The leadership is lost: notifies everybody who waits for an answer, once.
    fn forget_requests(&mut self, core: &mut Core) {
        let mut clients: BTreeSet<ClientId> =
            self.admission.clear().into_iter().map(|requester| requester.client).collect();
        clients.extend(self.write_pause.take().into_iter().flat_map(WritePause::into_writes).map(|write| write.client));
        clients.append(&mut self.turned_away);
        let proposals = std::mem::take(&mut self.proposals).into_values().map(|(_, proposal)| proposal);
        for proposal in proposals.chain(self.backlog.take()) {
            match proposal {
                Proposal::Io(_) => {}
                Proposal::Attachment { client, .. } => {
                    clients.insert(client);
                }
                Proposal::Metadata { token } => core.outcomes.push((token, Err(NotLeader))),
                Proposal::Order { token, .. } => fail(core, token, self.led_elsewhere()),
            }
        }
        for read in std::mem::take(&mut self.reads).into_values() {
            match read {
                Read::Client(read) => {
                    clients.insert(read.requester.client);
                }
                Read::Doubted(doubted) => {
                    clients.insert(doubted.client);
                }
                Read::Attach(attaching) => fail(core, attaching.token, self.led_elsewhere()),
            }
        }
        for client in clients {
            self.send_not_leader(core, client);
        }
        self.count_waiting(core);
    }
}

fn fail(core: &mut Core, token: u64, error: AdminError) {
    core.effects.admin.push((token, AdminReply::Failed(error)));
}

/// The instance that a client wants to attach, by which it recognises the answer.
pub(crate) fn instance(request: &Request) -> Option<Instance> {
    match request {
        Request::Attach { instance, .. } | Request::OpenSession { instance, .. } => Some(*instance),
        Request::Detach { .. }
        | Request::SetFormatted { .. }
        | Request::Local { .. }
        | Request::Lead { .. }
        | Request::Io { .. } => None,
    }
}
