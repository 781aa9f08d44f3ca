//! The calls on leases that take several steps.

use futures::{Stream, TryStreamExt as _};
use holdfast_wire_etcd::{Error, pb};

use crate::client::Client;
use crate::messages::Messages;

/// Renewals of one stream that share a confirmation.
const RENEWALS_AT_ONCE: usize = 64;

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
pub(super) fn keep_alive(client: Client, messages: Messages) -> impl Stream<Item = Result<pb::LeaseResponse, Error>> {
    let batches = futures::stream::try_unfold((client, messages), |(client, mut messages)| async {
        let Some(first) = messages.next::<pb::LeaseRequest>().await? else { return Ok(None) };
        let mut requests = vec![first];
        while requests.len() < RENEWALS_AT_ONCE
            && let Some(request) = messages.next_received()?
        {
            requests.push(request);
        }
        let responses = client
            .write(|store, _| requests.iter().map(|request| store.renew(request.id)).collect::<Result<Vec<_>, _>>())
            .await?;
        Ok(Some((futures::stream::iter(responses.into_iter().map(Ok)), (client, messages))))
    });
    batches.try_flatten()
}
