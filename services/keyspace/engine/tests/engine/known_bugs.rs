//! Bugs that etcd and its relatives have had, each named by its issue. Those that need a journal are in `crashes.rs`, and
//! those of users in `access.rs`.

use std::assert_matches;
use std::time::Duration;

use holdfast_keyspace_engine::{Step, Watchers};
use holdfast_wire_etcd::pb::event::EventType;
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::{Error, pb};

use crate::keyspace::Keyspace;
use crate::requests;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// A key whose lease has four of its ten seconds left.
fn with_aged_lease() -> Keyspace {
    let mut keyspace = Keyspace::new();
    keyspace.grant(7, 10);
    keyspace.put("key", "value", 7);
    keyspace.pass(6 * SECOND);
    keyspace
}

#[track_caller]
fn assert_expires_after(mut keyspace: Keyspace, duration: Duration) {
    keyspace.pass(duration - MILLISECOND);
    assert_eq!(keyspace.keys(), ["key"]);
    assert_eq!(keyspace.pass(MILLISECOND), [7]);
    assert!(keyspace.keys().is_empty());
}

/// etcd#15247, etcd#12528.
#[test]
fn a_lease_loses_no_time_while_its_holder_is_paused() {
    let mut keyspace = with_aged_lease();
    keyspace.now = keyspace.now + 20 * SECOND;
    keyspace.memory.on_stall(20 * SECOND, keyspace.now);
    assert_expires_after(keyspace, 4 * SECOND);
}

#[test]
fn a_lease_has_its_whole_time_again_after_a_take_over() {
    assert_expires_after(Keyspace::open(with_aged_lease().rows), 10 * SECOND);
}

/// etcd#15220.
#[test]
fn progress_is_reported_only_after_the_events_before_it() {
    let (mut keyspace, mut watchers) = (Keyspace::new(), Watchers::new(1));
    let stream = watchers.open_stream();
    let id = watchers.add(stream, None, keyspace.read(|store| store.watch(&requests::watch("key", "", 0))).unwrap());
    keyspace.put("key", "value", 0);
    watchers.request_progress(stream, 2);
    assert!(watchers.next_step(stream).is_none(), "the watchers do not know of the revision yet");
    watchers.on_changes(&keyspace.read(|store| store.changed_keys(1)).unwrap());
    assert_matches!(watchers.next_step(stream), Some(Step::Read { from: 2, through: 2, .. }));
    watchers.on_read(stream, id.unwrap(), 2, true);
    assert_matches!(watchers.next_step(stream), Some(Step::Progress { id: None, revision: 2 }));
}

/// etcd#19179, etcd#18089.
#[test]
fn a_watcher_that_begins_at_the_compacted_revision_gets_its_deletion() {
    let mut keyspace = Keyspace::new();
    for revision in [3, 5, 7] {
        keyspace.put("key", "value", 0);
        keyspace.delete("key", "");
        keyspace.compact(revision);
        let kv = Some(pb::KeyValue { key: "key".into(), mod_revision: revision, ..Default::default() });
        assert_eq!(keyspace.events(revision), [pb::Event { r#type: EventType::Delete.into(), kv, prev_kv: None }]);
    }
}

/// etcd#18667.
#[test]
fn a_transaction_that_reads_a_compacted_revision_writes_nothing_before_or_after_the_sweep() {
    let mut keyspace = Keyspace::new();
    ["one", "two"].into_iter().for_each(|value| keyspace.put("key", value, 0));
    keyspace.run(|store| store.compact(3)).unwrap();
    let read = pb::RangeRequest { revision: 2, ..requests::range("key", "") };
    let txn = requests::txn([Request::RequestPut(requests::put("other", "")), Request::RequestRange(read)]);
    assert_eq!(keyspace.txn(&txn), Err(Error::Compacted));
    let mut successor = Keyspace::open(keyspace.rows);
    assert_eq!(successor.txn(&txn), Err(Error::Compacted));
    successor.finish_sweeps();
    assert_eq!(successor.txn(&txn), Err(Error::Compacted));
    assert_eq!((successor.keys(), successor.state().revision), (vec!["key".into()], 3));
}

/// consul#7939.
#[test]
fn a_restored_copy_repeats_no_revision_of_its_origin() {
    let mut origin = Keyspace::new();
    origin.put("key", "one", 0);
    let mut copy = Keyspace::open(origin.rows.clone());
    ["two", "three"].into_iter().for_each(|value| origin.put("key", value, 0));
    let revision = copy.run(|store| {
        // Even with a wall clock that is wrong.
        store.continue_as_copy(0);
        Ok(store.state().revision)
    });
    assert!(revision.unwrap() > origin.state().revision);
    let seen = pb::RangeRequest { revision: origin.state().revision, ..requests::range("key", "") };
    assert_eq!(copy.run(|store| store.range(&seen)), Err(Error::Compacted));
    assert_eq!(copy.keys(), ["key"]);
}
