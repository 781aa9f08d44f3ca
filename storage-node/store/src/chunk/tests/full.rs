//! Full disks: operations that free space succeed, others wait, and the disk never fails.

use holdfast_testkit_random::Prng;

use crate::chunk::layout::SLOT_BLOCKS;
use crate::chunk::page::LEAF_BLOCKS;
use crate::chunk::space::Need;
use crate::chunk::tests::harness::{Fixture, group, replica, state, write, zero};
use crate::chunk::{Limits, ZERO_BLOCKS_MAX};
use crate::group::{Footprint, Headroom, StoreError};

const LEAVES_PER_DISCARD: u64 = ZERO_BLOCKS_MAX / LEAF_BLOCKS;

/// Fills a disk with groups that have one block in each MiB, until it refuses more, with a checkpoint at each refusal.
/// This gives the largest maps for the amount of data. Returns how many MiB the last group covers.
fn filled(groups: u16) -> (Fixture, u64) {
    let mut fixture = Fixture::new(1, 1024);
    fixture.limits = Limits { cached_pages: 100, ..Limits::default() };
    fixture.reopen();
    for id in 0..groups {
        fixture.create(group(id), replica(id as u8 + 1), state(1, 0));
    }
    fixture.process_pending();
    let (mut written, mut refused) = (0, 0);
    while refused < 3 {
        let id = group((written % u64::from(groups)) as u16);
        let index = fixture.models[&id].last() + 1;
        if fixture.chunks.reserve(id, index, 1).is_ok() {
            let numbers = fixture.numbers(1);
            fixture.apply(id, vec![write(written / u64::from(groups) * LEAF_BLOCKS, &numbers)]);
            written += 1;
        } else {
            (0..groups).for_each(|id| checkpoint(&mut fixture, id, 0));
            refused += 1;
        }
        fixture.collect();
    }
    assert!(!fixture.failed);
    (fixture, written.div_ceil(u64::from(groups)))
}

fn checkpoint(fixture: &mut Fixture, id: u16, state_bytes: usize) {
    fixture.checkpoint(group(id), state(4, state_bytes));
    fixture.process_pending();
}

/// Applies the longest discard, the n-th of its group from block 0 on, as a replica accepts it. False: it has to wait.
fn discard(fixture: &mut Fixture, id: u16, n: u64) -> bool {
    let index = fixture.models[&group(id)].last() + 1;
    let need = Need::of(0, Footprint::Zeroes { blocks: ZERO_BLOCKS_MAX });
    let reserved = fixture.chunks.reserve_space_for(group(id), index, 0, need);
    if reserved.is_ok() {
        fixture.apply(group(id), vec![zero(n * ZERO_BLOCKS_MAX, ZERO_BLOCKS_MAX)]);
    }
    fixture.collect();
    reserved.is_ok()
}

/// Applies every discard, with a checkpoint if one has to wait. Fails with the first that still has to wait after it.
fn discard_all(fixture: &mut Fixture, leaves: u64) -> Result<(), u64> {
    for n in 0..leaves.div_ceil(LEAVES_PER_DISCARD) {
        if !discard(fixture, 0, n) {
            checkpoint(fixture, 0, 0);
            assert!(!fixture.failed, "the disk has failed");
            if !discard(fixture, 0, n) {
                return Err(n);
            }
        }
    }
    checkpoint(fixture, 0, 0);
    assert!(!fixture.failed, "the disk has failed");
    Ok(())
}

fn reads_right(fixture: &mut Fixture, id: u16, leaves: u64) {
    for leaf in 0..leaves {
        fixture.read(group(id), leaf * LEAF_BLOCKS, 1);
    }
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
}

#[test]
fn a_full_disk_is_discarded_to_the_last_block() {
    let (mut fixture, leaves) = filled(1);
    let used = fixture.chunks.usage().data_used;
    assert_eq!(discard_all(&mut fixture, leaves), Ok(()));
    reads_right(&mut fixture, 0, leaves);
    fixture.check_leaks();
    assert!(fixture.chunks.usage().data_used < used / 10, "only tombstones are left");
    assert_eq!(fixture.chunks.reserve(group(0), u64::MAX, 256), Ok(()));
}

