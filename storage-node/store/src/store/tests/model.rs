//! A simple model of the store: the expected log of every group after each of its appends, and the expected content of
//! its blocks.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_types::change::Checksums;
use holdfast_types::id::{ClusterId, DiskId, GroupId, NodeId, ReplicaId, VolumeId};

use crate::chunk::Kept;
use crate::device::memory::MemoryDevice;
use crate::device::{BLOCK_BYTES, Device};
use crate::group::{
    Append, AppendError, GroupState, Mutation, OUT_OF_PLACE_BYTES_MIN, PayloadAt, Record, RecoveredGroup, StoreEvent,
};
use crate::ops::{DeviceOp, OpId};
use crate::store::Store;
use crate::store::tests::misread::{Fault, Misread};
use crate::superblock::FormatOptions;

/// The log of one group after a number of appends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    pub records: Vec<Record>,
    pub hard_state: u64,
}

/// The state in which a group was recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveredAs {
    /// The last append that is at least partly present.
    pub append: usize,
    /// Index of the last record.
    pub last: u64,
    pub checkpoint: u64,
}

/// Number of blocks that runs write to: few slots, so that payloads overlap in them.
const BLOCKS: u32 = 96;

/// The expected state of one group.
#[derive(Clone, Debug)]
pub struct GroupModel {
    /// The log after each append, by the sequence of the append.
    pub states: Vec<Log>,
    /// The highest sequence that was reported as flushed.
    pub flushed: usize,
    /// The highest index that was reported as checkpointed; `checkpoints` counts these reports.
    pub checkpointed: u64,
    checkpoints: u64,
    pub released: u64,
    /// Index of the last record applied to the running store.
    applied: u64,
    /// Index of each snapshot, with the index of its deletion.
    snapshots: BTreeMap<u64, Option<u64>>,
}

pub fn group(number: u8) -> GroupId {
    GroupId::first(VolumeId::from_bytes([number; 16]).unwrap())
}

pub fn replica(number: u8) -> ReplicaId {
    ReplicaId::from_bytes([number; 16]).unwrap()
}

pub fn options() -> FormatOptions {
    let cluster = ClusterId::from_bytes([1; 16]).unwrap();
    let node = NodeId::from_bytes([2; 16]).unwrap();
    let disk = DiskId::from_bytes([3; 16]).unwrap();
    FormatOptions {
        wal_segment_bytes: 64 << 10,
        wal_segments: 4,
        groups_max: 4,
        ..FormatOptions::new(cluster, node, disk)
    }
}

fn hard_state(number: u64) -> Bytes {
    number.to_le_bytes().to_vec().into()
}

/// A payload of which no block equals any other block of the run.
fn payload(number: u64, blocks: usize) -> Bytes {
    let block = |block: u64| [number, block].map(u64::to_le_bytes).concat().repeat(BLOCK_BYTES / 16);
    (0..blocks as u64).flat_map(block).collect::<Vec<u8>>().into()
}

fn mutation(record: &Record) -> Mutation {
    let PayloadAt { first_block, checksums } = record.at.clone().expect("the model's records have a place");
    Mutation::Write { first_block, data: record.payload.clone(), checksums }
}

/// The content of the blocks after the records up to `index`.
fn blocks_at(log: &Log, index: u64) -> Vec<u8> {
    let mut blocks = vec![0; BLOCKS as usize * BLOCK_BYTES];
    for record in log.records.iter().filter(|record| record.index <= index && !record.payload.is_empty()) {
        let at = record.at.as_ref().expect("the model's records have a place");
        let start = at.first_block as usize * BLOCK_BYTES;
        blocks[start..start + record.payload.len()].copy_from_slice(&record.payload);
    }
    blocks
}

fn state(number: u64) -> GroupState {
    GroupState { hard_state: hard_state(number), position: Bytes::new(), state: Bytes::new() }
}

/// A store, its disk, and the model of what the store should contain.
pub struct Run {
    pub device: MemoryDevice,
    store: Store,
    in_flight: Vec<DeviceOp>,
    pub groups: BTreeMap<u8, GroupModel>,
    /// Rises over the whole run, and makes every record and hard state unique.
    counter: u64,
}

