mod random;

use std::assert_matches;

use super::*;

fn checker() -> Checker {
    Checker::new(VolumeId::from_bytes([3; 16]).unwrap(), 9)
}

const SESSION: SessionNumber = SessionNumber(1);

fn zeroes(count: usize) -> Vec<u8> {
    vec![0; count * BLOCK_BYTES]
}

fn read(checker: &mut Checker, first: u64, data: &[u8]) -> Result<(), Violation> {
    let read = checker.begin_read(first, (data.len() / BLOCK_BYTES) as u64);
    checker.end_read(read, data)
}

#[test]
fn an_acknowledged_write_replaces_what_was_there() {
    let mut checker = checker();
    assert_eq!(read(&mut checker, 0, &zeroes(1)), Ok(()));
    let (first, data) = checker.begin_write(SESSION, 0, 1);
    let early = checker.begin_read(0, 1);
    assert_eq!(checker.end_read(early, &zeroes(1)), Ok(()), "not acknowledged: old and new are fine");
    let early = checker.begin_read(0, 1);
    checker.end_mutation(first);
    assert_eq!(checker.end_read(early, &zeroes(1)), Ok(()), "began before the acknowledgement");
    let stale = Violation::Stale { block: 0, shown: Value::Zeroes, by: Value::Write(first) };
    assert_eq!(read(&mut checker, 0, &zeroes(1)), Err(stale));
    assert_eq!(read(&mut checker, 0, &data), Ok(()));
    let (second, _) = checker.begin_write(SESSION, 0, 1);
    checker.end_mutation(second);
    let stale = Violation::Stale { block: 0, shown: Value::Write(first), by: Value::Write(second) };
    assert_eq!(read(&mut checker, 0, &data), Err(stale));
}

#[test]
fn a_replaced_value_does_not_return() {
    let mut checker = checker();
    let (_, one) = checker.begin_write(SESSION, 0, 1);
    let (_, two) = checker.begin_write(SESSION, 0, 1);
    assert_eq!(read(&mut checker, 0, &one), Ok(()));
    assert_eq!(read(&mut checker, 0, &two), Ok(()));
    assert_matches!(read(&mut checker, 0, &one), Err(Violation::Stale { .. }));
    assert_matches!(read(&mut checker, 0, &zeroes(1)), Err(Violation::Stale { .. }));
}

#[test]
fn zeroes_may_come_from_any_zeroing() {
    let mut checker = checker();
    let (write, data) = checker.begin_write(SESSION, 0, 1);
    checker.end_mutation(write);
    let zeroing = checker.begin_zeroes(SESSION, 0, 4);
    assert_eq!(read(&mut checker, 0, &zeroes(1)), Ok(()));
    assert_matches!(read(&mut checker, 0, &data), Err(Violation::Stale { .. }), "zeroes were read after it");
    checker.end_mutation(zeroing);
    let (write, _) = checker.begin_write(SESSION, 0, 1);
    checker.end_mutation(write);
    assert_matches!(read(&mut checker, 0, &zeroes(1)), Err(Violation::Stale { .. }));
}

#[test]
fn phantoms_are_distinguished_from_writes() {
    let mut checker = checker();
    let (_, data) = checker.begin_write(SESSION, 0, 2);
    assert_matches!(read(&mut checker, 1, &data[..BLOCK_BYTES]), Err(Violation::Phantom { .. }), "misdirected");
    let mut other = Checker::new(VolumeId::from_bytes([4; 16]).unwrap(), 9);
    let (_, foreign) = other.begin_write(SESSION, 0, 2);
    assert_matches!(read(&mut checker, 0, &foreign), Err(Violation::Phantom { .. }), "another volume's");
    let mut earlier = Checker::new(VolumeId::from_bytes([3; 16]).unwrap(), 8);
    let (_, foreign) = earlier.begin_write(SESSION, 0, 2);
    assert_matches!(read(&mut checker, 0, &foreign), Err(Violation::Phantom { .. }), "another run's");
    assert_matches!(read(&mut checker, 0, &[5; BLOCK_BYTES]), Err(Violation::Unreadable { .. }));
    let pending = checker.begin_read(0, 2);
    assert_matches!(checker.end_read(pending, &data[..BLOCK_BYTES]), Err(Violation::Length { .. }));
}

