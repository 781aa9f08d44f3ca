//! Repair: requests corrupt blocks from the other replicas, and answers such requests from them.
//!
//! Not here: whether a copy is right, and how it is written; the store verifies and does both. Driven by the shard: the
//! store reports corrupt slots, peers answer, and once per step every request that can continue does.
//!
//! Invariants:
//! 1. A read that meets corrupt blocks waits, and is repeated when they are repaired. It fails only when every other
//!    replica of the group has answered and none has the blocks.
//! 2. Each slot is requested once at a time, from one replica at a time.
//! 3. Nothing here triggers a step of the shard while there is nothing to repair.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use holdfast_storage_node_store::chunk::{RepairEvent, RepairResult};
use holdfast_storage_node_store::group::ReadError;
use holdfast_types::id::{GroupId, NodeId, ReplicaId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::{PeerMessage, SlotCopy};

use crate::admin::{LastRepair, RepairReport};
use crate::core::PendingRead;
use crate::shard::Shard;

/// Slots requested at a time for which no client waits; 4 MiB. The scrub waits for these and finds the others again
/// later. Slots that clients wait for are limited by the clients' windows.
const SLOT_REQUESTS_MAX: usize = 64;
/// Slots read for other replicas at a time.
const PEER_READS_MAX: usize = 64;
/// If a replica has not answered after this time, the next one is asked. Many times what a busy disk needs.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Pause before asking again after a replica could not answer, or after its copy was older or newer than this replica's
/// state.
const AGAIN_AFTER: Duration = Duration::from_millis(50);
/// Pause before trying again if no replica that may have the slot is connected.
const UNREACHABLE_RETRY_AFTER: Duration = Duration::from_millis(500);
/// Time for which a slot that no replica had is not requested again.
const LOST_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Slots that no replica had, of all groups, kept for the report. Beyond this limit the oldest are forgotten first.
const LOST_MAX: usize = 4096;

const SLOT_BLOCKS: u64 = 16;

/// Sixteen blocks of a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot {
    pub group: GroupId,
    /// Log index of the snapshot whose version of the slot is meant; `None`: the volume's present one.
    pub snapshot: Option<u64>,
    pub number: u64,
}

#[derive(Default)]
pub(crate) struct Repairs {
    /// Slots that are being requested and repaired.
    slot_requests: BTreeMap<Slot, SlotRequest>,
    /// Reads that met corrupt blocks, with the slot whose repair they wait for.
    parked: Vec<(Slot, PendingRead)>,
    /// Slots with blocks that no other replica has either, and when that was found.
    lost: BTreeMap<Slot, Timestamp>,
    /// The lost slot that is being read again, by the store's token; at most one.
    rereads: BTreeMap<u64, Slot>,
    /// Slots that the store is reading for other replicas, by the store's token.
    peer_reads: BTreeMap<u64, PeerRead>,
    /// Copies that the store is writing, by its token.
    repairing: BTreeMap<u64, Slot>,
    /// Counts for the report, since the start of the process.
    tallies: BTreeMap<GroupId, Tally>,
}

struct SlotRequest {
    /// Replicas that have answered and do not have all of the slot's blocks.
    lacking: BTreeSet<ReplicaId>,
    /// The replica asked last. The next one asked is the one with the next higher identifier.
    last: Option<ReplicaId>,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Waits { until: Timestamp },
    Asked { until: Timestamp },
    Repairing,
}

struct PeerRead {
    node: NodeId,
    from: ReplicaId,
    slot: Slot,
}

#[derive(Default)]
struct Tally {
    corrupt_slots: u64,
    repaired_blocks: u64,
    mismatches: u64,
    last: Option<(NodeId, Timestamp, u64)>,
}

