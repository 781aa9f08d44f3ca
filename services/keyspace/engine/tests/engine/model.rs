//! [`Model`]: etcd as a copy of all keys for each revision. It never forgets anything, and uses no code of the engine.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use holdfast_wire_etcd::pb::compare::{CompareResult, TargetUnion};
use holdfast_wire_etcd::pb::event::EventType;
use holdfast_wire_etcd::pb::range_request::{SortOrder, SortTarget};
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::pb::response_op::Response;
use holdfast_wire_etcd::{Error, pb};

/// Fills long keys. The message of a failure omits it.
pub const PADDING: char = '~';

type Keys = BTreeMap<Bytes, pb::KeyValue>;

pub struct Model {
    /// By their numbers.
    revisions: Vec<Revision>,
    pub compacted: i64,
    pub leases: BTreeMap<i64, Lease>,
}

#[derive(Default)]
struct Revision {
    keys: Keys,
    events: Vec<pb::Event>,
}

#[derive(Clone, Copy)]
pub struct Lease {
    pub granted: Duration,
    pub remaining: Duration,
}

impl Model {
    pub fn new() -> Model {
        Model { revisions: vec![Revision::default(), Revision::default()], compacted: 0, leases: BTreeMap::new() }
    }

    pub fn revision(&self) -> i64 {
        self.revisions.len() as i64 - 1
    }

    pub fn keys_at(&self, revision: i64) -> impl Iterator<Item = &pb::KeyValue> {
        self.revisions[revision as usize].keys.values()
    }

    /// Of the revisions `[from, through]`, with the former values.
    pub fn events(&self, from: i64, through: i64) -> impl Iterator<Item = &pb::Event> {
        (from..=through).flat_map(|revision| &self.revisions[revision as usize].events)
    }

    pub fn keys_of_lease(&self, lease: i64) -> Vec<Bytes> {
        self.keys_at(self.revision()).filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect()
    }

    pub fn run(&mut self, request: &Request) -> Result<Response, Error> {
        if let Request::RequestTxn(txn) = request
            && (has_duplicates(&txn.success) || has_duplicates(&txn.failure))
        {
            return Err(Error::DuplicateKey);
        }
        let mut next = self.begin();
        let response = self.apply(request, &mut next)?;
        self.commit(next);
        Ok(response)
    }

    pub fn compact(&mut self, revision: i64) -> Result<(), Error> {
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision() {
            return Err(Error::FutureRevision);
        }
        self.compacted = revision;
        Ok(())
    }

    /// Returns the granted seconds.
    pub fn grant(&mut self, lease: i64, seconds: i64) -> Result<i64, Error> {
        if self.leases.contains_key(&lease) {
            return Err(Error::LeaseExists);
        }
        let granted = Duration::from_secs(seconds.max(2) as u64);
        self.leases.insert(lease, Lease { granted, remaining: granted });
        Ok(granted.as_secs() as i64)
    }

    /// Returns the granted seconds, or zero.
    pub fn renew(&mut self, lease: i64) -> i64 {
        let Some(lease) = self.leases.get_mut(&lease) else { return 0 };
        lease.remaining = lease.granted;
        lease.granted.as_secs() as i64
    }

    pub fn revoke(&mut self, lease: i64) -> Result<(), Error> {
        self.leases.remove(&lease).ok_or(Error::LeaseNotFound)?;
        let mut next = self.begin();
        self.keys_of_lease(lease).iter().for_each(|key| drop(self.delete(key, &mut next)));
        self.commit(next);
        Ok(())
    }

    /// Lets the time pass, and revokes the leases that expire, the earliest first. Returns those.
    pub fn pass(&mut self, duration: Duration) -> Vec<i64> {
        let mut expired: Vec<i64> = self.leases.keys().copied().collect();
        expired.retain(|lease| self.leases[lease].remaining <= duration);
        expired.sort_by_key(|lease| self.leases[lease].remaining);
        expired.iter().for_each(|lease| self.revoke(*lease).unwrap());
        self.leases.values_mut().for_each(|lease| lease.remaining -= duration);
        expired
    }

    fn begin(&self) -> Revision {
        Revision { keys: self.revisions.last().unwrap().keys.clone(), events: Vec::new() }
    }

