//! [`WatchStream`]: one call of Watch.

use std::collections::VecDeque;

use futures::{FutureExt as _, Stream};
use holdfast_keyspace_engine::{State, Watch};
use holdfast_wire_etcd::pb::watch_request::RequestUnion;
use holdfast_wire_etcd::{Error, REQUEST_BYTES_MAX, pb};
use prost::Message as _;
use tokio::time::{Instant, sleep_until};

use crate::budget::Charge;
use crate::client::Client;
use crate::messages::Messages;
use crate::subscription::{NO_WATCHER, Subscription};

/// Requests of one stream that share a confirmation.
const REQUESTS_AT_ONCE: usize = 256;
/// Responses that are ready share a frame, and so a system call, until it has this length.
const BATCH_BYTES: usize = 16 << 10;

struct WatchStream {
    client: Client,
    subscription: Subscription,
    /// `None` after the last request. The watchers go on.
    messages: Option<Messages>,
    unsent: VecDeque<pb::WatchResponse>,
    /// For the fragments among them.
    unsent_charge: Charge,
    progress_due_at: Option<Instant>,
}

pub(super) fn stream(client: Client, messages: Messages) -> impl Stream<Item = Result<Vec<pb::WatchResponse>, Error>> {
    let (subscription, unsent_charge) = (Subscription::open(&client), client.response_bytes.charge(0));
    let stream = WatchStream {
        client,
        subscription,
        messages: Some(messages),
        unsent: VecDeque::new(),
        unsent_charge,
        progress_due_at: None,
    };
    futures::stream::try_unfold(stream, |mut stream| async { Ok(Some((stream.next_batch().await?, stream))) })
}

impl WatchStream {
    /// It leaves no future half done: a client that does not read keeps the stream from being polled, and others would wait.
    async fn next_batch(&mut self) -> Result<Vec<pb::WatchResponse>, Error> {
        let (mut batch, mut bytes, mut next) = (Vec::new(), 0, Some(self.next().await?));
        while let Some(response) = next.take() {
            bytes += response.encoded_len();
            batch.push(response);
            if bytes < BATCH_BYTES {
                if self.unsent.is_empty()
                    && let Some(step) = self.subscription.next().now_or_never()
                {
                    self.on_response(step?);
                }
                next = self.unsent.pop_front();
            }
        }
        Ok(batch)
    }

    fn on_response(&mut self, (response, allows_fragments): (pb::WatchResponse, bool)) {
        if allows_fragments {
            self.unsent_charge.set(response.encoded_len());
            self.unsent.extend(fragments(response));
        } else {
            self.unsent.push_back(response);
        }
    }

    async fn next(&mut self) -> Result<pb::WatchResponse, Error> {
        loop {
            if let Some(response) = self.unsent.pop_front() {
                return Ok(response);
            }
            self.unsent_charge.set(0);
            let (messages, due_at) = (self.messages.as_mut(), self.progress_due_at);
            tokio::select! {
                Some(request) = async { Some(messages?.next().await) } => match request? {
                    Some(request) => self.on_requests(request).await?,
                    None => self.messages = None,
                },
                next = self.subscription.next() => self.on_response(next?),
                () = sleep_until(due_at.unwrap_or_else(Instant::now)), if due_at.is_some() => self.on_progress_due().await?,
            }
        }
    }

    async fn on_requests(&mut self, first: pb::WatchRequest) -> Result<(), Error> {
        let mut requests = vec![first];
        while requests.len() < REQUESTS_AT_ONCE
            && let Some(request) = self.messages.as_mut().map(Messages::next_received).transpose()?.flatten()
        {
            requests.push(request);
        }
        let requests: Vec<RequestUnion> = requests.into_iter().filter_map(|request| request.request_union).collect();
        let read = self.client.read(|store| {
            let watches = requests.iter().filter_map(|request| match request {
                RequestUnion::CreateRequest(creation) => Some(match store.watch(creation) {
                    Err(error @ Error::Storage(_)) => Err(error),
                    judged => Ok(judged),
                }),
                RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_) => None,
            });
            Ok((store.state(), watches.collect::<Result<Vec<_>, _>>()?))
        });
        let (state, watches) = read.await?;
        let (stream, mut watches) = (self.subscription.stream, watches.into_iter());
        for request in requests {
            match request {
                RequestUnion::CreateRequest(creation) => {
                    self.create(creation.watch_id, watches.next().expect("each was judged"), state)
                }
                RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }) => {
                    if self.client.keyspace.hub().watchers.remove(stream, watch_id) {
                        self.unsent.push_back(pb::WatchResponse { canceled: true, ..self.response(watch_id, state) });
                    }
                }
                RequestUnion::ProgressRequest(_) => {
                    self.client.keyspace.hub().watchers.request_progress(stream, state.revision)
                }
            }
        }
        Ok(())
    }

    /// A watcher that begins at a compacted revision is created, and then cancelled.
    fn create(&mut self, id: i64, watch: Result<Watch, Error>, state: State) {
        let (keyspace, stream) = (&self.client.keyspace, self.subscription.stream);
        let added = watch.map_err(|error| error.cancel_reason()).and_then(|watch| {
            match (watch.start, watch.reports_progress) {
                (..0, _) => Err(Error::Compacted.to_string()),
                (start, reports_progress) => {
                    Ok((keyspace.hub().watchers.add(stream, id, watch)?, start, reports_progress))
                }
            }
        });
        let (id, start, reports_progress) = match added {
            Ok(added) => added,
            Err(cancel_reason) => {
                let refusal = pb::WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason,
                    ..self.response(NO_WATCHER, state)
                };
                return self.unsent.push_back(refusal);
            }
        };
        self.unsent.push_back(pb::WatchResponse { created: true, ..self.response(id, state) });
        if start < state.compacted {
            keyspace.hub().watchers.remove(stream, id);
            self.unsent.push_back(pb::WatchResponse {
                canceled: true,
                compact_revision: state.compacted,
                ..self.response(id, state)
            });
        } else if reports_progress {
            self.progress_due_at.get_or_insert_with(|| Instant::now() + keyspace.settings().progress_interval());
        }
    }

    async fn on_progress_due(&mut self) -> Result<(), Error> {
        let (keyspace, stream) = (&self.client.keyspace, self.subscription.stream);
        let revision = self.client.read(|store| Ok(store.state().revision)).await?;
        let mut hub = keyspace.hub();
        hub.watchers.request_periodic_progress(stream, revision);
        self.progress_due_at =
            hub.watchers.reports_progress(stream).then(|| Instant::now() + keyspace.settings().progress_interval());
        Ok(())
    }

    fn response(&self, watch_id: i64, state: State) -> pb::WatchResponse {
        pb::WatchResponse { header: Some(self.client.header(state.revision)), watch_id, ..Default::default() }
    }
}

/// Splits a response into some that are no longer than a request, unless a single event is.
fn fragments(mut response: pb::WatchResponse) -> VecDeque<pb::WatchResponse> {
    let (mut fragments, mut bytes) = (VecDeque::new(), 0);
    for event in std::mem::take(&mut response.events) {
        bytes += event.encoded_len() + 4;
        if bytes > REQUEST_BYTES_MAX && !response.events.is_empty() {
            let events = std::mem::take(&mut response.events);
            fragments.push_back(pb::WatchResponse { events, fragment: true, ..response.clone() });
            bytes = event.encoded_len() + 4;
        }
        response.events.push(event);
    }
    fragments.push_back(response);
    fragments
}
