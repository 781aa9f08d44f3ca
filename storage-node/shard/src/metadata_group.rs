//! [`MetadataGroup`]: this node's replica of the catalogue. While it leads, it plans volumes and sends intents to
//! nodes.

mod balancing;
mod creating;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_consensus::{Options as RaftOptions, Refusal};
use holdfast_storage_node_metadata::command::{Command, MOVES_VERSION, ReplaceReplica, SEVERAL_DISKS_VERSION};
use holdfast_storage_node_metadata::intent::{Action, Control, IntentReply};
use holdfast_storage_node_metadata::upkeep::{self, Observations};
use holdfast_storage_node_metadata::{Catalogue, Outcome, executor, lint};
use holdfast_storage_node_replica::replica::RestoreError;
use holdfast_storage_node_replica::{LogCommand, Output, Replica};
use holdfast_storage_node_store::group::RecoveredGroup;
use holdfast_types::id::{GroupId, NodeId, VolumeId};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::Timestamp;

use self::balancing::Balancing;
use crate::admin::{AdminError, AdminReply, AdminRequest, NewVolume};
use crate::core::{Core, NodeAddress};
use crate::state_machines::CatalogueStateMachine;

const _: () =
    assert!(SEVERAL_DISKS_VERSION == holdfast_wire_protocol::peer::disks::VERSION, "versions are counted together");
const _: () = assert!(
    holdfast_storage_node_metadata::state::STATE_BYTES_MAX < holdfast_storage_node_store::group::STATE_BYTES_MAX
);

/// An intent without an answer is sent again after this time.
const INTENT_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A node that has been disconnected for this long counts as absent. A restart takes less.
const ABSENT_AFTER: Duration = Duration::from_secs(30);
/// After this time without a connection, a node gets new replicas only if no other can, and new volumes do not wait for it.
const DISCONNECTED_AFTER: Duration = Duration::from_secs(5);
/// When a disk has refused a replica, another disk is chosen; the next choice for the same volume is not made before
/// this time.
const ELSEWHERE_AGAIN_AFTER: Duration = Duration::from_secs(30);

enum Proposal {
    Admin(u64),
    /// Records a node's answer to an intent; no caller waits for it.
    Answer,
    /// Maintenance that the planner found due. The next one is planned when this one is applied.
    Upkeep,
}

/// Requests that wait for permission to read the catalogue.
enum Read {
    Admin(u64),
    Create {
        token: u64,
        new: Box<NewVolume>,
    },
    /// Sends due intents. Only a leader that a lease or a round has confirmed may instruct nodes.
    Intents,
}

pub(crate) struct MetadataGroup {
    /// This node's replica. The shard passes it the events of the group; `process_pending` handles its outputs.
    pub(crate) replica: Replica<CatalogueStateMachine>,
    /// Whether this replica leads and may answer; set when it begins to serve, cleared when it loses the leadership or
    /// stops.
    serving: bool,
    /// Log entries proposed here whose outcome is awaited, with the term of the proposal.
    proposals: BTreeMap<LogIndex, (Term, Proposal)>,
    /// Requests that wait for permission to read, by token.
    reads: BTreeMap<u64, Read>,
    /// When each due intent was last sent; by node and by the group or replica that it is about.
    sent: BTreeMap<(NodeId, Vec<u8>), Timestamp>,
    /// The catalogue or a connection changed, or a retry is due, since due intents were last computed.
    check_due: bool,
    /// The permission to read for the next check for due intents is requested.
    checking: bool,
    /// When to check for due intents again.
    retry_at: Option<Timestamp>,
    /// A maintenance command is proposed and not applied yet.
    keeping_up: bool,
    /// When a replica of a volume was last moved to another disk than planned, because that disk had refused it.
    sent_elsewhere: BTreeMap<VolumeId, Timestamp>,
    /// The last entry proposed here that changes a replacement in progress.
    last_retargeting: Option<LogIndex>,
    /// Of the volumes of [`upkeep::awaits_members`], those that have confirmed, each with its generation then.
    confirmed_members: BTreeSet<(VolumeId, u64)>,
    /// Whether a leader here runs the balancer.
    balances: bool,
    /// Begins anew with each leadership.
    balancing: Balancing,
    /// Why the replica has stopped; `None` while it works.
    stopped: Option<String>,
    /// Node addresses as last passed to the event loop.
    addresses: Vec<NodeAddress>,
}

