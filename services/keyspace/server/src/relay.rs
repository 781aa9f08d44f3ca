//! Brings the calls of clients to the holder, and to its successor if that is safe.
//!
//! A write whose answer was lost fails, since it may have taken effect. So do a snapshot and a streamed range that have begun.

mod watches;

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_keyspace_engine::only_reads;
use holdfast_wire_etcd::{Error, Method, pb};

use crate::budget::SHORT_BYTES_MAX;
use crate::call::{Call, Inputs, Operation, Origin, Output, Outputs, READ_ATTEMPTS_MAX, next_output};
use crate::messages::Messages;
use crate::protobuf::{decode, encode_batch, split_batch};
use crate::session::Session;

/// Renewals of one stream that share a confirmation. They are still a short request.
const RENEWALS_AT_ONCE: usize = 500;

pub(crate) type Batches = BoxStream<'static, Result<Bytes, Error>>;

pub(crate) enum Responses {
    One(Bytes),
    /// Some of them may be empty.
    Many(Batches),
}

pub(crate) async fn run(
    session: &Arc<Session>,
    origin: Origin,
    method: Method,
    messages: Messages,
) -> Result<Responses, Error> {
    let mut call = Call::new(origin, Operation::Api(method), Ok(Bytes::new()));
    match method {
        Method::Watch => return watches::stream(Arc::clone(session), call, messages).await.map(Responses::Many),
        Method::LeaseKeepAlive => return Ok(Responses::Many(renewals(Arc::clone(session), call, messages))),
        _ => call.request = messages.into_only().await,
    }
    let (first, outputs) = begin(session, &call).await?;
    Ok(match method {
        _ if first.is_last => Responses::One(first.batch),
        Method::Observe | Method::HealthWatch => Responses::Many(states(Arc::clone(session), call, outputs)),
        _ => Responses::Many(batches(first, outputs)),
    })
}

/// Returns the first output, and the others.
pub(crate) async fn begin(session: &Session, call: &Call) -> Result<(Output, Outputs), Error> {
    begin_with(session, call, || None).await
}

/// Each attempt gets inputs of its own.
async fn begin_with(
    session: &Session,
    call: &Call,
    mut new_inputs: impl FnMut() -> Inputs,
) -> Result<(Output, Outputs), Error> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut outputs = session.start(call.clone(), new_inputs()).await;
        match next_output(&mut outputs).await {
            Err(Error::HolderLost) if attempts < attempts_max(call) => {}
            first => return Ok((first?, outputs)),
        }
    }
}

fn attempts_max(call: &Call) -> u32 {
    let (Operation::Api(method), Ok(request)) = (call.operation, call.request.clone()) else {
        return READ_ATTEMPTS_MAX;
    };
    match method {
        Method::LeaseKeepAlive => u32::MAX,
        // A waiter keeps its place, which is the key of its lease. One without a lease would get a second place.
        Method::Lock | Method::Campaign
            if decode(request.clone()).is_ok_and(|lock: pb::LockRequest| lock.lease != 0) =>
        {
            u32::MAX
        }
        Method::Txn
            if request.len() <= SHORT_BYTES_MAX && decode(request.clone()).is_ok_and(|txn| only_reads(&txn)) =>
        {
            READ_ATTEMPTS_MAX
        }
        Method::Range
        | Method::RangeStream
        | Method::LeaseTimeToLive
        | Method::LeaseLeases
        | Method::MemberList
        | Method::Status
        | Method::Defragment
        | Method::Hash
        | Method::HashKV
        | Method::Snapshot
        | Method::AuthStatus
        | Method::Authenticate
        | Method::UserGet
        | Method::UserList
        | Method::RoleGet
        | Method::RoleList
        | Method::Check
        | Method::Watch
        | Method::HealthWatch
        | Method::Leader
        | Method::Observe => READ_ATTEMPTS_MAX,
        _ => 1,
    }
}

fn batches(first: Output, outputs: Outputs) -> Batches {
    let further = stream::try_unfold((!first.is_last).then_some(outputs), |outputs| async {
        let Some(mut outputs) = outputs else { return Ok(None) };
        let output = next_output(&mut outputs).await?;
        Ok(Some((output.batch, (!output.is_last).then_some(outputs))))
    });
    stream::iter([Ok(first.batch)]).chain(further).boxed()
}

/// The holder keeps nothing of this stream: each batch is a call.
fn renewals(session: Arc<Session>, call: Call, messages: Messages) -> Batches {
    let answers = stream::try_unfold((session, call, messages), |(session, call, mut messages)| async {
        let Some(requests) = messages.next_batch::<pb::LeaseRequest>(RENEWALS_AT_ONCE).await? else {
            return Ok::<_, Error>(None);
        };
        let (first, outputs) =
            begin(&session, &Call { request: Ok(encode_batch(&requests).into()), ..call.clone() }).await?;
        Ok(Some((batches(first, outputs), (session, Call { is_continuation: true, ..call }, messages))))
    });
    answers.try_flatten().boxed()
}

/// A stream that begins with the present state, and so can begin again. A state that the client has is not repeated.
fn states(session: Arc<Session>, call: Call, outputs: Outputs) -> Batches {
    let call = Call { is_continuation: true, ..call };
    let is_of_leader = call.operation == Operation::Api(Method::Observe);
    let all = stream::try_unfold((session, call, outputs), |(session, call, mut outputs)| async {
        loop {
            match next_output(&mut outputs).await {
                Err(Error::HolderLost) => outputs = begin(&session, &call).await?.1,
                output => return Ok(Some((output?.batch, (session, call, outputs)))),
            }
        }
    });
    let mut sent = None;
    let is_new = move |batch: &Bytes| {
        let revision = if is_of_leader { leader_revision(batch.clone()) } else { None };
        std::future::ready(sent.replace(revision) != Some(revision))
    };
    all.try_filter(is_new).boxed()
}

fn leader_revision(batch: Bytes) -> Option<i64> {
    Some(decode::<pb::LeaderResponse>(split_batch(batch).next()?).ok()?.kv?.mod_revision)
}
