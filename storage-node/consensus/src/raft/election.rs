//! Elections: candidacies, votes, and the guard that keeps a lease valid.
//!
//! A lease is safe because every vote that could end it has to pass the voter's guard. A leader counts a peer's promise
//! only in the epoch that the peer sent in a reply of the leader's own term. A peer sends such a reply only while it
//! follows, so from then on its guard lasts until the promise ends, and a peer that stops following raises the epoch. A
//! replica that restarted does not know what it promised, and grants no vote for one lease. A `transfer` request passes
//! both checks, because it states that the leader of the previous term has permanently given up its lease. Candidates
//! set it only for the term directly after that leader's; the leases of still older leaders had ended when that leader
//! was elected.
//!
//! An election takes a flush at the candidate and then one at the voters. No replica that takes part in it starts the
//! next one before the disks have had the time for that. A candidate also waits for votes on links that are late.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_types::id::ReplicaId;

use crate::bugs;
use crate::effect::Effect;
use crate::entry::{Body, Command, Configuration, Entry};
use crate::liveness::Liveness;
use crate::liveness::disk_times::vote_wait;
use crate::message::MessageBody;
use crate::raft::leading::Leading;
use crate::raft::{Options, Raft, State};
use crate::status::DroppedTail;
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::Timestamp;

/// Waits between candidacies double from half a lease up to this many half leases.
const ELECTION_BACKOFF_MAX: u32 = 8;

/// A candidate waits for votes on late links for this many leases beyond [`candidacy_max`].
const LATE_VOTES_LEASES: u32 = 8;

/// A follower that is asked for its vote doubts its leader after this many leases without a message from it. An idle
/// leader sends nothing, so neither the request nor the silence alone is a reason.
const SILENCE_LEASES: u32 = 4;

/// What a voter has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Granted,
    /// Granted, see `doubts`.
    Doubtful,
    Rejected,
}

/// The votes of one candidacy or pre-vote.
#[derive(Debug)]
pub(crate) struct Ballot {
    granted: BTreeSet<ReplicaId>,
    /// The other voters whose votes are doubtful.
    doubtful: BTreeSet<ReplicaId>,
    rejected: BTreeSet<ReplicaId>,
    /// A distrusted voter: the candidate wins without it if all other voters grant their votes.
    abstaining: Option<ReplicaId>,
    /// Votes that are complete only after this time have to be confirmed: the healing of a replica that may have
    /// forgotten its vote relies on it.
    until: Timestamp,
    /// The voters that are asked to confirm their votes. From then on, `granted` has only those that did.
    confirming: Option<BTreeSet<ReplicaId>>,
    /// The previous leader has given up its lease.
    transfer: bool,
}

impl Ballot {
    fn new(until: Timestamp, transfer: bool) -> Ballot {
        Ballot {
            granted: BTreeSet::new(),
            doubtful: BTreeSet::new(),
            rejected: BTreeSet::new(),
            abstaining: None,
            until,
            confirming: None,
            transfer,
        }
    }
}

/// The longest time in which votes elect a candidate without a confirmation. It is the same in all versions, because
/// distrusted replicas wait for it.
pub(crate) fn candidacy_max(options: &Options) -> Duration {
    options.lease / 2 * ELECTION_BACKOFF_MAX + options.election_jitter
}

