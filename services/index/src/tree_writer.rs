//! [`TreeWriter`]: chooses the next step, and commits it. It is the only one to change the tree, and its calls block.
//!
//! A checkpoint is written only if it leaves the space that merges need, and merges free what is outdated. So the index
//! lacks space only if its present rows and one checkpoint do not fit.
//!
//! If the disks refuse a checkpoint, the deletions in the journal go ahead of it, and merges get a turn to free their space.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_attach_handle::Error as VolumeError;
use holdfast_service_journal::{BLOCK_BYTES, Checkpoint, Header};

use crate::area::Areas;
use crate::block::row_bytes;
use crate::cache::Cache;
use crate::device::{Device, wait};
use crate::error::Error;
use crate::manifest::Committed;
use crate::policy::{Circumstances, LevelSize, Sizes, may_merge_on_full_disks, next_merge};
use crate::run_writer::RunWriter;
use crate::sorted_file::Run;
use crate::tree::{Level, Tree};

/// Between two checkpoints, each merge advances by this many times the length of the first, so that it ends.
const MERGE_PACE: u64 = 3;
/// How long a step waits for views of former versions, if it needs their space.
const VIEWS_END_WITHIN: Duration = Duration::from_secs(2);
/// Without a checkpoint, format 1 is converted after this time. By then no former server is left to take the volume over.
const CONVERTED_AFTER: Duration = Duration::from_secs(600);

pub(crate) struct TreeWriter {
    areas: Areas,
    committed: Committed,
    checkpoint_bytes: u64,
    waiting: Option<WaitingCheckpoint>,
    /// The steps that come before the next checkpoint, if there are merges.
    owed_steps: u64,
    /// Merges take turns by this count.
    steps: usize,
    opened_at: Instant,
    short_of_space_since: Option<Instant>,
    /// The shortest holes that each further attempt takes from the file of redb. Short ones scatter the new files.
    redb_holes: std::array::IntoIter<u64, 2>,
    are_disks_full: bool,
}

struct WaitingCheckpoint {
    checkpoint: Checkpoint,
    /// The most space that it takes.
    bytes: u64,
    /// An attempt has found no space, and the deletions have not had their turn since.
    is_refused: bool,
}

pub(crate) enum Step {
    Idle,
    /// The tree has the same rows as the former one, apart from deletions that have gone ahead of their checkpoint.
    Merged(Arc<Tree>),
    /// The tree has the checkpoint, which has released these parts of the ring.
    Stored(Arc<Tree>, Vec<(u64, u32)>),
    AwaitsViews,
    AwaitsDisks,
    AwaitsGrowth,
}

impl TreeWriter {
    pub fn open(
        device: Arc<dyn Device>,
        cache: Cache,
        header: Header,
        checkpoint_bytes: u64,
    ) -> Result<TreeWriter, Error> {
        let unit_bytes = Sizes::new(checkpoint_bytes, 0).unit_bytes;
        let mut areas = Areas::new(device, cache, header.tree_offset(), unit_bytes);
        let committed = Committed::read(&mut areas, Header { unfinished_openings: 0, ..header })?;
        wait(areas.device.write(0, committed.header.encode()))?;
        Ok(TreeWriter {
            areas,
            committed,
            checkpoint_bytes,
            waiting: None,
            owed_steps: 0,
            steps: 0,
            opened_at: Instant::now(),
            short_of_space_since: None,
            redb_holes: [unit_bytes, BLOCK_BYTES].into_iter(),
            are_disks_full: false,
        })
    }

    pub fn tree(&self) -> Arc<Tree> {
        Arc::clone(&self.committed.tree)
    }

    /// It does not block.
    pub fn has_work(&self) -> bool {
        if self.waiting.is_some() || self.areas.has_unreferenced() {
            return true;
        }
        let mut tree = Tree::clone(&self.committed.tree);
        self.begin_merges(&mut tree, false);
        let may_begin = self.committed.header.has_root || self.opened_at.elapsed() >= CONVERTED_AFTER;
        may_begin && !self.unfinished_levels(&tree, false).is_empty()
    }

    /// After [`Step::AwaitsViews`]: whether another attempt would still find no more space than the last one.
    pub fn awaits_views(&self) -> bool {
        let is_waiting = self.short_of_space_since.is_some_and(|since| since.elapsed() < VIEWS_END_WITHIN);
        is_waiting && !self.areas.has_unreferenced() && self.bytes_of_views() > 0
    }

    pub fn set_disks_full(&mut self, are_full: bool) {
        self.are_disks_full = are_full;
    }

    /// There is one at a time.
    pub fn add_checkpoint(&mut self, checkpoint: Checkpoint) {
        let bytes: u64 = checkpoint.changes().map(|(key, value)| row_bytes((&key, value.as_deref()))).sum();
        // Branches, filters and the last unit of each file take less than a quarter.
        let former =
            self.waiting.replace(WaitingCheckpoint { checkpoint, bytes: bytes + bytes / 4, is_refused: false });
        assert!(former.is_none(), "the former checkpoint is stored");
    }