    fn commit(&mut self, next: Revision) {
        self.revisions.extend(Some(next).filter(|next| !next.events.is_empty()));
    }

    fn header(&self, next: &Revision) -> Option<pb::ResponseHeader> {
        let revision = self.revision() + i64::from(!next.events.is_empty());
        Some(pb::ResponseHeader { revision, ..Default::default() })
    }

    fn apply(&self, request: &Request, next: &mut Revision) -> Result<Response, Error> {
        Ok(match request {
            Request::RequestRange(range) => Response::ResponseRange(self.range(range, next)?),
            Request::RequestPut(put) => Response::ResponsePut(self.put(put, next)?),
            Request::RequestDeleteRange(deletion) => {
                let doomed = select(&next.keys, &deletion.key, &deletion.range_end);
                let mut prev_kvs: Vec<_> = doomed.iter().map(|kv| self.delete(&kv.key, next)).collect();
                prev_kvs.retain(|_| deletion.prev_kv);
                let (header, deleted) = (self.header(next), doomed.len() as i64);
                Response::ResponseDeleteRange(pb::DeleteRangeResponse { header, deleted, prev_kvs })
            }
            Request::RequestTxn(txn) => {
                // The conditions of a nested transaction do not see the changes of its parent.
                let (succeeded, mut responses) = (txn.compare.iter().all(|compare| self.holds(compare)), Vec::new());
                for operation in if succeeded { &txn.success } else { &txn.failure } {
                    let response = Some(self.apply(operation.request.as_ref().unwrap(), next)?);
                    responses.push(pb::ResponseOp { response });
                }
                Response::ResponseTxn(pb::TxnResponse { header: self.header(next), succeeded, responses })
            }
        })
    }

    fn range(&self, request: &pb::RangeRequest, next: &Revision) -> Result<pb::RangeResponse, Error> {
        let keys = match request.revision {
            ..=0 => &next.keys,
            revision if revision < self.compacted => return Err(Error::Compacted),
            revision => &self.revisions.get(revision as usize).ok_or(Error::FutureRevision)?.keys,
        };
        let mut kvs = select(keys, &request.key, &request.range_end);
        let count = kvs.len() as i64;
        kvs.retain(|_| !request.count_only);
        kvs.retain(|kv| kv.mod_revision >= request.min_mod_revision);
        kvs.retain(|kv| kv.create_revision >= request.min_create_revision);
        kvs.retain(|kv| request.max_mod_revision == 0 || kv.mod_revision <= request.max_mod_revision);
        kvs.retain(|kv| request.max_create_revision == 0 || kv.create_revision <= request.max_create_revision);
        let rank = |kv: &pb::KeyValue| match request.sort_target() {
            SortTarget::Key => (0, kv.key.clone()),
            SortTarget::Value => (0, kv.value.clone()),
            SortTarget::Version => (kv.version, Bytes::new()),
            SortTarget::Create => (kv.create_revision, Bytes::new()),
            SortTarget::Mod => (kv.mod_revision, Bytes::new()),
        };
        match request.sort_order() {
            SortOrder::Descend => kvs.sort_by_key(|kv| std::cmp::Reverse(rank(kv))),
            SortOrder::None | SortOrder::Ascend => kvs.sort_by_key(rank),
        }
        let more = request.limit > 0 && kvs.len() as i64 > request.limit;
        if more {
            kvs.truncate(request.limit as usize);
        }
        kvs.iter_mut().filter(|_| request.keys_only).for_each(|kv| kv.value.clear());
        Ok(pb::RangeResponse { header: self.header(next), kvs, more, count })
    }

