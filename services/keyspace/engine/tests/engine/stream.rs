//! [`Stream`]: one call of Watch. It takes the steps as a server does, and checks what its client gets against the model.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_keyspace_engine::{Context, Events, NO_WATCHER, Step, Store, StreamId, Watch, WatchLedger, Watchers};
use holdfast_wire_etcd::pb::watch_request::RequestUnion;
use holdfast_wire_etcd::{Error, pb};
use prost::Message as _;

use crate::keyspace::{BytesMax, Keyspace, context};
use crate::model::{Model, assert_same, is_in_range};

pub struct Stream {
    pub id: StreamId,
    /// It had no step, and nothing has woken it since.
    pub is_asleep: bool,
    /// The start revision of each is the one from which its client would resume.
    watchers: BTreeMap<i64, pb::WatchCreateRequest>,
    /// A read takes time, so changes and sweeps may come between this step and its events.
    reading: Option<Step>,
    /// The latest revision when the client last asked for progress, until it gets an answer.
    progress_asked_at: Option<i64>,
    ledger: WatchLedger,
    last_assigned_id: Option<i64>,
}

impl Stream {
    pub fn open(watchers: &mut Watchers) -> Stream {
        let id = watchers.open_stream();
        Stream {
            id,
            is_asleep: true,
            watchers: BTreeMap::new(),
            reading: None,
            progress_asked_at: None,
            ledger: WatchLedger::default(),
            last_assigned_id: None,
        }
    }

    pub fn watcher_count(&self) -> usize {
        self.watchers.len()
    }

    #[track_caller]
    pub fn assert_has_events(&self, through: i64, model: &Model) {
        for request in self.watchers.values() {
            assert_same(Vec::new(), events_of(request, through, model), &("a watcher lacks events", request));
        }
    }

    /// The client connects again, and resumes all its watchers.
    pub fn reconnect(&mut self, keyspace: &Keyspace, watchers: &mut Watchers, model: &Model) {
        for request in std::mem::replace(self, Stream::open(watchers)).watchers.into_values() {
            self.create(pb::WatchCreateRequest { watch_id: 0, ..request }, keyspace, watchers, model);
        }
    }

    /// The server of the connection resumes the watchers, and the client notices nothing.
    pub fn resume(&mut self, keyspace: &Keyspace, watchers: &mut Watchers, model: &Model) {
        self.on_request();
        self.id = watchers.open_stream();
        let resumption = self.ledger.resumption().unwrap();
        watchers.set_next_id(self.id, resumption.next_id);
        for encoded in resumption.watchers {
            let creation = pb::WatchCreateRequest::decode(encoded).unwrap();
            let watch = keyspace.read(|store| store.watch(&creation)).unwrap();
            watchers.add(self.id, Some(creation.watch_id), watch).unwrap();
        }
        if self.progress_asked_at.is_some() {
            assert!(resumption.awaits_progress, "a request for progress is lost");
            watchers.request_progress(self.id, model.revision());
        }
    }

    pub fn report_sync(&mut self, watchers: &Watchers, model: &Model) {
        let revision = watchers.synced_revision(self.id);
        self.assert_has_events(revision, model);
        self.ledger.on_synced(revision);
        self.watchers
            .values_mut()
            .for_each(|request| request.start_revision = request.start_revision.max(revision + 1));
    }

    pub fn create(
        &mut self,
        mut request: pb::WatchCreateRequest,
        keyspace: &Keyspace,
        watchers: &mut Watchers,
        model: &Model,
    ) {
        self.on_request();
        let watch = keyspace.read(|store| store.watch(&request)).unwrap();
        let added = watchers.add(self.id, Some(request.watch_id).filter(|id| *id != 0), watch);
        let response = pb::WatchResponse {
            created: true,
            canceled: added.is_err(),
            ..response(added.unwrap_or(NO_WATCHER), model.revision())
        };
        self.record(Some(RequestUnion::CreateRequest(request.clone())), Some(response));
        let is_taken = request.watch_id != 0 && self.watchers.contains_key(&request.watch_id);
        assert_same(added.is_ok(), !is_taken && is_in_range(&request.key, &request.key, &request.range_end), &request);
        if request.start_revision == 0 {
            request.start_revision = model.revision() + 1;
        }
        if let Ok(id) = added {
            assert!(request.watch_id != 0 || self.last_assigned_id.replace(id) < Some(id), "{id} is used again");
            assert!(request.watch_id == 0 || request.watch_id == id, "the watcher gets another identifier");
            assert!(self.watchers.insert(id, request).is_none(), "two watchers have the identifier {id}");
        }
    }

    /// `place` is that of the watcher among all of the stream.
    pub fn cancel(&mut self, place: usize, watchers: &mut Watchers) {
        self.on_request();
        let id = self.watchers.keys().nth(place).copied().unwrap_or(i64::MAX);
        assert_eq!(watchers.remove(self.id, id), self.watchers.remove(&id).is_some());
        self.record(None, Some(pb::WatchResponse { canceled: true, ..response(id, 0) }));
    }

    pub fn request_progress(&mut self, watchers: &mut Watchers, model: &Model) {
        self.on_request();
        watchers.request_progress(self.id, model.revision());
        self.progress_asked_at = Some(model.revision());
        self.record(Some(RequestUnion::ProgressRequest(Default::default())), None);
    }

