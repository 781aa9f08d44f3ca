//! [`Tree`]: one version of the log-structured merge tree that has the checkpoints. Its reads block.

use std::cell::{Cell, OnceCell};
use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use holdfast_service_journal::{Direction, Position, ReadError, Rows, Visit, scan_with_changes};
use tokio::sync::SetOnce;

use crate::cursor::{Cursors, Slice};
use crate::error::Error;
use crate::filter::KeyHash;
use crate::gaps::Gaps;
use crate::redb_tree::RedbTree;
use crate::sorted_file::{Candidate, ReadAhead, Run, SortedFile, fetch_blocks};

#[derive(Clone, Default)]
pub(crate) struct Tree {
    /// It has the journal up to here.
    pub position: Position,
    /// From the latest to the oldest. The first row that has a key counts.
    pub levels: Vec<Level>,
    /// Below all levels.
    pub conversion: Option<Conversion>,
    pub reports: Arc<Reports>,
    pub gaps: Arc<Gaps>,
}

/// One run, or several that are being merged into one.
#[derive(Clone, Default)]
pub(crate) struct Level {
    pub run: Run,
    /// `run` has the keys before this one, and the rows of `inputs` count from it on.
    pub next_key: Bytes,
    /// From the latest to the oldest.
    pub inputs: Vec<Run>,
}

/// A tree of format 1, which answers all reads until its copy is complete.
#[derive(Clone)]
pub(crate) struct Conversion {
    pub source: Arc<RedbTree>,
    /// It has no inputs.
    pub copy: Level,
}

/// What the readers of all versions have found.
#[derive(Default)]
pub(crate) struct Reports {
    /// The bytes of deleted rows that scans have passed since the last merge into the oldest level.
    pub wasted_bytes: AtomicU64,
    pub failure: SetOnce<ReadError>,
}

