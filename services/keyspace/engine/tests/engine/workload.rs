//! [`Workload`]: random requests about so few keys and leases that they meet.

use bytes::Bytes;
use holdfast_testkit_random::Prng;
use holdfast_wire_etcd::pb;
use holdfast_wire_etcd::pb::compare::{CompareTarget, TargetUnion};
use holdfast_wire_etcd::pb::request_op::Request;

use crate::model::{Model, PADDING};

/// Some are prefixes of others, and some lie at the ends of the order.
const SHORT_KEYS: [&[u8]; 8] = [b"\0", b"a", b"a\0", b"aa", b"b", b"d", b"\xff", b"\xff\xff"];
/// With a few of these a step of a sweep ends, and so does one read of events.
const LONG_KEY_BYTES: usize = 24 << 10;
/// The bytes of -1 and of 255 end with the highest one.
const LEASES: [i64; 4] = [-1, 1, 255, 256];
const VALUES: [&str; 4] = ["", "x", "xy", "z"];
const NESTING_MAX: u32 = 3;

pub struct Workload {
    pub random: Prng,
    keys: Vec<Bytes>,
}

impl Workload {
    pub fn new(mut random: Prng) -> Workload {
        let mut keys = SHORT_KEYS.map(Bytes::from_static).to_vec();
        if random.one_in(2) {
            let padding = PADDING.to_string().repeat(LONG_KEY_BYTES);
            keys.extend(["a1", "b1", "c1", "c2"].map(|start| Bytes::from(format!("{start}{padding}"))));
        }
        Workload { random, keys }
    }

    pub fn lease(&mut self) -> i64 {
        *self.random.pick(&LEASES)
    }

    /// Often at or beside the compacted or the latest one, and never zero.
    pub fn revision(&mut self, model: &Model) -> i64 {
        let between = self.random.between(model.compacted as u64, model.revision() as u64) as i64;
        let near = *self.random.pick(&[model.compacted, model.revision(), between, between]);
        (near + self.random.pick(&[-1, 0, 0, 0, 1])).max(1)
    }

    /// `depth`: the number of transactions around it.
    pub fn request(&mut self, model: &Model, depth: u32) -> Request {
        match self.random.below(if depth < NESTING_MAX { 12 } else { 9 }) {
            0..5 => Request::RequestPut(self.put()),
            5 => {
                let ((key, range_end), prev_kv) = (self.key_range(), self.random.one_in(2));
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv })
            }
            6..9 => Request::RequestRange(self.range(model)),
            _ => Request::RequestTxn(pb::TxnRequest {
                compare: (0..self.random.below(3)).map(|_| self.compare(model)).collect(),
                success: self.operations(model, depth + 1),
                failure: self.operations(model, depth + 1),
            }),
        }
    }

    pub fn watch(&mut self, model: &Model) -> pb::WatchCreateRequest {
        let (key, range_end) = self.key_range();
        pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: *self.random.pick(&[0, 0, 1, 1]) * (self.revision(model) + self.random.pick(&[0, 0, 0, 4])),
            progress_notify: self.random.one_in(2),
            filters: (0..2).filter(|_| self.random.one_in(5)).collect(),
            prev_kv: self.random.one_in(2),
            watch_id: *self.random.pick(&[0, 0, 1, 2]),
            fragment: false,
        }
    }

    fn operations(&mut self, model: &Model, depth: u32) -> Vec<pb::RequestOp> {
        (0..self.random.below(4)).map(|_| pb::RequestOp { request: Some(self.request(model, depth)) }).collect()
    }

    fn put(&mut self) -> pb::PutRequest {
        let (ignore_value, ignore_lease) = (self.random.one_in(12), self.random.one_in(12));
        pb::PutRequest {
            key: self.random.pick(&self.keys).clone(),
            value: if ignore_value { Bytes::new() } else { self.value() },
            lease: if !ignore_lease && self.random.one_in(4) { self.lease() } else { 0 },
            prev_kv: self.random.one_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    fn range(&mut self, model: &Model) -> pb::RangeRequest {
        let ((key, range_end), is_sorted) = (self.key_range(), self.random.one_in(2));
        let [revision, min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] =
            [2, 10, 10, 10, 10].map(|draws| if self.random.one_in(draws) { self.revision(model) } else { 0 });
        pb::RangeRequest {
            key,
            range_end,
            limit: *self.random.pick(&[-1, 0, 0, 1, 2, 3]),
            revision,
            sort_order: if is_sorted { self.random.below(3) as i32 } else { 0 },
            sort_target: if is_sorted { self.random.below(5) as i32 } else { 0 },
            serializable: false,
            keys_only: self.random.one_in(5),
            count_only: self.random.one_in(8),
            min_mod_revision,
            max_mod_revision,
            min_create_revision,
            max_create_revision,
        }
    }

    fn compare(&mut self, model: &Model) -> pb::Compare {
        let ((key, range_end), is_zero) = (self.key_range(), self.random.one_in(3));
        let [revision, lease] = if is_zero { [0, 0] } else { [self.revision(model), self.lease()] };
        let (target, operand) = match self.random.below(5) {
            0 => (CompareTarget::Version, TargetUnion::Version(self.random.below(3) as i64)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(revision)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
            3 => (CompareTarget::Lease, TargetUnion::Lease(lease)),
            _ => (CompareTarget::Value, TargetUnion::Value(self.value())),
        };
        let result = self.random.below(4) as i32;
        pb::Compare { result, target: target.into(), key, range_end, target_union: Some(operand) }
    }

    /// It may be empty or reversed.
    fn key_range(&mut self) -> (Bytes, Bytes) {
        let [key, end] = [(); 2].map(|()| self.random.pick(&self.keys).clone());
        (key, self.random.pick(&[Bytes::new(), Bytes::new(), Bytes::from_static(&[0]), end.clone(), end]).clone())
    }

    fn value(&mut self) -> Bytes {
        Bytes::from(*self.random.pick(&VALUES))
    }
}