impl<C: Command> Raft<C> {
    pub(crate) fn on_vote(
        &mut self,
        liveness: &mut dyn Liveness,
        from: ReplicaId,
        term: Term,
        pre: bool,
        last: Position,
        transfer: bool,
    ) {
        if self.is_leader() && (pre || self.lease_holds(liveness)) {
            // The candidate does not hear this leader.
            self.remind(from);
            return;
        }
        if term < self.term() || (pre && term == self.term()) {
            self.send(from, MessageBody::VoteReply { pre, granted: false });
            return;
        }
        if pre && self.guard.is_some_and(|guard| guard.leader == from && guard.until.is_none()) {
            // A leader does not ask for votes, so this one has restarted. It may not win again, because its log may now
            // be shorter.
            self.doubt_leader(liveness);
        }
        if !self.may_vote() {
            return self.maybe_abstain(from, term, pre, last);
        }
        if !transfer && self.vote_allowed_at(liveness, from) > self.now {
            self.maybe_doubt_leader(liveness, from);
            return;
        }
        let up_to_date = last >= self.log.last().max(self.forgotten);
        let lacks_only_lost_entries = !up_to_date && last >= self.log.last();
        if lacks_only_lost_entries && self.is_needed_for_quorum() && !bugs::LOST_END_BLOCKS_PAIR.is_planted() {
            // Nobody else may ever have had them. If all other voters elect the candidate, none of them is committed.
            return self.maybe_abstain(from, term, pre, last);
        }
        if pre {
            let answered = if up_to_date { term } else { self.term() };
            self.send_in_term(from, answered, self.vote_reply(liveness, from, last, pre, up_to_date));
            return;
        }
        if term > self.term() {
            self.become_follower(liveness, term, None);
            if transfer {
                self.guard = None;
            }
        }
        let free = self.leader.is_none() && self.hard_state.vote.is_none_or(|vote| vote == from);
        let granted = free && up_to_date;
        if granted && self.hard_state.vote.is_none() {
            let mut hard_state = self.hard_state;
            hard_state.vote = Some(from);
            self.save_hard_state(hard_state);
            self.leave_candidacy();
            self.arm_election_again();
        }
        self.send(from, self.vote_reply(liveness, from, last, pre, granted));
    }

    pub(crate) fn on_vote_reply(
        &mut self,
        liveness: &mut dyn Liveness,
        from: ReplicaId,
        term: Term,
        pre: bool,
        verdict: Verdict,
    ) {
        let granted = verdict != Verdict::Rejected;
        let asked = Term(self.term().0 + u64::from(pre));
        let answered = if pre && granted { asked } else { self.term() };
        if term > answered {
            // A granted pre-vote carries the requested term, which possibly no replica has entered.
            if !(pre && granted) {
                self.become_follower(liveness, term, None);
            }
            return;
        }
        if term < answered {
            return;
        }
        let ballot = match &mut self.state {
            State::PreCandidate(ballot) if pre => ballot,
            State::Candidate(ballot) if !pre && ballot.confirming.is_none() => ballot,
            _ => return,
        };
        ballot.count(from, granted);
        if verdict == Verdict::Doubtful {
            ballot.doubtful.insert(from);
        }
        self.count_votes(liveness);
    }

    pub(crate) fn on_abstention(&mut self, liveness: &mut dyn Liveness, from: ReplicaId, term: Term, pre: bool) {
        // A voter that was about to be the only one may have gone on alone, and forgotten it.
        let counts = self.configuration().is_voter(from) && !self.configuration().will_be_sole_voter(from);
        if term != Term(self.term().0 + u64::from(pre)) || !counts {
            return;
        }
        match &mut self.state {
            State::PreCandidate(ballot) if pre => ballot.abstaining = Some(from),
            State::Candidate(ballot) if !pre => ballot.abstaining = Some(from),
            _ => return,
        }
        self.count_votes(liveness);
    }

    pub(crate) fn on_confirm_vote(&mut self, from: ReplicaId, term: Term) {
        if self.may_vote() && term == self.term() && self.hard_state.vote == Some(from) {
            self.send(from, MessageBody::VoteConfirmed);
        }
    }

    pub(crate) fn on_vote_confirmed(&mut self, liveness: &mut dyn Liveness, from: ReplicaId, term: Term) {
        if term == self.term()
            && let State::Candidate(ballot) = &mut self.state
            && ballot.confirming.as_ref().is_some_and(|voters| voters.contains(&from))
        {
            ballot.count(from, true);
            self.count_votes(liveness);
        }
    }

    pub(crate) fn on_transfer_now(&mut self, liveness: &mut dyn Liveness, from: ReplicaId, term: Term) {
        let from_leader =
            term > self.term() || (term == self.term() && self.leader.is_none_or(|leader| leader == from));
        if !from_leader || self.is_leader() {
            return;
        }
        if term > self.term() {
            self.become_follower(liveness, term, None);
        }
        self.leader_renounced = true;
        if !matches!(self.state, State::Candidate(_)) && self.can_stand() {
            self.stand(liveness, true);
        }
    }

