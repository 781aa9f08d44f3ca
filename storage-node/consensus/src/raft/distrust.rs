//! Distrust: a replica that may have forgotten its votes or acknowledgements completes no quorum before it is healed.
//!
//! After its log or its hard state was damaged, or its disk was set back to an older state, a replica may have voted in
//! terms that it does not know, and may have acknowledged entries that it does not have. The driver reports this at the
//! start, by `Restored::distrusted`, or as soon as it is known, by [`Raft::distrust`]. It also stores it durably with
//! every hard state for as long as [`Raft::may_vote`] is false.
//!
//! A distrusted replica grants no vote, does not stand for election, and stops leading. It follows and its log grows,
//! but its replies count for nothing: it reports to leaders that nothing is flushed, confirms no round, and sends a
//! support epoch in which nothing is promised. Leaders need no special case for this.
//!
//! The replica asks all others by an *inquiry*. It is healed when both are true:
//! - it has durably, from a leader whose own term has a committed entry, everything that this leader had when it
//!   answered;
//! - a majority of the voters, not counting this replica, has answered.
//!
//! An inquiry is an append of term 0, which no leader has; its previous index identifies the inquiry. Every replica
//! answers an append of an older term with a mismatch at that index, its own term and the end of its log. Distrusted
//! replicas do not answer.
//!
//! Why that is enough, for a replica R:
//! - *Forgotten votes.* Assume that a forgotten vote helped to elect a leader in term V. A candidacy ends after
//!   [`candidacy_max`], and R waits that long before it asks, so the other voters of that election had
//!   reached V by then. A candidate that needs longer has its votes confirmed after it has got all of them. R has
//!   confirmed before it forgot, so here too the other voters had reached V before R asked.
//!   Two majorities share a voter other than R, so one of those voters has answered. R enters every
//!   later term that it learns of, and therefore follows no leader older than V.
//! - *Forgotten entries.* An entry that was, or will be, committed with an acknowledgement that R forgot came from a
//!   leader of R's present term or an earlier one, because that leader's voters were asked as above. The leader of the
//!   present term has the entry: either a replica that had it voted for this leader, or R acknowledged it to this very
//!   leader. Both happened before the answer.
//!
//! A group may have no quorum without R, for example with two voters. R cannot know that, because its configuration may
//! be outdated too. So R answers every candidate with an *abstention*, and a candidate wins if *all* other voters of its
//! own configuration grant their votes. That is safe: every quorum that R was part of, in that configuration or the next
//! one, has one of these voters, unless R was a quorum alone. Less than all would not do: in a change from {R, B} to
//! {R, B, C}, no quorum is possible without R, yet R and C may have completed the change and gone on without B.
//!
//! A trusted voter that the group needs for a quorum abstains too, if a candidate lacks only entries that the voter has lost.
//!
//! Such a leader commits nothing before R is healed. So R is healed without a commit once it has the leader's log, whose
//! configuration has no quorum without R, and all other voters have answered.

use std::collections::BTreeSet;

use holdfast_types::id::ReplicaId;
use holdfast_types::support::SupportEpoch;

use crate::bugs;
use crate::entry::{Command, HardState};
use crate::liveness::Liveness;
use crate::message::{AppendResult, MessageBody};
use crate::raft::election::candidacy_max;
use crate::raft::{Raft, State};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::{Timestamp, with_drift};

/// The term of an inquiry; no leader has it.
const INQUIRY_TERM: Term = Term(0);
/// Identifiers of inquiries start here, above every index that a log reaches.
const QUESTIONS_FROM: u64 = 1 << 62;
/// Waits between inquiries double from half a lease up to this many half leases.
const INQUIRY_BACKOFF_MAX: u32 = 8;

/// The progress of healing this replica.
#[derive(Debug)]
pub(crate) struct Distrust {
    /// Identifies the inquiries sent since the distrust began; an answer to an earlier inquiry is ignored.
    question: LogIndex,
    /// No inquiry is sent before this time: by then every candidacy that got a forgotten vote has ended.
    ask_from: Timestamp,
    /// Members that have answered; this replica is never among them.
    answered: BTreeSet<ReplicaId>,
    /// The end of the log of this term's leader when it answered; `None` before, and again when the term rises.
    leader_had: Option<LogIndex>,
    /// When the next inquiry is sent; `None` where none is scheduled.
    ask_at: Option<Timestamp>,
    /// Inquiries since a leader was followed; each lengthens the next wait.
    tries: u32,
}

