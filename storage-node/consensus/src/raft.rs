//! The core of one replica of one group: Raft with pre-vote, node-pair leases and separate submitted/flushed progress.
//!
//! Not a driver: it owns no disk, socket or clock. The driver, which owns them, calls `on_*` with the time, then takes
//! and executes the effects. Entries proposed within one batch of events leave in one `Persist` and one append per
//! peer, so the driver should take the effects once per batch.
//!
//! Invariants:
//! 1. Term and vote are durable before any message that depends on them is sent. A replica counts its own vote when
//!    that vote is durable, and its own entries when they are flushed.
//! 2. While this replica follows a leader, and afterwards until `guard` expires, it votes for no other candidate. When
//!    it stops following, it immediately withdraws its node's support for the leader's node: later promises then carry
//!    a new support epoch and prove nothing to that leader, and the guard expires when the promises made so far do.
//! 3. `announced <= committed`, `announced <= flushed`.
//! 4. A replica that may have forgotten votes or acknowledgements completes no quorum, see `distrust`.
//! 5. A replica that waits for an answer has a deadline set. An idle leader, and a follower that trusts its leader,
//!    have none.

mod distrust;
mod doubts;
mod election;
mod following;
mod installing;
mod leading;
mod recalling;
mod surviving;
mod withdrawing;

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_types::id::ReplicaId;
use holdfast_types::memory::recycle;

use crate::bugs;
use crate::effect::{Effect, PersistSequence};
use crate::entry::{Command, Configuration, Entry, HardState};
use crate::liveness::Liveness;
use crate::log::Log;
use crate::message::{AppendResult, Message, MessageBody, Shortage};
use crate::raft::distrust::Distrust;
use crate::raft::doubts::Doubts;
use crate::raft::election::{Ballot, Verdict};
use crate::raft::following::Offer;
use crate::raft::leading::{Leading, Reply};
use crate::raft::recalling::Recollection;
use crate::random::Random;
use crate::status::{PeerStatus, Standing, Status};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::{Timestamp, with_drift};

/// Messages with this term or a higher one are ignored: elections cannot raise a term that far.
const TERM_LIMIT: Term = Term(1 << 62);

#[derive(Clone, Debug)]
pub struct Options {
    /// This replica.
    pub id: ReplicaId,
    /// How long the promise made for one heartbeat lasts; 300 ms.
    pub lease: Duration,
    /// The largest deviation of any node's clock rate from true time, in millionths.
    pub drift_ppm: u32,
    /// The upper bound of the random delay before an election.
    pub election_jitter: Duration,
    /// The largest append in bytes; a single larger entry is still sent, alone.
    pub append_bytes_max: usize,
    /// The largest number of bytes sent to one peer and not yet submitted there; exceeded by less than one append.
    pub inflight_bytes_max: usize,
    /// How long a candidate waits for voters that may have doubtful entries, see `doubts`.
    pub tail_wait_max: Duration,
    /// Seeds the election jitter and the identifiers of inquiries.
    pub seed: u64,
}

/// The state of a replica as read from its disk at the start; all of it is durable.
#[derive(Clone, Debug)]
pub struct Restored<C> {
    pub hard_state: HardState,
    /// Position of the last entry before `entries`; a checkpoint contains everything up to it.
    pub base: Position,
    /// The configuration in force at `base`.
    pub configuration: Configuration,
    /// Contiguous from directly after `base`.
    pub entries: Vec<Entry<C>>,
    /// The highest index known to be committed, for example the checkpoint's; within `[base.index, last]`.
    pub committed: LogIndex,
    /// The replica may have forgotten votes that it gave or entries that it acknowledged. Its votes and
    /// acknowledgements do not count until the other replicas have healed it: see [`Raft::distrust`].
    pub distrusted: bool,
    /// See [`Raft::forgotten`].
    pub forgotten: Position,
    /// The log may have reached this position, and no higher one, in a write that is torn or spoiled; zero: none.
    pub doubtful: Position,
    /// Entries found beyond a lost part of the log. Of two with consecutive indices, the second directly followed the
    /// first in the log.
    pub stranded: Vec<Entry<C>>,
}

