//! The leader's part of the protocol: proposals, lease, reads, transfer; and in `replicating`, replication and commit.

mod replicating;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_types::id::ReplicaId;

use crate::bugs;
use crate::configuration::ConfigurationError;
use crate::effect::Effect;
use crate::entry::{Body, Command, Configuration, Member};
use crate::liveness::Liveness;
use crate::liveness::disk_times::vote_wait;
use crate::log::entry_bytes;
use crate::message::MessageBody;
use crate::pace::Pace;
use crate::progress::{Progress, ProgressState};
use crate::raft::{Raft, Retiring, State};
use crate::refusal::Refusal;
use holdfast_types::log::{LogIndex, Term};
use holdfast_types::time::Timestamp;

pub(crate) use replicating::Reply;

/// Proposals are refused while this many bytes or more are not yet committed.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;
/// The largest number of reads that wait for a round; further reads are refused.
const READS_PENDING_MAX: usize = 4096;
/// For how many leases a leader without a quorum keeps trying to reach one before it steps down.
const QUORUM_PATIENCE_LEASES: u32 = 4;
/// How often in a row that time starts again while the answers of a quorum wait behind entries: ten seconds in all.
const QUORUM_EXTENSIONS_MAX: u32 = 7;
/// The same while they answer heartbeats late: two minutes, in which a window of entries passes at 600 kbit/s.
const LATE_EXTENSIONS_MAX: u32 = 100;
/// For how many leases a leadership transfer may take.
const TRANSFER_LEASES: u32 = 2;
/// The first wait for an overdue answer is half a lease; further waits double up to this many half leases.
const RESEND_BACKOFF_MAX: u32 = 8;

/// What only a leader knows. Created when an election is won, dropped when the replica stops leading.
#[derive(Debug)]
pub(crate) struct Leading {
    /// Index of this term's first entry. Entries of older terms commit only together with it. Never changes.
    pub(crate) first: LogIndex,
    /// True once the entry at `first` is committed and durable here: this replica then serves requests. Never reset.
    pub(crate) serving: bool,
    /// Every other member of the configuration in force; changes when a configuration is appended.
    /// They are boxed, because the smallest map has eleven places.
    pub(crate) peers: BTreeMap<ReplicaId, Box<Progress>>,
    /// Number of the newest round. Appends of a round are sent after all requests that asked for it, so an answer
    /// confirms that this replica still led when those requests arrived.
    round: u64,
    /// A read or an expired lease asked for a new round, which starts at the next `replicate`.
    round_requested: bool,
    /// Reads that wait until a quorum has confirmed their round; the rounds rise.
    reads: VecDeque<PendingRead>,
    /// The leadership transfer in progress; proposals are refused meanwhile.
    transfer: Option<Transfer>,
    /// A follower's request for the leadership is ignored before this time, so that requests cannot keep the group
    /// electing or refusing proposals: for the patience of a quorum after the election, and after each request.
    requests_from: Timestamp,
    /// True once the lease was given up in favour of a transfer target: another leader may be elected without waiting
    /// for it. This term has no lease again.
    renounced: bool,
    /// When the lease ends, as computed by the last `lease_holds`; `None` without a lease.
    pub(crate) lease_until: Option<Timestamp>,
    /// This replica steps down at this time unless it has a lease by then. Set when the quorum is in doubt.
    check_quorum_at: Option<Timestamp>,
    /// How often that time was extended since this leader last had a lease at it: for answers behind entries, and for
    /// late answers. The first wait follows the second when a link recovers, so each has its own limit.
    quorum_extensions: u32,
    late_extensions: u32,
    /// A distrusted voter without which this leader had no quorum at its election. Never changes.
    abstaining: Option<ReplicaId>,
    /// When idle followers are notified of a commit that no append has carried to them yet.
    notice_at: Option<Timestamp>,
    /// Bytes of the entries that are proposed and not yet committed.
    uncommitted_bytes: usize,
    /// Throttles proposals while a peer catches up.
    pace: Pace,
}

