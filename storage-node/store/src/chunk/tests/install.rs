//! Deltas between two groups with one log: whatever the receiver had, and wherever it lost power, it ends up equal to
//! the sender.

use std::assert_matches;
use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_testkit_random::Prng;

use crate::chunk::tests::harness::{
    Entry, Fixture, SnapshotChange, bytes_of, group, hash_of, replica, state, write, zero,
};
use crate::chunk::{Kept, RepairEvent, SlotChange};
use crate::device::BLOCK_BYTES;
use crate::group::{InstallError, InstalledSlot, Mutation, ReadError, StoreError};
use crate::ops::DeviceOp;

const SLOTS: u64 = 400;

/// As `log`, with three snapshots, of which the first is deleted.
fn log_with_snapshots(seed: u64) -> Vec<Entry> {
    let mut log = log(seed, 45);
    for (index, snapshot_change) in [
        (12, SnapshotChange::Take(state(12, 9000))),
        (25, SnapshotChange::Take(state(25, 9000))),
        (32, SnapshotChange::Delete(12)),
        (40, SnapshotChange::Take(state(40, 9000))),
    ] {
        let entry = &mut log[index - 1];
        (entry.mutations, entry.snapshot) = (Vec::new(), Some(snapshot_change));
    }
    log
}

/// A log of writes and discards, a few of them in blocks for which the map has to grow.
fn log(seed: u64, entries: u64) -> Vec<Entry> {
    let mut random = Prng::new(seed);
    let mutation = |n: u64, random: &mut Prng| -> Mutation {
        let first = if random.percent(8) { (1 << 20) + random.below(40) } else { random.below(400) };
        match random.below(4) {
            0 => zero(first, 1 + random.below(60)),
            _ => {
                let count = 1 + random.below(20);
                write(first, &(0..count).map(|i| n * 100 + i + 1).collect::<Vec<_>>())
            }
        }
    };
    (1..=entries)
        .map(|index| Entry { index, mutations: vec![mutation(index, &mut random)], placed: Vec::new(), snapshot: None })
        .collect()
}

/// A group that has applied the log up to `to`, with a checkpoint there and others before it.
fn fixture(seed: u64, log: &[Entry], to: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, SLOTS);
    fixture.create(group(0), replica(1), state(1, 10));
    fixture.process_pending();
    for entry in log.iter().take_while(|entry| entry.index <= to) {
        match &entry.snapshot {
            None => drop(fixture.apply(group(0), entry.mutations.clone())),
            Some(SnapshotChange::Take(state)) => drop(fixture.take_snapshot(group(0), state.clone())),
            Some(SnapshotChange::Delete(snapshot)) => fixture.delete_snapshot(group(0), *snapshot),
        }
        fixture.process_pending();
        if fixture.random.percent(15) {
            fixture.checkpoint(group(0), state(entry.index, 10));
            fixture.process_pending();
        }
    }
    fixture.checkpoint(group(0), state(to, 5000));
    fixture.process_pending();
    fixture
}

struct Delta {
    index: u64,
    hash: u128,
    slots: Vec<InstalledSlot>,
    /// The snapshots of the state at the index.
    snapshots: Vec<u64>,
}

/// The changes above `above` that a sender with the log up to `index` reports.
fn delta(log: &[Entry], index: u64, above: u64) -> Delta {
    let mut sender = fixture(77 + index, log, index);
    let frozen = sender.chunks.freeze(group(0)).unwrap();
    let blocks = sender.models[&group(0)].blocks_at(index);
    let changes = sender.changes(group(0), Kept::Frozen(frozen.id), above);
    let slots = changes.slots.into_iter().map(|SlotChange { slot, index, present }| {
        let bytes = bytes_of(&blocks, slot * 16, 16);
        let present_blocks = (0..16).filter(|block| present & (1 << block) != 0);
        let data: Vec<u8> =
            present_blocks.flat_map(|block| bytes[block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES].to_vec()).collect();
        let checksums = data.chunks(BLOCK_BYTES).map(holdfast_types::block::checksum).collect();
        InstalledSlot { slot, index, present, data: Bytes::from(data), checksums }
    });
    let snapshots = sender.models[&group(0)].snapshots_at(index);
    Delta { index, hash: frozen.hash.unwrap(), slots: slots.collect(), snapshots }
}