/// The part of a reply to a leader that can complete a quorum.
pub(crate) struct FollowerReport {
    pub(crate) flushed: LogIndex,
    pub(crate) round: u64,
    pub(crate) support: SupportEpoch,
}

impl<C: Command> Raft<C> {
    /// This replica may have forgotten votes or acknowledgements from any time until now, and with them how far it was
    /// healed. From now on it counts for nothing until it is healed. What it has sent still counts, so the driver calls
    /// this as soon as the doubt arises.
    pub fn distrust(&mut self, now: Timestamp, liveness: &mut dyn Liveness) {
        self.now = now;
        self.distrust = Some(self.new_distrust());
        if self.is_leader() {
            self.retire(liveness);
        } else {
            self.state = State::Follower;
            self.stop_following(liveness);
        }
        self.election_at = None;
        self.drop_own_entries();
        // The driver stores with the hard state that this replica may not vote.
        self.save_hard_state(self.hard_state);
    }

    /// A leader that was restored with its memory appends entries at positions that it has used in the forgotten time.
    /// No later leader could recognise them as different. After a restart, only its vote shows that it may have led.
    fn drop_own_entries(&mut self) {
        let (own, last) = (self.options.id, self.log.last());
        let has_led = self.led_from.is_some_and(|first| first.term == last.term)
            || self.term() == last.term && self.hard_state.vote == Some(own);
        if !has_led || bugs::FORGETFUL_LEADER_KEEPS_ENTRIES.is_planted() {
            return;
        }
        let earlier = self.log.last_at_or_before(last.index, Term(last.term.0.saturating_sub(1)));
        let mut kept = earlier.map_or(self.committed, |earlier| earlier.index.max(self.committed));
        if self.log.configuration_at(kept).is_sole_voter(own) {
            // In that configuration this replica could not be healed.
            kept = kept.max(self.log.configuration_index());
        }
        self.log.truncate_from(kept.next());
        self.matched = self.matched.min(kept);
    }

    /// Answers a candidate whose log ends at `last`. This log may be longer: what only a distrusted replica has cannot be
    /// committed, unless that replica is a quorum alone.
    pub(crate) fn maybe_abstain(&mut self, candidate: ReplicaId, term: Term, pre: bool, last: Position) {
        let is_quorum_alone = self.configuration().is_quorum(|voter| voter == self.options.id);
        if term > self.term() && last.index >= self.committed && !is_quorum_alone {
            self.send_in_term(candidate, term, MessageBody::Abstention { pre });
        }
    }

    /// Distrust of what this replica has sent until now.
    pub(crate) fn new_distrust(&mut self) -> Distrust {
        let wait = with_drift(candidacy_max(&self.options), self.options.drift_ppm);
        Distrust {
            question: LogIndex(QUESTIONS_FROM | self.random.next() >> 2),
            ask_from: self.now + wait,
            answered: BTreeSet::new(),
            leader_had: None,
            ask_at: None,
            tries: 0,
        }
    }

    /// What this replica reports to `leader` as flushed, confirmed and promised: nothing while it is distrusted.
    pub(crate) fn report_for(&self, liveness: &dyn Liveness, leader: ReplicaId) -> FollowerReport {
        let flushed = self.log.flushed().min(self.matched);
        let support = liveness.epoch_for(leader);
        if self.distrust.is_none() || bugs::FORGETFUL_REPLICA_COUNTS.is_planted() {
            return FollowerReport { flushed, round: self.round_heard, support };
        }
        let support = SupportEpoch { count: SupportEpoch::NONE_COUNT, ..support };
        FollowerReport { flushed: LogIndex(0), round: 0, support }
    }

    pub(crate) fn inquiry_at(&self) -> Option<Timestamp> {
        self.distrust.as_ref()?.ask_at
    }

    /// This replica follows a leader: schedules an inquiry to all members, unless one is scheduled or enough have
    /// answered. The leader may have brought a configuration with further voters.
    pub(crate) fn arm_inquiry(&mut self) {
        let (now, answered) = (self.now, self.is_answered());
        if let Some(distrust) = &mut self.distrust
            && (distrust.leader_had.is_none() || !answered)
            && distrust.ask_at.is_none()
        {
            distrust.ask_at = Some(now.max(distrust.ask_from));
            distrust.tries = 0;
        }
    }

