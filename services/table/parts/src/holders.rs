//! [`Holders`]: the way to the holder of each part of one store.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_table_engine::{Call, Caller, Error, Refusal, Reply, Request, decode, encode};
use tokio::time::timeout;

const ANSWER_WITHIN: Duration = Duration::from_secs(20);

pub trait Holders: Send + Sync {
    /// Sends the request once, to [`crate::HeldPart::serve`].
    fn call(&self, part: u8, request: Bytes) -> BoxFuture<'_, Result<Bytes, Unanswered>>;

    /// Those for which the pool has a volume.
    fn parts(&self) -> Vec<u8>;
}

/// Why a call has no answer. Its fate is unknown.
#[derive(Clone, Debug)]
pub struct Unanswered(pub String);

impl Unanswered {
    pub(crate) fn timed_out() -> Unanswered {
        Unanswered("its holder is silent".into())
    }

    pub(crate) fn into_refusal(self, part: u8) -> Refusal {
        Error::Unavailable(format!("part {part} of the store does not answer: {}", self.0)).into()
    }
}

/// One attempt of a call that needs no turn.
pub(crate) async fn ask_once<C: Call>(holders: &dyn Holders, part: u8, call: C) -> Reply<C::Answer> {
    let answer = timeout(ANSWER_WITHIN, holders.call(part, encode(&server_request(call)).into())).await;
    let answer = answer.unwrap_or_else(|_| Err(Unanswered::timed_out()));
    decode_answer::<C>(&answer.map_err(|cause| cause.into_refusal(part))?)
}

pub(crate) fn server_request(call: impl Call) -> Request {
    Request { caller: Caller::Server, turn: None, call: call.into() }
}

pub(crate) fn decode_answer<C: Call>(answer: &[u8]) -> Reply<C::Answer> {
    let message = "the answer of a part has an unknown format: finish the update of the servers";
    decode(answer).unwrap_or_else(|| Err(Error::Unavailable(message.into()).into()))
}
