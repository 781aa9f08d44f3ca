//! [`Watch`]: what a watcher asks for, and the events that the history has for it.

use bytes::Bytes;
use holdfast_wire_etcd::pb::event::EventType;
use holdfast_wire_etcd::pb::watch_create_request::FilterType;
use holdfast_wire_etcd::{Error, pb};

use crate::key_range::KeyRange;
use crate::rows::{Change, ChangeHead, changes_span, decode};
use crate::store::{ITEM_BYTES, Store};

/// One read of events ends with the revision that reaches this many bytes of events, or this many visited changes.
const EVENTS_BYTES: usize = 128 << 10;
const VISITED_CHANGES: usize = 4096;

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
    pub fn events(&self, watch: &Watch, from: i64, mut through: i64) -> Result<Events, Error> {
        if from < self.state.swept {
            return Ok(Events::Compacted(self.state.compacted));
        }
        let (mut events, mut bytes, mut visited, mut revision) = (Vec::new(), 0, 0, from);
        self.scan(changes_span(from, through), |_, row| {
            let ChangeHead { key, version, previous } = decode(row)?;
            if version.modified > revision && (bytes >= EVENTS_BYTES || visited >= VISITED_CHANGES) {
                through = revision;
                return Ok(false);
            }
            (visited, revision) = (visited + 1, version.modified);
            if !watch.range.contains(&key)
                || !(if version.is_deletion() { watch.has_deletions } else { watch.has_puts })
            {
                return Ok(true);
            }
            let previous = previous
                .filter(|previous| watch.has_previous && !previous.is_deletion() && revision > self.state.swept);
            let prev_kv = previous
                .map(|previous| Ok::<_, Error>(previous.with(key.clone(), self.value(&previous)?)))
                .transpose()?;
            let value = if version.value_bytes == 0 { Bytes::new() } else { decode::<Change>(row)?.value };
            bytes += 2 * (key.len() + ITEM_BYTES) + value.len() + prev_kv.as_ref().map_or(0, |kv| kv.value.len());
            let kind = if version.is_deletion() { EventType::Delete } else { EventType::Put };
            events.push(pb::Event { r#type: kind.into(), kv: Some(version.with(key, value)), prev_kv });
            self.check_response(bytes).map(|()| true)
        })?;
        Ok(Events::Read { events, through })
    }
}