    pub(crate) fn on_election_deadline(&mut self, liveness: &mut dyn Liveness) {
        self.election_at = None;
        if self.recalls() {
            self.arm_election_again();
            self.election_tries = self.election_tries.saturating_add(1);
            return self.recall(None);
        }
        if !self.can_stand() {
            return;
        }
        let allowed = self.vote_allowed_at(liveness, self.options.id);
        if allowed > self.now && !self.leader_renounced {
            self.arm_election(allowed);
            return;
        }
        let awaits_disks = self.election_awaits_disks(liveness) && !bugs::ELECTION_IGNORES_DISKS.is_planted();
        if awaits_disks || self.candidacy_awaits_late_links(liveness) {
            if !self.awaits_hard_state_flush() {
                self.ask_for_votes();
            }
            self.arm_election_again();
            self.election_tries = self.election_tries.saturating_add(1);
            return;
        }
        let mut ballot = Ballot::new(self.now + candidacy_max(&self.options), self.leader_renounced);
        ballot.granted.insert(self.options.id);
        assert!(!self.is_leader(), "a leader steps down before it stands");
        self.state = State::PreCandidate(ballot);
        self.ask_for_votes();
        self.arm_election_again();
        self.election_tries = self.election_tries.saturating_add(1);
        self.count_votes(liveness);
    }

    /// A candidate's vote for itself counts once that vote is durable.
    pub(crate) fn count_own_vote(&mut self, liveness: &mut dyn Liveness) {
        let durable = self.hard_state_sequence <= self.log.persisted();
        let own = self.options.id;
        if let State::Candidate(ballot) = &mut self.state
            && durable
        {
            ballot.count(own, true);
            self.count_votes(liveness);
        }
    }

    /// Whether the state of this replica lets it ask for votes, regardless of promises to other leaders.
    pub(crate) fn can_stand(&self) -> bool {
        self.is_whole() && self.could_lead()
    }

    /// Whether this replica could lead, regardless of its log. A voter that is about to leave the group could: if only
    /// this replica has the entry that removes it, and its vote is needed without that entry, no other replica can be
    /// elected.
    pub(crate) fn could_lead(&self) -> bool {
        let index = self.log.configuration_index();
        let before = LogIndex(index.0.saturating_sub(1));
        let leaving = index > self.committed && self.log.configuration_at(before).is_voter(self.options.id);
        !self.failed && !self.installing && (self.configuration().is_voter(self.options.id) || leaving)
    }

    /// Schedules an election at `at` plus a random delay, unless a leader is heard before.
    pub(crate) fn arm_election(&mut self, at: Timestamp) {
        let jitter = self.random.below(self.options.election_jitter);
        self.election_at = (self.can_stand() || self.recalls()).then(|| at.max(self.now) + jitter);
    }

    /// Schedules the next attempt after a candidacy or a vote; the wait leaves time for the winner.
    pub(crate) fn arm_election_again(&mut self) {
        let backoff = (1 << self.election_tries.min(16)).min(ELECTION_BACKOFF_MAX);
        self.arm_election(self.now + self.options.lease / 2 * backoff);
    }

    /// The time that the fastest quorum needs for a write; zero if too many voters are silent.
    pub(crate) fn quorum_write_time(&self, liveness: &dyn Liveness) -> Duration {
        let fastest = self.configuration().agreed(|voter| liveness.write_time(voter).map(Reverse));
        fastest.map_or(Duration::ZERO, |Reverse(time)| time)
    }

    /// Whether the election of this term may still succeed when flushes complete.
    fn election_awaits_disks(&self, liveness: &dyn Liveness) -> bool {
        if self.awaits_hard_state_flush() {
            return true;
        }
        if let State::Candidate(ballot) = &self.state
            && !ballot.rejected.is_empty()
            && !self.may_still_win(liveness, ballot)
        {
            return false;
        }
        // Disks that were idle do not know yet that they have become as slow as this one.
        let own = liveness.write_time(self.options.id).unwrap_or_default();
        let wait = vote_wait(self.quorum_write_time(liveness).max(own));
        self.leader.is_none() && self.hard_state_flushed_at.is_some_and(|at| self.now < at + wait)
    }

