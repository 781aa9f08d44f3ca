//! Reads in flight while checkpoints overwrite and free the slots that they read from.

use std::assert_matches;

use crate::chunk::Kept;
use crate::chunk::layout::{BlockNumber, Named};
use crate::chunk::tests::harness::{Fixture, group, replica, state, write, zero};
use crate::ops::DeviceOp;

/// Blocks 8 to 27 are checkpointed, and their leaf is in the cache.
fn prepared() -> Fixture {
    let mut fixture = Fixture::new(1, 100);
    fixture.limits.cached_pages = 100;
    fixture.reopen();
    fixture.create(group(0), replica(1), state(1, 0));
    fixture.process_pending();
    let numbers = fixture.numbers(20);
    fixture.apply(group(0), vec![write(8, &numbers)]);
    fixture.checkpoint(group(0), state(2, 0));
    fixture.process_pending();
    fixture
}

fn first_slot(fixture: &mut Fixture) -> BlockNumber {
    let root = fixture.chunks.groups[&group(0)].header.root.page.unwrap();
    fixture.chunks.cache.get(root.block_number).expect("it was just written").leaf().slots[0].block_number
}

/// Completes everything except the read that is the first operation in flight.
fn complete_others(fixture: &mut Fixture) {
    assert_matches!(fixture.in_flight[0].op, DeviceOp::Read { .. });
    while fixture.in_flight.len() > 1 {
        fixture.complete(1);
    }
}

#[test]
fn a_checkpoint_overwrites_no_block_that_an_earlier_read_still_fetches() {
    let mut fixture = prepared();
    fixture.read(group(0), 8, 4);
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(9, &numbers)]);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.collect();
    complete_others(&mut fixture);
    assert_eq!(fixture.chunks.groups[&group(0)].header.index, 1, "the checkpoint waits");
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    assert_eq!(fixture.chunks.groups[&group(0)].header.index, 2);
}

#[test]
fn a_slot_is_not_reused_while_a_read_fetches_from_it() {
    let mut fixture = prepared();
    let slot = Named::Slot(first_slot(&mut fixture));
    let frozen = fixture.chunks.freeze(group(0)).unwrap();
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(9, &numbers)]);
    fixture.checkpoint(group(0), state(3, 0));
    // The intent is in flight. This read uses the map from before, whose slot the checkpoint copies.
    let intent = fixture.chunks.take_ops();
    fixture.read(group(0), 10, 1);
    assert_eq!(intent.len(), 1);
    fixture.submit(intent);
    complete_others(&mut fixture);
    assert_eq!(fixture.chunks.groups[&group(0)].header.index, 2, "the checkpoint is done");
    fixture.chunks.thaw(group(0), frozen.id);
    assert!(fixture.chunks.allocator.named().contains(&slot), "the read delays its reuse");
    fixture.process_pending();
    assert!(!fixture.chunks.allocator.named().contains(&slot));
    assert_eq!(fixture.failures, []);
    fixture.check_leaks();
}

#[test]
fn after_a_thaw_a_checkpoint_waits_for_reads_of_the_frozen_map() {
    let mut fixture = prepared();
    let frozen = fixture.chunks.freeze(group(0)).unwrap();
    // Another group's commit is first, so that this one is planned after the thaw.
    fixture.create(group(1), replica(2), state(1, 0));
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(9, &numbers)]);
    fixture.checkpoint(group(0), state(3, 0));
    let first = fixture.chunks.take_ops();
    fixture.read_frozen(group(0), frozen, 9, 1);
    fixture.submit(first);
    fixture.chunks.thaw(group(0), frozen.id);
    complete_others(&mut fixture);
    assert_eq!(fixture.chunks.groups[&group(0)].header.index, 1, "the checkpoint waits");
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    fixture.check_leaks();
}

#[test]
fn a_query_keeps_the_pages_it_waits_for() {
    let mut fixture = prepared();
    fixture.reopen();
    let frozen = fixture.chunks.freeze(group(0)).unwrap();
    let root = fixture.chunks.groups[&group(0)].header.root.page.unwrap();
    fixture.chunks.changed_since(group(0), Some(Kept::Frozen(frozen.id)), 0, 0, 5);
    fixture.collect();
    fixture.chunks.thaw(group(0), frozen.id);
    fixture.apply(group(0), vec![zero(0, 64)]);
    fixture.checkpoint(group(0), state(3, 0));
    fixture.collect();
    while fixture.in_flight.iter().any(|in_flight| !matches!(in_flight.op, DeviceOp::Read { .. })) {
        let n = fixture.in_flight.iter().position(|in_flight| !matches!(in_flight.op, DeviceOp::Read { .. }));
        fixture.complete(n.unwrap());
    }
    assert!(fixture.chunks.allocator.named().contains(&Named::Page(root.block_number)));
    fixture.process_pending();
    let answers = fixture.chunks.take_changes();
    let slots = answers[0].result.as_ref().unwrap().slots.iter();
    let slots: Vec<(u64, u64, u16)> = slots.map(|change| (change.slot, change.index, change.present)).collect();
    assert_eq!(slots, [(0, 1, 0xff00), (1, 1, 0x0fff)]);
    fixture.check_leaks();
}
