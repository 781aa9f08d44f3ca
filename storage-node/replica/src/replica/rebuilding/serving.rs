//! The rebuilds that a leader serves: it takes a checkpoint, freezes and offers it, and keeps the log above it.
//!
//! The group's snapshots are transferred first, from the oldest to the newest, each as a separate rebuild: its map and
//! the state stored with it are offered like those of a checkpoint.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_consensus::ProgressState;
use holdfast_storage_node_store::chunk::Kept;
use holdfast_types::id::ReplicaId;
use holdfast_types::log::{LogIndex, Position};
use holdfast_types::time::Timestamp;

use crate::codec;
use crate::rebuild::message::RebuildMessage;
use crate::rebuild::sender::{Sender, SenderAction};
use crate::rebuild::{
    LOG_KEPT_FOR, RETRY_AFTER, RebuildId, RebuildPhase, RebuildProgress, SILENCE_MAX, THROTTLED_REBUILD_MAX,
};
use crate::replica::{Context, Fetch, Output, Replica, StateMachine};

/// The time for which clients are throttled is [`THROTTLED_REBUILD_MAX`], doubled at most this many times.
const THROTTLE_DOUBLINGS_MAX: u32 = 4;
/// A move slows the writes of its volume only if so many rounds have not outrun them.
const FREE_ROUNDS_OF_MOVE: u32 = 3;

/// A peer that needs a rebuild, and how far it is.
#[derive(Debug)]
enum Served {
    /// The rebuild starts at `at`, if it is still needed and a permit is free. `asked`: the peer requested it, so it is
    /// needed regardless of the peer's position in the log.
    Waiting {
        at: Timestamp,
        asked: bool,
    },
    /// The rebuild has its permit, and the peer has every snapshot up to an index; the next checkpoint is for this
    /// peer.
    Preparing {
        above: u64,
    },
    Sending(Box<Sender>),
    Sent {
        index: LogIndex,
        until: Timestamp,
        /// When to check whether the peer follows the log; `None` once it does.
        check_at: Option<Timestamp>,
        progress: RebuildProgress,
    },
}

/// Consecutive rebuilds of one peer that did not bring it back to the log.
#[derive(Clone, Copy, Debug, Default)]
struct Streak {
    rebuilds: u32,
    /// The last rebuild failed. The next one may fail too, so no client is throttled for it.
    failed: bool,
}

impl Streak {
    /// Whether clients are throttled for a rebuild that has lasted this long.
    fn throttles_clients_after(self, lasts: Duration) -> bool {
        !self.failed && lasts < THROTTLED_REBUILD_MAX * (1 << self.rebuilds.min(THROTTLE_DOUBLINGS_MAX))
    }
}

/// The rebuilds of a leader's peers. All but the numbers ends with the leadership.
#[derive(Debug, Default)]
pub(super) struct ServedRebuilds {
    /// The rebuild of each peer that needs or had one. A peer enters by the core's report or its own request.
    peers: BTreeMap<ReplicaId, Served>,
    /// Peers that had rebuilds and do not follow the log yet; removed once they do.
    streaks: BTreeMap<ReplicaId, Streak>,
    /// Number of the last rebuild that this replica offered; never falls.
    last_number: u64,
    /// Position and state of the checkpoint in progress, if a peer waits for it. Set when the checkpoint starts, taken
    /// when it is done.
    checkpoint: Option<(Position, Bytes)>,
    /// When a checkpoint for a peer is tried again that the store refused. Determined anew by every `serve`.
    retry_at: Option<Timestamp>,
}

impl ServedRebuilds {
    pub fn progress(&self) -> Vec<(ReplicaId, RebuildProgress)> {
        let progress = |served: &Served| match served {
            Served::Waiting { .. } | Served::Preparing { .. } => RebuildProgress::default(),
            Served::Sending(sender) => sender.progress,
            Served::Sent { progress, .. } => *progress,
        };
        self.peers.iter().map(|(peer, served)| (*peer, progress(served))).collect()
    }

