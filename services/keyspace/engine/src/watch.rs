//! [`Watch`]: what a watcher asks for, and the events that the history has for it.

use std::sync::Arc;

use holdfast_wire_etcd::pb::event::EventType;
use holdfast_wire_etcd::pb::watch_create_request::FilterType;
use holdfast_wire_etcd::{Error, pb};

use crate::change_index::{ChangeId, Part};
use crate::key_range::KeyRange;
use crate::rows::{Change, ChangeHead, change_row, changes_span, decode};
use crate::store::{ITEM_BYTES, Store};

/// One read of events ends with the revision that reaches this many bytes of events, or after so many parts of the index.
const EVENTS_BYTES: usize = 128 << 10;
const SEARCHED_PARTS_MAX: usize = 64;
/// Passing so many changes of other keys costs about as much as finding one by the index.
const FOREIGN_CHANGES_PER_EVENT: usize = 4;

#[derive(Clone, Debug)]
pub struct Watch {
    pub range: KeyRange,
    /// The first revision of its events.
    pub start: i64,
    pub has_puts: bool,
    pub has_deletions: bool,
    pub has_previous: bool,
    pub reports_progress: bool,
    /// A long response may be split within a revision.
    pub allows_fragments: bool,
}

#[derive(Debug)]
pub enum Events {
    /// All events up to the revision `through`.
    Read {
        events: Vec<pb::Event>,
        through: i64,
    },
    Compacted(i64),
}

/// The events of one read.
#[derive(Default)]
struct Batch {
    events: Vec<pb::Event>,
    bytes: usize,
    enough_bytes: usize,
    /// The changes of the watcher's keys that its filters have removed.
    filtered: usize,
    /// That of the last change.
    revision: i64,
}

impl Batch {
    /// While only short responses have room, each has one revision.
    fn new(response_bytes_max: usize) -> Batch {
        Batch { enough_bytes: if response_bytes_max < EVENTS_BYTES { 1 } else { EVENTS_BYTES }, ..Batch::default() }
    }

    fn ends_before(&self, revision: i64) -> bool {
        revision > self.revision && self.bytes + self.filtered * ITEM_BYTES >= self.enough_bytes
    }
}

impl Watch {
    pub fn new(range: KeyRange, start: i64) -> Watch {
        Watch {
            range,
            start,
            has_puts: true,
            has_deletions: true,
            has_previous: false,
            reports_progress: false,
            allows_fragments: false,
        }
    }
}

impl Store<'_> {
    /// The rights of a watcher are checked only here, as in etcd.
    pub fn watch(&self, request: &pb::WatchCreateRequest) -> Result<Watch, Error> {
        let range = KeyRange::new(if request.key.is_empty() { &[0] } else { &request.key }, &request.range_end);
        self.rights()?.check_read(&range)?;
        let is_filtered = |filter| request.filters().any(|given| given == filter);
        Ok(Watch {
            range,
            start: if request.start_revision == 0 { self.state.revision + 1 } else { request.start_revision },
            has_puts: !is_filtered(FilterType::Noput),
            has_deletions: !is_filtered(FilterType::Nodelete),
            has_previous: request.prev_kv,
            reports_progress: request.progress_notify,
            allows_fragments: request.fragment,
        })
    }

    /// The first events of the revisions `[from, through]`. It never ends within a revision.
    pub fn events(&self, watch: &Watch, from: i64, through: i64) -> Result<Events, Error> {
        if from < self.state.swept {
            return Ok(Events::Compacted(self.state.compacted));
        }
        self.scan_events(watch, from, through)?.map_or_else(|| self.search_events(watch, from, through), Ok)
    }

    /// `None`: most changes are of other keys.
    fn scan_events(&self, watch: &Watch, from: i64, mut through: i64) -> Result<Option<Events>, Error> {
        let mut batch = Batch::new(self.context.response_bytes_max);
        let mut allowance = Some(self.context.read_cache.foreign_changes_max);
        self.scan(changes_span(from, through), |_, row| {
            let ChangeHead { key, version, .. } = decode(row)?;
            if batch.ends_before(version.modified) {
                through = batch.revision;
                return Ok(false);
            }
            if watch.range.contains(&key) {
                self.add_event(watch, decode(row)?, &mut batch)?;
                allowance = allowance.map(|changes| changes + FOREIGN_CHANGES_PER_EVENT);
            } else {
                allowance = allowance.and_then(|changes| changes.checked_sub(1));
            }
            Ok(allowance.is_some())
        })?;
        Ok(allowance.map(|_| Events::Read { events: batch.events, through }))
    }

    /// It adds at most one part to the index, so that the other watchers get to use that while it is there.
    fn search_events(&self, watch: &Watch, mut from: i64, through: i64) -> Result<Events, Error> {
        let mut batch = Batch::new(self.context.response_bytes_max);
        for number in 0..SEARCHED_PARTS_MAX {
            let indexed = self.context.read_cache.changes().part_with(from);
            let part = match indexed {
                Some(part) if from <= through => part,
                None if number == 0 => self.index_changes(from)?,
                _ => break,
            };
            for ChangeId { revision, index } in part.changes_of(&watch.range, from..=through) {
                if batch.ends_before(revision) {
                    return Ok(Events::Read { events: batch.events, through: batch.revision });
                }
                self.add_event(watch, self.get(&change_row(revision, index))?.ok_or(Error::Damaged)?, &mut batch)?;
            }
            from = part.through + 1;
        }
        Ok(Events::Read { events: batch.events, through: through.min(from - 1) })
    }

    fn index_changes(&self, from: i64) -> Result<Arc<Part>, Error> {
        let cache = &self.context.read_cache;
        let last = cache.changes().end_of_gap(from).min(self.initial.revision);
        let mut changes = Vec::new();
        let through = self.visit_first_changes(from, last, |ChangeHead { key, version, .. }| {
            changes.push((key, ChangeId { revision: version.modified, index: version.index }));
        })?;
        let part = Arc::new(Part::new(from..=through, changes));
        cache.changes().insert(Arc::clone(&part));
        Ok(part)
    }

    fn add_event(&self, watch: &Watch, change: Change, batch: &mut Batch) -> Result<(), Error> {
        let Change { key, version, previous, value } = change;
        batch.revision = version.modified;
        if !(if version.is_deletion() { watch.has_deletions } else { watch.has_puts }) {
            batch.filtered += 1;
            return Ok(());
        }
        let prev_kv = match previous {
            Some(previous) if watch.has_previous && !previous.is_deletion() && version.modified > self.state.swept => {
                Some(previous.with(key.clone(), self.value(&previous)?))
            }
            _ => None,
        };
        batch.bytes += 2 * (key.len() + ITEM_BYTES) + value.len() + prev_kv.as_ref().map_or(0, |kv| kv.value.len());
        let kind = if version.is_deletion() { EventType::Delete } else { EventType::Put };
        batch.events.push(pb::Event { r#type: kind.into(), kv: Some(version.with(key, value)), prev_kv });
        self.check_response(batch.bytes)
    }
}