impl MetadataGroup {
    pub(crate) fn restore(
        recovered: RecoveredGroup,
        catalogue: Catalogue,
        options: RaftOptions,
        reads: u16,
        balances: bool,
        now: Timestamp,
    ) -> Result<MetadataGroup, RestoreError> {
        let state_machine = CatalogueStateMachine { catalogue: Arc::new(catalogue) };
        let replica = Replica::restore(recovered, state_machine, options, reads, now)?;
        Ok(MetadataGroup {
            replica,
            serving: false,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            sent: BTreeMap::new(),
            check_due: true,
            checking: false,
            retry_at: None,
            keeping_up: false,
            sent_elsewhere: BTreeMap::new(),
            last_retargeting: None,
            confirmed_members: BTreeSet::new(),
            balances: balances && reads >= MOVES_VERSION,
            balancing: Balancing::default(),
            stopped: None,
            addresses: Vec::new(),
        })
    }

    pub(crate) fn group(&self) -> GroupId {
        self.replica.group()
    }

    pub(crate) fn catalogue(&self) -> &Catalogue {
        &self.replica.state_machine().catalogue
    }

    pub(crate) fn serving(&self) -> bool {
        self.serving
    }

    pub(crate) fn stopped(&self) -> Option<&str> {
        self.stopped.as_deref()
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.retry_at.into_iter().chain(self.balancing.round_at).min()
    }

    /// A node has reconnected: its due intents are sent again immediately.
    pub(crate) fn on_peer_connected(&mut self, now: Timestamp, node: NodeId) {
        self.balancing.balancer.on_connected(now, node);
        self.sent.retain(|(to, _), _| *to != node);
        self.check_due = true;
    }

    pub(crate) fn on_deadline(&mut self, now: Timestamp) {
        self.check_due |= self.retry_at.take_if(|at| *at <= now).is_some();
    }

    pub(crate) fn on_admin(&mut self, core: &mut Core, token: u64, request: AdminRequest) {
        if !self.serving {
            return self.refuse(core, token);
        }
        match request {
            AdminRequest::Change(command) => self.change(core, token, &command),
            AdminRequest::CreateVolume(new) => self.read(core, Read::Create { token, new: Box::new(new) }),
            AdminRequest::Catalogue => self.read(core, Read::Admin(token)),
            AdminRequest::Loads => core.effects.admin.push((token, AdminReply::Loads(Arc::clone(self.loads())))),
            AdminRequest::Bootstrap { .. }
            | AdminRequest::Report
            | AdminRequest::Volumes { .. }
            | AdminRequest::KeepPromises { .. }
            | AdminRequest::Usage => {
                unreachable!("answered by the shard itself")
            }
            AdminRequest::Attach(_)
            | AdminRequest::Detach { .. }
            | AdminRequest::TakeSnapshot { .. }
            | AdminRequest::PauseWrites { .. }
            | AdminRequest::DeleteSnapshot { .. }
            | AdminRequest::SnapshotBlocks { .. }
            | AdminRequest::ReadSnapshot { .. }
            | AdminRequest::Salvage { .. }
            | AdminRequest::Measure { .. } => unreachable!("answered by the volume's replica"),
        }
        self.assert_invariants();
    }

    /// The replica is not needed any more, and its data is being deleted.
    pub(crate) fn on_deleted(&mut self, core: &mut Core) {
        self.stop_serving(core);
        self.assert_invariants();
    }

    /// A node has answered an intent.
    pub(crate) fn on_reply(&mut self, core: &mut Core, from: NodeId, reply: &IntentReply) {
        self.sent.remove(&key(from, &reply.action));
        if !self.serving {
            return;
        }
        // The answer is checked against the applied catalogue. Behind an entry that cancels the replacement, it would
        // name the same replica and count as the end of the cancellation. The intent is sent again if it is still due.
        let is_retargeting = self.last_retargeting.is_some_and(|index| self.proposals.contains_key(&index));
        self.note_cancellation(from, reply);
        match executor::on_reply(self.catalogue(), from, reply) {
            Some(Command::MoveCancelled(new)) if !self.is_cancellation_known(core, &new) => {}
            Some(Command::ReplicaReplaced(_)) if is_retargeting => self.note_retry(core.now + INTENT_AGAIN_AFTER),
            Some(command) => self.propose(core, &command, Proposal::Answer),
            None if executor::confirms_members(self.catalogue(), reply) => {
                self.confirmed_members.insert((reply.action.group().volume, reply.generation));
                self.keep_up(core);
            }
            None => {}
        }
        self.assert_invariants();
    }

