//! Decides which pages of the map a backup visits, and which of their slots it reads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use holdfast_backup_format::{Entry, Manifest, Summary, Table};
use holdfast_backup_repository::PackId;
use holdfast_types::id::VolumeId;

use super::resume::Resumed;
use crate::snapshot::{Cursor, PAGE, has_turn};
use crate::{BackupStore, Error, Snapshot};

/// A pack is emptied if less than this part of it is in use.
const SPARSE_BELOW: u32 = 4;
/// Less unused data than this in sparse packs waits for the turns of its pages, however small the volume is.
const WASTE_BYTES_MIN: u64 = 8 << 20;

/// Why a pass ends early.
#[derive(Debug)]
pub(super) enum Stop {
    Failed(Error),
    /// A page of the parent cannot be read. Its pack is marked.
    ParentDamaged,
    UnlistedChange {
        slot: u32,
    },
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

/// One pass over a snapshot.
pub(super) struct Pass<'a> {
    pub(super) line: VolumeId,
    pub(super) summary: &'a Summary,
    pub(super) parent: Option<&'a Manifest>,
    pub(super) damaged: BTreeSet<PackId>,
    /// The parent's snapshot, if what has not changed since then is skipped.
    pub(super) base: Option<&'a str>,
    is_wasteful: bool,
}

/// A page that the backup visits.
pub(super) struct Page {
    pub(super) number: u32,
    pub(super) size_bytes: u64,
    pub(super) allocated: BTreeSet<u32>,
    /// `None`: every slot may have changed.
    pub(super) changed: Option<BTreeSet<u32>>,
    /// Its unchanged slots are read too.
    pub(super) is_compared: bool,
    /// Slots that an earlier attempt has stored.
    pub(super) resumed: BTreeMap<u32, Entry>,
    /// The page of the parent, with the entry that leads to it.
    pub(super) former: Table,
    pub(super) former_entry: Option<Entry>,
    /// Packs of the parent whose items are stored again.
    pub(super) avoided: BTreeSet<PackId>,
}

pub(super) struct Planner<'a, S> {
    pass: &'a Pass<'a>,
    snapshot: &'a S,
    pages: Range<u32>,
    allocated: Cursor<'a>,
    changed: Option<Cursor<'a>>,
    resumed: Resumed<'a>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        line: VolumeId,
        summary: &'a Summary,
        parent: Option<&'a Manifest>,
        damaged: BTreeSet<PackId>,
        may_skip: bool,
    ) -> Pass<'a> {
        // Only the pages say which slots a pack has.
        let intact = parent.filter(|parent| may_skip && !damaged.iter().any(|pack| parent.packs.contains_key(pack)));
        let base = intact.map(|parent| parent.summary.snapshot_id.as_str());
        Pass { line, summary, parent, damaged, base, is_wasteful: parent.is_some_and(is_wasteful) }
    }

    /// Adds what the parent has in this page.
    pub(super) async fn with_parent(&self, store: &BackupStore, mut page: Page) -> Result<Page, Stop> {
        let Some(parent) = self.parent else { return Ok(page) };
        let Some(entry) = parent.pages.entries.get(&page.number).copied() else { return Ok(page) };
        match store.page(self.line, page.number, entry).await {
            Ok(former) => (page.former, page.former_entry) = (former, Some(entry)),
            Err(error) if error.is_damage() => {
                tracing::warn!("{error}; the backup stores its data again");
                store.line(self.line).mark_damaged(entry.pack).await?;
                return if self.base.is_some() { Err(Stop::ParentDamaged) } else { Ok(page) };
            }
            Err(error) => return Err(error.into()),
        }
        if let Some(&slot) =
            page.former.entries.keys().find(|slot| !page.allocated.contains(slot) && page.is_unchanged(**slot))
        {
            return Err(Stop::UnlistedChange { slot });
        }
        let is_sparse =
            |pack: &PackId| parent.packs.get(pack).is_some_and(|of| of.used_bytes < of.pack_bytes / SPARSE_BELOW);
        let packs = page.former.entries.values().chain([&entry]).map(|entry| entry.pack);
        page.avoided =
            packs.filter(|pack| self.damaged.contains(pack) || page.is_compared && is_sparse(pack)).collect();
        Ok(page)
    }

    fn is_due(&self, page: u32) -> bool {
        self.base.is_none()
            || self.is_wasteful
            || self.parent.is_none_or(|parent| has_turn(page, &parent.summary, self.summary))
    }
}

impl Page {
    pub(super) fn is_unchanged(&self, slot: u32) -> bool {
        self.changed.as_ref().is_some_and(|changed| !changed.contains(&slot))
    }

    pub(super) fn is_read(&self, slot: u32) -> bool {
        !self.resumed.contains_key(&slot) && (self.is_compared || !self.is_unchanged(slot))
    }
}

impl<'a, S: Snapshot> Planner<'a, S> {
    pub(super) fn new(pass: &'a Pass<'a>, snapshot: &'a S, resumed: Resumed<'a>) -> Planner<'a, S> {
        let pages = 0..pass.summary.size_bytes.div_ceil(PAGE) as u32;
        let changed = pass.base.map(|base| Cursor::new(Some(base)));
        Planner { pass, snapshot, pages, allocated: Cursor::new(None), changed, resumed }
    }

    /// The next page that is visited, without the parent's part.
    pub(super) async fn next(&mut self) -> Result<Option<Page>, Stop> {
        for number in self.pages.by_ref() {
            let changed = match &mut self.changed {
                Some(cursor) => Some(cursor.slots(self.snapshot, number).await?),
                None => None,
            };
            let is_compared = self.pass.is_due(number);
            if !is_compared && changed.as_ref().is_some_and(BTreeSet::is_empty) {
                continue;
            }
            let allocated = self.allocated.slots(self.snapshot, number).await?;
            let is_inherited =
                self.pass.base.and(self.pass.parent).is_some_and(|of| of.pages.entries.contains_key(&number));
            if allocated.is_empty() && !is_inherited {
                continue;
            }
            return Ok(Some(Page {
                number,
                size_bytes: self.pass.summary.size_bytes,
                allocated,
                changed,
                is_compared,
                resumed: self.resumed.slots(number).await?,
                former: Table::default(),
                former_entry: None,
                avoided: BTreeSet::new(),
            }));
        }
        Ok(None)
    }
}

/// Whether sparse packs keep more unused data than the backup uses in all. Reading all pages then costs less than has been
/// written since the last time.
fn is_wasteful(manifest: &Manifest) -> bool {
    let used_bytes: u64 = manifest.packs.values().map(|pack| u64::from(pack.used_bytes)).sum();
    let sparse = manifest.packs.values().filter(|pack| pack.used_bytes < pack.pack_bytes / SPARSE_BELOW);
    sparse.map(|pack| u64::from(pack.pack_bytes - pack.used_bytes)).sum::<u64>() > used_bytes.max(WASTE_BYTES_MIN)
}
