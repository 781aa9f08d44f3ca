//! The calls on leases.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use holdfast_attach_peers::clock;
use holdfast_keyspace_engine::Store;
use holdfast_wire_etcd::{Error, pb};

use super::reply::{Reply, output};
use crate::budget::Priority;
use crate::client::{Client, random};
use crate::protobuf::{decode, split_batch};

pub(super) async fn grant(client: &Client, request: pb::LeaseGrantRequest) -> Result<pb::LeaseResponse, Error> {
    if !client.keyspace.resources.memory.has_room(0, Priority::High) {
        return Err(Error::NoMemory);
    }
    client.write(|store, _| store.grant(&request, random())).await
}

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

/// One batch of a stream of renewals.
pub(super) async fn renew(client: &Client, batch: Bytes) -> Result<Reply, Error> {
    let requests: Vec<pb::LeaseRequest> = split_batch(batch).map(decode).collect::<Result<_, _>>()?;
    let read = client.read_for_renewal(|store| renew_each(store, &requests)).await?;
    let (responses, refusal) = match read.filter(|(responses, _)| try_renew_all(client, responses)) {
        Some(renewed) => renewed,
        None => client.write(|store, _| Ok(renew_each(store, &requests))).await?,
    };
    let output = output(client, responses);
    Ok(match refusal {
        None => Reply::One(output),
        Some(refusal) => Reply::Many(stream::iter([Ok(output), Err(refusal)]).boxed()),
    })
}

/// Returns false if a transaction has to decide about one of the leases. The others are renewed all the same.
fn try_renew_all(client: &Client, leases: &[pb::LeaseResponse]) -> bool {
    let now = clock::now();
    let mut has_all = true;
    for lease in leases.iter().filter(|lease| lease.ttl > 0) {
        has_all &= client.keyspace.deadlines.try_renew(lease.id, lease.ttl, now);
    }
    has_all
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
