//! Exports and imports, through the file of a snapshot.

use std::assert_matches;
use std::io::Write as _;
use std::time::Duration;

use holdfast_keyspace_engine::Caller;
use holdfast_keyspace_snapshot::{Reader, Writer};
use holdfast_wire_etcd::pb::permission::Type;
use holdfast_wire_etcd::{Error, pb};

use crate::access::add_users;
use crate::keyspace::{Keyspace, Row};
use crate::requests;

/// It has the revision 7, is compacted at 3, and has a lease and users.
fn origin() -> Keyspace {
    let mut keyspace = Keyspace::new();
    keyspace.grant(7, 10);
    for (key, value, lease) in
        [("a", "one", 0), ("a", "two", 0), ("b", "", 0), ("leased", "three", 7), ("a", "four", 0)]
    {
        keyspace.put(key, value, lease);
    }
    keyspace.delete("b", "");
    keyspace.compact(3);
    add_users(&mut keyspace, Type::Read, "a", "b");
    keyspace
}

fn rows_of_file(keyspace: &Keyspace) -> Vec<Row> {
    let write = |mut writer: Writer| {
        let mut emit = |bucket: &str, row: Option<(&[u8], &[u8])>| {
            writer.add(bucket, row);
            Ok(())
        };
        keyspace.read(|store| store.export(&mut emit)).unwrap();
        writer.finish()
    };
    let (_, pages, checksum) = write(Writer::new(write(Writer::default()).0));
    let (mut file, mut rows) = (tempfile::tempfile().unwrap(), Vec::new());
    file.write_all(&[pages, checksum].concat()).unwrap();
    let read = Reader::open(file).unwrap().rows(|bucket, key, value| {
        rows.push((bucket.to_vec(), key.to_vec(), value.to_vec()));
        true
    });
    read.unwrap();
    rows
}

#[test]
fn an_import_keeps_the_revisions_the_leases_and_the_users_of_the_export() {
    let (origin, mut copy) = (origin(), Keyspace::new());
    let rows = rows_of_file(&origin);
    assert!(rows.is_sorted(), "bbolt finds buckets and keys by their order");
    copy.import(&rows).unwrap();
    assert_eq!((copy.state().revision, copy.state().compacted), (7, 3));
    for revision in 2..=8 {
        let request = pb::RangeRequest { revision, ..requests::range("\0", "\0") };
        assert_eq!(copy.read(|store| store.range(&request)), origin.read(|store| store.range(&request)));
    }
    assert_eq!(copy.events(3), origin.events(3));
    assert_eq!(copy.export(), rows);

    assert_eq!(copy.read(|store| store.password("alice")).unwrap().hash, "hash of alice");
    let alice = Caller::Certificate("alice".into());
    let mut read = |caller, key| copy.run_as(caller, |store| store.range(&requests::range(key, ""))).map(|it| it.count);
    assert_eq!(read(&alice, "a"), Ok(1));
    assert_eq!(read(&alice, "leased"), Err(Error::PermissionDenied));
    assert_eq!(read(&Caller::Anonymous, "a"), Err(Error::UserEmpty));

    assert!(copy.pass(Duration::from_secs(9)).is_empty());
    assert_eq!(copy.pass(Duration::from_secs(1)), [7]);
    assert_eq!((copy.keys(), copy.state().revision), (vec!["a".into()], 8));
}

#[test]
fn an_unfinished_import_serves_nobody_and_leaves_nothing_to_the_next() {
    let (mut keyspace, mut other, mut clean) = (Keyspace::new(), Keyspace::new(), Keyspace::new());
    let mut rows = origin().export();
    rows.push((b"key".into(), b"no revision".into(), Vec::new()));
    assert_matches!(keyspace.import(&rows), Err(Error::Invalid(_)));
    assert_eq!(keyspace.run_as(&Caller::Anonymous, |store| Ok(store.state())), Err(Error::Importing));
    other.put("other", "value", 0);
    keyspace.import(&other.export()).unwrap();
    clean.import(&other.export()).unwrap();
    assert_eq!(keyspace.rows, clean.rows);
    assert_eq!(keyspace.memory.first_remaining(keyspace.now), None);
}

#[test]
fn a_keyspace_that_has_been_written_to_refuses_an_import() {
    let mut keyspace = Keyspace::new();
    keyspace.put("key", "value", 0);
    assert_matches!(keyspace.import(&origin().export()), Err(Error::Invalid(_)));
    assert_eq!(keyspace.keys(), ["key"]);
}

#[test]
fn an_import_keeps_a_revision_that_no_key_has() {
    let (mut restored, mut copy) = (origin(), Keyspace::new());
    let revision = restored.run(|store| {
        store.continue_as_copy(1_800_000_000_000_000);
        Ok(store.state().revision)
    });
    copy.import(&restored.export()).unwrap();
    assert_eq!(Ok(copy.state().revision), revision);
}
