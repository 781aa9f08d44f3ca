//! [`LastEvents`]: the last short read of events. A change wakes all watchers of its key, and only the first has to read it.

use std::ops::RangeInclusive;
use std::sync::Arc;

use holdfast_keyspace_engine::{Events, Watch};
use holdfast_wire_etcd::pb;
use parking_lot::Mutex;
use prost::Message;

use crate::budget::SHORT_BYTES_MAX;

#[derive(Default)]
pub(crate) struct LastEvents(Mutex<Option<Read>>);

struct Read {
    watch: Arc<Watch>,
    revisions: RangeInclusive<i64>,
    events: Vec<pb::Event>,
}

impl LastEvents {
    pub fn get(&self, watch: &Watch, from: i64, through: i64) -> Option<Events> {
        let last = self.0.lock();
        let read = last.as_ref().filter(|read| read.revisions == (from..=through) && read.watch.selects_like(watch))?;
        Some(Events::Read { events: read.events.clone(), through })
    }

    pub fn maybe_keep(&self, watch: &Arc<Watch>, from: i64, events: &Events) {
        if let Events::Read { events, through } = events
            && events.iter().map(Message::encoded_len).sum::<usize>() <= SHORT_BYTES_MAX
        {
            *self.0.lock() =
                Some(Read { watch: Arc::clone(watch), revisions: from..=*through, events: events.clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_keyspace_engine::KeyRange;

    use super::*;

    #[test]
    fn only_a_watcher_of_the_same_events_and_revisions_gets_them() {
        let watch = |key: &[u8]| Watch::new(KeyRange::new(key, b""), 1);
        let last = LastEvents::default();
        last.maybe_keep(&Arc::new(watch(b"a")), 5, &Events::Read { events: vec![pb::Event::default()], through: 6 });
        assert!(last.get(&Watch { start: 3, ..watch(b"a") }, 5, 6).is_some());
        assert!(last.get(&watch(b"a"), 4, 6).is_none() && last.get(&watch(b"a"), 5, 7).is_none());
        let others =
            [watch(b"b"), Watch { has_previous: true, ..watch(b"a") }, Watch { has_puts: false, ..watch(b"a") }];
        assert!(others.iter().all(|other| last.get(other, 5, 6).is_none()));
    }
}
