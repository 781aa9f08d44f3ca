//! How many rows requests read. No cost may be the product of two limits.

use std::cell::Cell;

use bytes::Bytes;
use holdfast_keyspace_engine::{Context, Events, Store, Watchers};
use holdfast_service_journal::{Direction, ReadError, Rows, Visit};
use holdfast_wire_etcd::pb;

use crate::keyspace::{Keyspace, context};
use crate::requests;

const KEYS: usize = 20_000;

struct Counted {
    keyspace: Keyspace,
    context: Context,
    rows: Cell<usize>,
}

impl Counted {
    /// The key with the number N has the revision N + 2.
    fn new() -> Counted {
        let mut keyspace = Keyspace::new();
        (0..KEYS).for_each(|number| keyspace.put(&key(number), "", 0));
        Counted { keyspace, context: Context { read_cache: Default::default(), ..context() }, rows: Cell::new(0) }
    }

    fn store(&self) -> Store<'_> {
        Store::open(self, &self.context).unwrap()
    }
}

impl Rows for Counted {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.rows.update(|rows| rows + 1);
        Rows::get(&self.keyspace.rows, key)
    }

    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        self.keyspace.rows.scan_in(direction, from, to, &mut |key, value| {
            self.rows.update(|rows| rows + 1);
            visit(key, value)
        })
    }
}

fn key(number: usize) -> String {
    format!("key {number:05}")
}

#[test]
fn watchers_that_resume_read_the_history_once_together() {
    let counted = Counted::new();
    let latest = counted.keyspace.state().revision;
    for number in (0..KEYS).step_by(20).rev() {
        let watch = counted.store().watch(&requests::watch(&key(number), "", 1 + number as i64 / 2)).unwrap();
        let mut from = watch.start;
        let mut revisions = Vec::new();
        while from <= latest {
            let Ok(Events::Read { events, through }) = counted.store().events(&watch, from, latest) else { panic!() };
            revisions.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
            from = through + 1;
        }
        assert_eq!(revisions, [number as i64 + 2]);
    }
    assert!(counted.rows.get() < 4 * KEYS, "{} rows", counted.rows.get());
}

#[test]
fn many_changes_of_other_keys_leave_a_watcher_alone() {
    let mut keyspace = Counted::new().keyspace;
    keyspace.delete("key", "kez");
    let mut watchers = Watchers::new(1);
    let stream = watchers.open_stream();
    watchers.add(stream, None, keyspace.read(|store| store.watch(&requests::watch("quiet", "", 2))).unwrap()).unwrap();
    while watchers.revision() < keyspace.state().revision {
        let changed = keyspace.read(|store| store.changed_keys(watchers.revision())).unwrap();
        assert!(watchers.on_changes(&changed).is_empty());
    }
}

#[test]
fn only_the_first_page_of_a_list_counts_its_keys() {
    for (suffix, repeated_keys) in [("\0", 0), ("", 1)] {
        let mut counted = Counted::new();
        let revision = counted.keyspace.state().revision;
        let mut request = pb::RangeRequest { limit: 100, revision, ..requests::range("key", "kez") };
        let mut remaining = KEYS as i64;
        while remaining > repeated_keys {
            let page = counted.store().range(&request).unwrap();
            assert_eq!((page.count, page.more), (remaining, remaining > 100));
            request.key = [&page.kvs.last().unwrap().key, suffix.as_bytes()].concat().into();
            remaining -= page.kvs.len() as i64 - repeated_keys;
            counted.keyspace.put("key of later", "", 0);
        }
        assert!(counted.rows.get() < 3 * KEYS, "{} rows", counted.rows.get());
        let latest = pb::RangeRequest { limit: 100, ..requests::range(&key(100), "kez") };
        assert_eq!(counted.store().range(&latest).unwrap().count, KEYS as i64 - 99);
    }
}