#[derive(Debug)]
pub(crate) enum State {
    Follower,
    PreCandidate(Ballot),
    Candidate(Ballot),
    Leader(Box<Leading>),
}

/// The leader that this replica must not help to replace, and until when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guard {
    /// The leader that this replica follows, or followed last.
    pub(crate) leader: ReplicaId,
    /// `None` while this replica follows the leader: every heartbeat then extends the promise to the leader's node.
    /// When it stops following, the end of the last promise made so far.
    pub(crate) until: Option<Timestamp>,
}

/// A former leader that cannot stand for election again asks its successors in turn to stand, until it learns of a
/// later term.
#[derive(Debug)]
pub(crate) struct Retiring {
    /// The other voters, the one with the longest log first; never empty.
    pub(crate) successors: Vec<ReplicaId>,
    /// Requests sent so far; selects the next successor and the wait after it.
    pub(crate) asked: usize,
    /// When the next successor is asked.
    pub(crate) next_at: Timestamp,
}

/// The state of one replica. Only the event handlers (`on_*`) and the commands of the driver change it.
#[derive(Debug)]
pub struct Raft<C> {
    /// Never changes.
    pub(crate) options: Options,
    /// Source of the election jitter and of the identifiers of inquiries.
    pub(crate) random: Random,
    /// The entries in memory and how much of them is durable. Grows by proposals of this leader and by appends from a
    /// leader; loses its end where a leader's log differs, its beginning by compaction.
    pub(crate) log: Log<C>,
    /// The current term and the vote given in it. The term never falls. Not necessarily durable yet, see
    /// `hard_state_sequence`.
    pub(crate) hard_state: HardState,
    /// The persist step that makes `hard_state` durable; messages that depend on it wait for this step.
    pub(crate) hard_state_sequence: PersistSequence,
    /// When a term or a vote last became durable; `None` if none has since the start.
    pub(crate) hard_state_flushed_at: Option<Timestamp>,
    /// The highest index known to be committed; these entries may not be flushed here yet. Raised by a quorum (leader),
    /// by the leader's appends (follower) and by an installed state; lowered only by `forget_log`, to the base.
    pub(crate) committed: LogIndex,
    /// The highest index reported in `Effect::Committed`: committed and flushed here. Follows `committed` and the
    /// flushed end of the log; lowered only by `forget_log`, to the base.
    pub(crate) announced: LogIndex,
    /// The role of this replica in the current term, with the data that only this role needs.
    pub(crate) state: State,
    /// The leader of the current term, where known. Set by its first append or by winning the election; cleared when
    /// the term rises and when this replica steps down.
    pub(crate) leader: Option<ReplicaId>,
    /// Bars votes against a leader whose lease may rely on this replica (invariant 2). Set when this replica begins to
    /// follow a leader; expires some time after it stops. `None` before the first leader, while this replica leads, and
    /// once the leader has given up its lease or its vote.
    pub(crate) guard: Option<Guard>,
    /// When the last append of the followed leader arrived; the start of this replica before the first.
    pub(crate) leader_heard_at: Timestamp,
    /// True once the leader of this term has given up leading it, as known by a message, by a committed configuration
    /// or because it was this replica. This replica then no longer waits for that leader's lease to end. Reset when the
    /// term rises.
    pub(crate) leader_renounced: bool,
    /// Followers: the highest index known to match the leader's log in this term. Raised by accepted appends, lowered
    /// where unsaved entries are dropped; zero after the term rose, the log was discarded or a state was installed.
    pub(crate) matched: LogIndex,
    /// Followers: the highest round received from a leader in this term; sent back in every reply. Zero when the term
    /// rises.
    pub(crate) round_heard: u64,
    /// Followers: the highest index of the leader's log that an append of this term mentioned. Zero when the term
    /// rises.
    pub(crate) heard_of: LogIndex,
    /// The first entry of the last term that this replica has led since its start.
    pub(crate) led_from: Option<Position>,
    /// No vote is granted before this time, one lease after the start: the replica does not know what it promised
    /// before the restart. Never changes.
    pub(crate) boot_wait_until: Timestamp,
    /// `Some` while this replica may have forgotten votes or acknowledgements; see `distrust`. Set at the start or by
    /// `Raft::distrust`, cleared when the other replicas have healed it.
    pub(crate) distrust: Option<Distrust>,
    /// Where a log ended that was discarded or damaged; zero where nothing is missing. Raised by `forget_log`, reset
    /// once the flushed log reaches this position again.
    pub(crate) forgotten: Position,
    /// Entries that this replica or its voters may have acknowledged; see `doubts`.
    pub(crate) doubts: Doubts,
    /// Entries found at the start beyond a lost part of the log, by index. They help to restore logs, here and on other
    /// replicas; dropped once this log is complete.
    pub(crate) stranded: BTreeMap<LogIndex, Entry<C>>,
    /// The lost end of the log as far as it is known again; see `recalling`. Dropped once this log is complete.
    pub(crate) recollection: Option<Recollection<C>>,
    /// True once the disk has failed. Set by `step_down`, never reset: this replica then neither votes nor stands.
    pub(crate) failed: bool,
    /// Why new entries of a leader are declined; `None` while there is space. Set by the driver, see `set_full`.
    pub(crate) full: Option<Shortage>,
    /// True while another replica's state replaces this one's. Set by the driver, see `set_installing`; never true of a
    /// leader.
    pub(crate) installing: bool,
    /// When this replica next stands for election, or asks for lost entries. `None` for a leader, for a follower that
    /// trusts its leader, and for a replica that cannot do either.
    pub(crate) election_at: Option<Timestamp>,
    /// Attempts since the last leader; each lengthens the wait before the next. Zero again when a leader is known or
    /// another voter becomes reachable.
    pub(crate) election_tries: u32,
    /// `Some` after this replica stopped leading without a chance to stand again; dropped when the term rises.
    pub(crate) retiring: Option<Retiring>,
    /// The time of the newest event.
    pub(crate) now: Timestamp,
    /// Effects since the last `take_effects`, in order; writes are collected in `log` instead.
    pub(crate) effects: Vec<Effect<C>>,
}

