//! [`Gaps`]: ranges of keys in which scans have found many deletions and no row.
//!
//! A service that works a queue off scans from its start again and again. Each scan would pass all that it has deleted so far.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;

const GAPS_MAX: usize = 16;
const DELETED_BYTES_MIN: u64 = 16 << 10;
const KEYS_BYTES_MAX: usize = 8 << 10;

/// They hold until the next checkpoint. The latest comes first.
#[derive(Default)]
pub(crate) struct Gaps(Mutex<VecDeque<Range<Bytes>>>);

impl Gaps {
    pub fn end_of_gap_at(&self, key: &[u8]) -> Option<Bytes> {
        self.0.lock().iter().find(|gap| *gap.start <= *key && *key < *gap.end).map(|gap| gap.end.clone())
    }

    pub fn maybe_insert(&self, from: &[u8], to: &[u8], deleted_bytes: u64) {
        if deleted_bytes >= DELETED_BYTES_MIN && from.len() + to.len() <= KEYS_BYTES_MAX {
            let mut gaps = self.0.lock();
            gaps.truncate(GAPS_MAX - 1);
            gaps.push_front(Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to));
        }
    }
}
