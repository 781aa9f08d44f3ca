//! [`Watchers`]: which watchers of a keyspace lack events, and what their streams send next.
//!
//! It keeps no events. A change only marks the watchers that it concerns, and each stream reads their events from the history
//! when its client takes more. So a client that does not read costs no memory, and delays nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::bugs;
use crate::history::ChangedKeys;
use crate::key_range::KeyRange;
use crate::subscribers::{StreamId, Subscribers};
use crate::watch::Watch;

pub const WATCHERS_MAX: usize = 250_000;
/// Of the keys of all watchers.
const KEYS_BYTES_MAX: usize = 64 << 20;
/// The memory of a watcher beside its keys, in trees whose nodes are half full.
const WATCHER_BYTES: usize = 800;

#[derive(Default)]
pub struct Watchers {
    /// Every watcher that lacks an event up to this revision is marked.
    revision: i64,
    streams: BTreeMap<StreamId, Stream>,
    latest_stream: u64,
    subscribers: Subscribers,
    /// The streams whose progress waits for a later revision.
    awaiting_revision: BTreeSet<StreamId>,
    count: usize,
    keys_bytes: usize,
}

/// What a stream has to do next.
#[derive(Debug)]
pub enum Step {
    /// Read these events, call [`Watchers::on_read`], and send them.
    Read { id: i64, watch: Arc<Watch>, from: i64, through: i64 },
    /// Report that the watcher, or with `None` the whole stream, has all events up to the revision.
    Progress { id: Option<i64>, revision: i64 },
}

#[derive(Default)]
struct Stream {
    watchers: BTreeMap<i64, Watcher>,
    next_id: i64,
    /// The watchers that lack events, each once. They take turns, by these numbers.
    behind: BTreeMap<u64, i64>,
    last_turn: u64,
    /// Progress that is due once that revision is reached, and all watchers have caught up.
    progress: BTreeMap<Option<i64>, i64>,
}

struct Watcher {
    watch: Arc<Watch>,
    /// The revisions `[from, through]` may have events that it lacks.
    lacks: Option<(i64, i64)>,
    /// Its number in `behind`, or a former one.
    turn: u64,
    /// Since the last call of [`Watchers::request_periodic_progress`].
    had_events: bool,
}

