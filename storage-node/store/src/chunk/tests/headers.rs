//! Headers with a copy that is torn, corrupt or outdated, and blocks that one start can read and another cannot:
//! whatever happens to the group itself, no other group is affected.

use std::collections::BTreeSet;
use std::io;

use holdfast_testkit_random::Prng;

use crate::chunk::header::Header;
use crate::chunk::layout::{BlockNumber, Named};
use crate::chunk::page::LEAF_BLOCKS;
use crate::chunk::tests::harness::{Disk, Fixture, group, replica, state, write, zero};
use crate::chunk::{CheckpointedGroup, Chunks};
use crate::device::{BLOCK_BYTES, Device};
use crate::group::ReadError;
use crate::ops::{DeviceOp, OpIds};

fn overwrite(fixture: &mut Fixture, id: u16, first: u64, count: u64) {
    let numbers = fixture.numbers(count);
    fixture.apply(group(id), vec![write(first, &numbers)]);
}

fn checkpoint(fixture: &mut Fixture, id: u16) {
    fixture.checkpoint(group(id), state(u64::from(id), 100));
    fixture.process_pending();
}

fn create(fixture: &mut Fixture, id: u16) {
    fixture.create(group(id), replica(id as u8 + 1), state(1, 0));
    fixture.process_pending();
}

/// Reads a group up to a block. The data is compared with what was written.
fn read(fixture: &mut Fixture, id: u16, end: u64) {
    for first in (0..end).step_by(LEAF_BLOCKS as usize) {
        fixture.read(group(id), first, LEAF_BLOCKS.min(end - first) as u32);
    }
    fixture.process_pending();
}

fn damaged(found: &[CheckpointedGroup]) -> Vec<u16> {
    found.iter().filter(|found| found.damage.is_some()).map(|found| found.group.shard).collect()
}

/// An origin with some slots, and a clone of it. The snapshot between them is deleted, as after a restore.
fn family(slots: u64, seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, slots);
    create(&mut fixture, 0);
    overwrite(&mut fixture, 0, 0, 80);
    checkpoint(&mut fixture, 0);
    let snapshot = fixture.take_snapshot(group(0), state(2, 100));
    fixture.process_pending();
    fixture.create_clone(group(1), replica(2), state(3, 0), (group(0), snapshot));
    fixture.process_pending();
    fixture.delete_snapshot(group(0), snapshot);
    checkpoint(&mut fixture, 0);
    fixture
}

/// Loses power after this many completions of a checkpoint of the group. Returns whether the checkpoint was done by
/// then.
fn cut_power_in_a_checkpoint(fixture: &mut Fixture, id: u16, completions: u64, seed: u64) -> bool {
    fixture.checkpoint(group(id), state(9, 600));
    fixture.collect();
    for _ in 0..completions {
        fixture.complete_any();
    }
    let finished = fixture.in_flight.is_empty();
    let ops: Vec<DeviceOp> = fixture.in_flight.drain(..).map(|in_flight| in_flight.op).collect();
    fixture.disk = fixture.disk.crashed(&ops, &mut Prng::new(seed));
    finished
}

#[test]
fn a_power_cut_that_tears_a_header_damages_no_group_of_a_family() {
    tear_headers_of_a_family();
}

fn tear_headers_of_a_family() {
    for id in [0, 1] {
        for seed in 0..6 {
            for completions in 0.. {
                let mut fixture = family(200, seed);
                overwrite(&mut fixture, id, 3, 2);
                let finished = cut_power_in_a_checkpoint(&mut fixture, id, completions, seed * 1000 + completions);
                let found = fixture.reopen();
                assert_eq!(damaged(&found), [], "a checkpoint of {id}, cut after {completions} completions");
                if finished {
                    break;
                }
            }
        }
    }
}

#[test]
fn after_a_start_either_copy_of_a_header_can_rot_without_loss() {
    rot_a_header_after_a_start();
}