#[test]
fn a_clone_shows_one_early_write_of_its_origin_until_it_has_its_own() {
    let mut origin = checker();
    let (_, one) = origin.begin_write(SESSION, 0, 2);
    let (_, two) = origin.begin_write(SESSION, 0, 1);
    let taken = Moment::BEGINNING..origin.now();
    let (_, three) = origin.begin_write(SESSION, 0, 1);
    let _ = origin.begin_write(SESSION, 2, 1);
    let mut clone = origin.of_clone(VolumeId::from_bytes([4; 16]).unwrap(), 2, taken);
    assert_eq!(clone.blocks().collect::<Vec<_>>(), [0, 1]);
    assert_matches!(read(&mut clone, 0, &three), Err(Violation::Phantom { .. }));
    assert_eq!(read(&mut clone, 0, &two), Ok(()));
    assert_matches!(
        read(&mut clone, 0, &one[..BLOCK_BYTES]),
        Err(Violation::Stale { .. }),
        "the clone began with another value"
    );
    assert_matches!(read(&mut clone, 0, &zeroes(1)), Err(Violation::Stale { .. }));
    let (write, own) = clone.begin_write(SESSION, 0, 2);
    let torn = [&own[..BLOCK_BYTES], &one[BLOCK_BYTES..]].concat();
    assert_matches!(read(&mut clone, 0, &torn), Err(Violation::Torn { .. }));
    clone.end_mutation(write);
    assert_matches!(read(&mut clone, 0, &two), Err(Violation::Stale { .. }));
    assert_matches!(read(&mut origin, 0, &own), Err(Violation::Phantom { .. }));
}

#[test]
fn a_clone_has_what_was_acknowledged_before_its_snapshot_was_taken() {
    let mut origin = checker();
    let (_, lost) = origin.begin_write(SESSION, 0, 1);
    let (acknowledged, old) = origin.begin_write(SESSION, 0, 3);
    origin.end_mutation(acknowledged);
    let before = origin.now();
    let (during, new) = origin.begin_write(SESSION, 0, 1);
    origin.end_mutation(during);
    let clone = origin.of_clone(VolumeId::from_bytes([4; 16]).unwrap(), 3, before..origin.now());
    let shows = |first: u64, data: &[u8]| read(&mut clone.clone(), first, data);
    assert_eq!(shows(0, &old), Ok(()), "the write may have followed the snapshot");
    assert_eq!(shows(0, &new), Ok(()), "or preceded it");
    assert_eq!(shows(0, &lost), Ok(()), "the answer of a write may be lost, and the write take effect last");
    assert_eq!(shows(2, &zeroes(1)), Err(Violation::Erased { block: 2 }));
    assert_eq!(read(&mut origin, 0, &new), Ok(()));
    let later = origin.of_clone(VolumeId::from_bytes([5; 16]).unwrap(), 3, origin.now()..origin.now());
    assert_matches!(read(&mut later.clone(), 0, &old), Err(Violation::Phantom { .. }), "it was replaced before");
    let second = later.of_clone(VolumeId::from_bytes([6; 16]).unwrap(), 3, later.now()..later.now());
    assert_eq!(read(&mut second.clone(), 0, &new), Ok(()), "the clone of a clone");
}

#[test]
fn after_a_full_check_only_its_content_is_valid() {
    let mut checker = checker();
    let (unanswered, old) = checker.begin_write(SESSION, 0, 2);
    let (written, new) = checker.begin_write(SESSION, 0, 1);
    checker.end_mutation(written);
    let all = [&new[..], &old[BLOCK_BYTES..], &zeroes(1)].concat();
    assert_eq!(checker.check_all(&all), Ok(()));
    assert_eq!(read(&mut checker, 0, &all), Ok(()));
    assert_matches!(read(&mut checker, 0, &old), Err(Violation::Phantom { .. }), "{unanswered:?} comes too late");
    assert_eq!(read(&mut checker, 1, &zeroes(1)), Err(Violation::Erased { block: 1 }));
    let (again, data) = checker.begin_write(SESSION, 1, 2);
    assert!(again > written, "the blocks of a volume stay unique");
    checker.end_mutation(again);
    assert_matches!(checker.clone().check_all(&all), Err(Violation::Stale { .. }));
    assert_eq!(checker.check_all(&[&new[..], &data].concat()), Ok(()));
}

#[test]
fn a_write_of_several_blocks_is_atomic() {
    let mut checker = checker();
    let (first, old) = checker.begin_write(SESSION, 0, 2);
    checker.end_mutation(first);
    let (second, new) = checker.begin_write(SESSION, 0, 2);
    let torn = [&new[..BLOCK_BYTES], &old[BLOCK_BYTES..]].concat();
    let violation = Violation::Torn { block: 1, shown: Value::Write(first), write: second, other: 0 };
    assert_eq!(read(&mut checker, 0, &torn), Err(violation));
    let hole = [&new[..BLOCK_BYTES], &zeroes(1)[..]].concat();
    assert!(read(&mut checker, 0, &hole).is_err());
    // A concurrent write may have replaced half of it.
    let (_, third) = checker.begin_write(SESSION, 1, 1);
    assert_eq!(read(&mut checker, 0, &[&new[..BLOCK_BYTES], &third[..]].concat()), Ok(()));
}

#[test]
fn a_fenced_write_does_not_appear_late() {
    let mut checker = checker();
    let (_, old) = checker.begin_write(SESSION, 0, 1);
    checker.on_opened(SessionNumber(2));
    let mut other = checker.clone();
    assert_eq!(read(&mut other, 0, &old), Ok(()), "it took effect before the session was opened");
    assert_eq!(read(&mut checker, 0, &zeroes(1)), Ok(()), "or it did not");
    assert_matches!(read(&mut checker, 0, &old), Err(Violation::Stale { .. }), "then it never will");
}
