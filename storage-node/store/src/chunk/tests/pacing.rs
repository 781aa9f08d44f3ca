//! A checkpoint leaves the disk to the log.

use bytes::Bytes;

use crate::chunk::Chunks;
use crate::chunk::tests::harness::{Fixture, group, replica, state, write};
use crate::group::{InstalledSlot, StoreError};
use crate::ops::DeviceOp;

fn write_blocks(fixture: &mut Fixture, count: u64) {
    let numbers = fixture.numbers(count);
    fixture.apply(group(0), vec![write(0, &numbers)]);
}

/// Completes all operations while the log is busy, and returns how many KiB they have written.
fn written_beside_the_log(fixture: &mut Fixture) -> usize {
    fixture.chunks.set_log_busy(true);
    fixture.collect();
    let mut bytes = 0;
    while let Some(first) = fixture.in_flight.first() {
        bytes += if let DeviceOp::Write { data, .. } = &first.op { data.len() } else { 0 };
        fixture.complete(0);
    }
    bytes >> 10
}

/// A checkpoint of 2 MiB that has written its first part, and waits for the log.
fn paused_checkpoint() -> Fixture {
    let mut fixture = Fixture::new(1, 200);
    fixture.create(group(0), replica(1), state(1, 0));
    fixture.process_pending();
    for first in [0, 256] {
        let numbers = fixture.numbers(256);
        fixture.apply(group(0), vec![write(first, &numbers)]);
    }
    fixture.chunks.set_log_busy(true);
    fixture.checkpoint(group(0), state(2, 0));
    let at_first = written_beside_the_log(&mut fixture);
    assert!((256..=512).contains(&at_first), "{at_first} KiB");
    fixture
}

fn has_ended(fixture: &Fixture) -> bool {
    fixture.models[&group(0)].states.len() == 1
}

#[test]
fn a_checkpoint_keeps_ahead_of_new_writes_and_ends_when_the_log_is_idle() {
    let mut fixture = paused_checkpoint();
    write_blocks(&mut fixture, 64);
    let later = written_beside_the_log(&mut fixture);
    assert!((256..=768).contains(&later), "{later} KiB");
    assert!(!has_ended(&fixture));

    fixture.chunks.set_log_busy(false);
    fixture.process_pending();
    assert!(has_ended(&fixture));
    fixture.read(group(0), 0, 256);
    fixture.process_pending();
}

#[test]
fn a_checkpoint_ends_beside_the_log_before_the_next_layer_reaches_its_limit() {
    let mut fixture = paused_checkpoint();
    fixture.chunks.limits.group_overlay_bytes = 512 << 10;
    write_blocks(&mut fixture, 65);
    written_beside_the_log(&mut fixture);
    assert!(has_ended(&fixture));
}

#[test]
fn a_checkpoint_ends_beside_the_log_once_it_has_held_up_a_call() {
    let calls: [fn(&mut Chunks) -> bool; 4] = [
        |chunks| chunks.delete_group(group(0), replica(1)) == Err(StoreError::Busy),
        |chunks| chunks.freeze(group(0)).map(drop) == Err(StoreError::Busy),
        |chunks| {
            let slot = InstalledSlot { slot: 0, index: 9, present: 0, data: Bytes::new(), checksums: [].into() };
            chunks.install(group(0), 9, slot) == Err(StoreError::Busy)
        },
        |chunks| chunks.finish_install(group(0), 9, 0, state(3, 0), 0, &[]) == Err(StoreError::Busy.into()),
    ];
    for (number, call) in calls.into_iter().enumerate() {
        let mut fixture = paused_checkpoint();
        assert!(call(&mut fixture.chunks), "call {number} is refused as busy");
        written_beside_the_log(&mut fixture);
        assert!(has_ended(&fixture), "call {number}");

        let numbers = fixture.numbers(256);
        fixture.apply(group(0), vec![write(0, &numbers)]);
        fixture.checkpoint(group(0), state(3, 0));
        written_beside_the_log(&mut fixture);
        assert!(!has_ended(&fixture), "nothing waits for the checkpoint after call {number}");
    }
}