impl Watchers {
    pub fn new(revision: i64) -> Watchers {
        Watchers { revision, ..Watchers::default() }
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn count(&self) -> usize {
        self.count
    }

    pub fn memory_bytes(&self) -> usize {
        self.count * WATCHER_BYTES + self.keys_bytes
    }

    /// The revision up to which no watcher of the stream lacks an event.
    pub fn synced_revision(&self, stream: StreamId) -> i64 {
        let stream = &self.streams[&stream];
        let lacking = stream.behind.values().filter_map(|id| stream.watchers[id].lacks);
        lacking.map(|(from, _)| from - 1).fold(self.revision, i64::min)
    }

    /// Whether a watcher may still need a change before this revision, or the value that the one at it replaced.
    pub fn needs_history_up_to(&self, revision: i64) -> bool {
        let mut watchers =
            self.streams.values().flat_map(|stream| stream.behind.values().map(|id| &stream.watchers[id]));
        self.revision < revision || watchers.any(|watcher| watcher.lacks.is_some_and(|(from, _)| from <= revision))
    }

    pub fn reports_progress(&self, stream: StreamId) -> bool {
        self.streams[&stream].watchers.values().any(|watcher| watcher.watch.reports_progress)
    }

    /// Takes the changes after [`Watchers::revision`]. Returns the streams that have a step now.
    pub fn on_changes(&mut self, ChangedKeys { through, keys }: &ChangedKeys) -> BTreeSet<StreamId> {
        let from = std::mem::replace(&mut self.revision, *through) + 1;
        let mut woken = std::mem::take(&mut self.awaiting_revision);
        for (stream, id) in keys.as_ref().map_or_else(|| self.subscribers.all(), |keys| self.subscribers.of_keys(keys))
        {
            if self.stream(stream).mark(id, from, *through) {
                woken.insert(stream);
            }
        }
        woken
    }

    /// The watcher has all events up to this revision now.
    pub fn on_read(&mut self, stream: StreamId, id: i64, through: i64, had_events: bool) {
        let stream = self.stream(stream);
        let watcher = stream.watchers.get_mut(&id).expect("only its own stream removes a watcher");
        let (_, last) = watcher.lacks.take().expect("it is the watcher of the last step");
        watcher.had_events |= had_events;
        stream.behind.remove(&watcher.turn);
        stream.mark(id, through + 1, last);
    }

    pub fn open_stream(&mut self) -> StreamId {
        self.latest_stream += 1;
        self.streams.insert(StreamId(self.latest_stream), Stream::default());
        StreamId(self.latest_stream)
    }

    pub fn close_stream(&mut self, stream: StreamId) {
        self.awaiting_revision.remove(&stream);
        for (id, watcher) in self.streams.remove(&stream).unwrap_or_default().watchers {
            self.unsubscribe(stream, id, &watcher.watch.range);
        }
    }

    /// For a stream that goes on after a takeover: new watchers get none of the identifiers that it has used.
    pub fn set_next_id(&mut self, stream: StreamId, id: i64) {
        self.stream(stream).next_id = id;
    }

    /// Without an `id`, it gets a free one.
    ///
    /// # Errors
    /// The `cancel_reason`.
    pub fn add(&mut self, stream_id: StreamId, id: Option<i64>, watch: Watch) -> Result<i64, &'static str> {
        let range = watch.range.clone();
        let revision = self.revision;
        if range.is_empty() {
            return Err("mvcc: watcher range is empty");
        }
        if self.count >= WATCHERS_MAX || self.keys_bytes + range.bytes() > KEYS_BYTES_MAX {
            return Err("holdfast: the keyspace has too many watchers; watch prefixes instead of single keys");
        }
        let stream = self.stream(stream_id);
        let id = id.unwrap_or_else(|| stream.take_id());
        if stream.watchers.contains_key(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        stream.watchers.insert(id, Watcher { watch: Arc::new(watch), lacks: None, turn: 0, had_events: false });
        stream.mark(id, 0, revision);
        self.count += 1;
        self.keys_bytes += range.bytes();
        self.subscribers.insert(&range, (stream_id, id));
        Ok(id)
    }

    /// Returns whether there was such a watcher.
    pub fn remove(&mut self, stream_id: StreamId, id: i64) -> bool {
        let stream = self.stream(stream_id);
        let Some(watcher) = stream.watchers.remove(&id) else { return false };
        stream.behind.remove(&watcher.turn);
        stream.progress.remove(&Some(id));
        self.unsubscribe(stream_id, id, &watcher.watch.range);
        true
    }

    /// `revision` was the latest one at some time after the client had asked.
    pub fn request_progress(&mut self, stream: StreamId, revision: i64) {
        self.stream(stream).progress.insert(None, revision);
    }

    /// The same for each watcher that asked for it, and had no events since the last call.
    pub fn request_periodic_progress(&mut self, stream: StreamId, revision: i64) {
        let Stream { watchers, progress, .. } = self.stream(stream);
        for (id, watcher) in watchers {
            if !std::mem::take(&mut watcher.had_events) && watcher.watch.reports_progress {
                progress.insert(Some(*id), revision);
            }
        }
    }

    /// A [`Step::Read`] is returned again until [`Watchers::on_read`] or [`Watchers::remove`] is called.
    pub fn next_step(&mut self, stream: StreamId) -> Option<Step> {
        let revision = self.revision;
        let Stream { watchers, behind, progress, .. } = self.stream(stream);
        while (behind.is_empty() || bugs::PROGRESS_BEFORE_EVENTS.is_planted())
            && let Some(due) = progress.first_entry().filter(|due| *due.get() <= revision)
        {
            let (id, _) = due.remove_entry();
            // A client resumes behind the reported revision, so a watcher that begins later would get earlier events.
            let has_begun = |watcher: &Watcher| watcher.watch.start <= revision + 1;
            if id.map_or_else(
                || !watchers.is_empty() && watchers.values().all(has_begun),
                |id| has_begun(&watchers[&id]),
            ) {
                return Some(Step::Progress { id, revision });
            }
        }
        let Some((_, &id)) = behind.first_key_value() else {
            if !progress.is_empty() {
                self.awaiting_revision.insert(stream);
            }
            return None;
        };
        let (from, through) = watchers[&id].lacks.expect("it is behind");
        Some(Step::Read { id, watch: Arc::clone(&watchers[&id].watch), from, through })
    }

    fn stream(&mut self, stream: StreamId) -> &mut Stream {
        self.streams.get_mut(&stream).expect("the stream is open")
    }

    fn unsubscribe(&mut self, stream: StreamId, id: i64, range: &KeyRange) {
        self.subscribers.remove(range, (stream, id));
        self.count -= 1;
        self.keys_bytes -= range.bytes();
    }
}

impl Stream {
    fn take_id(&mut self) -> i64 {
        let id = (self.next_id..).find(|id| !self.watchers.contains_key(id)).expect("there are few watchers");
        self.next_id = id + 1;
        id
    }

    /// Returns whether the watcher is behind.
    fn mark(&mut self, id: i64, from: i64, through: i64) -> bool {
        let watcher = self.watchers.get_mut(&id).expect("a subscriber is a watcher");
        let from = watcher.lacks.map_or(from.max(watcher.watch.start), |(from, _)| from);
        if from <= through && watcher.lacks.replace((from, through)).is_none() {
            self.last_turn += 1;
            watcher.turn = self.last_turn;
            self.behind.insert(watcher.turn, id);
        }
        from <= through
    }
}
