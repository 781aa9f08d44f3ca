//! [`Reply`]: the encoded responses of a call that has begun.

use futures::future::{Either, ready};
use futures::stream::once;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use holdfast_wire_etcd::Error;
use prost::Message;

use crate::budget::guarded;
use crate::call::{Output, Outputs};
use crate::client::Client;
use crate::protobuf::encode_batch;

pub(super) enum Reply {
    One(Output),
    Many(Outputs),
}

impl Reply {
    /// A stream keeps the guard until it ends.
    pub fn keeping(self, guard: impl Send + 'static) -> Reply {
        match self {
            Reply::One(_) => self,
            Reply::Many(outputs) => Reply::Many(outputs.inspect(move |_| _ = &guard).boxed()),
        }
    }

    pub fn into_outputs(reply: Result<Reply, Error>) -> impl Stream<Item = Result<Output, Error>> {
        let empty = |is_last| once(ready(Ok(Output { is_last, ..Output::default() })));
        match reply {
            Err(error) => Either::Left(once(ready(Err(error)))),
            Ok(Reply::One(output)) => Either::Left(once(ready(Ok(Output { is_last: true, ..output })))),
            Ok(Reply::Many(outputs)) => Either::Right(empty(false).chain(outputs).chain(empty(true))),
        }
    }
}

pub(super) fn one(client: &Client, response: Result<impl Message, Error>) -> Result<Reply, Error> {
    Ok(Reply::One(output(client, vec![response?])))
}

pub(super) fn many<A: Message>(
    client: &Client,
    responses: impl Stream<Item = Result<A, Error>> + Send + 'static,
) -> Result<Reply, Error> {
    let client = client.clone();
    Ok(Reply::Many(responses.map_ok(move |response| output(&client, vec![response])).boxed()))
}

/// Its bytes take the place of the reservation, and count until they are sent.
pub(super) fn output(client: &Client, responses: Vec<impl Message>) -> Output {
    let batch = encode_batch(&responses);
    drop(responses);
    client.reservation.release();
    let charge = client.reservation.budget.charge(batch.capacity());
    Output { batch: guarded(batch, charge), ..Output::default() }
}