    /// The rebuild that is being sent to the peer.
    pub fn sender(&mut self, peer: ReplicaId) -> Option<&mut Sender> {
        match self.peers.get_mut(&peer) {
            Some(Served::Sending(sender)) => Some(sender),
            _ => None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        let served = self.peers.values().filter_map(|served| match served {
            Served::Waiting { at, .. } => Some(*at),
            Served::Sending(sender) => Some(sender.deadline()),
            Served::Sent { check_at, .. } => *check_at,
            Served::Preparing { .. } => None,
        });
        served.chain(self.retry_at).min()
    }

    pub fn on_deadline(&mut self, now: Timestamp) {
        for served in self.peers.values_mut() {
            if let Served::Sending(sender) = served {
                sender.on_deadline(now);
            }
        }
    }

    /// The leader's log no longer has the entries that the peer needs.
    pub fn on_needed(&mut self, peer: ReplicaId, now: Timestamp) {
        let served = self.peers.entry(peer).or_insert(Served::Waiting { at: now, asked: false });
        if let Served::Sent { .. } = served {
            *served = Served::Waiting { at: now, asked: false };
        }
    }

    /// A checkpoint of this state has started.
    pub fn note_checkpoint(&mut self, position: Position, state: Bytes) {
        self.checkpoint = self.awaits_checkpoint().then_some((position, state));
    }

    /// The lowest index above which rebuilds need the log.
    pub fn pinned(&self, now: Timestamp) -> Option<LogIndex> {
        let indices = self.peers.values().filter_map(|served| match served {
            // Entries above a snapshot may have been compacted long ago, and the next rebuild covers them anyway.
            Served::Sending(sender) if matches!(sender.kept, Kept::Frozen(_)) => Some(sender.position.index),
            Served::Sent { index, until, .. } if *until > now => Some(*index),
            _ => None,
        });
        indices.min()
    }

    fn awaits_checkpoint(&self) -> bool {
        self.peers.values().any(|served| matches!(served, Served::Preparing { .. }))
    }

    fn select(&self, select: impl Fn(&Served) -> bool) -> Vec<ReplicaId> {
        self.peers.iter().filter(|(_, served)| select(served)).map(|(peer, _)| *peer).collect()
    }
}

impl<S: StateMachine> Replica<S> {
    /// A peer that cannot apply entries asks for a rebuild. It does not know of any rebuild in progress for it.
    pub(super) fn on_want(&mut self, context: &mut Context<'_>, from: ReplicaId) {
        if !self.raft.is_leader() || !self.applied.configuration.replicas().any(|replica| replica == from) {
            return;
        }
        match self.rebuilds.served.peers.get(&from) {
            Some(Served::Sending(sender)) if !sender.heard() => {}
            Some(Served::Waiting { asked: true, .. } | Served::Preparing { .. }) => {}
            _ => {
                self.stop_serving_rebuild(context, from);
                self.rebuilds.served.peers.insert(from, Served::Waiting { at: context.now, asked: true });
            }
        }
    }

    /// A message of the receiver to which this replica sends a rebuild.
    pub(super) fn on_receiver_message(
        &mut self,
        context: &mut Context<'_>,
        from: ReplicaId,
        id: RebuildId,
        message: &RebuildMessage,
    ) {
        match self.rebuilds.served.sender(from).filter(|sender| sender.id() == id) {
            Some(sender) => sender.on_message(context.now, message, self.rebuilds.fetches.next_number()),
            None if matches!(message, RebuildMessage::Done { .. } | RebuildMessage::Abort { .. }) => {}
            None => self.rebuilds.replies.push((from, RebuildMessage::Abort { id })),
        }
    }

    /// The peer does not respond, or does not need its rebuild any more: frees what the rebuild uses.
    pub(in crate::replica) fn stop_serving_rebuild(&mut self, context: &mut Context<'_>, peer: ReplicaId) {
        match self.rebuilds.served.peers.remove(&peer) {
            Some(Served::Sending(sender)) => {
                if let Kept::Frozen(frozen) = sender.kept {
                    context.store.thaw(self.group, frozen);
                }
                context.permits.give_back(self.group, peer);
            }
            Some(Served::Preparing { .. }) => context.permits.give_back(self.group, peer),
            Some(sent @ Served::Sent { .. }) => {
                self.rebuilds.served.peers.insert(peer, sent);
            }
            Some(Served::Waiting { .. }) | None => {}
        }
    }

    /// This replica does not lead any more, or has stopped: nothing of the rebuilds that it served is left.
    pub(in crate::replica) fn stop_serving_rebuilds(&mut self, context: &mut Context<'_>) {
        for peer in self.rebuilds.served.select(|_| true) {
            self.stop_serving_rebuild(context, peer);
        }
        let served = &mut self.rebuilds.served;
        served.peers.clear();
        served.streaks.clear();
        served.retry_at = None;
    }

