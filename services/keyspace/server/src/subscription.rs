//! [`Subscription`]: the watchers of one stream, or of one call that waits.

use std::sync::Arc;

use holdfast_keyspace_engine::{Caller, Events, NO_WATCHER, Step, StreamId, Watch};
use holdfast_wire_etcd::{Error, pb};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::call::STREAM_WAITS_FOR_MEMORY;
use crate::client::Client;

pub(crate) struct Subscription {
    pub stream: StreamId,
    /// With the rights of the server: those of a watcher are checked when it is created.
    client: Client,
    has_step: Arc<Notify>,
    short_of_memory_since: Option<Instant>,
}

impl Subscription {
    pub fn open(client: &Client) -> Subscription {
        let mut hub = client.keyspace.hub();
        let has_step = Arc::new(Notify::new());
        let stream = hub.watchers.open_stream();
        hub.wakers.insert(stream, Arc::clone(&has_step));
        Subscription {
            stream,
            client: Client { caller: Caller::Server, ..client.clone() },
            has_step,
            short_of_memory_since: None,
        }
    }

    /// Waits for the first events of the watch. There are none if they were compacted.
    pub async fn first_events(client: &Client, watch: Watch) -> Result<Vec<pb::Event>, Error> {
        let mut subscription = Subscription::open(client);
        client.keyspace.hub().watchers.add(subscription.stream, None, watch).map_err(|_| Error::TooManyRequests)?;
        client.keyspace.hub().count_memory();
        client.reservation.release();
        Ok(subscription.next().await?.0.events)
    }

    /// The next response, and whether it may be split. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<(pb::WatchResponse, bool), Error> {
        let keyspace = &self.client.keyspace;
        let response = |watch_id, revision| pb::WatchResponse {
            header: Some(self.client.header(revision)),
            watch_id,
            ..Default::default()
        };
        loop {
            let step = keyspace.hub().watchers.next_step(self.stream);
            let (id, watch, from, through) = match step {
                None => {
                    self.has_step.notified().await;
                    continue;
                }
                Some(Step::Progress { id, revision }) => {
                    return Ok((response(id.unwrap_or(NO_WATCHER), revision), false));
                }
                Some(Step::Read { id, watch, from, through }) => (id, watch, from, through),
            };
            let read = self.read(&watch, from, through).await;
            if matches!(read, Err(Error::NoMemory))
                && self.short_of_memory_since.get_or_insert_with(Instant::now).elapsed() < STREAM_WAITS_FOR_MEMORY
            {
                continue;
            }
            self.short_of_memory_since = None;
            let (compact_revision, cancel_reason) = match read {
                Ok(Events::Read { events, through }) => {
                    keyspace.hub().watchers.on_read(self.stream, id, through, !events.is_empty());
                    if events.is_empty() {
                        continue;
                    }
                    return Ok((pb::WatchResponse { events, ..response(id, through) }, watch.allows_fragments));
                }
                Ok(Events::Compacted(revision)) => (revision, String::new()),
                Err(Error::Timeout) => continue,
                Err(error @ (Error::ResponseTooLarge | Error::NoMemory)) => (0, error.cancel_reason()),
                Err(error) => return Err(error),
            };
            keyspace.hub().watchers.remove(self.stream, id);
            keyspace.hub().count_memory();
            return Ok((
                pb::WatchResponse { canceled: true, compact_revision, cancel_reason, ..response(id, through) },
                false,
            ));
        }
    }

    async fn read(&self, watch: &Arc<Watch>, from: i64, through: i64) -> Result<Events, Error> {
        let last = &self.client.keyspace.last_events;
        if let Some(events) = last.get(watch, from, through) {
            return Ok(events);
        }
        let events = self.client.read_unconfirmed(|store| store.events(watch, from, through)).await?;
        last.maybe_keep(watch, from, &events);
        Ok(events)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut hub = self.client.keyspace.hub();
        hub.watchers.close_stream(self.stream);
        hub.wakers.remove(&self.stream);
        hub.count_memory();
    }
}
