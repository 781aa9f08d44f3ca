//! The rows of a keyspace, against their golden files. A line has the key and the value of one row.
//!
//! Golden files are never changed: volumes written by any release must stay readable. A new format gets new files.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use holdfast_keyspace_engine::Caller;
use holdfast_wire_etcd::pb::permission::Type;
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::{Error, pb};

use crate::access::add_users;
use crate::keyspace::{Keyspace, Map};
use crate::requests;

const LEASE: i64 = 0x0102_0304_0506_0708;

/// The golden rows of this name; the file is written if it does not exist and `REWRITE` is set.
fn golden(name: &str, actual: &Map) -> Map {
    let path = Path::new("tests/testdata/golden").join(format!("{name}.hex"));
    if !path.exists() && std::env::var_os("REWRITE").is_some() {
        let line = |(key, value)| format!("{}:{}\n", hex::encode(key), hex::encode(value));
        std::fs::write(&path, actual.iter().map(line).collect::<String>()).unwrap();
    }
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let decode = |text| Bytes::from(hex::decode(text).unwrap());
    text.lines().map(|line| line.split_once(':').unwrap()).map(|(key, value)| (decode(key), decode(value))).collect()
}

/// It has rows of every kind.
fn keyspace_in_use() -> Keyspace {
    let mut keyspace = Keyspace::new();
    keyspace.grant(LEASE, 60);
    ["one", "two"].into_iter().for_each(|value| keyspace.put("a", value, 0));
    let leased = pb::PutRequest { lease: LEASE, ..requests::put("a", "three") };
    keyspace.txn(&requests::txn([requests::put("b", ""), leased].map(Request::RequestPut))).unwrap();
    keyspace.delete("b", "");
    keyspace.compact(3);
    add_users(&mut keyspace, Type::Readwrite, "a", "b");
    let changed = keyspace.run(|store| {
        store.set_settings(b"settings".into());
        store.compact_by_age(1_800_000_000, 300);
        store.disable_authentication()?;
        store.enable_authentication()
    });
    changed.unwrap();
    keyspace
}

#[test]
fn the_rows_match_their_golden_file() {
    let rows = keyspace_in_use().rows;
    assert_eq!(rows, golden("rows-1", &rows));
}

#[test]
fn the_golden_rows_keep_their_meaning() {
    let mut keyspace = Keyspace::open(golden("rows-1", &keyspace_in_use().rows));
    let kv = |mod_revision, version, value: &'static str, lease| {
        vec![pb::KeyValue { key: "a".into(), create_revision: 2, mod_revision, version, value: value.into(), lease }]
    };
    let mut read = |caller: &Caller, revision| {
        let request = pb::RangeRequest { revision, ..requests::range("a", "b") };
        keyspace.run_as(caller, |store| store.range(&request)).map(|response| response.kvs)
    };
    let alice = Caller::Certificate("alice".into());
    assert_eq!(read(&alice, 2), Err(Error::Compacted));
    assert_eq!(read(&alice, 3), Ok(kv(3, 2, "two", 0)));
    assert_eq!(read(&alice, 5), Ok(kv(4, 3, "three", LEASE)));
    assert_eq!(read(&Caller::Token { user: "alice".into(), auth_revision: 7 }, 5), Err(Error::InvalidToken));
    assert_eq!(keyspace.events(3).len(), 4);
    assert_eq!(keyspace.read(|store| store.settings()), Ok(Some("settings".into())));
    assert_eq!(keyspace.pass(Duration::from_secs(60)), [LEASE]);
    assert!(keyspace.keys().is_empty());
}

#[test]
fn the_states_of_an_import_and_of_a_sweep_match_their_golden_files() {
    let mut keyspace = Keyspace::new();
    keyspace.run(|store| store.prepare_import()).unwrap();
    assert_eq!(keyspace.rows, golden("state-1-importing", &keyspace.rows));

    // A step of the sweep ends after one of these keys, and so within a revision.
    let (mut keyspace, long) = (Keyspace::new(), "k".repeat(64 << 10));
    keyspace.put("a", "", 0);
    keyspace.compact(2);
    let put = |number| Request::RequestPut(requests::put(&format!("{long}{number}"), ""));
    keyspace.txn(&requests::txn((0..3).map(put))).unwrap();
    keyspace.run(|store| store.compact(3).and_then(|_| store.sweep(3))).unwrap();
    keyspace.rows.retain(|key, _| key == "m");
    assert!(keyspace.state().is_sweeping());
    assert_eq!(keyspace.rows, golden("state-1-sweeping", &keyspace.rows));
}
