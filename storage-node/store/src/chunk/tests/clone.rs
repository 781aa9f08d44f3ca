//! Clones beside their origin: each sees only its own writes, and they can be deleted in any order.

use crate::chunk::layout::{BlockNumber, Named};
use crate::chunk::page::LEAF_BLOCKS;
use crate::chunk::tests::harness::{Fixture, group, replica, state, write, zero};
use crate::chunk::{Limits, RepairEvent, SLOT_BYTES};
use crate::group::{ReadError, StoreError};

fn overwrite(fixture: &mut Fixture, id: u16, first: u64, count: u64) {
    let numbers = fixture.numbers(count);
    fixture.apply(group(id), vec![write(first, &numbers)]);
}

fn checkpoint(fixture: &mut Fixture, id: u16) {
    fixture.checkpoint(group(id), state(u64::from(id), 100));
    fixture.process_pending();
}

/// A group with five slots and some far away, and a snapshot of it, with later changes.
fn prepared(seed: u64) -> (Fixture, u64) {
    prepared_on(100, seed)
}

fn prepared_on(slots: u64, seed: u64) -> (Fixture, u64) {
    let mut fixture = Fixture::new(seed, slots);
    fixture.create(group(0), replica(1), state(1, 10));
    fixture.process_pending();
    overwrite(&mut fixture, 0, 0, 80);
    overwrite(&mut fixture, 0, 70_000, 3);
    checkpoint(&mut fixture, 0);
    overwrite(&mut fixture, 0, 20, 4);
    let snapshot = fixture.take_snapshot(group(0), state(2, 100));
    overwrite(&mut fixture, 0, 40, 30);
    fixture.process_pending();
    (fixture, snapshot)
}

/// The origin, a clone, and a clone of the clone, each with writes of its own to shared slots, and one snapshot
/// deleted.
fn three(fixture: &mut Fixture, snapshot: u64) {
    fixture.create_clone(group(1), replica(2), state(3, 70_000), (group(0), snapshot));
    fixture.process_pending();
    overwrite(fixture, 1, 0, 5);
    fixture.delete_snapshot(group(0), snapshot);
    overwrite(fixture, 0, 2, 30);
    fixture.checkpoint(group(0), state(4, 0));
    fixture.apply(group(1), vec![zero(48, 16)]);
    let own = fixture.take_snapshot(group(1), state(5, 0));
    fixture.process_pending();
    fixture.create_clone(group(2), replica(3), state(6, 0), (group(1), own));
    overwrite(fixture, 1, 10, 8);
    fixture.process_pending();
    overwrite(fixture, 2, 4, 14);
    fixture.read_start();
}

#[test]
fn a_clone_has_the_snapshots_blocks_and_uses_no_space() {
    let (mut fixture, snapshot) = prepared(1);
    let used = fixture.chunks.usage().data_used;
    fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), snapshot));
    assert_eq!(
        fixture.chunks.create_clone(group(1), replica(3), state(3, 0), (group(0), snapshot)),
        Err(StoreError::GroupExists)
    );
    fixture.process_pending();
    assert_eq!(fixture.chunks.usage().data_used, used);
    assert_eq!(fixture.chunks.checkpoint_index(group(1)), Some(snapshot));
    fixture.read_start();
    fixture.process_pending();
    fixture.check_leaks();
    fixture.delete(group(1));
    fixture.process_pending();
    fixture.check_leaks();
    let unknown = fixture.chunks.create_clone(group(1), replica(4), state(3, 0), (group(0), snapshot - 1));
    assert_eq!(unknown, Err(StoreError::UnknownSnapshot));
}

#[test]
fn a_clone_sees_only_its_own_writes() {
    each_sees_its_own();
}

fn each_sees_its_own() {
    for seed in 0..20 {
        let (mut fixture, snapshot) = prepared(seed);
        three(&mut fixture, snapshot);
        fixture.process_pending();
        for round in 0..4 {
            for id in 0..3 {
                overwrite(&mut fixture, id, 7 * u64::from(id) + 16 * round, 5);
                checkpoint(&mut fixture, id);
                fixture.read_start();
            }
            fixture.process_pending();
            fixture.check_leaks();
        }
        fixture.crash();
        assert_eq!(fixture.failures, []);
    }
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_clone_that_sees_later_writes_is_found() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    must_find(bugs::CLONE_SEES_LATER_WRITES, each_sees_its_own);
}

