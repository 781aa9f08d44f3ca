//! Snapshots during checkpoints, deleted in every order, with power lost at every operation.

use holdfast_testkit_random::Prng;

use crate::chunk::tests::harness::{Fixture, group, replica, state, write, zero};
use crate::chunk::{Kept, SNAPSHOTS_MAX};
use crate::group::StoreError;

const SLOT: u64 = 65536;

fn prepared(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, 300);
    fixture.create(group(0), replica(1), state(1, 10));
    fixture.process_pending();
    let numbers = fixture.numbers(80);
    fixture.apply(group(0), vec![write(0, &numbers)]);
    fixture.checkpoint(group(0), state(2, 10));
    fixture.process_pending();
    fixture
}

fn overwrite(fixture: &mut Fixture, first: u64, count: u64) {
    let numbers = fixture.numbers(count);
    fixture.apply(group(0), vec![write(first, &numbers)]);
}

/// Takes three snapshots while the checkpoint of earlier changes is under way, with changes between and after them.
fn snapshots_under_load(fixture: &mut Fixture) -> [u64; 3] {
    overwrite(fixture, 10, 4);
    fixture.checkpoint(group(0), state(3, 70_000));
    fixture.collect();
    overwrite(fixture, 12, 30);
    let first = fixture.take_snapshot(group(0), state(4, 0));
    fixture.apply(group(0), vec![zero(0, 40)]);
    overwrite(fixture, 70_000, 3);
    let second = fixture.take_snapshot(group(0), state(5, 60_000));
    overwrite(fixture, 5, 1);
    let third = fixture.take_snapshot(group(0), state(6, 0));
    fixture.delete_snapshot(group(0), second);
    overwrite(fixture, 0, 20);
    fixture.read_start();
    [first, second, third]
}

#[test]
fn a_snapshot_contains_what_was_applied_before_it_and_nothing_later() {
    for seed in 0..20 {
        let mut fixture = prepared(seed);
        let [first, _, third] = snapshots_under_load(&mut fixture);
        fixture.process_pending();
        assert!(fixture.requested.contains(&group(0)), "a deletion waits for a checkpoint, and requests it");
        fixture.checkpoint(group(0), state(7, 0));
        fixture.process_pending();
        assert_eq!(fixture.snapshots(group(0)), [first, third]);
        for snapshot in [first, third] {
            fixture.read_snapshot(group(0), snapshot, 0, 256);
            fixture.read_snapshot(group(0), snapshot, 70_000 - 100, 256);
        }
        fixture.process_pending();
        fixture.check_leaks();
        fixture.crash();
    }
}

#[test]
fn discards_since_a_snapshot_are_reported_after_tombstones_are_forgotten() {
    let mut fixture = prepared(0);
    let first = fixture.take_snapshot(group(0), state(3, 0));
    fixture.apply(group(0), vec![zero(0, 16)]);
    let second = fixture.take_snapshot(group(0), state(4, 0));
    fixture.process_pending();
    fixture.chunks.forget_tombstones(group(0), u64::MAX);
    overwrite(&mut fixture, 20, 1);
    let third = fixture.take_snapshot(group(0), state(5, 0));
    fixture.process_pending();
    for (older, changed) in [(first, vec![0, 1]), (second, vec![1])] {
        let changes = fixture.changes(group(0), Kept::Snapshot(third), older);
        assert_eq!(changes.slots.iter().map(|change| change.slot).collect::<Vec<_>>(), changed);
    }
}

#[test]
fn a_crash_at_any_operation_of_snapshots_and_their_deletion_is_recoverable() {
    crash_at_any_operation();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_free_of_a_slot_of_a_snapshot_is_found() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    must_find(bugs::FREE_SNAPSHOT_SLOT, crash_at_any_operation);
}

fn crash_at_any_operation() {
    let mut seen = [0; 4];
    for survives in 0..3 {
        for completions in 0.. {
            let mut fixture = prepared(survives);
            snapshots_under_load(&mut fixture);
            fixture.collect();
            for _ in 0..completions {
                fixture.complete_any();
            }
            let finished = fixture.in_flight.is_empty();
            fixture.random = Prng::new(survives * 1000 + completions);
            fixture.crash();
            fixture.process_pending();
            seen[fixture.snapshots(group(0)).len()] += 1;
            fixture.check_leaks();
            // The group continues to work: deleted snapshots are removed and others kept, through one more crash.
            overwrite(&mut fixture, 30, 30);
            fixture.checkpoint(group(0), state(8, 0));
            fixture.process_pending();
            fixture.check_leaks();
            for snapshot in fixture.snapshots(group(0)) {
                fixture.delete_snapshot(group(0), snapshot);
            }
            fixture.checkpoint(group(0), state(9, 0));
            fixture.collect();
            for _ in 0..completions % 7 {
                fixture.complete_any();
            }
            fixture.crash();
            fixture.process_pending();
            fixture.check_leaks();
            if finished {
                break;
            }
        }
    }
    // The log was replayed to its end, whatever the crash left.
    assert!(seen[2] + seen[3] > 60, "{seen:?}");
}