impl Repairs {
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let until = |slot_request: &SlotRequest| match slot_request.state {
            State::Waits { until } | State::Asked { until } => Some(until),
            State::Repairing => None,
        };
        self.slot_requests.values().filter_map(until).min()
    }

    /// Whether the scrub should wait, because many slots are being requested.
    pub(crate) fn is_busy(&self) -> bool {
        self.slot_requests.len() >= SLOT_REQUESTS_MAX / 2
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.slot_requests.is_empty()
    }

    /// A peer has connected that may have missing slots: waiting requests continue immediately.
    pub(crate) fn on_peer_connected(&mut self, now: Timestamp) {
        for slot_request in self.slot_requests.values_mut() {
            if let State::Waits { until } = &mut slot_request.state {
                *until = now;
            }
        }
    }

    pub(crate) fn forget(&mut self, group: GroupId) {
        self.slot_requests.retain(|slot, _| slot.group != group);
        self.lost.retain(|slot, _| slot.group != group);
        self.parked.retain(|(slot, _)| slot.group != group);
        self.tallies.remove(&group);
    }

    pub(crate) fn report(&self, group: GroupId, now: Timestamp) -> RepairReport {
        let none = Tally::default();
        let tally = self.tallies.get(&group).unwrap_or(&none);
        let slot = |snapshot, number| Slot { group, snapshot, number };
        let of_group = slot(None, 0)..=slot(Some(u64::MAX), u64::MAX);
        let (kept, lost): (Vec<&Slot>, Vec<&Slot>) =
            self.lost.range(of_group.clone()).map(|(slot, _)| slot).partition(|slot| slot.snapshot.is_some());
        RepairReport {
            corrupt_slots: tally.corrupt_slots,
            repaired_blocks: tally.repaired_blocks,
            mismatches: tally.mismatches,
            pending_slots: self.slot_requests.range(of_group).count() as u64,
            lost_slots: lost.into_iter().map(|slot| slot.number).collect(),
            lost_snapshot_slots: kept.len() as u64,
            last: tally.last.map(|(from, at, slot)| LastRepair {
                from,
                ago: now.since(at),
                first_block: slot * SLOT_BLOCKS,
            }),
        }
    }

    fn slot_request(&mut self, slot: Slot, now: Timestamp) {
        let state = State::Waits { until: now };
        if let std::collections::btree_map::Entry::Vacant(entry) = self.slot_requests.entry(slot) {
            entry.insert(SlotRequest { lacking: BTreeSet::new(), last: None, state });
            self.tallies.entry(slot.group).or_default().corrupt_slots += 1;
        }
    }

    fn note_lost(&mut self, slot: Slot, now: Timestamp) {
        if self.lost.len() == LOST_MAX && !self.lost.contains_key(&slot) {
            let oldest = self.lost.iter().min_by_key(|(_, at)| **at).map(|(slot, _)| *slot);
            self.lost.remove(&oldest.expect("it is full"));
        }
        self.lost.insert(slot, now);
    }

    fn is_lost(&self, slot: Slot, now: Timestamp) -> bool {
        self.lost.get(&slot).is_some_and(|at| now.since(*at) < LOST_AGAIN_AFTER)
    }
}

impl Shard {
    /// Keeps a read that met corrupt blocks until they are repaired. `Err`: no replica has the blocks; the caller fails
    /// the read.
    pub(crate) fn park_read(&mut self, read: PendingRead, first_block: u64) -> Result<(), PendingRead> {
        let slot = Slot { group: read.group, snapshot: None, number: first_block / SLOT_BLOCKS };
        if self.repairs.is_lost(slot, self.core.now) {
            return Err(read);
        }
        self.repairs.slot_request(slot, self.core.now);
        self.repairs.parked.push((slot, read));
        Ok(())
    }

    pub(crate) fn on_repair_event(&mut self, event: RepairEvent) {
        match event {
            RepairEvent::Corrupt { group, snapshot, slots } => {
                for number in slots {
                    let slot = Slot { group, snapshot, number };
                    if self.repairs.slot_requests.len() < SLOT_REQUESTS_MAX
                        && !self.repairs.is_lost(slot, self.core.now)
                    {
                        self.repairs.slot_request(slot, self.core.now);
                    }
                }
            }
            RepairEvent::SlotRead { token, result } => self.on_slot_read(token, result),
            RepairEvent::Repaired { token, result } => self.on_repaired(token, result),
            RepairEvent::Unknown { group } => self.scrub_soon(group),
            RepairEvent::Scrubbed { bytes, finished } => {
                self.on_scrubbed(bytes, finished);
                if finished {
                    self.review_lost_slots();
                }
            }
        }
    }

    pub(crate) fn on_repair_request(&mut self, node: NodeId, from: ReplicaId, to: ReplicaId, slot: Slot) {
        let Some(volume) = self.volumes.get(&slot.group) else { return };
        if volume.replica.id() != to || volume.replica.node_of(from) != Some(node) {
            return;
        }
        let peer_read = PeerRead { node, from, slot };
        if self.repairs.peer_reads.len() >= PEER_READS_MAX || volume.stopped().is_some() {
            return self.reply(&peer_read, None);
        }
        let applied = volume.replica.applied().index.0;
        let token = self.core.next_token();
        self.repairs.peer_reads.insert(token, peer_read);
        self.core.store.read_slot(slot.group, slot.snapshot, slot.number, applied, token);
    }

