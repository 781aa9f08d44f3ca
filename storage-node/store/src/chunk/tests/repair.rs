//! Corrupt blocks are replaced with another replica's: immediately for reads, durably with the next checkpoint.

use std::assert_matches;
use std::collections::BTreeSet;

use holdfast_testkit_random::Prng;

use crate::chunk::cache::PageCache;
use crate::chunk::layout::{BlockNumber, SLOT_BLOCKS};
use crate::chunk::page::{LEAF_BLOCKS, LEAF_SLOTS};
use crate::chunk::tests::harness::{Blocks, Fixture, bytes_of, group, hash_of, replica, state, write, zero};
use crate::chunk::{Kept, RepairEvent, RepairResult, SlotCopy};
use crate::device::BLOCK_BYTES;
use crate::group::ReadError;
use crate::ops::{DeviceError, DeviceOp};

/// The slot's contents on a replica that has applied everything up to an index.
fn copy_at(fixture: &Fixture, slot: u64, index: u64) -> SlotCopy {
    copy_of(&fixture.models[&group(0)].blocks_at(index), slot, index)
}

fn copy_of(blocks: &Blocks, slot: u64, index: u64) -> SlotCopy {
    let first = slot * SLOT_BLOCKS;
    let present = (0..SLOT_BLOCKS).filter(|block| blocks.contains_key(&(first + block)));
    let present: u16 = present.fold(0, |mask, block| mask | 1 << block);
    let all = bytes_of(blocks, first, SLOT_BLOCKS as u32);
    let held = all.chunks(BLOCK_BYTES).enumerate().filter(|(block, _)| present & (1 << block) != 0);
    let data: Vec<u8> = held.flat_map(|(_, block)| block.to_vec()).collect();
    SlotCopy { index, present, bad: 0, data: data.into() }
}

fn repair(fixture: &mut Fixture, slot: u64, copy: SlotCopy) -> RepairResult {
    let applied = fixture.models[&group(0)].last();
    fixture.chunks.repair(group(0), slot, copy, applied, slot);
    repaired(fixture, slot)
}

fn repair_snapshot(fixture: &mut Fixture, snapshot: u64, slot: u64, copy: SlotCopy) -> RepairResult {
    fixture.chunks.repair_snapshot(group(0), snapshot, slot, copy, slot);
    repaired(fixture, slot)
}

fn repaired(fixture: &mut Fixture, slot: u64) -> RepairResult {
    fixture.process_pending();
    let events = fixture.chunks.take_repair_events();
    let repaired = |event: &RepairEvent| match event {
        RepairEvent::Repaired { token, result } if *token == slot => Some(*result),
        _ => None,
    };
    events.iter().find_map(repaired).expect("every copy gets a result")
}

/// Slots reported as corrupt since the last call.
fn corrupt(fixture: &mut Fixture) -> BTreeSet<u64> {
    let slots = fixture.chunks.take_repair_events().into_iter().filter_map(|event| match event {
        RepairEvent::Corrupt { group: found, snapshot, slots } => {
            assert_eq!((found, snapshot), (group(0), None));
            Some(slots)
        }
        _ => None,
    });
    slots.flatten().collect()
}

/// Reads until it succeeds, with the other replica's help. Returns the slots that had to be repaired.
fn read_healing(fixture: &mut Fixture, first: u64, count: u32) -> BTreeSet<u64> {
    let mut healed = BTreeSet::new();
    for _ in 0..=2 * u64::from(count) {
        fixture.read(group(0), first, count);
        fixture.process_pending();
        match fixture.failures.pop() {
            None => return healed,
            Some(ReadError::Corrupt { .. }) => {}
            Some(error) => panic!("{error}"),
        }
        let last = fixture.models[&group(0)].last();
        for slot in corrupt(fixture) {
            let copy = copy_at(fixture, slot, last);
            let result = repair(fixture, slot, copy);
            assert_matches!(result, RepairResult::Repaired { missing: 0, .. });
            healed.insert(slot);
        }
    }
    panic!("the read never succeeds");
}

/// Three leaves of data, checkpointed.
fn prepared(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, 300);
    fixture.create(group(0), replica(1), state(1, 100_000));
    fixture.process_pending();
    for leaf in 0..3 {
        let numbers = fixture.numbers(40);
        fixture.apply(group(0), vec![write(leaf * LEAF_BLOCKS + 8, &numbers)]);
    }
    fixture.checkpoint(group(0), state(2, 100_000));
    fixture.process_pending();
    fixture
}

