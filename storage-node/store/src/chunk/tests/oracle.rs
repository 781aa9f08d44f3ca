//! Random operations, crashes and restarts; every read is compared with the model.

use std::collections::BTreeMap;

use holdfast_testkit_random::Prng;
use holdfast_types::id::GroupId;

use crate::chunk::tests::harness::{Fixture, GROUPS_MAX, group, replica, state, write, zero};
use crate::chunk::{FREEZES_MAX, Kept};
use crate::group::StoreError;

/// Positions that groups write to: within a leaf, across leaves, and where the map has to grow.
fn first_block(fixture: &mut Fixture) -> u64 {
    match fixture.random.below(10) {
        0 => 256 * 256 + fixture.random.below(300),
        1 => (1 << 33) + fixture.random.below(40),
        _ => fixture.random.below(600),
    }
}

fn step(fixture: &mut Fixture, next_replica: &mut u8) {
    let id = group(fixture.random.below(u64::from(GROUPS_MAX) - 2) as u16);
    let live = fixture.models.get(&id).is_some_and(|model| model.created && !model.deleting);
    match fixture.random.below(100) {
        0..10 if !fixture.models.contains_key(&id) => {
            *next_replica += 1;
            let bytes = [0, 100, 3608, 3609, 200_000][fixture.random.below(5) as usize];
            fixture.create(id, replica(*next_replica), state(u64::from(*next_replica), bytes));
        }
        10..15 if live => {
            let first = first_block(fixture);
            let count = 10 + fixture.random.below(60);
            let numbers = fixture.numbers(count);
            fixture.apply_placed(id, first, &numbers);
        }
        0..35 if live => {
            let first = first_block(fixture);
            let count = if fixture.random.percent(70) { 1 } else { 1 + fixture.random.below(40) };
            let numbers = fixture.numbers(count);
            fixture.apply(id, vec![write(first, &numbers)]);
        }
        35..42 if live => {
            let first = first_block(fixture);
            let count = if fixture.random.percent(20) { 1 << 14 } else { 1 + fixture.random.below(60) };
            fixture.apply(id, vec![zero(first, count)]);
        }
        42..60 if live => {
            let first = first_block(fixture);
            let count = 1 + fixture.random.below(256) as u32;
            fixture.read(id, first, count);
        }
        60..66 if live && !fixture.chunks.groups[&id].is_committing() => {
            let bytes = [0, 3608, 70_000][fixture.random.below(3) as usize];
            let tag = fixture.next_number;
            fixture.checkpoint(id, state(tag, bytes));
        }
        66 if live && !fixture.chunks.groups[&id].is_committing() && fixture.random.percent(30) => {
            let model = fixture.models.get_mut(&id).unwrap();
            model.deleting = true;
            let replica = model.replica;
            fixture.chunks.delete_group(id, replica).unwrap();
        }
        67 if live => {
            let below = fixture.models[&id].last();
            fixture.models.get_mut(&id).unwrap().forgotten = below;
            fixture.chunks.forget_tombstones(id, below);
        }
        68 => {
            fixture.process_pending();
            fixture.check_leaks();
        }
        69 if fixture.random.percent(40) => {
            if fixture.random.percent(50) {
                fixture.crash()
            } else {
                fixture.crash_and_rot()
            }
            fixture.process_pending();
            fixture.check_leaks();
        }
        70 if live && !fixture.chunks.groups[&id].is_committing() && fixture.models[&id].frozen.len() < FREEZES_MAX => {
            match fixture.chunks.freeze(id) {
                Ok(frozen) => fixture.models.get_mut(&id).unwrap().frozen.push(frozen),
                Err(error) => {
                    let header = &fixture.chunks.groups[&id].header;
                    assert!(error == StoreError::Busy && header.write_back_to > header.index, "{error}");
                }
            }
        }
        71 if live && !fixture.models[&id].frozen.is_empty() => {
            let frozen = &mut fixture.models.get_mut(&id).unwrap().frozen;
            let position = fixture.random.below(frozen.len() as u64) as usize;
            let thawed = frozen.remove(position);
            fixture.chunks.thaw(id, thawed.id);
        }
        72..76 if live && !fixture.models[&id].frozen.is_empty() => {
            let frozen = &fixture.models[&id].frozen;
            let frozen = frozen[fixture.random.below(frozen.len() as u64) as usize];
            let (first, count) = (first_block(fixture), 1 + fixture.random.below(256) as u32);
            fixture.read_frozen(id, frozen, first, count);
        }
        76 if live && !fixture.models[&id].frozen.is_empty() => {
            let model = &fixture.models[&id];
            let (frozen, forgotten) = (model.frozen.clone(), model.forgotten);
            let frozen = frozen[fixture.random.below(frozen.len() as u64) as usize];
            let above = fixture.random.below(frozen.index + 1).max(forgotten);
            check_changes(fixture, id, (frozen.index, Kept::Frozen(frozen.id)), above);
        }
        84 if live => {
            let snapshots = fixture.snapshots(id);
            if let [older, .., newer] = snapshots[fixture.random.below(snapshots.len() as u64 + 1) as usize..] {
                check_changes(fixture, id, (newer, Kept::Snapshot(newer)), older);
            }
        }
        77 | 78 if live && fixture.models[&id].snapshots_at(u64::MAX).len() < 6 => {
            let bytes = [0, 65_536][fixture.random.below(2) as usize];
            let tag = fixture.next_number;
            fixture.take_snapshot(id, state(tag, bytes));
        }
        79 if live => {
            let snapshots = fixture.models[&id].snapshots_at(u64::MAX);
            if !snapshots.is_empty() {
                let snapshot = snapshots[fixture.random.below(snapshots.len() as u64) as usize];
                fixture.delete_snapshot(id, snapshot);
            }
        }
        80..83 if live => {
            let snapshots = fixture.snapshots(id);
            if !snapshots.is_empty() {
                let snapshot = snapshots[fixture.random.below(snapshots.len() as u64) as usize];
                let (first, count) = (first_block(fixture), 1 + fixture.random.below(256) as u32);
                fixture.read_snapshot(id, snapshot, first, count);
            }
        }
        83 | 84 if !fixture.models.contains_key(&id) => {
            let origin = group(fixture.random.below(u64::from(GROUPS_MAX) - 2) as u16);
            let there = fixture.models.get(&origin).is_some_and(|model| model.created && !model.deleting);
            let snapshots = if there { fixture.snapshots(origin) } else { Vec::new() };
            if !snapshots.is_empty() {
                let snapshot = snapshots[fixture.random.below(snapshots.len() as u64) as usize];
                *next_replica += 1;
                let tag = fixture.next_number;
                fixture.create_clone(id, replica(*next_replica), state(tag, 100), (origin, snapshot));
            }
        }
        _ => fixture.complete_any(),
    }
    fixture.collect();
    assert!(!fixture.failed);
    assert_eq!(fixture.failures, []);
}

