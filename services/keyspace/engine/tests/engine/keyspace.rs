//! [`Keyspace`]: the rows and the memory of one holder, whose changes are durable at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_keyspace_engine::{Allowance, Caller, Context, Events, Memory, ReadCache, State, Store, validate_txn};
use holdfast_types::time::Timestamp;
use holdfast_wire_etcd::{Error, pb};

use crate::requests;

pub type Map = BTreeMap<Bytes, Bytes>;
/// A row of a snapshot: its bucket, its key and its value.
pub type Row = (Vec<u8>, Vec<u8>, Vec<u8>);

pub struct Keyspace {
    pub rows: Map,
    pub context: Context,
    pub memory: Memory,
    pub now: Timestamp,
}

impl Keyspace {
    pub fn new() -> Keyspace {
        Keyspace::open(Map::new())
    }

    /// A holder that knows only the rows, and whose clock has another origin than that of its predecessor.
    pub fn open(rows: Map) -> Keyspace {
        let now = Timestamp::ZERO + Duration::from_secs(1000);
        let mut keyspace = Keyspace { rows, context: context(), memory: Memory::default(), now };
        keyspace.run(|store| store.renew_all()).unwrap();
        keyspace
    }

    pub fn state(&self) -> State {
        self.read(|store| store.state())
    }

    /// With the rights of the server.
    pub fn read<T>(&self, request: impl FnOnce(&mut Store<'_>) -> T) -> T {
        let context = Context { read_cache: Arc::clone(&self.context.read_cache), ..context() };
        request(&mut Store::open(&self.rows, &context).unwrap())
    }

    pub fn keys(&self) -> Vec<Bytes> {
        let all = self.read(|store| store.range(&requests::range("\0", "\0"))).unwrap();
        all.kvs.into_iter().map(|kv| kv.key).collect()
    }

    /// The first events of all keys from this revision on, with the former values.
    pub fn events(&self, from: i64) -> Vec<pb::Event> {
        let request = pb::WatchCreateRequest { prev_kv: true, ..requests::watch("\0", "\0", from) };
        match self.read(|store| store.events(&store.watch(&request)?, from, store.state().revision)).unwrap() {
            Events::Read { events, .. } => events,
            Events::Compacted(revision) => panic!("the revision {from} is compacted up to {revision}"),
        }
    }

    pub fn export(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        let mut emit = |bucket: &str, row: Option<(&[u8], &[u8])>| {
            rows.extend(row.map(|(key, value)| (bucket.into(), key.to_vec(), value.to_vec())));
            Ok(())
        };
        self.read(|store| store.export(&mut emit)).unwrap();
        rows
    }

    pub fn run<T>(&mut self, request: impl FnOnce(&mut Store<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let mut store = Store::open(&self.rows, &self.context)?;
        let answer = request(&mut store)?;
        let (changes, effects) = store.finish()?;
        changes.apply_to(&mut self.rows);
        self.memory.apply(self.now, effects);
        Ok(answer)
    }

    pub fn run_as<T>(
        &mut self,
        caller: &Caller,
        request: impl FnOnce(&mut Store<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.context.caller = caller.clone();
        let outcome = self.run(request);
        self.context.caller = Caller::Server;
        outcome
    }

    pub fn put(&mut self, key: &str, value: &str, lease: i64) {
        self.run(|store| store.put(&pb::PutRequest { lease, ..requests::put(key, value) })).unwrap();
    }

    pub fn delete(&mut self, key: &str, end: &str) {
        self.run(|store| store.delete_range(&requests::deletion(key, end))).unwrap();
    }

    pub fn grant(&mut self, id: i64, ttl: i64) {
        self.run(|store| store.grant(&pb::LeaseGrantRequest { id, ttl }, 0)).unwrap();
    }

    pub fn txn(&mut self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
        validate_txn(request)?;
        self.run(|store| store.txn(request))
    }

    /// Also removes the rows.
    pub fn compact(&mut self, revision: i64) {
        self.run(|store| store.compact(revision)).unwrap();
        self.finish_sweeps();
    }

    pub fn finish_sweeps(&mut self) {
        for _ in 0..1000 {
            self.run(|store| store.sweep(i64::MAX)).unwrap();
            let state = self.state();
            if state.has_swept(state.compacted) && !state.is_sweeping() {
                return;
            }
        }
        panic!("the sweep does not end");
    }

    /// Lets the time pass, and revokes the leases that have expired. Returns those.
    pub fn pass(&mut self, duration: Duration) -> Vec<i64> {
        self.now = self.now + duration;
        let mut expired = Vec::new();
        while let Some(lease) = self.memory.first_expired(self.now) {
            self.run(|store| store.revoke(lease)).unwrap();
            expired.push(lease);
        }
        expired
    }

    /// Each row is a transaction of its own.
    pub fn import(&mut self, rows: &[Row]) -> Result<(), Error> {
        while !self.run(|store| store.prepare_import())? {}
        rows.iter().try_for_each(|(bucket, key, value)| self.run(|store| store.import(bucket, key, value)))?;
        self.run(|store| store.finish_import())
    }
}

/// For the response and the changes together.
pub struct BytesMax(pub usize);

impl Allowance for BytesMax {
    fn reserve(&self, response_bytes: usize, changes_bytes: usize) -> bool {
        response_bytes + changes_bytes <= self.0
    }
}

pub fn context() -> Context {
    Context {
        caller: Caller::Server,
        header: Default::default(),
        quota_bytes: u64::MAX,
        response_bytes_max: 256 << 20,
        allowance: Arc::new(BytesMax(usize::MAX)),
        read_cache: Arc::new(ReadCache::new(0)),
    }
}
