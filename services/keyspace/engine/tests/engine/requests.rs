//! Requests with only their usual fields.

use bytes::Bytes;
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::pb::{self, permission};

pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

pub fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), range_end: bytes(end), ..Default::default() }
}

pub fn deletion(key: &str, end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: bytes(key), range_end: bytes(end), prev_kv: false }
}

pub fn watch(key: &str, end: &str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: bytes(key), range_end: bytes(end), start_revision, ..Default::default() }
}

/// Without conditions.
pub fn txn(operations: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let success = operations.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

pub fn permission(role: &str, kind: permission::Type, key: &str, end: &str) -> pb::RoleGrantPermissionRequest {
    let perm = Some(pb::Permission { perm_type: kind.into(), key: bytes(key), range_end: bytes(end) });
    pb::RoleGrantPermissionRequest { name: role.into(), perm }
}

fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}