/// A linearizable read that waits for confirmation of the leadership.
#[derive(Debug)]
struct PendingRead {
    token: u64,
    index: LogIndex,
    round: u64,
}

/// A leadership transfer to the voter `to`, which fails at `until`. `notified`: the target was asked to stand for election,
/// so the lease has been given up.
#[derive(Debug)]
struct Transfer {
    to: ReplicaId,
    began: Timestamp,
    until: Timestamp,
    notified: bool,
}

impl Leading {
    pub(crate) fn new(
        first: LogIndex,
        uncommitted_bytes: usize,
        check_quorum_at: Timestamp,
        abstaining: Option<ReplicaId>,
    ) -> Leading {
        Leading {
            first,
            serving: false,
            peers: BTreeMap::new(),
            round: 0,
            round_requested: false,
            reads: VecDeque::new(),
            transfer: None,
            requests_from: check_quorum_at,
            renounced: false,
            lease_until: None,
            check_quorum_at: Some(check_quorum_at),
            quorum_extensions: 0,
            late_extensions: 0,
            abstaining,
            notice_at: None,
            uncommitted_bytes,
            pace: Pace::default(),
        }
    }

    /// Whether the voter that this leader needs for a quorum is still catching up. That may take long, and would begin
    /// again with every new leader.
    fn is_healing_voter(&self) -> bool {
        !self.serving && self.abstaining.and_then(|voter| self.peers.get(&voter)).is_some_and(|peer| peer.reachable)
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let transfer = self.transfer.as_ref().map(|transfer| transfer.until);
        let own = [self.check_quorum_at, self.notice_at, transfer, self.pace.deadline()].into_iter().flatten();
        own.chain(self.peers.values().filter_map(|progress| progress.resend_at)).min()
    }
}

impl<C: Command> Raft<C> {
    /// Appends a command and returns its index. The entry keeps this index if this replica leads until the entry is
    /// committed.
    pub fn propose(&mut self, now: Timestamp, liveness: &mut dyn Liveness, command: C) -> Result<LogIndex, Refusal> {
        self.now = now;
        self.must_lead(liveness)?;
        if let State::Leader(leading) = &mut self.state
            && !leading.pace.admits(now)
        {
            return Err(Refusal::Busy);
        }
        let index = self.append(Body::Command(command));
        let bytes = self.log.entry(index).map_or(0, entry_bytes);
        if let State::Leader(leading) = &mut self.state {
            leading.uncommitted_bytes += bytes;
            leading.pace.on_taken(now, bytes);
        }
        Ok(index)
    }

    /// Reports progress of a peer that catches up by a transfer outside the log and could not finish without help.
    /// Proposals are then throttled to half of the rate at which these `bytes` are transferred, or to a minimum rate
    /// where `bytes` is zero.
    pub fn pace(&mut self, now: Timestamp, bytes: usize) {
        if let State::Leader(leading) = &mut self.state {
            leading.pace.on_progress(now, bytes);
        }
    }

    /// Starts a joint change to `new`, whose `outgoing` must be empty; the leader finishes the change by itself.
    pub fn propose_configuration(
        &mut self,
        now: Timestamp,
        liveness: &mut dyn Liveness,
        new: Configuration,
    ) -> Result<LogIndex, Refusal> {
        self.now = now;
        self.must_lead(liveness)?;
        new.validate()?;
        let current = self.configuration();
        if new.is_joint() {
            return Err(ConfigurationError::Joint.into());
        }
        let State::Leader(leading) = &self.state else { unreachable!("leads") };
        let pending = self.log.configuration_index() > self.committed || current.is_joint();
        if pending || self.committed < leading.first {
            return Err(Refusal::ConfigurationPending);
        }
        if new == *current {
            return Err(ConfigurationError::Unchanged.into());
        }
        if new.version < current.version {
            return Err(ConfigurationError::Version.into());
        }
        // Present members were checked when the version was raised, and may be permanently unreachable.
        let asked = |member: &&Member| new.version > current.version || !current.is_member(member.replica);
        if let Some(outdated) =
            new.members.iter().filter(asked).find(|member| liveness.reads(member.node) < new.version)
        {
            return Err(Refusal::Outdated { node: outdated.node, version: new.version });
        }
        // Where only the version changes, the voters stay the same and no joint configuration is needed.
        let outgoing = if new.members == current.members && new.min_data == current.min_data {
            Vec::new()
        } else {
            current.members.clone()
        };
        let index = self.append(Body::Configuration(Configuration { outgoing, ..new }));
        self.update_peers(liveness);
        Ok(index)
    }

