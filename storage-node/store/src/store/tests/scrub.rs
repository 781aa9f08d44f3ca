//! The log is corrupted while it is in use.

use std::assert_matches;
use std::collections::BTreeMap;

use super::*;
use crate::inspect::{self, Severity};

/// The replicas of two groups: group 1 commits what it appends, group 2 has no quorum.
struct Owner {
    disk: Disk,
    /// Index up to which entries are known to be committed, by group.
    applied: BTreeMap<GroupId, u64>,
    /// Index of the last record appended, by group.
    last: BTreeMap<u8, u64>,
    /// Offset and length of every batch.
    batches: Vec<(u64, usize)>,
}

impl Owner {
    fn new() -> Owner {
        let mut disk = Disk::new();
        disk.create(1);
        disk.create(2);
        let applied = [(group(1), 0), (group(2), 0)].into();
        let mut owner = Owner { disk, applied, last: BTreeMap::new(), batches: Vec::new() };
        owner.write(2, 5000);
        (0..6).for_each(|_| owner.write(1, 2 * BLOCK));
        owner.disk.store.checkpoint(group(1), 6, state("six")).unwrap();
        owner.run_until_idle();
        owner.disk.store.release(group(1), 2);
        owner.write(2, BLOCK);
        (0..16).for_each(|_| owner.write(1, 2 * BLOCK));
        owner.idle();
        owner
    }

    fn write(&mut self, number: u8, bytes: usize) {
        let index = self.last.get(&number).copied().unwrap_or(0) + 1;
        self.last.insert(number, index);
        self.disk.store.append(append(number, index, index, vec![index as u8; bytes.next_multiple_of(BLOCK)])).unwrap();
        self.run_until_idle();
        if number == 1 {
            let data = vec![index as u8; BLOCK];
            self.disk.store.apply(group(1), index, write(index, data));
            self.applied.insert(group(1), index);
        }
    }

    /// Performs the operations of the store, and makes the checkpoints that it requests.
    fn run_until_idle(&mut self) {
        loop {
            let ops = self.disk.store.take_ops();
            for op in &ops {
                if let DeviceOp::Write { offset, data, .. } = op
                    && self.disk.store.superblock().wal.start <= *offset
                    && *offset < self.disk.store.superblock().wal.end
                {
                    self.batches.push((*offset, data.len()));
                }
            }
            let quiet = ops.is_empty();
            for op in ops {
                let id = op.id();
                let result = self.disk.perform(op);
                self.disk.store.on_completion(id, Ok(result));
            }
            let events = self.disk.store.take_events();
            if quiet && events.is_empty() {
                return;
            }
            for event in events {
                if let StoreEvent::CheckpointNeeded { group } = event {
                    self.disk.store.checkpoint(group, self.applied[&group], state("requested")).unwrap();
                }
            }
        }
    }

    fn idle(&mut self) {
        while self.disk.store.wants_idle() {
            self.disk.store.on_idle();
            self.run_until_idle();
        }
    }

    fn scrub(&mut self) {
        self.disk.store.scrub_from_start(true);
        loop {
            self.disk.store.scrub_step();
            self.run_until_idle();
            let events = self.disk.store.take_repair_events();
            if events.iter().any(|event| matches!(event, RepairEvent::Scrubbed { finished: true, .. })) {
                return;
            }
            assert_matches!(events.as_slice(), [RepairEvent::Scrubbed { bytes: 1.., .. }], "{events:?}");
        }
    }
}

#[test]
fn a_log_corrupted_while_in_use_is_whole_again_for_the_next_start() {
    let batches = Owner::new().batches;
    let mut found = 0;
    for (offset, length) in batches {
        // The header, the records, the table.
        for at in [40, 200, length as u64 - 512] {
            let mut owner = Owner::new();
            owner.disk.device.corrupt(offset + at, 1);
            owner.scrub();
            owner.idle();
            let counters = owner.disk.store.counters();
            assert_eq!(counters.corrupt_log_segments, counters.replaced_log_segments, "byte {at} of {offset}");
            found += counters.corrupt_log_segments;
            owner.scrub();
            assert_eq!(owner.disk.store.counters(), counters, "the next pass finds no damage");
            owner.write(1, BLOCK);
            owner.write(2, BLOCK);

            let Owner { disk, last, applied, .. } = owner;
            let errors = inspect::check(&disk.device).unwrap();
            assert!(errors.iter().all(|finding| finding.severity == Severity::Note), "{errors:?}");
            let disk = disk.reopen();
            for (recovered, number) in disk.groups.iter().zip([1, 2]) {
                assert_eq!(recovered.damage, None, "byte {at} of {offset}");
                assert_eq!(recovered.records.last().map(|record| record.index), Some(last[&number]));
                let first = recovered.records.first().map_or(0, |record| record.index);
                assert!(
                    first <= recovered.checkpoint_index + 1 && recovered.checkpoint_index <= applied[&group(number)]
                );
                assert!(recovered.records.iter().all(|r| r.payload.iter().all(|byte| *byte == r.index as u8)));
                assert_eq!(recovered.hard_state.as_deref(), Some(format!("hard {}", last[&number]).as_bytes()));
            }
        }
    }
    assert!(found > 20, "most of the log is needed, but rot in it was found only {found} times");
}

/// After a crash before the segment is released, the start finds the damage, as it would have without the scrub.
#[test]
fn a_damaged_segment_is_found_until_it_is_released() {
    let mut owner = Owner::new();
    let (offset, _) = owner.batches[owner.batches.len() - 3];
    owner.disk.device.corrupt(offset + 200, 1);
    owner.disk.store.scrub_from_start(true);
    while owner.disk.store.counters().corrupt_log_segments == 0 {
        owner.disk.store.scrub_step();
        for op in owner.disk.store.take_ops() {
            let id = op.id();
            let result = owner.disk.perform(op);
            owner.disk.store.on_completion(id, Ok(result));
        }
        owner.disk.store.take_repair_events();
    }
    let disk = owner.disk.reopen();
    assert_matches!(disk.groups[0].damage, Some(Damage::Log { .. }));
}
