//! [`Sender`]: the leader's side of one rebuild. It serves one map that stays unchanged: a frozen one, or a snapshot's.
//!
//! It answers requests and remembers only those for which the store is being read: the receiver keeps track of what it
//! lacks.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use holdfast_storage_node_store::chunk::{Changes, Kept, SlotChange};
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_storage_node_store::group::{InstalledSlot, ReadError};
use holdfast_types::log::Position;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::rebuild::message::RebuildMessage;
use crate::rebuild::{
    RESEND_AFTER, RebuildId, RebuildPhase, RebuildProgress, SILENCE_MAX, SLOTS_IN_FLIGHT_MAX, STATE_CHUNK_BYTES,
};

/// The largest number of requests that are being read for; a correct receiver sends no more.
const REQUESTS_MAX: usize = SLOTS_IN_FLIGHT_MAX + 1;
/// A receiver is silent while it ends one checkpoint and takes another. That is six flushes, each of which may wait for
/// one of its log.
const SILENT_FLUSHES: u32 = 12;
/// The most that a slow disk adds to [`SILENCE_MAX`]. The time of a disk that hangs grows without end.
const DISK_WAIT_MAX: Duration = Duration::from_secs(240);

/// The requests of the sender to its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SenderAction {
    Send(RebuildMessage),
    /// Query the kept map; [`Sender::on_changes`] follows.
    Changes {
        request: u64,
        above: u64,
        from_slot: u64,
    },
    /// Read the whole slot in the kept map; [`Sender::on_slot`] follows.
    Slot {
        request: u64,
        slot: u64,
    },
    /// The rebuild has ended; `done`: the receiver has everything.
    End {
        done: bool,
    },
}

#[derive(Debug)]
enum Request {
    Changes { above: u64, from_slot: u64 },
    Slot(SlotChange),
}

/// See the module documentation.
#[derive(Debug)]
pub struct Sender {
    id: RebuildId,
    pub kept: Kept,
    pub position: Position,
    /// Hash of the kept map.
    hash: u128,
    /// Configuration and state machine state at `position`, encoded.
    state: Bytes,
    began: Timestamp,
    /// Requests that wait for the store, by their number.
    requests: BTreeMap<u64, Request>,
    /// The first slot of the last page that was listed, so that a repeated page is not counted twice.
    listed_to: Option<u64>,
    /// Whether the receiver has reacted to the offer.
    heard: bool,
    /// When the receiver was last heard; the start of the rebuild before that.
    heard_at: Timestamp,
    /// For how long the receiver may be silent.
    silence_max: Duration,
    /// When the offer is repeated if the receiver has not reacted.
    offer_at: Timestamp,
    pub progress: RebuildProgress,
    actions: Vec<SenderAction>,
}

impl Sender {
    pub fn new(id: RebuildId, kept: Kept, position: Position, hash: u128, state: Bytes, now: Timestamp) -> Sender {
        let mut sender = Sender {
            id,
            kept,
            position,
            hash,
            state,
            began: now,
            requests: BTreeMap::new(),
            listed_to: None,
            heard: false,
            heard_at: now,
            silence_max: SILENCE_MAX,
            offer_at: now,
            progress: RebuildProgress { phase: RebuildPhase::Copying, ..RebuildProgress::default() },
            actions: Vec::new(),
        };
        sender.offer(now);
        sender
    }

    pub fn id(&self) -> RebuildId {
        self.id
    }

    pub fn began(&self) -> Timestamp {
        self.began
    }

    /// Whether the receiver has reacted to the offer.
    pub fn heard(&self) -> bool {
        self.heard
    }

    pub fn deadline(&self) -> Timestamp {
        let silent = self.heard_at + self.silence_max;
        if self.heard { silent } else { silent.min(self.offer_at) }
    }

    pub fn take_actions(&mut self) -> Vec<SenderAction> {
        std::mem::take(&mut self.actions)
    }

    /// The disk of the receiver has lately needed this long for a write.
    pub fn on_receiver_timed(&mut self, write_time: Duration) {
        if !bugs::REBUILD_IGNORES_DISK.is_planted() {
            self.silence_max = SILENCE_MAX + (write_time * SILENT_FLUSHES).min(DISK_WAIT_MAX);
        }
    }