#[test]
fn a_deleted_group_frees_only_what_no_other_uses() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        for together in [false, true] {
            let (mut fixture, snapshot) = prepared(3);
            three(&mut fixture, snapshot);
            fixture.process_pending();
            for id in order {
                fixture.delete(group(id));
                if !together {
                    fixture.process_pending();
                    fixture.check_leaks();
                    fixture.read_start();
                    fixture.process_pending();
                }
            }
            fixture.process_pending();
            fixture.check_leaks();
            assert_eq!(fixture.chunks.usage().data_used, 0, "{order:?}");
        }
    }
}

#[test]
fn the_last_of_a_family_frees_what_it_overwrites() {
    let (mut fixture, snapshot) = prepared(3);
    let used = fixture.chunks.usage().data_used;
    fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), snapshot));
    fixture.process_pending();
    fixture.delete(group(0));
    fixture.process_pending();
    for _ in 0..3 {
        overwrite(&mut fixture, 1, 0, 80);
        checkpoint(&mut fixture, 1);
        fixture.check_leaks();
        assert!(fixture.chunks.usage().data_used <= used);
    }
}

#[test]
fn a_frozen_map_keeps_slots_that_a_clone_drops() {
    let (mut fixture, snapshot) = prepared_on(200, 5);
    fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), snapshot));
    fixture.process_pending();
    fixture.delete_snapshot(group(0), snapshot);
    checkpoint(&mut fixture, 0);
    let frozen = fixture.chunks.freeze(group(0)).unwrap();
    for id in [0, 1] {
        overwrite(&mut fixture, id, 0, 80);
        checkpoint(&mut fixture, id);
    }
    fixture.delete(group(1));
    fixture.process_pending();
    fixture.create(group(2), replica(3), state(3, 0));
    fixture.process_pending();
    overwrite(&mut fixture, 2, 0, 256);
    checkpoint(&mut fixture, 2);
    fixture.read_frozen(group(0), frozen, 0, 100);
    fixture.process_pending();
    fixture.check_leaks();
    fixture.chunks.thaw(group(0), frozen.id);
    fixture.process_pending();
    fixture.check_leaks();
}

#[test]
fn a_clone_with_an_outdated_header_claims_no_slots_of_others() {
    let (mut fixture, snapshot) = prepared_on(400, 2);
    fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), snapshot));
    fixture.process_pending();
    let former = fixture.chunks.groups[&group(1)].header.clone();
    // The slots that the clone began with are no longer referenced, and another group gets them.
    for id in [1, 0] {
        overwrite(&mut fixture, id, 0, 80);
        checkpoint(&mut fixture, id);
    }
    fixture.delete_snapshot(group(0), snapshot);
    checkpoint(&mut fixture, 0);
    fixture.create(group(2), replica(3), state(1, 0));
    fixture.process_pending();
    for n in 0..16 {
        overwrite(&mut fixture, 2, n * 256, 256);
    }
    checkpoint(&mut fixture, 2);
    fixture.leave_behind(former);
    let header = &fixture.chunks.groups[&group(1)].header;
    fixture.disk.rot(fixture.chunks.layout.header_offset(header.entry, header.generation));
    let found = fixture.reopen();
    let damaged: Vec<_> = found.iter().filter(|found| found.damage.is_some()).map(|found| found.group).collect();
    assert_eq!(damaged, [group(1)], "its older header references slots of another group");
}

#[test]
fn measured_space_is_freed_on_deletion() {
    for seed in 0..10 {
        let (mut fixture, first) = prepared(seed);
        fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), first));
        let second = fixture.take_snapshot(group(0), state(4, 0));
        overwrite(&mut fixture, 0, 10, 60);
        overwrite(&mut fixture, 1, 30, 20);
        let third = fixture.take_snapshot(group(0), state(5, 0));
        fixture.apply(group(0), vec![zero(0, 30)]);
        fixture.process_pending();
        checkpoint(&mut fixture, 0);
        checkpoint(&mut fixture, 1);
        let mut sum = 0;
        let mut left = vec![first, second, third];
        while !left.is_empty() {
            let snapshot = left.remove(fixture.random.below(left.len() as u64) as usize);
            let (reported, taken) = (exclusive(&mut fixture, 0, Some(snapshot)), slots(&fixture));
            fixture.delete_snapshot(group(0), snapshot);
            checkpoint(&mut fixture, 0);
            // A snapshot's state uses a slot, and so does the table of all snapshots.
            assert_eq!(taken - slots(&fixture), reported + 1 + usize::from(left.is_empty()), "{snapshot}");
            sum += reported;
        }
        assert!(sum > 0);
        for id in [1, 0] {
            let (reported, taken) = (exclusive(&mut fixture, id, None), slots(&fixture));
            fixture.delete(group(id));
            fixture.process_pending();
            assert_eq!(taken - slots(&fixture), reported);
        }
        fixture.chunks.measure(group(0), None, 7);
        assert_eq!(fixture.chunks.take_measured()[0].result, Err(ReadError::UnknownGroup));
    }
}

