//! Replication to the other members, and the commit that follows from their answers.

use std::time::Duration;

use holdfast_types::id::ReplicaId;
use holdfast_types::support::SupportEpoch;

use crate::bugs;
use crate::effect::Effect;
use crate::entry::{Body, Command, Configuration, Entry};
use crate::liveness::Liveness;
use crate::log::Log;
use crate::message::{AppendResult, Message, MessageBody};
use crate::pace::{FAR_BYTES_MAX, LAG_BYTES_MAX, Pace};
use crate::progress::{Progress, ProgressState};
use crate::raft::leading::resend_waits;
use crate::raft::{Options, Raft, State};
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

/// How long a leader waits before it notifies idle followers of a commit; under load the next append carries the commit
/// index anyway.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(2);

/// The answer of a peer to an append; see `MessageBody::AppendReply`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reply {
    pub(crate) result: AppendResult,
    pub(crate) flushed: LogIndex,
    pub(crate) round: u64,
    pub(crate) support: SupportEpoch,
}

impl Reply {
    /// Whether a correct peer can have sent this: it has nothing that the leader did not send, and has flushed no more
    /// than it has submitted.
    fn is_possible(&self, last: LogIndex, newest_round: u64) -> bool {
        let is_submitted = match self.result {
            AppendResult::Submitted(index) => index <= last && self.flushed <= index,
            AppendResult::Mismatch { .. } | AppendResult::Full { .. } => true,
        };
        is_submitted && self.flushed <= last && self.round <= newest_round
    }
}

/// An append that [`Raft::replicate`] has prepared.
struct Append<C> {
    /// Index of the entry before `entries`.
    previous: LogIndex,
    entries: Vec<Entry<C>>,
    round: u64,
}

impl<C: Command> Raft<C> {
    pub(crate) fn on_append_reply(&mut self, liveness: &mut dyn Liveness, from: ReplicaId, reply: Reply) {
        let (log, now) = (&self.log, self.now);
        let (first, most) = resend_waits(self.options.lease);
        let State::Leader(leading) = &mut self.state else { return };
        let is_possible = reply.is_possible(log.last().index, leading.round);
        let Some(progress) = leading.peers.get_mut(&from) else { return };
        let Reply { result, flushed, round, support } = reply;
        // A reply from before the peer's restart proves nothing about what the peer has now.
        if !is_possible || progress.epoch.is_some_and(|epoch| support.boot < epoch.boot) {
            return;
        }
        if progress.epoch.is_some_and(|epoch| support.boot > epoch.boot) {
            progress.restart();
        }
        progress.epoch = progress.epoch.max(Some(support));
        progress.round_acknowledged = progress.round_acknowledged.max(round);
        progress.reachable = true;
        progress.is_overdue = false;
        let mut has_caught_up = false;
        match result {
            AppendResult::Submitted(index) => {
                let flushed_before = progress.flushed;
                progress.on_submitted(index, flushed);
                has_caught_up = throttle_for(progress, flushed_before, log, &mut leading.pace, now);
            }
            AppendResult::Mismatch { rejected, hint } if progress.is_late_mismatch(rejected, hint.index) => {}
            AppendResult::Mismatch { hint, .. } => match log.last_at_or_before(hint.index, hint.term) {
                Some(meeting) => progress.on_mismatch(meeting.index, now, first, most),
                None => progress.on_hint_below_base(hint.index, log.base().index),
            },
            AppendResult::Full { last, of } => {
                progress.on_declined(last.min(log.last().index).next(), of, now, first, most);
            }
        }
        progress.rearm(false, now, first, most);
        if has_caught_up && !leading.peers.values().any(|progress| progress.lags) {
            leading.pace.on_caught_up();
        }
        self.advance_commit(liveness);
        self.complete_reads();
        self.maybe_notify_successor();
    }

    /// After a configuration was appended: tracks the progress of exactly its other members.
    pub(crate) fn update_peers(&mut self, liveness: &dyn Liveness) {
        let others = self.others(|_, _| true);
        let next = self.log.last().index.next();
        let State::Leader(leading) = &mut self.state else { return };
        leading.peers.retain(|replica, _| others.contains(replica));
        for replica in others {
            // A suspicion is reported once, which may have been before the election.
            let reachable = !liveness.is_suspected(replica) || bugs::SUSPECTED_PEER_REACHABLE.is_planted();
            leading.peers.entry(replica).or_insert_with(|| Box::new(Progress::new(next, reachable)));
        }
    }

    pub(crate) fn advance_commit(&mut self, liveness: &mut dyn Liveness) {
        let own = self.options.id;
        let State::Leader(leading) = &mut self.state else { return };
        let flushed = |voter: ReplicaId| {
            if voter == own {
                self.log.flushed()
            } else {
                let progress = leading.peers.get(&voter);
                let submitted = bugs::SUBMITTED_COUNTS_AS_FLUSHED.is_planted();
                progress.map_or(LogIndex(0), |progress| if submitted { progress.submitted } else { progress.flushed })
            }
        };
        let configuration = self.log.configuration();
        let mut index = configuration.agreed(flushed).min(configuration.copied(flushed));
        if bugs::COMMITTED_ALONE.is_planted() {
            index = flushed(own);
        }
        // Raft section 5.4.2: entries of older terms commit only under one of this term.
        if index > self.committed && index >= leading.first {
            let newly = self.log.bytes_between(self.committed, index);
            leading.uncommitted_bytes = leading.uncommitted_bytes.saturating_sub(newly);
            self.committed = index;
            leading.notice_at = leading.notice_at.or(Some(self.now + COMMIT_NOTICE_DELAY));
        }
        self.announce();
        self.after_commit(liveness);
    }

