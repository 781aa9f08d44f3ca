//! The calls on leases that take several steps.

use futures::{Stream, TryStreamExt as _};
use holdfast_keyspace_engine::Store;
use holdfast_wire_etcd::{Error, pb};

use crate::client::Client;
use crate::messages::Messages;

/// Renewals of one stream that share a confirmation. They are still a short request.
const RENEWALS_AT_ONCE: usize = 500;

pub(super) async fn revoke(client: &Client, request: pb::LeaseRequest) -> Result<pb::HeaderResponse, Error> {
    let step = || client.write(|store, _| Ok((store.revoke(request.id)?, store.header_response())));
    let (mut is_gone, mut response) = step().await?;
    while !is_gone {
        match step().await {
            // It counts as expired, so the holder has ended it meanwhile.
            Err(Error::LeaseNotFound) => return client.read(|store| Ok(store.header_response())).await,
            outcome => (is_gone, response) = outcome?,
        }
    }
    Ok(response)
}

/// It holds no lock between two responses, since a client that does not read keeps the stream from being polled.
pub(super) fn keep_alive(
    client: Client,
    messages: Messages,
) -> impl Stream<Item = Result<Vec<pb::LeaseResponse>, Error>> {
    let batches = futures::stream::try_unfold((client, messages), |(client, mut messages)| async {
        let Some(first) = messages.next::<pb::LeaseRequest>().await? else { return Ok(None) };
        let mut requests = vec![first];
        while requests.len() < RENEWALS_AT_ONCE
            && let Some(request) = messages.next_received()?
        {
            requests.push(request);
        }
        let (responses, refusal) = client.write(|store, _| Ok(renew_each(store, &requests))).await?;
        let results = (!responses.is_empty()).then_some(Ok(responses)).into_iter().chain(refusal.map(Err));
        Ok(Some((futures::stream::iter(results), (client, messages))))
    });
    batches.try_flatten()
}

/// A refusal ends the stream, but the other leases of the batch are renewed.
fn renew_each(store: &mut Store<'_>, requests: &[pb::LeaseRequest]) -> (Vec<pb::LeaseResponse>, Option<Error>) {
    let mut responses = Vec::new();
    let mut refusal = None;
    for request in requests {
        match store.renew(request.id) {
            Ok(response) => responses.push(response),
            Err(error) => refusal = Some(error),
        }
    }
    (responses, refusal)
}
