//! [`Receiver`]: the side of a rebuild that gets the data, and requests it.
//!
//! It does not store anything. Its driver has stopped applying entries, has everything applied in a checkpoint, and
//! executes the actions in order.
//!
//! It works page by page: it gets the sender's changes above the base, compares them with its own map over the same
//! slots, and requests the slots whose indices differ. Equal indices mean equal content, because both maps result from
//! the same log. In a correct history the own map has no slot changed above the base that the sender does not list. If
//! it has one, or if the hash of the finished map differs from the sender's, everything is compared from index 0, once.
//!
//! Late answers may only wait for a full link. So the receiver sends a probe behind its requests, and repeats them only
//! if the reply to that arrives without their answers.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use holdfast_storage_node_store::chunk::{Changes, SlotChange};
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_storage_node_store::group::{InstalledSlot, ReadError};
use holdfast_types::id::ReplicaId;
use holdfast_types::log::Position;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::rebuild::message::RebuildMessage;
use crate::rebuild::{
    COMMIT_BYTES, PROBES_VERSION, RESEND_AFTER, RETRY_AFTER, RebuildId, SILENCE_MAX, SLOTS_IN_FLIGHT_MAX,
    SLOTS_IN_FLIGHT_MIN,
};

/// Bytes that every slot counts towards the next commit, in addition to its data: what it takes in memory and in the
/// map.
const SLOT_OVERHEAD_BYTES: u64 = 256;
/// A paced receiver makes up for this much lost time, so that late timers do not lower its rate.
const BURST: Duration = Duration::from_millis(10);

/// The requests of the receiver to its driver, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiverAction {
    /// Send a message to the sender.
    Send(RebuildMessage),
    /// Query this replica's own map for the slots that changed above an index; [`Receiver::on_own`] follows.
    Own { above: u64, from_slot: u64 },
    /// Install the slot in the store; if the store has no space, call [`Receiver::on_full`].
    Install(InstalledSlot),
    /// Make the installed slots durable; [`Receiver::on_committed`] follows.
    Commit,
    /// All data has arrived: finish the install with this state. If the hash of the map differs, call
    /// [`Receiver::on_hash_mismatch`].
    Finish { state: Bytes },
    /// The rebuild cannot continue. The installed slots stay, and the next rebuild recognizes them.
    GiveUp { reason: GiveUp },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GiveUp {
    #[error("the sender stopped responding")]
    Silence,
    #[error("the sender cancelled the rebuild")]
    Aborted,
    #[error("a new term began, and its leader starts its own rebuilds")]
    Deposed,
    #[error("the sender sent contradictory messages")]
    Nonsense,
    #[error("the map here cannot be read")]
    OwnMap,
    #[error("the map differs from the sender's although every slot was compared")]
    Hash,
    #[error("the state cannot be read by this build")]
    State,
    #[error("the state names snapshots that this replica does not have")]
    Snapshots,
}

/// The state that a sender offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    pub id: RebuildId,
    pub from: ReplicaId,
    pub position: Position,
    pub hash: u128,
    pub state_bytes: u32,
}

#[derive(Debug)]
enum Stage {
    /// Waiting for the sender's page of changes from this slot on.
    Listing {
        from_slot: u64,
    },
    /// Waiting for the own map's changes over the same slots.
    Comparing {
        theirs: Changes,
        from_slot: u64,
        own: BTreeMap<u64, u64>,
    },
    /// The differing slots of the page are being fetched.
    Copying {
        next_slot: Option<u64>,
    },
    /// Waiting for the last commit.
    Committing,
    State(BytesMut),
    Finishing,
}

/// See the module documentation.
#[derive(Debug)]
pub struct Receiver {
    pub offer: Offer,
    /// Changes above this index are compared: the own base, or 0 once everything has to be compared.
    above: u64,
    stage: Stage,
    /// Slots of the page that have not been requested yet.
    todo: VecDeque<SlotChange>,
    /// Slots that were requested and have not arrived, by slot.
    in_flight: BTreeMap<u64, SlotChange>,
    /// The largest number of slots in `in_flight`; rises with every answer, falls back after a missing one.
    window: usize,
    /// Slots that arrived and for which the store had no space; retried at the next deadline.
    stalled: Vec<InstalledSlot>,
    /// Bytes installed since the last commit was requested.
    uncommitted_bytes: u64,
    /// A commit was requested and is not durable yet.
    committing: bool,
    /// When the sender was last heard, or last owed an answer.
    heard_at: Timestamp,
    /// Whether the sender answers probes. If it does not, a late answer counts as lost.
    can_probe: bool,
    /// The requests sent so far.
    requests: u64,
    /// When the sender is probed for missing answers, and refused steps are repeated.
    again_at: Timestamp,
    /// In bytes per second; `None`: as fast as possible.
    pub pace: Option<NonZeroU64>,
    /// The pace allows the next request at this time.
    paced_until: Timestamp,
    /// A request waits only for that.
    awaits_pace: bool,
    /// The number of slots that differed; `compared` counts the slots that the sender listed.
    pub fetched: u64,
    pub compared: u64,
    actions: Vec<ReceiverAction>,
}

