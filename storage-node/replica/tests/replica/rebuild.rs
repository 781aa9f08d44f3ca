//! Both sides of a rebuild over two stores in memory, with random writes and discards, lost, repeated and late
//! messages, crashes of the receiver at any moment, and new rebuilds by the sender: each time the receiver must end
//! with the sender's state.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_replica::rebuild::message::{RebuildMessage, decode, encode};
use holdfast_storage_node_replica::rebuild::receiver::{GiveUp, Offer, Receiver, ReceiverAction};
use holdfast_storage_node_replica::rebuild::sender::{Sender, SenderAction};
use holdfast_storage_node_replica::rebuild::{PROBES_VERSION, RebuildId, SLOTS_IN_FLIGHT_MAX};
use holdfast_storage_node_store::chunk::{Frozen, Kept, RepairEvent};
use holdfast_storage_node_store::device::memory::MemoryDevice;
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device};
use holdfast_storage_node_store::group::{GroupState, InstallError, Mutation, ReadError, StoreError, StoreEvent};
use holdfast_storage_node_store::ops::{DeviceOp, OpId};
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::FormatOptions;
use holdfast_testkit_random::Prng;
use holdfast_types::change::Checksums;
use holdfast_types::id::{ClusterId, DiskId, GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::Timestamp;

fn group() -> GroupId {
    GroupId::first(VolumeId::from_bytes([7; 16]).expect("not zero"))
}

fn replica(number: u8) -> ReplicaId {
    ReplicaId::from_bytes([number; 16]).expect("not zero")
}

fn state(index: u64) -> GroupState {
    // Some states are longer than one chunk.
    let bytes = if index.is_multiple_of(3) { 300_000 } else { 100 };
    let state = index.to_le_bytes().into_iter().cycle().take(bytes).collect::<Vec<u8>>().into();
    GroupState { hard_state: Bytes::from_static(b"hard"), position: Bytes::new(), state }
}

/// A store on a disk whose operations complete when the test requests it.
struct TestStore {
    device: MemoryDevice,
    store: Store,
    ops: Vec<DeviceOp>,
    events: Vec<StoreEvent>,
    applied: u64,
    checkpointed: u64,
    installing: u64,
}

impl TestStore {
    fn new(number: u8) -> TestStore {
        let device = MemoryDevice::new(48 << 20);
        let id = [number; 16];
        let cluster = ClusterId::from_bytes([1; 16]).expect("not zero");
        let (node, disk) = (NodeId::from_bytes(id).expect("not zero"), DiskId::from_bytes(id).expect("not zero"));
        let options = FormatOptions {
            wal_segment_bytes: 128 << 10,
            wal_segments: 4,
            groups_max: 4,
            ..FormatOptions::new(cluster, node, disk)
        };
        Store::format(&device, &options).unwrap();
        let (store, _) = Store::open(&device).unwrap();
        let (ops, events) = (Vec::new(), Vec::new());
        let mut test_store = TestStore { device, store, ops, events, applied: 0, checkpointed: 0, installing: 0 };
        test_store.store.create_group(group(), replica(number), state(0)).unwrap();
        test_store.process_pending();
        test_store.events.clear();
        test_store
    }

    fn collect(&mut self) {
        self.ops.extend(self.store.take_ops());
        self.events.extend(self.store.take_events());
    }

    fn complete_one(&mut self, random: &mut Prng) {
        self.collect();
        if !self.ops.is_empty() {
            let op = self.ops.swap_remove(random.index(self.ops.len()));
            self.perform(op);
        }
    }

    fn perform(&mut self, op: DeviceOp) {
        let id: OpId = op.id();
        let result = match op {
            DeviceOp::Read { offset, length, .. } => {
                let mut buffer = vec![0; length as usize];
                self.device.read_at(offset, &mut buffer).unwrap();
                Bytes::from(buffer)
            }
            DeviceOp::Write { offset, data, durable, .. } => {
                if durable {
                    self.device.write_durable_at(offset, &data).unwrap();
                } else {
                    self.device.write_at(offset, &data).unwrap();
                }
                Bytes::new()
            }
            DeviceOp::Flush { .. } => {
                self.device.flush().unwrap();
                Bytes::new()
            }
        };
        self.store.on_completion(id, Ok(result));
        self.collect();
    }

    fn process_pending(&mut self) {
        self.collect();
        while let Some(op) = self.ops.pop() {
            self.perform(op);
        }
    }

    fn apply(&mut self, mutation: Mutation) {
        self.applied += 1;
        self.store.apply(group(), self.applied, vec![mutation]);
    }

    fn checkpoint(&mut self) {
        self.store.checkpoint(group(), self.applied, state(self.applied)).unwrap();
        self.process_pending();
        let done = StoreEvent::CheckpointDone { group: group(), index: self.applied };
        assert!(self.events.contains(&done));
        self.events.retain(|event| !matches!(event, StoreEvent::CheckpointDone { .. }));
        self.checkpointed = self.applied;
    }

    /// Simulates a power failure. Each sector that was written and not flushed may be durable or lost.
    fn crash(&mut self, random: &mut Prng) {
        let style = random.below(3);
        self.device.crash(|_: usize, _: usize| style == 0 || style == 1 && random.percent(50));
        let (store, groups) = Store::open(&self.device).unwrap();
        let found = &groups[0];
        assert_eq!(found.damage, None);
        self.store = store;
        self.ops.clear();
        self.events.clear();
        (self.checkpointed, self.applied) = (found.checkpoint_index, found.checkpoint_index);
        self.installing = found.installing;
        assert_eq!(found.checkpoint.state, state(self.checkpointed).state, "the state belongs to the index");
    }

    /// Corrupts every page of a map on the disk that begins with `magic`; returns their number.
    fn rot_pages(&mut self, magic: &[u8]) -> usize {
        let mut rotten = 0;
        for offset in (0..48 << 20).step_by(BLOCK_BYTES) {
            let mut block = vec![0; BLOCK_BYTES];
            self.device.read_at(offset, &mut block).unwrap();
            if block.starts_with(magic) {
                self.device.write_durable_at(offset, &[0; BLOCK_BYTES]).unwrap();
                rotten += 1;
            }
        }
        rotten
    }

    fn scrub(&mut self) {
        self.store.scrub_from_start(true);
        loop {
            self.store.scrub_step();
            self.process_pending();
            let events = self.store.take_repair_events();
            if events.iter().any(|event| matches!(event, RepairEvent::Scrubbed { finished: true, .. })) {
                return;
            }
        }
    }

    fn read(&mut self, first: u64, count: u32) -> Result<Bytes, ReadError> {
        self.store.read(group(), first, count, u64::MAX);
        self.process_pending();
        let at = self.events.iter().position(|e| matches!(e, StoreEvent::Read { token: u64::MAX, .. })).unwrap();
        let StoreEvent::Read { result, .. } = self.events.remove(at) else { unreachable!("it was matched") };
        result
    }
}

struct Run {
    random: Prng,
    now: Timestamp,
    sender: TestStore,
    receiver: TestStore,
    sending: Option<(Sender, Frozen)>,
    receiving: Option<Receiver>,
    to_sender: Vec<RebuildMessage>,
    to_receiver: Vec<RebuildMessage>,
    number: u64,
    token: u64,
    own_tokens: Vec<u64>,
    finishing: Option<u64>,
    committing: bool,
    uncommitted: bool,
    given_up: BTreeMap<&'static str, u64>,
    copied: Vec<(u64, u64)>,
    crashes: u64,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut run = Run {
            random: Prng::new(seed),
            now: Timestamp(1),
            sender: TestStore::new(1),
            receiver: TestStore::new(2),
            sending: None,
            receiving: None,
            to_sender: Vec::new(),
            to_receiver: Vec::new(),
            number: 0,
            token: 0,
            own_tokens: Vec::new(),
            finishing: None,
            committing: false,
            uncommitted: false,
            given_up: BTreeMap::new(),
            copied: Vec::new(),
            crashes: 0,
        };
        // Entries that both have, then entries that only the sender has, with checkpoints at different positions.
        for _ in 0..run.random.below(60) {
            let mutation = run.mutation();
            run.sender.apply(mutation.clone());
            run.receiver.apply(mutation);
            if run.random.percent(10) {
                run.receiver.checkpoint();
            }
        }
        run.receiver.checkpoint();
        run.write(40);
        run
    }

    fn mutation(&mut self) -> Mutation {
        let first_block = if self.random.percent(10) { 1 << 18 } else { 0 } + self.random.below(700);
        if self.random.percent(25) {
            return Mutation::Zero { first_block, count: 1 + self.random.below(80), discard: true };
        }
        let blocks = 1 + self.random.below(30) as usize;
        let fill = self.random.next_u64().to_le_bytes();
        let data: Vec<u8> = fill.into_iter().cycle().take(blocks * BLOCK_BYTES).collect();
        let checksums: Checksums = data.chunks(BLOCK_BYTES).map(holdfast_types::block::checksum).collect();
        Mutation::Write { first_block, data: data.into(), checksums }
    }

    fn write(&mut self, most: u64) {
        for _ in 0..self.random.below(most) {
            let mutation = self.mutation();
            self.sender.apply(mutation);
        }
    }

    /// Writes to the sender and offers its state.
    fn begin(&mut self) {
        self.write(5);
        self.offer();
    }

    /// Takes a checkpoint of the sender and offers it under a new number.
    fn offer(&mut self) {
        if let Some((_, frozen)) = self.sending.take() {
            self.sender.store.thaw(group(), frozen.id);
        }
        self.sender.checkpoint();
        let frozen = self.sender.store.freeze(group()).unwrap();
        self.number += 1;
        let id = RebuildId { term: Term(1), number: self.number };
        let position = Position { term: Term(1), index: LogIndex(frozen.index) };
        let state = state(frozen.index).state;
        let sender = Sender::new(id, Kept::Frozen(frozen.id), position, frozen.hash.unwrap(), state, self.now);
        self.sending = Some((sender, frozen));
    }

    fn drive_sender(&mut self) {
        let Some((sender, frozen)) = &mut self.sending else { return };
        let (id, mut ended) = (Kept::Frozen(frozen.id), false);
        for action in sender.take_actions() {
            match action {
                SenderAction::Send(message) => self.to_receiver.push(message),
                SenderAction::Changes { request, above, from_slot } => {
                    self.sender.store.changed_since(group(), Some(id), above, from_slot, request);
                }
                SenderAction::Slot { request, slot } => {
                    self.sender.store.read_kept(group(), id, slot * 16, 16, request);
                }
                SenderAction::End { .. } => ended = true,
            }
        }
        self.sender.collect();
        let answers = self.sender.store.take_changes();
        let events = std::mem::take(&mut self.sender.events);
        let (sender, _) = self.sending.as_mut().expect("it was there above");
        answers.into_iter().for_each(|answer| sender.on_changes(answer.token, answer.result));
        for event in events {
            if let StoreEvent::Read { token, result } = event {
                sender.on_slot(token, result);
            }
        }
        if ended && let Some((_, frozen)) = self.sending.take() {
            self.sender.store.thaw(group(), frozen.id);
        }
    }

    fn on_offer(&mut self, id: RebuildId, position: Position, hash: u128, state_bytes: u32) {
        let known = self.receiving.as_ref().is_some_and(|receiver| receiver.offer.id >= id);
        if known || self.finishing.is_some() || self.committing || position.index.0 <= self.receiver.checkpointed {
            return;
        }
        if self.uncommitted {
            // Slots installed by an earlier rebuild have to be in the map before the next one reads it.
            self.receiving = None;
            return self.commit();
        }
        let offer = Offer { id, from: replica(1), position, hash, state_bytes };
        // Every other sender is too old for probes.
        let version = PROBES_VERSION - u16::from(id.number.is_multiple_of(2));
        self.receiving =
            Some(Receiver::new(offer, self.receiver.checkpointed, self.receiver.installing, version, self.now));
    }

    fn drive_receiver(&mut self) {
        self.receiver.collect();
        for event in std::mem::take(&mut self.receiver.events) {
            if let StoreEvent::CheckpointDone { index, .. } = event {
                if self.committing {
                    self.committing = false;
                    self.receiving.iter_mut().for_each(|receiver| receiver.on_committed(self.now));
                } else if self.finishing.take() == Some(index) {
                    (self.receiver.checkpointed, self.receiver.applied) = (index, index);
                    self.receiver.installing = 0;
                    self.receiving = None;
                }
            }
        }
        for answer in self.receiver.store.take_changes() {
            let own = self.own_tokens.contains(&answer.token);
            if let (true, Some(receiver)) = (own, &mut self.receiving) {
                receiver.on_own(self.now, answer.result);
            }
        }
        while let Some(receiver) = &mut self.receiving {
            let actions = receiver.take_actions();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                self.carry_out(action);
            }
        }
    }

    fn carry_out(&mut self, action: ReceiverAction) {
        let Some(receiver) = &mut self.receiving else { return };
        let (now, offer) = (self.now, receiver.offer);
        match action {
            ReceiverAction::Send(message) => self.to_sender.push(message),
            ReceiverAction::Own { above, from_slot } => {
                self.token += 1;
                self.own_tokens = vec![self.token];
                self.receiver.store.changed_since(group(), None, above, from_slot, self.token);
            }
            ReceiverAction::Install(slot) => {
                match self.receiver.store.install(group(), offer.position.index.0, slot.clone()) {
                    Ok(()) => {
                        self.uncommitted = true;
                        self.copied.push((slot.slot, slot.index));
                    }
                    Err(StoreError::Full | StoreError::Busy) => receiver.on_full(now, slot),
                    Err(error) => panic!("{error}"),
                }
            }
            ReceiverAction::Commit => self.commit(),
            ReceiverAction::Finish { state: bytes } => {
                let index = offer.position.index.0;
                assert_eq!(bytes, state(index).state);
                match self.receiver.store.finish_install(group(), index, state(index), offer.hash, &[]) {
                    Ok(()) => self.finishing = Some(index),
                    Err(InstallError::Hash { .. }) => receiver.on_hash_mismatch(now),
                    Err(InstallError::Store(StoreError::Busy | StoreError::Full)) => receiver.on_finish_refused(now),
                    Err(InstallError::MapLost) => receiver.on_map_lost(now),
                    Err(error) => panic!("{error}"),
                }
            }
            ReceiverAction::GiveUp { reason } => {
                assert_ne!(reason, GiveUp::Nonsense);
                *self
                    .given_up
                    .entry(match reason {
                        GiveUp::Hash => "hash",
                        GiveUp::OwnMap => "own map",
                        _ => "other",
                    })
                    .or_default() += 1;
                self.receiving = None;
            }
        }
    }

    fn commit(&mut self) {
        self.receiver.store.commit_install(group(), Bytes::from_static(b"hard")).unwrap();
        (self.committing, self.uncommitted) = (true, false);
    }

    /// Delivers one message of a queue; if `lossy`, it may be repeated, late or lost.
    fn deliver(&mut self, lossy: bool) {
        let to_sender = self.random.percent(50);
        let queue = if to_sender { &mut self.to_sender } else { &mut self.to_receiver };
        if queue.is_empty() {
            return;
        }
        let at = if lossy { self.random.index(queue.len()) } else { 0 };
        let message = if lossy && self.random.percent(10) { queue[at].clone() } else { queue.remove(at) };
        if lossy && self.random.percent(10) {
            return;
        }
        self.receive(to_sender, message);
    }

    fn receive(&mut self, to_sender: bool, message: RebuildMessage) {
        let (meta, payload) = encode(&message);
        assert_eq!(decode(&meta, &payload), Ok(message.clone()));
        if to_sender {
            if let Some((sender, _)) = self.sending.as_mut().filter(|(sender, _)| Some(sender.id()) == message.id()) {
                self.token += 1;
                sender.on_message(self.now, &message, self.token);
            }
        } else if let RebuildMessage::Offer { id, position, hash, state_bytes } = message {
            self.on_offer(id, position, hash, state_bytes);
        } else if let Some(receiver) = &mut self.receiving
            && message.id() == Some(receiver.offer.id)
            && self.finishing.is_none()
        {
            receiver.on_message(self.now, message);
        }
    }

    fn step(&mut self, lossy: bool) {
        self.deliver(lossy);
        self.sender.complete_one(&mut self.random);
        self.receiver.complete_one(&mut self.random);
        self.drive_sender();
        self.drive_receiver();
        assert!(
            self.receiving.is_none() || self.to_sender.len() < 40 * SLOTS_IN_FLIGHT_MAX,
            "unanswered requests accumulate"
        );
        self.now = self.now + Duration::from_millis(self.random.below(if lossy { 60 } else { 6 }));
        let now = self.now;
        if let Some((sender, _)) = self.sending.as_mut().filter(|(sender, _)| sender.deadline() <= now) {
            sender.on_deadline(now);
        }
        if self.finishing.is_none()
            && let Some(receiver) = &mut self.receiving
        {
            receiver.on_deadline(now);
        }
        if lossy && self.random.percent(1) {
            self.crashes += 1;
            self.receiver.crash(&mut self.random);
            (self.receiving, self.finishing, self.committing) = (None, None, false);
            self.uncommitted = false;
        }
        if lossy && self.random.percent(1) {
            self.begin();
        }
    }

    /// Runs a rebuild until the receiver has the sender's state or gives up.
    fn finish(&mut self) {
        self.offer();
        let given_up = self.given_up.clone();
        for _ in 0..50_000 {
            self.step(false);
            let equal = self.receiver.checkpointed == self.sender.checkpointed;
            if self.receiving.is_none() && (equal || self.given_up != given_up) {
                return;
            }
        }
        panic!("the rebuild does not end");
    }

    fn check_equal(&mut self) {
        let index = self.receiver.checkpointed;
        assert_eq!(self.receiver.store.map_hash(group()), self.sender.store.map_hash(group()), "at {index}");
        for first in (0..768).step_by(128).chain([1 << 18, (1 << 18) + 256, (1 << 18) + 512]) {
            let (here, there) = (self.receiver.read(first, 128), self.sender.read(first, 128));
            assert!(here.is_ok() && here == there, "blocks from {first} at {index}");
        }
    }
}

