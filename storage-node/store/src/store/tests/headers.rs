//! One bad sector in the table of groups: the disk still opens, and keeps its votes.

use std::assert_matches;

use super::misread::{Fault, Misread};
use super::*;

const VOTE: &[u8] = b"hard term 5, voted";

#[test]
fn a_disk_with_one_unreadable_or_rotten_sector_of_the_group_table_opens() {
    let mut disk = Disk::new();
    disk.create(1);
    disk.store.append(append(1, 1, 1, vec![1; BLOCK])).unwrap();
    disk.run();
    let start = disk.store.superblock().chunks.start;
    // Two copies of the region's header, two of the first group's, and an entry that was never used.
    for block in [0, 31, 1, 2, 9] {
        let at = start + block * BLOCK as u64;
        let rotten = disk.device.fork();
        rotten.corrupt(at + 100, 1);
        let faulty = Misread { disk: disk.device.fork(), at, fault: Fault::Unreadable };
        for device in [&rotten as &dyn Device, &faulty] {
            let (store, groups) = Store::open(device).unwrap_or_else(|error| panic!("block {block}: {error}"));
            assert_eq!((groups.len(), &groups[0].damage, groups[0].records.len()), (1, &None, 1), "block {block}");
            assert!(!store.has_lost_groups());
        }
        let healed = Disk::open(rotten);
        for other in [0, 31, 1, 2].into_iter().filter(|other| *other != block) {
            let device = healed.device.fork();
            device.corrupt(start + other * BLOCK as u64 + 100, 1);
            assert_eq!(
                Disk::open(device).groups.len(),
                1,
                "block {block} was repaired before block {other} was corrupted"
            );
        }
    }
}

#[test]
fn a_region_without_a_second_header_gets_one_at_the_next_start() {
    let disk = Disk::new();
    let start = disk.store.superblock().chunks.start;
    let copy = start + 31 * BLOCK as u64;
    disk.device.write_at(copy, &vec![0; BLOCK]).unwrap();
    disk.device.flush().unwrap();
    let disk = disk.reopen();
    disk.device.corrupt(start + 100, 1);
    let device = disk.device.fork();
    assert!(Store::open(&device).is_ok());
    disk.device.corrupt(copy + 100, 1);
    let refused = Store::open(&disk.device).err().unwrap();
    assert_matches!(refused, OpenError::Damaged { what: "the header of the chunk region", .. }, "{refused}");
}

/// Group 1 votes, then other groups write until the log has released the batch that contained the vote.
fn voted(entries_of_the_term: bool) -> Disk {
    let mut disk = Disk::new();
    disk.create(1);
    disk.create(2);
    disk.store.append(append(1, 1, 1, vec![])).unwrap();
    disk.run();
    disk.store.apply(group(1), 1, Vec::new());
    disk.store.checkpoint(group(1), 1, state("term 4")).unwrap();
    disk.run();
    disk.store.release(group(1), 1);
    let vote = Append {
        group: group(1),
        sequence: 2,
        term: 1,
        hard_state: Some(Bytes::from_static(VOTE)),
        truncate_from: None,
        records: vec![],
    };
    disk.store.append(vote).unwrap();
    disk.run();
    let (mut index, mut checkpoints) = (0, 0);
    for round in 0..600 {
        if entries_of_the_term && round == 40 {
            disk.store.append(Append { hard_state: None, ..append(1, 3, 2, vec![]) }).unwrap();
            disk.run();
            disk.store.apply(group(1), 2, Vec::new());
        }
        index += 1;
        disk.store.append(append(2, index, index, vec![1; BLOCK])).unwrap();
        let events = disk.run();
        disk.store.apply(group(2), index, Vec::new());
        for event in events {
            let StoreEvent::CheckpointNeeded { group: of } = event else { continue };
            let (at, text) = if of == group(2) {
                (index, "two")
            } else {
                (if entries_of_the_term && round >= 40 { 2 } else { 1 }, "term 5, voted")
            };
            disk.store.checkpoint(of, at, state(text)).unwrap();
            disk.run();
            disk.store.release(of, at);
            checkpoints += u64::from(of == group(1));
        }
    }
    assert!(checkpoints > 0, "the log requested a checkpoint of group 1");
    disk
}

#[test]
fn a_vote_survives_loss_of_either_copy_of_its_header() {
    rot_a_header_with_a_vote();
}

fn rot_a_header_with_a_vote() {
    for entries_of_the_term in [false, true] {
        let disk = voted(entries_of_the_term);
        let start = disk.store.superblock().chunks.start;
        for copy in 1..=2 {
            let device = disk.device.fork();
            device.corrupt(start + copy * BLOCK as u64 + 100, 1);
            let opened = Disk::open(device);
            let found = opened.groups.iter().find(|found| found.group == group(1)).unwrap();
            let hard_state = found.hard_state.as_ref().unwrap_or(&found.checkpoint.hard_state);
            assert_eq!((hard_state.as_ref(), &found.damage), (VOTE, &None));
        }
    }
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_checkpoint_with_one_header_is_found() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    must_find(bugs::ONE_HEADER_WRITTEN, rot_a_header_with_a_vote);
}