impl Tree {
    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        let copy = self.conversion.iter().map(|conversion| &conversion.copy.run);
        self.slices(0).map(|slice| slice.run).chain(copy)
    }

    pub fn files(&self) -> impl Iterator<Item = &Arc<SortedFile>> {
        self.runs().flat_map(|run| &run.files)
    }

    pub fn bytes(&self) -> u64 {
        self.runs().map(Run::bytes).sum()
    }

    pub fn area_ids(&self) -> HashSet<u64> {
        let of_redb = self.conversion.iter().map(|conversion| conversion.source.area().id);
        self.files().map(|file| file.area.id).chain(of_redb).collect()
    }

    /// About the bytes that a deletion above this level hides. `None`: it is needless.
    pub fn hidden_bytes(&self, level: usize, key: &[u8]) -> Result<Option<u64>, Error> {
        let in_levels = self.first_candidate(level, key)?.map(|candidate| candidate.mean_row_bytes);
        Ok(in_levels.or(self.conversion.as_ref().map(|_| key.len() as u64)))
    }

    fn first_candidate(&self, first_level: usize, key: &[u8]) -> Result<Option<Candidate<'_>>, Error> {
        let hash = KeyHash::of(key);
        let mut slices = self.slices(first_level).filter(|slice| slice.from <= key);
        slices.find_map(|slice| slice.run.candidate(key, hash).transpose()).transpose()
    }

    fn slices(&self, first_level: usize) -> impl Iterator<Item = Slice<'_>> {
        slices_of(&self.levels[first_level..])
    }

    pub fn find(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.find_above(self.levels.len(), key)? {
            Some(value) => Ok(value),
            None => self.conversion.as_ref().map_or(Ok(None), |conversion| conversion.source.get(key)),
        }
    }

    /// The row that counts among the levels before this one. `Some(None)` is a deletion.
    pub fn find_above(&self, level: usize, key: &[u8]) -> Result<Option<Option<Bytes>>, Error> {
        let hash = KeyHash::of(key);
        for slice in slices_of(&self.levels[..level]).filter(|slice| slice.from <= key) {
            let Some(candidate) = slice.run.candidate(key, hash)? else { continue };
            let block = candidate.file.block(candidate.block)?;
            let (nearest_key, value) = block.row(block.rows_before(key));
            if nearest_key == key {
                return Ok(Some(value.map(Bytes::copy_from_slice)));
            }
        }
        Ok(None)
    }

    fn fetch_blocks_of(&self, keys: &[Vec<u8>]) -> Result<(), Error> {
        let candidates = keys.iter().filter_map(|key| self.first_candidate(0, key).transpose());
        fetch_blocks(&candidates.collect::<Result<Vec<_>, _>>()?)
    }

    fn visit_behind_gap(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), Error> {
        let end_of_gap = self.gaps.end_of_gap_at(from);
        let wasted_bytes = Cell::new(0);
        let mut is_in_gap = direction == Direction::Forward;
        let mut end_gap_at = |key: &[u8]| {
            if std::mem::take(&mut is_in_gap) {
                self.gaps.maybe_insert(from, key, wasted_bytes.get());
            }
        };
        self.visit_rows(direction, end_of_gap.as_deref().unwrap_or(from), to, &wasted_bytes, |key, value| {
            end_gap_at(key);
            visit(key, value)
        })?;
        end_gap_at(to);
        self.reports.wasted_bytes.fetch_add(wasted_bytes.get(), Ordering::Relaxed);
        Ok(())
    }

    fn visit_rows(
        &self,
        direction: Direction,
        from: &[u8],
        to: &[u8],
        wasted_bytes: &Cell<u64>,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let slices = self.slices(0).map(|slice| Slice { from: slice.from.max(from), to: Some(to), ..slice });
        let mut cursors = Cursors::open(slices, ReadAhead { direction, bytes: 0, fills_cache: true })?;
        let advance = |cursors: &mut Cursors<'_>, is_deletion: bool| {
            cursors.advance().map(|bytes| wasted_bytes.update(|sum| if is_deletion { sum + bytes } else { sum }))
        };
        let Some(conversion) = &self.conversion else {
            while let Some((key, value)) = cursors.row()
                && value.is_none_or(|value| visit(key, value).is_continue())
            {
                let is_deletion = value.is_none();
                advance(&mut cursors, is_deletion)?;
            }
            return Ok(());
        };
        let failure = OnceCell::new();
        let changes = std::iter::from_fn(|| {
            let (key, value) = cursors.row()?;
            let key = Bytes::copy_from_slice(key);
            let value = value.map(Bytes::copy_from_slice);
            advance(&mut cursors, value.is_none()).map_err(|error| _ = failure.set(error)).ok()?;
            Some((key, value))
        });
        let scan_below = |visit: Visit<'_>| conversion.source.scan(direction, from, Some(to), visit);
        scan_with_changes(direction, changes.fuse(), scan_below, &mut |key, value| {
            if failure.get().is_some() { ControlFlow::Break(()) } else { visit(key, value) }
        })?;
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// An expired view concerns only its reader. After any other error, the index is opened again.
    fn report(&self, error: &Error) -> ReadError {
        let reported = ReadError(format!("cannot read the index: {error}"));
        if !matches!(error, Error::ViewExpired) {
            let _ = self.reports.failure.set(reported.clone());
        }
        reported
    }
}

impl Rows for Tree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.find(key).map_err(|error| self.report(&error))
    }

    fn prefetch(&self, keys: &[Vec<u8>]) -> Result<(), ReadError> {
        self.fetch_blocks_of(keys).map_err(|error| self.report(&error))
    }

    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        self.visit_behind_gap(direction, from, to, visit).map_err(|error| self.report(&error))
    }
}

impl Level {
    pub fn is_merging(&self) -> bool {
        !self.inputs.is_empty()
    }

    pub fn unmerged(&self) -> impl Iterator<Item = Slice<'_>> {
        self.inputs.iter().map(|run| Slice { run, from: &self.next_key, to: None })
    }
}

fn slices_of(levels: &[Level]) -> impl Iterator<Item = Slice<'_>> {
    levels
        .iter()
        .flat_map(|level| std::iter::once(Slice { run: &level.run, from: &[], to: None }).chain(level.unmerged()))
}
