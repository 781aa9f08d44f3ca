//! The follower's part of the protocol: accepting entries and reporting progress.
//!
//! A follower answers an append when its entries are flushed, several appends by one answer. It answers immediately
//! where the leader waits for the answer itself: probes, rounds, and any append that contains nothing new. It reports
//! no index above `matched`, up to which appends of this leader have proved its log equal to the leader's.

use holdfast_types::id::ReplicaId;
use holdfast_types::support::SupportEpoch;

use crate::bugs;
use crate::effect::Effect;
use crate::entry::{Body, Command, Entry};
use crate::liveness::Liveness;
use crate::message::{AppendResult, MessageBody};
use crate::raft::distrust::FollowerReport;
use crate::raft::{Raft, State};
use holdfast_types::log::{LogIndex, Position, Term};

/// The contents of one append, as received.
pub(crate) struct Offer<C> {
    pub(crate) previous: Position,
    pub(crate) commit: LogIndex,
    pub(crate) entries: Vec<Entry<C>>,
    pub(crate) round: u64,
}

impl<C: Command> Offer<C> {
    /// The last index that the offer mentions; `None` if the offer contradicts itself or `term`.
    fn checked_last(&self, term: Term) -> Option<LogIndex> {
        let mut last = self.previous;
        for entry in &self.entries {
            let follows = last.index.0.checked_add(1) == Some(entry.position.index.0);
            if !follows || entry.position.term < last.term {
                return None;
            }
            if let Body::Configuration(configuration) = &entry.body {
                configuration.validate().ok()?;
            }
            last = entry.position;
        }
        (last.term <= term && last.index.0 < u64::MAX).then_some(last.index)
    }
}

impl<C: Command> Raft<C> {
    pub(crate) fn on_append(&mut self, liveness: &mut dyn Liveness, from: ReplicaId, term: Term, offer: Offer<C>) {
        if Self::is_inquiry(term) {
            return self.answer_inquiry(from, offer.previous.index);
        }
        if term < self.term() {
            return self.reply_mismatch(from, offer.previous.index);
        }
        let rival = term == self.term() && self.leader.is_some_and(|leader| leader != from);
        let Some(offered_last) = offer.checked_last(term).filter(|_| !rival) else {
            return;
        };
        // Late appends of a leader that has renounced its lead must not make this replica follow it again.
        if term > self.term() || !self.leader_renounced {
            self.become_follower(liveness, term, Some(from));
        }
        self.heard_of = self.heard_of.max(offered_last);
        let asked = offer.round > self.round_heard || offer.entries.is_empty();
        self.round_heard = self.round_heard.max(offer.round);
        let commit = offer.commit;
        match self.take_offer(offer, offered_last) {
            Taken::Not => {}
            Taken::Refused(result) => self.reply_append(liveness, from, result),
            Taken::Known => {
                self.on_commit_heard(commit);
                self.reply_append(liveness, from, AppendResult::Submitted(self.matched));
            }
            Taken::New => {
                self.on_commit_heard(commit);
                if asked {
                    self.reply_append(liveness, from, AppendResult::Submitted(self.matched));
                }
            }
        }
    }

    /// Answers a message of an older term, so that its sender learns of the newer one. The answer contains no promise.
    pub(crate) fn reply_mismatch(&mut self, leader: ReplicaId, rejected: LogIndex) {
        let result = AppendResult::Mismatch { rejected, hint: self.log.last() };
        let support = SupportEpoch::default();
        self.send(leader, MessageBody::AppendReply { result, flushed: LogIndex(0), round: 0, support });
    }

    /// More of the log is durable than before: reports it to the leader.
    pub(crate) fn on_flushed(&mut self, liveness: &mut dyn Liveness) {
        self.announce();
        if let Some(leader) = self.leader
            && self.matched > LogIndex(0)
        {
            self.reply_append(liveness, leader, AppendResult::Submitted(self.matched));
        }
    }

    /// Replies to an append, but only while this replica follows `to`: the reply carries a support epoch, which is a
    /// promise.
    pub(crate) fn reply_append(&mut self, liveness: &mut dyn Liveness, to: ReplicaId, result: AppendResult) {
        if !self.guard.is_some_and(|guard| guard.leader == to && guard.until.is_none()) {
            return;
        }
        let FollowerReport { flushed, round, support } = self.report_for(liveness, to);
        self.send(to, MessageBody::AppendReply { result, flushed, round, support });
    }

