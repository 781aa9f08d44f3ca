//! Transactions: conditions, and the operations that they choose.

use std::cmp::Ordering;

use bytes::Bytes;
use holdfast_wire_etcd::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::pb::response_op::Response;
use holdfast_wire_etcd::{Error, pb};

use crate::access::Rights;
use crate::key_range::KeyRange;
use crate::rows::Version;
use crate::store::Store;
use crate::writing::check_deletion;

impl Store<'_> {
    /// The request has passed [`crate::validate_txn`], which a server calls before the request waits for its turn.
    pub fn txn(&mut self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
        self.check_txn(&self.rights()?, request)?;
        let mut outcomes = Vec::new();
        self.judge(request, &mut outcomes)?;
        self.run_txn(request, &mut outcomes.into_iter())
    }

    /// The caller needs the rights for both branches.
    fn check_txn(&self, rights: &Rights, request: &pb::TxnRequest) -> Result<(), Error> {
        if matches!(rights, Rights::All) {
            return Ok(());
        }
        request
            .compare
            .iter()
            .try_for_each(|compare| rights.check_read(&KeyRange::new(&compare.key, &compare.range_end)))?;
        operations(&request.success).chain(operations(&request.failure)).try_for_each(|operation| match operation {
            Request::RequestRange(range) => rights.check_read(&KeyRange::new(&range.key, &range.range_end)),
            Request::RequestPut(put) => self.check_put(rights, put),
            Request::RequestDeleteRange(deletion) => check_deletion(rights, deletion),
            Request::RequestTxn(nested) => self.check_txn(rights, nested),
        })
    }

    /// Appends whether the transaction succeeds, and then the same for those that are nested in its chosen branch.
    fn judge(&self, request: &pb::TxnRequest, outcomes: &mut Vec<bool>) -> Result<(), Error> {
        let succeeds =
            request.compare.iter().try_fold(true, |all, compare| Ok::<_, Error>(all && self.holds(compare)?))?;
        outcomes.push(succeeds);
        branch(request, succeeds).try_for_each(|operation| match operation {
            Request::RequestTxn(nested) => self.judge(nested, outcomes),
            Request::RequestRange(_) | Request::RequestPut(_) | Request::RequestDeleteRange(_) => Ok(()),
        })
    }

    fn run_txn(
        &mut self,
        request: &pb::TxnRequest,
        outcomes: &mut impl Iterator<Item = bool>,
    ) -> Result<pb::TxnResponse, Error> {
        let (succeeded, mut responses) = (outcomes.next().expect("every transaction was judged"), Vec::new());
        for operation in branch(request, succeeded) {
            let response = match operation {
                Request::RequestRange(range) => Response::ResponseRange(self.read_range(range)?),
                Request::RequestPut(put) => Response::ResponsePut(self.run_put(put)?),
                Request::RequestDeleteRange(deletion) => Response::ResponseDeleteRange(self.run_deletion(deletion)?),
                Request::RequestTxn(nested) => Response::ResponseTxn(self.run_txn(nested, outcomes)?),
            };
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        Ok(pb::TxnResponse { header: self.header(), succeeded, responses })
    }

    /// A range without keys counts as one key whose numbers are zero, and whose value meets no condition.
    fn holds(&self, compare: &pb::Compare) -> Result<bool, Error> {
        let mut holds = None;
        self.visit_versions(&KeyRange::new(&compare.key, &compare.range_end), self.state.revision, |_, version| {
            let value = if compare.target() == CompareTarget::Value { self.value(&version)? } else { Bytes::new() };
            Ok(*holds.insert(meets(compare, &version, &value)))
        })?;
        Ok(holds
            .unwrap_or_else(|| compare.target() != CompareTarget::Value && meets(compare, &Version::default(), &[])))
    }
}

fn operations(branch: &[pb::RequestOp]) -> impl Iterator<Item = &Request> {
    branch.iter().filter_map(|operation| operation.request.as_ref())
}

fn branch(request: &pb::TxnRequest, succeeds: bool) -> impl Iterator<Item = &Request> {
    operations(if succeeds { &request.success } else { &request.failure })
}

/// An operand that is missing, or is of another target, counts as zero.
fn meets(compare: &pb::Compare, version: &Version, value: &[u8]) -> bool {
    let number = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    };
    let order = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, _) => version.number.cmp(&number),
        (CompareTarget::Create, _) => version.created.cmp(&number),
        (CompareTarget::Mod, _) => version.modified.cmp(&number),
        (CompareTarget::Lease, _) => version.lease.cmp(&number),
        (CompareTarget::Value, Some(TargetUnion::Value(operand))) => value.cmp(operand),
        (CompareTarget::Value, _) => value.len().cmp(&0),
    };
    match compare.result() {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::NotEqual => order != Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
    }
}