fn leaf(fixture: &mut Fixture, number: u64) -> BlockNumber {
    fixture.read(group(0), number * LEAF_BLOCKS, 1);
    fixture.process_pending();
    let root = fixture.chunks.groups[&group(0)].header.root.page.unwrap();
    let page = fixture.chunks.cache.get(root.block_number).expect("the root was used last");
    page.inner().children[number as usize].unwrap().page.block_number
}

fn slot_start(fixture: &mut Fixture, slot: u64) -> BlockNumber {
    let block_number = leaf(fixture, slot / LEAF_SLOTS as u64);
    let page = fixture.chunks.cache.get(block_number).expect("just read");
    page.leaf().slots[(slot % LEAF_SLOTS as u64) as usize].block_number
}

fn rot(fixture: &Fixture, block_number: BlockNumber) {
    fixture.disk.rot(fixture.chunks.layout.offset(block_number));
}

fn read_fails(fixture: &mut Fixture) {
    fixture.read(group(0), 16, 16);
    fixture.process_pending();
    assert_eq!(fixture.failures.pop(), Some(ReadError::Corrupt { first_block: 16, count: 16 }));
}

fn finish(fixture: &mut Fixture) {
    fixture.checkpoint(group(0), state(3, 100_000));
    fixture.process_pending();
}

