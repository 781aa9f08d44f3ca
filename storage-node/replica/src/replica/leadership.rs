//! What a replica does for clients and for its group while it leads, and what it remembers only for that time.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_consensus::liveness::disk_times::{DiskTimes, DiskWait};
use holdfast_storage_node_consensus::liveness::pairs::Pairs;
use holdfast_storage_node_consensus::{Body, Configuration, PeerStatus, ProgressState, Raft, Refusal};
use holdfast_storage_node_store::chunk::Need;
use holdfast_storage_node_store::group::SpaceAvailable;
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::Timestamp;

use crate::change::{self, Change};
use crate::codec::{Directory, LogCommand};
use crate::replica::slowness::is_late;
use crate::replica::{Context, Replica, StateMachine};

/// Committed entries that a replica may lack if it is to lead for the sake of speed: about what is in flight under load.
const HAND_OVER_BEHIND_MAX: u64 = 32;
/// For this long, a slow leader does not hand over to a replica that its client did not reach: the client would fetch the
/// leadership back, with a pause of seconds each time.
const UNREACHED_FOR: Duration = Duration::from_secs(300);
/// For this long, a slow leader accepts no proposals so that its successor gets every entry. One transfer is too short
/// for what may wait on a slow link; the writes among that are answered meanwhile.
const HAND_OVER_MAX: Duration = Duration::from_secs(15);

/// What belongs to one leadership of this replica. Replaced by the default as soon as the core reports that the
/// leadership is lost, so that nothing of it reaches the next one.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The term that this replica leads and serves as soon as an entry of it is applied. Set when the core reports that
    /// the term may be served, reset when it is.
    pub serving_when_applied: Option<Term>,
    /// The commit index when a learner last had to wait. The learner may become a voter once it has flushed this index.
    /// A fixed index is needed because under load the newest commit is always ahead of what the learner has reported.
    /// Reset by the next change of the configuration.
    promotion_mark: Option<LogIndex>,
    /// The node that has to be upgraded before the pending membership change or version can proceed. Set or reset by
    /// every attempt to change the configuration.
    outdated: Option<NodeId>,
    /// The successor of this leader, which is slow, and until when transfers to it are repeated. Proposals are refused
    /// meanwhile.
    handing_over: Option<(ReplicaId, Timestamp)>,
}

impl Leadership {
    pub fn deadline(&self) -> Option<Timestamp> {
        self.handing_over.map(|(_, until)| until)
    }

    pub fn is_empty(&self) -> bool {
        let Leadership { serving_when_applied, promotion_mark, outdated, handing_over } = self;
        serving_when_applied.is_none() && promotion_mark.is_none() && outdated.is_none() && handing_over.is_none()
    }
}

impl<S: StateMachine> Replica<S> {
    /// The node that has to be upgraded before it can take part in the group; only known to a leader that has tried to
    /// change the configuration.
    pub fn outdated(&self) -> Option<NodeId> {
        self.leadership.outdated
    }

    /// The nodes whose replicas make entries durable much later than the fastest one, or read much more slowly than this
    /// one; only known to a leader. If all followers are late, that is the leader while it tries to hand over, and
    /// otherwise they are.
    pub fn slow_nodes(&self, now: Timestamp, pairs: &Pairs) -> Vec<NodeId> {
        let mut voters: BTreeSet<ReplicaId> = self.slowness.slow_voters(now).collect();
        voters.extend(
            following_voters(&self.raft)
                .filter(|voter| self.disk_of(pairs, *voter).reads_slower_than(pairs.own_disk())),
        );
        if self.slowness.is_remote(now) {
            match self.leadership.handing_over {
                Some(_) => voters.extend([self.id]),
                None => voters.extend(following_voters(&self.raft)),
            }
        }
        voters.into_iter().filter_map(|voter| self.node_of(voter)).collect()
    }

    /// The space that proposed entries need, for which the store has no reservation yet.
    pub fn proposed_blocks(&self) -> u64 {
        self.queue.proposed_blocks()
    }

    pub fn first_uncommitted(&self) -> Option<LogIndex> {
        Some(self.raft.committed().next()).filter(|index| *index <= self.raft.last_index())
    }

    /// The space that a follower needs for the entries that are not committed. It reads all of them.
    pub fn uncommitted_blocks(&self) -> u64 {
        let indexes = (self.raft.committed().next().0..=self.raft.last_index().0).map(LogIndex);
        let needs = indexes.filter_map(|index| match &self.raft.entry(index)?.body {
            Body::Command(command) => Some(S::need(command)),
            Body::Noop | Body::Configuration(_) => None,
        });
        needs.filter(|need| !need.frees_space).map(|need| need.blocks).sum()
    }