    fn propose(&mut self, core: &mut Core, command: &Command, proposal: Proposal) {
        assert!(self.serving);
        let retargets = matches!(command, Command::ReplaceReplica(ReplaceReplica { instead_of: Some(_), .. }));
        let entry = LogCommand { header: Bytes::from(command.encode()), payload: Bytes::new() };
        match (self.replica.propose(&mut core.context(), entry), proposal) {
            (Ok(position), proposal) => {
                self.proposals.insert(position.index, (position.term, proposal));
                self.on_proposed(core.now, position.index, command);
                if retargets {
                    self.last_retargeting = Some(position.index);
                }
            }
            (Err(Refusal::NoLease | Refusal::Busy), Proposal::Admin(token)) => {
                core.effects.admin.push((token, AdminReply::Failed(AdminError::NotLeader { leader: None })));
            }
            (Err(Refusal::Outdated { node, .. }), Proposal::Admin(token)) => {
                core.effects.admin.push((token, AdminReply::Failed(core.version_error(node))));
            }
            (Err(_), Proposal::Admin(token)) => self.refuse(core, token),
            // The intent is sent to the node again, and the node answers again.
            (Err(_), Proposal::Answer) => {}
            // Planned again when due intents are next computed.
            (Err(_), Proposal::Upkeep) => {
                self.keeping_up = false;
                self.note_retry(core.now + INTENT_AGAIN_AFTER);
            }
        }
    }

    fn read(&mut self, core: &mut Core, read: Read) {
        assert!(self.serving);
        let token = core.next_token();
        self.reads.insert(token, read);
        if self.replica.read(&mut core.context(), token).is_err() {
            self.on_read_failed(core, token);
        }
    }

    fn on_read_failed(&mut self, core: &mut Core, token: u64) {
        match self.reads.remove(&token) {
            Some(Read::Admin(token) | Read::Create { token, .. }) => self.refuse(core, token),
            Some(Read::Intents) => {
                self.checking = false;
                self.retry_at = Some(core.now + INTENT_AGAIN_AFTER);
            }
            None => {}
        }
    }

    fn on_read_ready(&mut self, core: &mut Core, token: u64) {
        match self.reads.remove(&token) {
            Some(Read::Admin(token)) => {
                let catalogue = Arc::clone(&self.replica.state_machine().catalogue);
                core.effects.admin.push((token, AdminReply::Catalogue(catalogue)));
            }
            Some(Read::Create { token, new }) => self.create(core, token, *new),
            Some(Read::Intents) => {
                self.checking = false;
                self.send_due(core);
                self.keep_up(core);
            }
            None => {}
        }
    }

    fn change(&mut self, core: &mut Core, token: u64, command: &Command) {
        if let Err(findings) = lint::check_proposal(self.catalogue(), command) {
            let refusal = Outcome::Refused(holdfast_storage_node_metadata::Refusal::Unsafe { findings });
            return core.effects.admin.push((token, AdminReply::Changed(refusal)));
        }
        match outdated_for(core, command).filter(|_| !self.cancels_move(command)) {
            Some(node) => core.effects.admin.push((token, AdminReply::Failed(AdminError::Outdated { node }))),
            None => self.propose(core, command, Proposal::Admin(token)),
        }
    }

    /// Processes pending work of the replica until it produces no more output.
    pub(crate) fn process_pending(&mut self, core: &mut Core) {
        loop {
            self.maybe_balance(core);
            if self.serving && self.check_due && !self.checking {
                self.check_due = false;
                self.checking = true;
                self.read(core, Read::Intents);
            }
            let mut outputs = Vec::new();
            self.replica.process_pending(&mut core.context(), &mut outputs);
            if outputs.is_empty() {
                core.encoder.release_payloads();
                self.pass_on_addresses(core);
                assert!(!self.serving || self.replica.leader() == Some(self.replica.id()), "it still leads");
                return self.assert_invariants();
            }
            for output in outputs {
                self.on_output(core, output);
            }
        }
    }

