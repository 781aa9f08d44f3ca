//! Chunks on a simulated disk, and a model of what the groups contain.

mod disk;
mod restart;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_testkit_random::Prng;
use holdfast_types::id::{GroupId, ReplicaId, VolumeId};

pub use self::disk::Disk;
use crate::chunk::layout::Named;
use crate::chunk::page::block_hash;
use crate::chunk::tests::payload::claim;
use crate::chunk::{Changes, Chunks, Frozen, Kept, Limits};
use crate::device::{BLOCK_BYTES, Region};
use crate::group::{GroupState, Mutation, ReadError, StoreEvent};
use crate::ops::{DeviceOp, OpId, OpIds};
use crate::wal::Extent;

pub const GROUPS_MAX: u32 = 6;

/// An operation that is submitted and not completed. A flush covers the writes that were done when it was submitted.
pub struct InFlight {
    pub op: DeviceOp,
    /// Writes done since it was submitted.
    later: usize,
}

/// The content of each block: zero, or 512 times the same number.
pub type Blocks = BTreeMap<u64, u64>;

#[derive(Clone)]
pub struct Entry {
    pub index: u64,
    pub mutations: Vec<Mutation>,
    /// Where its payload is stored, unless in the log.
    pub placed: Vec<Extent>,
    pub snapshot: Option<SnapshotChange>,
}

/// What an entry does to the snapshots of its group.
#[derive(Clone)]
pub enum SnapshotChange {
    Take(GroupState),
    Delete(u64),
}

/// The expected state of one group according to its log.
#[derive(Clone)]
pub struct Model {
    pub replica: ReplicaId,
    pub entries: Vec<Entry>,
    /// As of the last entry.
    pub blocks: Blocks,
    /// The states of the last checkpoint done and of later ones under way, with their indices.
    pub states: Vec<(u64, GroupState)>,
    pub created: bool,
    pub deleting: bool,
    pub frozen: Vec<Frozen>,
    /// Tombstones at or above this index are kept.
    pub forgotten: u64,
}

impl Model {
    pub fn blocks_at(&self, index: u64) -> Blocks {
        let mut blocks = Blocks::new();
        for entry in self.entries.iter().take_while(|entry| entry.index <= index) {
            for mutation in &entry.mutations {
                change(&mut blocks, mutation);
            }
        }
        blocks
    }

    pub fn snapshots_at(&self, index: u64) -> Vec<u64> {
        let mut snapshots = Vec::new();
        for entry in self.entries.iter().take_while(|entry| entry.index <= index) {
            match &entry.snapshot {
                Some(SnapshotChange::Take(_)) => snapshots.push(entry.index),
                Some(SnapshotChange::Delete(removed)) => snapshots.retain(|snapshot| snapshot != removed),
                None => {}
            }
        }
        snapshots
    }

    pub fn last(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.index)
    }
}

fn change(blocks: &mut Blocks, mutation: &Mutation) {
    match mutation {
        Mutation::Write { first_block, data, .. } => {
            for (i, block) in data.chunks(BLOCK_BYTES).enumerate() {
                let number = u64::from_le_bytes(block[..8].try_into().unwrap());
                blocks.insert(first_block + i as u64, number);
            }
        }
        Mutation::Zero { first_block, count, .. } => {
            let removed: Vec<u64> = blocks.range(*first_block..first_block + count).map(|(block, _)| *block).collect();
            for block in removed {
                blocks.remove(&block);
            }
        }
    }
}

pub fn bytes_of(blocks: &Blocks, first: u64, count: u32) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(count as usize * BLOCK_BYTES);
    for block in first..first + u64::from(count) {
        fill(&mut bytes, blocks.get(&block).copied().unwrap_or(0));
    }
    bytes
}

fn fill(bytes: &mut Vec<u8>, number: u64) {
    bytes.extend_from_slice(&number.to_le_bytes().repeat(BLOCK_BYTES / 8));
}

