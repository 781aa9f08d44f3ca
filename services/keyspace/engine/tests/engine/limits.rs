//! The quota, and the limits of requests.

use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::{Error, pb};

use crate::keyspace::Keyspace;
use crate::requests;

fn puts(count: usize) -> pb::TxnRequest {
    requests::txn((0..count).map(|number| Request::RequestPut(requests::put(&format!("key {number}"), ""))))
}

#[test]
fn a_full_keyspace_still_reads_deletes_and_compacts_and_then_has_room_again() {
    let mut keyspace = Keyspace::new();
    keyspace.grant(7, 10);
    for (key, lease) in [("a", 0), ("b", 0), ("c", 7), ("d", 0)] {
        keyspace.put(key, &"v".repeat(1000), lease);
    }
    keyspace.context.quota_bytes = keyspace.state().used_bytes;
    assert_eq!(keyspace.run(|store| store.put(&requests::put("a", ""))), Err(Error::NoSpace));
    assert_eq!(keyspace.run(|store| store.grant(&pb::LeaseGrantRequest { id: 8, ttl: 10 }, 0)), Err(Error::NoSpace));
    assert_eq!(keyspace.run(|store| store.add_role("role")), Err(Error::NoSpace));
    assert_eq!(keyspace.run(|store| store.range(&requests::range("a", "z"))).unwrap().count, 4);
    assert_eq!(keyspace.run(|store| store.renew(7)).unwrap().ttl, 10);
    keyspace.delete("a", "");
    keyspace.txn(&requests::txn([Request::RequestDeleteRange(requests::deletion("b", ""))])).unwrap();
    assert_eq!(keyspace.run(|store| store.revoke(7)), Ok(true));
    assert_eq!(keyspace.txn(&puts(1)), Err(Error::NoSpace), "the history still takes the space");
    keyspace.compact(keyspace.state().revision);
    keyspace.txn(&puts(1)).unwrap();
    assert_eq!(keyspace.keys(), ["d", "key 0"]);
}

#[test]
fn a_keyspace_that_is_full_of_empty_values_has_room_after_their_deletion_is_compacted() {
    let mut keyspace = Keyspace::new();
    keyspace.txn(&puts(100)).unwrap();
    keyspace.context.quota_bytes = keyspace.state().used_bytes;
    keyspace.delete("key", "kez");
    keyspace.compact(keyspace.state().revision);
    assert_eq!(keyspace.state().used_bytes, 0);
    keyspace.txn(&puts(1)).unwrap();
}

#[test]
fn a_transaction_has_at_most_128_conditions_and_128_operations_in_a_branch() {
    let mut keyspace = Keyspace::new();
    for (count, expected) in [(129, Err(Error::TooManyOperations)), (128, Ok(()))] {
        let compare = vec![pb::Compare { key: "key".into(), ..Default::default() }; count];
        for txn in [
            puts(count),
            pb::TxnRequest { failure: puts(count).success, ..Default::default() },
            pb::TxnRequest { compare, ..Default::default() },
            requests::txn([Request::RequestTxn(puts(count - 1))]),
        ] {
            assert_eq!(keyspace.txn(&txn).map(drop), expected);
        }
    }
    assert_eq!((keyspace.keys().len(), keyspace.state().revision), (128, 3));
}

#[test]
fn a_streamed_range_stays_at_the_revision_of_its_first_part() {
    let mut keyspace = Keyspace::new();
    (0..10).for_each(|number| keyspace.put(&format!("key {number}"), &"v".repeat(200 << 10), 0));
    let request = pb::RangeRequest { limit: 8, ..requests::range("key", "kez") };
    let whole = keyspace.run(|store| store.range(&request)).unwrap();
    let (mut kvs, mut cursor, mut parts) = (Vec::new(), None, 0);
    let last = loop {
        let (mut part, next) = keyspace.read(|store| store.range_part(&request, cursor.as_ref())).unwrap();
        kvs.append(&mut part.kvs);
        keyspace.delete("key", "kez");
        (cursor, parts) = (next, parts + 1);
        if cursor.is_none() {
            break part;
        }
    };
    assert_eq!(parts, 3);
    assert!(pb::RangeResponse { kvs, ..last } == whole);
}

#[test]
fn a_lease_with_more_keys_than_one_request_may_change_is_revoked_to_its_end_by_a_successor() {
    let mut keyspace = Keyspace::new();
    keyspace.grant(7, 10);
    (0..20).for_each(|number| keyspace.put(&format!("{number}{}", "k".repeat(1 << 20)), "", 7));
    assert_eq!(keyspace.run(|store| store.revoke(7)), Ok(false));
    let mut successor = Keyspace::open(keyspace.rows);
    assert_eq!(successor.run(|store| store.renew(7)).unwrap().ttl, 0);
    let put = pb::PutRequest { lease: 7, ..requests::put("key", "") };
    assert_eq!(successor.run(|store| store.put(&put)), Err(Error::LeaseNotFound));
    assert_eq!(successor.pass(std::time::Duration::ZERO), [7]);
    assert_eq!((successor.keys().len(), successor.state().leases), (0, 0));
}