    fn on_output(&mut self, core: &mut Core, output: Output<Outcome>) {
        match output {
            Output::Send { to, message } => {
                if let Some(node) = self.replica.node_of(to) {
                    core.send_raft(node, self.group(), self.replica.id(), to, &message);
                }
            }
            Output::Applied { position, outcome } => self.on_applied(core, position, outcome),
            Output::Decided { .. } => unreachable!("the state machine of the catalogue is never copied"),
            Output::BecameLeader(term) => core.on_elected(&self.replica, term),
            Output::DirectoryChanged => core.members_changed = true,
            Output::SendRebuild { to, message } => {
                if let Some(node) = self.replica.node_of(to) {
                    core.send_rebuild(node, self.group(), self.replica.id(), to, &message);
                }
            }
            Output::Fetch { request, fetch } => core.fetch(self.group(), request, fetch),
            Output::Serving(_) => {
                self.serving = true;
                core.effects.changed.cluster = true;
                self.check_due = true;
                self.sent.clear();
                self.balancing.round_at = self.balances.then_some(core.now);
            }
            Output::LostLeadership(_) => self.stop_serving(core),
            // A proposal that needed the newer version is repeated by its requester, or when due intents are next
            // computed.
            Output::VersionRaised => {}
            Output::ReadReady { token } => self.on_read_ready(core, token),
            Output::ReadFailed { token } => self.on_read_failed(core, token),
            Output::Stopped { reason } => {
                self.stopped = Some(reason);
                self.stop_serving(core);
            }
        }
    }

    fn on_applied(&mut self, core: &mut Core, position: Position, outcome: Outcome) {
        assert!(position.index <= self.replica.applied().index);
        self.check_due = true;
        if outcome == Outcome::Applied {
            self.balancing.on_applied(core.now, position.index);
        }
        core.effects.changed.cluster |= self.serving;
        match self.proposals.remove(&position.index) {
            Some((_, Proposal::Upkeep)) => self.keeping_up = false,
            Some((term, Proposal::Admin(token))) if term == position.term => {
                core.effects.admin.push((token, AdminReply::Changed(outcome)));
            }
            _ => {}
        }
    }

    fn stop_serving(&mut self, core: &mut Core) {
        self.serving = false;
        self.balancing = Balancing::default();
        self.checking = false;
        self.keeping_up = false;
        self.retry_at = None;
        for (_, proposal) in std::mem::take(&mut self.proposals).into_values() {
            if let Proposal::Admin(token) = proposal {
                self.refuse(core, token);
            }
        }
        let reads: BTreeSet<u64> = self.reads.keys().copied().collect();
        for token in reads {
            self.on_read_failed(core, token);
        }
        self.retry_at = None;
    }

    fn assert_invariants(&self) {
        let is_upkeep = |(_, proposal): &&(Term, Proposal)| matches!(proposal, Proposal::Upkeep);
        let is_check = |read: &&Read| matches!(read, Read::Intents);
        debug_assert_eq!(self.proposals.values().filter(is_upkeep).count(), usize::from(self.keeping_up));
        debug_assert_eq!(self.reads.values().filter(is_check).count(), usize::from(self.checking));
        if self.serving {
            assert!(self.stopped.is_none(), "a stopped replica does not serve");
        } else {
            assert!(self.proposals.is_empty() && self.reads.is_empty(), "only a leader has requests");
            assert!(self.retry_at.is_none(), "only a leader sends intents");
        }
    }

    fn refuse(&self, core: &mut Core, token: u64) {
        let leader = self.replica.leader().filter(|leader| *leader != self.replica.id());
        let leader = leader.and_then(|leader| self.replica.node_of(leader));
        core.effects.admin.push((token, AdminReply::Failed(AdminError::NotLeader { leader })));
    }

    fn send_due(&mut self, core: &mut Core) {
        assert!(self.serving);
        let unconfirmed = self.observations(core).unconfirmed;
        let catalogue = self.catalogue();
        let mut due = executor::due(catalogue);
        due.extend(executor::return_to_members(catalogue, &unconfirmed));
        // A node of an older version does not know this intent, nor the log entry that follows from it. Computed again
        // when the node is back.
        if core.connected.iter().any(|node| core.versions.get(node).is_some_and(|version| *version < 2)) {
            due.retain(|intent| !matches!(intent.action, Action::DescribeGroup(_)));
        }
        let keys: BTreeSet<(NodeId, Vec<u8>)> = due.iter().map(|intent| key(intent.node, &intent.action)).collect();
        self.sent.retain(|key, _| keys.contains(key));
        self.retry_at = None;
        for intent in due {
            let key = key(intent.node, &intent.action);
            let sent = self.sent.get(&key).copied();
            let again_at = sent.map_or(core.now, |sent| sent + INTENT_AGAIN_AFTER);
            if again_at <= core.now {
                self.sent.insert(key, core.now);
                core.deliver_control(intent.node, Control::Intent(intent));
                self.note_retry(core.now + INTENT_AGAIN_AFTER);
            } else {
                self.note_retry(again_at);
            }
        }
    }

