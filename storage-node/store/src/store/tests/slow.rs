//! A disk on which one operation is slow: all others proceed.

use std::assert_matches;

use super::*;

#[test]
fn a_slow_read_of_one_group_delays_no_other_group() {
    write_beside_a_slow_read();
}

/// Reading one block of one volume takes long, as with a sector that the disk retries. All other operations complete
/// immediately.
fn write_beside_a_slow_read() {
    let mut disk = Disk::new();
    disk.create(1);
    disk.create(2);
    disk.store.append(append(1, 1, 1, vec![1; BLOCK])).unwrap();
    disk.run();
    disk.store.apply(group(1), 1, write(0, vec![1; BLOCK]));
    disk.store.checkpoint(group(1), 1, state("one")).unwrap();
    disk.run();
    disk.store.read(group(1), 0, 1, 77);
    let slow = disk.store.take_ops();
    assert_matches!(slow.as_slice(), [DeviceOp::Read { .. }], "{slow:?}");
    // The checkpoint of group 1 waits for the read. No other group waits for that checkpoint.
    disk.store.apply(group(1), 2, write(0, vec![2; BLOCK]));
    disk.store.checkpoint(group(1), 2, state("two")).unwrap();

    let (mut index, mut checkpoints, mut busy) = (0, 0, false);
    for _ in 0..2000 {
        match disk.store.append(append(2, index + 1, index + 1, vec![1; BLOCK])) {
            Ok(()) => {
                index += 1;
                disk.run();
                // Writes to another slot each time, so that space becomes free only if freed slots can be reused.
                disk.store.apply(group(2), index, write(index % 1000 * 16, vec![1; BLOCK]));
                let gone = Mutation::Zero { first_block: (index + 900) % 1000 * 16, count: 16, discard: true };
                disk.store.append(append(2, index + 1, index + 1, vec![])).unwrap();
                index += 1;
                disk.run();
                disk.store.apply(group(2), index, vec![gone]);
            }
            Err(error) => assert!(!busy, "after {index} writes and {checkpoints} checkpoints: {error}"),
        }
        if !busy && index % 8 == 0 {
            busy = disk.store.checkpoint(group(2), index, state("two")).is_ok();
        }
        for event in disk.run() {
            if let StoreEvent::CheckpointDone { group: of, index } = event {
                assert_eq!(of, group(2));
                disk.store.release(group(2), index);
                (busy, checkpoints) = (false, checkpoints + 1);
            }
        }
    }
    for op in slow {
        let id = op.id();
        let result = disk.perform(op);
        assert_eq!(result, vec![1; BLOCK], "the block was not overwritten");
        disk.store.on_completion(id, Ok(result));
    }
    assert!(disk.run().contains(&StoreEvent::CheckpointDone { group: group(1), index: 2 }));
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_checkpoint_that_waits_for_every_read_is_found() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    must_find(bugs::EVERY_READ_WAITED_FOR, write_beside_a_slow_read);
}