    /// Whether the follower has received entries that it has not flushed; only known to a leader.
    pub fn has_unflushed_entries(&self, follower: ReplicaId) -> bool {
        self.raft.status().peers.iter().any(|peer| peer.replica == follower && peer.submitted > peer.flushed)
    }

    /// See [`Raft::withdraw_uncommitted`].
    pub fn withdraw_uncommitted(&mut self, context: &mut Context<'_>) {
        self.call(context, |raft, now, view| raft.withdraw_uncommitted(now, view));
    }

    pub(super) fn disk_of(&self, pairs: &Pairs, replica: ReplicaId) -> DiskTimes {
        self.node_of(replica).and_then(|node| pairs.disk(node)).unwrap_or_default()
    }

    /// Times the voters. Reads wait for the leader's own disk, and every write crosses its own link, so it hands over if
    /// either is slow.
    pub(super) fn watch_slowness(&mut self, context: &mut Context<'_>) {
        if !self.raft.is_leader() {
            return;
        }
        let (now, raft, slowness) = (context.now, &self.raft, &mut self.slowness);
        slowness.on_traffic(context.traffic_bytes);
        let is_measured = slowness.on_flushed(now, raft.id(), |voter| raft.flushed_at(voter));
        // One with a full disk declines entries, and is reported for that.
        let has_space =
            |voter: &ReplicaId| self.membership.directory().get(voter).is_none_or(|node| !context.full.contains(node));
        slowness
            .on_log(now, raft.last_index(), || following_voters(raft).filter(has_space).chain([raft.id()]).collect());
        if is_measured && self.leadership.handing_over.is_none() {
            self.maybe_start_hand_over(context);
        }
        self.continue_hand_over(context);
        if context.pairs.own_disk().reads_slowly && self.slowness.may_transfer_for_reads(now) {
            self.maybe_transfer_for_reads(context);
        }
    }

    fn maybe_start_hand_over(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let is_trial = self.slowness.is_trial_due(now);
        if !is_trial && self.slowness.slow_voters(now).all(|voter| voter != self.id) {
            return;
        }
        // Without one, the next measurement tries again.
        let Some(successor) = self.choose_successor(context, |_| true) else { return };
        if !self.start_transfer(context, successor) {
            return;
        }
        self.leadership.handing_over = Some((successor, now + HAND_OVER_MAX));
        if is_trial {
            self.slowness.on_trial(now);
        }
    }

    /// Starts the next transfer of a slow leader unless one runs, or gives the hand-over up.
    pub(super) fn continue_hand_over(&mut self, context: &mut Context<'_>) {
        let Some((successor, until)) = self.leadership.handing_over else { return };
        let follows = following_voters(&self.raft).any(|voter| voter == successor);
        if until <= context.now || !follows {
            self.leadership.handing_over = None;
        } else {
            self.start_transfer(context, successor);
        }
    }

    fn maybe_transfer_for_reads(&mut self, context: &mut Context<'_>) {
        let own = context.pairs.own_disk();
        let is_faster = |disk: DiskTimes| own.reads_slower_than(disk) && !disk.writes_stall();
        // The first check is cheap, and fails for as long as all disks are slow.
        if self.raft.configuration().replicas().any(|replica| is_faster(self.disk_of(context.pairs, replica)))
            && let Some(successor) = self.choose_successor(context, is_faster)
            && self.start_transfer(context, successor)
        {
            self.slowness.on_transfer_for_reads(context.now);
        }
    }

    /// The voter with the longest log whose disk passes `select`, and which would have no reason to hand over again.
    fn choose_successor(&self, context: &Context<'_>, select: impl Fn(DiskTimes) -> bool) -> Option<ReplicaId> {
        let now = context.now;
        let own = context.pairs.own_disk();
        let is_fit = |voter: &ReplicaId| {
            let disk = self.disk_of(context.pairs, *voter);
            let is_slower = is_late(disk.write, own.write) || disk.reads_slower_than(own);
            let is_reached = self.unreached.get(voter).is_none_or(|at| now.since(*at) >= UNREACHED_FOR);
            let has_space = self.node_of(*voter).is_some_and(|node| !context.full.contains(&node));
            select(disk) && !is_slower && !self.slowness.is_suspect(now, *voter) && is_reached && has_space
        };
        following_voters(&self.raft).filter(is_fit).max_by_key(|voter| self.raft.flushed_at(*voter))
    }

    /// Returns whether a transfer runs now, which may be an earlier one.
    fn start_transfer(&mut self, context: &mut Context<'_>, to: ReplicaId) -> bool {
        let mut result = Err(Refusal::NotLeader { leader: None });
        self.call(context, |raft, now, view| result = raft.transfer(now, view, to));
        matches!(result, Ok(()) | Err(Refusal::Transferring))
    }