impl<C: Command> Raft<C> {
    /// Starts as a follower. It grants no vote for one lease from `now` on: before the restart it may have promised not
    /// to.
    ///
    /// Panics if `restored` contradicts itself.
    pub fn new(options: Options, restored: Restored<C>, now: Timestamp) -> Raft<C> {
        restored.configuration.validate().expect("the driver restores valid configurations");
        let log = Log::new(restored.base, restored.configuration, restored.entries);
        assert!(restored.base.index <= restored.committed && restored.committed <= log.last().index);
        let reached = log.last().term;
        // A term becomes durable before its entries. Only an installed base can survive a crash that its term did not
        // survive. So where the term of an entry is missing, a vote may be missing too.
        let vote_lost = reached > restored.hard_state.term.max(restored.base.term);
        let mut raft = Raft {
            random: Random::new(options.seed),
            led_from: None,
            boot_wait_until: now + with_drift(options.lease, options.drift_ppm),
            log,
            hard_state: restored.hard_state,
            hard_state_sequence: PersistSequence(0),
            hard_state_flushed_at: None,
            committed: restored.committed,
            announced: restored.committed,
            state: State::Follower,
            leader: None,
            guard: None,
            leader_heard_at: now,
            leader_renounced: false,
            matched: LogIndex(0),
            round_heard: 0,
            heard_of: LogIndex(0),
            distrust: None,
            forgotten: restored.forgotten,
            doubts: Doubts::new(restored.doubtful),
            stranded: restored.stranded.into_iter().map(|entry| (entry.position.index, entry)).collect(),
            recollection: None,
            failed: false,
            full: None,
            installing: false,
            election_at: None,
            election_tries: 0,
            retiring: None,
            now,
            effects: Vec::new(),
            options,
        };
        if raft.hard_state.term < reached {
            raft.save_hard_state(HardState { term: reached, vote: None });
        }
        if restored.distrusted || vote_lost && !bugs::OLD_HARD_STATE_TRUSTED.is_planted() {
            raft.distrust = Some(raft.new_distrust());
        }
        raft.maybe_pass_forgotten();
        raft.arm_election(raft.boot_wait_until);
        raft
    }