impl Receiver {
    /// `base` is the index of the own checkpoint. `installing` is the highest index from which an earlier rebuild may
    /// have installed slots. `version` is the protocol version in common with the sender.
    pub fn new(offer: Offer, base: u64, installing: u64, version: u16, now: Timestamp) -> Receiver {
        // The offer is older than slots installed here before. Some slots may have to return to an older index, which
        // only the full comparison detects.
        let above = if offer.position.index.0 < installing { 0 } else { base };
        let mut receiver = Receiver {
            offer,
            above,
            stage: Stage::Listing { from_slot: 0 },
            todo: VecDeque::new(),
            in_flight: BTreeMap::new(),
            window: SLOTS_IN_FLIGHT_MIN,
            stalled: Vec::new(),
            uncommitted_bytes: 0,
            committing: false,
            heard_at: now,
            can_probe: version >= PROBES_VERSION && !bugs::SILENCE_REPEATS_REQUESTS.is_planted(),
            requests: 0,
            again_at: now,
            pace: None,
            paced_until: now,
            awaits_pace: false,
            fetched: 0,
            compared: 0,
            actions: Vec::new(),
        };
        receiver.list(now, 0);
        receiver
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        self.retry_at().into_iter().chain(self.awaits_pace.then_some(self.paced_until)).min()
    }

    fn retry_at(&self) -> Option<Timestamp> {
        let waits = self.awaits_sender() || !self.stalled.is_empty() || matches!(self.stage, Stage::Finishing);
        waits.then_some(self.again_at)
    }

    pub fn take_actions(&mut self) -> Vec<ReceiverAction> {
        std::mem::take(&mut self.actions)
    }

    /// A message of the offered rebuild, from its sender.
    pub fn on_message(&mut self, now: Timestamp, message: RebuildMessage) {
        self.heard_at = now;
        self.again_at = self.again_at.max(now + RESEND_AFTER);
        match message {
            RebuildMessage::Changes { above, from_slot, changes, .. } => {
                self.on_changes(above, from_slot, changes);
            }
            RebuildMessage::Slot { slot, .. } => self.on_slot(now, slot),
            RebuildMessage::State { offset, bytes, .. } => self.on_state(now, offset, &bytes),
            // The reply to an earlier probe proves nothing about the requests since.
            RebuildMessage::ProbeReply { requests, .. } if requests == self.requests => self.repeat_requests(),
            RebuildMessage::Abort { .. } => self.give_up(GiveUp::Aborted),
            // A repeated offer, or a message that only senders handle.
            _ => {}
        }
    }

    /// The answer of the own map to [`ReceiverAction::Own`].
    pub fn on_own(&mut self, now: Timestamp, result: Result<Changes, ReadError>) {
        let Stage::Comparing { theirs, from_slot, own } = &mut self.stage else { return };
        let Ok(changes) = result else { return self.give_up(GiveUp::OwnMap) };
        own.extend(changes.slots.iter().map(|change| (change.slot, change.index)));
        match changes.next_slot {
            Some(next) if theirs.next_slot.is_none_or(|end| next < end) => {
                self.actions.push(ReceiverAction::Own { above: self.above, from_slot: next });
            }
            _ => {
                let (theirs, from_slot, own) = (std::mem::take(&mut theirs.slots), *from_slot, std::mem::take(own));
                self.compare(now, &theirs, from_slot, own);
            }
        }
    }

    /// The store had no space for a slot; the install is retried later.
    pub fn on_full(&mut self, now: Timestamp, slot: InstalledSlot) {
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(weight(&slot));
        self.stalled.push(slot);
        self.again_at = now + RETRY_AFTER;
        // The reservations of the slots before it are larger than what they will take.
        if self.uncommitted_bytes > 0 {
            self.commit();
        }
    }

    /// The requested commit is durable.
    pub fn on_committed(&mut self, now: Timestamp) {
        self.committing = false;
        self.pump(now);
    }

    /// The map has slots that the sender does not have, or lacks some: everything is compared, once.
    pub fn on_hash_mismatch(&mut self, now: Timestamp) {
        if self.above == 0 {
            return self.give_up(GiveUp::Hash);
        }
        self.compare_all(now);
    }

    /// Pages of the own map were lost. Comparing everything restores those without changes above the base; the others
    /// have to wait for the scrub, which counts what is stored.
    pub fn on_map_lost(&mut self, now: Timestamp) {
        if self.above == 0 {
            return self.give_up(GiveUp::OwnMap);
        }
        self.compare_all(now);
    }