    /// Whether votes may be on their way. The next candidacy would discard them, and its own would be as late.
    fn candidacy_awaits_late_links(&self, liveness: &dyn Liveness) -> bool {
        let State::Candidate(ballot) = &self.state else { return false };
        let may_vote =
            |voter| ballot.awaits(voter) && ballot.abstaining != Some(voter) && !liveness.is_suspected(voter);
        let is_late = |voter| may_vote(voter) && liveness.answers_late(voter);
        self.now < ballot.until + self.options.lease * LATE_VOTES_LEASES
            && self.may_still_win(liveness, ballot)
            && self.others(Configuration::is_voter).into_iter().any(is_late)
    }

    fn may_still_win(&self, liveness: &dyn Liveness, ballot: &Ballot) -> bool {
        self.configuration().agreed(|voter| !ballot.rejected.contains(&voter) && !liveness.is_suspected(voter))
    }

    /// The time from which a vote for `candidate` breaks no promise: immediately if the promise was made to `candidate`
    /// itself.
    fn vote_allowed_at(&self, liveness: &dyn Liveness, candidate: ReplicaId) -> Timestamp {
        let promised = match &self.guard {
            Some(guard) if guard.leader != candidate => {
                guard.until.unwrap_or_else(|| liveness.promised_to(guard.leader))
            }
            _ => Timestamp::ZERO,
        };
        if bugs::BOOTED_VOTER_VOTES.is_planted() {
            return promised;
        }
        promised.max(self.boot_wait_until)
    }

    /// The leader's node is alive, yet another voter asks for votes: the leader's replica on that node may no longer
    /// run. A leader that still runs answers the new support epoch with an append.
    fn maybe_doubt_leader(&mut self, liveness: &mut dyn Liveness, asking: ReplicaId) {
        let silent = self.now.since(self.leader_heard_at) >= self.options.lease * SILENCE_LEASES;
        let follows = self.guard.is_some_and(|guard| guard.until.is_none());
        if silent && follows && self.configuration().is_voter(asking) {
            self.doubt_leader(liveness);
        }
    }

    /// Starts a real candidacy, in the next term.
    fn stand(&mut self, liveness: &mut dyn Liveness, transfer: bool) {
        self.stop_following(liveness);
        if transfer {
            self.guard = None;
        }
        self.leave_candidacy();
        self.enter_term(Term(self.term().0 + 1), Some(self.options.id));
        self.state = State::Candidate(Ballot::new(self.now + candidacy_max(&self.options), transfer));
        self.ask_for_votes();
        self.arm_election_again();
    }

    fn leave_candidacy(&mut self) {
        assert!(!self.is_leader(), "a leader steps down before it stands");
        self.state = State::Follower;
    }

    /// Asks the voters whose answers the ballot lacks.
    fn ask_for_votes(&mut self) {
        let (pre, ballot) = match &self.state {
            State::PreCandidate(ballot) => (true, ballot),
            State::Candidate(ballot) => (false, ballot),
            State::Follower | State::Leader(_) => return,
        };
        let last = self.log.last();
        let term = Term(self.term().0 + u64::from(pre));
        let transfer = ballot.transfer;
        let is_confirming = ballot.confirming.is_some();
        for voter in self.others(|configuration, replica| configuration.is_voter(replica) && ballot.awaits(replica)) {
            let body = if is_confirming { MessageBody::ConfirmVote } else { MessageBody::Vote { pre, last, transfer } };
            self.send_in_term(voter, term, body);
        }
    }

    /// The votes would elect this candidate, but a voter may have forgotten its own and been healed since.
    fn ask_for_confirmations(&mut self, liveness: &mut dyn Liveness) {
        let State::Candidate(ballot) = &mut self.state else { return };
        ballot.confirming = Some(std::mem::take(&mut ballot.granted));
        self.ask_for_votes();
        self.arm_election_again();
        self.count_own_vote(liveness);
    }