    /// Requests an index that covers every write acknowledged before. `ReadReady` follows immediately under a lease,
    /// otherwise after a round in which a quorum confirmed this leader.
    pub fn read_index(&mut self, now: Timestamp, liveness: &mut dyn Liveness, token: u64) -> Result<(), Refusal> {
        self.now = now;
        if !self.is_leader() {
            return Err(Refusal::NotLeader { leader: self.leader });
        }
        let lease = self.lease_holds(liveness) || bugs::LEASE_NOT_CHECKED.is_planted();
        let committed = self.committed;
        if !lease {
            self.seek_quorum();
        }
        let State::Leader(leading) = &mut self.state else { unreachable!("leads") };
        // All entries of older terms lie below the first entry of this term, whether they are known to be committed or
        // not.
        let index = committed.max(leading.first);
        if lease {
            self.effects.push(Effect::ReadReady { token, index });
            return Ok(());
        }
        if leading.reads.len() >= READS_PENDING_MAX {
            return Err(Refusal::Busy);
        }
        leading.reads.push_back(PendingRead { token, index, round: leading.round + 1 });
        self.complete_reads();
        Ok(())
    }

    /// Whether no other replica can lead now. If that is not proven, it asks the voters, for a later call.
    pub fn has_lease(&mut self, now: Timestamp, liveness: &mut dyn Liveness) -> bool {
        self.now = now;
        let has_lease = self.lease_holds(liveness) || self.is_leader() && bugs::LEASE_NOT_CHECKED.is_planted();
        if !has_lease && self.is_leader() {
            self.seek_quorum();
        }
        has_lease
    }

    /// Transfers leadership to `to` once it has every entry. Proposals are refused until the transfer has succeeded or
    /// failed. If it fails after the lease was given up, this replica stands for election again, because its old lease
    /// cannot be renewed.
    pub fn transfer(&mut self, now: Timestamp, liveness: &mut dyn Liveness, to: ReplicaId) -> Result<(), Refusal> {
        self.now = now;
        let _ = liveness;
        let fit = self.configuration().is_voter(to);
        let until = now + self.options.lease * TRANSFER_LEASES;
        let leader = self.leader;
        let State::Leader(leading) = &mut self.state else {
            return Err(Refusal::NotLeader { leader });
        };
        if leading.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        let near = leading
            .peers
            .get(&to)
            .is_some_and(|progress| progress.reachable && progress.proven_state() == ProgressState::Replicate);
        if !fit || !near {
            return Err(Refusal::UnfitTarget);
        }
        if let Some(progress) = leading.peers.get_mut(&to) {
            // Otherwise the target reports the last entries only with its flush, which may outlast the transfer.
            progress.check_due |= progress.has_in_flight();
        }
        leading.transfer = Some(Transfer { to, began: now, until, notified: false });
        self.maybe_notify_successor();
        Ok(())
    }

    /// Asks the leader to transfer the leadership to this replica, if it could stand for election. No answer follows.
    pub fn request_transfer(&mut self) {
        if let Some(leader) = self.leader.filter(|_| !self.is_leader() && self.can_stand()) {
            self.send(leader, MessageBody::TransferRequest);
        }
    }

