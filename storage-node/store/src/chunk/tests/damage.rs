//! Corruption of each kind of block, with the outcome that the caller sees.

use std::assert_matches;

use crate::chunk::layout::{BlockNumber, Named, SLOT_BYTES};
use crate::chunk::page::LEAF_BLOCKS;
use crate::chunk::tests::harness::{Fixture, group, replica, state, write, zero};
use crate::device::BLOCK_BYTES;
use crate::group::{Damage, ReadError, StoreError, StoreEvent};
use crate::ops::{DeviceError, DeviceOp};

/// Three leaves of data below an inner page, all of it checkpointed.
fn prepared() -> Fixture {
    let mut fixture = Fixture::new(1, 300);
    fixture.create(group(0), replica(1), state(1, 100_000));
    fixture.process_pending();
    for leaf in 0..3 {
        let numbers = fixture.numbers(20);
        fixture.apply(group(0), vec![write(leaf * LEAF_BLOCKS + 8, &numbers)]);
    }
    fixture.checkpoint(group(0), state(2, 100_000));
    fixture.process_pending();
    fixture
}

fn offset(fixture: &Fixture, block_number: BlockNumber) -> u64 {
    fixture.chunks.layout.offset(block_number)
}

/// The place of a leaf, as the root references it.
fn leaf_block(fixture: &mut Fixture, number: u64) -> BlockNumber {
    let root = fixture.chunks.groups[&group(0)].header.root.page.unwrap();
    let page = fixture.chunks.cache.get(root.block_number);
    let page = page.expect("the root was used last");
    page.inner().children[number as usize].unwrap().page.block_number
}

fn read_fails(fixture: &mut Fixture, first: u64, count: u32) -> ReadError {
    fixture.read(group(0), first, count);
    fixture.process_pending();
    let error = fixture.failures.pop().expect("the read fails");
    assert_eq!(fixture.failures, []);
    error
}

#[test]
fn only_the_rotten_blocks_of_a_slot_fail_to_read() {
    let mut fixture = prepared();
    fixture.read(group(0), 0, 256);
    fixture.process_pending();
    let root = fixture.chunks.groups[&group(0)].header.root.page.unwrap();
    let first = leaf_block(&mut fixture, 0);
    assert_ne!(first, root.block_number);
    let leaf = fixture.chunks.cache.get(first).expect("just read");
    let slot = leaf.leaf().slots[0].block_number;
    for block in [9, 10] {
        let at = offset(&fixture, BlockNumber(slot.0 + block));
        fixture.disk.rot(at);
    }
    assert_eq!(read_fails(&mut fixture, 0, 64), ReadError::Corrupt { first_block: 9, count: 2 });
    assert_eq!(fixture.chunks.counters().corrupt_blocks, 2);
    fixture.read(group(0), 11, 64);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    // Overwriting repairs a block permanently.
    let numbers = fixture.numbers(2);
    fixture.apply(group(0), vec![write(9, &numbers)]);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.process_pending();
    fixture.crash();
    fixture.check_leaks();
}

#[test]
fn a_rotten_leaf_loses_its_blocks_until_they_are_overwritten() {
    let mut fixture = prepared();
    fixture.read(group(0), 0, 64);
    fixture.process_pending();
    let leaf = leaf_block(&mut fixture, 1);
    let at = offset(&fixture, leaf);
    fixture.disk.rot(at);
    let found = fixture.reopen();
    assert_eq!(found[0].damage, None, "lost blocks are reported by reads");
    assert_eq!(fixture.chunks.counters().corrupt_pages, 1);
    assert_eq!(read_fails(&mut fixture, 250, 16), ReadError::Corrupt { first_block: 256, count: 10 });
    fixture.read(group(0), 0, 256);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);

    // After a later checkpoint of a neighbouring block, the lost blocks are still known, also across restarts.
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(300, &numbers)]);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.process_pending();
    let found = fixture.reopen();
    assert_eq!(found[0].damage, None);
    assert_eq!(read_fails(&mut fixture, 256, 256), ReadError::Corrupt { first_block: 256, count: 44 });
    fixture.read(group(0), 300, 1);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);

    let numbers = fixture.numbers(256);
    fixture.apply(group(0), vec![write(256, &numbers)]);
    fixture.checkpoint(group(0), state(4, 0));
    fixture.process_pending();
    fixture.crash();
    fixture.check_leaks();
}

