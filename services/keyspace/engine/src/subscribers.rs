//! [`Subscribers`]: finds the watchers of some keys without visiting the others.
//!
//! A range is filed under the prefix that all its keys share. So a key can only be in the ranges under its own prefixes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::key_range::KeyRange;

/// Longer prefixes are cut, which bounds the searches for one key.
const PREFIX_BYTES_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub(crate) u64);

pub(crate) type WatcherId = (StreamId, i64);

#[derive(Default)]
pub(crate) struct Subscribers {
    /// By the prefix and the range.
    ranges: BTreeMap<(Bytes, KeyRange), BTreeSet<WatcherId>>,
    /// How many watchers have a prefix of each length.
    lengths: BTreeMap<usize, usize>,
}

impl Subscribers {
    pub fn all(&self) -> Vec<WatcherId> {
        self.ranges.values().flatten().copied().collect()
    }

    pub fn of_keys(&self, keys: &BTreeSet<Bytes>) -> Vec<WatcherId> {
        let mut concerned = Vec::new();
        let mut check = |((_, range), watchers): (&(Bytes, KeyRange), &BTreeSet<WatcherId>)| {
            if keys.range::<Bytes, _>(&range.start..).next().is_some_and(|key| range.contains(key)) {
                concerned.extend(watchers);
            }
        };
        if keys.len() * self.lengths.len() >= self.ranges.len() {
            self.ranges.iter().for_each(check);
            return concerned;
        }
        let prefixes =
            keys.iter().flat_map(|key| self.lengths.range(..=key.len()).map(|(length, _)| key.slice(..*length)));
        for prefix in prefixes.collect::<BTreeSet<Bytes>>() {
            let following = self.ranges.range((prefix.clone(), KeyRange::all())..);
            following.take_while(|((other, _), _)| *other == prefix).for_each(&mut check);
        }
        concerned
    }

    pub fn insert(&mut self, range: &KeyRange, watcher: WatcherId) {
        let prefix = prefix_of(range);
        *self.lengths.entry(prefix.len()).or_default() += 1;
        self.ranges.entry((prefix, range.clone())).or_default().insert(watcher);
    }

    pub fn remove(&mut self, range: &KeyRange, watcher: WatcherId) {
        let prefix = prefix_of(range);
        let count = self.lengths.get_mut(&prefix.len()).expect("the watcher was inserted");
        *count -= 1;
        if *count == 0 {
            self.lengths.remove(&prefix.len());
        }
        let place = (prefix, range.clone());
        let watchers = self.ranges.get_mut(&place).expect("the watcher was inserted");
        watchers.remove(&watcher);
        if watchers.is_empty() {
            self.ranges.remove(&place);
        }
    }
}

fn prefix_of(range: &KeyRange) -> Bytes {
    let length = if *range == KeyRange::with_prefix(&range.start) {
        range.start.len()
    } else {
        range.start.iter().zip(range.end.iter().flatten()).take_while(|(of_start, of_end)| of_start == of_end).count()
    };
    range.start.slice(..length.min(PREFIX_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_finds_exactly_the_ranges_that_have_it() {
        let keys: [&[u8]; 11] = [b"", b"\0", b"a", b"a\0", b"aa", b"ab", b"aba", b"a\xff", b"b", b"\xff", b"\xff\xff"];
        let ranges: Vec<KeyRange> = keys.iter().flat_map(|start| keys.map(|end| KeyRange::new(start, end))).collect();
        let stream = StreamId(1);
        let mut subscribers = Subscribers::default();
        ranges.iter().zip(0..).for_each(|(range, id)| subscribers.insert(range, (stream, id)));
        for key in keys {
            let mut concerned = subscribers.of_keys(&BTreeSet::from([Bytes::from(key)]));
            concerned.sort();
            let expected = ranges.iter().zip(0..).filter(|(range, _)| range.contains(key)).map(|(_, id)| (stream, id));
            assert_eq!(concerned, expected.collect::<Vec<_>>());
        }
        ranges.iter().zip(0..).for_each(|(range, id)| subscribers.remove(range, (stream, id)));
        assert!(subscribers.ranges.is_empty() && subscribers.lengths.is_empty());
    }
}