fn rot_a_header_after_a_start() {
    for seed in 0..4 {
        for completions in 0.. {
            let mut fixture = Fixture::new(seed, 200);
            create(&mut fixture, 0);
            overwrite(&mut fixture, 0, 0, 200);
            fixture.checkpoint(group(0), state(2, 70_000));
            fixture.process_pending();
            fixture.apply(group(0), vec![zero(0, 100)]);
            overwrite(&mut fixture, 0, 300, 5);
            let finished = cut_power_in_a_checkpoint(&mut fixture, 0, completions, seed * 1000 + completions);
            let before = fixture.reopen();
            create(&mut fixture, 1);
            overwrite(&mut fixture, 1, 0, 1200);
            checkpoint(&mut fixture, 1);
            let Header { entry, generation, .. } = fixture.chunks.groups[&group(0)].header;
            for copy in [generation, generation - 1] {
                let mut disk = fixture.disk.crashed(&[], &mut Prng::new(0));
                disk.rot(fixture.chunks.layout.header_offset(entry, copy));
                std::mem::swap(&mut fixture.disk, &mut disk);
                let (_, found) = fixture.open();
                std::mem::swap(&mut fixture.disk, &mut disk);
                assert_eq!((damaged(&found), found.len()), (Vec::new(), 2));
                assert!(found.contains(&before[0]), "copy {copy} is corrupt, cut after {completions} completions");
            }
            if finished {
                break;
            }
        }
    }
}

/// Four groups reuse places that the others have freed. Then a copy of the first group's header becomes corrupt.
fn rot_a_header_among_others(seed: u64, from_before: bool) {
    let mut fixture = Fixture::new(seed, 150);
    let bytes = if seed.is_multiple_of(2) { 0 } else { 70_000 };
    for id in 0..4 {
        fixture.create(group(id), replica(id as u8 + 1), state(1, bytes));
    }
    fixture.process_pending();
    let mut former = fixture.chunks.groups[&group(0)].header.clone();
    for _ in 0..30 {
        let id = fixture.random.below(4) as u16;
        for _ in 0..3 {
            let first = fixture.random.below(4) * LEAF_BLOCKS;
            if fixture.random.percent(35) {
                fixture.apply(group(id), vec![zero(first, LEAF_BLOCKS)]);
            } else {
                let within = fixture.random.below(100);
                overwrite(&mut fixture, id, first + within, 20);
            }
        }
        if id == 0 {
            former = fixture.chunks.groups[&group(0)].header.clone();
        }
        fixture.checkpoint(group(id), state(seed, bytes));
        fixture.process_pending();
    }
    if from_before {
        fixture.leave_behind(former);
    }
    let Header { entry, generation, .. } = fixture.chunks.groups[&group(0)].header;
    fixture.disk.rot(fixture.chunks.layout.header_offset(entry, generation));
    let found = fixture.reopen();
    let condemned = damaged(&found);
    assert!(condemned.is_empty() || from_before && condemned == [0], "seed {seed}: {condemned:?}");
    read_all(&mut fixture, if from_before { 1 } else { 0 }, seed);

    // The first group continues or is deleted, and the others continue after it.
    if condemned.is_empty() {
        (0..4).for_each(|leaf| overwrite(&mut fixture, 0, leaf * LEAF_BLOCKS, 120));
        fixture.checkpoint(group(0), state(7, 0));
    } else {
        fixture.delete(group(0));
    }
    fixture.process_pending();
    (0..4).for_each(|leaf| overwrite(&mut fixture, 1, leaf * LEAF_BLOCKS + 128, 120));
    checkpoint(&mut fixture, 1);
    read_all(&mut fixture, 1, seed);
}

fn read_all(fixture: &mut Fixture, from: u16, seed: u64) {
    for id in from..4 {
        read(fixture, id, 4 * LEAF_BLOCKS);
    }
    assert_eq!(fixture.failures, [], "seed {seed}");
}

#[test]
fn a_rotten_copy_of_a_header_affects_no_group() {
    (0..30).for_each(|seed| rot_a_header_among_others(seed, false));
}

#[test]
fn an_outdated_header_damages_only_its_own_group() {
    (0..100).for_each(|seed| rot_a_header_among_others(seed, true));
}

