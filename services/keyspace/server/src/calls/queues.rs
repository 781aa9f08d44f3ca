//! The calls of locks and elections that wait.

use std::collections::VecDeque;

use futures::Stream;
use holdfast_keyspace_engine::{Place, Standing, Store, Watch};
use holdfast_wire_etcd::pb::event::EventType;
use holdfast_wire_etcd::{Error, pb};

use crate::client::{Client, random};
use crate::subscription::Subscription;

/// Takes the key out of its queue if the call ends before it has won. After a takeover the key stays, and the client gets
/// its place again by repeating the call.
struct Waiter {
    client: Client,
    place: Option<Place>,
}

struct Observer {
    client: Client,
    name: bytes::Bytes,
    /// The revision at which the value that was sent last was written.
    sent_revision: i64,
    watch: Option<Watch>,
    unsent: VecDeque<pb::LeaderResponse>,
}

pub(super) async fn lock(client: &Client, request: pb::LockRequest) -> Result<pb::LockResponse, Error> {
    let pb::CampaignResponse { header, leader } =
        campaign(client, pb::LockRequest { value: Default::default(), ..request }).await?;
    Ok(pb::LockResponse { header, key: leader.unwrap_or_default().key })
}

pub(super) fn unlock(store: &mut Store<'_>, request: &pb::UnlockRequest) -> Result<pb::HeaderResponse, Error> {
    store.delete_range(&pb::DeleteRangeRequest { key: request.key.clone(), ..Default::default() })?;
    Ok(store.header_response())
}

pub(super) async fn campaign(client: &Client, request: pb::LockRequest) -> Result<pb::CampaignResponse, Error> {
    // A task, so that a key that is written has a waiter even if the call ends before the key is durable.
    let (call, own) = (random(), client.clone());
    let entering = tokio::spawn(async move {
        let (place, standing) = own.write(|store, _| store.enqueue(&request, call)).await?;
        Ok((Waiter { client: own, place: Some(place.clone()) }, place, standing))
    });
    let (mut waiter, place, mut standing) = entering.await.unwrap_or(Err(Error::Timeout))?;
    loop {
        match standing {
            Standing::Behind(watch) => drop(Subscription::first_events(client, watch).await?),
            Standing::First(header) => {
                waiter.place = None;
                return Ok(pb::CampaignResponse { header, leader: Some(place.key) });
            }
        }
        standing = client.write(|store, _| store.standing(&place)).await?;
    }
}

pub(super) fn leader(store: &mut Store<'_>, request: &pb::LeaderRequest) -> Result<pb::LeaderResponse, Error> {
    Some(store.leader(&request.name)?.0).filter(|response| response.kv.is_some()).ok_or(Error::NoLeader)
}

pub(super) fn observe(
    client: Client,
    request: pb::LeaderRequest,
) -> impl Stream<Item = Result<pb::LeaderResponse, Error>> {
    let observer = Observer { client, name: request.name, sent_revision: 0, watch: None, unsent: VecDeque::new() };
    futures::stream::try_unfold(observer, |mut observer| async { Ok(Some((observer.next().await?, observer))) })
}

impl Observer {
    async fn next(&mut self) -> Result<pb::LeaderResponse, Error> {
        loop {
            if let Some(response) = self.unsent.pop_front() {
                let revision = response.kv.as_ref().map_or(self.sent_revision, |kv| kv.mod_revision);
                if revision != std::mem::replace(&mut self.sent_revision, revision) {
                    return Ok(response);
                }
            } else if let Some(watch) = self.watch.take() {
                // The values that the leader has proclaimed in the meantime.
                let has_leader = watch.range.is_single();
                let events = Subscription::first_events(&self.client, watch).await?.into_iter();
                let values = events
                    .take_while(|event| has_leader && event.r#type() == EventType::Put)
                    .filter_map(|event| event.kv);
                let response = |kv: pb::KeyValue| pb::LeaderResponse {
                    header: Some(self.client.header(kv.mod_revision)),
                    kv: Some(kv),
                };
                self.unsent = values.map(response).collect();
            } else {
                let (response, watch) = self.client.read(|store| store.leader(&self.name)).await?;
                (self.unsent, self.watch) = ([response].into(), Some(watch));
            }
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let Some(place) = self.place.take() else { return };
        let client = Client::of_server(&self.client.keyspace);
        if *client.keyspace.phase.borrow() == crate::keyspace::Phase::Open {
            // If this fails, the key ends with its lease.
            tokio::spawn(async move { client.write(|store, memory| store.abandon(&place, memory)).await });
        }
    }
}
