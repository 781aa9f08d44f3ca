//! Starts that find lost data, and the starts after them.

use std::assert_matches;

use super::misread::{Fault, Misread};
use super::payload::long;
use super::*;
use crate::group::DoubtfulTail;

/// The state of a group's log that a start reports.
#[derive(Debug, PartialEq)]
struct LossReport {
    damage: Option<Damage>,
    ended_at: Option<(u64, Bytes)>,
    hard_state: Option<Bytes>,
    records: Vec<u64>,
    stranded: Vec<u64>,
}

impl Disk {
    fn loss_report(&self) -> LossReport {
        let found = &self.groups[0];
        let indexes = |records: &[Record]| records.iter().map(|record| record.index).collect();
        LossReport {
            damage: found.damage.clone(),
            ended_at: found.ended_at.clone(),
            hard_state: found.hard_state.clone(),
            records: indexes(&found.records),
            stranded: indexes(&found.stranded),
        }
    }

    /// Appends and flushes; returns the offset of the batch.
    fn flushed(&mut self, append: Append) -> u64 {
        let log = self.store.superblock().wal;
        let is_batch = |op: &DeviceOp| match op {
            DeviceOp::Write { offset, .. } => (log.start..log.end).contains(offset).then_some(*offset),
            _ => None,
        };
        self.store.append(append).unwrap();
        let ops = self.store.take_ops();
        let offset = ops.iter().find_map(is_batch).expect("a batch is written");
        for op in ops {
            let id = op.id();
            let result = self.perform(op);
            self.store.on_completion(id, Ok(result));
        }
        self.run();
        offset
    }

    /// Opens the disk with a fault at this byte, which ends when the disk is open.
    fn reopen_with(self, fault: Fault, at: u64) -> Disk {
        let (store, groups) = Store::open(&Misread { disk: self.device.clone(), at, fault }).unwrap();
        Disk { device: self.device, store, groups }
    }

    fn idle(&mut self) {
        while self.store.wants_idle() {
            self.store.on_idle();
            self.run();
        }
    }
}

fn without_hard_state(append: Append) -> Append {
    Append { hard_state: None, ..append }
}

/// Group 1 has three records in batches of their own, the first with its only hard state. No other group needs the
/// segment that contains them. Also returns the offsets of these batches, and of the payload of the second record.
fn three_records() -> (Disk, Vec<u64>, u64) {
    let mut disk = Disk::new();
    disk.create(1);
    disk.create(2);
    let mut batches = vec![disk.flushed(append(1, 1, 1, vec![]))];
    disk.store.append(without_hard_state(long(1, 2, 2, 0, vec![5; 64 << 10]))).unwrap();
    let ops = disk.store.take_ops();
    let [DeviceOp::Write { offset: payload, .. }, DeviceOp::Write { offset: batch, .. }] = ops.as_slice() else {
        panic!("{ops:?}")
    };
    let payload = *payload;
    batches.push(*batch);
    for op in ops {
        let id = op.id();
        let result = disk.perform(op);
        disk.store.on_completion(id, Ok(result));
    }
    disk.run();
    batches.push(disk.flushed(without_hard_state(append(1, 3, 3, vec![]))));
    for index in 1..=12 {
        disk.flushed(append(2, index, index, vec![1; 2 * BLOCK]));
        disk.store.apply(group(2), index, vec![]);
    }
    disk.store.checkpoint(group(2), 12, state("twelve")).unwrap();
    disk.run();
    disk.store.release(group(2), 12);
    (disk, batches, payload)
}