    /// The answer of the former leader does not count for the next one.
    pub(crate) fn forget_leaders_answer(&mut self) {
        if let Some(distrust) = &mut self.distrust {
            distrust.leader_had = None;
        }
    }

    pub(crate) fn on_inquiry_deadline(&mut self) {
        let follows = self.guard.is_some_and(|guard| guard.until.is_none());
        let (answered, half_lease, now) = (self.is_answered(), self.options.lease / 2, self.now);
        let Some(distrust) = &mut self.distrust else { return };
        distrust.ask_at = None;
        if !follows || answered && distrust.leader_had.is_some() {
            // The next append of a leader schedules the inquiry again.
            return;
        }
        let wait = half_lease * (1 << distrust.tries.min(16)).min(INQUIRY_BACKOFF_MAX);
        distrust.ask_at = Some(now + wait);
        distrust.tries = distrust.tries.saturating_add(1);
        // A replica that is still in term 0 would otherwise accept a consistent append of term 0 as a leader's.
        let previous = Position { term: Term(1), index: distrust.question };
        for peer in self.others(|_, _| true) {
            let body = MessageBody::Append { previous, commit: LogIndex(0), entries: Vec::new(), round: 0 };
            self.send_in_term(peer, INQUIRY_TERM, body);
        }
    }

    pub(crate) fn is_inquiry(term: Term) -> bool {
        term == INQUIRY_TERM
    }

    pub(crate) fn answer_inquiry(&mut self, from: ReplicaId, question: LogIndex) {
        if self.may_vote() {
            self.reply_mismatch(from, question);
        }
    }

    /// Whether `rejected` is the index that identifies this replica's inquiries, so that a mismatch there answers one.
    pub(crate) fn is_question(&self, rejected: LogIndex) -> bool {
        self.distrust.as_ref().is_some_and(|distrust| distrust.question == rejected)
    }

    pub(crate) fn on_answer(&mut self, liveness: &mut dyn Liveness, from: ReplicaId, term: Term, last: Position) {
        if term > self.term() {
            self.become_follower(liveness, term, None);
        }
        let leads = self.leader == Some(from) && term == self.term();
        let member = self.configuration().is_member(from);
        let Some(distrust) = self.distrust.as_mut().filter(|_| member) else { return };
        distrust.answered.insert(from);
        if leads {
            distrust.leader_had.get_or_insert(last.index);
        }
        self.maybe_heal();
        if self.may_vote()
            && let Some(leader) = self.leader
        {
            self.reply_append(liveness, leader, AppendResult::Submitted(self.matched));
        }
    }

    /// Ends the distrust if the conditions in the module documentation are met.
    pub(crate) fn maybe_heal(&mut self) {
        let (Some(distrust), Some(leader)) = (&self.distrust, self.leader) else { return };
        let here = self.log.flushed().min(self.matched);
        let has_all = distrust.leader_had.is_some_and(|had| here >= had) && self.is_answered();
        let committed = self.log.term_at(self.announced) == Some(self.term());
        if !(committed || self.is_needed_for_quorum()) || !has_all && !bugs::FORGETFUL_REPLICA_COUNTS.is_planted() {
            return;
        }
        self.distrust = None;
        // A forgotten vote in this very term matters only if it was for another candidate, so the leader gets this
        // vote.
        let vote = self.hard_state.vote.or(Some(leader));
        self.save_hard_state(HardState { vote, ..self.hard_state });
    }

    pub(crate) fn is_needed_for_quorum(&self) -> bool {
        let (configuration, own) = (self.configuration(), self.options.id);
        configuration.is_voter(own) && !configuration.is_quorum(|voter| voter != own)
    }

    /// Whether a majority of the voters, not counting this replica, has answered; in a joint configuration, of both
    /// sides. If the others are no majority, whether all of them have.
    fn is_answered(&self) -> bool {
        let Some(distrust) = &self.distrust else { return false };
        assert!(!distrust.answered.contains(&self.options.id), "a replica never answers its own inquiry");
        let has_answered = |voter: ReplicaId| distrust.answered.contains(&voter);
        if self.is_needed_for_quorum() {
            return self.configuration().all_but(self.options.id, has_answered);
        }
        self.configuration().is_quorum(has_answered)
    }
}