/// The hash that a map of these blocks has.
pub fn hash_of(blocks: &Blocks) -> u128 {
    let hashes = blocks.iter().map(|(block, number)| {
        let mut bytes = Vec::new();
        fill(&mut bytes, *number);
        block_hash(*block, holdfast_types::block::checksum(&bytes))
    });
    hashes.fold(0, u128::wrapping_add)
}

pub fn write(first_block: u64, numbers: &[u64]) -> Mutation {
    let mut data = Vec::with_capacity(numbers.len() * BLOCK_BYTES);
    numbers.iter().for_each(|number| fill(&mut data, *number));
    let checksums = data.chunks(BLOCK_BYTES).map(holdfast_types::block::checksum).collect();
    Mutation::Write { first_block, data: Bytes::from(data), checksums }
}

pub fn zero(first_block: u64, count: u64) -> Mutation {
    Mutation::Zero { first_block, count, discard: true }
}

pub fn group(number: u16) -> GroupId {
    GroupId { volume: VolumeId::from_bytes([7; 16]).unwrap(), shard: number }
}

pub fn replica(number: u8) -> ReplicaId {
    ReplicaId::from_bytes([number; 16]).unwrap()
}

pub fn state(tag: u64, bytes: usize) -> GroupState {
    GroupState {
        hard_state: Bytes::from(tag.to_le_bytes().to_vec()),
        position: Bytes::from(tag.to_be_bytes().to_vec()),
        state: Bytes::from(tag.to_le_bytes().into_iter().cycle().take(bytes).collect::<Vec<u8>>()),
    }
}

struct Expected {
    group: GroupId,
    first: u64,
    count: u32,
    /// As of the call.
    bytes: Vec<u8>,
}

/// Chunks on a simulated disk, with everything that they should contain.
pub struct Fixture {
    pub disk: Disk,
    pub region: Region,
    pub limits: Limits,
    pub chunks: Chunks,
    pub in_flight: Vec<InFlight>,
    pub random: Prng,
    pub models: BTreeMap<GroupId, Model>,
    expected: BTreeMap<u64, Expected>,
    next_token: u64,
    pub next_number: u64,
    pub requested: Vec<GroupId>,
    pub failures: Vec<ReadError>,
    pub failed: bool,
}

impl Fixture {
    pub fn new(seed: u64, slots: u64) -> Fixture {
        let bytes = Chunks::region_bytes_min(GROUPS_MAX) + (slots.max(64) - 64) * 65536;
        let region = Region::new(8192, 8192 + bytes);
        let disk = Disk::new(region.end as usize);
        Chunks::format(&disk, region, GROUPS_MAX).unwrap();
        // Small enough that pages are evicted and read again.
        let limits = Limits { cached_pages: 3, ..Limits::default() };
        let (mut chunks, found) = Chunks::open(&disk, region, OpIds::chunks(), limits).unwrap();
        assert_eq!(found, []);
        chunks.finish_open(&disk).unwrap();
        Fixture {
            disk,
            region,
            limits,
            chunks,
            in_flight: Vec::new(),
            random: Prng::new(seed),
            models: BTreeMap::new(),
            expected: BTreeMap::new(),
            next_token: 0,
            next_number: 1,
            requested: Vec::new(),
            failures: Vec::new(),
            failed: false,
        }
    }

    pub fn create(&mut self, id: GroupId, replica: ReplicaId, state: GroupState) {
        self.chunks.create_group(id, replica, state.clone()).unwrap();
        let states = vec![(0, state)];
        let (entries, blocks) = (Vec::new(), Blocks::new());
        let (frozen, forgotten) = (Vec::new(), 0);
        let model = Model { replica, entries, blocks, states, created: false, deleting: false, frozen, forgotten };
        self.models.insert(id, model);
    }

