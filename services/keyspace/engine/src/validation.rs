//! What is wrong with a request whatever the keyspace contains.

use std::collections::BTreeSet;

use holdfast_wire_etcd::Error;
use holdfast_wire_etcd::pb::range_request::{SortOrder, SortTarget};
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::pb::{self};

use crate::key_range::KeyRange;

/// For the conditions and each branch of a transaction. A nested one gets what its parent has left.
const OPERATIONS_MAX: usize = 128;
/// With all nested transactions. It bounds the memory of a request, which is many times its length.
const ALL_OPERATIONS_MAX: usize = 16_384;

/// What some operations may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletions: Vec<KeyRange>,
}

pub fn validate_txn(request: &pb::TxnRequest) -> Result<(), Error> {
    validate_nested(request, OPERATIONS_MAX, &mut 0)?;
    writes(&request.success).and(writes(&request.failure)).map(drop)
}

pub fn only_reads(request: &pb::TxnRequest) -> bool {
    let is_range = |operation: &pb::RequestOp| matches!(operation.request, Some(Request::RequestRange(_)));
    request.success.iter().chain(&request.failure).all(is_range)
}

pub(crate) fn validate_key(key: &[u8]) -> Result<(), Error> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

pub(crate) fn validate_range(request: &pb::RangeRequest) -> Result<(), Error> {
    validate_key(&request.key)?;
    let is_known = SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    if is_known { Ok(()) } else { Err(Error::InvalidSortOption) }
}

pub(crate) fn validate_put(request: &pb::PutRequest) -> Result<(), Error> {
    validate_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 { Err(Error::LeaseProvided) } else { Ok(()) }
}

fn validate_nested(request: &pb::TxnRequest, operations_max: usize, all_operations: &mut usize) -> Result<(), Error> {
    let operations = request.compare.len().max(request.success.len()).max(request.failure.len());
    *all_operations += request.compare.len() + request.success.len() + request.failure.len();
    if operations > operations_max || *all_operations > ALL_OPERATIONS_MAX {
        return Err(Error::TooManyOperations);
    }
    request.compare.iter().try_for_each(|compare| validate_key(&compare.key))?;
    request.success.iter().chain(&request.failure).try_for_each(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => validate_range(range),
        Some(Request::RequestPut(put)) => validate_put(put),
        Some(Request::RequestDeleteRange(deletion)) => validate_key(&deletion.key),
        Some(Request::RequestTxn(nested)) => validate_nested(nested, operations_max - operations, all_operations),
        None => Err(Error::KeyNotFound),
    })
}

/// Refuses a key that is put by one operation, and put or deleted by another. Like etcd, it lets a nested transaction
/// delete what an earlier nested one has put.
fn writes(operations: &[pb::RequestOp]) -> Result<Writes<'_>, Error> {
    let mut all = Writes::default();
    let mut operations: Vec<&pb::RequestOp> = operations.iter().collect();
    operations.sort_by_key(|operation| match operation.request {
        Some(Request::RequestDeleteRange(_)) => 0,
        Some(Request::RequestTxn(_)) => 1,
        _ => 2,
    });
    for operation in operations {
        let mut own = Writes::default();
        match &operation.request {
            Some(Request::RequestPut(put)) => drop(own.puts.insert(&put.key)),
            // etcd lets a put stand beside a deletion that has no end, and runs both in their order.
            Some(Request::RequestDeleteRange(deletion)) if deletion.range_end[..] != [0] => {
                own.deletions.push(KeyRange::new(&deletion.key, &deletion.range_end));
            }
            Some(Request::RequestTxn(nested)) => {
                own = writes(&nested.success)?;
                own.join(writes(&nested.failure)?);
            }
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => continue,
        }
        if !own.puts.is_disjoint(&all.puts) || all.deletes_put_of(&own) {
            return Err(Error::DuplicateKey);
        }
        all.join(own);
    }
    Ok(all)
}

impl<'a> Writes<'a> {
    fn deletes_put_of(&self, other: &Writes<'_>) -> bool {
        let first_put_in =
            |range: &KeyRange| other.puts.range(&range.start[..]..).next().is_some_and(|key| range.contains(key));
        self.deletions.iter().any(first_put_in)
    }

    fn join(&mut self, other: Writes<'a>) {
        self.puts.extend(other.puts);
        self.deletions.extend(other.deletions);
    }
}
