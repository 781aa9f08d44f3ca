//! [`WatchStream`]: one call of Watch, at the holder.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use holdfast_keyspace_engine::{Caller, NO_WATCHER, Resumption, State, Watch};
use holdfast_wire_etcd::pb::watch_request::RequestUnion;
use holdfast_wire_etcd::{Error, REQUEST_BYTES_MAX, pb};
use prost::Message as _;
use tokio::time::{Instant, sleep_until};

use super::reply::output;
use crate::budget::{Charge, Priority};
use crate::call::{Inputs, Output, Outputs, WatchRequests};
use crate::client::Client;
use crate::protobuf::decode;
use crate::subscription::Subscription;

/// Responses that are ready share a frame, and so a system call, until it has this length.
const BATCH_BYTES: usize = 48 << 10;
const RESUMED_AT_ONCE: usize = 256;
/// At most, however often clients compact.
const SYNC_REPORTED_EVERY: Duration = Duration::from_secs(1);

struct WatchStream {
    client: Client,
    subscription: Subscription,
    inputs: Inputs,
    unsent: VecDeque<pb::WatchResponse>,
    /// For the fragments among them.
    unsent_charge: Charge,
    progress_due_at: Option<Instant>,
    /// After a compaction beyond this revision, the stream reports how far its watchers are.
    synced_revision: i64,
    next_sync_at: Instant,
}

pub(super) async fn stream(client: Client, resumption: Resumption, inputs: Inputs) -> Result<Outputs, Error> {
    let synced_revision = client.keyspace.compaction.borrow().compacted;
    let mut stream = Box::new(WatchStream {
        subscription: Subscription::open(&client),
        inputs,
        unsent: VecDeque::new(),
        unsent_charge: client.reservation.budget.charge(0),
        progress_due_at: None,
        synced_revision,
        next_sync_at: Instant::now(),
        client,
    });
    stream.resume(resumption).await?;
    Ok(futures::stream::try_unfold(stream, |mut stream| async { Ok(Some((stream.next().await?, stream))) }).boxed())
}

impl WatchStream {
    /// The rights of these watchers were checked when they were created.
    async fn resume(&mut self, resumption: Resumption) -> Result<(), Error> {
        let server = Client { caller: Caller::Server, ..self.client.clone() };
        let stream = self.subscription.stream;
        server.keyspace.hub().watchers.set_next_id(stream, resumption.next_id);
        for encoded in resumption.watchers.chunks(RESUMED_AT_ONCE) {
            let creations: Vec<pb::WatchCreateRequest> =
                encoded.iter().cloned().map(decode).collect::<Result<_, _>>()?;
            let read = server.read_unconfirmed(|store| {
                let watches: Result<Vec<Watch>, Error> =
                    creations.iter().map(|creation| store.watch(creation)).collect();
                Ok((store.state(), watches?))
            });
            let (state, watches) = read.await?;
            for (creation, watch) in creations.iter().zip(watches) {
                let start = watch.start;
                self.add(Some(creation.watch_id), watch).map_err(Error::Storage)?;
                self.cancel_if_compacted(creation.watch_id, start, state);
            }
            tokio::task::yield_now().await;
        }
        if resumption.awaits_progress {
            let revision = server.read(|store| Ok(store.state().revision)).await?;
            server.keyspace.hub().watchers.request_progress(stream, revision);
        }
        Ok(())
    }

    /// It leaves no future half done: a client that does not read keeps the stream from being polled, and others would wait.
    async fn next(&mut self) -> Result<Output, Error> {
        while self.unsent.is_empty() {
            let inputs = self.inputs.as_mut();
            let mut compaction = self.client.keyspace.compaction.subscribe();
            let is_sync_due = async {
                let _ = compaction.wait_for(|state| state.compacted > self.synced_revision).await;
                sleep_until(self.next_sync_at).await;
            };
            let is_progress_due = async {
                sleep_until(self.progress_due_at?).await;
                Some(())
            };
            tokio::select! {
                Some(requests) = async { inputs?.next().await } => return self.on_requests(requests).await,
                next = self.subscription.next() => self.on_response(next?),
                Some(()) = is_progress_due => self.on_progress_due().await?,
                () = is_sync_due => return Ok(self.report_sync()),
            }
        }
        self.take_batch()
    }

    fn on_response(&mut self, (response, allows_fragments): (pb::WatchResponse, bool)) {
        if allows_fragments {
            self.unsent_charge.set(response.encoded_len());
            self.unsent.extend(fragments(response));
        } else {
            self.unsent.push_back(response);
        }
    }

