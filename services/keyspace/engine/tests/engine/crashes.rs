//! The engine over the real journal, with a takeover after each block that is written and after each checkpoint.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_keyspace_engine::Store;
use holdfast_service_journal::{Header, Journal, Limits, Position, RING_OFFSET, Replay, Rows as _};
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::{Error, pb};

use crate::keyspace::{Keyspace, Map, context};
use crate::requests;

const BLOCK: usize = 4096;
const LIMITS: Limits = Limits { checkpoint_bytes: 16 << 10, checkpoint_rows: 1000, transaction_bytes_max: 64 << 10 };
const HEADER: Header = Header {
    unfinished_openings: 0,
    kind: *b"testing1",
    salt: 7,
    ring_bytes: LIMITS.ring_bytes_min(),
    redb_bytes: 0,
    has_root: false,
};

struct Holder {
    journal: Journal,
    volume: Volume,
    /// What a successor would have found, at each instant.
    successors: Vec<Keyspace>,
}

struct Volume {
    ring: Vec<u8>,
    tree: Map,
    checkpoint: Position,
}

impl Holder {
    fn new() -> Holder {
        let ring = vec![0; HEADER.ring_bytes as usize];
        let volume = Volume { ring, tree: Map::new(), checkpoint: Position::default() };
        Holder { journal: volume.replay(), volume, successors: Vec::new() }
    }

    fn hash(&self) -> pb::HashResponse {
        Store::open(&self.journal.durable_view(), &context()).unwrap().hash(0).unwrap()
    }

    fn run<T>(&mut self, request: impl FnOnce(&mut Store<'_>) -> Result<T, Error>) {
        let (view, context) = (self.journal.latest_view(), context());
        let mut store = Store::open(&view, &context).unwrap();
        request(&mut store).unwrap();
        self.journal.commit(store.finish().unwrap().0);
        let request = self.journal.take_request().unwrap();
        for (offset, bytes) in request.writes {
            for (offset, block) in ((offset - RING_OFFSET) as usize..).step_by(BLOCK).zip(bytes.chunks(BLOCK)) {
                self.volume.ring[offset..][..BLOCK].copy_from_slice(block);
                self.successors.push(self.volume.successor());
            }
        }
        self.journal.on_done(request.round);
        let Some(checkpoint) = self.journal.take_checkpoint() else { return };
        for (key, value) in checkpoint.changes() {
            self.volume.tree.remove(&key);
            self.volume.tree.extend(value.map(|value| (key, value)));
        }
        self.volume.checkpoint = checkpoint.position;
        self.successors.push(self.volume.successor());
        self.journal.on_checkpoint(Arc::new(self.volume.tree.clone()));
    }
}

impl Volume {
    fn replay(&self) -> Journal {
        let mut replay = Replay::new(HEADER, self.checkpoint);
        while let Some(reads) = replay.next_reads() {
            let read = |(offset, length)| &self.ring[(offset - RING_OFFSET) as usize..][..length as usize];
            replay.on_read(&reads.into_iter().map(read).collect::<Vec<_>>());
        }
        replay.finish(Arc::new(self.tree.clone()), LIMITS, 1)
    }

    fn successor(&self) -> Keyspace {
        let mut rows = Map::new();
        let scanned = self.replay().durable_view().scan(b"", b"\xff", &mut |key, value| {
            rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        Keyspace::open(rows)
    }
}

/// etcd#13766, etcd#14370.
#[test]
fn a_successor_has_the_revision_and_the_hash_from_before_or_after_the_request_in_flight() {
    let mut holder = Holder::new();
    for number in 0..60 {
        let (key, before) = (format!("key {}", number % 7), holder.hash());
        match number % 10 {
            3 => holder.run(|store| store.delete_range(&requests::deletion("key 2", "key 5"))),
            5 => holder.run(|store| store.compact(store.state().revision - 1)),
            7 => holder.run(|store| store.sweep(i64::MAX)),
            _ => holder.run(|store| store.put(&requests::put(&key, &"v".repeat(number * 150)))),
        }
        let (successors, after) = (std::mem::take(&mut holder.successors), holder.hash());
        let found: Vec<_> = successors.iter().map(|keyspace| keyspace.read(|store| store.hash(0)).unwrap()).collect();
        assert!(found.iter().all(|hash| [before, after].contains(hash)), "request {number}");
        assert_eq!(found.last(), Some(&after), "request {number} was acknowledged");
        assert_eq!(after.hash == before.hash, after.header == before.header, "only a new revision changes the hash");
    }
    assert!(holder.volume.checkpoint.offset > 2 * HEADER.ring_bytes);
}

/// ZOOKEEPER-2355.
#[test]
fn a_take_over_during_a_revocation_finds_the_lease_with_all_its_keys_or_neither() {
    let mut holder = Holder::new();
    holder.run(|store| store.grant(&pb::LeaseGrantRequest { id: 7, ttl: 10 }, 0));
    let put = |number| Request::RequestPut(pb::PutRequest { lease: 7, ..requests::put(&format!("{number:040}"), "") });
    holder.run(|store| store.txn(&requests::txn((0..100).map(put))));
    holder.successors.clear();
    holder.run(|store| store.revoke(7));
    let outcome = |successor: &Keyspace| {
        (successor.memory.remaining(7, successor.now).is_some(), successor.keys().len(), successor.state().revision)
    };
    let mut outcomes: Vec<_> = holder.successors.iter().map(outcome).collect();
    outcomes.dedup();
    assert_eq!(outcomes, [(true, 100, 2), (false, 0, 3)]);
}