    /// Reports what is committed and durable here, then checks what depends on it: healing, lost entries and whether
    /// the leader has left.
    pub(crate) fn announce(&mut self) {
        let index = self.committed.min(self.log.flushed());
        if index > self.announced {
            self.announced = index;
            self.effects.push(Effect::Committed(index));
        }
        self.maybe_pass_forgotten();
        if !self.is_leader() {
            self.maybe_heal();
            self.maybe_leaderless();
        }
        if self.is_whole() {
            self.stranded.clear();
            self.recollection = None;
        }
    }

    /// Resets `forgotten` once the flushed log reaches as far as before it lost its end. From then on the log itself is
    /// compared with candidates: a leader may truncate it, and a candidate that has the remaining entries deserves a
    /// vote again.
    pub(crate) fn maybe_pass_forgotten(&mut self) {
        let reached = self.log.position_at(self.log.flushed()).unwrap_or_default();
        if self.forgotten != Position::default() && self.forgotten <= reached && !bugs::FORGOTTEN_END_STAYS.is_planted()
        {
            self.forgotten = Position::default();
            // The driver stores the reset together with the present hard state, so no message has to wait for it.
            self.log.save_hard_state(self.hard_state);
        }
    }

    fn take_offer(&mut self, mut offer: Offer<C>, offered_last: LogIndex) -> Taken {
        let base = self.log.base();
        if offer.previous.index < base.index {
            // Entries below the base are committed, so the offer matches this log at the base or nowhere.
            let skipped = usize::try_from(base.index.0 - offer.previous.index.0).unwrap_or(usize::MAX);
            match offer.entries.get(skipped - 1) {
                Some(entry) if entry.position == base => offer.entries.drain(..skipped),
                _ => {
                    let rejected = offer.previous.index;
                    return Taken::Refused(AppendResult::Mismatch { rejected, hint: base });
                }
            };
            offer.previous = base;
        }
        if self.log.term_at(offer.previous.index) != Some(offer.previous.term) {
            let hint = self.log.last_at_or_before(offer.previous.index, offer.previous.term).unwrap_or(base);
            return Taken::Refused(AppendResult::Mismatch { rejected: offer.previous.index, hint });
        }
        let known = offer
            .entries
            .iter()
            .take_while(|entry| self.log.term_at(entry.position.index) == Some(entry.position.term))
            .count();
        let mut fresh = offer.entries;
        fresh.drain(..known);
        let Some(first) = fresh.first() else {
            self.matched = self.matched.max(offered_last);
            return Taken::Known;
        };
        if let Some(of) = self.full {
            return Taken::Refused(AppendResult::Full { last: self.log.last().index, of });
        }
        let first = first.position.index;
        if first <= self.committed.max(self.matched) {
            // A correct leader never contradicts committed entries or its own earlier appends.
            return Taken::Not;
        }
        self.log.truncate_from(first);
        self.log.append_all(fresh);
        self.matched = self.matched.max(offered_last);
        Taken::New
    }

    fn on_commit_heard(&mut self, commit: LogIndex) {
        self.committed = self.committed.max(commit.min(self.matched));
        self.announce();
    }

    /// A leader steps down when a configuration that it appended commits and gives it no vote. A replica that learned
    /// of the commit from that leader therefore knows that it stepped down. A configuration of an older term proves
    /// nothing: a later configuration that is not in this log yet may have made the leader a voter.
    fn maybe_leaderless(&mut self) {
        let configuration = self.log.configuration();
        let index = self.log.configuration_index();
        let own_term = self.log.term_at(index) == Some(self.term());
        let decided = own_term && !configuration.is_joint() && index <= self.committed;
        let leader_removed = self.leader.is_some_and(|leader| !configuration.is_voter(leader));
        if decided && leader_removed && !self.leader_renounced {
            self.leader_renounced = true;
            self.guard = None;
            if matches!(self.state, State::Follower) {
                self.arm_election(self.now);
            }
        }
    }
}

/// What a follower did with an offer.
enum Taken {
    /// Ignored without an answer: no correct leader sends such an append.
    Not,
    Refused(AppendResult),
    /// The offer matches the log and contains nothing new.
    Known,
    /// Entries were appended.
    New,
}