#[test]
fn a_header_whose_write_the_disk_lost_is_detected_and_written_again() {
    let mut fixture = Fixture::new(1, 200);
    create(&mut fixture, 0);
    let former = fixture.chunks.groups[&group(0)].header.clone();
    overwrite(&mut fixture, 0, 0, 16);
    checkpoint(&mut fixture, 0);
    let at = fixture.chunks.layout.header_offset(former.entry, former.generation);
    fixture.disk.write(at, &former.encode(), true);
    fixture.chunks.scrub_from_start();
    fixture.chunks.scrub_step();
    fixture.process_pending();
    assert_eq!((fixture.chunks.counters().corrupt_headers, &fixture.requested[..]), (1, &[group(0)][..]));
    checkpoint(&mut fixture, 0);
    let latest = fixture.chunks.groups[&group(0)].header.clone();
    fixture.disk.rot(fixture.chunks.layout.header_offset(latest.entry, latest.generation));
    assert_eq!(fixture.reopen()[0].index, latest.index);
}

#[test]
fn deleting_a_damaged_replica_frees_no_slots_of_others() {
    delete_a_damaged_replica();
}

fn delete_a_damaged_replica() {
    let mut fixture = Fixture::new(1, 200);
    fixture.create(group(0), replica(1), state(1, 70_000));
    fixture.process_pending();
    let former = fixture.chunks.groups[&group(0)].header.clone();
    fixture.checkpoint(group(0), state(2, 70_000));
    fixture.process_pending();
    fixture.reopen();
    create(&mut fixture, 1);
    // This group allocates the slots of the former state, among others.
    overwrite(&mut fixture, 1, 0, 2000);
    checkpoint(&mut fixture, 1);
    fixture.leave_behind(former);
    let Header { entry, generation, .. } = fixture.chunks.groups[&group(0)].header;
    fixture.disk.rot(fixture.chunks.layout.header_offset(entry, generation));
    assert_eq!(damaged(&fixture.reopen()), [0]);
    assert_eq!(damaged(&fixture.open().1), [0], "it stays damaged");
    fixture.delete(group(0));
    fixture.process_pending();
    create(&mut fixture, 2);
    overwrite(&mut fixture, 2, 0, 500);
    checkpoint(&mut fixture, 2);
    read(&mut fixture, 1, 2000);
    assert_eq!(fixture.failures, []);
    fixture.check_leaks();
}

/// A disk that cannot read some blocks, during this start only.
struct Unreadable<'a> {
    disk: &'a Disk,
    blocks: BTreeSet<u64>,
}

impl Device for Unreadable<'_> {
    fn len(&self) -> io::Result<u64> {
        self.disk.len()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if self.blocks.range(offset..offset + buffer.len() as u64).next().is_some() {
            return Err(io::Error::other("medium error"));
        }
        self.disk.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.disk.write_at(offset, data)
    }

    fn flush(&self) -> io::Result<()> {
        self.disk.flush()
    }
}

fn reopen_without(fixture: &mut Fixture, block_numbers: &[BlockNumber]) -> io::Result<Vec<CheckpointedGroup>> {
    let blocks = block_numbers.iter().map(|block_number| fixture.chunks.layout.offset(*block_number)).collect();
    let device = Unreadable { disk: &fixture.disk, blocks };
    let (mut chunks, found) = Chunks::open(&device, fixture.region, OpIds::chunks(), fixture.limits).unwrap();
    chunks.finish_open(&device)?;
    fixture.chunks = chunks;
    Ok(found)
}

fn root_of(fixture: &Fixture, id: u16) -> BlockNumber {
    fixture.chunks.groups[&group(id)].header.root.page.unwrap().block_number
}

#[test]
fn slots_of_a_page_that_one_start_could_not_read_have_one_owner_later() {
    lose_a_page_for_one_start();
}

fn lose_a_page_for_one_start() {
    let mut fixture = Fixture::new(1, 300);
    create(&mut fixture, 0);
    overwrite(&mut fixture, 0, 0, 200);
    checkpoint(&mut fixture, 0);
    let root = root_of(&fixture, 0);
    let found = reopen_without(&mut fixture, &[root]).unwrap();
    assert_eq!(damaged(&found), [], "lost blocks are reported by reads");
    create(&mut fixture, 1);
    overwrite(&mut fixture, 1, 0, 200);
    checkpoint(&mut fixture, 1);
    assert_eq!(damaged(&fixture.reopen()), []);
    fixture.read(group(1), 0, 200);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
    fixture.read(group(0), 0, 200);
    fixture.process_pending();
    assert_eq!(fixture.failures, [ReadError::Corrupt { first_block: 0, count: 200 }]);
}

