//! [`Watchers`]: which watchers of a keyspace lack events, and what their streams send next.
//!
//! It keeps no events. A change only marks the watchers that it concerns, and each stream reads their events from the history
//! when its client takes more. So a client that does not read costs no memory, and delays nobody.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::bugs;
use crate::history::ChangedKeys;
use crate::key_range::KeyRange;
use crate::watch::Watch;

pub const WATCHERS_MAX: usize = 250_000;
/// Of the keys of all watchers.
const KEYS_BYTES_MAX: usize = 64 << 20;

type Subscribers = BTreeSet<(StreamId, i64)>;

pub struct Watchers {
    /// Every watcher that lacks an event up to this revision is marked.
    revision: i64,
    streams: BTreeMap<StreamId, Stream>,
    latest_stream: u64,
    of_keys: BTreeMap<Bytes, Subscribers>,
    of_ranges: BTreeMap<KeyRange, Subscribers>,
    count: usize,
    keys_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(u64);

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
    /// The watchers that lack events, each once. They take turns.
    behind: VecDeque<i64>,
    /// Progress that is due once that revision is reached, and all watchers have caught up.
    progress: BTreeMap<Option<i64>, i64>,
}

struct Watcher {
    watch: Arc<Watch>,
    /// The revisions `[from, through]` may have events that it lacks.
    lacks: Option<(i64, i64)>,
    /// Since the last call of [`Watchers::request_periodic_progress`].
    had_events: bool,
}