    /// New views have to show the tree of a step before the next one begins. After an error, none may follow.
    pub fn step(&mut self, durable_sequence: u64) -> Result<Step, Error> {
        self.areas.follow_size();
        self.areas.reclaim()?;
        match self.try_step(durable_sequence) {
            Err(Error::VolumeFull) => self.make_room(),
            Err(Error::Volume(VolumeError::NoSpace)) => {
                if self.short_of_space_since.is_none() {
                    tracing::warn!("an index waits for space on full disks; add a disk, or delete data or snapshots");
                }
                self.free_former_versions().map(|_| Step::AwaitsDisks)
            }
            result => {
                self.short_of_space_since = None;
                result
            }
        }
    }

    fn try_step(&mut self, durable_sequence: u64) -> Result<Step, Error> {
        let mut tree = Tree::clone(&self.committed.tree);
        // From this commit on, no former server writes to the file of redb.
        if tree.conversion.is_some() && !self.committed.header.has_root {
            return self.commit(tree).map(Step::Merged);
        }
        let sizes = self.sizes_of_steps();
        let needed_bytes = self.waiting.as_ref().map_or(0, |waiting| waiting.bytes + self.reserve_bytes(waiting.bytes));
        let missing_bytes = needed_bytes.saturating_sub(self.areas.free_bytes());
        if missing_bytes > 0 && missing_bytes <= self.bytes_of_views() {
            return Err(Error::VolumeFull);
        }
        if missing_bytes == 0 && self.add_deletions_after_refusal(&mut tree, durable_sequence)? {
            return self.commit(tree).map(Step::Merged);
        }
        self.begin_merges(&mut tree, missing_bytes > 0);
        let unfinished = self.unfinished_levels(&tree, missing_bytes > 0);
        if let Some(WaitingCheckpoint { checkpoint, bytes, is_refused }) = &mut self.waiting
            && missing_bytes == 0
            && (self.owed_steps == 0 || unfinished.is_empty())
        {
            // The steps of a conversion are slow, and it is in no hurry while the whole copy still fits.
            let can_wait = tree
                .conversion
                .as_ref()
                .is_some_and(|conversion| conversion.source.area().bytes() < self.areas.free_bytes());
            let steps = if can_wait { 1 } else { (MERGE_PACE * *bytes).div_ceil(sizes.step_bytes) };
            // It is gone if it finds space.
            *is_refused = true;
            tree.add_checkpoint(checkpoint, RunWriter::new(&mut self.areas, sizes, true))?;
            let tree = self.commit(tree)?;
            self.owed_steps = steps * (unfinished.len() as u64 + 1);
            let WaitingCheckpoint { checkpoint, .. } = self.waiting.take().expect("it was just written");
            return Ok(Step::Stored(tree, checkpoint.released));
        }
        if unfinished.is_empty() {
            self.owed_steps = 0;
            return if missing_bytes > 0 { Err(Error::VolumeFull) } else { Ok(Step::Idle) };
        }
        self.steps += 1;
        // After a step that finds no space, the checkpoint has its turn.
        let owed_steps = std::mem::take(&mut self.owed_steps);
        let step = self.merge_part(tree, unfinished[self.steps % unfinished.len()])?;
        self.owed_steps = owed_steps.saturating_sub(1);
        Ok(step)
    }

    /// Returns whether it has changed the tree. The merges that follow may free about the space of the checkpoint.
    fn add_deletions_after_refusal(&mut self, tree: &mut Tree, durable_sequence: u64) -> Result<bool, Error> {
        let sizes = self.sizes_of_steps();
        let Some(waiting) = self.waiting.as_mut().filter(|waiting| waiting.is_refused) else { return Ok(false) };
        waiting.is_refused = false;
        waiting.checkpoint.include_later_deletions(durable_sequence);
        self.owed_steps = (MERGE_PACE * waiting.bytes).div_ceil(sizes.step_bytes);
        tree.add_deletions(&waiting.checkpoint, RunWriter::new(&mut self.areas, sizes, true))
    }

    fn merge_part(&mut self, mut tree: Tree, level: usize) -> Result<Step, Error> {
        let sizes = self.sizes_of_steps();
        let fits_cache = 2 * tree.bytes() <= self.areas.cache.capacity_bytes();
        let output = RunWriter::new(&mut self.areas, sizes, fits_cache);
        if level + 1 == tree.levels.len() {
            tree.reports.wasted_bytes.store(0, Ordering::Relaxed);
        }
        if level == tree.levels.len() {
            tree.convert_part(output)?;
        } else {
            tree.merge_part(level, sizes, self.are_disks_full, output)?;
        }
        self.commit(tree).map(Step::Merged)
    }