impl Run {
    pub fn new(groups: u8) -> Run {
        Self::on(MemoryDevice::new(8 << 20), groups)
    }

    pub fn on(device: MemoryDevice, groups: u8) -> Run {
        Store::format(&device, &options()).unwrap();
        let (store, _) = Store::open(&device).unwrap();
        let mut run = Run { device, store, in_flight: Vec::new(), groups: BTreeMap::new(), counter: 0 };
        for number in 1..=groups {
            run.store.create_group(group(number), replica(number), state(0)).unwrap();
            while run.step(|_| {}) {}
            let model = GroupModel {
                states: vec![Log::default()],
                flushed: 0,
                checkpointed: 0,
                checkpoints: 0,
                released: 0,
                applied: 0,
                snapshots: BTreeMap::new(),
            };
            run.groups.insert(number, model);
        }
        run
    }

    /// Appends `payloads.len()` records, each with a payload of that many blocks, at varying places. Payloads of at
    /// least a slot's length cover a whole slot.
    pub fn append(&mut self, number: u8, truncated: u64, with_hard_state: bool, payloads: &[usize]) -> bool {
        let place = |blocks: usize| match blocks {
            16.. => (self.counter % 3 * 16 + 16).saturating_sub(blocks as u64 % 16 / 2),
            _ => self.counter * 5 % 48,
        };
        let payloads: Vec<(u64, usize)> = payloads.iter().map(|blocks| (place(*blocks), *blocks)).collect();
        self.append_at(number, truncated, with_hard_state, &payloads)
    }

    /// Appends records, each with its first block and its number of blocks. Before that, truncates the last `truncated`
    /// records, except those at or below the checkpoint.
    pub fn append_at(&mut self, number: u8, truncated: u64, with_hard_state: bool, payloads: &[(u64, usize)]) -> bool {
        self.counter += 1;
        let model = self.groups.get_mut(&number).unwrap();
        let mut log = model.states.last().unwrap().clone();
        let last = log.records.last().map_or(0, |record| record.index);
        let from = (last + 1).saturating_sub(truncated).max(model.checkpointed + 1);
        let truncate_from = (from <= last).then_some(from);
        log.records.retain(|record| record.index < from.max(1));
        let next = from.min(last + 1);
        let mut records = Vec::new();
        for (index, (first_block, blocks)) in (next..).zip(payloads.iter().copied()) {
            let header = Bytes::from(format!("{number}.{index}.{}", self.counter));
            let payload = payload(self.counter << 8 | index, blocks);
            let checksums: Checksums = payload.chunks(BLOCK_BYTES).map(holdfast_types::block::checksum).collect();
            records.push(Record {
                index,
                header,
                payload,
                at: Some(PayloadAt { first_block, checksums }),
                footprint: Default::default(),
            });
        }
        log.records.extend(records.iter().cloned());
        let hard_state = with_hard_state.then(|| hard_state(self.counter));
        if with_hard_state {
            log.hard_state = self.counter;
        }
        let sequence = model.states.len() as u64;
        match self.store.append(Append { group: group(number), sequence, term: 1, hard_state, truncate_from, records })
        {
            Ok(()) => {
                model.states.push(log);
                true
            }
            Err(AppendError::Full | AppendError::NoSpace | AppendError::TooLarge { .. }) => false,
            Err(error) => panic!("{error}"),
        }
    }

    /// Applies and checkpoints all flushed records, and releases all but the last `kept` records below the checkpoint.
    pub fn checkpoint(&mut self, number: u8, kept: u64) {
        self.checkpoint_observed(number, kept, |_| {});
    }

    pub fn checkpoint_observed(&mut self, number: u8, kept: u64, observe: impl FnMut(&Run)) {
        self.write_back_observed(number, kept, false, observe);
    }

    /// As a checkpoint, and takes a snapshot.
    pub fn snapshot_observed(&mut self, number: u8, observe: impl FnMut(&Run)) {
        self.write_back_observed(number, 0, true, observe);
    }

