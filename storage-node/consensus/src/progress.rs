//! The leader's view of one peer, and what it may send to it.
//!
//! Probe: the leader does not know where the logs match, and sends one empty append at a time. Replicate: entries are
//! sent without waiting for answers, up to a window of bytes. NeedsDelta: the peer has answered that it needs entries
//! that were compacted; it is probed slowly until it has caught up.
//!
//! Entries are sent again only if the peer reports that it lacks them. If an answer is late, the leader sends a *check*:
//! an empty append behind the last entry that it has sent. It arrives after those entries unless they are lost.
//!
//! Invariant: `flushed <= submitted < next`. Only `flushed` counts for commit.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_types::log::LogIndex;
use holdfast_types::support::SupportEpoch;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::message::Shortage;
use crate::shortage::PeerShortage;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    Probe,
    Replicate,
    NeedsDelta,
}

/// Progress of one peer, as far as its replies in this term prove it. Reset when the peer's node restarts.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) state: ProgressState,
    /// The first index that has not been sent yet.
    pub(crate) next: LogIndex,
    /// The highest index known to match and to be submitted to the peer's disk.
    pub(crate) submitted: LogIndex,
    /// The highest index known to match and to be durable at the peer; falls only when the peer restarts.
    pub(crate) flushed: LogIndex,
    /// The peer's support epoch for this node, from its newest reply in this term.
    pub(crate) epoch: Option<SupportEpoch>,
    /// The round that the next append to this peer carries.
    pub(crate) round_due: u64,
    /// The newest round that was sent to this peer.
    pub(crate) round_sent: u64,
    /// The newest round that this peer has answered.
    pub(crate) round_acknowledged: u64,
    /// The commit index in the newest append to this peer.
    pub(crate) commit_sent: LogIndex,
    /// Appends that were sent and are not yet submitted at the peer: the last index of each and its bytes.
    in_flight: VecDeque<(LogIndex, usize)>,
    /// The sum of the bytes in `in_flight`.
    in_flight_bytes: usize,
    /// False from the time the peer is suspected until it reconnects or sends a reply. Meanwhile the leader sends it
    /// nothing but the first probe of its term, and sets no deadline for it.
    pub(crate) reachable: bool,
    /// A check is to be sent; only in `Replicate`.
    pub(crate) check_due: bool,
    /// The peer has sent nothing since it had to be checked. Its replica may have stopped on a node that lives on.
    pub(crate) is_overdue: bool,
    /// When the leader tries again if an expected answer does not arrive.
    pub(crate) resend_at: Option<Timestamp>,
    /// Unanswered attempts in a row; each doubles the next wait.
    retries: u32,
    /// The peer declined the last entries because it has no space for data.
    pub(crate) full: bool,
    /// Until the peer has the entry that it declined last.
    shortage: Option<PeerShortage>,
    /// Proposals are throttled for this peer until all entries have been sent to it.
    pub(crate) lags: bool,
    /// `Effect::NeedsDelta` was emitted and the peer has not caught up since.
    pub(crate) delta_raised: bool,
    /// The highest end of the peer's log that was reported or known while the peer was behind the base.
    delta_hint: LogIndex,
}

impl Progress {
    pub(crate) fn new(next: LogIndex, reachable: bool) -> Progress {
        Progress {
            state: ProgressState::Probe,
            next,
            submitted: LogIndex(0),
            flushed: LogIndex(0),
            full: false,
            shortage: None,
            lags: false,
            epoch: None,
            round_due: 0,
            round_sent: 0,
            round_acknowledged: 0,
            commit_sent: LogIndex(0),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            reachable,
            check_due: false,
            is_overdue: false,
            resend_at: None,
            retries: 0,
            delta_raised: false,
            delta_hint: LogIndex(0),
        }
    }

    /// A peer that owes the answer to a check counts as probed.
    pub(crate) fn proven_state(&self) -> ProgressState {
        if self.is_overdue && self.state == ProgressState::Replicate { ProgressState::Probe } else { self.state }
    }

    pub(crate) fn window_open(&self, inflight_bytes_max: usize) -> bool {
        if self.shortage.as_ref().is_some_and(PeerShortage::is_lasting) {
            return !self.has_in_flight();
        }
        self.in_flight_bytes < inflight_bytes_max
    }

    /// Whether entries were sent whose arrival the peer has not reported.
    pub(crate) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Whether the leader still expects an answer from this peer.
    pub(crate) fn awaits(&self) -> bool {
        self.round_acknowledged < self.round_sent
            || (self.state == ProgressState::Replicate && LogIndex(self.next.0 - 1) > self.flushed)
    }

    pub(crate) fn on_sent(&mut self, last: LogIndex, bytes: usize) {
        self.next = last.next();
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
    }

    pub(crate) fn on_submitted(&mut self, submitted: LogIndex, flushed: LogIndex) {
        self.shortage.take_if(|shortage| shortage.has_ended_with(submitted));
        let is_pausing = self.shortage.as_ref().is_some_and(PeerShortage::is_pausing);
        self.full &= is_pausing;
        let found = self.state != ProgressState::Replicate && submitted.next() >= self.next && !is_pausing;
        if submitted > self.submitted || flushed > self.flushed || found {
            self.on_heard();
            self.resend_at = None;
        }
        self.submitted = self.submitted.max(submitted);
        self.flushed = self.flushed.max(flushed);
        self.next = self.next.max(self.submitted.next());
        while self.in_flight.front().is_some_and(|(last, _)| *last <= self.submitted) {
            let (_, bytes) = self.in_flight.pop_front().expect("checked above");
            self.in_flight_bytes -= bytes;
        }
        if found {
            self.state = ProgressState::Replicate;
            self.delta_raised = false;
            self.delta_hint = LogIndex(0);
        }
    }