#[test]
fn only_its_users_write_into_the_headroom_and_the_disk_counts_as_full_meanwhile() {
    let mut fixture = Fixture::new(1, 1024);
    for id in 0..2 {
        fixture.create(group(id), replica(id as u8 + 1), state(1, 0));
    }
    fixture.process_pending();
    fixture.chunks.set_headroom(group(1), Headroom::Open);
    let write_new_slot = |fixture: &mut Fixture, id: u16| {
        let index = fixture.models[&group(id)].last() + 1;
        if fixture.chunks.reserve(group(id), index, 1).is_err() {
            checkpoint(fixture, id, 0);
            if fixture.chunks.reserve(group(id), index, 1).is_err() {
                return false;
            }
        }
        let numbers = fixture.numbers(1);
        fixture.apply(group(id), vec![write(index * SLOT_BLOCKS, &numbers)]);
        fixture.collect();
        true
    };
    while write_new_slot(&mut fixture, 0) {}
    for _ in 0..50 {
        assert!(write_new_slot(&mut fixture, 1));
        assert!(fixture.chunks.is_full());
        assert!(!fixture.chunks.may_get_space_for(group(0), Need::of(1, Footprint::Payload)), "others must not wait");
    }
    checkpoint(&mut fixture, 1, 0);
    assert!(!write_new_slot(&mut fixture, 0));

    fixture.chunks.set_headroom(group(1), Headroom::Unneeded);
    assert!(write_new_slot(&mut fixture, 0), "a disk without an index has no headroom");
}