    pub fn id(&self) -> ReplicaId {
        self.options.id
    }

    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    pub fn leader(&self) -> Option<ReplicaId> {
        self.leader
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.state, State::Leader(_))
    }

    /// False while this replica may have forgotten votes or acknowledgements: none of them counts then. The driver
    /// stores this with every hard state and, where it finds it stored, starts the replica as `distrusted`.
    pub fn may_vote(&self) -> bool {
        self.distrust.is_none()
    }

    /// Whether the log has every entry that it ever had, or what an elected leader put in their place.
    pub(crate) fn is_whole(&self) -> bool {
        self.may_vote() && self.log.last() >= self.forgotten
    }

    /// Where a log ended that was discarded or damaged. The driver stores this position with the hard state. Until the
    /// log reaches it again, it counts as the end of this log wherever candidates are compared, including this replica.
    pub fn forgotten(&self) -> Position {
        self.forgotten
    }

    /// The highest index known to be committed, whether or not the entries are in the log here.
    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    /// The highest index that is committed and whose committed entries are durable here. The driver may write it
    /// outside the log, in any order with log writes.
    pub fn committed_here(&self) -> LogIndex {
        self.committed.min(self.log.flushed())
    }

    pub fn last_index(&self) -> LogIndex {
        self.log.last().index
    }

    /// How far the log is durable at this replica or, as far as a leader knows, at another one.
    pub fn flushed_at(&self, replica: ReplicaId) -> LogIndex {
        match &self.state {
            _ if replica == self.options.id => self.log.flushed(),
            State::Leader(leading) => leading.peers.get(&replica).map_or(LogIndex(0), |progress| progress.flushed),
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => LogIndex(0),
        }
    }

    /// The configuration in force: the last one appended.
    pub fn configuration(&self) -> &Configuration {
        self.log.configuration()
    }

    /// Whether the configuration in force is committed and not joint, so that the next change may start.
    pub fn is_configuration_final(&self) -> bool {
        !self.configuration().is_joint() && self.log.configuration_index() <= self.committed
    }

    /// The configuration as of `index`, for a checkpoint there; `None` below the base.
    pub fn configuration_at(&self, index: LogIndex) -> Option<&Configuration> {
        (index >= self.log.base().index).then(|| self.log.configuration_at(index))
    }

    pub fn entry(&self, index: LogIndex) -> Option<&Entry<C>> {
        self.log.entry(index)
    }

    /// The position of an entry or of the base; `None` outside `[base, last]`.
    pub fn position_at(&self, index: LogIndex) -> Option<Position> {
        self.log.position_at(index)
    }

    /// When the driver must call `on_deadline`; `None`: not before another event.
    pub fn deadline(&self) -> Option<Timestamp> {
        let leading = match &self.state {
            State::Leader(leading) => leading.deadline(),
            _ => None,
        };
        [self.election_at, leading, self.retiring_deadline(), self.inquiry_at()].into_iter().flatten().min()
    }

    /// When a former leader asks the next successor. After `step_down`, this is the only deadline that matters.
    pub fn retiring_deadline(&self) -> Option<Timestamp> {
        self.retiring.as_ref().map(|retiring| retiring.next_at)
    }

    pub fn status(&self) -> Status {
        let (standing, serving, lease_until, peers) = match &self.state {
            State::Follower => (Standing::Follower, false, None, Vec::new()),
            State::PreCandidate(_) => (Standing::PreCandidate, false, None, Vec::new()),
            State::Candidate(_) => (Standing::Candidate, false, None, Vec::new()),
            State::Leader(leading) => {
                let peers = leading.peers.iter().map(|(replica, progress)| PeerStatus {
                    replica: *replica,
                    state: progress.proven_state(),
                    next: progress.next,
                    submitted: progress.submitted,
                    flushed: progress.flushed,
                    reachable: progress.reachable,
                    epoch: progress.epoch,
                });
                (Standing::Leader, leading.serving, leading.lease_until, peers.collect())
            }
        };
        Status {
            id: self.options.id,
            standing,
            term: self.hard_state.term,
            vote: self.hard_state.vote,
            leader: self.leader,
            base: self.log.base(),
            last: self.log.last(),
            flushed: self.log.flushed(),
            committed: self.committed,
            may_vote: self.may_vote(),
            whole: self.is_whole(),
            serving,
            lease_until,
            peers,
        }
    }

    pub fn on_message(&mut self, now: Timestamp, liveness: &mut dyn Liveness, from: ReplicaId, message: Message<C>) {
        self.now = now;
        if from == self.options.id || message.term >= TERM_LIMIT {
            return;
        }
        if self.failed {
            // Only the term matters: a later one shows that the others elect a leader. No replica has entered the term of
            // a pre-vote.
            if message.term > self.hard_state.term && !matches!(message.body, MessageBody::Vote { pre: true, .. }) {
                self.retiring = None;
            }
            return;
        }
        let Message { term, body } = message;
        match body {
            MessageBody::Vote { pre, last, transfer } => self.on_vote(liveness, from, term, pre, last, transfer),
            MessageBody::VoteReply { pre, granted } => {
                let verdict = if granted { Verdict::Granted } else { Verdict::Rejected };
                self.on_vote_reply(liveness, from, term, pre, verdict);
            }
            MessageBody::DoubtfulVote { pre } => self.on_vote_reply(liveness, from, term, pre, Verdict::Doubtful),
            MessageBody::Abstention { pre } => self.on_abstention(liveness, from, term, pre),
            MessageBody::ConfirmVote => self.on_confirm_vote(from, term),
            MessageBody::VoteConfirmed => self.on_vote_confirmed(liveness, from, term),
            MessageBody::Append { previous, commit, entries, round } => {
                self.on_append(liveness, from, term, Offer { previous, commit, entries, round });
            }
            MessageBody::AppendReply { result: AppendResult::Mismatch { rejected, hint }, .. }
                if self.is_question(rejected) =>
            {
                self.on_answer(liveness, from, term, hint);
            }
            MessageBody::AppendReply { result, flushed, round, support } => {
                if term > self.hard_state.term {
                    self.become_follower(liveness, term, None);
                } else if term == self.hard_state.term {
                    self.on_append_reply(liveness, from, Reply { result, flushed, round, support });
                }
            }
            MessageBody::TransferNow => self.on_transfer_now(liveness, from, term),
            MessageBody::TransferRequest => self.on_transfer_request(liveness, from, term),
            MessageBody::Recall { at, held } => self.on_recall(from, at, held),
            MessageBody::Recalled { at, previous, entries } => self.on_recalled(from, at, previous, entries),
        }
    }

    /// All persist steps up to and including `sequence` are durable.
    pub fn on_persisted(&mut self, now: Timestamp, liveness: &mut dyn Liveness, sequence: PersistSequence) {
        self.now = now;
        let flushed = self.log.flushed();
        let awaited_hard_state = self.awaits_hard_state_flush();
        self.log.on_persisted(sequence);
        if awaited_hard_state && !self.awaits_hard_state_flush() {
            self.hard_state_flushed_at = Some(now);
        }
        let flushed_more = self.log.flushed() > flushed;
        match &self.state {
            State::Candidate(_) => self.count_own_vote(liveness),
            State::Leader(_) => self.advance_commit(liveness),
            State::Follower | State::PreCandidate(_) => {}
        }
        if flushed_more && !self.is_leader() {
            self.on_flushed(liveness);
        }
    }

    pub fn on_deadline(&mut self, now: Timestamp, liveness: &mut dyn Liveness) {
        self.now = now;
        if self.is_leader() {
            self.on_leader_deadline(liveness);
        } else if self.election_at.is_some_and(|at| at <= now) {
            self.on_election_deadline(liveness);
        }
        self.on_retiring_deadline(now);
        if self.inquiry_at().is_some_and(|at| at <= now) {
            self.on_inquiry_deadline();
        }
    }

    pub fn on_retiring_deadline(&mut self, now: Timestamp) {
        self.now = now;
        if self.retiring_deadline().is_some_and(|at| at <= now) {
            self.ask_successor();
        }
    }

    /// The peer's node may have failed: its heartbeats stopped, its connection closed, it restarted or its disk stalls.
    /// This is only a suspicion: it ends no promise.
    pub fn on_suspect(&mut self, now: Timestamp, liveness: &mut dyn Liveness, peer: ReplicaId) {
        self.now = now;
        if self.is_leader() {
            self.on_follower_suspected(peer);
        } else if self.guard.is_some_and(|guard| guard.leader == peer && guard.until.is_none()) {
            self.doubt_leader(liveness);
        }
    }

    /// The peer's node is connected, its heartbeats are answered again, or its support epoch for this node changed.
    pub fn on_peer_connected(&mut self, now: Timestamp, _liveness: &mut dyn Liveness, peer: ReplicaId) {
        self.now = now;
        if self.is_leader() {
            self.on_follower_connected(peer);
        } else if self.election_tries > 0 && self.election_at.is_some() && self.configuration().is_voter(peer) {
            // The elections so far failed; now one more voter may answer.
            self.election_tries = 0;
            self.arm_election(now);
        }
    }

    /// The disk failed, or the driver cannot go on: stops leading, and never stands for election or votes again.
    pub fn step_down(&mut self, now: Timestamp, liveness: &mut dyn Liveness) {
        self.now = now;
        self.failed = true;
        if self.is_leader() {
            self.retire(liveness);
        } else {
            self.state = State::Follower;
            // Followers may still sleep if this replica has given up its lead and not asked for votes yet.
            if self.retiring.is_none() && self.led_from.is_some_and(|first| first.term == self.term()) {
                self.ask_successors(self.others(Configuration::is_voter));
            }
        }
        self.election_at = None;
    }

    /// Sets why the disk cannot store more. While it is set, this replica declines a leader's new entries and falls
    /// behind.
    pub fn set_full(&mut self, full: Option<Shortage>) {
        self.full = full;
    }

    /// Whether messages wait for a term or a vote that is not durable yet.
    pub fn awaits_hard_state_flush(&self) -> bool {
        self.hard_state_sequence > self.log.persisted()
    }

    /// Drops entries that are neither durable here nor committed, as a crash would. Used where the disk has no space
    /// for them and later writes are more urgent. No other replica was notified that they are durable, and a leader
    /// sends them again. A leader drops nothing from its log: other replicas may have received it from there.
    pub fn drop_unflushed(&mut self) {
        if self.is_leader() {
            return;
        }
        let kept = self.log.flushed().max(self.committed);
        if self.log.last().index <= kept {
            return;
        }
        self.log.truncate_from(kept.next());
        self.matched = self.matched.min(kept);
        // The candidacy named the end that the log had before.
        if !matches!(self.state, State::Follower) {
            self.state = State::Follower;
            self.arm_election_again();
        }
    }

    /// Whether so many voters have no space for data that a new proposal might never be committed. False where this
    /// replica does not lead.
    pub fn lacks_space(&self) -> bool {
        let State::Leader(leading) = &self.state else { return false };
        let has_space = |replica: ReplicaId| match leading.peers.get(&replica) {
            Some(progress) => !progress.full,
            None => self.full != Some(Shortage::Data),
        };
        !self.configuration().agreed(has_space)
    }

    /// The highest index that was reported in `Effect::Committed` or restored as committed. Falls when the log is
    /// discarded.
    pub fn announced(&self) -> LogIndex {
        self.announced
    }

    /// Drops the entries up to and including `to` from memory.
    ///
    /// Panics unless `to` was reported in `Effect::Committed` or restored as committed.
    pub fn compact(&mut self, to: LogIndex) {
        assert!(to <= self.announced, "only what is committed and durable here is compacted");
        self.log.compact(to);
    }

    /// Returns the effects since the last call, in order: at most one `Persist`, which is the first.
    pub fn take_effects(&mut self) -> Vec<Effect<C>> {
        let mut effects = Vec::new();
        self.take_effects_into(&mut effects);
        effects
    }

    /// As [`Raft::take_effects`], into a list that the caller uses again.
    pub fn take_effects_into(&mut self, effects: &mut Vec<Effect<C>>) {
        self.replicate();
        effects.extend(self.log.take_persist().map(Effect::Persist));
        effects.append(&mut self.effects);
        recycle(&mut self.effects);
    }

    /// Moves to `term` and follows `leader` if it is known; ends a leadership or candidacy of this replica.
    pub(crate) fn become_follower(&mut self, liveness: &mut dyn Liveness, term: Term, leader: Option<ReplicaId>) {
        assert!(term >= self.hard_state.term, "terms never fall");
        if let State::Leader(leading) = std::mem::replace(&mut self.state, State::Follower) {
            let led = self.hard_state.term;
            self.lost_leadership(*leading, led);
            // This replica cannot lead this term again.
            self.leader_renounced = true;
        }
        if term > self.hard_state.term {
            self.stop_following(liveness);
            self.enter_term(term, None);
        }
        self.leader = leader;
        if let Some(leader) = leader {
            self.guard = Some(Guard { leader, until: None });
            self.leader_heard_at = self.now;
            self.election_at = None;
            self.election_tries = 0;
            self.doubts.wait = None;
            self.arm_inquiry();
        } else {
            self.arm_election_again();
        }
    }

    /// Must be called together with `stop_following`.
    pub(crate) fn enter_term(&mut self, term: Term, vote: Option<ReplicaId>) {
        assert!(term > self.hard_state.term);
        self.leader = None;
        self.leader_renounced = false;
        self.matched = LogIndex(0);
        self.round_heard = 0;
        self.heard_of = LogIndex(0);
        self.retiring = None;
        self.forget_leaders_answer();
        self.save_hard_state(HardState { term, vote });
    }

    pub(crate) fn save_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
        self.hard_state_sequence = self.log.save_hard_state(hard_state);
    }

    /// Upholds invariant 2: promises made from here on carry an epoch that the former leader does not count.
    pub(crate) fn stop_following(&mut self, liveness: &mut dyn Liveness) {
        if let Some(guard) = &mut self.guard
            && guard.until.is_none()
        {
            guard.until = Some(liveness.promised_to(guard.leader));
            liveness.withdraw(guard.leader);
        }
    }

    /// Stops following and stands for election when the promises made so far have expired, unless the leader is heard
    /// before.
    pub(crate) fn doubt_leader(&mut self, liveness: &mut dyn Liveness) {
        self.stop_following(liveness);
        let until = self.guard.and_then(|guard| guard.until).unwrap_or(self.now);
        self.arm_election(until);
    }

    pub(crate) fn send(&mut self, to: ReplicaId, body: MessageBody<C>) {
        self.send_in_term(to, self.hard_state.term, body);
    }

    /// The message leaves once the current term and vote are durable.
    pub(crate) fn send_in_term(&mut self, to: ReplicaId, term: Term, body: MessageBody<C>) {
        self.effects.push(Effect::Send { to, message: Message { term, body }, after: self.unflushed_hard_state() });
    }

    /// The persist step that messages have to wait for.
    pub(crate) fn unflushed_hard_state(&self) -> Option<PersistSequence> {
        self.awaits_hard_state_flush().then_some(self.hard_state_sequence)
    }
}
