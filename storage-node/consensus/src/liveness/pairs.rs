//! Heartbeats and promises between this node and each node that shares a group with it.
//!
//! Not a transport: the owner sends the heartbeats that are due and passes in those that arrive. It maps replicas to
//! nodes to answer `Liveness`, passes suspicions to the groups, and where support changed, lets every group that is led
//! here ask its followers again.
//!
//! These heartbeats are the only wake-ups of an idle node, so they determine what it costs. Therefore both nodes of a
//! pair exchange heartbeats together (heartbeat, answer with a heartbeat, answer), and all exchanges start at multiples
//! of the interval. So the shards of a process, which have one clock, start theirs together, and share messages.
//!
//! Invariants:
//! 1. A promise ends, by the clock of the node that made it, no earlier than the other node assumes: the other counts
//!    from the send time of the answered heartbeat, and subtracts the clock drift.
//! 2. An epoch is never used again after it was raised: it starts with this node's boot epoch.
//! 3. A promise never ends early; `withdraw` only gives later promises another epoch.
//! 4. No promise is made in an epoch with count 0, see [`SupportEpoch::NONE_COUNT`].
//! 5. The end of a node is reported if anything was heard from it since the last report, even if it is still suspected.
//!    A group that hears its leader goes to sleep again, and only a report wakes it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_types::id::NodeId;
use holdfast_types::support::SupportEpoch;

use holdfast_types::time::{Timestamp, without_drift};

use crate::bugs;
use crate::liveness::congestion::{self, Congestion};
use crate::liveness::disk_times::DiskTimes;

/// The largest number of unanswered heartbeats to one node; older ones are dropped.
const OUTSTANDING_MAX: usize = 8;
/// In each pair the node with the lower identifier starts the exchange. The other sends its heartbeat with its answer,
/// or on its own after this many quarters of the interval without one. Two such waits are still shorter than a lease.
const ANSWERING_QUARTERS: u32 = 5;