    async fn on_requests(&mut self, WatchRequests { requests, lacks_memory }: WatchRequests) -> Result<Output, Error> {
        let requests: Vec<RequestUnion> = requests.into_iter().filter_map(|request| request.request_union).collect();
        let read = self.client.read(|store| {
            let watches = requests.iter().filter_map(|request| match request {
                RequestUnion::CreateRequest(creation) => Some(match store.watch(creation) {
                    Err(error @ Error::Storage(_)) => Err(error),
                    Ok(_) if lacks_memory => Ok(Err(Error::NoMemory)),
                    judged => Ok(judged),
                }),
                RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_) => None,
            });
            Ok((store.state(), watches.collect::<Result<Vec<_>, _>>()?))
        });
        let (state, watches) = read.await?;
        let mut watches = watches.into_iter();
        for request in requests {
            match request {
                RequestUnion::CreateRequest(creation) => {
                    self.create(creation.watch_id, watches.next().expect("each was judged"), state)
                }
                RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }) => {
                    self.cancel(self.response(watch_id, state))
                }
                RequestUnion::ProgressRequest(_) => {
                    self.client.keyspace.hub().watchers.request_progress(self.subscription.stream, state.revision)
                }
            }
        }
        Ok(Output { answers_requests: true, ..output(&self.client, std::mem::take(&mut self.unsent).into()) })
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

    fn report_sync(&mut self) -> Output {
        let keyspace = &self.client.keyspace;
        let revision = keyspace.hub().watchers.synced_revision(self.subscription.stream);
        // A later watcher may begin anywhere after the compaction.
        let compacted = keyspace.compaction.borrow().compacted;
        self.synced_revision = revision.min(compacted);
        self.next_sync_at = Instant::now() + SYNC_REPORTED_EVERY;
        Output { synced_revision: Some(revision), ..Output::default() }
    }

    fn take_batch(&mut self) -> Result<Output, Error> {
        let has_room = self.client.reservation.budget.has_room(BATCH_BYTES, Priority::LongResponse);
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(response) = self.unsent.pop_front() {
            bytes += response.encoded_len();
            batch.push(response);
            if bytes >= BATCH_BYTES || !has_room {
                break;
            }
            if self.unsent.is_empty()
                && let Some(step) = self.subscription.next().now_or_never()
            {
                self.on_response(step?);
            }
        }
        if self.unsent.is_empty() {
            self.unsent_charge.set(0);
        }
        Ok(output(&self.client, batch))
    }

    /// An `id` of zero means any free one. A watcher that begins at a compacted revision is created, and then cancelled.
    fn create(&mut self, id: i64, watch: Result<Watch, Error>, state: State) {
        let added = watch.map_err(|error| error.cancel_reason()).and_then(|watch| match watch.start {
            ..0 => Err(Error::Compacted.to_string()),
            start => Ok((self.add((id != 0).then_some(id), watch)?, start)),
        });
        match added {
            Ok((id, start)) => {
                self.unsent.push_back(pb::WatchResponse { created: true, ..self.response(id, state) });
                self.cancel_if_compacted(id, start, state);
            }
            Err(cancel_reason) => {
                let response = self.response(NO_WATCHER, state);
                self.unsent.push_back(pb::WatchResponse { created: true, canceled: true, cancel_reason, ..response });
            }
        }
    }

    /// # Errors
    /// The `cancel_reason`.
    fn add(&mut self, id: Option<i64>, watch: Watch) -> Result<i64, String> {
        let keyspace = &self.client.keyspace;
        if !keyspace.resources.memory.has_room(0, Priority::High) {
            return Err(Error::NoMemory.cancel_reason());
        }
        if watch.reports_progress {
            self.progress_due_at.get_or_insert_with(|| Instant::now() + keyspace.settings().progress_interval());
        }
        let mut hub = keyspace.hub();
        let id = hub.watchers.add(self.subscription.stream, id, watch)?;
        hub.count_memory();
        Ok(id)
    }

    fn cancel_if_compacted(&mut self, id: i64, start: i64, state: State) {
        if start < state.compacted {
            self.cancel(pb::WatchResponse { compact_revision: state.compacted, ..self.response(id, state) });
        }
    }

    fn cancel(&mut self, response: pb::WatchResponse) {
        let mut hub = self.client.keyspace.hub();
        if hub.watchers.remove(self.subscription.stream, response.watch_id) {
            hub.count_memory();
            self.unsent.push_back(pb::WatchResponse { canceled: true, ..response });
        }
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
