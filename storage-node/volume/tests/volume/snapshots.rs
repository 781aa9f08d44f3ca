//! Snapshots in the state of a volume: repeated requests get the same answer, and names and identifiers are unique.

use std::assert_matches;

use bytes::Bytes;
use holdfast_storage_node_volume::volume::SNAPSHOTS_MAX;
use holdfast_storage_node_volume::{Applied, Command, Keeping, Name, Outcome, Volume, VolumeSpec};
use holdfast_types::block::Geometry;
use holdfast_types::id::{SnapshotId, VolumeId};

fn volume() -> Volume {
    Volume::new(VolumeSpec {
        id: VolumeId::from_bytes([7; 16]).unwrap(),
        name: Name::new("v").unwrap(),
        geometry: Geometry::new(1 << 20, 512).unwrap(),
    })
}

fn id(number: usize) -> SnapshotId {
    SnapshotId::from_bytes((number as u128 + 1).to_be_bytes()).unwrap()
}

fn apply(volume: &mut Volume, command: &Command) -> Applied {
    volume.apply(volume.applied() + 1, &command.encode(), &Bytes::new()).unwrap()
}

fn take(volume: &mut Volume, number: usize, name: &str) -> (Outcome, Option<Keeping>) {
    let applied = apply(volume, &Command::TakeSnapshot { snapshot: id(number), name: Name::new(name).unwrap() });
    (applied.outcome, applied.keeping)
}

fn delete(volume: &mut Volume, number: usize) -> Option<Keeping> {
    let applied = apply(volume, &Command::DeleteSnapshot { snapshot: id(number) });
    assert_eq!(applied.outcome, Outcome::SnapshotDeleted);
    applied.keeping
}

#[test]
fn a_repeated_request_returns_the_existing_snapshot() {
    let mut volume = volume();
    assert_eq!(take(&mut volume, 1, "a"), (Outcome::SnapshotTaken { index: 1 }, Some(Keeping::Keep)));
    apply(&mut volume, &Command::Resize { size_bytes: 2 << 20 });
    assert_eq!(take(&mut volume, 1, "a"), (Outcome::SnapshotTaken { index: 1 }, None));
    assert_eq!(take(&mut volume, 2, "b"), (Outcome::SnapshotTaken { index: 4 }, Some(Keeping::Keep)));
    let sizes: Vec<u64> = volume.snapshots().iter().map(|snapshot| snapshot.size_bytes).collect();
    assert_eq!(sizes, [1 << 20, 2 << 20], "each snapshot has the volume's size at its index");
    assert_eq!(delete(&mut volume, 1), Some(Keeping::Drop { index: 1 }));
    assert_eq!(delete(&mut volume, 1), None);
    assert_eq!(volume.snapshots().len(), 1);
}

#[test]
fn a_name_or_identifier_of_another_snapshot_is_refused() {
    let mut volume = volume();
    take(&mut volume, 1, "a");
    let taken = Outcome::SnapshotConflict { snapshot: id(1), name: Name::new("a").unwrap() };
    assert_eq!(take(&mut volume, 2, "a"), (taken.clone(), None));
    assert_eq!(take(&mut volume, 1, "b"), (taken, None));
    delete(&mut volume, 1);
    assert_matches!(take(&mut volume, 2, "a"), (Outcome::SnapshotTaken { index: 5 }, Some(Keeping::Keep)));
}

#[test]
fn snapshots_beyond_the_limit_are_refused() {
    let mut volume = volume();
    for number in 0..SNAPSHOTS_MAX {
        assert_matches!(take(&mut volume, number, &number.to_string()).0, Outcome::SnapshotTaken { .. });
    }
    assert_eq!(take(&mut volume, SNAPSHOTS_MAX, "more"), (Outcome::TooManySnapshots, None));
    assert_matches!(take(&mut volume, 3, "3"), (Outcome::SnapshotTaken { index: 4 }, None), "the snapshot exists");
    delete(&mut volume, 3);
    assert_matches!(take(&mut volume, SNAPSHOTS_MAX, "more").0, Outcome::SnapshotTaken { .. });
}

#[test]
fn a_state_with_future_or_duplicate_snapshots_is_refused() {
    let mut volume = volume();
    take(&mut volume, 1, "aa");
    take(&mut volume, 2, "bb");
    let state = volume.encode_state().to_vec();
    assert_eq!(Volume::decode_state(&state).as_ref(), Ok(&volume));
    // The last name, and before it the last index, are replaced.
    let mut same = state.clone();
    same.splice(state.len() - 2.., *b"aa");
    assert!(Volume::decode_state(&same).is_err());
    let mut future = state.clone();
    let at = state.len() - 4 - 16;
    future[at] = 3;
    assert!(Volume::decode_state(&future).is_err());
}