#[test]
fn after_any_loss_the_receiver_equals_the_sender() {
    let (mut crashes, mut resumed) = (0, 0);
    for seed in 0..60 {
        let mut run = Run::new(seed);
        run.begin();
        for _ in 0..run.random.below(600) {
            run.step(true);
        }
        crashes += run.crashes;
        resumed += u64::from(run.receiver.installing > 0);
        // From here on nothing is lost; rebuilds are repeated until the receiver has the sender's state.
        let mut rounds = 0;
        while run.receiver.checkpointed < run.sender.checkpointed || run.receiving.is_some() {
            rounds += 1;
            assert!(rounds < 20, "seed {seed} does not end: {:?}", run.given_up);
            if run.sending.is_none() || run.random.percent(50) {
                run.begin();
            }
            for _ in 0..20_000 {
                run.step(false);
                if run.receiving.is_none() && run.receiver.checkpointed == run.sender.checkpointed {
                    break;
                }
            }
        }
        assert_eq!(run.given_up.get("hash"), None, "seed {seed}");
        run.sender.process_pending();
        run.check_equal();
        // The installed state also survives a crash.
        run.receiver.crash(&mut run.random);
        assert_eq!(run.receiver.installing, 0);
        run.check_equal();
    }
    assert!(crashes > 60 && resumed > 5, "{crashes} crashes, {resumed} installs resumed after one");
}