#[test]
fn groups_that_share_their_headroom_keep_as_much_as_one_other() {
    let mut fixture = Fixture::new(1, 1 << 16);
    for id in 0..3 {
        fixture.create(group(id), replica(id as u8 + 1), state(1, 0));
    }
    fixture.process_pending();
    let mut kept_mebibytes_after = |id, headroom| {
        fixture.chunks.set_headroom(group(id), headroom);
        fixture.chunks.usage().data_reserved >> 20
    };
    assert_eq!(kept_mebibytes_after(0, Headroom::Shared { is_open: false }), 64);
    assert_eq!(kept_mebibytes_after(1, Headroom::Shared { is_open: true }), 64);
    assert_eq!(kept_mebibytes_after(2, Headroom::Kept), 128);
    assert_eq!(kept_mebibytes_after(0, Headroom::Unneeded), 128);
    assert_eq!(kept_mebibytes_after(1, Headroom::Unneeded), 64);
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_disk_that_ends_when_it_is_full_is_found() {
    holdfast_testkit_planted::must_find(crate::bugs::FULL_DISK_FAILS, a_full_disk_is_discarded_to_the_last_block);
}

#[test]
fn discards_that_free_no_space_because_of_a_snapshot_wait_for_its_deletion() {
    let (mut fixture, leaves) = filled(1);
    let snapshot = fixture.take_snapshot(group(0), state(3, 0));
    fixture.process_pending();
    assert_eq!(fixture.snapshots(group(0)), [snapshot], "its state and the table have space");
    let waits = discard_all(&mut fixture, leaves).expect_err("the snapshot keeps all discarded data");
    assert!(waits > 0 && !fixture.chunks.may_get_space());
    reads_right(&mut fixture, 0, leaves);
    fixture.read_snapshot(group(0), snapshot, 0, 1);
    fixture.delete_snapshot(group(0), snapshot);
    checkpoint(&mut fixture, 0, 0);
    assert_eq!(fixture.snapshots(group(0)), []);
    assert_eq!(discard_all(&mut fixture, leaves), Ok(()));
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn a_checkpoint_does_not_wait_for_space_that_was_reserved_for_its_own_layer() {
    let (mut fixture, leaves) = filled(1);
    // Nothing was ever written to these blocks, so there is nothing to discard; but that is known only after reading
    // the map. No space was reserved for these discards, as if an earlier release had filled the log.
    let thin = leaves.div_ceil(LEAVES_PER_DISCARD);
    for n in thin..thin + 30 {
        fixture.apply(group(0), vec![zero(n * ZERO_BLOCKS_MAX, ZERO_BLOCKS_MAX)]);
    }
    assert_eq!(fixture.chunks.available_blocks(), 0);
    let snapshot = fixture.take_snapshot(group(0), state(3, 0));
    fixture.process_pending();
    assert_eq!(fixture.snapshots(group(0)), [snapshot]);
    fixture.apply(group(0), vec![zero(thin * ZERO_BLOCKS_MAX, ZERO_BLOCKS_MAX)]);
    checkpoint(&mut fixture, 0, 70_000);
    fixture.check_leaks();
    fixture.crash();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_checkpoint_that_waits_for_itself_is_found() {
    let test = a_checkpoint_does_not_wait_for_space_that_was_reserved_for_its_own_layer;
    holdfast_testkit_planted::must_find(crate::bugs::CHECKPOINT_WAITS_FOR_ITSELF, test);
}

/// Applies more discards than there is space for. No space was reserved for them, as if an earlier release had filled
/// the log. With a snapshot that keeps the discarded data, they free no space either.
fn overfilled(snapshot: bool) -> (Fixture, u64) {
    let (mut fixture, leaves) = filled(2);
    if snapshot {
        fixture.take_snapshot(group(0), state(3, 0));
        fixture.process_pending();
    }
    for n in 0..leaves.div_ceil(LEAVES_PER_DISCARD) {
        fixture.apply(group(0), vec![zero(n * ZERO_BLOCKS_MAX, ZERO_BLOCKS_MAX)]);
    }
    let numbers = fixture.numbers(40);
    fixture.apply(group(0), vec![write(8, &numbers)]);
    fixture.checkpoint(group(0), state(4, 70_000));
    (fixture, leaves)
}

#[test]
fn a_checkpoint_without_space_waits_for_a_deletion_while_its_data_is_readable() {
    let (mut fixture, leaves) = overfilled(true);
    fixture.process_pending();
    assert!(!fixture.failed && fixture.chunks.shortage.is_waiting(group(0)));
    for id in 0..2 {
        reads_right(&mut fixture, id, leaves);
    }
    assert_eq!(fixture.chunks.reserve(group(0), u64::MAX, 1), Err(StoreError::Full));
    assert!(!fixture.chunks.may_get_space(), "writes are refused and do not wait");
    let waiting = fixture.models[&group(0)].states.len();
    fixture.delete(group(1));
    fixture.process_pending();
    assert!(fixture.models[&group(0)].states.len() < waiting, "the checkpoint is done");
    fixture.check_leaks();
    fixture.crash();
    assert_eq!(fixture.chunks.reserve(group(0), u64::MAX, 256), Ok(()));
}

#[test]
fn a_group_whose_checkpoint_waits_for_space_can_be_deleted() {
    let (mut fixture, _) = overfilled(true);
    fixture.process_pending();
    fixture.delete(group(0));
    fixture.process_pending();
    assert!(!fixture.failed && !fixture.models.contains_key(&group(0)));
    fixture.check_leaks();
    assert_eq!(fixture.chunks.usage().data_reserved, 0);
}

#[test]
fn discards_that_need_too_much_space_are_written_in_parts() {
    let (mut fixture, leaves) = overfilled(false);
    let waiting = fixture.models[&group(0)].states.len();
    fixture.process_pending();
    assert!(!fixture.failed && fixture.chunks.shortage.is_empty());
    assert!(fixture.models[&group(0)].states.len() < waiting, "the checkpoint is done");
    for id in 0..2 {
        reads_right(&mut fixture, id, leaves);
    }
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn a_crash_while_a_checkpoint_finds_no_space_loses_nothing() {
    let (mut before, mut between) = (0, 0);
    for snapshot in [false, true] {
        for completions in (0..).step_by(29) {
            let (mut fixture, _) = overfilled(snapshot);
            fixture.collect();
            (0..completions).for_each(|_| fixture.complete_any());
            let finished = fixture.in_flight.is_empty();
            let header = fixture.chunks.groups[&group(0)].header.clone();
            before += usize::from(header.write_back_to == 0);
            between += usize::from(!header.is_of_one_index());
            fixture.random = Prng::new(completions);
            fixture.crash();
            fixture.delete(group(1));
            fixture.process_pending();
            checkpoint(&mut fixture, 0, 0);
            assert!(!fixture.failed);
            fixture.check_leaks();
            if finished {
                break;
            }
        }
    }
    assert!(before > 0 && between > 0, "before the first part: {before}, after one: {between}");
}