impl Fixture {
    fn own(&mut self, above: u64) -> BTreeMap<u64, u64> {
        let mut own = BTreeMap::new();
        let mut from = Some(0);
        while let Some(slot) = from {
            self.chunks.changed_since(group(0), None, above, slot, 0);
            self.collect();
            let answer = loop {
                match self.chunks.take_changes().pop() {
                    Some(answer) => break answer.result.unwrap(),
                    None => self.complete_any(),
                }
            };
            own.extend(answer.slots.into_iter().map(|change| (change.slot, change.index)));
            from = answer.next_slot;
        }
        own
    }

    /// Begins a commit of the installed slots.
    fn commit_install(&mut self) {
        let index = self.chunks.checkpoint_index(group(0)).unwrap();
        let model = self.models.get_mut(&group(0)).unwrap();
        let last = model.states.last().unwrap().clone();
        model.states.push(last);
        let hard_state = state(index, 0).hard_state;
        self.chunks.commit_install(group(0), index * 10, hard_state).unwrap();
        self.collect();
    }

    /// Begins to finish the install. From then on the group is checked as any other with this log.
    fn finish_install(&mut self, delta: &Delta, log: &[Entry]) -> Result<(), InstallError> {
        let end = state(delta.index, 9000);
        self.chunks.finish_install(
            group(0),
            delta.index,
            delta.index * 10,
            end.clone(),
            delta.hash,
            &delta.snapshots,
        )?;
        let model = self.models.get_mut(&group(0)).unwrap();
        model.states.push((delta.index, end));
        model.entries = log.iter().take_while(|entry| entry.index <= delta.index).cloned().collect();
        model.blocks = model.blocks_at(delta.index);
        self.collect();
        Ok(())
    }

    /// Installs the slots that differ, in parts of `part` slots, until `completions` operations have completed. Returns
    /// how many slots differed, and whether the install is done.
    fn install(&mut self, delta: &Delta, log: &[Entry], part: usize, mut completions: u64) -> (usize, bool) {
        let own = self.own(0);
        let differing: Vec<_> = delta.slots.iter().filter(|slot| own.get(&slot.slot) != Some(&slot.index)).collect();
        let mut process_pending = |fixture: &mut Fixture| {
            fixture.collect();
            while !fixture.in_flight.is_empty() && completions > 0 {
                fixture.complete_any();
                completions -= 1;
            }
            fixture.in_flight.is_empty() && completions > 0
        };
        for slots in differing.chunks(part) {
            for slot in slots {
                self.chunks.install(group(0), delta.index, (*slot).clone()).unwrap();
            }
            self.commit_install();
            if !process_pending(self) {
                return (differing.len(), false);
            }
        }
        self.finish_install(delta, log).unwrap();
        (differing.len(), process_pending(self))
    }
}

#[test]
fn a_delta_makes_the_receiver_equal_and_copies_only_what_differs() {
    deltas_between_any_two_indexes();
}

/// The map grows by a level between two parts, and the later part does not change the former root.
#[test]
fn a_map_that_was_installed_in_parts_lists_every_slot() {
    let write_at =
        |index, first| Entry { index, mutations: vec![write(first, &[index])], placed: Vec::new(), snapshot: None };
    let log = [write_at(1, 0), write_at(2, 300), write_at(3, 1 << 20)];
    let (mut receiver, delta) = (fixture(1, &log, 0), delta(&log, 3, 0));
    assert_eq!(receiver.install(&delta, &log, 1, u64::MAX), (3, true));
    assert_eq!(receiver.own(0).into_values().collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(receiver.own(1).into_values().collect::<Vec<_>>(), [2, 3]);
}

/// Discarded data would reappear from the receiver's own copy.
#[cfg(debug_assertions)]
#[test]
fn a_planted_tombstone_that_is_dropped_early_is_found() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    must_find(bugs::TOMBSTONE_DROPPED_EARLY, deltas_between_any_two_indexes);
}