#[test]
fn a_second_rebuild_copies_only_what_changed_since() {
    let mut run = Run::new(3);
    run.finish();
    let first = std::mem::take(&mut run.copied);
    let before = run.sender.applied;
    let data = Checksums::from([holdfast_types::block::checksum(&[9; BLOCK_BYTES])]);
    let write = Mutation::Write { first_block: 5, data: vec![9; BLOCK_BYTES].into(), checksums: data };
    run.sender.apply(write);
    run.finish();
    let second = std::mem::take(&mut run.copied);
    assert!(first.len() > 10, "{first:?}");
    assert_eq!(second, [(0, before + 1)]);
    run.check_equal();
}

#[test]
fn a_group_without_blocks_is_rebuilt_by_its_state_alone() {
    let mut run = Run::new(1);
    // Like the metadata group: entries change the state, but not the map.
    (run.sender, run.receiver) = (TestStore::new(1), TestStore::new(2));
    for _ in 0..9 {
        run.sender.apply(Mutation::Zero { first_block: 0, count: 1, discard: true });
    }
    run.sender.checkpoint();
    let frozen = run.sender.store.freeze(group()).unwrap();
    let id = RebuildId { term: Term(1), number: 1 };
    let position = Position { term: Term(1), index: LogIndex(frozen.index) };
    let sender =
        Sender::new(id, Kept::Frozen(frozen.id), position, frozen.hash.unwrap(), state(frozen.index).state, run.now);
    run.sending = Some((sender, frozen));
    for _ in 0..2_000 {
        run.step(false);
    }
    assert_eq!((run.receiver.checkpointed, run.copied.len()), (9, 0));
    run.receiver.crash(&mut run.random);
    assert_eq!((run.receiver.checkpointed, run.receiver.installing), (9, 0));
}

