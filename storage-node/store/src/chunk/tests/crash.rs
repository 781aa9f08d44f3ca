//! Power is lost before and after every operation of a checkpoint, a creation and a deletion.

use holdfast_testkit_random::Prng;

use crate::chunk::tests::harness::{Fixture, group, replica, state, write, zero};
use crate::ops::DeviceOp;

/// A group with two slots. The next checkpoint overwrites some of their blocks, zeroes some, and leaves others alone.
fn prepared(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, 200);
    fixture.create(group(0), replica(1), state(1, 10));
    fixture.process_pending();
    let numbers = fixture.numbers(40);
    fixture.apply(group(0), vec![write(100, &numbers)]);
    fixture.checkpoint(group(0), state(2, 10));
    fixture.process_pending();
    let numbers = fixture.numbers(5);
    fixture.apply(group(0), vec![write(110, &numbers)]);
    fixture.apply(group(0), vec![zero(112, 1), zero(128, 16)]);
    let numbers = fixture.numbers(3);
    fixture.apply(group(0), vec![write(300, &numbers)]);
    fixture
}

#[test]
fn a_crash_at_any_operation_of_a_checkpoint_is_recoverable() {
    crash_at_any_operation_of_a_checkpoint();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_checkpoint_that_does_not_flush_its_slots_is_found() {
    use holdfast_testkit_planted::must_find;

    use crate::bugs;

    must_find(bugs::SKIP_SLOT_FLUSH, crash_at_any_operation_of_a_checkpoint);
}

fn crash_at_any_operation_of_a_checkpoint() {
    let mut ends = (0, 0);
    for survives in 0..12 {
        // Until the checkpoint is done after fewer completions.
        for completions in 0.. {
            let mut fixture = prepared(survives);
            fixture.checkpoint(group(0), state(3, 70_000));
            fixture.collect();
            for _ in 0..completions {
                fixture.complete_any();
            }
            let finished = fixture.in_flight.is_empty();
            fixture.random = Prng::new(survives * 1000 + completions);
            fixture.crash();
            let index = fixture.models[&group(0)].states[0].0;
            if index == 1 {
                ends.0 += 1
            } else {
                ends.1 += 1
            }
            assert!(!finished || index == 4, "a finished checkpoint stays");
            fixture.process_pending();
            fixture.check_leaks();
            // The group continues to work: one more checkpoint and crash.
            fixture.checkpoint(group(0), state(4, 0));
            fixture.process_pending();
            fixture.check_leaks();
            fixture.crash();
            if finished {
                break;
            }
        }
    }
    assert!(ends.0 > 50 && ends.1 > 12, "both outcomes occur: {ends:?}");
}

#[test]
fn a_checkpoint_before_the_end_of_an_interrupted_write_back_keeps_the_mark() {
    let mut seen = 0;
    for seed in 0..30 {
        let mut fixture = prepared(seed);
        fixture.checkpoint(group(0), state(3, 0));
        fixture.collect();
        // Past the intent, into the write-back.
        fixture.complete(0);
        for _ in 0..1 + seed % 3 {
            fixture.complete_any();
        }
        let ops: Vec<DeviceOp> = fixture.in_flight.drain(..).map(|in_flight| in_flight.op).collect();
        fixture.disk = fixture.disk.crashed(&ops, &mut fixture.random);
        let found = fixture.reopen();
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].index, found[0].write_back_to), (1, 4));
        let log = fixture.models[&group(0)].entries.clone();
        // The replica replays one entry, makes a checkpoint, and crashes again.
        fixture.chunks.apply(group(0), 2, log[1].mutations.clone());
        fixture.chunks.checkpoint(group(0), 2, 20, state(9, 0)).unwrap();
        let states = vec![(1, found[0].state.clone()), (2, state(9, 0))];
        fixture.models.get_mut(&group(0)).unwrap().states = states;
        fixture.process_pending();
        let found = fixture.reopen();
        assert_eq!((found[0].index, found[0].write_back_to), (2, 4));
        fixture.crash();
        fixture.checkpoint(group(0), state(10, 0));
        fixture.process_pending();
        let found = fixture.reopen();
        assert!(found[0].write_back_to <= found[0].index, "a checkpoint past the mark removes it");
        fixture.crash();
        seen += 1;
    }
    assert_eq!(seen, 30);
}

#[test]
fn a_crash_during_creation_or_deletion_leaves_all_or_nothing() {
    for seed in 0..40 {
        let mut fixture = Fixture::new(seed, 200);
        for id in 0..2 {
            fixture.create(group(id), replica(id as u8 + 1), state(u64::from(id), 100_000));
        }
        fixture.collect();
        for _ in 0..seed % 8 {
            fixture.complete_any();
        }
        fixture.crash();
        fixture.process_pending();
        fixture.check_leaks();
        for id in 0..2 {
            if !fixture.models.contains_key(&group(id)) {
                fixture.create(group(id), replica(id as u8 + 11), state(u64::from(id), 5));
            }
        }
        fixture.process_pending();
        let numbers = fixture.numbers(600);
        for (i, part) in numbers.chunks(200).enumerate() {
            fixture.apply(group(1), vec![write(i as u64 * 200, part)]);
        }
        fixture.checkpoint(group(1), state(5, 5));
        fixture.process_pending();
        let model = fixture.models.get_mut(&group(1)).unwrap();
        model.deleting = true;
        let deleted = model.replica;
        fixture.chunks.delete_group(group(1), deleted).unwrap();
        fixture.collect();
        for _ in 0..seed % 5 {
            fixture.complete_any();
        }
        fixture.crash();
        fixture.process_pending();
        fixture.check_leaks();
    }
}
