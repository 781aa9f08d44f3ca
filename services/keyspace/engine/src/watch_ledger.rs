//! [`WatchLedger`]: what the client of one stream of watchers has asked for and was sent.
//!
//! The server that has the connection keeps it. After a takeover it gives the successor a [`Resumption`], and the client
//! neither misses an event nor gets one twice. Requests go to the holder in batches, one at a time, and the responses to a
//! batch arrive together. So a batch without them can be sent again as a whole.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_wire_etcd::pb::watch_request::RequestUnion;
use holdfast_wire_etcd::{Error, pb};
use prost::Message;

/// The identifier in a response that concerns no single watcher.
pub const NO_WATCHER: i64 = -1;
/// The memory of a watcher beside its request.
const WATCHER_BYTES: usize = 100;

#[derive(Default)]
pub struct WatchLedger {
    watchers: BTreeMap<i64, Watcher>,
    creations_bytes: usize,
    next_id: i64,
    unanswered: Vec<pb::WatchRequest>,
    awaits_progress: bool,
    /// The client has only some events of a revision.
    is_within_fragments: bool,
}

/// The state of a stream, as servers send it to each other. The default is a new stream.
#[derive(Clone, PartialEq, Message)]
pub struct Resumption {
    /// Encoded [`pb::WatchCreateRequest`]s, each with its identifier and with the first revision that it lacks.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub watchers: Vec<Bytes>,
    #[prost(int64, tag = "2")]
    pub next_id: i64,
    #[prost(bool, tag = "3")]
    pub awaits_progress: bool,
}

struct Watcher {
    /// Encoded, without the identifier and the revision.
    creation: Box<[u8]>,
    next_revision: i64,
}

/// A [`pb::WatchResponse`] whose events are not decoded.
#[derive(Message)]
struct ResponseHead {
    #[prost(message, required, tag = "1")]
    header: pb::ResponseHeader,
    #[prost(int64, tag = "2")]
    watch_id: i64,
    #[prost(bool, tag = "3")]
    created: bool,
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(bool, tag = "7")]
    fragment: bool,
}

impl WatchLedger {
    pub fn unanswered(&self) -> &[pb::WatchRequest] {
        &self.unanswered
    }

    pub fn memory_bytes(&self) -> usize {
        let unanswered_bytes =
            size_of_val(self.unanswered()) + self.unanswered.iter().map(Message::encoded_len).sum::<usize>();
        self.watchers.len() * WATCHER_BYTES + self.creations_bytes + unanswered_bytes
    }

    /// `None`: the stream has to end, so that its client drops the fragments.
    pub fn resumption(&self) -> Option<Resumption> {
        if self.is_within_fragments {
            return None;
        }
        let watchers = self.watchers.iter().map(|(&watch_id, watcher)| {
            let rest = pb::WatchCreateRequest { watch_id, start_revision: watcher.next_revision, ..Default::default() };
            // Two messages in a row are one with the fields of both.
            [&watcher.creation, &rest.encode_to_vec()[..]].concat().into()
        });
        Some(Resumption { watchers: watchers.collect(), next_id: self.next_id, awaits_progress: self.awaits_progress })
    }

    pub fn on_requests(&mut self, mut requests: Vec<pb::WatchRequest>) {
        debug_assert!(self.unanswered.is_empty(), "the former batch must be answered");
        for request in &mut requests {
            // Only its keys may make a request long, since only those have a limit for the whole keyspace.
            if let Some(RequestUnion::CreateRequest(creation)) = &mut request.request_union {
                creation.filters = creation.filters().map(i32::from).collect::<BTreeSet<_>>().into_iter().collect();
            }
        }
        self.unanswered = requests;
    }

    /// Takes encoded responses that the client will get. `answer_requests`: they are those to the unanswered requests.
    pub fn on_responses(&mut self, responses: impl Iterator<Item = Bytes>, answer_requests: bool) -> Result<(), Error> {
        let malformed = || Error::Storage("the holder has sent a response that this server does not expect".into());
        let mut creations = if answer_requests { self.take_creations() } else { Vec::new() }.into_iter();
        for response in responses {
            let head = ResponseHead::decode(response).map_err(|_| malformed())?;
            self.is_within_fragments = head.fragment;
            if head.created {
                self.on_creation(creations.next().ok_or_else(malformed)?, &head);
            } else if head.canceled {
                self.creations_bytes -=
                    self.watchers.remove(&head.watch_id).map_or(0, |watcher| watcher.creation.len());
            } else if let Some(watcher) = self.watchers.get_mut(&head.watch_id) {
                watcher.advance(head.header.revision);
            } else if head.watch_id == NO_WATCHER {
                self.awaits_progress = false;
                self.on_synced(head.header.revision);
            }
        }
        Ok(())
    }

    /// No watcher lacks an event up to this revision. Without this, a quiet one would resume in compacted history.
    pub fn on_synced(&mut self, revision: i64) {
        self.watchers.values_mut().for_each(|watcher| watcher.advance(revision));
    }

    fn take_creations(&mut self) -> Vec<pb::WatchCreateRequest> {
        let mut creations = Vec::new();
        for request in std::mem::take(&mut self.unanswered) {
            match request.request_union {
                Some(RequestUnion::CreateRequest(creation)) => creations.push(creation),
                Some(RequestUnion::ProgressRequest(_)) => self.awaits_progress = true,
                Some(RequestUnion::CancelRequest(_)) | None => {}
            }
        }
        creations
    }

    fn on_creation(&mut self, creation: pb::WatchCreateRequest, head: &ResponseHead) {
        if head.canceled {
            return;
        }
        if creation.watch_id == 0 {
            self.next_id = head.watch_id + 1;
        }
        let next_revision =
            if creation.start_revision == 0 { head.header.revision + 1 } else { creation.start_revision };
        let creation = pb::WatchCreateRequest { watch_id: 0, start_revision: 0, ..creation }.encode_to_vec();
        self.creations_bytes += creation.len();
        self.watchers.insert(head.watch_id, Watcher { creation: creation.into(), next_revision });
    }
}

impl Watcher {
    fn advance(&mut self, through: i64) {
        self.next_revision = self.next_revision.max(through + 1);
    }
}