    /// Deletes the `n`th snapshot as of the last flushed record; it takes effect with the next checkpoint above that.
    pub fn delete_snapshot(&mut self, number: u8, n: usize) {
        let model = self.groups.get_mut(&number).unwrap();
        let index = model.states[model.flushed].records.last().map_or(0, |record| record.index);
        let Some((snapshot, deleted)) = model.snapshots.iter_mut().filter(|(_, deleted)| deleted.is_none()).nth(n)
        else {
            return;
        };
        if index > model.checkpointed {
            *deleted = Some(index);
            self.store.delete_snapshot(group(number), *snapshot, index);
        }
    }

    fn write_back_observed(&mut self, number: u8, kept: u64, snapshot: bool, mut observe: impl FnMut(&Run)) {
        let model = self.groups.get_mut(&number).unwrap();
        let flushed = &model.states[model.flushed];
        let index = flushed.records.last().map_or(0, |record| record.index);
        // Records that a later append truncates were not committed.
        let stays = model.states[model.flushed..].iter().all(|log| log.records.starts_with(&flushed.records));
        if !stays || index <= model.checkpointed {
            return;
        }
        let newest = model.states.last().unwrap().hard_state;
        for record in flushed.records.iter().filter(|record| record.index > model.applied) {
            let mutations = if record.payload.is_empty() { Vec::new() } else { vec![mutation(record)] };
            self.store.apply(group(number), record.index, mutations);
        }
        model.applied = index;
        if snapshot {
            model.snapshots.insert(index, None);
            self.store.take_snapshot(group(number), index, state(newest)).unwrap();
        }
        if snapshot || self.store.checkpoint(group(number), index, state(newest)).is_ok() {
            model.released = model.released.max(index.saturating_sub(kept));
            while self.groups[&number].checkpointed < index {
                assert!(self.step(&mut observe), "a checkpoint completes");
            }
            self.store.release(group(number), index.saturating_sub(kept));
        }
    }

    /// A checkpoint of a group that does not know whether the records after its last checkpoint are committed.
    pub fn checkpoint_again(&mut self, number: u8, mut observe: impl FnMut(&Run)) {
        let model = &self.groups[&number];
        let (index, before, newest) = (model.applied, model.checkpoints, model.states.last().unwrap().hard_state);
        self.store.checkpoint(group(number), index, state(newest)).unwrap();
        while self.groups[&number].checkpoints == before {
            assert!(self.step(&mut observe), "a checkpoint completes");
        }
        self.store.release(group(number), index);
    }

    pub fn slots_free(&self) -> u64 {
        let usage = self.store.usage();
        (usage.data_total - usage.data_used) / (64 << 10)
    }

    pub fn idle(&mut self) {
        if self.store.wants_idle() {
            self.store.on_idle();
        }
    }

    /// Performs one operation; `observe` sees the disk after each write and each flush. False: there was no operation.
    pub fn step(&mut self, mut observe: impl FnMut(&Run)) -> bool {
        self.in_flight.extend(self.store.take_ops());
        if self.in_flight.is_empty() {
            self.take_events();
            return false;
        }
        let op = self.in_flight.remove(0);
        let id = op.id();
        match op {
            DeviceOp::Read { offset, length, .. } => {
                let mut buffer = vec![0; length as usize];
                self.device.read_at(offset, &mut buffer).unwrap();
                return self.complete(id, buffer.into(), observe);
            }
            DeviceOp::Write { offset, data, durable, .. } => {
                self.take_events();
                self.device.write_at(offset, &data).unwrap();
                if durable {
                    // Between the two, the write has started and may be torn.
                    observe(self);
                    self.device.write_durable_at(offset, &data).unwrap();
                }
            }
            DeviceOp::Flush { .. } => self.device.flush().unwrap(),
        }
        self.complete(id, Bytes::new(), observe)
    }

    /// Pending writes reach the disk, but neither become durable nor complete. A crash must follow.
    pub fn begin_step(&mut self) {
        self.in_flight.extend(self.store.take_ops());
        self.take_events();
        for op in self.in_flight.drain(..) {
            if let DeviceOp::Write { offset, data, .. } = op {
                self.device.write_at(offset, &data).unwrap();
            }
        }
    }

    /// Calls `observe` only after the completion. The disk is the same as before it, and must then contain at least
    /// what it had to contain before.
    fn complete(&mut self, id: OpId, result: Bytes, mut observe: impl FnMut(&Run)) -> bool {
        self.store.on_completion(id, Ok(result));
        self.take_events();
        observe(self);
        true
    }

