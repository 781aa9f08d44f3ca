//! What was deleted, and is freed later in small steps. It waits, so that reads that are under way can end.

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::rows::{CONFIGURATIONS, CURRENT, FORMER, PARTS, TRASH, UPLOADS};
use crate::store::{Run, Store, reduce};
use crate::stored::{Content, Item, Millis, Trash};

const KEPT_FOR: Millis = 10 * 60 * 1000;
/// From this usage of the segments on, nothing waits.
const URGENT_PERCENT: u64 = 90;
/// No quota counts the rows of the trash, so they have to go before the index is crowded, or makes its store grow.
const INDEX_URGENT_PERCENT: u64 = 65;
/// A step ends when it has changed about this many bodies, segments and versions.
const STEP_WORK: usize = 128;

impl Store<'_> {
    /// `bytes`: the data that the item has.
    pub(crate) fn discard(&mut self, item: Item, bytes: u64) -> Result<()> {
        let mut trash = Trash { since: self.context.date, item, bytes: 0 };
        if let Some(extension) = &mut self.extension {
            extension.trash_bytes += bytes;
            trash.bytes = bytes;
        }
        let id = self.new_id();
        self.put(TRASH, &id, &trash)
    }

    pub(crate) fn discard_content(&mut self, content: Content, bytes: u64) -> Result<()> {
        if content == Content::Empty { Ok(()) } else { self.discard(Item::Content(content), bytes) }
    }

    /// Frees one body or row of the item. Returns the work, and whether the item is gone.
    fn free_some(&mut self, item: Item) -> Result<(usize, bool)> {
        match item {
            Item::Content(Content::Empty) => Ok((1, true)),
            Item::Content(Content::Body(id)) => Ok((self.free_body(id)?, true)),
            Item::Content(Content::Parts(upload)) => {
                let Some((row, part)) = self.first(PARTS, &Span::within(&upload))? else { return Ok((1, true)) };
                self.delete(PARTS, &row)?;
                Ok((self.free_some(Item::Content(part.content))?.0, false))
            }
            Item::Bucket(id) => self.empty_bucket(id).map(|rows| (rows.max(1), rows == 0)),
        }
    }

    /// Returns the number of rows that it has deleted.
    fn empty_bucket(&mut self, id: u64) -> Result<usize> {
        let rows = Span::within(&id);
        let current = self.range(CURRENT, &rows, STEP_WORK)?.into_iter().map(|((_, key), version)| (key, version));
        let former = self.range(FORMER, &rows, STEP_WORK)?.into_iter().map(|((_, key, _), version)| (key, version));
        let versions: Vec<_> = current.chain(former).collect();
        versions.iter().try_for_each(|(key, version)| self.move_version_to_trash(id, key, version))?;
        let (uploads, configurations) =
            (self.range(UPLOADS, &rows, STEP_WORK)?, self.range(CONFIGURATIONS, &rows, STEP_WORK)?);
        for (row, upload) in &uploads {
            self.delete(UPLOADS, row)?;
            self.discard_content(Content::Parts(row.2), upload.bytes)?;
        }
        configurations.iter().try_for_each(|(row, _)| self.delete(CONFIGURATIONS, row))?;
        Ok(versions.len() + uploads.len() + configurations.len())
    }
}

/// One step. Returns whether more is due.
#[derive(Debug, Serialize, Deserialize)]
pub struct EmptyTrash;

impl Run for EmptyTrash {
    type Answer = bool;

    fn run(&self, store: &mut Store<'_>) -> Result<bool> {
        let is_urgent = store.context.is_any_part_on_full_disks
            || store.state.is_fuller_than(URGENT_PERCENT)
            || store.state.index_bytes * 100 >= store.context.index_quota_bytes * INDEX_URGENT_PERCENT;
        let kept_for = KEPT_FOR.min(store.state.day() / 5);
        let mut work = 0;
        for (id, Trash { since, item, bytes }) in store.range(TRASH, &Span::ALL, STEP_WORK)? {
            if since + kept_for > store.context.date && !is_urgent {
                return Ok(false);
            }
            loop {
                if work >= STEP_WORK {
                    return Ok(true);
                }
                let (done, is_gone) = store.free_some(item)?;
                work += done;
                if is_gone {
                    store.extension.iter_mut().for_each(|extension| reduce(&mut extension.trash_bytes, bytes));
                    break store.delete(TRASH, &id)?;
                }
            }
        }
        Ok(work > 0)
    }
}