/// Checks that changes are reported for every slot that differs between an earlier index and a kept map, and for no
/// unchanged one.
fn check_changes(fixture: &mut Fixture, id: GroupId, (index, kept): (u64, Kept), above: u64) {
    let model = fixture.models[&id].clone();
    let changes = fixture.changes(id, kept, above);
    let (before, after) = (model.blocks_at(above), model.blocks_at(index));
    for pair in changes.slots.windows(2) {
        assert!(pair[0].slot < pair[1].slot);
    }
    let reported: BTreeMap<u64, u16> = changes.slots.iter().map(|change| (change.slot, change.present)).collect();
    for block in before.keys().chain(after.keys()) {
        let differs = before.get(block) != after.get(block);
        assert!(!differs || above >= index || reported.contains_key(&(block / 16)), "block {block} of {id}");
    }
    for change in &changes.slots {
        assert!(change.index > above && change.index <= index);
        let blocks = change.slot * 16..(change.slot + 1) * 16;
        let present =
            blocks.filter(|block| after.contains_key(block)).fold(0u16, |mask, block| mask | 1 << (block % 16));
        assert_eq!(change.present, present, "slot {} of {id}", change.slot);
    }
}

const SEEDS: u64 = 20;

fn work_at_random(seed: u64) {
    let mut fixture = Fixture::new(seed, 900);
    let mut next_replica = 0;
    for _ in 0..1400 {
        step(&mut fixture, &mut next_replica);
    }
    fixture.process_pending();
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn reads_match_the_oracle_through_random_work_crashes_and_rot() {
    (0..SEEDS).for_each(work_at_random);
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found_by_random_work() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    for bug in [bugs::ONE_HEADER_WRITTEN, bugs::TORN_HEADER_SHARES_NOTHING] {
        must_find(bug, || (0..SEEDS).for_each(work_at_random));
    }
}

#[test]
fn the_same_calls_give_the_same_operations() {
    let run = || {
        let mut fixture = Fixture::new(3, 500);
        let mut next_replica = 0;
        let mut operations = Vec::new();
        for _ in 0..600 {
            step(&mut fixture, &mut next_replica);
            operations.push(fixture.in_flight.iter().map(|in_flight| in_flight.op.clone()).collect::<Vec<_>>());
        }
        operations
    };
    assert_eq!(run(), run());
}

#[test]
fn the_hash_of_a_map_depends_on_its_content_and_not_on_checkpoints() {
    let mut random = Prng::new(5);
    let mutations: Vec<_> = (0..60u64)
        .map(|n| {
            let first = random.below(300);
            if n % 4 == 3 { zero(first, 1 + random.below(30)) } else { write(first, &[n + 1, n + 2]) }
        })
        .collect();
    let hash = |every: usize| {
        let mut fixture = Fixture::new(1, 200);
        fixture.create(group(0), replica(1), state(1, 0));
        fixture.process_pending();
        for (n, mutation) in mutations.iter().enumerate() {
            fixture.apply(group(0), vec![mutation.clone()]);
            if n % every == every - 1 {
                fixture.checkpoint(group(0), state(2, 0));
                fixture.process_pending();
            }
        }
        fixture.chunks.map_hash(group(0)).unwrap()
    };
    assert_eq!(hash(60), hash(4));
    assert_eq!(hash(60), hash(5));
    assert_ne!(hash(60).1, 0);
}