    /// Executes the steps of the served rebuilds that follow from the events since the last call.
    pub(super) fn serve(&mut self, context: &mut Context<'_>, outputs: &mut Vec<Output<S::Outcome>>) {
        self.rebuilds.served.retry_at = None;
        if self.rebuilds.served.peers.is_empty() {
            return;
        }
        let now = context.now;
        let is_checked = |served: &Served| matches!(served, Served::Sent { check_at: Some(at), .. } if *at <= now);
        for peer in self.rebuilds.served.select(is_checked) {
            self.check_rebuilt_peer(context, peer);
        }
        for peer in self.rebuilds.served.select(|served| matches!(served, Served::Waiting { at, .. } if *at <= now)) {
            self.begin_serving(context, peer);
        }
        if self.rebuilds.served.awaits_checkpoint() && self.rebuilds.served.checkpoint.is_none() {
            self.start_checkpoint(context.store, outputs);
            // The checkpoint was refused for lack of space, or another one is in progress and this one is next.
            self.rebuilds.served.retry_at = (!self.checkpoints.is_running).then_some(now + RETRY_AFTER);
        }
        for peer in self.rebuilds.served.select(|served| matches!(served, Served::Sending(_))) {
            self.advance_sender(context, peer, outputs);
        }
    }

    /// Checks whether a rebuilt peer follows the log. The disk may have needed the space of entries that the peer needs
    /// next.
    fn check_rebuilt_peer(&mut self, context: &mut Context<'_>, peer: ReplicaId) {
        let status = self.raft.status();
        let state = status.peers.iter().find(|progress| progress.replica == peer).map(|progress| progress.state);
        let Some(served) = self.rebuilds.served.peers.get_mut(&peer) else { return };
        match (state, &mut *served) {
            (Some(ProgressState::NeedsDelta), _) => *served = Served::Waiting { at: context.now, asked: false },
            (Some(ProgressState::Probe), Served::Sent { check_at, .. }) => *check_at = Some(context.now + RETRY_AFTER),
            (_, Served::Sent { check_at, .. }) => {
                *check_at = None;
                self.rebuilds.served.streaks.remove(&peer);
            }
            _ => {}
        }
    }

    fn begin_serving(&mut self, context: &mut Context<'_>, peer: ReplicaId) {
        let Some(Served::Waiting { asked, .. }) = self.rebuilds.served.peers.get(&peer) else { return };
        let asked = *asked;
        let status = self.raft.status();
        let progress = status.peers.iter().find(|progress| progress.replica == peer);
        let needs = progress
            .is_some_and(|progress| progress.reachable && (asked || progress.state == ProgressState::NeedsDelta));
        let next = if !needs {
            // The core reports the need again once the peer is reachable and still behind.
            self.rebuilds.served.peers.remove(&peer);
            self.rebuilds.served.streaks.remove(&peer);
            return;
        } else if context.permits.take(self.group, peer) {
            self.offer_snapshot(context, peer, 0)
        } else {
            Served::Waiting { at: context.now + RETRY_AFTER, asked }
        };
        self.rebuilds.served.peers.insert(peer, next);
    }

    /// Offers the oldest snapshot above an index; if there is none, the next checkpoint is for this peer. The peer has
    /// its permit.
    fn offer_snapshot(&mut self, context: &mut Context<'_>, peer: ReplicaId, above: u64) -> Served {
        let mut snapshots = context.store.snapshots(self.group).into_iter();
        let Some(next) = snapshots.find(|snapshot| snapshot.index > above) else { return Served::Preparing { above } };
        let kept = context.store.snapshot_state(self.group, next.index);
        let kept = kept.and_then(|(position, state)| Some((codec::decode_position(&position).ok()?, state)));
        let (Some(hash), Some((position, state))) = (next.hash, kept) else {
            // Parts of the snapshot are lost here, so a receiver could not verify that its map is complete.
            context.permits.give_back(self.group, peer);
            return Served::Waiting { at: context.now + SILENCE_MAX, asked: true };
        };
        self.offer(Kept::Snapshot(next.index), position, hash, state, context.now)
    }

    /// The checkpoint for the waiting peers is done: freezes its map for each of them and offers it.
    pub(in crate::replica) fn freeze_for_rebuilds(&mut self, context: &mut Context<'_>) {
        let Some((position, state)) = self.rebuilds.served.checkpoint.take() else { return };
        for peer in self.rebuilds.served.select(|served| matches!(served, Served::Preparing { .. })) {
            let above = match self.rebuilds.served.peers.get(&peer) {
                Some(Served::Preparing { above }) => *above,
                _ => 0,
            };
            // A snapshot may have been taken meanwhile. The state names it, so it is transferred first.
            let is_taken = context.store.snapshots(self.group).iter().any(|snapshot| snapshot.index > above);
            let next = if is_taken {
                self.offer_snapshot(context, peer, above)
            } else {
                self.offer_checkpoint(context, peer, position, state.clone())
            };
            self.rebuilds.served.peers.insert(peer, next);
        }
    }