/// Every later start reports the same loss, whatever is lost and whatever happens, until the group has noted it.
fn later_starts_find_the_same() {
    let (_, batches, payload) = three_records();
    // A batch whose table is intact, a batch whose header is lost, and a payload.
    let places = batches.into_iter().flat_map(|batch| [batch + 200, batch]).chain([payload]);
    for place in places {
        let (disk, ..) = three_records();
        disk.device.corrupt(place, 1);
        let mut disk = disk.reopen();
        let loss_report = disk.loss_report();
        assert_matches!(loss_report.damage, Some(Damage::Log { .. }), "byte {place}: {loss_report:?}");
        // Only the start itself has written to the disk.
        disk = disk.reopen();
        assert_eq!(disk.loss_report(), loss_report, "byte {place}, a crash after the start");
        // Other groups continue, and the log discards what no group needs.
        for index in 13..=16 {
            disk.flushed(append(2, index, index, vec![1; BLOCK]));
            disk.store.apply(group(2), index, vec![]);
        }
        disk.store.checkpoint(group(2), 16, state("sixteen")).unwrap();
        disk.run();
        disk.store.release(group(2), 16);
        disk.idle();
        disk = disk.reopen();
        assert_eq!(disk.loss_report(), loss_report, "byte {place}, a crash after writes of another group");
        // The group notes the damage.
        disk.store.checkpoint(group(1), 0, state("noted")).unwrap();
        disk.run();
        assert_eq!(disk.reopen().loss_report().damage, None, "byte {place}");
    }
}

#[test]
fn loss_found_at_a_start_is_reported_until_it_is_noted() {
    later_starts_find_the_same();
}

#[test]
fn a_start_does_not_raise_its_found_sequence() {
    let (disk, batches, _) = three_records();
    let flushed = disk.store.flushed_sequence();
    disk.device.corrupt(batches[0] + 200, 1);
    let disk = disk.reopen();
    assert!(disk.store.flushed_sequence() > flushed, "the start has recorded the damage");
    assert_eq!(disk.store.sequence_at_open(), flushed);
}

/// The first batch that the log needs is lost; it contained only a vote.
fn a_vote_is_lost_for_good() {
    let mut disk = Disk::new();
    disk.create(1);
    let first = disk.flushed(Append { records: Vec::new(), ..append(1, 1, 1, vec![]) });
    for index in 1..=3 {
        disk.flushed(without_hard_state(append(1, 1 + index, index, vec![])));
    }
    disk.device.corrupt(first, 1);
    for start in 1..=3 {
        disk = disk.reopen();
        assert_eq!(
            disk.loss_report().ended_at,
            None,
            "start {start}: a known end of the log would mean that no hard state is lost"
        );
    }
}

#[test]
fn a_lost_vote_stays_lost_at_the_second_start() {
    a_vote_is_lost_for_good();
}

/// The last batch cannot be read at one start, and can be read at the next. It was flushed, so the log does not end
/// before it.
fn an_unreadable_end_is_damage() {
    for at_next_segment in [false, true] {
        let mut disk = Disk::new();
        disk.create(1);
        disk.create(2);
        let mut index = 1;
        let mut last = disk.flushed(append(1, 1, 1, vec![]));
        while at_next_segment && !last.is_multiple_of(disk.store.superblock().wal_segment_bytes) {
            index += 1;
            last = disk.flushed(append(1, index, index, vec![1; 2 * BLOCK]));
        }
        let mut disk = disk.reopen_with(Fault::Unreadable, last);
        let damage = Some(Damage::Log { intact_to: index - 1 });
        assert_eq!((disk.loss_report().damage, disk.loss_report().ended_at), (damage.clone(), None), "batch at {last}");
        disk = disk.reopen();
        assert_eq!(disk.loss_report().damage, damage);
        // The next batch and the lost one are not mistaken for each other.
        let next = disk.store.last_appended(group(1)).unwrap() + 1;
        disk.flushed(append(1, 1, next, vec![2; BLOCK]));
        disk = disk.reopen();
        assert_eq!((disk.loss_report().damage, disk.loss_report().records.last()), (None, Some(&next)));
        assert_eq!(disk.groups[0].records.last().unwrap().payload, vec![2; BLOCK]);
    }
}

