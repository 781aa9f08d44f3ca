//! Which levels are merged when, and how long files are. Pure.
//!
//! Levels of similar size are merged at least four at a time, so a row is written again about once each time that the tree
//! has tripled. All are merged into the oldest when they are as large as that, which bounds the space of outdated rows.

use std::ops::Range;

use holdfast_service_journal::BLOCK_BYTES;

const MERGED_LEVELS_MIN: usize = 4;
/// More levels in a row are merged whatever their sizes, since each scan reads all of them.
const LEVELS_MAX: usize = 16;
/// The space of deleted rows is freed when they are about this part of the tree.
const DELETED_PART: u64 = 4;
/// A merge costs about as much as this many scans of its rows.
const SCANS_PER_MERGE: u64 = 4;
/// Files grow with the tree so that there are about this many, since each commit lists them all.
const USUAL_FILES: u64 = 512;

/// All follow from the length of a checkpoint, which is 8 MiB for the services.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    /// 8 KiB.
    pub block_bytes: u64,
    /// Space is given out in units of 64 KiB.
    pub unit_bytes: u64,
    /// From 1 to 16 MiB.
    pub file_bytes: u64,
    /// A merge is committed after 8 MiB, or one file.
    pub step_bytes: u64,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct LevelSize {
    pub bytes: u64,
    pub deleted_bytes: u64,
    pub is_merging: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Circumstances {
    pub sizes: Sizes,
    pub capacity_bytes: u64,
    /// See [`crate::tree::Reports`].
    pub wasted_bytes: u64,
    /// A checkpoint does not fit.
    pub needs_space: bool,
}

impl Sizes {
    pub fn new(checkpoint_bytes: u64, tree_bytes: u64) -> Sizes {
        let unit_bytes = (checkpoint_bytes / 128).next_multiple_of(BLOCK_BYTES);
        let file_bytes = (tree_bytes / USUAL_FILES).clamp(checkpoint_bytes / 8, 2 * checkpoint_bytes);
        Sizes {
            block_bytes: checkpoint_bytes / 1024,
            unit_bytes,
            file_bytes: file_bytes.next_multiple_of(unit_bytes),
            step_bytes: checkpoint_bytes.max(file_bytes),
        }
    }

    /// A step frees nothing before its commit, so one that has little space ends with its first file.
    pub fn with_short_steps(self) -> Sizes {
        Sizes { step_bytes: self.file_bytes / 2, ..self }
    }
}

/// The levels whose merge should begin now. They are listed from the latest to the oldest.
pub(crate) fn next_merge(levels: &[LevelSize], circumstances: &Circumstances) -> Option<Range<usize>> {
    let mut start = 0;
    for neighbours in levels.split(|level| level.is_merging) {
        let end = start + neighbours.len();
        let is_all_due = if end == levels.len() {
            is_merge_into_oldest_due(neighbours, circumstances)
        } else {
            circumstances.needs_space && neighbours.len() > 1
        };
        if is_all_due {
            return Some(start..end);
        }
        if let Some(count) = similar_levels(neighbours, circumstances.sizes) {
            return Some(start..start + count);
        }
        start = end + 1;
    }
    None
}

/// The space that full disks keep is for deletions. A merge may use it up, if a snapshot has the files that it replaces.
pub(crate) fn may_merge_on_full_disks(inputs: LevelSize, sizes: Sizes) -> bool {
    inputs.bytes <= sizes.step_bytes + DELETED_PART * inputs.deleted_bytes
}

fn is_merge_into_oldest_due(levels: &[LevelSize], circumstances: &Circumstances) -> bool {
    let Some((oldest, others)) = levels.split_last() else { return false };
    let later_bytes: u64 = others.iter().map(|level| level.bytes).sum();
    let deleted_bytes: u64 = levels.iter().map(|level| level.deleted_bytes).sum();
    let later_bytes_max = oldest.bytes.min(circumstances.capacity_bytes.saturating_sub(oldest.bytes) / 3);
    let slows_scans = deleted_bytes > 0 && circumstances.wasted_bytes > SCANS_PER_MERGE * (oldest.bytes + later_bytes);
    later_bytes + deleted_bytes > 0
        && (circumstances.needs_space || slows_scans || later_bytes + DELETED_PART * deleted_bytes >= later_bytes_max)
}

/// How many of the first levels are merged: up to the last one that is at most half as large as those before it.
fn similar_levels(levels: &[LevelSize], sizes: Sizes) -> Option<usize> {
    let mut count = (levels.len() > LEVELS_MAX).then_some(MERGED_LEVELS_MIN);
    let mut later_bytes = 0;
    for (number, level) in levels.iter().enumerate() {
        let bytes = level.bytes.max(sizes.unit_bytes);
        if number + 1 >= MERGED_LEVELS_MIN && 2 * bytes <= later_bytes {
            count = Some(number + 1);
        }
        later_bytes += bytes;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKPOINT_BYTES: u64 = 8 << 20;

    fn circumstances() -> Circumstances {
        Circumstances {
            sizes: Sizes::new(CHECKPOINT_BYTES, 0),
            capacity_bytes: 4 << 40,
            wasted_bytes: 0,
            needs_space: false,
        }
    }

    fn level(bytes: u64) -> LevelSize {
        LevelSize { bytes, ..LevelSize::default() }
    }

    #[test]
    fn a_tebibyte_of_random_keys_has_few_levels_and_is_written_again_a_few_times() {
        let mut levels = Vec::new();
        let mut merged_bytes = 0;
        for _ in 0..(1 << 40) / CHECKPOINT_BYTES {
            levels.insert(0, level(CHECKPOINT_BYTES));
            while let Some(range) = next_merge(&levels, &circumstances()) {
                let bytes = levels.drain(range.clone()).map(|level| level.bytes).sum();
                levels.insert(range.start, level(bytes));
                merged_bytes += bytes;
            }
            assert!(levels.len() <= LEVELS_MAX);
        }
        assert!(merged_bytes >> 40 < 16, "{} times", merged_bytes >> 40);
    }

    #[test]
    fn few_deletions_are_merged_only_if_they_slow_scans_or_space_is_needed() {
        let levels = [LevelSize { deleted_bytes: 1 << 20, ..level(1 << 20) }, level(1 << 30)];
        let needs_space = Circumstances { needs_space: true, ..circumstances() };
        assert_eq!(next_merge(&levels, &circumstances()), None);
        assert_eq!(next_merge(&levels, &Circumstances { wasted_bytes: 5 << 30, ..circumstances() }), Some(0..2));
        assert_eq!(next_merge(&levels, &needs_space), Some(0..2));
        assert_eq!(next_merge(&levels[1..], &needs_space), None);
    }
}
