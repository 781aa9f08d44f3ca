//! A disk that is a sparse file on a file system which runs out of space.

use std::collections::BTreeSet;

use super::*;
use holdfast_types::change::Checksums;

use crate::chunk::{Need, SLOT_BYTES};
use crate::group::{Footprint, PayloadAt, SpaceAvailable};

const NEED: Need = Need::of(1, Footprint::Payload);

/// A sparse file: slots that were never written have no space below the disk, and get it while there is `space`, in
/// slots.
struct Sparse {
    disk: Disk,
    placed: BTreeSet<u64>,
    space: usize,
}

impl Sparse {
    fn new(space: usize) -> Sparse {
        let disk = Disk::new();
        // The log and the table of groups are written when the disk is formatted.
        let written = disk.store.superblock().chunks.start / SLOT_BYTES as u64 + 2;
        Sparse { disk, placed: (0..written).collect(), space }
    }

    fn run(&mut self) -> Vec<StoreEvent> {
        loop {
            let ops = self.disk.store.take_ops();
            if ops.is_empty() {
                return self.disk.store.take_events();
            }
            for op in ops {
                let id = op.id();
                let result = self.perform(op);
                self.disk.store.on_completion(id, result);
            }
        }
    }

    fn perform(&mut self, op: DeviceOp) -> Result<Bytes, DeviceError> {
        if let DeviceOp::Write { offset, data, .. } = &op {
            let (first, last) = (offset / SLOT_BYTES as u64, (offset + data.len() as u64 - 1) / SLOT_BYTES as u64);
            let new: Vec<u64> = (first..=last).filter(|slot| !self.placed.contains(slot)).collect();
            if new.len() > self.space {
                let reason = "no space left on device".to_owned();
                return Err(DeviceError::NoSpaceBelow { offset: *offset, length: data.len() as u64, reason });
            }
            self.space -= new.len();
            self.placed.extend(new);
        }
        Ok(self.disk.perform(op))
    }

    /// Appends one block for each of `slots` slots, applies them, and starts a checkpoint.
    fn fill(&mut self, number: u8, slots: u64) -> Vec<StoreEvent> {
        for index in 1..=slots {
            self.disk.store.append(append(number, index, index, vec![number; BLOCK])).unwrap();
            assert_eq!(self.run(), [StoreEvent::Flushed { group: group(number), sequence: index }]);
            self.disk.store.apply(group(number), index, write(16 * index, vec![number; BLOCK]));
        }
        self.disk.store.checkpoint(group(number), slots, state("full")).unwrap();
        self.run()
    }
}

#[test]
fn a_disk_without_space_below_survives_and_a_deletion_frees_some() {
    let mut sparse = Sparse::new(64);
    sparse.disk.create(1);
    sparse.disk.create(2);
    let done = |number| StoreEvent::CheckpointDone { group: group(number), index: if number == 2 { 12 } else { 8 } };
    assert_eq!(sparse.fill(2, 12), [done(2)]);
    sparse.disk.store.release(group(2), 12);
    sparse.space = 0;
    assert_eq!(sparse.fill(1, 8), [], "the checkpoint is not done, and the disk has not failed");

    assert!(sparse.disk.store.is_full());
    assert_eq!(sparse.disk.store.space_for(group(1), 0, NEED), SpaceAvailable::Never);
    assert_eq!(sparse.disk.store.append(append(1, 9, 9, vec![1; BLOCK])), Err(AppendError::NoSpace));
    assert_eq!(sparse.disk.read(1, 16, 1).unwrap(), vec![1; BLOCK]);
    // Discards have no payload.
    sparse.disk.store.append(append(1, 9, 9, vec![])).unwrap();
    assert_eq!(sparse.run(), [StoreEvent::Flushed { group: group(1), sequence: 9 }]);
    sparse.disk.store.retry_refused_writes();
    assert_eq!(sparse.run(), [], "there is still no space below the disk");

    sparse.disk.store.delete_group(group(2), replica(2)).unwrap();
    let deleted = StoreEvent::GroupDeleted { group: group(2), replica: replica(2) };
    assert_eq!(sparse.run(), [deleted, done(1)], "slots that were written before have space below the disk");
    assert_eq!(sparse.disk.store.space_for(group(1), 0, NEED), SpaceAvailable::Now);
    let mut disk = sparse.disk.reopen();
    assert_eq!(disk.groups[0].checkpoint_index, 8);
    assert_eq!(disk.read(1, 16 * 8, 1).unwrap(), vec![1; BLOCK]);
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_disk_failure_without_space_below_is_found() {
    holdfast_testkit_planted::must_find(
        bugs::NO_ROOM_BELOW_FAILS,
        a_disk_without_space_below_survives_and_a_deletion_frees_some,
    );
}

#[test]
fn a_payload_without_space_below_is_reported_flushed_once_written() {
    let mut sparse = Sparse::new(64);
    sparse.disk.create(1);
    sparse.space = 0;
    let mut long = append(1, 1, 1, vec![7; SLOT_BYTES]);
    let checksums: Checksums = long.records[0].payload.chunks(BLOCK).map(holdfast_types::block::checksum).collect();
    long.records[0].at = Some(PayloadAt { first_block: 0, checksums });
    sparse.disk.store.append(long).unwrap();
    for _ in 0..3 {
        assert_eq!(sparse.run(), []);
        assert!(sparse.disk.store.log_lacks_space(), "a leader on this disk should transfer its leadership");
        sparse.disk.store.retry_refused_writes();
    }
    sparse.space = 1;
    assert_eq!(sparse.run(), [StoreEvent::Flushed { group: group(1), sequence: 1 }]);
    assert!(!sparse.disk.store.is_full());
    let disk = sparse.disk.reopen();
    assert_eq!(disk.groups[0].records[0].payload, vec![7; SLOT_BYTES]);
}