/// A batch that was unreadable at one start is readable again after another one was written further up in the log.
fn a_batch_that_comes_back_replaces_none() {
    let mut disk = Disk::new();
    disk.create(1);
    let (mut index, segment) = (1, disk.store.superblock().wal_segment_bytes);
    while disk.flushed(append(1, index, index, vec![1; 2 * BLOCK])) % segment < segment - 5 * BLOCK as u64 {
        index += 1;
    }
    disk = disk.reopen();
    let passing = disk.flushed(append(1, 1, index + 1, vec![2; 4 * BLOCK]));
    assert_eq!(passing % segment, 0, "the batch did not fit at the end of the segment");
    disk = disk.reopen_with(Fault::Flipped, passing);
    assert_eq!(disk.loss_report().records.last(), Some(&index));
    disk.flushed(append(1, 1, index + 1, vec![3; BLOCK]));
    disk = disk.reopen();
    assert_eq!(disk.groups[0].records.last().unwrap().payload, vec![3; BLOCK]);
}

#[test]
fn a_flushed_batch_is_not_replaced_by_one_that_could_not_be_read() {
    a_batch_that_comes_back_replaces_none();
}

#[test]
fn a_last_batch_that_cannot_be_read_is_not_taken_for_torn() {
    an_unreadable_end_is_damage();
}

/// A crash tears the batch after the one whose payload rots. The header of the torn batch proves that the payload was
/// flushed.
fn a_flushed_payload_that_rots_is_damage() {
    let mut disk = Disk::new();
    disk.create(1);
    disk.store.append(long(1, 1, 1, 0, vec![5; 64 << 10])).unwrap();
    let ops = disk.store.take_ops();
    let Some(DeviceOp::Write { offset: payload, .. }) = ops.first() else { panic!("{ops:?}") };
    let payload = *payload;
    for op in ops {
        let id = op.id();
        let result = disk.perform(op);
        disk.store.on_completion(id, Ok(result));
    }
    disk.run();
    disk.store.append(append(1, 2, 2, vec![6; BLOCK])).unwrap();
    let torn = disk.store.take_ops();
    let [DeviceOp::Write { offset, data, .. }] = torn.as_slice() else { panic!("{torn:?}") };
    disk.device.write_at(*offset, data).unwrap();
    disk.device.crash(|_, sector| sector == 0);
    disk.device.corrupt(payload, 1);
    assert_eq!(disk.reopen().loss_report().damage, Some(Damage::Log { intact_to: 0 }));
}

#[test]
fn a_later_torn_batch_proves_a_payload_was_flushed() {
    a_flushed_payload_that_rots_is_damage();
}

/// The disk spoils the body of its last batch, or a payload in slots, after the flush.
fn a_bad_last_batch_stays_doubtful() {
    for is_in_slots in [false, true] {
        let mut disk = Disk::new();
        disk.create(1);
        disk.create(2);
        disk.flushed(append(1, 1, 1, vec![]));
        let last = if is_in_slots { long(1, 2, 2, 0, vec![5; 64 << 10]) } else { append(1, 2, 2, vec![5; BLOCK]) };
        disk.store.append(Append { term: 7, ..last }).unwrap();
        let ops = disk.store.take_ops();
        let Some(&DeviceOp::Write { offset, .. }) = ops.first() else { panic!("{ops:?}") };
        for op in ops {
            let id = op.id();
            let result = disk.perform(op);
            disk.store.on_completion(id, Ok(result));
        }
        disk.run();
        disk.device.corrupt(offset + 1024, 1);
        let expected = DoubtfulTail { hard_state_term: if is_in_slots { 0 } else { 7 }, last_term: 7, last_index: 2 };
        for start in 1..=3 {
            disk = disk.reopen();
            assert_eq!((disk.loss_report().damage, disk.loss_report().records), (None, vec![1]));
            assert_eq!(disk.groups[0].doubtful, expected, "start {start}");
            assert_eq!(disk.groups[1].doubtful, DoubtfulTail::default());
            disk.flushed(append(2, 1, start, vec![1; BLOCK]));
        }
    }
}