    pub fn on_deadline(&mut self, now: Timestamp) {
        if self.heard_at + self.silence_max <= now {
            self.end(false);
        } else if !self.heard && self.offer_at <= now {
            self.offer(now);
        }
    }

    /// A message of this rebuild. `request` is a new number that identifies the store's answer, if the message needs
    /// one.
    pub fn on_message(&mut self, now: Timestamp, message: &RebuildMessage, request: u64) {
        self.heard = true;
        self.heard_at = now;
        match message {
            RebuildMessage::AskChanges { above, from_slot, .. } if self.requests.len() < REQUESTS_MAX => {
                let (above, from_slot) = (*above, *from_slot);
                self.requests.insert(request, Request::Changes { above, from_slot });
                self.actions.push(SenderAction::Changes { request, above, from_slot });
            }
            RebuildMessage::AskSlot { change, .. } if self.requests.len() < REQUESTS_MAX => {
                self.requests.insert(request, Request::Slot(change.clone()));
                self.actions.push(SenderAction::Slot { request, slot: change.slot });
            }
            RebuildMessage::AskState { offset, .. } => {
                let offset = *offset;
                let end = self.state.len().min((offset as usize).saturating_add(STATE_CHUNK_BYTES));
                if (offset as usize) < end {
                    let bytes = self.state.slice(offset as usize..end);
                    self.actions.push(SenderAction::Send(RebuildMessage::State { id: self.id, offset, bytes }));
                }
            }
            // The reply must not overtake an answer that is being read. The receiver probes again.
            RebuildMessage::Probe { requests, .. } if self.requests.is_empty() => {
                self.send(RebuildMessage::ProbeReply { id: self.id, requests: *requests });
            }
            RebuildMessage::Done { .. } => self.end(true),
            RebuildMessage::Abort { .. } => self.end(false),
            // The receiver repeats requests beyond the limit; the other messages are for receivers.
            _ => {}
        }
    }

    /// The answer of the kept map to [`SenderAction::Changes`].
    pub fn on_changes(&mut self, request: u64, result: Result<Changes, ReadError>) {
        let Some(Request::Changes { above, from_slot }) = self.requests.remove(&request) else { return };
        match result {
            Ok(changes) => {
                if self.listed_to.is_none_or(|to| to < from_slot) {
                    self.listed_to = Some(from_slot);
                    self.progress.slots_compared += changes.slots.len() as u64;
                    let blocks: u64 = changes.slots.iter().map(|change| u64::from(change.present.count_ones())).sum();
                    self.progress.bytes_listed += blocks * BLOCK_BYTES as u64;
                }
                self.send(RebuildMessage::Changes { id: self.id, above, from_slot, changes });
            }
            Err(_) => self.unreadable(),
        }
    }

    /// The sixteen blocks of the slot requested by [`SenderAction::Slot`].
    pub fn on_slot(&mut self, request: u64, result: Result<Bytes, ReadError>) {
        let Some(Request::Slot(change)) = self.requests.remove(&request) else { return };
        let Ok(bytes) = result else { return self.unreadable() };
        let SlotChange { slot, index, present } = change;
        let mut data = BytesMut::with_capacity(present.count_ones() as usize * BLOCK_BYTES);
        for (block, bytes) in bytes.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            if present & (1 << block) != 0 {
                data.extend_from_slice(bytes);
            }
        }
        let data = data.freeze();
        let checksums =
            data.as_chunks::<BLOCK_BYTES>().0.iter().map(|block| holdfast_types::block::checksum(block)).collect();
        self.progress.bytes_copied += data.len() as u64;
        let slot = InstalledSlot { slot, index, present, data, checksums };
        self.send(RebuildMessage::Slot { id: self.id, slot });
    }

    /// Part of the kept map or its data cannot be read. Another replica may serve the rebuild, or this one after a
    /// repair.
    fn unreadable(&mut self) {
        self.send(RebuildMessage::Abort { id: self.id });
        self.end(false);
    }

    fn offer(&mut self, now: Timestamp) {
        self.offer_at = now + RESEND_AFTER;
        let (id, position, hash) = (self.id, self.position, self.hash);
        self.send(RebuildMessage::Offer { id, position, hash, state_bytes: self.state.len() as u32 });
    }

    fn send(&mut self, message: RebuildMessage) {
        self.actions.push(SenderAction::Send(message));
    }

    fn end(&mut self, done: bool) {
        self.actions.push(SenderAction::End { done });
    }
}