impl Watchers {
    pub fn new(revision: i64) -> Watchers {
        let (streams, of_keys, of_ranges) = Default::default();
        Watchers { revision, streams, latest_stream: 0, of_keys, of_ranges, count: 0, keys_bytes: 0 }
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether a watcher may still need a change before this revision, or the value that the one at it replaced.
    pub fn needs_history_up_to(&self, revision: i64) -> bool {
        let mut watchers = self.streams.values().flat_map(|stream| stream.behind.iter().map(|id| &stream.watchers[id]));
        self.revision < revision || watchers.any(|watcher| watcher.lacks.is_some_and(|(from, _)| from <= revision))
    }

    pub fn reports_progress(&self, stream: StreamId) -> bool {
        self.streams[&stream].watchers.values().any(|watcher| watcher.watch.reports_progress)
    }

    /// Takes the changes after [`Watchers::revision`]. Returns the streams that have a step now.
    pub fn on_changes(&mut self, ChangedKeys { through, keys }: &ChangedKeys) -> BTreeSet<StreamId> {
        let (from, mut woken) = (self.revision + 1, BTreeSet::new());
        self.revision = *through;
        let concerned: Vec<&Subscribers> = match keys {
            None => self.of_keys.values().chain(self.of_ranges.values()).collect(),
            Some(keys) => {
                let has_key = |range: &KeyRange| {
                    keys.range::<Bytes, _>(&range.start..).next().is_some_and(|key| range.contains(key))
                };
                let of_ranges =
                    self.of_ranges.iter().filter(|(range, _)| has_key(range)).map(|(_, subscribers)| subscribers);
                keys.iter().filter_map(|key| self.of_keys.get(key)).chain(of_ranges).collect()
            }
        };
        for (stream, id) in concerned.into_iter().flatten() {
            if self.streams.get_mut(stream).expect("a subscriber has a stream").mark(*id, from, *through) {
                woken.insert(*stream);
            }
        }
        woken.extend(self.streams.iter().filter(|(_, stream)| !stream.progress.is_empty()).map(|(id, _)| *id));
        woken
    }

    /// The watcher has all events up to this revision now.
    pub fn on_read(&mut self, stream: StreamId, id: i64, through: i64, had_events: bool) {
        let stream = self.stream(stream);
        let watcher = stream.watchers.get_mut(&id).expect("only its own stream removes a watcher");
        watcher.lacks = watcher.lacks.map(|(_, last)| (through + 1, last)).filter(|(from, last)| from <= last);
        watcher.had_events |= had_events;
        assert_eq!(stream.behind.pop_front(), Some(id), "it is the watcher of the last step");
        stream.behind.extend(watcher.lacks.map(|_| id));
    }

    pub fn open_stream(&mut self) -> StreamId {
        self.latest_stream += 1;
        self.streams.insert(StreamId(self.latest_stream), Stream::default());
        StreamId(self.latest_stream)
    }

    pub fn close_stream(&mut self, stream: StreamId) {
        for (id, watcher) in self.streams.remove(&stream).unwrap_or_default().watchers {
            self.unsubscribe(stream, id, &watcher.watch.range);
        }
    }

    /// An `id` of zero means any free one.
    ///
    /// # Errors
    /// The `cancel_reason`.
    pub fn add(&mut self, stream_id: StreamId, mut id: i64, watch: Watch) -> Result<i64, &'static str> {
        let (range, revision) = (watch.range.clone(), self.revision);
        if range.is_empty() {
            return Err("mvcc: watcher range is empty");
        }
        if self.count >= WATCHERS_MAX || self.keys_bytes + bytes_of(&range) > KEYS_BYTES_MAX {
            return Err("holdfast: the keyspace has too many watchers; watch prefixes instead of single keys");
        }
        let stream = self.stream(stream_id);
        if id == 0 {
            id = (stream.next_id..).find(|id| !stream.watchers.contains_key(id)).expect("there are few watchers");
            stream.next_id = id + 1;
        } else if stream.watchers.contains_key(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        stream.watchers.insert(id, Watcher { watch: Arc::new(watch), lacks: None, had_events: false });
        stream.mark(id, 0, revision);
        (self.count, self.keys_bytes) = (self.count + 1, self.keys_bytes + bytes_of(&range));
        let subscribers = if range.is_single() {
            self.of_keys.entry(range.start).or_default()
        } else {
            self.of_ranges.entry(range).or_default()
        };
        subscribers.insert((stream_id, id));
        Ok(id)
    }

    /// Returns whether there was such a watcher.
    pub fn remove(&mut self, stream_id: StreamId, id: i64) -> bool {
        let stream = self.stream(stream_id);
        let Some(watcher) = stream.watchers.remove(&id) else { return false };
        if let Some(place) = watcher.lacks.and_then(|_| stream.behind.iter().position(|behind| *behind == id)) {
            stream.behind.remove(place);
        }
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
        let id = *behind.front()?;
        let (from, through) = watchers[&id].lacks.expect("it is behind");
        Some(Step::Read { id, watch: Arc::clone(&watchers[&id].watch), from, through })
    }

    fn stream(&mut self, stream: StreamId) -> &mut Stream {
        self.streams.get_mut(&stream).expect("the stream is open")
    }

    fn unsubscribe(&mut self, stream: StreamId, id: i64, range: &KeyRange) {
        let is_last = |subscribers: &mut Subscribers| subscribers.remove(&(stream, id)) && subscribers.is_empty();
        if range.is_single() && self.of_keys.get_mut(&range.start).is_some_and(is_last) {
            self.of_keys.remove(&range.start);
        } else if self.of_ranges.get_mut(range).is_some_and(is_last) {
            self.of_ranges.remove(range);
        }
        (self.count, self.keys_bytes) = (self.count - 1, self.keys_bytes - bytes_of(range));
    }
}

impl Stream {
    /// Returns whether the watcher is behind.
    fn mark(&mut self, id: i64, from: i64, through: i64) -> bool {
        let watcher = self.watchers.get_mut(&id).expect("a subscriber is a watcher");
        let from = watcher.lacks.map_or(from.max(watcher.watch.start), |(from, _)| from);
        if from <= through && watcher.lacks.replace((from, through)).is_none() {
            self.behind.push_back(id);
        }
        from <= through
    }
}

fn bytes_of(range: &KeyRange) -> usize {
    range.start.len() + range.end.as_ref().map_or(0, Bytes::len)
}