#[test]
fn deleting_snapshots_in_any_order_frees_unreferenced_slots() {
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [1, 3, 0, 2], [2, 0, 3, 1]] {
        for together in [false, true] {
            let mut fixture = prepared(7);
            let before = fixture.chunks.usage().data_used;
            let mut snapshots = Vec::new();
            for n in 0..4 {
                snapshots.push(fixture.take_snapshot(group(0), state(n, 0)));
                overwrite(&mut fixture, n * 16, 17);
                fixture.process_pending();
            }
            fixture.checkpoint(group(0), state(9, 0));
            fixture.process_pending();
            fixture.check_leaks();
            assert!(fixture.chunks.usage().data_used >= before + 4 * SLOT);
            for n in order {
                fixture.delete_snapshot(group(0), snapshots[n]);
                if !together {
                    fixture.checkpoint(group(0), state(9, 0));
                    fixture.process_pending();
                    fixture.check_leaks();
                }
            }
            fixture.checkpoint(group(0), state(9, 0));
            fixture.process_pending();
            fixture.check_leaks();
            assert_eq!(fixture.snapshots(group(0)), []);
            assert!(fixture.chunks.usage().data_used <= before, "nothing of the snapshots is left");
        }
    }
}

#[test]
fn a_discard_frees_space_when_the_last_snapshot_of_it_is_deleted() {
    let mut fixture = prepared(1);
    let snapshot = fixture.take_snapshot(group(0), state(3, 0));
    fixture.process_pending();
    fixture.apply(group(0), vec![zero(0, 80)]);
    fixture.checkpoint(group(0), state(4, 0));
    fixture.process_pending();
    let held = fixture.chunks.usage().data_used;
    fixture.delete_snapshot(group(0), snapshot);
    fixture.checkpoint(group(0), state(5, 0));
    fixture.process_pending();
    let left = fixture.chunks.usage().data_used;
    assert!(held - left >= 5 * SLOT, "the snapshot kept the five slots: {held}, {left}");
    fixture.check_leaks();
}

#[test]
fn deleting_a_group_deletes_its_snapshots() {
    for seed in 0..10 {
        let mut fixture = prepared(seed);
        snapshots_under_load(&mut fixture);
        fixture.process_pending();
        fixture.models.get_mut(&group(0)).unwrap().deleting = true;
        fixture.chunks.delete_group(group(0), replica(1)).unwrap();
        fixture.process_pending();
        fixture.check_leaks();
        assert_eq!(fixture.chunks.usage().data_used, 0);
    }
}

#[test]
fn snapshots_have_a_limit_and_deleted_ones_do_not_count() {
    let mut fixture = prepared(1);
    let first = fixture.take_snapshot(group(0), state(3, 0));
    for _ in 1..SNAPSHOTS_MAX {
        fixture.take_snapshot(group(0), state(3, 0));
    }
    let index = fixture.models[&group(0)].last() + 1;
    let refused = fixture.chunks.take_snapshot(group(0), index, index * 10, state(3, 0));
    assert_eq!(refused, Err(StoreError::TooManySnapshots));
    fixture.delete_snapshot(group(0), first);
    fixture.take_snapshot(group(0), state(3, 0));
    fixture.process_pending();
    assert_eq!(fixture.snapshots(group(0)).len(), SNAPSHOTS_MAX);
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn a_snapshot_on_a_full_disk_waits_for_space_and_its_group_can_be_deleted() {
    for deleted in 0..2 {
        let mut fixture = Fixture::new(3, 64);
        for id in 0..2 {
            fixture.create(group(id), replica(id as u8 + 1), state(1, 0));
        }
        fixture.process_pending();
        let mut at = 0;
        for _ in 0..2 {
            while fixture.chunks.reserve(group(1), fixture.models[&group(1)].last() + 1, 16).is_ok() {
                let numbers = fixture.numbers(16);
                fixture.apply(group(1), vec![write(at, &numbers)]);
                at += 16;
            }
            fixture.checkpoint(group(1), state(2, 0));
            fixture.process_pending();
        }
        let spare = fixture.chunks.allocator.free_slots() - 1;
        let spare: Vec<_> = (0..spare).map(|_| fixture.chunks.allocator.take_slot().unwrap()).collect();
        for tag in 0..3 {
            fixture.take_snapshot(group(0), state(tag, 60_000));
        }
        fixture.process_pending();
        assert!(fixture.chunks.waiting_cuts.contains(&group(0)) && !fixture.failed);
        assert_eq!(fixture.snapshots(group(0)), []);
        fixture.models.get_mut(&group(deleted)).unwrap().deleting = true;
        fixture.chunks.delete_group(group(deleted), replica(deleted as u8 + 1)).unwrap();
        fixture.process_pending();
        fixture.chunks.free_slots(spare);
        fixture.process_pending();
        assert_eq!(fixture.snapshots(group(0)).len(), if deleted == 0 { 0 } else { 3 });
        fixture.check_leaks();
        fixture.crash();
    }
}

#[test]
fn inconsistent_references_are_detected_at_open() {
    let mut fixture = prepared(1);
    fixture.take_snapshot(group(0), state(3, 0));
    fixture.process_pending();
    overwrite(&mut fixture, 0, 16);
    fixture.checkpoint(group(0), state(4, 0));
    fixture.process_pending();
    // As left by a faulty program that does not record the era of new places.
    let found = &fixture.chunks.groups[&group(0)];
    let mut header = found.header.clone();
    header.era = found.snapshots[0].era;
    header.generation += 1;
    let offset = fixture.chunks.layout.header_offset(header.entry, header.generation);
    fixture.disk.write(offset, &header.encode(), true);
    let found = fixture.reopen();
    assert!(found[0].damage.is_some());
    assert!(fixture.chunks.snapshots(group(0)).is_empty());
}