    /// Creates a group that begins with a snapshot of another one.
    pub fn create_clone(
        &mut self,
        id: GroupId,
        replica: ReplicaId,
        state: GroupState,
        (origin, snapshot): (GroupId, u64),
    ) {
        self.chunks.create_clone(id, replica, state.clone(), (origin, snapshot)).unwrap();
        let origin = &self.models[&origin];
        let blocks = origin.blocks_at(snapshot);
        let before = origin.entries.iter().take_while(|entry| entry.index <= snapshot);
        let entries = before.map(|entry| Entry { placed: Vec::new(), snapshot: None, ..entry.clone() }).collect();
        let (states, frozen, forgotten) = (vec![(snapshot, state)], Vec::new(), snapshot);
        let model = Model { replica, entries, blocks, states, created: false, deleting: false, frozen, forgotten };
        self.models.insert(id, model);
    }

    pub fn delete(&mut self, id: GroupId) {
        let model = self.models.get_mut(&id).unwrap();
        model.deleting = true;
        self.chunks.delete_group(id, model.replica).unwrap();
    }

    pub fn apply(&mut self, id: GroupId, mutations: Vec<Mutation>) -> u64 {
        let model = self.models.get_mut(&id).unwrap();
        let index = model.last() + 1;
        for mutation in &mutations {
            change(&mut model.blocks, mutation);
        }
        model.entries.push(Entry { index, mutations: mutations.clone(), placed: Vec::new(), snapshot: None });
        self.chunks.apply(id, index, mutations);
        index
    }

    pub fn take_snapshot(&mut self, id: GroupId, state: GroupState) -> u64 {
        let index = self.change_snapshots(id, SnapshotChange::Take(state.clone()));
        self.models.get_mut(&id).unwrap().states.push((index, state.clone()));
        self.chunks.take_snapshot(id, index, index * 10, state).unwrap();
        index
    }

    pub fn delete_snapshot(&mut self, id: GroupId, snapshot: u64) {
        let index = self.change_snapshots(id, SnapshotChange::Delete(snapshot));
        self.chunks.delete_snapshot(id, snapshot, index);
    }

    fn change_snapshots(&mut self, id: GroupId, snapshot_change: SnapshotChange) -> u64 {
        let model = self.models.get_mut(&id).unwrap();
        let index = model.last() + 1;
        let (mutations, placed) = (Vec::new(), Vec::new());
        model.entries.push(Entry { index, mutations, placed, snapshot: Some(snapshot_change) });
        index
    }

    pub fn read_snapshot(&mut self, id: GroupId, snapshot: u64, first: u64, count: u32) {
        let bytes = bytes_of(&self.models[&id].blocks_at(snapshot), first, count);
        let token = self.expect(id, first, count, bytes);
        self.chunks.read_kept(id, Kept::Snapshot(snapshot), first, count, token);
        self.collect();
    }

    /// The snapshots on the disk.
    pub fn snapshots(&self, id: GroupId) -> Vec<u64> {
        self.chunks.snapshots(id).iter().map(|snapshot| snapshot.index).collect()
    }

    pub fn checkpoint(&mut self, id: GroupId, state: GroupState) -> u64 {
        let model = self.models.get_mut(&id).unwrap();
        let index = model.last();
        self.chunks.checkpoint(id, index, index * 10, state.clone()).unwrap();
        model.states.push((index, state));
        index
    }

    pub fn numbers(&mut self, count: u64) -> Vec<u64> {
        let numbers = (self.next_number..self.next_number + count).collect();
        self.next_number += count;
        numbers
    }

    /// Starts a read. Its answer is checked when it arrives.
    pub fn read(&mut self, id: GroupId, first: u64, count: u32) -> u64 {
        let bytes = bytes_of(&self.models[&id].blocks, first, count);
        self.read_expecting(id, first, count, bytes)
    }

    fn read_expecting(&mut self, id: GroupId, first: u64, count: u32, bytes: Vec<u8>) -> u64 {
        let token = self.expect(id, first, count, bytes);
        self.chunks.read(id, first, count, token);
        self.collect();
        token
    }

