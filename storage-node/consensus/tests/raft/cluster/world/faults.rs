//! The faults of a random cluster: partitions, crashes that lose unflushed writes, damaged logs, lost votes back to any
//! earlier one, entries that find no disk space, closed connections, processes that pause. Loss, repetition and
//! reordering of messages are in [`World::send`], and the drift of clocks in [`World::local`].

use std::time::Duration;

use super::{Event, NODES, World};
use crate::cluster::{Disk, Node, node, replica};

/// An isolated leader keeps leading for four leases, and the others elect another one after one lease.
const DEPOSED_WITHIN: Duration = Duration::from_millis(1000);

impl World {
    /// Causes a fault at node `n` or, if it concerns a leader, at node `at`; or ends all partitions.
    pub(super) fn disturb(&mut self, n: u8, at: u8) {
        match self.random.below(22) {
            0..6 => self.crash(n),
            6..10 => {
                let other = *self.random.pick(&NODES);
                self.cut.insert((n, other));
                if self.random.one_in(2) {
                    self.cut.insert((other, n));
                }
            }
            10..13 if self.damage && self.random.one_in(8) => {
                self.isolate(at);
                self.deposing = Some(self.now + DEPOSED_WITHIN.as_nanos() as u64);
            }
            10..13 => self.isolate(n),
            13..19 if self.deposing.is_some_and(|until| self.now < until) => {}
            13..19 => self.cut.clear(),
            19 => {
                // The disk had no space for the entries that were not written yet.
                if let Some(node) = self.nodes.get_mut(&n) {
                    node.raft.drop_unflushed();
                }
            }
            20 => self.close_connections(n, at),
            _ => self.pause(n),
        }
    }

    /// Connections to node `to` close while heartbeats continue: on node `n` or on all.
    fn close_connections(&mut self, n: u8, to: u8) {
        let all = self.random.one_in(2);
        for other in NODES.into_iter().filter(|other| all || *other == n) {
            if let Some(other_node) = self.nodes.get_mut(&other) {
                other_node.pairs.on_closed(node(to));
                self.process_pending(other);
            }
        }
    }

    /// The process pauses for a while: its events are handled late.
    fn pause(&mut self, n: u8) {
        let late = self.now + self.random.below(500_000_000);
        let delayed = self.queue.iter().filter(|(key, event)| key.0 < late && event.is_at(n));
        for key in delayed.map(|(key, _)| *key).collect::<Vec<_>>() {
            let event = self.queue.remove(&key).expect("listed");
            self.queued += 1;
            self.queue.insert((late, self.queued), event);
        }
    }

    fn crash(&mut self, n: u8) {
        let Some(mut disk) = self.stop(n) else { return };
        if self.random.one_in(10) && self.may_damage() {
            if self.random.one_in(2) {
                let left = self.random.index(disk.entries.len() + 1);
                disk.entries.truncate(left);
            }
            let lost = self.random.index(disk.earlier.len() + 1);
            disk.lose_hard_states(lost);
        }
        self.down.insert(n, disk);
        let delay = Duration::from_millis(self.random.below(1000));
        self.after(delay, Event::Start { at: n });
    }

    /// Only one replica at a time may be damaged: what two replicas forget together may be permanently lost.
    fn may_damage(&self) -> bool {
        let whole = |node: &Node| node.raft.status().may_vote && !node.disk.damaged;
        self.damage && self.nodes.values().all(whole) && self.down.values().all(|disk| !disk.damaged)
    }

    /// Stops a node; some of the writes in flight are on its disk.
    fn stop(&mut self, n: u8) -> Option<Disk> {
        let node = self.nodes.remove(&n)?;
        let kept = self.random.index(node.writing.len() + 1);
        self.leaders_logs.remove(&n);
        let torn = node.writing.get(kept).and_then(|step| step.persist.entries.last()).map(|entry| entry.position);
        let mut disk = node.crash(kept);
        if self.spoiling.is_some() {
            disk.doubtful = disk.doubtful.max(torn.unwrap_or_default());
        }
        if self.spoiling == Some(n) {
            disk.spoil(self.random.index(20));
        }
        Some(disk)
    }

    /// A voter for this leader loses that vote, and the leader is isolated: the previous leader may still run.
    pub(super) fn lose_vote(&mut self, leader: u8) {
        let voted = |(n, node): &(&u8, &Node)| **n != leader && node.disk.hard_state.vote == Some(replica(leader));
        let voter = self.nodes.iter().find(voted).map(|(n, _)| *n);
        let Some(voter) = voter.filter(|_| self.may_damage()) else { return };
        let Some(mut disk) = self.stop(voter) else { return };
        disk.lose_hard_states(1);
        self.down.insert(voter, disk);
        self.cut.clear();
        self.isolate(leader);
        self.start(voter);
    }

    fn isolate(&mut self, n: u8) {
        let others = NODES.into_iter().filter(|other| *other != n);
        self.cut.extend(others.flat_map(|other| [(n, other), (other, n)]));
    }
}
