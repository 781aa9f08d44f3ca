//! [`Watch`]: what a watcher asks for, and the events that the history has for it.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_wire_etcd::pb::event::EventType;
use holdfast_wire_etcd::pb::watch_create_request::FilterType;
use holdfast_wire_etcd::{Error, pb};

use crate::change_index::{ChangeId, Part};
use crate::key_range::KeyRange;
use crate::rows::{Change, ChangeHead, ChangeValue, change_row, changes_span, decode};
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
    /// The changes of the watcher's keys that its filters have removed.
    filtered: usize,
    /// That of the last change.
    revision: i64,
}

impl Batch {
    fn ends_before(&self, revision: i64) -> bool {
        revision > self.revision && self.bytes + self.filtered * ITEM_BYTES >= EVENTS_BYTES
    }

    /// Without memory for a further revision, the complete ones are sent first. So short events always pass.
    fn into_events_before(mut self, error: Error) -> Result<Events, Error> {
        self.events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision < self.revision));
        if error != Error::NoMemory || self.events.is_empty() {
            return Err(error);
        }
        Ok(Events::Read { events: self.events, through: self.revision - 1 })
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

    /// Whether both get the same events of a revision.
    pub fn selects_like(&self, other: &Watch) -> bool {
        let flags = |watch: &Watch| [watch.has_puts, watch.has_deletions, watch.has_previous];
        self.range == other.range && flags(self) == flags(other)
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
        let mut batch = Batch::default();
        let read = self.scan_events(watch, from, through, &mut batch).transpose().unwrap_or_else(|| {
            batch = Batch::default();
            self.search_events(watch, from, through, &mut batch)
        });
        match read {
            Ok(through) => Ok(Events::Read { events: batch.events, through }),
            Err(error) => batch.into_events_before(error),
        }
    }

    /// Returns the revision up to which it has read. `None`: most changes are of other keys.
    fn scan_events(&self, watch: &Watch, from: i64, mut through: i64, batch: &mut Batch) -> Result<Option<i64>, Error> {
        let mut foreign_changes_left = Some(self.context.read_cache.foreign_changes_max);
        self.scan(changes_span(from, through), |_, row| {
            let head: ChangeHead = decode(row)?;
            if batch.ends_before(head.version.modified) {
                through = batch.revision;
                return Ok(false);
            }
            if watch.range.contains(&head.key) {
                self.add_event(watch, head, || Ok(decode::<ChangeValue>(row)?.value), batch)?;
                foreign_changes_left = foreign_changes_left.map(|changes| changes + FOREIGN_CHANGES_PER_EVENT);
            } else {
                foreign_changes_left = foreign_changes_left.and_then(|changes| changes.checked_sub(1));
            }
            Ok(foreign_changes_left.is_some())
        })?;
        Ok(foreign_changes_left.map(|_| through))
    }

    /// It adds at most one part to the index, so that the other watchers get to use that while it is there.
    fn search_events(&self, watch: &Watch, mut from: i64, through: i64, batch: &mut Batch) -> Result<i64, Error> {
        for number in 0..SEARCHED_PARTS_MAX {
            let indexed = self.context.read_cache.changes().part_with(from);
            let part = match indexed {
                Some(part) if from <= through => part,
                None if number == 0 => self.index_changes(from)?,
                _ => break,
            };
            for ChangeId { revision, index } in part.changes_of(&watch.range, from..=through) {
                if batch.ends_before(revision) {
                    return Ok(batch.revision);
                }
                let Change { key, version, previous, value } =
                    self.get(&change_row(revision, index))?.ok_or(Error::Damaged)?;
                self.add_event(watch, ChangeHead { key, version, previous }, || Ok(value), batch)?;
            }
            from = part.through + 1;
        }
        Ok(through.min(from - 1))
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

    fn add_event(
        &self,
        watch: &Watch,
        head: ChangeHead,
        read_value: impl FnOnce() -> Result<Bytes, Error>,
        batch: &mut Batch,
    ) -> Result<(), Error> {
        let ChangeHead { key, version, previous } = head;
        batch.revision = version.modified;
        if !(if version.is_deletion() { watch.has_deletions } else { watch.has_puts }) {
            batch.filtered += 1;
            return Ok(());
        }
        let previous = previous
            .filter(|previous| watch.has_previous && !previous.is_deletion() && version.modified > self.state.swept);
        let values_bytes = version.value_bytes as usize + previous.map_or(0, |previous| previous.value_bytes as usize);
        batch.bytes += 2 * (key.len() + ITEM_BYTES) + values_bytes;
        self.check_response(batch.bytes)?;
        let prev_kv = match previous {
            Some(previous) => Some(previous.with(key.clone(), self.value(&previous)?)),
            None => None,
        };
        let kind = if version.is_deletion() { EventType::Delete } else { EventType::Put };
        batch.events.push(pb::Event { r#type: kind.into(), kv: Some(version.with(key, read_value()?)), prev_kv });
        Ok(())
    }
}