    /// Proposes the next maintenance command, such as moving a replica; one at a time.
    fn keep_up(&mut self, core: &mut Core) {
        if self.keeping_up || !self.serving {
            return;
        }
        let observations = self.observations(core);
        if let Some(command) = upkeep::next(self.catalogue(), &observations, core.next_replica()) {
            self.keeping_up = true;
            if let Command::ReplaceReplica(ReplaceReplica { volume, instead_of: Some(_), .. }) = &command {
                self.sent_elsewhere.insert(*volume, core.now);
            }
            self.propose(core, &command, Proposal::Upkeep);
        }
    }

    fn observations(&mut self, core: &Core) -> Observations {
        self.sent_elsewhere.retain(|_, at| core.now < *at + ELSEWHERE_AGAIN_AFTER);
        let catalogue = self.catalogue();
        let mut observations = Observations {
            absent: nodes_away_for(catalogue, core, ABSENT_AFTER),
            disconnected: nodes_away_for(catalogue, core, DISCONNECTED_AFTER),
            sent_elsewhere: self.sent_elsewhere.keys().copied().collect(),
            unconfirmed: BTreeSet::new(),
            version: lowest_version(core),
            loads: Arc::clone(self.loads()),
        };
        let awaited = upkeep::awaits_members(catalogue, &observations).into_iter();
        let awaited: BTreeSet<_> = awaited.map(|placement| (placement.volume, placement.generation)).collect();
        self.confirmed_members.retain(|confirmed| awaited.contains(confirmed));
        observations.unconfirmed = awaited.difference(&self.confirmed_members).map(|(volume, _)| *volume).collect();
        observations
    }

    fn note_retry(&mut self, at: Timestamp) {
        self.retry_at = Some(self.retry_at.map_or(at, |earlier| earlier.min(at)));
    }

    fn pass_on_addresses(&mut self, core: &mut Core) {
        let known: Vec<NodeAddress> = self
            .catalogue()
            .peers()
            .into_iter()
            .map(|(node, peer)| NodeAddress {
                node,
                peer: peer.peer_address.to_owned(),
                api: peer.api_address.to_owned(),
            })
            .collect();
        if known != self.addresses {
            core.effects.addresses.clone_from(&known);
            self.addresses = known;
        }
    }
}

/// Of this node and the connected ones.
fn lowest_version(core: &Core) -> u16 {
    core.connected.iter().chain([&core.node]).map(|node| core.versions[node]).min().unwrap_or(0)
}

/// The nodes of which no shard has been connected for this long.
fn nodes_away_for(catalogue: &Catalogue, core: &Core, time: Duration) -> BTreeSet<NodeId> {
    let is_away = |node: &NodeId| catalogue.shards(*node).iter().all(|shard| core.is_absent(*shard, time));
    catalogue.nodes().keys().copied().filter(|node| core.is_absent(*node, time)).filter(is_away).collect()
}

/// A connected node that must be upgraded before this command, even if it has no replica of the catalogue: it could not
/// reach the further disks of others, or not record the key of a volume.
fn outdated_for(core: &Core, command: &Command) -> Option<NodeId> {
    let version = Some(command.first_version()).filter(|version| *version >= SEVERAL_DISKS_VERSION)?;
    let is_outdated = |node: &&NodeId| core.versions.get(node).is_some_and(|found| *found < version);
    core.connected.iter().find(is_outdated).copied()
}

/// Identifies what an intent is about: two intents with the same key are the same instruction, perhaps from two
/// revisions of the catalogue.
fn key(node: NodeId, action: &Action) -> (NodeId, Vec<u8>) {
    let (tag, group, replica) = match action {
        Action::CreateReplica(create) => (0, create.group, Some(create.replica)),
        Action::DeleteReplica(delete) => (1, delete.group, Some(delete.replica)),
        Action::ResizeGroup(resize) => (2, resize.group, None),
        Action::CreateMetadataReplica(create) => (3, create.group, Some(create.replica)),
        Action::ChangeMembers(change) => (4, change.group, None),
        Action::DescribeGroup(describe) => (5, describe.group, None),
        Action::GoOnWithout(lost) => (6, lost.group, Some(lost.replica)),
        Action::CancelChange(cancel) => (7, cancel.former.group, Some(cancel.new)),
    };
    let mut bytes = vec![tag];
    bytes.extend(group.to_bytes());
    bytes.extend(replica.map_or([0; 16], |replica| replica.to_bytes()));
    (node, bytes)
}