    /// The store could not write the end of the install now; it is retried later.
    pub fn on_finish_refused(&mut self, now: Timestamp) {
        self.again_at = now + RETRY_AFTER;
    }

    pub fn give_up(&mut self, reason: GiveUp) {
        self.actions.push(ReceiverAction::GiveUp { reason });
    }

    pub fn on_deadline(&mut self, now: Timestamp) {
        if self.awaits_pace && self.paced_until <= now {
            self.pump(now);
        }
        if self.retry_at().is_none_or(|at| at > now) {
            return;
        }
        if self.awaits_sender() && self.heard_at + SILENCE_MAX <= now {
            return self.give_up(GiveUp::Silence);
        }
        self.again_at = now + RESEND_AFTER;
        for slot in std::mem::take(&mut self.stalled) {
            self.install(slot);
        }
        let id = self.offer.id;
        if matches!(self.stage, Stage::Finishing) {
            // The state had arrived completely and is requested again, because it is not kept twice.
            self.stage = Stage::State(BytesMut::new());
            self.request(RebuildMessage::AskState { id, offset: 0 });
        } else if !self.can_probe {
            self.repeat_requests();
        } else if self.awaits_sender() {
            self.actions.push(ReceiverAction::Send(RebuildMessage::Probe { id, requests: self.requests }));
        }
        self.pump(now);
    }

    /// The unanswered requests, or their answers, are lost.
    fn repeat_requests(&mut self) {
        let id = self.offer.id;
        match &self.stage {
            Stage::Listing { from_slot } => {
                let (above, from_slot) = (self.above, *from_slot);
                self.request(RebuildMessage::AskChanges { id, above, from_slot });
            }
            Stage::Copying { .. } => {
                // More was requested than the connection and the disks in between can queue.
                self.window = SLOTS_IN_FLIGHT_MIN;
                for change in self.in_flight.values().take(self.window).cloned().collect::<Vec<_>>() {
                    self.request(RebuildMessage::AskSlot { id, change });
                }
            }
            Stage::State(bytes) => {
                let offset = bytes.len() as u32;
                self.request(RebuildMessage::AskState { id, offset });
            }
            Stage::Comparing { .. } | Stage::Committing | Stage::Finishing => {}
        }
    }

    fn awaits_sender(&self) -> bool {
        match self.stage {
            Stage::Listing { .. } | Stage::State(_) => true,
            Stage::Copying { .. } => !self.in_flight.is_empty(),
            Stage::Comparing { .. } | Stage::Committing | Stage::Finishing => false,
        }
    }

    fn list(&mut self, now: Timestamp, from_slot: u64) {
        self.stage = Stage::Listing { from_slot };
        self.heard_at = self.heard_at.max(now);
        self.again_at = now + RESEND_AFTER;
        self.request(RebuildMessage::AskChanges { id: self.offer.id, above: self.above, from_slot });
    }

    fn compare_all(&mut self, now: Timestamp) {
        self.above = 0;
        self.todo.clear();
        self.in_flight.clear();
        self.list(now, 0);
    }

    fn on_changes(&mut self, above: u64, from_slot: u64, changes: Changes) {
        let Stage::Listing { from_slot: asked } = self.stage else { return };
        if (above, from_slot) != (self.above, asked) {
            return; // An answer to an earlier request.
        }
        let mut least = from_slot;
        for change in &changes.slots {
            if change.slot < least || change.index <= above || change.index > self.offer.position.index.0 {
                return self.give_up(GiveUp::Nonsense);
            }
            least = change.slot + 1;
        }
        if changes.next_slot.is_some_and(|next| next < least || next <= from_slot) {
            return self.give_up(GiveUp::Nonsense);
        }
        self.compared += changes.slots.len() as u64;
        self.stage = Stage::Comparing { theirs: changes, from_slot, own: BTreeMap::new() };
        self.actions.push(ReceiverAction::Own { above, from_slot });
    }

    fn compare(&mut self, now: Timestamp, theirs: &[SlotChange], from_slot: u64, mut own: BTreeMap<u64, u64>) {
        let Stage::Comparing { theirs: Changes { next_slot, .. }, .. } = self.stage else { return };
        own.retain(|slot, _| *slot >= from_slot && next_slot.is_none_or(|end| *slot < end));
        let mut differing = Vec::new();
        for change in theirs {
            if own.remove(&change.slot) != Some(change.index) {
                differing.push(change.clone());
            }
        }
        if self.above > 0 && !own.is_empty() {
            return self.compare_all(now);
        }
        self.stage = Stage::Copying { next_slot };
        // Slots that the sender does not have.
        let missing = own.into_keys().map(|slot| SlotChange { slot, index: 0, present: 0 });
        for change in missing.chain(differing) {
            self.fetched += 1;
            if change.present == 0 {
                let SlotChange { slot, index, present } = change;
                self.install(InstalledSlot { slot, index, present, data: Bytes::new(), checksums: [].into() });
            } else {
                self.todo.push_back(change);
            }
        }
        self.pump(now);
    }

