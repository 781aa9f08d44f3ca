//! What a backup reads from.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use holdfast_backup_format::{PAGE_SLOTS, SLOT_BYTES, Summary};

use crate::Error;

pub(crate) const SLOT: u64 = SLOT_BYTES as u64;
pub(crate) const PAGE: u64 = PAGE_SLOTS as u64 * SLOT;
/// Within this time the backups and the mirrors of a volume compare every page with the snapshot, changed or not: 30 days.
const COMPARED_EVERY_MS: u64 = 30 * 86_400_000;
/// That time divided by the golden ratio. Its multiples spread any number of pages evenly over the time.
const PHASE_STEP_MS: u64 = 1_601_944_099;

/// One page of a list of byte ranges.
#[derive(Debug, Default)]
pub struct Ranges {
    /// In rising order.
    pub ranges: Vec<Range<u64>>,
    /// Where the next page begins; `None`: this is the last one.
    pub next_offset: Option<u64>,
}

/// The content of a volume at one instant. Errors are [`Error::Snapshot`].
pub trait Snapshot: Send + Sync + 'static {
    /// Whether [`Snapshot::list`] accepts this older snapshot as the base.
    fn has_base(&self, snapshot_id: &str) -> bool;

    /// Lists, from the offset on, where the snapshot may have data; with a base, where it may differ from that.
    fn list(&self, base: Option<&str>, offset: u64) -> impl Future<Output = Result<Ranges, Error>> + Send;

    /// Reads exactly this range, which has at most 1 MiB.
    fn read(&self, range: Range<u64>) -> impl Future<Output = Result<Bytes, Error>> + Send;
}

/// Follows one list through the pages of the map, in rising order.
pub(crate) struct Cursor<'a> {
    base: Option<&'a str>,
    ranges: VecDeque<Range<u64>>,
    /// `ranges` is complete below this offset.
    known_below: u64,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(base: Option<&'a str>) -> Cursor<'a> {
        Cursor { base, ranges: VecDeque::new(), known_below: 0 }
    }

    /// The listed slots of a page.
    pub(crate) async fn slots(&mut self, snapshot: &impl Snapshot, page: u32) -> Result<BTreeSet<u32>, Error> {
        let (start, end) = (u64::from(page) * PAGE, u64::from(page + 1) * PAGE);
        while self.known_below < end {
            let offset = self.known_below.max(start);
            let Ranges { mut ranges, next_offset } = snapshot.list(self.base, offset).await?;
            if next_offset.is_some_and(|next| next <= offset) {
                return Err(Error::Snapshot(format!("its list of ranges does not continue after {offset}").into()));
            }
            if self.base.is_some() && crate::bugs::CHANGED_RANGE_OMITTED.is_planted() {
                ranges.pop();
            }
            self.ranges.extend(ranges);
            self.known_below = next_offset.unwrap_or(u64::MAX);
        }
        while self.ranges.pop_front_if(|range| range.end <= start).is_some() {}
        let within = self.ranges.iter().take_while(|range| range.start < end);
        let slots = within.flat_map(|range| range.start.max(start) / SLOT..range.end.min(end).div_ceil(SLOT));
        Ok(slots.map(|slot| slot as u32).collect())
    }
}

/// Each page has its own instant in every period. Returns whether that lies between two backups.
pub(crate) fn has_turn(page: u32, former: &Summary, next: &Summary) -> bool {
    let period = |summary: &Summary| (summary.snapshot_unix_ms + u64::from(page) * PHASE_STEP_MS) / COMPARED_EVERY_MS;
    period(former) != period(next)
}

/// Splits slots into ranges of adjacent ones.
pub(crate) fn runs(slots: impl IntoIterator<Item = u32>, slots_max: usize) -> Vec<Range<u32>> {
    let slots: Vec<u32> = slots.into_iter().collect();
    let runs = slots.chunk_by(|a, b| a + 1 == *b).flat_map(|run| run.chunks(slots_max));
    runs.map(|run| run[0]..run[0] + run.len() as u32).collect()
}