    fn expect(&mut self, group: GroupId, first: u64, count: u32, bytes: Vec<u8>) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        self.expected.insert(token, Expected { group, first, count, bytes });
        token
    }

    pub fn read_frozen(&mut self, id: GroupId, frozen: Frozen, first: u64, count: u32) {
        let bytes = bytes_of(&self.models[&id].blocks_at(frozen.index), first, count);
        let token = self.expect(id, first, count, bytes);
        self.chunks.read_kept(id, Kept::Frozen(frozen.id), first, count, token);
        self.collect();
    }

    /// All changes above an index, queried in parts while other operations continue.
    pub fn changes(&mut self, id: GroupId, kept: Kept, above: u64) -> Changes {
        let mut all = Changes { slots: Vec::new(), next_slot: Some(0) };
        while let Some(from) = all.next_slot {
            self.chunks.changed_since(id, Some(kept), above, from, from);
            self.collect();
            let answer = loop {
                match self.chunks.take_changes().pop() {
                    Some(answer) => break answer,
                    None => self.complete_any(),
                }
            };
            assert_eq!(answer.token, from);
            let part = answer.result.unwrap();
            assert!(part.next_slot.is_none_or(|next| next > from));
            all.slots.extend(part.slots);
            all.next_slot = part.next_slot;
        }
        all
    }

    /// Submits the operations of the chunks, and processes their events.
    pub fn collect(&mut self) {
        let ops = self.chunks.take_ops();
        self.submit(ops);
        // The harness writes payloads immediately, so no write to these slots is in flight.
        let orphans = self.chunks.take_orphans();
        self.chunks.free_slots(orphans);
        for event in self.chunks.take_events() {
            self.on_event(event);
        }
    }

    pub fn submit(&mut self, ops: Vec<DeviceOp>) {
        for op in ops {
            assert!(!op.id().is_wal());
            self.in_flight.push(InFlight { op, later: 0 });
        }
    }

    fn on_event(&mut self, event: StoreEvent) {
        match event {
            StoreEvent::GroupCreated { group, replica } => {
                let model = self.models.get_mut(&group).unwrap();
                assert_eq!(model.replica, replica);
                model.created = true;
            }
            StoreEvent::GroupDeleted { group, replica } => {
                assert_eq!(self.models.remove(&group).unwrap().replica, replica);
            }
            StoreEvent::CheckpointDone { group, index } => {
                let states = &mut self.models.get_mut(&group).unwrap().states;
                states.retain(|(at, _)| *at >= index);
                assert_eq!(states[0].0, index);
                // The previous checkpoint may have the same index.
                if let Some(later) = states.iter().rposition(|(at, _)| *at == index) {
                    states.drain(..later);
                }
                let model = &self.models[&group];
                assert_eq!(self.snapshots(group), model.snapshots_at(index), "as of {index}");
            }
            StoreEvent::CheckpointNeeded { group } => self.requested.push(group),
            StoreEvent::Read { token, result } => {
                let expected = self.expected.remove(&token).expect("one answer per read");
                match result {
                    Ok(bytes) => {
                        let Expected { group, first, count, bytes: requested } = expected;
                        assert!(bytes == requested, "blocks {first}+{count} of {group} have wrong data");
                    }
                    Err(error) => self.failures.push(error),
                }
            }
            StoreEvent::Failed { .. } => self.failed = true,
            StoreEvent::Flushed { .. } => panic!("chunks flush no appends"),
        }
    }

    /// Completes the n-th operation in flight.
    pub fn complete(&mut self, n: usize) {
        let InFlight { op, later } = self.in_flight.remove(n);
        let id = op.id();
        let result = match op {
            DeviceOp::Read { offset, length, .. } => Bytes::from(self.disk.read(offset, length as usize)),
            DeviceOp::Write { offset, data, durable, .. } => {
                self.disk.write(offset, &data, durable);
                for other in &mut self.in_flight {
                    other.later += 1;
                }
                Bytes::new()
            }
            DeviceOp::Flush { .. } => {
                self.disk.flush_all_but(later);
                Bytes::new()
            }
        };
        self.finish(id, result);
    }

    fn finish(&mut self, id: OpId, result: Bytes) {
        self.chunks.on_completion(id, Ok(result));
        self.collect();
    }

    pub fn complete_any(&mut self) {
        if !self.in_flight.is_empty() {
            let n = self.random.index(self.in_flight.len());
            self.complete(n);
        }
    }

    /// Reads the first leaves of every group as they are now.
    pub fn read_start(&mut self) {
        let groups: Vec<GroupId> = self.models.keys().copied().collect();
        for group in groups {
            self.read(group, 0, 256);
            self.read(group, 70_000 - 100, 256);
        }
    }

    /// Completes all operations, in any order.
    pub fn process_pending(&mut self) {
        self.collect();
        while !self.in_flight.is_empty() {
            self.complete_any();
        }
        assert!(self.expected.is_empty(), "every read is answered");
    }

    /// Checks that the running chunks have allocated exactly the places that a new open finds referenced. Requires that
    /// no operation is in flight.
    pub fn check_leaks(&mut self) {
        assert!(self.in_flight.is_empty() && self.chunks.commit.is_none() && self.chunks.commits.is_empty());
        assert!(self.chunks.frees.is_empty() && self.chunks.drops.is_empty() && self.chunks.waiting_cuts.is_empty());
        assert_eq!(self.chunks.check_owners(&self.disk), Ok(()));
        let (mut fresh, found) = Chunks::open(&self.disk, self.region, OpIds::chunks(), self.limits).unwrap();
        for found in &found {
            let entries = self.models[&found.group].entries.iter();
            entries.filter(|entry| entry.index > found.index).for_each(|entry| claim(&mut fresh, entry));
        }
        let mut taken = self.chunks.allocator.named();
        let dead: Vec<Named> =
            self.chunks.groups.values().flat_map(|group| &group.freezes).flat_map(|f| &f.dead).copied().collect();
        for named in dead {
            assert!(taken.remove(&named), "{named:?} is referenced by a frozen map but free");
        }
        assert_eq!(taken, fresh.allocator.named());
        let held = |chunks: &Chunks| chunks.groups.values().map(|group| group.account.held_blocks).collect::<Vec<_>>();
        assert_eq!(held(&self.chunks), held(&fresh), "the running count is that of a start");
        for found in found {
            let snapshots = fresh.snapshots(found.group);
            assert_eq!(snapshots, self.chunks.snapshots(found.group));
            for snapshot in snapshots {
                let blocks = self.models[&found.group].blocks_at(snapshot.index);
                assert_eq!(snapshot.hash, Some(hash_of(&blocks)), "snapshot {}", snapshot.index);
                let kept = fresh.snapshot_state(found.group, snapshot.index);
                assert_eq!(kept, self.chunks.snapshot_state(found.group, snapshot.index));
                let taken = self.models[&found.group].entries.iter().find(|entry| entry.index == snapshot.index);
                let Some(SnapshotChange::Take(state)) = taken.and_then(|entry| entry.snapshot.as_ref()) else {
                    panic!("never taken")
                };
                assert_eq!(kept, Some((state.position.clone(), state.state.clone())));
                let slots: BTreeSet<u64> = blocks.keys().map(|block| block / 16).collect();
                assert_eq!(snapshot.allocated_bytes, Some(slots.len() as u64 * 65536));
            }
            if let Some(hash) = found.map_hash {
                assert_eq!(hash, hash_of(&self.models[&found.group].blocks_at(found.index)));
                assert_eq!(self.chunks.map_hash(found.group), Some((found.index, hash)));
            }
        }
    }
}