fn exclusive(fixture: &mut Fixture, id: u16, snapshot: Option<u64>) -> usize {
    fixture.chunks.measure(group(id), snapshot, 1);
    fixture.process_pending();
    let space = fixture.chunks.take_measured().remove(0).result.unwrap();
    assert!(space.exclusive_bytes <= space.allocated_bytes.unwrap());
    space.exclusive_bytes as usize / SLOT_BYTES
}

fn slots(fixture: &Fixture) -> usize {
    fixture.chunks.allocator.named().iter().filter(|named| matches!(named, Named::Slot(_))).count()
}

/// The place of the first leaf of a group's map.
fn first_leaf(fixture: &mut Fixture, id: u16) -> BlockNumber {
    fixture.read(group(id), 0, 1);
    fixture.process_pending();
    let root = fixture.chunks.groups[&group(id)].header.root;
    let mut at = root.page.unwrap().block_number;
    for _ in 0..root.level {
        let page = fixture.chunks.cache.get(at).expect("it was just used");
        at = page.inner().children[0].unwrap().page.block_number;
    }
    at
}

/// Runs two passes of the scrub, each with the checkpoints that it requests. Returns the slots reported as corrupt, by
/// group.
fn scrub_and_heal(fixture: &mut Fixture) -> Vec<(u16, u64)> {
    let mut reported = Vec::new();
    for _ in 0..2 {
        fixture.chunks.scrub_from_start();
        let mut finished = false;
        while !finished {
            fixture.chunks.scrub_step();
            fixture.process_pending();
            for event in fixture.chunks.take_repair_events() {
                match event {
                    RepairEvent::Scrubbed { finished: last, .. } => finished = last,
                    RepairEvent::Corrupt { group, slots, .. } => {
                        reported.extend(slots.into_iter().map(|slot| (group.shard, slot)));
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        for requested in std::mem::take(&mut fixture.requested) {
            checkpoint(fixture, requested.shard);
        }
    }
    reported
}

#[test]
fn a_rotten_map_page_that_is_cached_is_written_again_in_every_group_of_a_family() {
    rotten_map_pages_are_written_again();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_scrub_that_leaves_a_clones_map_rotten_is_found() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    must_find(bugs::CLONE_MAP_NOT_REWRITTEN, rotten_map_pages_are_written_again);
}

fn rotten_map_pages_are_written_again() {
    for (id, diverged) in [(0, false), (0, true), (1, false), (1, true)] {
        let (mut fixture, snapshot) = prepared(5);
        fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), snapshot));
        fixture.process_pending();
        fixture.delete_snapshot(group(0), snapshot);
        checkpoint(&mut fixture, 0);
        fixture.limits = Limits { cached_pages: 100, ..Limits::default() };
        fixture.reopen();
        if diverged {
            overwrite(&mut fixture, id, 3, 2);
            checkpoint(&mut fixture, id);
        }
        let leaf = first_leaf(&mut fixture, id);
        fixture.disk.rot(fixture.chunks.layout.offset(leaf));
        assert_eq!(scrub_and_heal(&mut fixture), [], "no slot is lost");
        fixture.reopen();
        for id in [0, 1] {
            fixture.read(group(id), 0, LEAF_BLOCKS as u32);
        }
        fixture.process_pending();
        assert_eq!(fixture.failures, [], "group {id}, diverged {diverged}");
        fixture.check_leaks();
    }
}

#[test]
fn a_rotten_map_page_that_is_not_cached_is_reported_for_its_own_group() {
    let (mut fixture, snapshot) = prepared(6);
    fixture.limits = Limits { cached_pages: 100, ..Limits::default() };
    fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), snapshot));
    fixture.process_pending();
    overwrite(&mut fixture, 1, 3, 2);
    checkpoint(&mut fixture, 1);
    let leaf = first_leaf(&mut fixture, 1);
    fixture.disk.rot(fixture.chunks.layout.offset(leaf));
    fixture.reopen();
    let reported = scrub_and_heal(&mut fixture);
    assert!(!reported.is_empty() && reported.iter().all(|(group, _)| *group == 1), "{reported:?}");
}