#[test]
fn a_rotten_root_loses_only_what_is_below_it() {
    let mut fixture = prepared();
    let root = fixture.chunks.groups[&group(0)].header.root.page.unwrap();
    let at = offset(&fixture, root.block_number);
    fixture.disk.rot(at);
    let found = fixture.reopen();
    assert_eq!(found[0].damage, None);
    assert_eq!(read_fails(&mut fixture, 0, 4), ReadError::Corrupt { first_block: 0, count: 4 });
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(1, &numbers)]);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.process_pending();
    fixture.reopen();
    fixture.read(group(0), 1, 1);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    assert_eq!(read_fails(&mut fixture, 600, 1), ReadError::Corrupt { first_block: 600, count: 1 });
    fixture.check_leaks();
}

#[test]
fn a_rotten_state_damages_the_group() {
    let mut fixture = prepared();
    let state_slot = fixture.chunks.allocator.named().into_iter().find_map(|named| match named {
        Named::Slot(block_number) if is_state(&fixture, block_number) => Some(block_number),
        _ => None,
    });
    let at = offset(&fixture, state_slot.unwrap());
    fixture.disk.rot(at);
    let found = fixture.reopen();
    assert_matches!(&found[0].damage, Some(Damage::Checkpoint { reason }) if reason.contains("state"));
    assert_eq!((found[0].group, found[0].replica, found[0].index), (group(0), replica(1), 3));
    assert_eq!(fixture.chunks.checkpoint(group(0), 3, 30, state(3, 0)), Err(StoreError::Damaged));
    assert_eq!(read_fails(&mut fixture, 8, 4), ReadError::Corrupt { first_block: 8, count: 4 });
    fixture.chunks.delete_group(group(0), replica(1)).unwrap();
    fixture.process_pending();
    fixture.crash();
    assert!(fixture.models.is_empty());
}

#[test]
fn a_sector_behind_the_end_of_a_state_may_be_unreadable() {
    use crate::chunk::header::StateHome;
    let mut fixture = prepared();
    let StateHome::Slots { block_numbers, bytes, .. } = &fixture.chunks.groups[&group(0)].header.state else {
        panic!()
    };
    let (last, used) = (block_numbers[1], *bytes as usize - SLOT_BYTES);
    let behind = offset(&fixture, last) + used.next_multiple_of(BLOCK_BYTES) as u64;
    fixture.disk.break_sector(behind);
    assert_eq!(fixture.reopen()[0].damage, None, "the state does not use this sector");
    fixture.disk.break_sector(behind - 1);
    assert!(fixture.reopen()[0].damage.is_some());
}

fn is_state(fixture: &Fixture, block_number: BlockNumber) -> bool {
    use crate::chunk::header::StateHome;
    let state = &fixture.chunks.groups[&group(0)].header.state;
    matches!(state, StateHome::Slots { block_numbers, .. } if block_numbers.contains(&block_number))
}

#[test]
fn one_rotten_copy_of_a_new_header_is_harmless_two_are_reported() {
    let mut fixture = Fixture::new(1, 100);
    fixture.create(group(0), replica(1), state(1, 10));
    fixture.process_pending();
    let header = fixture.chunks.groups[&group(0)].header.clone();
    let at = fixture.chunks.layout.header_offset(header.entry, header.generation);
    fixture.disk.rot(at);
    let found = fixture.reopen();
    assert_eq!((found.len(), found[0].replica), (1, replica(1)));
    for copy in fixture.chunks.layout.copies(header.entry) {
        fixture.disk.rot(fixture.chunks.layout.offset(copy));
    }
    let found = fixture.reopen();
    assert_eq!(found, []);
    assert_eq!(fixture.chunks.damaged_entries(), [header.entry]);
}

#[test]
fn an_old_header_whose_slots_have_a_new_owner_damages_only_its_group() {
    let mut fixture = prepared();
    fixture.create(group(1), replica(2), state(1, 0));
    fixture.process_pending();
    let former = fixture.chunks.groups[&group(0)].header.clone();
    // Replace all of group 0's pages and free a slot, which group 1 then allocates.
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(8, &numbers), zero(256, 256)]);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.process_pending();
    for n in 0..16 {
        let numbers = fixture.numbers(256);
        fixture.apply(group(1), vec![write(n * 256, &numbers)]);
    }
    fixture.checkpoint(group(1), state(3, 0));
    fixture.process_pending();
    fixture.leave_behind(former);
    let header = fixture.chunks.groups[&group(0)].header.clone();
    let at = fixture.chunks.layout.header_offset(header.entry, header.generation);
    fixture.disk.rot(at);
    let found = fixture.reopen();
    let damage = |id| found.iter().find(|found| found.group == group(id)).unwrap().damage.clone();
    assert_matches!(damage(0), Some(Damage::Checkpoint { .. }));
    assert_eq!(damage(1), None);
    for n in 0..16 {
        fixture.read(group(1), n * 256, 256);
    }
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
}