#[test]
fn what_a_bad_last_batch_claims_outlasts_the_batch() {
    a_bad_last_batch_stays_doubtful();
}

/// One unreadable copy of a structure that has two is no loss; an unreadable batch costs only part of the log.
fn each_sector_may_be_unreadable() {
    let mut disk = Disk::new();
    disk.create(1);
    let first = disk.flushed(append(1, 1, 1, vec![1; BLOCK]));
    disk.idle();
    let second = disk.flushed(append(1, 2, 2, vec![1; BLOCK]));
    disk.idle();
    disk.flushed(append(1, 3, 3, vec![1; BLOCK]));
    let places = [
        ("copy 0 of the superblock", 0, 3),
        ("copy 1 of the superblock", 32 << 10, 3),
        ("mark 0 of the log", 128 << 10, 3),
        ("mark 1 of the log", 192 << 10, 3),
        ("the doubtful tails", 512 << 10, 3),
        ("the first batch of the log", first, 0),
        ("the second batch of the log", second, 1),
    ];
    for (what, at, intact_to) in places {
        let device = Misread { disk: disk.device.fork(), at, fault: Fault::Unreadable };
        let (_, groups) = Store::open(&device).unwrap_or_else(|error| panic!("{what}: {error}"));
        let damage = (intact_to < 3).then_some(Damage::Log { intact_to });
        assert_eq!((&groups[0].damage, groups[0].records.len() as u64), (&damage, intact_to), "{what}");
    }
}

#[test]
fn a_disk_with_one_unreadable_sector_opens() {
    each_sector_may_be_unreadable();
}

#[test]
fn a_disk_that_disappears_while_its_log_is_read_is_not_damaged() {
    let mut disk = Disk::new();
    disk.create(1);
    let at = disk.flushed(append(1, 1, 1, vec![1; BLOCK]));
    let refused = Store::open(&Misread { disk: disk.device.fork(), at, fault: Fault::Gone }).err().unwrap();
    assert_matches!(refused, OpenError::Io(_), "{refused}");
    assert_eq!(disk.reopen().groups[0].damage, None);
}

#[cfg(debug_assertions)]
mod planted {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    #[test]
    fn a_forgotten_bad_last_batch_must_find() {
        must_find(bugs::BAD_TAIL_IS_TORN, super::a_bad_last_batch_stays_doubtful);
        must_find(bugs::DOUBT_NOT_STORED, super::a_bad_last_batch_stays_doubtful);
    }

    #[test]
    fn a_forgotten_lost_batch_must_find() {
        must_find(bugs::LOST_BATCH_FORGOTTEN, super::a_vote_is_lost_for_good);
    }

    #[test]
    fn damage_that_the_log_forgets_too_early_must_find() {
        must_find(bugs::DAMAGE_FORGOTTEN_AT_MARK, super::later_starts_find_the_same);
    }

    #[test]
    fn an_unreadable_end_that_is_taken_for_torn_must_find() {
        must_find(bugs::UNREADABLE_TAIL_IS_TORN, super::an_unreadable_end_is_damage);
    }

    #[test]
    fn a_sequence_of_two_batches_must_find() {
        must_find(bugs::SEQUENCE_USED_TWICE, super::a_batch_that_comes_back_replaces_none);
    }

    #[test]
    fn a_flushed_payload_that_is_taken_for_torn_must_find() {
        must_find(bugs::FLUSHED_PAYLOAD_IS_TORN, super::a_flushed_payload_that_rots_is_damage);
    }

    #[test]
    fn a_superblock_that_needs_both_copies_must_find() {
        must_find(bugs::UNREADABLE_SUPERBLOCK_COPY, super::each_sector_may_be_unreadable);
    }
}