    pub fn request_periodic_progress(&mut self, watchers: &mut Watchers, model: &Model) {
        self.on_request();
        watchers.request_periodic_progress(self.id, model.revision());
    }

    pub fn step(&mut self, keyspace: &Keyspace, watchers: &mut Watchers, model: &Model) {
        match self.reading.take() {
            Some(Step::Read { id, watch, from, through }) => {
                self.read(id, &watch, (from, through), keyspace, watchers, model)
            }
            _ if self.is_asleep => assert!(watchers.next_step(self.id).is_none(), "a stream with a step is not woken"),
            _ => match watchers.next_step(self.id) {
                None => self.is_asleep = true,
                Some(Step::Progress { id, revision }) => self.on_progress(id, revision, model),
                read => self.reading = read,
            },
        }
    }

    /// The watchers know of all changes. The client has to get all events without asking, and then progress if it asks.
    pub fn catch_up(&mut self, keyspace: &Keyspace, watchers: &mut Watchers, model: &Model) {
        self.run_until_asleep(keyspace, watchers, model);
        self.assert_has_events(model.revision(), model);
        self.request_progress(watchers, model);
        self.run_until_asleep(keyspace, watchers, model);
        let have_begun = self.watchers.values().all(|request| request.start_revision <= model.revision() + 1);
        let is_answered = self.progress_asked_at.take().is_none();
        assert_eq!(is_answered, have_begun && !self.watchers.is_empty(), "whether progress is reported");
    }

    fn record(&mut self, request: Option<RequestUnion>, response: Option<pb::WatchResponse>) {
        let is_answer = request.is_some();
        if is_answer {
            self.ledger.on_requests(vec![pb::WatchRequest { request_union: request }]);
        }
        self.ledger.on_responses(response.iter().map(|response| response.encode_to_vec().into()), is_answer).unwrap();
    }

    fn on_request(&mut self) {
        (self.is_asleep, self.reading) = (false, None);
    }

    fn run_until_asleep(&mut self, keyspace: &Keyspace, watchers: &mut Watchers, model: &Model) {
        for _ in 0..10_000 {
            if self.is_asleep {
                return;
            }
            self.step(keyspace, watchers, model);
        }
        panic!("the stream never catches up");
    }

    fn read(
        &mut self,
        id: i64,
        watch: &Watch,
        (from, through): (i64, i64),
        keyspace: &Keyspace,
        watchers: &mut Watchers,
        model: &Model,
    ) {
        let request = self.watchers.get_mut(&id).unwrap();
        // The first attempt has memory for a few events only.
        let tight = Context { allowance: Arc::new(BytesMax(from as usize % 8 * 200)), ..context() };
        let events = match Store::open(&keyspace.rows, &tight).unwrap().events(watch, from, through) {
            Err(Error::NoMemory) => keyspace.read(|store| store.events(watch, from, through)),
            events => events,
        };
        match events.unwrap() {
            Events::Read { events, through } => {
                watchers.on_read(self.id, id, through, !events.is_empty());
                let (mut expected, swept) = (events_of(request, through, model), keyspace.state().swept);
                for event in &mut expected {
                    event.prev_kv.take_if(|_| !request.prev_kv || event.kv.as_ref().unwrap().mod_revision <= swept);
                }
                assert_same(&events, &expected, request);
                if !events.is_empty() {
                    request.start_revision = through + 1;
                    self.record(None, Some(pb::WatchResponse { events, ..response(id, through) }));
                }
            }
            Events::Compacted(revision) => {
                assert_eq!(revision, model.compacted);
                assert!(
                    request.start_revision < revision,
                    "a watcher is cancelled although it needs nothing compacted"
                );
                assert!(watchers.remove(self.id, id));
                self.watchers.remove(&id);
                self.record(None, Some(pb::WatchResponse { canceled: true, ..response(id, through) }));
            }
        }
    }

    fn on_progress(&mut self, id: Option<i64>, revision: i64, model: &Model) {
        self.record(None, Some(response(id.unwrap_or(NO_WATCHER), revision)));
        match id {
            None => assert!(revision >= self.progress_asked_at.take().unwrap(), "the progress is stale"),
            Some(id) => assert!(self.watchers[&id].progress_notify, "the watcher has not asked for progress"),
        }
        for (_, request) in self.watchers.iter_mut().filter(|(own, _)| id.is_none_or(|id| id == **own)) {
            assert_same(Vec::new(), events_of(request, revision, model), &("progress ahead of events", &request));
            assert!(revision + 1 >= request.start_revision, "the progress sets a watcher back");
            request.start_revision = revision + 1;
        }
    }
}

fn response(watch_id: i64, revision: i64) -> pb::WatchResponse {
    pb::WatchResponse {
        header: Some(pb::ResponseHeader { revision, ..Default::default() }),
        watch_id,
        ..Default::default()
    }
}

/// What the watcher lacks up to this revision.
fn events_of(request: &pb::WatchCreateRequest, through: i64, model: &Model) -> Vec<pb::Event> {
    // A filter has the number of the type of events that it removes.
    let concerns = |event: &&pb::Event| {
        is_in_range(&event.kv.as_ref().unwrap().key, &request.key, &request.range_end)
            && !request.filters.contains(&event.r#type)
    };
    model.events(request.start_revision, through).filter(concerns).cloned().collect()
}