    /// Whether a mismatch at `rejected` answers an append from before the present probe. A hint above the rejected index
    /// means that the peer's base is there: its log begins later than the index it was asked for.
    pub(crate) fn is_late_mismatch(&self, rejected: LogIndex, hint: LogIndex) -> bool {
        rejected <= self.flushed && hint <= rejected
            || self.state == ProgressState::Probe && rejected.next() != self.next
    }

    /// The logs match at `meeting` or below. While the search moves down, the leader asks again immediately; otherwise
    /// only once before it waits, so that no answer can keep the two replicas busy.
    pub(crate) fn on_mismatch(&mut self, meeting: LogIndex, now: Timestamp, first: Duration, most: Duration) {
        let down = meeting.next() < self.next;
        if self.state == ProgressState::NeedsDelta {
            self.on_heard();
        }
        self.probe(meeting.next());
        if !down {
            if self.retries > 0 {
                self.resend_at = Some(now + self.wait(first, most));
            }
            self.retries = self.retries.saturating_add(1);
        }
    }

    /// What this leader knows of the peer's log is below the base. The peer may have more: only its answer to a probe shows
    /// that it needs a delta.
    pub(crate) fn on_next_below_base(&mut self, base: LogIndex) {
        if self.state == ProgressState::NeedsDelta { self.lags_behind_base(base) } else { self.probe(base.next()) }
    }

    fn lags_behind_base(&mut self, base: LogIndex) {
        let waiting = self.resend_at.filter(|_| self.state == ProgressState::NeedsDelta);
        self.probe(base.next());
        self.resend_at = waiting;
        self.state = ProgressState::NeedsDelta;
    }

    /// The peer's log ends at `hint`, below the base. If that is further than before, the peer has installed a delta
    /// that was not enough, because the base has moved meanwhile.
    pub(crate) fn on_hint_below_base(&mut self, hint: LogIndex, base: LogIndex) {
        self.lags_behind_base(base);
        if hint > self.delta_hint.max(self.submitted) {
            self.delta_raised = false;
        }
        self.delta_hint = self.delta_hint.max(hint);
    }

    /// The expected answer did not arrive in time.
    pub(crate) fn on_silence(&mut self) {
        self.retries = self.retries.saturating_add(1);
        self.resend_at = None;
        if let Some(shortage) = &mut self.shortage {
            shortage.end_pause();
        }
        if self.state == ProgressState::Replicate {
            self.check();
        }
    }

    /// Messages to the peer may be lost, or its support may have changed: the next append asks where it is.
    pub(crate) fn ask_again(&mut self) {
        if self.has_in_flight() {
            self.lags = false;
            self.resend_at = None;
            self.check();
        } else if self.state == ProgressState::Probe {
            // A probe further down would match, and the peer would get entries that it has.
            self.probe(self.next);
        } else {
            self.probe(self.submitted.next());
        }
    }

    fn check(&mut self) {
        self.check_due = true;
        self.is_overdue = true;
        if bugs::SILENCE_REPEATS_ENTRIES.is_planted() {
            self.probe(self.submitted.next());
        }
    }

    /// The peer has no space for the entry at `next`.
    pub(crate) fn on_declined(
        &mut self,
        next: LogIndex,
        of: Shortage,
        now: Timestamp,
        first: Duration,
        most: Duration,
    ) {
        self.full = of == Shortage::Data;
        self.probe(next);
        let pause = most / 2;
        let shortage = PeerShortage::declined(self.shortage.take(), self.next, now, pause);
        let wait = if shortage.is_pausing() { pause } else { self.wait(first, most) };
        self.shortage = Some(shortage);
        self.resend_at = Some(now + wait);
        self.retries = self.retries.saturating_add(1);
    }

    /// Sets or clears `resend_at` after something was sent or received: it is set while an answer is expected.
    pub(crate) fn rearm(&mut self, sent: bool, now: Timestamp, first: Duration, most: Duration) {
        let due = match self.state {
            ProgressState::Replicate if self.awaits() => Some(now + self.wait(first, most)),
            ProgressState::Replicate => {
                self.resend_at = None;
                None
            }
            ProgressState::Probe => sent.then(|| now + self.wait(first, most)),
            ProgressState::NeedsDelta => sent.then(|| now + most),
        };
        self.resend_at = self.resend_at.or(due);
    }

    /// The peer made progress: the next retry waits the shortest time again.
    pub(crate) fn on_heard(&mut self) {
        self.retries = 0;
    }

    /// Returns to searching for where the logs match, from `next` down.
    pub(crate) fn probe(&mut self, next: LogIndex) {
        self.state = ProgressState::Probe;
        self.check_due = false;
        self.lags = false;
        self.next = next.max(self.flushed.next());
        self.submitted = self.submitted.min(LogIndex(self.next.0 - 1));
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.resend_at = None;
    }

    /// The peer restarted: it has lost what was not durable, and possibly more.
    pub(crate) fn restart(&mut self) {
        self.flushed = LogIndex(0);
        self.submitted = LogIndex(0);
        self.probe(self.next);
    }

    /// The wait before the next attempt: doubles from `first` to `most`.
    pub(crate) fn wait(&self, first: Duration, most: Duration) -> Duration {
        first.saturating_mul(1 << self.retries.min(16)).min(most)
    }
}