    /// This replica is not the leader, or has no lease although its links are not late.
    pub fn propose(&mut self, context: &mut Context<'_>, command: LogCommand) -> Result<Position, Refusal> {
        if self.stopped.is_some() {
            return Err(Refusal::NotLeader { leader: None });
        }
        if self.leadership.handing_over.is_some() && self.raft.is_leader() {
            return Err(Refusal::Transferring);
        }
        let version = S::version(&command);
        if version > self.applied.configuration.version && self.raft.is_leader() {
            return Err(self.raise_version(context, version));
        }
        let need = S::need(&command);
        if need.blocks > 0 && self.raft.is_leader() {
            self.check_space(context, need)?;
        }
        if self.queue.is_stalled() {
            return Err(Refusal::Busy); // The log here is full: the waiting appends come first.
        }
        let mut result = Err(Refusal::NotLeader { leader: None });
        self.call(context, |raft, now, view| result = raft.propose(now, view, command));
        if result.is_ok() {
            self.queue.on_proposed(need.blocks);
        }
        result.map(|index| Position { term: self.raft.term(), index })
    }

    /// Refuses a command for which this disk, or too many of the others, have no space.
    fn check_space(&mut self, context: &mut Context<'_>, need: Need) -> Result<(), Refusal> {
        let space = context.store.space_for(self.group, self.queue.proposed_blocks(), need);
        // Commands that free space are accepted even if disks are full.
        if self.raft.lacks_space() && !need.frees_space {
            return Err(Refusal::DisksFull);
        }
        match space {
            SpaceAvailable::Never if self.yield_to_peer_with_space(context) => Err(Refusal::Transferring),
            SpaceAvailable::Never => Err(Refusal::DisksFull),
            SpaceAvailable::Later => Err(Refusal::Busy),
            SpaceAvailable::Now => Ok(()),
        }
    }

    /// Changes the configuration to allow newer entries; returns why the present command has to wait.
    fn raise_version(&mut self, context: &mut Context<'_>, version: u16) -> Refusal {
        let configuration = Configuration { version, outgoing: Vec::new(), ..self.raft.configuration().clone() };
        match self.propose_configuration(context, configuration) {
            // In progress: `Output::VersionRaised` follows.
            Ok(_) | Err(Refusal::ConfigurationPending | Refusal::Configuration(_)) => Refusal::Busy,
            Err(refusal) => refusal,
        }
    }

    fn propose_configuration(&mut self, context: &mut Context<'_>, new: Configuration) -> Result<LogIndex, Refusal> {
        let mut result = Err(Refusal::NotLeader { leader: None });
        self.call(context, |raft, now, view| result = raft.propose_configuration(now, view, new));
        self.leadership.outdated = match &result {
            Err(Refusal::Outdated { node, .. }) if context.reads.contains_key(node) => Some(*node),
            _ => None,
        };
        result
    }

    /// Requests a linearizable read: `Output::ReadReady` or `ReadFailed` with `token` follows.
    ///
    /// # Errors
    /// This replica does not lead.
    pub fn read(&mut self, context: &mut Context<'_>, token: u64) -> Result<(), Refusal> {
        if self.stopped.is_some() {
            return Err(Refusal::NotLeader { leader: None });
        }
        let mut result = Ok(());
        self.call(context, |raft, now, view| result = raft.read_index(now, view, token));
        result
    }

    /// Brings the group, which this replica must lead, one step closer to having exactly these voters. The caller
    /// repeats the call until it returns [`Change::Done`]; only one change runs at a time, regardless of the caller.
    ///
    /// This replica is not the leader, or has no lease although its links are not late.
    pub fn change_configuration(&mut self, context: &mut Context<'_>, voters: &Directory) -> Result<Change, Refusal> {
        if self.stopped.is_some() || !self.raft.is_leader() {
            return Err(Refusal::NotLeader { leader: self.raft.leader() });
        }
        if !self.raft.is_configuration_final() {
            return Ok(Change::UnderWay);
        }
        let status = self.raft.status();
        let mark = self.leadership.promotion_mark.unwrap_or(status.committed);
        let behind = |member: ReplicaId| {
            if member == self.id {
                return 0;
            }
            let peer = status.peers.iter().find(|peer| peer.replica == member);
            let follows = peer.filter(|peer| peer.reachable && peer.state == ProgressState::Replicate);
            let missing = status.committed.0.saturating_sub(peer.map_or(0, |peer| peer.flushed.0));
            if follows.is_some_and(|peer| peer.flushed >= mark) { 0 } else { missing.max(1) }
        };
        match change::next_step(self.raft.configuration(), voters, behind) {
            change::Step::Nothing => Ok(Change::Done),
            change::Step::Wait { replica, behind } => {
                self.leadership.promotion_mark = Some(status.committed);
                Ok(Change::CatchingUp { replica, behind })
            }
            change::Step::Propose(configuration) => {
                self.leadership.promotion_mark = None;
                self.propose_configuration(context, configuration).map(|_| Change::UnderWay)
            }
        }
    }