    fn on_slot_read(&mut self, token: u64, result: Result<holdfast_storage_node_store::chunk::SlotCopy, ReadError>) {
        if let Some(slot) = self.repairs.rereads.remove(&token) {
            if result.is_ok_and(|copy| copy.bad == 0) {
                self.repairs.lost.remove(&slot);
            }
            return self.reread_lost_slot(Bound::Excluded(slot));
        }
        let Some(peer_read) = self.repairs.peer_reads.remove(&token) else { return };
        let copy = result.ok().map(|copy| SlotCopy {
            index: copy.index,
            present: copy.present,
            bad: copy.bad,
            data: copy.data,
        });
        self.reply(&peer_read, copy);
    }

    /// Forgets the lost slots that were written again, or whose snapshot was deleted. It runs only once for each scrub,
    /// because a disk may need seconds to refuse a bad sector.
    fn review_lost_slots(&mut self) {
        let store = &self.core.store;
        self.repairs.lost.retain(|slot, _| slot.snapshot.is_none_or(|index| store.has_snapshot(slot.group, index)));
        self.repairs.rereads.clear();
        self.reread_lost_slot(Bound::Unbounded);
    }

    fn reread_lost_slot(&mut self, from: Bound<Slot>) {
        let Some((&slot, _)) = self.repairs.lost.range((from, Bound::Unbounded)).next() else { return };
        let token = self.core.next_token();
        self.repairs.rereads.insert(token, slot);
        // The copy goes to no other replica, so its log index does not matter.
        self.core.store.read_slot(slot.group, slot.snapshot, slot.number, 0, token);
    }

    fn reply(&mut self, peer_read: &PeerRead, copy: Option<SlotCopy>) {
        let PeerRead { node, from: to, slot: Slot { group, snapshot, number: slot } } = *peer_read;
        let Some(volume) = self.volumes.get(&group) else { return };
        let reply = PeerMessage::RepairReply { group, from: volume.replica.id(), to, snapshot, slot, copy };
        self.core.effects.peers.push((node, reply));
    }

    pub(crate) fn on_repair_reply(&mut self, from: ReplicaId, to: ReplicaId, slot: Slot, copy: Option<SlotCopy>) {
        let Slot { group, snapshot, number } = slot;
        let Some(volume) = self.volumes.get(&group).filter(|volume| volume.replica.id() == to) else { return };
        let Some(slot_request) =
            self.repairs.slot_requests.get_mut(&slot).filter(|slot_request| slot_request.last == Some(from))
        else {
            return;
        };
        if !matches!(slot_request.state, State::Asked { .. }) {
            return;
        }
        let Some(SlotCopy { index, present, bad, data }) = copy else {
            slot_request.state = State::Waits { until: self.core.now + AGAIN_AFTER };
            return;
        };
        slot_request.state = State::Repairing;
        let token = self.core.next_token();
        self.repairs.repairing.insert(token, slot);
        let copy = holdfast_storage_node_store::chunk::SlotCopy { index, present, bad, data };
        match snapshot {
            Some(snapshot) => self.core.store.repair_snapshot(group, snapshot, number, copy, token),
            None => self.core.store.repair(group, number, copy, volume.replica.applied().index.0, token),
        }
    }

    fn on_repaired(&mut self, token: u64, result: RepairResult) {
        let Some(slot) = self.repairs.repairing.remove(&token) else { return };
        let now = self.core.now;
        let Some(slot_request) = self.repairs.slot_requests.get_mut(&slot) else { return };
        let of = slot_request.last.expect("a copy came from the replica asked last");
        let from = self.volumes.get(&slot.group).and_then(|volume| volume.replica.node_of(of));
        let tally = self.repairs.tallies.entry(slot.group).or_default();
        if let RepairResult::Repaired { blocks, .. } = result
            && blocks > 0
        {
            tally.repaired_blocks += u64::from(blocks);
            tally.last = from.map(|from| (from, now, slot.number));
        }
        match result {
            RepairResult::Repaired { missing: 0, .. } => {
                self.repairs.lost.remove(&slot);
                self.finish(slot);
            }
            RepairResult::Repaired { .. } => {
                slot_request.lacking.insert(of);
                slot_request.state = State::Waits { until: now };
            }
            RepairResult::Mismatch => {
                tally.mismatches += 1;
                slot_request.lacking.insert(of);
                slot_request.state = State::Waits { until: now };
            }
            // The rebuild replaces the lost blocks together with everything else.
            RepairResult::Behind if self.volumes.get(&slot.group).is_some_and(|volume| volume.replica.installing()) => {
                self.finish(slot);
            }
            RepairResult::Behind | RepairResult::Stale | RepairResult::Full => {
                slot_request.state = State::Waits { until: now + AGAIN_AFTER };
            }
        }
    }