#[test]
fn a_repaired_block_is_readable_immediately_and_moves_to_a_new_slot() {
    let mut fixture = prepared(1);
    let old = slot_start(&mut fixture, 1);
    for block in [0, 3, 4] {
        rot(&fixture, BlockNumber(old.0 + block));
    }
    assert_eq!(read_healing(&mut fixture, 0, 64), BTreeSet::from([1]));
    assert_eq!(fixture.requested, [group(0)], "the checkpoint is requested");
    let counters = fixture.chunks.counters();
    assert_eq!((counters.corrupt_blocks, counters.repaired_blocks), (3, 16));
    finish(&mut fixture);
    assert_ne!(slot_start(&mut fixture, 1), old);
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn blocks_that_changed_meanwhile_are_not_taken_from_the_copy() {
    let mut fixture = prepared(2);
    let old = slot_start(&mut fixture, 1);
    for block in 0..16 {
        rot(&fixture, BlockNumber(old.0 + block));
    }
    // The leaf is cached, so the copy is processed before the checkpoint ends.
    fixture.chunks.cache = PageCache::new(100);
    read_fails(&mut fixture);
    let index = fixture.models[&group(0)].last();
    let copy = copy_at(&fixture, 1, index);
    // One block changes before the copy arrives, one during it, and one after, with a checkpoint started in between.
    let numbers = fixture.numbers(3);
    fixture.apply(group(0), vec![write(17, &numbers[..1])]);
    fixture.checkpoint(group(0), state(3, 10));
    fixture.apply(group(0), vec![write(18, &numbers[1..2]), zero(20, 2)]);
    fixture.collect();
    fixture.complete(0);
    fixture.chunks.repair(group(0), 1, copy, 0, 0);
    fixture.apply(group(0), vec![write(19, &numbers[2..])]);
    fixture.process_pending();
    let repaired = RepairEvent::Repaired { token: 0, result: RepairResult::Repaired { blocks: 12, missing: 0 } };
    assert!(fixture.chunks.take_repair_events().contains(&repaired));
    assert_eq!(read_healing(&mut fixture, 0, 64), BTreeSet::new());
    finish(&mut fixture);
    assert_eq!(read_healing(&mut fixture, 0, 64), BTreeSet::new());
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn repairing_older_blocks_keeps_the_index_of_a_slots_latest_change() {
    let mut fixture = prepared(3);
    let old = slot_start(&mut fixture, 1);
    rot(&fixture, BlockNumber(old.0 + 5));
    let numbers = fixture.numbers(1);
    let changed = fixture.apply(group(0), vec![write(16, &numbers)]);
    let copy = copy_at(&fixture, 1, changed);
    fixture.checkpoint(group(0), state(3, 10));
    fixture.collect();
    fixture.chunks.repair(group(0), 1, copy, 0, 0);
    fixture.process_pending();
    finish(&mut fixture);
    let frozen = fixture.chunks.freeze(group(0)).unwrap();
    let changes = fixture.changes(group(0), Kept::Frozen(frozen.id), changed - 1);
    assert_eq!(changes.slots.iter().map(|change| (change.slot, change.index)).collect::<Vec<_>>(), [(1, changed)]);
}

#[test]
fn a_rotten_page_is_rebuilt_from_the_other_replica() {
    for level in [0, 1] {
        let mut fixture = prepared(4);
        let block_number = match level {
            0 => leaf(&mut fixture, 1),
            _ => fixture.chunks.groups[&group(0)].header.root.page.unwrap().block_number,
        };
        rot(&fixture, block_number);
        fixture.reopen();
        assert_eq!(fixture.chunks.map_hash(group(0)).is_some(), level == 0 || level == 1, "the header has them");
        let healed = read_healing(&mut fixture, 256, 256);
        assert_eq!(healed, (16..32).collect());
        read_healing(&mut fixture, 0, 256);
        read_healing(&mut fixture, 512, 256);
        finish(&mut fixture);
        // No read has requested the other leaves below the root: they are still marked as lost.
        if level == 0 {
            fixture.reopen();
            assert!(fixture.chunks.map_hash(group(0)).is_some(), "nothing is lost, so open counts again");
            fixture.crash();
            fixture.check_leaks();
        } else {
            fixture.reopen();
            assert_eq!(read_healing(&mut fixture, 0, 256), BTreeSet::new());
            assert_eq!(read_healing(&mut fixture, 512, 256), BTreeSet::new());
        }
    }
}

#[test]
fn a_copy_with_a_wrong_index_or_wrong_content_is_refused() {
    let mut fixture = prepared(5);
    let old = slot_start(&mut fixture, 1);
    rot(&fixture, BlockNumber(old.0 + 1));
    let last = fixture.models[&group(0)].last();
    let stale = copy_at(&fixture, 1, last - 1);
    assert_eq!(repair(&mut fixture, 1, stale), RepairResult::Stale);
    let early = SlotCopy { index: last + 1, ..copy_at(&fixture, 1, last) };
    assert_eq!(repair(&mut fixture, 1, early), RepairResult::Behind);
    let mut wrong = copy_at(&fixture, 1, last);
    let mut bytes = wrong.data.to_vec();
    bytes[5] ^= 1;
    wrong.data = bytes.into();
    assert_eq!(repair(&mut fixture, 1, wrong), RepairResult::Mismatch);
    let right = copy_at(&fixture, 1, last);
    let fewer = SlotCopy { present: right.present & !1, data: right.data.slice(BLOCK_BYTES..), ..right.clone() };
    assert_eq!(repair(&mut fixture, 1, fewer), RepairResult::Mismatch);
    // Two replicas that are corrupt in different blocks can together restore all of them.
    let partly =
        SlotCopy { bad: 1 << 7, data: [&right.data[..7 * 4096], &right.data[8 * 4096..]].concat().into(), ..right };
    assert_eq!(repair(&mut fixture, 1, partly), RepairResult::Repaired { blocks: 15, missing: 1 << 7 });
    assert_eq!(read_healing(&mut fixture, 0, 64), BTreeSet::new());
    finish(&mut fixture);
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn a_crash_at_any_operation_of_a_repair_loses_no_data() {
    let (mut before, mut after) = (0, 0);
    for seed in 0..8 {
        for completions in 0.. {
            let mut fixture = prepared(seed);
            let old = slot_start(&mut fixture, 17);
            rot(&fixture, BlockNumber(old.0 + 2));
            read_healing(&mut fixture, 256, 64);
            let numbers = fixture.numbers(2);
            fixture.apply(group(0), vec![write(275, &numbers)]);
            fixture.checkpoint(group(0), state(3, 70_000));
            fixture.collect();
            for _ in 0..completions {
                fixture.complete_any();
            }
            let finished = fixture.in_flight.is_empty();
            fixture.random = Prng::new(seed * 1000 + completions);
            let ops: Vec<DeviceOp> = fixture.in_flight.drain(..).map(|in_flight| in_flight.op).collect();
            fixture.disk = fixture.disk.crashed(&ops, &mut fixture.random);
            let found = fixture.reopen();
            let entries = fixture.models[&group(0)].entries.clone();
            for entry in entries.into_iter().filter(|entry| entry.index > found[0].index) {
                fixture.chunks.apply(group(0), entry.index, entry.mutations);
            }
            let kept = (found[0].index, found[0].state.clone());
            fixture.models.get_mut(&group(0)).unwrap().states = vec![kept];
            let healed = read_healing(&mut fixture, 256, 64);
            if found[0].index == 3 {
                before += 1;
                assert_eq!(healed, BTreeSet::from([17]), "the damage is found again");
            } else {
                after += 1;
                assert_eq!(healed, BTreeSet::new());
            }
            finish(&mut fixture);
            fixture.check_leaks();
            fixture.crash();
            if finished {
                assert_eq!(found[0].index, 4);
                break;
            }
        }
    }
    assert!(before > 20 && after >= 8, "both outcomes occur: {before} {after}");
}

#[test]
fn an_unreadable_sector_loses_only_its_own_block() {
    let mut fixture = prepared(6);
    let old = slot_start(&mut fixture, 1);
    let bad = fixture.chunks.layout.offset(BlockNumber(old.0 + 9));
    let fail = |fixture: &mut Fixture| loop {
        fixture.collect();
        let Some(n) = fixture.in_flight.iter().position(|in_flight| match in_flight.op {
            DeviceOp::Read { offset, length, .. } => (offset..offset + u64::from(length)).contains(&bad),
            _ => false,
        }) else {
            if fixture.in_flight.is_empty() {
                return;
            }
            fixture.complete_any();
            continue;
        };
        let DeviceOp::Read { id, offset, length, .. } = fixture.in_flight.remove(n).op else { unreachable!() };
        let reason = "a bad sector".to_owned();
        let error = DeviceError::Read { offset, length: u64::from(length), reason };
        fixture.chunks.on_completion(id, Err(error));
    };
    fixture.read(group(0), 0, 64);
    fail(&mut fixture);
    assert_eq!(fixture.failures.pop(), Some(ReadError::Corrupt { first_block: 25, count: 1 }));
    // A checkpoint that has to copy the slot keeps its other blocks.
    fixture.chunks.freeze(group(0)).unwrap();
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(16, &numbers)]);
    fixture.checkpoint(group(0), state(3, 10));
    fail(&mut fixture);
    assert!(corrupt(&mut fixture).contains(&1));
    assert_ne!(slot_start(&mut fixture, 1), old);
    fixture.read(group(0), 0, 25);
    fixture.read(group(0), 26, 64);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    assert_eq!(read_healing(&mut fixture, 16, 16), BTreeSet::from([1]));
}

/// Runs a pass of the scrub with repairs. Returns the number of bytes read.
fn scrub(fixture: &mut Fixture) -> u64 {
    fixture.chunks.scrub_from_start();
    let mut read = 0;
    loop {
        fixture.chunks.scrub_step();
        fixture.process_pending();
        let events = fixture.chunks.take_repair_events();
        let step = events.iter().find_map(|event| match event {
            RepairEvent::Scrubbed { bytes, finished } => Some((*bytes, *finished)),
            _ => None,
        });
        let (bytes, finished) = step.expect("every step reports its end");
        read += bytes;
        let last = fixture.models[&group(0)].last();
        for event in events {
            let RepairEvent::Corrupt { snapshot, slots, .. } = event else { continue };
            for slot in slots {
                let copy = copy_at(fixture, slot, snapshot.unwrap_or(last));
                let result = match snapshot {
                    Some(snapshot) => repair_snapshot(fixture, snapshot, slot, copy),
                    None => repair(fixture, slot, copy),
                };
                assert_matches!(result, RepairResult::Repaired { missing: 0, .. });
            }
        }
        if finished {
            return read;
        }
    }
}

#[test]
fn a_scrub_reads_everything_and_reports_nothing_on_a_sound_disk() {
    let mut fixture = prepared(7);
    let (blocks, pages, headers, state) = (120, 4, 2, 100_000u64.div_ceil(4096));
    assert_eq!(scrub(&mut fixture), (blocks + pages + headers + state) * 4096);
    assert_eq!(fixture.chunks.counters(), Default::default());
    assert_eq!(fixture.requested, []);
    // The same if the overlay hides all blocks, except that the data is not read.
    let numbers = fixture.numbers(768);
    for (i, part) in numbers.chunks(256).enumerate() {
        fixture.apply(group(0), vec![write(i as u64 * 256, part)]);
    }
    assert_eq!(scrub(&mut fixture), (pages + headers + state) * 4096);
}

/// Takes two snapshots, with slot 1 written again after each. Returns them with the places of their slots 1.
fn with_snapshots(fixture: &mut Fixture) -> [(u64, BlockNumber); 2] {
    [0, 0].map(|_| {
        let old = slot_start(fixture, 1);
        let snapshot = fixture.take_snapshot(group(0), state(3, 10));
        fixture.process_pending();
        let numbers = fixture.numbers(16);
        fixture.apply(group(0), vec![write(16, &numbers)]);
        fixture.checkpoint(group(0), state(4, 10));
        fixture.process_pending();
        (snapshot, old)
    })
}

#[test]
fn slots_that_only_a_snapshot_references_are_scrubbed_and_repaired() {
    let mut fixture = prepared(9);
    let before = scrub(&mut fixture);
    let snapshots = with_snapshots(&mut fixture);
    // Each snapshot has a slot and a leaf of its own. The state is short now.
    assert_eq!(scrub(&mut fixture), before - 100_000u64.next_multiple_of(4096) + 2 * 17 * 4096);
    for (_, block_number) in snapshots {
        rot(&fixture, BlockNumber(block_number.0 + 3));
        rot(&fixture, BlockNumber(block_number.0 + 4));
    }
    scrub(&mut fixture);
    let counters = fixture.chunks.counters();
    assert_eq!((counters.corrupt_blocks, counters.repaired_blocks), (8, 4), "each is read twice");
    assert_eq!(fixture.requested, [], "no checkpoint is needed");
    scrub(&mut fixture);
    assert_eq!(fixture.chunks.counters(), counters);
    for (snapshot, _) in snapshots {
        fixture.read_snapshot(group(0), snapshot, 0, 256);
    }
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    fixture.check_leaks();
    // The repaired blocks become durable with the next flush.
    let numbers = fixture.numbers(1);
    fixture.apply(group(0), vec![write(0, &numbers)]);
    fixture.checkpoint(group(0), state(5, 10));
    fixture.process_pending();
    fixture.crash();
}

#[test]
fn a_copy_is_written_to_a_snapshot_only_if_it_matches_and_the_snapshot_exists() {
    let mut fixture = prepared(10);
    let [(snapshot, block_number), _] = with_snapshots(&mut fixture);
    for block in [3, 4] {
        rot(&fixture, BlockNumber(block_number.0 + block));
    }
    let right = copy_at(&fixture, 1, snapshot);
    let newer = copy_at(&fixture, 1, snapshot + 1);
    assert_eq!(repair_snapshot(&mut fixture, snapshot, 1, newer), RepairResult::Mismatch);
    let data = [&right.data[..4 * 4096], &right.data[5 * 4096..]].concat().into();
    let partly = SlotCopy { bad: 1 << 4, data, ..right.clone() };
    assert_eq!(
        repair_snapshot(&mut fixture, snapshot, 1, partly),
        RepairResult::Repaired { blocks: 1, missing: 1 << 4 }
    );
    // The snapshot is deleted while the copy is written: its slots are freed only after that.
    fixture.chunks.repair_snapshot(group(0), snapshot, 1, right.clone(), 1);
    fixture.delete_snapshot(group(0), snapshot);
    let is_write = |fixture: &Fixture| fixture.in_flight.iter().position(|it| matches!(it.op, DeviceOp::Write { .. }));
    fixture.collect();
    while is_write(&fixture).is_none() {
        fixture.complete(0);
    }
    let write_again = fixture.in_flight.remove(is_write(&fixture).unwrap());
    fixture.checkpoint(group(0), state(5, 10));
    fixture.process_pending();
    assert!(fixture.snapshots(group(0)).contains(&snapshot));
    fixture.in_flight.push(write_again);
    assert_eq!(repaired(&mut fixture, 1), RepairResult::Repaired { blocks: 1, missing: 0 });
    assert!(!fixture.snapshots(group(0)).contains(&snapshot));
    assert_eq!(repair_snapshot(&mut fixture, snapshot, 1, right), RepairResult::Stale);
    fixture.check_leaks();
    fixture.crash();
}

#[test]
fn a_scrub_finds_every_kind_of_rot_and_all_is_repaired() {
    for kind in 0..6 {
        for cached in [false, true] {
            let mut fixture = prepared(8);
            let header = fixture.chunks.groups[&group(0)].header.clone();
            let table = |generation| fixture.chunks.layout.header_offset(header.entry, generation);
            let offset = match kind {
                0 => table(header.generation),
                1 => table(header.generation + 1),
                2 => {
                    let crate::chunk::header::StateHome::Slots { block_numbers, .. } = &header.state else { panic!() };
                    fixture.chunks.layout.offset(block_numbers[1])
                }
                3 => fixture.chunks.layout.offset(header.root.page.unwrap().block_number),
                4 => {
                    let block_number = leaf(&mut fixture, 2);
                    fixture.chunks.layout.offset(block_number)
                }
                _ => {
                    let block_number = slot_start(&mut fixture, 33);
                    fixture.chunks.layout.offset(BlockNumber(block_number.0 + 6))
                }
            };
            if !cached {
                fixture.chunks.cache = PageCache::new(if kind == 3 { 4 } else { 3 });
            }
            fixture.disk.rot(offset);
            scrub(&mut fixture);
            let counters = fixture.chunks.counters();
            let found = [counters.corrupt_headers, counters.corrupt_pages, counters.corrupt_blocks];
            let expected: [bool; 3] = [kind < 3, kind == 3 || kind == 4, kind == 5 || !cached && kind == 4];
            assert_eq!(found.map(|count| count > 0)[..2], expected[..2], "kind {kind}: {counters:?}");
            assert_eq!(fixture.requested, [group(0)], "kind {kind} is repaired by a checkpoint");
            fixture.requested.clear();
            finish(&mut fixture);
            // After the checkpoint nothing on the disk is corrupt, and a pass reports nothing. If the root was lost,
            // the first pass has also requested each of 253 empty leaves, because it could not know that they were
            // empty.
            let before = fixture.chunks.counters();
            scrub(&mut fixture);
            assert_eq!(fixture.chunks.counters(), before, "kind {kind}");
            let (index, hash) = fixture.chunks.map_hash(group(0)).expect("the pass has counted the map");
            assert_eq!(hash, hash_of(&fixture.models[&group(0)].blocks_at(index)));
            fixture.crash();
            fixture.check_leaks();
        }
    }
}

/// There is nothing to take from a copy. Without a checkpoint, every pass would find the page again.
#[test]
fn a_lost_page_whose_blocks_were_all_overwritten_is_replaced_by_a_checkpoint() {
    let mut fixture = prepared(9);
    let block_number = leaf(&mut fixture, 1);
    rot(&fixture, block_number);
    fixture.reopen();
    fixture.apply(group(0), vec![zero(LEAF_BLOCKS, LEAF_BLOCKS)]);
    fixture.process_pending();
    assert_eq!(fixture.requested, []);
    scrub(&mut fixture);
    assert_eq!(fixture.chunks.counters().repaired_blocks, 0);
    assert_eq!(fixture.requested, [group(0)]);
    finish(&mut fixture);
    let before = fixture.chunks.counters();
    scrub(&mut fixture);
    assert_eq!(fixture.chunks.counters(), before);
}

/// A checkpoint that repairs a lost page does not know the totals of the map until a scrub has counted it.
#[test]
fn a_snapshot_taken_before_the_map_is_counted_is_counted_with_it() {
    let mut fixture = prepared(11);
    let lost = leaf(&mut fixture, 2);
    fixture.chunks.cache = PageCache::new(3);
    rot(&fixture, lost);
    scrub(&mut fixture);
    finish(&mut fixture);
    let snapshot = fixture.take_snapshot(group(0), state(4, 10));
    fixture.process_pending();
    let hash = |fixture: &Fixture| fixture.chunks.snapshots(group(0))[0].hash;
    assert_eq!(hash(&fixture), None);
    scrub(&mut fixture);
    assert_eq!(hash(&fixture), Some(hash_of(&fixture.models[&group(0)].blocks_at(snapshot))));
}