#[test]
fn a_failed_write_fails_the_disk_and_every_read_in_flight() {
    let mut fixture = prepared();
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(8, &numbers)]);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.chunks.read(group(0), 256, 16, 99);
    let ops = fixture.chunks.take_ops();
    let header = ops.iter().find(|op| matches!(op, DeviceOp::Write { durable: true, .. })).unwrap();
    let error = DeviceError::Flush { reason: "gone".to_owned() };
    fixture.chunks.on_completion(header.id(), Err(error));
    let events = fixture.chunks.take_events();
    assert_matches!(&events[0], StoreEvent::Read { token: 99, result: Err(ReadError::Failed) });
    assert_matches!(&events[1], StoreEvent::Failed { reason } if reason.contains("gone"));
    assert_eq!(fixture.chunks.checkpoint(group(0), 9, 0, state(1, 0)), Err(StoreError::Failed));
    assert!(fixture.chunks.take_ops().is_empty());
}

#[test]
fn old_bytes_in_the_page_cache_are_not_taken_for_damage() {
    let mut fixture = prepared();
    fixture.read(group(0), 8, 1);
    fixture.process_pending();
    fixture.read(group(0), 8, 1);
    let op = fixture.in_flight.pop().expect("the block is read").op;
    let DeviceOp::Read { id, cached: true, .. } = op else { panic!("{op:?}") };
    fixture.chunks.on_completion(id, Ok(vec![0xEE; 4096].into()));
    fixture.collect();
    fixture.process_pending();
    assert_eq!((&fixture.failures[..], fixture.chunks.counters().corrupt_blocks), (&[][..], 0));
}

/// Completes all reads with an error.
fn fail_reads(fixture: &mut Fixture) {
    for op in fixture.chunks.take_ops() {
        let DeviceOp::Read { id, offset, length, .. } = op else { panic!("only reads are submitted") };
        let error = DeviceError::Read { offset, length: u64::from(length), reason: "medium".to_owned() };
        fixture.chunks.on_completion(id, Err(error));
    }
    // An operation for several blocks is retried block by block.
    for op in fixture.chunks.take_ops() {
        let error = DeviceError::Read { offset: 0, length: 4096, reason: "medium".to_owned() };
        fixture.chunks.on_completion(op.id(), Err(error));
    }
}

#[test]
fn an_unreadable_block_or_page_is_treated_like_a_corrupt_one() {
    let mut fixture = prepared();
    fixture.read(group(0), 8, 4);
    fixture.process_pending();
    fixture.chunks.read(group(0), 8, 4, 70);
    fail_reads(&mut fixture);
    let corrupt = |first_block, count| Err(ReadError::Corrupt { first_block, count });
    assert_eq!(fixture.chunks.take_events(), [StoreEvent::Read { token: 70, result: corrupt(8, 4) }]);
    // Later reads try the blocks themselves again. Only pages are treated as lost from now on.
    fixture.read(group(0), 8, 4);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);

    fixture.reopen();
    fixture.chunks.read(group(0), 600, 10, 71);
    fail_reads(&mut fixture);
    assert_eq!(fixture.chunks.take_events(), [StoreEvent::Read { token: 71, result: corrupt(600, 10) }]);
    assert_eq!((fixture.chunks.counters().read_errors, fixture.chunks.counters().corrupt_pages), (1, 1));
    assert_eq!(read_fails(&mut fixture, 8, 1), ReadError::Corrupt { first_block: 8, count: 1 }, "its root is lost");
    assert_eq!(fixture.reopen()[0].damage, None);
    fixture.read(group(0), 8, 1);
    fixture.process_pending();
    assert_eq!(fixture.failures, [], "the next open can read the root");
}

#[test]
fn copying_a_rotten_slot_keeps_other_blocks_readable() {
    let mut fixture = prepared();
    fixture.read(group(0), 8, 4);
    fixture.process_pending();
    let leaf = leaf_block(&mut fixture, 0);
    let leaf = fixture.chunks.cache.get(leaf).expect("just read");
    let at = offset(&fixture, BlockNumber(leaf.leaf().slots[0].block_number.0 + 10));
    let frozen = fixture.chunks.freeze(group(0)).unwrap();
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(9, &numbers)]);
    fixture.disk.rot(at);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.process_pending();
    assert_eq!(read_fails(&mut fixture, 8, 8), ReadError::Corrupt { first_block: 10, count: 1 });
    fixture.read(group(0), 8, 2);
    fixture.read(group(0), 11, 5);
    fixture.read_frozen(group(0), frozen, 9, 1);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    fixture.chunks.thaw(group(0), frozen.id);
    fixture.check_leaks();
}