    /// Asks the next replica for each slot whose answer is overdue, missing or incomplete.
    pub(crate) fn drive_repairs(&mut self) {
        let now = self.core.now;
        let is_due = |slot_request: &SlotRequest| match slot_request.state {
            State::Waits { until } | State::Asked { until } => until <= now,
            State::Repairing => false,
        };
        let due: Vec<Slot> = self
            .repairs
            .slot_requests
            .iter()
            .filter(|(_, slot_request)| is_due(slot_request))
            .map(|(slot, _)| *slot)
            .collect();
        for slot in due {
            self.request_next(slot);
        }
    }

    fn request_next(&mut self, slot: Slot) {
        let Slot { group, snapshot, number } = slot;
        let now = self.core.now;
        let Some(volume) = self.volumes.get(&group) else {
            return self.repairs.forget(group);
        };
        if snapshot.is_some_and(|snapshot| !self.core.store.has_snapshot(group, snapshot)) {
            return self.finish(slot);
        }
        let slot_request = self.repairs.slot_requests.get_mut(&slot).expect("the slot was due");
        let own = volume.replica.id();
        let others = volume.replica.directory().iter().filter(|(replica, _)| **replica != own);
        let others: Vec<(ReplicaId, NodeId)> = others.map(|(replica, node)| (*replica, *node)).collect();
        if others.iter().all(|(replica, _)| slot_request.lacking.contains(replica)) {
            self.repairs.note_lost(slot, now);
            return self.finish(slot);
        }
        let open = others
            .iter()
            .filter(|(replica, node)| !slot_request.lacking.contains(replica) && self.core.connected.contains(node));
        let open: Vec<(ReplicaId, NodeId)> = open.copied().collect();
        let next = open.iter().find(|(replica, _)| Some(*replica) > slot_request.last).or(open.first());
        match next {
            Some((replica, node)) => {
                slot_request.last = Some(*replica);
                slot_request.state = State::Asked { until: now + ANSWER_WITHIN };
                let message = PeerMessage::RepairRequest { group, from: own, to: *replica, snapshot, slot: number };
                self.core.effects.peers.push((*node, message));
            }
            None => slot_request.state = State::Waits { until: now + UNREACHABLE_RETRY_AFTER },
        }
    }

    /// Ends the repair of a slot, successful or not, and repeats the reads that waited for it.
    fn finish(&mut self, slot: Slot) {
        self.repairs.slot_requests.remove(&slot);
        let parked = std::mem::take(&mut self.repairs.parked);
        let (ready, parked): (Vec<_>, Vec<_>) = parked.into_iter().partition(|(of, _)| *of == slot);
        self.repairs.parked = parked;
        for (_, read) in ready {
            self.core.read(read.group, read.first_block, read.count, read.purpose);
        }
        if self.repairs.is_quiet() {
            self.scrub_soon(slot.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::VolumeId;

    use super::*;

    #[test]
    fn of_too_many_lost_slots_the_oldest_are_forgotten() {
        let group = |number| GroupId::first(VolumeId::from_bytes([number; 16]).unwrap());
        let slot = |group, number| Slot { group, snapshot: None, number };
        let mut repairs = Repairs::default();
        // The identifiers of the groups fall, while the slots get newer.
        let (older, newer) = (group(2), group(1));
        for number in 0..LOST_MAX as u64 {
            repairs.note_lost(slot(older, number), Timestamp(1 + number));
        }
        let now = Timestamp(1 + LOST_MAX as u64);
        repairs.note_lost(slot(older, 0), now);
        repairs.note_lost(slot(newer, 7), now);
        assert_eq!(repairs.report(newer, now).lost_slots, [7]);
        let kept = repairs.report(older, now).lost_slots;
        assert_eq!(kept.len(), LOST_MAX - 1);
        assert!(kept.contains(&0) && !kept.contains(&1), "the slot that was lost first, and not found lost again");
    }
}
