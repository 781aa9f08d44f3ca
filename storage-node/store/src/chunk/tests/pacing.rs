//! A checkpoint leaves the disk to the log.

use crate::chunk::tests::harness::{Fixture, group, replica, state, write};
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

#[test]
fn a_checkpoint_keeps_ahead_of_new_writes_and_ends_when_the_log_is_idle() {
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
    write_blocks(&mut fixture, 64);
    let later = written_beside_the_log(&mut fixture);
    assert!((256..=768).contains(&later), "{later} KiB");
    assert_eq!(fixture.models[&group(0)].states.len(), 2, "the checkpoint has not ended");

    fixture.chunks.set_log_busy(false);
    fixture.process_pending();
    assert_eq!(fixture.models[&group(0)].states.len(), 1, "the checkpoint has ended");
    fixture.read(group(0), 0, 256);
    fixture.process_pending();
}
