//! Reads slots from the snapshot, compares them with the parent's, and compresses those that differ.

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_backup_format::{Compressed, Entry, Hash, MasterKey, SLOT_BYTES};
use holdfast_types::block::REQUEST_BYTES_MAX;

use super::plan::{Page, Stop};
use crate::error::joined;
use crate::pace::Pace;
use crate::snapshot::{SLOT, runs};
use crate::{BackupStore, Error, Snapshot};

const READ_SLOTS_MAX: usize = REQUEST_BYTES_MAX as usize / SLOT_BYTES;
/// A backup with a limit divides it into about this many reads. The requests of volumes wait behind a read, at the disk and
/// for a processor, so short ones delay them less.
const READS_PER_SECOND: u64 = 800;
static ZEROES: [u8; SLOT_BYTES] = [0; SLOT_BYTES];

/// Adjacent slots of one page.
pub(super) struct Read {
    page: Arc<Page>,
    slots: Range<u32>,
    is_last: bool,
}

pub(super) struct Done {
    pub(super) page: Arc<Page>,
    pub(super) is_last: bool,
    pub(super) bytes: u64,
    /// Without those that are zero.
    pub(super) slots: Vec<(u32, Slot)>,
}

pub(super) enum Slot {
    Shared(Entry),
    New(Hash, Compressed),
}

/// The most slots of one read, for a limit in bytes per second.
pub(super) fn per_read(limit: Option<NonZeroU64>) -> usize {
    let slots = limit.map_or(u64::MAX, |limit| limit.get() / READS_PER_SECOND / SLOT);
    slots.clamp(1, READ_SLOTS_MAX as u64) as usize
}

/// The reads of a page. There is at least one, so that the page is completed in its order.
pub(super) fn reads(page: Page, per_read: usize) -> impl Iterator<Item = Read> {
    let mut runs = runs(page.allocated.iter().copied().filter(|slot| page.is_read(*slot)), per_read);
    runs.resize(runs.len().max(1), 0..0);
    let (page, count) = (Arc::new(page), runs.len());
    runs.into_iter().zip(1..).map(move |(slots, place)| Read {
        page: Arc::clone(&page),
        slots,
        is_last: place == count,
    })
}

impl Read {
    pub(super) async fn run<S: Snapshot>(
        self,
        store: Arc<BackupStore>,
        snapshot: Arc<S>,
        pace: Arc<Pace>,
    ) -> Result<Done, Stop> {
        if self.slots.is_empty() {
            return self.compare(&store.key, &Bytes::new());
        }
        let range = u64::from(self.slots.start) * SLOT..self.page.size_bytes.min(u64::from(self.slots.end) * SLOT);
        let length = range.end - range.start;
        pace.wait(length).await;
        let data = snapshot.read(range).await?;
        if data.len() as u64 != length {
            return Err(Error::Snapshot(format!("it returned {} of {length} bytes", data.len()).into()).into());
        }
        joined(tokio::task::spawn_blocking(move || self.compare(&store.key, &data)).await).await
    }

    fn compare(self, key: &MasterKey, data: &Bytes) -> Result<Done, Stop> {
        let Read { page, slots: numbers, is_last } = self;
        let mut slots = Vec::new();
        for (number, content) in numbers.zip(data.chunks(SLOT_BYTES)) {
            // The last slot is filled with zeroes, so that it stays the same when the volume grows.
            let content = match content.len() {
                SLOT_BYTES => data.slice_ref(content),
                length => [content, &ZEROES[length..]].concat().into(),
            };
            let hash = (*content != ZEROES).then(|| key.hash_slot(&content));
            let former = page.former.entries.get(&number);
            let is_same = former.map(|entry| entry.hash) == hash;
            if !is_same && page.is_unchanged(number) {
                return Err(Stop::UnlistedChange { slot: number });
            }
            let shared = former.filter(|entry| is_same && !page.avoided.contains(&entry.pack));
            let slot =
                |hash| shared.map_or_else(|| Slot::New(hash, Compressed::new(content)), |entry| Slot::Shared(*entry));
            slots.extend(hash.map(|hash| (number, slot(hash))));
        }
        Ok(Done { page, is_last, bytes: data.len() as u64, slots })
    }
}