    fn take_events(&mut self) {
        for event in self.store.take_events() {
            let number = |group: GroupId| group.volume.to_bytes()[0];
            match event {
                StoreEvent::Flushed { group, sequence } => {
                    let model = self.groups.get_mut(&number(group)).unwrap();
                    assert!(sequence as usize > model.flushed, "flushes are reported once and in order");
                    model.flushed = sequence as usize;
                }
                StoreEvent::CheckpointDone { group, index } => {
                    let model = self.groups.get_mut(&number(group)).unwrap();
                    model.checkpointed = index;
                    model.checkpoints += 1;
                }
                StoreEvent::Failed { reason } => panic!("{reason}"),
                _ => {}
            }
        }
    }

    /// Opens `device` as a crash left it. Returns the state in which every group was recovered, or what is wrong.
    pub fn recover(&self, device: &dyn Device) -> Result<(Store, BTreeMap<u8, RecoveredAs>), String> {
        self.recover_from(device, false)
    }

    /// `rotten`: records below checkpoints, which are kept only for other replicas, may be missing.
    fn recover_from(&self, device: &dyn Device, rotten: bool) -> Result<(Store, BTreeMap<u8, RecoveredAs>), String> {
        let (store, recovered) = Store::open(device).map_err(|error| format!("failed to open the disk: {error}"))?;
        let mut recovered_as = BTreeMap::new();
        for (number, model) in &self.groups {
            let found = recovered.iter().find(|found| found.group == group(*number));
            let found = found.ok_or_else(|| format!("group {number} is missing"))?;
            if let Some(damage) = &found.damage {
                // A test without bit rot prints this when it fails.
                println!(
                    "group {number}: {damage:?}, checkpoint {}, {} records",
                    found.checkpoint_index,
                    found.records.len()
                );
            } else {
                let found_as = model.check(found, rotten).map_err(|reason| format!("group {number}: {reason}"))?;
                recovered_as.insert(*number, found_as);
            }
        }
        Ok((store, recovered_as))
    }

    /// One sector of the log or of a payload cannot be read at one start, and can be read at the next. The groups that
    /// lost something by it are reported as damaged at both starts, and the others lose nothing. Returns the number of
    /// damaged groups.
    pub fn misread(&self, disk: &MemoryDevice, seed: u64) -> Result<usize, String> {
        let wal = self.store.superblock().wal;
        let mut block = [0; BLOCK_BYTES];
        let mut is_used = |at: &u64| {
            disk.read_at(*at, &mut block).unwrap();
            block != [0; BLOCK_BYTES]
        };
        let used: Vec<u64> = (wal.start..disk.len().unwrap()).step_by(BLOCK_BYTES).filter(&mut is_used).collect();
        let at = used[(seed % used.len() as u64) as usize];
        let (mut store, recovered_as) = self
            .recover_from(&Misread { disk: disk.clone(), at, fault: Fault::Unreadable }, true)
            .map_err(|error| format!("byte {at} is unreadable: {error}"))?;
        // The other groups continue their logs.
        let mut last = BTreeMap::new();
        for number in recovered_as.keys() {
            let index = store.last_appended(group(*number)).unwrap() + 1;
            let (header, payload) = (Bytes::from_static(b"after"), Bytes::from(vec![7; BLOCK_BYTES]));
            let records = vec![Record { index, header, payload, at: None, footprint: Default::default() }];
            let append =
                Append { group: group(*number), sequence: 1, term: 1, hard_state: None, truncate_from: None, records };
            if store.append(append.clone()).is_ok() {
                last.insert(*number, append.records);
            }
        }
        perform(&mut store, disk);
        while store.wants_idle() {
            store.on_idle();
            perform(&mut store, disk);
        }
        disk.crash(|_, _| false);
        let (_, again) = Store::open(disk).map_err(|error| format!("the second open fails: {error}"))?;
        for number in self.groups.keys() {
            let found = again.iter().find(|found| found.group == group(*number)).ok_or("a group is missing")?;
            if found.damage.is_some() == recovered_as.contains_key(number) {
                let text = format!("group {number}, byte {at}: damage {:?} at the second start", found.damage);
                return Err(text);
            }
            if let Some(records) = last.get(number)
                && !found.records.ends_with(records)
            {
                return Err(format!("group {number}, byte {at}: the last record is missing"));
            }
        }
        Ok(self.groups.len() - recovered_as.len())
    }