#[test]
fn a_clone_that_lost_a_page_for_one_start_writes_only_to_its_own_slots() {
    let mut fixture = family(300, 1);
    fixture.delete(group(0));
    fixture.process_pending();
    let root = root_of(&fixture, 1);
    reopen_without(&mut fixture, &[root]).unwrap();
    create(&mut fixture, 2);
    overwrite(&mut fixture, 2, 0, 200);
    checkpoint(&mut fixture, 2);
    assert_eq!(damaged(&fixture.reopen()), []);
    overwrite(&mut fixture, 1, 3, 2);
    checkpoint(&mut fixture, 1);
    fixture.read(group(2), 0, 200);
    fixture.process_pending();
    assert_eq!(fixture.failures, []);
}

#[test]
fn a_state_or_an_entry_that_one_start_could_not_read_stays_lost() {
    for of_entry in [true, false] {
        let mut fixture = Fixture::new(1, 300);
        fixture.create(group(0), replica(1), state(1, 70_000));
        fixture.process_pending();
        overwrite(&mut fixture, 0, 0, 200);
        fixture.checkpoint(group(0), state(1, 70_000));
        fixture.process_pending();
        let header = fixture.chunks.groups[&group(0)].header.clone();
        let copies = fixture.chunks.layout.copies(header.entry);
        let slots = crate::chunk::header::state_slots(&header.state);
        let Named::Slot(first) = slots[0] else { panic!("{slots:?}") };
        let block_numbers = if of_entry { copies.to_vec() } else { vec![first] };
        let found = reopen_without(&mut fixture, &block_numbers).unwrap();
        let expected = if of_entry { vec![] } else { vec![0] };
        assert_eq!(damaged(&found), expected);
        create(&mut fixture, 1);
        overwrite(&mut fixture, 1, 0, 1000);
        checkpoint(&mut fixture, 1);
        // The log may have released its records, and its places may belong to others.
        assert_eq!(damaged(&fixture.reopen()), expected);
        assert_eq!(fixture.chunks.damaged_entries().len(), usize::from(of_entry));
        read(&mut fixture, 1, 1000);
        assert_eq!(fixture.failures, []);
    }
}

#[test]
fn if_too_many_blocks_are_unreadable_nothing_is_discarded() {
    let mut fixture = Fixture::new(1, 300);
    create(&mut fixture, 0);
    (0..100).for_each(|leaf| overwrite(&mut fixture, 0, leaf * LEAF_BLOCKS, 1));
    checkpoint(&mut fixture, 0);
    let root = root_of(&fixture, 0);
    let named = fixture.chunks.allocator.named().into_iter();
    let leaves =
        named.filter_map(|named| if let Named::Page(block_number) = named { Some(block_number) } else { None });
    let leaves: Vec<BlockNumber> = leaves.filter(|block_number| *block_number != root).collect();
    assert_eq!(leaves.len(), 100);
    let refused = reopen_without(&mut fixture, &leaves).unwrap_err();
    assert!(refused.to_string().contains("100 objects"), "{refused}");
    fixture.reopen();
    read(&mut fixture, 0, 100 * LEAF_BLOCKS);
    assert_eq!(fixture.failures, [], "the connection to the disk had failed, not the disk");
}

#[test]
fn a_lost_page_of_a_snapshot_does_not_affect_the_group() {
    let mut fixture = Fixture::new(1, 300);
    create(&mut fixture, 0);
    (0..3).for_each(|leaf| overwrite(&mut fixture, 0, leaf * LEAF_BLOCKS, 20));
    let snapshot = fixture.take_snapshot(group(0), state(2, 0));
    fixture.process_pending();
    let root = root_of(&fixture, 0);
    overwrite(&mut fixture, 0, 5, 1);
    checkpoint(&mut fixture, 0);
    fixture.disk.rot(fixture.chunks.layout.offset(root));
    assert_eq!(damaged(&fixture.reopen()), []);
    read(&mut fixture, 0, 3 * LEAF_BLOCKS);
    assert_eq!(fixture.failures, []);
    fixture.read_snapshot(group(0), snapshot, 0, 4);
    fixture.process_pending();
    assert_eq!(fixture.failures, [ReadError::Corrupt { first_block: 0, count: 4 }]);
}