    /// As [`Replica::change_configuration`] with the former voters. `None`: it is too late, because `new` has a vote. That and
    /// [`Change::Done`] need a lease, and the caller must serve, or another log might hold a later configuration. The steps
    /// need none: the rebuild of `new` may be what congests the links.
    pub fn cancel_change(
        &mut self,
        context: &mut Context<'_>,
        former_voters: &Directory,
        new: ReplicaId,
    ) -> Result<Option<Change>, Refusal> {
        let mut has_lease = false;
        self.call(context, |raft, now, view| has_lease = raft.has_lease(now, view));
        let is_too_late = self.raft.is_configuration_final() && self.raft.configuration().is_voter(new);
        let change = if is_too_late { None } else { Some(self.change_configuration(context, former_voters)?) };
        if !has_lease && matches!(change, None | Some(Change::Done)) {
            return Err(Refusal::NoLease);
        }
        Ok(change)
    }

    /// The disk stalls or the process shuts down: if this replica leads, transfers the leadership to the voter with the
    /// longest flushed log of those whose disks are faster than `wait`. The call may be repeated.
    pub fn yield_leadership(&mut self, context: &mut Context<'_>, wait: DiskWait) {
        let voters =
            following_voters(&self.raft).filter(|voter| self.disk_of(context.pairs, *voter).is_faster_than(wait));
        let Some(best) = voters.max_by_key(|voter| self.raft.flushed_at(*voter)) else { return };
        // Refused if no peer can take over yet; the shard repeats the call with the next heartbeat.
        self.start_transfer(context, best);
    }

    /// This disk is full and others are not: transfers the leadership to a peer whose disk has space. False if there is
    /// none.
    fn yield_to_peer_with_space(&mut self, context: &mut Context<'_>) -> bool {
        let configuration = self.raft.configuration();
        let has_space = |peer: &PeerStatus| {
            let node = self.membership.directory().get(&peer.replica);
            peer.reachable
                && peer.state == ProgressState::Replicate
                && configuration.is_voter(peer.replica)
                && node.is_some_and(|node| !context.full.contains(node))
        };
        let peers = self.raft.status().peers.into_iter().filter(has_space);
        let Some(best) = peers.max_by_key(|peer| peer.flushed) else { return false };
        self.start_transfer(context, best.replica)
    }

    /// Asks the leader to hand over to this replica, for a client that does not reach the leader. Does nothing if only
    /// the leader's disk has space: it would get the leadership back with the first write.
    pub fn request_leadership(&mut self, context: &mut Context<'_>) {
        let Some(leader) = self.raft.leader().filter(|leader| *leader != self.id) else { return };
        if context.store.is_full() && self.node_of(leader).is_none_or(|node| !context.full.contains(&node)) {
            return;
        }
        self.unreached.retain(|member, _| self.raft.configuration().is_member(*member));
        self.unreached.insert(leader, context.now);
        self.call(context, |raft, _, _| raft.request_transfer());
    }

    /// As [`Replica::hand_over_to`], for a leader that has clients: they wait until the other replica has every entry.
    pub fn hand_over_if_current(&mut self, context: &mut Context<'_>, node: NodeId) {
        let (status, voter) = (self.raft.status(), self.voter_on(node));
        let is_current = |peer: &PeerStatus| {
            peer.flushed.0 + HAND_OVER_BEHIND_MAX >= status.committed.0
                && !self.slowness.is_suspect(context.now, peer.replica)
                && !self.disk_of(context.pairs, peer.replica).reads_slowly
        };
        let is_ready = status.peers.iter().any(|peer| voter == Some(peer.replica) && is_current(peer));
        if is_ready && !context.full.contains(&node) {
            self.hand_over_to(context, node);
        }
    }

    /// Transfers the leadership from this replica to the one on that node, if its log is recent enough; otherwise
    /// nothing changes. Nor does it if that disk stalls: the election would cost seconds, to save a round trip.
    pub fn hand_over_to(&mut self, context: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.voter_on(node) else { return };
        if !self.disk_of(context.pairs, peer).writes_stall() {
            self.start_transfer(context, peer);
        }
    }

    /// A former replica of the node may still be known beside it.
    fn voter_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.peers_on(node).into_iter().find(|peer| self.raft.configuration().is_voter(*peer))
    }
}

/// The other voters that follow the log. One that is probed counts: a slow one misses the deadline of most answers.
fn following_voters(raft: &Raft<LogCommand>) -> impl Iterator<Item = ReplicaId> {
    let peers = raft.status().peers.into_iter();
    let following = peers.filter(|peer| peer.reachable && peer.state != ProgressState::NeedsDelta);
    following.map(|peer| peer.replica).filter(|peer| raft.configuration().is_voter(*peer))
}