    /// Applies the recovered records, as the owner of the groups would, and reads all their blocks.
    pub fn check_blocks(
        &self,
        store: &mut Store,
        device: &dyn Device,
        recovered_as: &BTreeMap<u8, RecoveredAs>,
    ) -> Result<(), String> {
        for (number, recovered_as) in recovered_as {
            let model = &self.groups[number];
            let log = &model.states[recovered_as.append];
            let above = log
                .records
                .iter()
                .filter(|record| (recovered_as.checkpoint + 1..=recovered_as.last).contains(&record.index));
            for record in above.filter(|record| !record.payload.is_empty()) {
                store.apply(group(*number), record.index, vec![mutation(record)]);
            }
            let found: Vec<u64> = store.snapshots(group(*number)).iter().map(|snapshot| snapshot.index).collect();
            let at = recovered_as.checkpoint;
            let kept =
                model.snapshots.iter().filter(|(taken, deleted)| **taken <= at && deleted.is_none_or(|d| d > at));
            let expected: Vec<u64> = kept.map(|(taken, _)| *taken).collect();
            if found != expected {
                return Err(format!(
                    "group {number} has the snapshots {found:?} instead of {expected:?} after {recovered_as:?}"
                ));
            }
            for index in found.into_iter().map(Some).chain([None]) {
                match index {
                    Some(index) => store.read_kept(group(*number), Kept::Snapshot(index), 0, BLOCKS, 1),
                    None => store.read(group(*number), 0, BLOCKS, 1),
                }
                let answer = loop {
                    for op in store.take_ops() {
                        let DeviceOp::Read { id, offset, length, .. } = op else {
                            panic!("{op:?} while nothing changes")
                        };
                        let mut buffer = vec![0; length as usize];
                        device.read_at(offset, &mut buffer).unwrap();
                        store.on_completion(id, Ok(buffer.into()));
                    }
                    let answered =
                        |event| if let StoreEvent::Read { result, .. } = event { Some(result) } else { None };
                    if let Some(result) = store.take_events().into_iter().find_map(answered) {
                        break result;
                    }
                };
                match answer {
                    Ok(blocks) if blocks == blocks_at(log, index.unwrap_or(recovered_as.last)) => {}
                    Ok(_) => {
                        return Err(format!("group {number} has wrong blocks at {index:?} after {recovered_as:?}"));
                    }
                    Err(error) => {
                        return Err(format!(
                            "group {number} cannot be read at {index:?} after {recovered_as:?}: {error}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Continues with the disk that a crash left.
    pub fn restart(&mut self, device: MemoryDevice) -> Result<(), String> {
        let inspected = device.fork();
        let (mut store, recovered_as) = self.recover(&inspected)?;
        self.check_blocks(&mut store, &inspected, &recovered_as)?;
        let (store, recovered_as) = self.recover(&device)?;
        if recovered_as.len() != self.groups.len() {
            return Err("damage after a crash without bit rot".to_owned());
        }
        for (number, RecoveredAs { append, last, checkpoint }) in recovered_as {
            let model = self.groups.get_mut(&number).unwrap();
            // Sequences start again, and the model forgets records that the crash took.
            let mut log = model.states[append].clone();
            log.records.retain(|record| record.index <= last);
            model.states = vec![log];
            model.flushed = 0;
            model.applied = checkpoint;
            // Snapshots above the checkpoint are not taken or deleted again here, although the log has their records.
            model.snapshots.retain(|taken, _| *taken <= checkpoint);
            model.snapshots.values_mut().for_each(|deleted| *deleted = deleted.filter(|at| *at <= checkpoint));
        }
        self.device = device;
        self.store = store;
        self.in_flight.clear();
        for (number, model) in &mut self.groups {
            let last = model.states[0].records.last().map_or(0, |record| record.index);
            let appended = self.store.last_appended(group(*number));
            if appended != Some(last) {
                return Err(format!("group {number} continues {appended:?}, not {last}"));
            }
        }
        Ok(())
    }
}

/// Performs all operations that the store requests.
fn perform(store: &mut Store, device: &MemoryDevice) {
    loop {
        let ops = store.take_ops();
        if ops.is_empty() {
            return;
        }
        for op in ops {
            let id = op.id();
            let mut read = Bytes::new();
            match op {
                DeviceOp::Read { offset, length, .. } => {
                    let mut buffer = vec![0; length as usize];
                    device.read_at(offset, &mut buffer).unwrap();
                    read = buffer.into();
                }
                DeviceOp::Write { offset, data, durable: true, .. } => {
                    device.write_durable_at(offset, &data).unwrap();
                }
                DeviceOp::Write { offset, data, .. } => device.write_at(offset, &data).unwrap(),
                DeviceOp::Flush { .. } => device.flush().unwrap(),
            }
            store.on_completion(id, Ok(read));
        }
    }
}

impl GroupModel {
    /// Returns the append after which the group had the state `found`. That append must not precede the last one that
    /// was reported as flushed. If it was not flushed, its last records may be missing, starting with one whose payload
    /// is not in the log.
    fn check(&self, found: &RecoveredGroup, rotten: bool) -> Result<RecoveredAs, String> {
        if found.checkpoint_index < self.checkpointed {
            return Err(format!("checkpoint {} after {}", found.checkpoint_index, self.checkpointed));
        }
        let number = |bytes: &Bytes| u64::from_le_bytes(bytes[..].try_into().unwrap());
        let checkpointed = number(&found.checkpoint.hard_state);
        let newest = found.hard_state.as_ref().map_or(checkpointed, number);
        let flushed = &self.states[self.flushed].records;
        let same = |a: &Record, b: &Record| (a.index, &a.header, &a.payload) == (b.index, &b.header, &b.payload);
        let found_last = found.records.last().map_or(found.checkpoint_index, |record| record.index);
        let matches = |log: &Log| {
            let first = found.records.first().map_or(found.checkpoint_index + 1, |record| record.index);
            let last = log.records.last().map_or(0, |record| record.index);
            let (kept, torn): (Vec<&Record>, Vec<&Record>) =
                log.records.iter().filter(|record| record.index >= first).partition(|r| r.index <= found_last);
            let flushed_and_kept = flushed.iter().zip(&log.records).take_while(|(a, b)| same(a, b)).count() as u64;
            let is_tear = torn.first().is_none_or(|r| r.index > flushed_and_kept && is_long(r));
            let hard_state_fits = newest == log.hard_state || newest == checkpointed && newest >= log.hard_state;
            // Below the checkpoint slots are reused. A record whose payload is lost there is left out together with the
            // records before it.
            let given_away = |index| log.records.iter().any(|record| record.index == index && is_long(record));
            let reaches_down = rotten
                || first <= self.released + 1
                || given_away(first - 1)
                || found.records.is_empty() && last <= self.released;
            kept.len() == found.records.len()
                && kept.iter().zip(&found.records).all(|(a, b)| same(a, b))
                && is_tear
                && first <= found.checkpoint_index + 1
                && found.checkpoint_index <= last
                && reaches_down
                && hard_state_fits
        };
        let recovered_as = (self.flushed..self.states.len()).rev().find(|append| matches(&self.states[*append]));
        let recovered_as =
            recovered_as.map(|append| RecoveredAs { append, last: found_last, checkpoint: found.checkpoint_index });
        recovered_as.ok_or_else(|| {
            let indexes: Vec<u64> = found.records.iter().map(|record| record.index).collect();
            let flushed = &self.states[self.flushed];
            format!(
                "records {indexes:?}, hard state {newest}, checkpoint {} after records to {:?}, hard state {}, were flushed",
                found.checkpoint_index,
                flushed.records.last().map(|record| record.index),
                flushed.hard_state,
            )
        })
    }
}

/// Whether the payload is stored outside the log; it covers a whole slot then.
fn is_long(record: &Record) -> bool {
    record.payload.len() >= OUT_OF_PLACE_BYTES_MIN
}