    /// Freezes the map of the last checkpoint, which was taken at `position`, and offers it. The peer has its permit.
    fn offer_checkpoint(
        &mut self,
        context: &mut Context<'_>,
        peer: ReplicaId,
        position: Position,
        state: Bytes,
    ) -> Served {
        let Ok(frozen) = context.store.freeze(self.group) else {
            context.permits.give_back(self.group, peer);
            return Served::Waiting { at: context.now + RETRY_AFTER, asked: true };
        };
        let Some(hash) = frozen.hash else {
            // Parts of the map are lost here, so a receiver could not verify that its map is complete.
            context.store.thaw(self.group, frozen.id);
            context.permits.give_back(self.group, peer);
            return Served::Waiting { at: context.now + SILENCE_MAX, asked: true };
        };
        assert_eq!(frozen.index, position.index.0, "the last checkpoint is frozen");
        self.offer(Kept::Frozen(frozen.id), position, hash, state, context.now)
    }

    fn offer(&mut self, kept: Kept, position: Position, hash: u128, state: Bytes, now: Timestamp) -> Served {
        self.rebuilds.served.last_number += 1;
        let id = RebuildId { term: self.raft.term(), number: self.rebuilds.served.last_number };
        Served::Sending(Box::new(Sender::new(id, kept, position, hash, state, now)))
    }

    fn advance_sender(&mut self, context: &mut Context<'_>, peer: ReplicaId, outputs: &mut Vec<Output<S::Outcome>>) {
        let write_time = self.disk_of(context.pairs, peer).write;
        let Some(sender) = self.rebuilds.served.sender(peer) else { return };
        sender.on_receiver_timed(write_time);
        let kept = sender.kept;
        let heard = sender.heard();
        let lasts = context.now.since(sender.began());
        let actions = sender.take_actions();
        let streak = self.rebuilds.served.streaks.get(&peer).copied().unwrap_or_default();
        let throttles = streak.throttles_clients_after(lasts) && self.raft.configuration().is_voter(peer);
        let free_rounds = if context.permits.pace_of(peer).is_some() { FREE_ROUNDS_OF_MOVE } else { 1 };
        for action in actions {
            match action {
                SenderAction::Send(message) => {
                    if throttles && (heard || lasts.is_zero()) {
                        self.raft.pace(context.now, 0);
                    } else if streak.rebuilds >= free_rounds
                        && let RebuildMessage::Slot { slot, .. } = &message
                    {
                        // More changed during the last rebuild than the log above it could keep, and this would repeat
                        // each time.
                        self.raft.pace(context.now, slot.data.len());
                    }
                    outputs.push(Output::SendRebuild { to: peer, message });
                }
                SenderAction::Changes { request, above, from_slot } => {
                    self.rebuilds.fetches.expect_answer(request, Some(peer));
                    let fetch = Fetch::Changes { kept: Some(kept), above, from_slot };
                    outputs.push(Output::Fetch { request, fetch });
                }
                SenderAction::Slot { request, slot } => {
                    self.rebuilds.fetches.expect_answer(request, Some(peer));
                    outputs.push(Output::Fetch { request, fetch: Fetch::Slot { kept, slot } });
                }
                SenderAction::End { done } => return self.on_sender_end(context, peer, done),
            }
        }
    }

    /// A rebuild has ended. After a snapshot the next map follows; otherwise the peer should follow the log from here.
    fn on_sender_end(&mut self, context: &mut Context<'_>, peer: ReplicaId, done: bool) {
        let Some(sender) = self.rebuilds.served.sender(peer) else { return };
        let (kept, index, progress) = (sender.kept, sender.position.index, sender.progress);
        if done && matches!(kept, Kept::Snapshot(_)) {
            let next = self.offer_snapshot(context, peer, index.0);
            self.rebuilds.served.peers.insert(peer, next);
            return;
        }
        self.stop_serving_rebuild(context, peer);
        let served = &mut self.rebuilds.served;
        let streak = served.streaks.entry(peer).or_default();
        streak.rebuilds = streak.rebuilds.saturating_add(u32::from(done));
        streak.failed = !done;
        let retry_at = context.now + RETRY_AFTER;
        let next = if done {
            let progress = RebuildProgress { phase: RebuildPhase::Done, ..progress };
            Served::Sent { index, until: context.now + LOG_KEPT_FOR, check_at: Some(retry_at), progress }
        } else {
            Served::Waiting { at: retry_at, asked: false }
        };
        served.peers.insert(peer, next);
    }
}