    fn count_votes(&mut self, liveness: &mut dyn Liveness) {
        let (pre, ballot) = match &self.state {
            State::PreCandidate(ballot) => (true, ballot),
            State::Candidate(ballot) => (false, ballot),
            State::Follower | State::Leader(_) => return,
        };
        let is_late = ballot.until <= self.now && ballot.confirming.is_none() && !bugs::LATE_VOTE_COUNTS.is_planted();
        if is_late && pre {
            return;
        }
        let configuration = self.configuration();
        let has_granted = |voter: ReplicaId| ballot.granted.contains(&voter);
        let is_unanimous = ballot
            .abstaining
            .is_some_and(|abstaining| has_granted(self.options.id) && configuration.all_but(abstaining, has_granted));
        let has_majority = configuration.agreed(has_granted);
        if has_majority || is_unanimous {
            let needed = ballot.abstaining.filter(|_| !has_majority);
            let unheard = self.unheard_in_doubt(ballot);
            if unheard.as_ref().is_some_and(|voters| self.maybe_await_voters(voters)) {
                return;
            }
            if pre {
                let transfer = self.leader_renounced;
                self.stand(liveness, transfer);
            } else if is_late {
                self.ask_for_confirmations(liveness);
            } else {
                if let Some(unheard) = unheard {
                    self.doubts.dropped = Some(DroppedTail { term: self.term(), after: self.last_index(), unheard });
                }
                self.become_leader(liveness, needed);
            }
        } else if !configuration.agreed(|voter| !ballot.rejected.contains(&voter)) {
            // This candidacy is lost; the next one is already scheduled.
            self.state = State::Follower;
        }
    }

    /// The voters that may have committed entries which this candidate lacks; `None` if the votes prove that there are no
    /// such entries.
    fn unheard_in_doubt(&self, ballot: &Ballot) -> Option<Vec<ReplicaId>> {
        let is_doubtful =
            |voter: ReplicaId| ballot.doubtful.contains(&voter) || voter == self.options.id && self.has_doubtful_tail();
        let is_certain = |voter: ReplicaId| ballot.granted.contains(&voter) && !is_doubtful(voter);
        if !ballot.granted.iter().copied().any(is_doubtful)
            || self.configuration().meets_every_majority(is_certain)
            || bugs::DOUBTFUL_VOTE_COUNTS.is_planted()
        {
            return None;
        }
        let is_heard = |voter: ReplicaId| ballot.granted.contains(&voter) || ballot.abstaining == Some(voter);
        Some(self.others(|configuration, replica| configuration.is_voter(replica) && !is_heard(replica)))
    }

    /// `abstaining`: the distrusted voter without which this replica has no quorum.
    fn become_leader(&mut self, liveness: &mut dyn Liveness, abstaining: Option<ReplicaId>) {
        let term = self.term();
        let next = self.log.last().index.next();
        assert!(self.leader.is_none() && self.hard_state.vote == Some(self.options.id));
        self.leader = Some(self.options.id);
        self.doubts.wait = None;
        self.guard = None;
        self.election_at = None;
        self.election_tries = 0;
        let uncommitted = self.log.bytes_between(self.committed, self.log.last().index);
        let leading = Leading::new(next, uncommitted, self.now + self.quorum_patience(), abstaining);
        self.state = State::Leader(Box::new(leading));
        self.led_from = Some(Position { term, index: next });
        self.update_peers(liveness);
        self.effects.push(Effect::BecameLeader(term));
        self.append(Body::Noop);
        self.advance_commit(liveness);
    }

    pub(crate) fn append(&mut self, body: Body<C>) -> LogIndex {
        let index = self.log.last().index.next();
        self.log.append(Entry { position: Position { term: self.term(), index }, body });
        index
    }
}

impl Ballot {
    fn awaits(&self, voter: ReplicaId) -> bool {
        let is_asked = self.confirming.as_ref().is_none_or(|voters| voters.contains(&voter));
        is_asked && !self.granted.contains(&voter) && !self.rejected.contains(&voter)
    }

    fn count(&mut self, voter: ReplicaId, granted: bool) {
        if granted {
            self.granted.insert(voter)
        } else {
            self.rejected.insert(voter)
        };
    }
}