#[test]
fn an_interrupted_deletion_or_creation_stays_undone_when_a_copy_rots() {
    cut_a_deletion_short();
    // An interrupted creation, on a disk that never had a group.
    let mut fixture = Fixture::new(1, 200);
    fixture.create(group(0), replica(1), state(1, 0));
    fixture.collect();
    fixture.complete(0);
    fixture.in_flight.clear();
    assert_eq!(fixture.reopen(), []);
    for copy in fixture.chunks.layout.copies(0) {
        fixture.disk.rot(fixture.chunks.layout.offset(copy));
        assert_eq!(fixture.reopen(), []);
    }
}

/// Power is lost between the two headers of a deletion. Later the group is created again, and then one copy becomes
/// corrupt.
fn cut_a_deletion_short() {
    let mut fixture = Fixture::new(1, 200);
    (0..2).for_each(|id| create(&mut fixture, id));
    overwrite(&mut fixture, 1, 0, 16);
    checkpoint(&mut fixture, 1);
    fixture.delete(group(0));
    fixture.process_pending();
    let entry = fixture.chunks.groups[&group(1)].header.entry;
    fixture.delete(group(1));
    fixture.collect();
    // The first copy is durable, the second is never written.
    fixture.complete(0);
    fixture.in_flight.clear();
    assert_eq!(fixture.reopen(), []);
    let rot = |fixture: &Fixture, copy: BlockNumber| {
        let disk = fixture.disk.crashed(&[], &mut Prng::new(0));
        disk.rot(fixture.chunks.layout.offset(copy));
        let (_, found) = Chunks::open(&disk, fixture.region, OpIds::chunks(), fixture.limits).unwrap();
        found.iter().map(|found| found.replica).collect::<Vec<_>>()
    };
    let copies = fixture.chunks.layout.copies(entry);
    copies.into_iter().for_each(|copy| assert_eq!(rot(&fixture, copy), []));
    fixture.models.clear();
    fixture.create(group(1), replica(3), state(1, 0));
    fixture.process_pending();
    assert_ne!(fixture.chunks.groups[&group(1)].header.entry, entry);
    copies.into_iter().for_each(|copy| assert_eq!(rot(&fixture, copy), [replica(3)]));
}

#[test]
fn a_live_header_of_a_deleted_group_yields_to_the_new_group() {
    let mut fixture = Fixture::new(1, 200);
    (0..2).for_each(|id| create(&mut fixture, id));
    let former = fixture.chunks.groups[&group(1)].header.clone();
    (0..2).for_each(|id| fixture.delete(group(id)));
    fixture.process_pending();
    fixture.create(group(1), replica(3), state(1, 0));
    fixture.process_pending();
    // As an earlier version left it: one copy deleted and corrupt, the other one live.
    let [one, other] =
        fixture.chunks.layout.copies(former.entry).map(|block_number| fixture.chunks.layout.offset(block_number));
    fixture.disk.write(one, &former.encode(), true);
    fixture.disk.rot(other);
    for _ in 0..2 {
        let found = fixture.reopen();
        assert_eq!(found.iter().map(|found| found.replica).collect::<Vec<_>>(), [replica(3)]);
    }
    let mut block = vec![0; BLOCK_BYTES];
    fixture.disk.read_at(one, &mut block).unwrap();
    assert_ne!(block, former.encode(), "the old header is overwritten");
}

#[cfg(debug_assertions)]
#[test]
fn planted_outdated_or_half_deleted_headers_are_found() {
    use holdfast_testkit_planted::{Bug, must_find};

    use crate::bugs;

    let found: [(Bug, fn()); 6] = [
        (bugs::ONE_HEADER_WRITTEN, || (0..30).for_each(|seed| rot_a_header_among_others(seed, false))),
        (bugs::HEADER_LEFT_BEHIND, rot_a_header_after_a_start),
        (bugs::TORN_HEADER_SHARES_NOTHING, tear_headers_of_a_family),
        (bugs::DAMAGED_REPLICA_FREES, delete_a_damaged_replica),
        (bugs::LOST_PAGE_COMES_BACK, lose_a_page_for_one_start),
        (bugs::DELETION_LEFT_HALF, cut_a_deletion_short),
    ];
    for (bug, check) in found {
        must_find(bug, check);
    }
}