fn deltas_between_any_two_indexes() {
    for seed in 0..20 {
        let log = log(seed, 60);
        let (base, index) = (Prng::new(seed).below(40), 45);
        let mut receiver = fixture(seed, &log, base);
        let delta = delta(&log, index, base);
        let (copied, done) = receiver.install(&delta, &log, 5, u64::MAX);
        assert!(done && copied == delta.slots.len(), "a receiver at its base needs every slot");
        let blocks = receiver.models[&group(0)].blocks_at(index);
        assert_eq!(receiver.chunks.map_hash(group(0)), Some((index, hash_of(&blocks))));
        for first in (0..640).step_by(64) {
            receiver.read(group(0), first, 64);
        }
        receiver.process_pending();
        receiver.check_leaks();
        // The group continues as any other: the rest of the log, a checkpoint, a crash.
        for entry in &log[index as usize..] {
            receiver.apply(group(0), entry.mutations.clone());
        }
        receiver.checkpoint(group(0), state(60, 0));
        receiver.crash();
        receiver.process_pending();
        receiver.check_leaks();
        assert_eq!(receiver.failures, []);
    }
}

#[test]
fn deltas_to_each_snapshot_and_then_to_the_end_copy_the_snapshots() {
    for seed in 0..10 {
        let log = log_with_snapshots(seed);
        // As in a rebuild of a replica that has everything up to 12, or nothing.
        let base = if seed % 2 == 0 { 3 } else { 14 };
        let mut receiver = fixture(seed, &log, base);
        for index in [12, 25, 40, 43].into_iter().filter(|index| *index > base) {
            let delta = delta(&log, index, receiver.models[&group(0)].last());
            assert!(receiver.install(&delta, &log, 5, u64::MAX).1);
            assert_eq!(receiver.snapshots(group(0)), delta.snapshots, "as of {index}");
            for snapshot in delta.snapshots {
                receiver.read_snapshot(group(0), snapshot, 0, 256);
                receiver.read_snapshot(group(0), snapshot, 256, 256);
            }
            receiver.process_pending();
            receiver.check_leaks();
            receiver.crash();
            receiver.process_pending();
            receiver.check_leaks();
        }
        assert_eq!(receiver.snapshots(group(0)), [25, 40]);
        assert_eq!(receiver.failures, []);
    }
}

/// The sender has deleted the older snapshots, and its next state does not list them.
#[test]
fn missing_older_snapshots_do_not_block_one_that_is_installed_twice() {
    let mut log = log_with_snapshots(2);
    (log[11].snapshot, log[31].snapshot) = (None, None);
    let mut receiver = fixture(2, &log, 3);
    let mut first = delta(&log, 25, 3);
    first.snapshots = vec![12, 25];
    assert!(receiver.install(&first, &log, 5, u64::MAX).1);
    assert_eq!(receiver.snapshots(group(0)), [25]);
    let next = delta(&log, 43, 25);
    for slot in &next.slots[..2] {
        receiver.chunks.install(group(0), 43, slot.clone()).unwrap();
    }
    receiver.commit_install();
    receiver.process_pending();
    let mut again = delta(&log, 25, 0);
    again.snapshots = vec![12, 25];
    let known: BTreeMap<u64, u64> = again.slots.iter().map(|slot| (slot.slot, slot.index)).collect();
    for slot in receiver.own(0).into_keys().filter(|slot| !known.contains_key(slot)) {
        let removed = InstalledSlot { slot, index: 0, present: 0, data: Bytes::new(), checksums: [].into() };
        receiver.chunks.install(group(0), 43, removed).unwrap();
    }
    assert!(receiver.install(&again, &log, 5, u64::MAX).1);
    assert_eq!(receiver.snapshots(group(0)), [25]);
    receiver.check_leaks();
}

#[test]
fn an_install_that_lacks_a_snapshot_of_the_state_is_refused() {
    let log = log_with_snapshots(1);
    let mut receiver = fixture(1, &log, 3);
    let delta = delta(&log, 43, 3);
    for slot in &delta.slots {
        receiver.chunks.install(group(0), 43, slot.clone()).unwrap();
    }
    receiver.commit_install();
    receiver.process_pending();
    assert_eq!(receiver.finish_install(&delta, &log), Err(InstallError::Snapshots { first: 25, count: 2 }));
}