    pub(crate) fn on_transfer_request(&mut self, liveness: &mut dyn Liveness, from: ReplicaId, term: Term) {
        let (now, patience) = (self.now, self.quorum_patience());
        let State::Leader(leading) = &mut self.state else { return };
        if term == self.hard_state.term && now >= leading.requests_from {
            leading.requests_from = now + patience;
            // If it is refused, the follower is asked again, or another one.
            let _ = self.transfer(now, liveness, from);
        }
    }

    pub(crate) fn on_leader_deadline(&mut self, liveness: &mut dyn Liveness) {
        let now = self.now;
        let lease = self.lease_holds(liveness);
        let next_check_at = now + self.quorum_patience();
        let is_late = !lease && self.is_quorum_late(liveness);
        let is_behind_entries = !lease && self.is_quorum_behind_entries(liveness);
        let is_quorum_reachable = self.is_quorum_reachable();
        self.maybe_extend_transfer(liveness);
        let State::Leader(leading) = &mut self.state else { return };
        for progress in leading.peers.values_mut() {
            if progress.resend_at.is_some_and(|at| at <= now) {
                progress.on_silence();
            }
        }
        let check = leading.check_quorum_at.is_some_and(|at| at <= now);
        if check {
            leading.check_quorum_at = None;
        }
        leading.pace.on_deadline(now);
        let transfer =
            leading.transfer.as_ref().filter(|transfer| transfer.until <= now).map(|transfer| transfer.notified);
        match transfer {
            Some(true) => {
                // The target may still be elected because the lease was renounced, so this term cannot have a lease
                // again. The next term can, and only one of the two replicas wins it.
                self.become_follower(liveness, self.term(), None);
                self.on_election_deadline(liveness);
            }
            Some(false) => leading.transfer = None,
            None if check && !lease && leading.is_healing_voter() => leading.check_quorum_at = Some(next_check_at),
            None if check && is_late && leading.late_extensions < LATE_EXTENSIONS_MAX => {
                leading.late_extensions += 1;
                leading.check_quorum_at = Some(next_check_at);
            }
            None if check && is_behind_entries && leading.quorum_extensions < QUORUM_EXTENSIONS_MAX => {
                leading.quorum_extensions += 1;
                leading.check_quorum_at = Some(next_check_at);
            }
            None if check && !lease => self.become_follower(liveness, self.term(), None),
            None if check => {
                leading.quorum_extensions = 0;
                leading.late_extensions = 0;
                // The lease may rest on the last promise of a lost node, and nothing would wake an idle leader again.
                leading.check_quorum_at = (!is_quorum_reachable).then_some(next_check_at);
            }
            None => {}
        }
    }