    fn on_slot(&mut self, now: Timestamp, slot: InstalledSlot) {
        let asked = self.in_flight.get(&slot.slot);
        if asked.is_none_or(|change| (change.index, change.present) != (slot.index, slot.present)) {
            return; // An answer to an earlier request, or a repeated one.
        }
        let sums = slot.data.as_chunks::<BLOCK_BYTES>().0.iter().map(|block| holdfast_types::block::checksum(block));
        if !sums.eq(slot.checksums.iter().copied()) {
            return; // Damaged in transit: it is requested again.
        }
        self.in_flight.remove(&slot.slot);
        self.window = (self.window + 1).min(SLOTS_IN_FLIGHT_MAX);
        self.install(slot);
        self.pump(now);
    }

    fn on_state(&mut self, now: Timestamp, offset: u32, bytes: &Bytes) {
        let Stage::State(state) = &mut self.stage else { return };
        if offset as usize != state.len() || bytes.is_empty() {
            return;
        }
        state.extend_from_slice(bytes);
        if state.len() > self.offer.state_bytes as usize {
            return self.give_up(GiveUp::Nonsense);
        }
        self.next_of_state(now);
    }

    fn next_of_state(&mut self, now: Timestamp) {
        let Stage::State(state) = &mut self.stage else { return };
        let offset = state.len() as u32;
        if offset == self.offer.state_bytes {
            let state = std::mem::take(state).freeze();
            self.stage = Stage::Finishing;
            self.again_at = now + RETRY_AFTER;
            self.actions.push(ReceiverAction::Finish { state });
        } else {
            self.again_at = now + RESEND_AFTER;
            self.request(RebuildMessage::AskState { id: self.offer.id, offset });
        }
    }

    fn install(&mut self, slot: InstalledSlot) {
        self.uncommitted_bytes += weight(&slot);
        self.actions.push(ReceiverAction::Install(slot));
    }

    /// Takes every step that needs no further answer.
    fn pump(&mut self, now: Timestamp) {
        let has_space = self.stalled.is_empty() && self.uncommitted_bytes < 2 * COMMIT_BYTES;
        self.awaits_pace = false;
        while has_space && self.in_flight.len() < self.window {
            let Some(change) = self.next_within_pace(now) else { break };
            if self.in_flight.is_empty() {
                // No answer of the sender was due until now, so its silence counts from here.
                self.heard_at = now;
                self.again_at = now + RESEND_AFTER;
            }
            self.in_flight.insert(change.slot, change.clone());
            self.request(RebuildMessage::AskSlot { id: self.offer.id, change });
        }
        if self.uncommitted_bytes >= COMMIT_BYTES {
            self.commit();
        }
        let page_done = self.todo.is_empty() && self.in_flight.is_empty() && self.stalled.is_empty();
        match self.stage {
            Stage::Copying { next_slot: Some(next) } if page_done => self.list(now, next),
            Stage::Copying { next_slot: None } if page_done => {
                self.stage = Stage::Committing;
                self.pump(now);
            }
            Stage::Committing if self.uncommitted_bytes > 0 => self.commit(),
            Stage::Committing if !self.committing && self.stalled.is_empty() => {
                self.stage = Stage::State(BytesMut::new());
                self.heard_at = now;
                self.next_of_state(now);
            }
            _ => {}
        }
    }

    fn next_within_pace(&mut self, now: Timestamp) -> Option<SlotChange> {
        let Some(pace) = self.pace else { return self.todo.pop_front() };
        let bytes = u64::from(self.todo.front()?.present.count_ones()) * BLOCK_BYTES as u64;
        self.awaits_pace = now < self.paced_until;
        if self.awaits_pace {
            return None;
        }
        let unused = now.since(self.paced_until).saturating_sub(BURST);
        self.paced_until = self.paced_until + unused + Duration::from_nanos(bytes * 1_000_000_000 / pace);
        self.todo.pop_front()
    }

    fn commit(&mut self) {
        if !self.committing {
            self.committing = true;
            self.uncommitted_bytes = 0;
            self.actions.push(ReceiverAction::Commit);
        }
    }

    fn request(&mut self, message: RebuildMessage) {
        self.requests += 1;
        self.actions.push(ReceiverAction::Send(message));
    }
}

fn weight(slot: &InstalledSlot) -> u64 {
    slot.data.len() as u64 + SLOT_OVERHEAD_BYTES
}