    fn put(&self, request: &pb::PutRequest, next: &mut Revision) -> Result<pb::PutResponse, Error> {
        if request.lease != 0 && !self.leases.contains_key(&request.lease) {
            return Err(Error::LeaseNotFound);
        }
        let (prev_kv, revision) = (next.keys.get(&request.key).cloned(), self.revision() + 1);
        if prev_kv.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(Error::KeyNotFound);
        }
        let new = pb::KeyValue { key: request.key.clone(), create_revision: revision, ..Default::default() };
        let mut kv = prev_kv.clone().unwrap_or(new);
        (kv.mod_revision, kv.version) = (revision, kv.version + 1);
        if !request.ignore_value {
            kv.value = request.value.clone();
        }
        if !request.ignore_lease {
            kv.lease = request.lease;
        }
        next.keys.insert(kv.key.clone(), kv.clone());
        next.events.push(pb::Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: prev_kv.clone() });
        Ok(pb::PutResponse { header: self.header(next), prev_kv: prev_kv.filter(|_| request.prev_kv) })
    }

    fn delete(&self, key: &Bytes, next: &mut Revision) -> pb::KeyValue {
        let former = next.keys.remove(key).unwrap();
        let kv = Some(pb::KeyValue { key: key.clone(), mod_revision: self.revision() + 1, ..Default::default() });
        next.events.push(pb::Event { r#type: EventType::Delete.into(), kv, prev_kv: Some(former.clone()) });
        former
    }

    fn holds(&self, compare: &pb::Compare) -> bool {
        let mut kvs = select(&self.revisions.last().unwrap().keys, &compare.key, &compare.range_end);
        let operand = compare.target_union.as_ref().unwrap();
        if kvs.is_empty() {
            if matches!(operand, TargetUnion::Value(_)) {
                return false;
            }
            kvs.push(pb::KeyValue::default());
        }
        kvs.iter().all(|kv| {
            let order = match operand {
                TargetUnion::Version(number) => kv.version.cmp(number),
                TargetUnion::CreateRevision(number) => kv.create_revision.cmp(number),
                TargetUnion::ModRevision(number) => kv.mod_revision.cmp(number),
                TargetUnion::Lease(number) => kv.lease.cmp(number),
                TargetUnion::Value(value) => kv.value.cmp(value),
            };
            match compare.result() {
                CompareResult::Equal => order.is_eq(),
                CompareResult::NotEqual => order.is_ne(),
                CompareResult::Greater => order.is_gt(),
                CompareResult::Less => order.is_lt(),
            }
        })
    }
}

pub fn is_in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        end => key >= start && key < end,
    }
}

#[track_caller]
pub fn assert_same<T: PartialEq + Debug>(engine: T, model: T, subject: &dyn Debug) {
    if engine != model {
        panic!("{}", format!("{subject:?}\nengine: {engine:?}\nmodel:  {model:?}").replace(PADDING, ""));
    }
}

fn select(keys: &Keys, start: &[u8], end: &[u8]) -> Vec<pb::KeyValue> {
    keys.values().filter(|kv| is_in_range(&kv.key, start, end)).cloned().collect()
}

/// Whether one operation puts a key that another puts or deletes. etcd ignores deletions without an end here.
fn has_duplicates(operations: &[pb::RequestOp]) -> bool {
    let conflict = |one: &Request, other: &Request| match (one, other) {
        (Request::RequestPut(put), Request::RequestPut(other)) => put.key == other.key,
        (Request::RequestPut(put), Request::RequestDeleteRange(deletion))
        | (Request::RequestDeleteRange(deletion), Request::RequestPut(put)) => {
            deletion.range_end[..] != [0] && is_in_range(&put.key, &deletion.key, &deletion.range_end)
        }
        _ => false,
    };
    operations.iter().enumerate().any(|(place, operation)| {
        let is_nested = |operation: &pb::RequestOp| matches!(operation.request, Some(Request::RequestTxn(_)));
        let conflicts_with = |earlier| {
            let is_checked = |one: &&Request| {
                !(is_nested(operation) && is_nested(earlier) && matches!(one, Request::RequestDeleteRange(_)))
            };
            leaves(operation)
                .into_iter()
                .filter(is_checked)
                .any(|one| leaves(earlier).iter().any(|other| conflict(one, other)))
        };
        let has_nested = matches!(&operation.request, Some(Request::RequestTxn(nested))
            if has_duplicates(&nested.success) || has_duplicates(&nested.failure));
        has_nested || operations[..place].iter().any(conflicts_with)
    })
}

fn leaves(operation: &pb::RequestOp) -> Vec<&Request> {
    match operation.request.as_ref().unwrap() {
        Request::RequestTxn(nested) => nested.success.iter().chain(&nested.failure).flat_map(leaves).collect(),
        request => vec![request],
    }
}