    fn is_quorum_reachable(&self) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let is_reachable =
            |voter| leading.peers.get(&voter).map_or(voter == self.options.id, |progress| progress.reachable);
        self.configuration().agreed(is_reachable)
    }

    /// Whether the nodes of a quorum answer heartbeats, and entries are on the way to those whose present support epoch
    /// this leader does not know. Their answers will renew the lease.
    fn is_quorum_behind_entries(&self, liveness: &dyn Liveness) -> bool {
        self.configuration().agreed(|voter| self.will_support(liveness, voter))
            && !bugs::BUSY_LINK_ENDS_LEADERSHIP.is_planted()
    }

    /// Whether a quorum needs nodes that answer late. A successor may have no better links, and its clients would send all
    /// their writes again.
    fn is_quorum_late(&self, liveness: &dyn Liveness) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let answers_late =
            |voter| leading.peers.contains_key(&voter) && liveness.answers_late(voter) && !liveness.is_suspected(voter);
        leading.peers.keys().any(|peer| answers_late(*peer))
            && self.configuration().agreed(|voter| answers_late(voter) || self.will_support(liveness, voter))
    }

    fn will_support(&self, liveness: &dyn Liveness, voter: ReplicaId) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let Some(progress) = leading.peers.get(&voter) else { return voter == self.options.id };
        let Some((epoch, until)) = liveness.supported_by(voter) else { return false };
        until > self.now && progress.reachable && (progress.epoch == Some(epoch) || progress.has_in_flight())
    }

    /// The target of a transfer asks for votes when its own is durable. This leader does not compete with it before
    /// that, unless a quorum has faster disks.
    fn maybe_extend_transfer(&mut self, liveness: &dyn Liveness) {
        let quorum_time = self.quorum_write_time(liveness);
        let State::Leader(leading) = &mut self.state else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        let to = transfer.to;
        let wait = vote_wait(liveness.write_time(to).unwrap_or_default().min(quorum_time));
        if transfer.notified && transfer.until <= self.now && self.now < transfer.began + wait {
            transfer.until = self.now + self.options.lease;
            self.send(to, MessageBody::TransferNow);
        }
    }

    pub(crate) fn on_follower_suspected(&mut self, peer: ReplicaId) {
        let State::Leader(leading) = &mut self.state else { return };
        if let Some(progress) = leading.peers.get_mut(&peer) {
            progress.ask_again();
            progress.reachable = false;
            self.await_quorum();
        }
    }

    pub(crate) fn on_follower_connected(&mut self, peer: ReplicaId) {
        let State::Leader(leading) = &mut self.state else { return };
        if let Some(progress) = leading.peers.get_mut(&peer) {
            progress.reachable = true;
            progress.delta_raised = false;
            progress.on_heard();
            progress.ask_again();
        }
    }

    /// Sends an append to a peer that does not seem to hear this leader.
    pub(crate) fn remind(&mut self, peer: ReplicaId) {
        let State::Leader(leading) = &mut self.state else { return };
        if let Some(progress) = leading.peers.get_mut(&peer)
            && (progress.resend_at.is_none() || !progress.reachable)
        {
            progress.reachable = true;
            progress.ask_again();
        }
    }

    /// Whether this leader has a lease, so that no other replica can have been elected by now.
    pub(crate) fn lease_holds(&mut self, liveness: &dyn Liveness) -> bool {
        let own = self.options.id;
        let State::Leader(leading) = &mut self.state else { return false };
        let until = self.log.configuration().agreed(|voter| {
            if voter == own {
                return Timestamp(u64::MAX);
            }
            let notified = leading.peers.get(&voter).and_then(|progress| progress.epoch);
            match liveness.supported_by(voter) {
                Some((epoch, until)) if notified == Some(epoch) => until,
                _ => Timestamp::ZERO,
            }
        });
        leading.lease_until = (!leading.renounced && until > self.now).then_some(until);
        leading.lease_until.is_some()
    }

    pub(crate) fn quorum_patience(&self) -> Duration {
        self.options.lease * QUORUM_PATIENCE_LEASES
    }

    /// The other replicas in the configuration in force that pass `select`, each once.
    pub(crate) fn others(&self, select: impl Fn(&Configuration, ReplicaId) -> bool) -> Vec<ReplicaId> {
        let configuration = self.log.configuration();
        let mut others: Vec<ReplicaId> = configuration
            .replicas()
            .filter(|replica| *replica != self.options.id && select(configuration, *replica))
            .collect();
        others.sort_unstable();
        others.dedup();
        others
    }

    /// Stops leading without a chance to stand again, and asks the other voters to stand.
    pub(crate) fn retire(&mut self, liveness: &mut dyn Liveness) {
        if let State::Leader(leading) = &mut self.state {
            leading.notice_at = Some(self.now);
        }
        self.replicate();
        let State::Leader(leading) = &self.state else { return };
        let mut successors: Vec<(bool, LogIndex, ReplicaId)> = leading
            .peers
            .iter()
            .filter(|(replica, _)| self.log.configuration().is_voter(**replica))
            .map(|(replica, progress)| (progress.reachable, progress.submitted, *replica))
            .collect();
        successors.sort_by(|a, b| b.cmp(a));
        self.become_follower(liveness, self.term(), None);
        self.ask_successors(successors.into_iter().map(|(_, _, replica)| replica).collect());
    }

    /// Asks these voters in turn to stand, until a later term is heard of.
    pub(crate) fn ask_successors(&mut self, successors: Vec<ReplicaId>) {
        if !successors.is_empty() {
            self.retiring = Some(Retiring { successors, asked: 0, next_at: self.now });
            self.ask_successor();
        }
    }

    pub(crate) fn ask_successor(&mut self) {
        let (first, most) = resend_waits(self.options.lease);
        let Some(retiring) = &mut self.retiring else { return };
        let to = retiring.successors[retiring.asked % retiring.successors.len()];
        let wait = first.saturating_mul(1 << retiring.asked.min(8)).min(most);
        retiring.asked += 1;
        retiring.next_at = self.now + wait;
        self.send(to, MessageBody::TransferNow);
    }

    /// Reports what ended with the leadership of `term`.
    pub(crate) fn lost_leadership(&mut self, leading: Leading, term: Term) {
        self.effects.push(Effect::LostLeadership(term));
        for read in leading.reads {
            self.effects.push(Effect::ReadFailed { token: read.token });
        }
    }

    fn complete_reads(&mut self) {
        let own = self.options.id;
        let State::Leader(leading) = &mut self.state else { return };
        let confirmed = self.log.configuration().agreed(|voter| {
            if voter == own {
                return u64::MAX;
            }
            leading.peers.get(&voter).map_or(0, |progress| progress.round_acknowledged)
        });
        while leading.reads.front().is_some_and(|read| read.round <= confirmed) {
            let PendingRead { token, index, .. } = leading.reads.pop_front().expect("checked above");
            self.effects.push(Effect::ReadReady { token, index });
        }
    }

    fn maybe_notify_successor(&mut self) {
        let last = self.log.last().index;
        let State::Leader(leading) = &mut self.state else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        let to = transfer.to;
        match leading.peers.get(&to) {
            None => leading.transfer = None,
            Some(progress) if !transfer.notified && progress.submitted == last => {
                transfer.notified = true;
                leading.renounced = true;
                leading.lease_until = None;
                self.send(to, MessageBody::TransferNow);
            }
            Some(_) => {}
        }
    }

    fn must_lead(&mut self, liveness: &mut dyn Liveness) -> Result<(), Refusal> {
        let leader = self.leader;
        let State::Leader(leading) = &self.state else {
            return Err(Refusal::NotLeader { leader });
        };
        if leading.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        if leading.uncommitted_bytes >= UNCOMMITTED_BYTES_MAX {
            return Err(Refusal::Busy);
        }
        if !self.lease_holds(liveness) {
            self.seek_quorum();
            // Late answers renew no lease, and still commit entries.
            if !self.is_quorum_late(liveness) {
                return Err(Refusal::NoLease);
            }
        }
        Ok(())
    }

    /// Starts a round: the answers renew the epochs that the lease relies on, and confirm reads.
    fn seek_quorum(&mut self) {
        self.await_quorum();
        if let State::Leader(leading) = &mut self.state {
            leading.round_requested = true;
        }
    }

    /// Starts the time after which this leader steps down without a lease, unless it already runs.
    fn await_quorum(&mut self) {
        let at = self.now + self.quorum_patience();
        if let State::Leader(leading) = &mut self.state {
            leading.check_quorum_at = leading.check_quorum_at.or(Some(at));
        }
    }
}

/// The first and the longest wait for an answer.
fn resend_waits(lease: Duration) -> (Duration, Duration) {
    (lease / 2, lease / 2 * RESEND_BACKOFF_MAX)
}