#[derive(Clone, Debug)]
pub struct PairOptions {
    /// This node.
    pub node: NodeId,
    /// The interval between two heartbeats to one node; 100 ms.
    pub heartbeat: Duration,
    /// How long the promise made for one heartbeat lasts; 300 ms.
    pub lease: Duration,
    /// The largest deviation of any node's clock rate from true time, in millionths.
    pub drift_ppm: u32,
    /// This node's boot epoch: raised, durably, at every start.
    pub boot: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PairEvent {
    /// The node may have failed or restarted, or its disk stalls: pass to `Raft::on_suspect`.
    Suspected(NodeId),
    /// The node answers again, or its support has a new epoch: pass to `Raft::on_peer_connected`.
    SupportChanged(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueHeartbeat {
    pub to: NodeId,
    pub sequence: u64,
}

#[derive(Debug)]
pub struct Pairs {
    options: PairOptions,
    pairs: BTreeMap<NodeId, Pair>,
    events: Vec<PairEvent>,
    /// The count with which the next watched node starts. Above the counts of all forgotten pairs, so that no epoch
    /// repeats when a node is watched again within one boot.
    retired_count: u64,
    /// This node's disk, as of its last heartbeat.
    own_disk: DiskTimes,
}

#[derive(Debug)]
struct Pair {
    /// When the next heartbeat to the node is due.
    next_heartbeat: Timestamp,
    /// When the last heartbeat was sent.
    beat_at: Timestamp,
    /// The number of the last heartbeat.
    sequence: u64,
    /// Unanswered heartbeats: number and send time.
    outstanding: VecDeque<(u64, Timestamp)>,
    /// The other node's newest promise: its epoch, and when it ends by this node's clock; `None` before the first.
    supported: Option<(SupportEpoch, Timestamp)>,
    /// The count of this node's support epoch for the other; raised when support lapses or is withdrawn.
    count: u64,
    /// When this node's promise to the other ends; never falls.
    promised: Timestamp,
    /// The other node's boot epoch, from its newest heartbeat; 0 before the first.
    their_boot: u64,
    /// When the node is reported unless a heartbeat arrives before; `None` if nothing was heard since the last report.
    suspect_at: Option<Timestamp>,
    /// The node was reported, and has sent no heartbeat with a working disk since.
    suspected: bool,
    /// The other node's disk, as of its newest heartbeat.
    disk: DiskTimes,
    /// Its times are those of `beat_at`, which is exact enough.
    congestion: Congestion,
}

impl Pairs {
    pub fn new(options: PairOptions) -> Pairs {
        let longest = options.heartbeat * ANSWERING_QUARTERS / 4;
        assert!(longest * 2 < options.lease, "a lease outlives the loss of one heartbeat");
        Pairs {
            options,
            pairs: BTreeMap::new(),
            events: Vec::new(),
            retired_count: SupportEpoch::NONE_COUNT + 1,
            own_disk: DiskTimes::default(),
        }
    }

    pub fn boot(&self) -> u64 {
        self.options.boot
    }

    /// Makes other nodes treat this node as restarted, because an earlier start of it turned out to have used the same
    /// boot epoch or a higher one. `boot` is the new epoch and is durable already.
    pub fn raise_boot(&mut self, boot: u64) {
        assert!(boot >= self.options.boot, "boot epochs rise");
        self.options.boot = boot;
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        self.pairs.values().flat_map(|pair| [Some(pair.next_heartbeat), pair.suspect_at]).flatten().min()
    }

    /// See `Liveness`; counted by this node's clock.
    pub fn supported_by(&self, node: NodeId) -> Option<(SupportEpoch, Timestamp)> {
        self.pairs.get(&node)?.supported
    }

    /// See `Liveness`.
    pub fn promised_to(&self, node: NodeId) -> Timestamp {
        self.pairs.get(&node).map_or(Timestamp::ZERO, |pair| pair.promised)
    }

    /// See `Liveness`.
    pub fn epoch_for(&self, node: NodeId) -> SupportEpoch {
        let count = self.pairs.get(&node).map_or(self.retired_count, |pair| pair.count);
        SupportEpoch { boot: self.options.boot, count }
    }

    pub fn is_suspected(&self, node: NodeId) -> bool {
        self.pairs.get(&node).is_none_or(|pair| pair.suspected)
    }

    /// See `Liveness`. Unlike [`Pairs::is_suspected`], false for a node that is not watched yet.
    pub fn is_reported(&self, node: NodeId) -> bool {
        self.pairs.get(&node).is_some_and(|pair| pair.suspected)
    }

    /// See `Liveness`.
    pub fn answers_late(&self, node: NodeId) -> bool {
        self.pairs.get(&node).is_some_and(|pair| pair.congestion.has_recent_delay(pair.beat_at))
    }

    pub fn own_disk(&self) -> DiskTimes {
        self.own_disk
    }

    /// The disk of a node, which may be this one; `None` if the node is silent or not watched.
    pub fn disk(&self, node: NodeId) -> Option<DiskTimes> {
        if node == self.options.node {
            return Some(self.own_disk);
        }
        self.pairs.get(&node).filter(|pair| pair.suspect_at.is_some()).map(|pair| pair.disk)
    }

    /// A node, which may be this one, has timed its disk.
    pub fn on_disk_timed(&mut self, node: NodeId, disk: DiskTimes) {
        if node == self.options.node {
            self.own_disk = disk;
        } else if let Some(pair) = self.pairs.get_mut(&node) {
            pair.disk = disk;
        }
    }

    /// A heartbeat arrived; returns the epoch to answer with. `None`: the node is not watched, or the heartbeat was
    /// sent before the node's last restart.
    pub fn on_heartbeat(
        &mut self,
        now: Timestamp,
        from: NodeId,
        boot: u64,
        disk_stalled: bool,
    ) -> Option<SupportEpoch> {
        let PairOptions { lease, heartbeat, .. } = self.options;
        let pair = self.pairs.get_mut(&from)?;
        if boot < pair.their_boot {
            return None;
        }
        let again = pair.their_boot != 0 && boot > pair.their_boot;
        pair.their_boot = boot;
        if again || (disk_stalled && !pair.suspected) {
            // The leaders on that node have stopped, or should stop: groups that followed one elect another.
            self.suspect(from);
        }
        let pair = self.pairs.get_mut(&from)?;
        if now >= pair.promised && pair.promised > Timestamp::ZERO {
            pair.count += 1;
        }
        pair.promised = pair.promised.max(now + lease);
        if pair.beat_at + heartbeat / 2 <= now {
            pair.next_heartbeat = pair.next_heartbeat.min(now);
        }
        pair.suspect_at = Some(now + if pair.congestion.lasts(now) { congestion::PATIENCE } else { lease });
        if !disk_stalled && std::mem::take(&mut pair.suspected) {
            self.events.push(PairEvent::SupportChanged(from));
        }
        Some(self.epoch_for(from))
    }

    /// A replica on the node sent a message. That ends no suspicion and postpones none, see invariant 5.
    pub fn on_heard(&mut self, now: Timestamp, from: NodeId) {
        if let Some(pair) = self.pairs.get_mut(&from) {
            pair.suspect_at.get_or_insert(now + self.options.lease);
        }
    }

    /// The node answered the heartbeat with that sequence.
    pub fn on_reply(&mut self, from: NodeId, sequence: u64, support: SupportEpoch) {
        let counted = without_drift(self.options.lease, self.options.drift_ppm);
        let Some(pair) = self.pairs.get_mut(&from) else { return };
        let place = pair.outstanding.iter().position(|(sent, _)| *sent == sequence);
        let is_late = match place {
            Some(place) => pair.outstanding[place].1 + counted <= pair.beat_at + self.options.heartbeat,
            None => pair.outstanding.len() == OUTSTANDING_MAX,
        };
        if is_late && !bugs::CONGESTION_TAKEN_FOR_FAILURE.is_planted() {
            pair.congestion.on_late_answer(pair.beat_at);
        }
        let Some(place) = place else { return };
        let (_, sent_at) = pair.outstanding[place];
        pair.outstanding.drain(..=place);
        let before = pair.supported.map(|(epoch, _)| epoch);
        if before > Some(support) {
            return;
        }
        pair.supported = Some((support, sent_at + counted));
        if before != Some(support) {
            self.events.push(PairEvent::SupportChanged(from));
        }
    }

    /// A connection to the node closed. The node is only suspected; no promise ends.
    pub fn on_closed(&mut self, node: NodeId) {
        self.suspect(node);
    }

    /// Starts to exchange heartbeats with the node, because it now shares a group with this one.
    pub fn watch(&mut self, now: Timestamp, node: NodeId) {
        let (count, lease) = (self.retired_count, self.options.lease);
        self.pairs.entry(node).or_insert_with(|| Pair {
            next_heartbeat: now,
            beat_at: Timestamp::ZERO,
            sequence: 0,
            outstanding: VecDeque::new(),
            supported: None,
            count,
            promised: Timestamp::ZERO,
            their_boot: 0,
            suspect_at: Some(now + lease),
            suspected: false,
            disk: DiskTimes::default(),
            congestion: Congestion::default(),
        });
    }

    /// Stops the heartbeats to a node that shares no group with this one any more. Earlier promises stay safe, because
    /// `epoch_for` returns a higher count from now on.
    pub fn forget(&mut self, node: NodeId) {
        if let Some(pair) = self.pairs.remove(&node) {
            self.retired_count = self.retired_count.max(pair.count + 1);
        }
    }

    /// Makes the next heartbeat to the node due now, unless one is unanswered: many would displace those that renew the lease.
    pub fn request_early_heartbeat(&mut self, now: Timestamp, node: NodeId) {
        if let Some(pair) = self.pairs.get_mut(&node).filter(|pair| pair.outstanding.is_empty()) {
            pair.next_heartbeat = pair.next_heartbeat.min(now);
        }
    }

    /// See `Liveness`.
    pub fn withdraw(&mut self, node: NodeId) {
        match self.pairs.get_mut(&node) {
            Some(pair) => pair.count += 1,
            None => self.retired_count += 1,
        }
    }

    /// Returns the heartbeats to send now; suspicions that are due are returned by `take_events`.
    pub fn on_deadline(&mut self, now: Timestamp) -> Vec<DueHeartbeat> {
        let mut due = Vec::new();
        let mut silent = Vec::new();
        let PairOptions { node: own, heartbeat, .. } = self.options;
        let next_tick = Timestamp((now.0 + 1).next_multiple_of(heartbeat.as_nanos() as u64));
        for (node, pair) in &mut self.pairs {
            if pair.suspect_at.is_some_and(|at| at <= now) {
                silent.push(*node);
            }
            if pair.next_heartbeat <= now {
                pair.next_heartbeat = if own < *node { next_tick } else { now + heartbeat * ANSWERING_QUARTERS / 4 };
                pair.beat_at = now;
                pair.sequence += 1;
                if pair.outstanding.len() == OUTSTANDING_MAX {
                    pair.outstanding.pop_front();
                }
                pair.outstanding.push_back((pair.sequence, now));
                due.push(DueHeartbeat { to: *node, sequence: pair.sequence });
            }
        }
        silent.into_iter().for_each(|node| self.suspect(node));
        due
    }

    pub fn take_events(&mut self) -> Vec<PairEvent> {
        std::mem::take(&mut self.events)
    }

    fn suspect(&mut self, node: NodeId) {
        if let Some(pair) = self.pairs.get_mut(&node)
            && pair.suspect_at.take().is_some()
        {
            pair.suspected = true;
            self.events.push(PairEvent::Suspected(node));
        }
    }
}

#[cfg(test)]
mod tests;