/// No other replica has the lost pages as of this replica's index, so only a rebuild can restore them.
#[test]
fn a_lagging_replica_with_lost_map_pages_is_rebuilt() {
    for magic in [b"HFLF", b"HFIN"] {
        let mut run = Run::new(3);
        run.finish();
        assert!(run.receiver.rot_pages(magic) > 0);
        run.receiver.crash(&mut run.random);
        let data = Checksums::from([holdfast_types::block::checksum(&[9; BLOCK_BYTES])]);
        let write = Mutation::Write { first_block: 5, data: vec![9; BLOCK_BYTES].into(), checksums: data };
        run.sender.apply(write);
        run.finish();
        assert_eq!(run.given_up, BTreeMap::from([("own map", 1)]), "the stored slots are not counted yet");
        let events = run.receiver.store.take_repair_events();
        assert!(events.contains(&RepairEvent::Unknown { group: group() }), "{events:?}");
        run.receiver.scrub();
        run.finish();
        run.check_equal();
        run.receiver.crash(&mut run.random);
        run.check_equal();
    }
}

#[test]
fn no_slot_is_sent_twice_over_a_link_that_is_slow_and_loses_nothing() {
    let mut run = Run::new(1);
    run.write(200);
    run.begin();
    let mut slots = Vec::new();
    for _ in 0..1000 {
        // One slot arrives each second, and short messages take no time.
        while !run.to_receiver.is_empty() {
            let message = run.to_receiver.remove(0);
            let slot = if let RebuildMessage::Slot { slot, .. } = &message { Some(slot.slot) } else { None };
            run.receive(false, message);
            if let Some(slot) = slot {
                assert!(!slots.contains(&slot), "slot {slot} arrives again");
                slots.push(slot);
                break;
            }
        }
        run.receiver.process_pending();
        run.drive_receiver();
        run.now = run.now + Duration::from_secs(1);
        if let Some(receiver) = run.receiving.as_mut().filter(|_| run.finishing.is_none()) {
            receiver.on_deadline(run.now);
        }
        for message in std::mem::take(&mut run.to_sender) {
            run.receive(true, message);
        }
        run.drive_sender();
        run.sender.process_pending();
        run.drive_sender();
    }
    assert!(slots.len() > 16, "{slots:?}");
    run.check_equal();
}

#[cfg(debug_assertions)]
#[test]
fn planted_silence_repeats_requests() {
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_replica::bugs::SILENCE_REPEATS_REQUESTS,
        no_slot_is_sent_twice_over_a_link_that_is_slow_and_loses_nothing,
    );
}