    fn after_commit(&mut self, liveness: &mut dyn Liveness) {
        let (term, announced) = (self.term(), self.announced);
        let State::Leader(leading) = &mut self.state else { return };
        if !leading.serving && announced >= leading.first {
            leading.serving = true;
            self.effects.push(Effect::Serving(term));
        }
        if self.committed < leading.first || self.log.configuration_index() > self.committed {
            return;
        }
        let configuration = self.log.configuration();
        if configuration.is_joint() {
            let decided = Configuration { outgoing: Vec::new(), ..configuration.clone() };
            self.append(Body::Configuration(decided));
            self.update_peers(liveness);
        } else if !configuration.is_voter(self.options.id) {
            self.retire(liveness);
        }
    }

    /// Sends entries up to the window of every peer, then the probes, rounds and commit notices that are due.
    pub(crate) fn replicate(&mut self) {
        let (term, after, commit) = (self.term(), self.unflushed_hard_state(), self.committed);
        let State::Leader(leading) = &mut self.state else { return };
        let (first, most) = resend_waits(self.options.lease);
        let notice = leading.notice_at.take_if(|at| *at <= self.now).is_some();
        if std::mem::take(&mut leading.round_requested) {
            leading.round += 1;
            leading.peers.values_mut().for_each(|progress| progress.round_due = leading.round);
        }
        for (peer, progress) in &mut leading.peers {
            // A suspected node may still answer, and a new member sends no heartbeats before it knows the leader.
            if !progress.reachable && progress.round_sent > 0 {
                progress.resend_at = None;
                continue;
            }
            if LogIndex(progress.next.0 - 1) < self.log.base().index {
                progress.on_next_below_base(self.log.base().index);
            }
            if progress.state == ProgressState::NeedsDelta && !std::mem::replace(&mut progress.delta_raised, true) {
                self.effects.push(Effect::NeedsDelta { peer: *peer });
            }
            let notify = notice && progress.commit_sent < self.committed;
            let mut send = |Append { previous, entries, round }| {
                let previous = self.log.position_at(previous).expect("replication starts within the log");
                let body = MessageBody::Append { previous, commit, entries, round };
                self.effects.push(Effect::Send { to: *peer, message: Message { term, body }, after });
            };
            let mut is_sent = send_entries(&self.log, &self.options, progress, &mut send);
            if !is_sent || progress.check_due {
                is_sent |= send_empty(&self.log, progress, notify, &mut leading.round, &mut send);
            }
            if is_sent {
                progress.commit_sent = self.committed;
                progress.round_sent = progress.round_due;
            }
            progress.rearm(is_sent && progress.reachable, self.now, first, most);
        }
        if leading.peers.values().all(|p| !p.reachable || p.commit_sent >= self.committed) {
            leading.notice_at = None;
        }
    }
}

/// Throttles proposals while a peer that flushes entries lags far behind. Returns whether it has caught up now.
fn throttle_for<C: Command>(
    progress: &mut Progress,
    flushed_before: LogIndex,
    log: &Log<C>,
    pace: &mut Pace,
    now: Timestamp,
) -> bool {
    // A peer that keeps up has been sent all entries.
    if progress.next > log.last().index {
        return std::mem::take(&mut progress.lags);
    }
    if progress.flushed > flushed_before && log.bytes_reach(progress.next, LAG_BYTES_MAX) {
        progress.lags = true;
        let is_far = log.bytes_reach(progress.next, FAR_BYTES_MAX);
        pace.on_lagging(now, if is_far { 0 } else { log.bytes_between(flushed_before, progress.flushed) });
    }
    false
}

/// Sends appends with the entries that fit the peer's window. Returns whether there are any.
fn send_entries<C: Command>(
    log: &Log<C>,
    options: &Options,
    progress: &mut Progress,
    send: &mut impl FnMut(Append<C>),
) -> bool {
    let first = progress.next;
    // Behind a gap, the peer would reject the whole window.
    while progress.proven_state() == ProgressState::Replicate
        && progress.next <= log.last().index
        && progress.window_open(options.inflight_bytes_max)
    {
        let previous = LogIndex(progress.next.0 - 1);
        let (entries, bytes) = log.slice(progress.next, options.append_bytes_max);
        progress.on_sent(LogIndex(previous.0 + entries.len() as u64), bytes);
        send(Append { previous, entries, round: progress.round_due });
    }
    progress.next > first
}

/// Sends an append without entries if one is due: a probe, a check, a commit notice (`notify`) or a round that was
/// requested. Returns whether it is. `round` is the newest round of this leader.
fn send_empty<C: Command>(
    log: &Log<C>,
    progress: &mut Progress,
    notify: bool,
    round: &mut u64,
    send: &mut impl FnMut(Append<C>),
) -> bool {
    let probe = progress.state != ProgressState::Replicate && progress.resend_at.is_none();
    let ask = progress.round_due > progress.round_sent;
    let check = std::mem::take(&mut progress.check_due);
    if !probe && !check && !notify && !ask {
        return false;
    }
    if !ask {
        *round += 1;
        progress.round_due = *round;
    }
    // Where the match is known, the append starts there: if it overtakes others, the peer must not take it for a gap in
    // the log. Only a check is meant to find one.
    let is_match_known = progress.state == ProgressState::Replicate && progress.submitted >= log.base().index;
    let previous = if is_match_known && !check { progress.submitted } else { LogIndex(progress.next.0 - 1) };
    send(Append { previous, entries: Vec::new(), round: progress.round_due });
    true
}