#[test]
fn reads_of_a_slot_are_refused_until_the_install_is_finished() {
    let log = log(4, 40);
    let mut receiver = fixture(4, &log, 20);
    let delta = delta(&log, 40, 20);
    for slot in &delta.slots {
        receiver.chunks.install(group(0), 40, slot.clone()).unwrap();
    }
    receiver.commit_install();
    receiver.process_pending();
    receiver.finish_install(&delta, &log).unwrap();
    // The caller knows only the log that it has applied.
    let mut read = |token| {
        receiver.chunks.read_slot(group(0), None, 0, 20, token);
        receiver.process_pending();
        let mut events = receiver.chunks.take_repair_events().into_iter();
        events.find_map(|event| match event {
            RepairEvent::SlotRead { token: found, result } if found == token => Some(result.map(|copy| copy.index)),
            _ => None,
        })
    };
    assert_eq!(read(1), Some(Err(ReadError::Installing)));
    assert_eq!(read(2), Some(Ok(40)));
}

#[test]
fn a_group_without_space_for_a_delta_continues_with_its_log() {
    let log = log(3, 40);
    let mut receiver = fixture(3, &log, 20);
    let delta = delta(&log, 40, 20);
    let slot = delta.slots.iter().find(|slot| slot.present != 0).unwrap();
    receiver.chunks.set_full(true);
    assert_eq!(receiver.chunks.install(group(0), 40, slot.clone()), Err(StoreError::Full));
    receiver.chunks.set_full(false);
    receiver.apply(group(0), log[20].mutations.clone());
    receiver.read(group(0), 0, 256);
    receiver.process_pending();
}

#[test]
fn a_crash_at_any_operation_of_an_install_is_recoverable() {
    let mut ends = [0; 3];
    for seed in 0..6 {
        let log = log(seed, 40);
        let first = delta(&log, 20, 6);
        for completions in 0.. {
            let mut receiver = fixture(seed, &log, 6);
            let (all, finished) = receiver.install(&first, &log, 4, completions);
            let model = receiver.models[&group(0)].clone();
            let ops: Vec<DeviceOp> = receiver.in_flight.drain(..).map(|in_flight| in_flight.op).collect();
            receiver.random = Prng::new(seed * 1000 + completions);
            receiver.disk = receiver.disk.crashed(&ops, &mut receiver.random);
            let found = receiver.reopen().remove(0);
            assert_eq!(found.damage, None);
            assert!(model.states.contains(&(found.index, found.state.clone())), "the state belongs to the index");
            let end = match (found.index, found.installing) {
                (6, 0) => 0,
                (6, 20) => 1,
                (20, 0) => 2,
                other => panic!("{other:?}"),
            };
            ends[end] += 1;
            assert!(!finished || end == 2, "a finished install stays");
            let full = Entry { index: 0, mutations: Vec::new(), placed: Vec::new(), snapshot: None };
            let whole: Vec<Entry> = log.iter().take(found.index as usize).cloned().collect();
            let model = receiver.models.get_mut(&group(0)).unwrap();
            model.states = vec![(found.index, found.state)];
            model.entries = if whole.is_empty() { vec![full] } else { whole };
            model.blocks = model.blocks_at(found.index);
            receiver.read(group(0), 0, 128);
            receiver.process_pending();
            receiver.check_leaks();
            if end == 1 {
                assert_eq!(receiver.failures, [ReadError::Installing]);
                assert_eq!(receiver.chunks.map_hash(group(0)), None);
                assert_eq!(receiver.chunks.freeze(group(0)), Err(StoreError::Busy));
                let refused = receiver.chunks.checkpoint(group(0), 7, 70, state(7, 0));
                assert_eq!(refused, Err(StoreError::Installing));
                receiver.failures.clear();
            }
            assert_eq!(receiver.failures, []);
            // The install continues with the same delta, or with a later one, and copies nothing twice.
            let (next, least) =
                if completions % 2 == 0 && end < 2 { (&first, all) } else { (&delta(&log, 35, 6), 1000) };
            let (copied, done) = receiver.install(next, &log, 3, u64::MAX);
            assert!(done && copied <= least, "{copied} of {least}");
            assert!(end != 1 || next.index != 20 || copied < all, "slots in the map are not copied again");
            receiver.crash();
            receiver.process_pending();
            receiver.check_leaks();
            assert_eq!(receiver.failures, []);
            if finished {
                break;
            }
        }
    }
    assert!(ends.iter().all(|count| *count >= 12), "every outcome occurs: {ends:?}");
}