    fn sizes(&self) -> Sizes {
        Sizes::new(self.checkpoint_bytes, self.committed.tree.bytes())
    }

    fn sizes_of_steps(&self) -> Sizes {
        if self.are_disks_full { self.sizes().with_short_steps() } else { self.sizes() }
    }

    /// What merges need beside a tree with a further checkpoint: a file of each run that is merged only in part, the output
    /// of a step, and manifests.
    fn reserve_bytes(&self, checkpoint_bytes: u64) -> u64 {
        let tree = &self.committed.tree;
        let sizes = self.sizes();
        let longest_files = tree.runs().filter_map(|run| run.files.iter().map(|file| file.area.bytes()).max());
        let of_merges = longest_files.sum::<u64>() + 2 * (sizes.step_bytes + sizes.file_bytes);
        of_merges.min(tree.bytes() + checkpoint_bytes) + 4 * self.committed.manifest_bytes().max(sizes.unit_bytes)
    }

    /// The space that only views of former versions keep.
    fn bytes_of_views(&self) -> u64 {
        self.areas.other_than(&self.committed.area_ids()).map(|area| area.bytes()).sum()
    }

    fn begin_merges(&self, tree: &mut Tree, needs_space: bool) {
        let circumstances = Circumstances {
            sizes: self.sizes(),
            capacity_bytes: self.areas.capacity_bytes(),
            wasted_bytes: tree.reports.wasted_bytes.load(Ordering::Relaxed),
            needs_space,
        };
        while let Some(levels) = next_merge(&level_sizes(tree), &circumstances) {
            tree.begin_merge(levels);
        }
    }

    fn commit(&mut self, mut tree: Tree) -> Result<Arc<Tree>, Error> {
        tree.levels.retain(|level| level.is_merging() || !level.run.files.is_empty());
        self.committed.replace(&mut self.areas, tree)?;
        Ok(self.tree())
    }

    /// Those that may take a step. A conversion has the number after the last level.
    fn unfinished_levels(&self, tree: &Tree, needs_space: bool) -> Vec<usize> {
        let has_room = needs_space || !self.are_disks_full;
        let merges = (0..tree.levels.len())
            .filter(|number| tree.levels[*number].is_merging())
            .filter(|number| has_room || may_merge_on_full_disks(size_of_merge(tree, *number), self.sizes()));
        merges.chain((has_room && tree.conversion.is_some()).then_some(tree.levels.len())).collect()
    }

    fn make_room(&mut self) -> Result<Step, Error> {
        self.owed_steps = 0;
        if self.free_former_versions()? {
            return Ok(Step::AwaitsViews);
        }
        if let Some(conversion) = &self.committed.tree.conversion
            && self.committed.header.has_root
            && let Some(hole_bytes_min) = self.redb_holes.next()
        {
            self.areas.shrink(conversion.source.area(), conversion.source.needed_extents()?, hole_bytes_min)?;
            return Ok(Step::Merged(self.tree()));
        }
        Ok(Step::AwaitsGrowth)
    }

    /// After a step has found no space. Returns whether the next attempt may find some.
    fn free_former_versions(&mut self) -> Result<bool, Error> {
        self.areas.reclaim()?;
        let is_waiting = self.short_of_space_since.get_or_insert_with(Instant::now).elapsed() < VIEWS_END_WITHIN;
        if is_waiting || self.bytes_of_views() == 0 {
            return Ok(is_waiting);
        }
        tracing::warn!("an index needs the space of its former rows, so a long read of them will fail");
        self.areas.revoke_other_than(&self.committed.area_ids());
        Ok(true)
    }
}

/// A conversion counts as a further level that is being merged.
fn level_sizes(tree: &Tree) -> Vec<LevelSize> {
    let size = |level: &Level| LevelSize {
        bytes: level.run.bytes(),
        deleted_bytes: deleted_bytes_of(&level.run),
        is_merging: level.is_merging(),
    };
    let conversion = tree.conversion.iter().map(|_| LevelSize { is_merging: true, ..LevelSize::default() });
    tree.levels.iter().map(size).chain(conversion).collect()
}

/// What this level has left to merge. The deletions of all later levels count too, because none passes it before its merge ends.
fn size_of_merge(tree: &Tree, number: usize) -> LevelSize {
    let runs = tree.levels[..=number].iter().flat_map(|level| level.inputs.iter().chain([&level.run]));
    LevelSize {
        bytes: tree.levels[number].inputs.iter().map(Run::bytes).sum(),
        deleted_bytes: runs.map(deleted_bytes_of).sum(),
        is_merging: true,
    }
}

fn deleted_bytes_of(run: &Run) -> u64 {
    run.files.iter().map(|file| file.summary.deleted_bytes).sum()
}