/// Installs a delta without its n-th slot with data, and tries to finish.
fn without_one_slot(n: usize) -> Result<(), InstallError> {
    let log = log(3, 40);
    let mut receiver = fixture(1, &log, 10);
    let mut short = delta(&log, 40, 10);
    let data: Vec<usize> = (0..short.slots.len()).filter(|slot| short.slots[*slot].present != 0).collect();
    short.slots.remove(data[n % data.len()]);
    for slot in &short.slots {
        receiver.chunks.install(group(0), 40, slot.clone()).unwrap();
    }
    receiver.commit_install();
    receiver.process_pending();
    receiver.finish_install(&short, &log)?;
    receiver.process_pending();
    Ok(())
}

#[test]
fn a_map_that_differs_from_the_senders_is_refused_and_can_be_completed() {
    for n in 0..5 {
        assert_matches!(without_one_slot(n), Err(InstallError::Hash { .. }));
    }
    let log = log(3, 40);
    let mut receiver = fixture(1, &log, 10);
    let whole = delta(&log, 40, 0);
    let part = Delta { slots: whole.slots[..3].to_vec(), ..whole };
    let whole = delta(&log, 40, 0);
    for slot in &part.slots {
        receiver.chunks.install(group(0), 40, slot.clone()).unwrap();
    }
    assert_eq!(receiver.finish_install(&whole, &log), Err(StoreError::Busy.into()), "the slots are not committed");
    receiver.commit_install();
    receiver.process_pending();
    assert_matches!(receiver.finish_install(&whole, &log), Err(InstallError::Hash { .. }));
    assert!(receiver.install(&whole, &log, 50, u64::MAX).1);
    receiver.process_pending();
    receiver.check_leaks();
}

#[test]
fn no_slot_is_installed_over_entries_without_a_checkpoint() {
    let log = log(4, 12);
    let mut receiver = fixture(1, &log, 10);
    let slot = delta(&log, 12, 0).slots.remove(0);
    receiver.apply(group(0), log[10].mutations.clone());
    assert_eq!(receiver.chunks.install(group(0), 12, slot.clone()), Err(StoreError::Busy));
    receiver.checkpoint(group(0), state(11, 0));
    assert_eq!(receiver.chunks.install(group(0), 12, slot.clone()), Err(StoreError::Busy), "it is under way");
    receiver.process_pending();
    assert_eq!(receiver.chunks.install(group(0), 12, slot), Ok(()));
}

#[test]
fn the_hash_detects_tombstones_that_were_forgotten_too_early() {
    // Both wrote it at 1. The sender discards it at 2 and removes the tombstone although the receiver is at 1.
    let log = [
        Entry { index: 1, mutations: vec![write(0, &[1, 2]), write(64, &[3])], placed: Vec::new(), snapshot: None },
        Entry { index: 2, mutations: vec![zero(0, 16)], placed: Vec::new(), snapshot: None },
        Entry { index: 3, mutations: vec![write(65, &[4])], placed: Vec::new(), snapshot: None },
    ];
    let mut sender = fixture(1, &log, 2);
    sender.chunks.forget_tombstones(group(0), 3);
    sender.apply(group(0), log[2].mutations.clone());
    sender.checkpoint(group(0), state(3, 0));
    sender.process_pending();
    let frozen = sender.chunks.freeze(group(0)).unwrap();
    assert_eq!(sender.changes(group(0), Kept::Frozen(frozen.id), 1).slots.len(), 1, "the tombstone is not reported");

    let mut receiver = fixture(2, &log, 1);
    let mut early = delta(&log, 3, 1);
    early.slots.retain(|slot| slot.slot != 0);
    for slot in &early.slots {
        receiver.chunks.install(group(0), 3, slot.clone()).unwrap();
    }
    receiver.commit_install();
    receiver.process_pending();
    assert_matches!(receiver.finish_install(&early, &log), Err(InstallError::Hash { .. }));
    // The full comparison removes slots that the sender does not have.
    let removed = InstalledSlot { slot: 0, index: 0, present: 0, data: Bytes::new(), checksums: [].into() };
    receiver.chunks.install(group(0), 3, removed).unwrap();
    receiver.commit_install();
    receiver.process_pending();
    receiver.finish_install(&early, &log).unwrap();
    receiver.process_pending();
    receiver.check_leaks();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_install_without_a_check_of_the_hash_is_found() {
    let outcome = holdfast_testkit_planted::with(crate::bugs::INSTALL_ANY_MAP, || without_one_slot(0));
    assert_eq!(outcome, Ok(()), "without the check it is accepted");
}
