//! The three steps that make a new version of the tree. They write its files, and leave the commit to the caller.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_service_journal::{Checkpoint, Direction};

use crate::block::{Row, row_bytes};
use crate::cursor::Cursors;
use crate::device::REQUEST_BYTES_MAX;
use crate::error::Error;
use crate::policy::Sizes;
use crate::run_writer::RunWriter;
use crate::sorted_file::{ReadAhead, Run};
use crate::tree::{Level, Tree};

/// A merge keeps a file as it is only from this part of the usual length on, so that short ones do not pile up.
const KEPT_FILE_PART: u64 = 4;

impl Tree {
    pub fn add_checkpoint(&mut self, checkpoint: &Checkpoint, mut output: RunWriter<'_>) -> Result<(), Error> {
        for (key, value) in checkpoint.changes() {
            self.write_above(0, (&key, value.as_deref()), &mut output)?;
        }
        self.add_level(output.finish()?);
        self.position = checkpoint.position;
        Ok(())
    }

    /// Deletes the next rows of [`Checkpoint::deleted_keys`], without the rest of the checkpoint. Returns whether it found any.
    pub fn add_deletions(&mut self, checkpoint: &Checkpoint, mut output: RunWriter<'_>) -> Result<bool, Error> {
        let mut work_bytes = 0;
        for key in checkpoint.deleted_keys() {
            if output.ends_step_after(work_bytes) {
                break;
            }
            if let Some(value) = self.find(&key)? {
                output.add_deletion(&key, row_bytes((&key, Some(&value))))?;
                work_bytes += row_bytes((&key, None));
            }
        }
        if work_bytes > 0 {
            self.add_level(output.finish()?);
        }
        Ok(work_bytes > 0)
    }

    fn add_level(&mut self, run: Run) {
        self.levels.insert(0, Level { run, ..Level::default() });
        // Only versions with the same rows may share them.
        self.gaps = Arc::default();
    }

    /// None of these levels is being merged.
    pub fn begin_merge(&mut self, levels: Range<usize>) {
        let inputs = self.levels.drain(levels.clone()).map(|level| level.run).collect();
        self.levels.insert(levels.start, Level { inputs, ..Level::default() });
    }

    /// Merges the next keys of this level. A file of its inputs is given up as soon as all its keys are merged.
    ///
    /// On full disks it leaves out the values that later levels have deleted, which costs a search for each row.
    pub fn merge_part(
        &mut self,
        number: usize,
        sizes: Sizes,
        are_disks_full: bool,
        mut output: RunWriter<'_>,
    ) -> Result<(), Error> {
        let is_oldest = number + 1 == self.levels.len();
        let ahead = ReadAhead { direction: Direction::Forward, bytes: REQUEST_BYTES_MAX, fills_cache: false };
        let mut cursors = Cursors::open(self.levels[number].unmerged(), ahead)?;
        let mut work_bytes = 0;
        while let Some(row) = cursors.row().filter(|_| !output.ends_step_after(work_bytes)) {
            if let Some(file) = cursors.lone_file()
                && KEPT_FILE_PART * file.bytes() >= sizes.file_bytes
                && !(is_oldest && file.summary.deleted_bytes > 0)
            {
                output.add_file(Arc::clone(file))?;
                cursors.pass_lone_file()?;
                work_bytes += sizes.unit_bytes;
            } else {
                // A deletion stays, because it may have the only good estimate of the bytes that it hides.
                let (key, value) = row;
                let is_deleted = are_disks_full && value.is_some() && self.find_above(number, key)? == Some(None);
                if !is_deleted {
                    self.write_above(number + 1, row, &mut output)?;
                }
                work_bytes += cursors.advance()?;
            }
        }
        let next_key = cursors.row().map(|(key, _)| Bytes::copy_from_slice(key));
        let level = &mut self.levels[number];
        level.run.files.extend(output.finish()?.files);
        for input in &mut level.inputs {
            let merged_files = next_key.as_ref().map_or(Ok(input.files.len()), |key| input.files_before(key))?;
            input.files.drain(..merged_files);
        }
        level.inputs.retain(|input| !input.files.is_empty());
        level.next_key = next_key.unwrap_or_default();
        Ok(())
    }

    /// Copies the next keys of the tree of format 1. The complete copy is merged with the levels above it, whose deletions
    /// have no estimate of what they would free.
    pub fn convert_part(&mut self, mut output: RunWriter<'_>) -> Result<(), Error> {
        let mut conversion = self.conversion.take().expect("the caller has found a conversion");
        let mut work_bytes = 0;
        let mut next_key = None;
        let mut written = Ok(());
        conversion.source.scan(Direction::Forward, &conversion.copy.next_key, None, &mut |key, value| {
            if written.is_err() || output.ends_step_after(work_bytes) {
                next_key = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            // redb reads each page by itself, so its rows take several times as long as those of a merge.
            work_bytes += 4 * row_bytes((key, Some(value)));
            written = output.add_value(key, value);
            ControlFlow::Continue(())
        })?;
        written?;
        conversion.copy.run.files.extend(output.finish()?.files);
        match next_key {
            Some(key) => {
                conversion.copy.next_key = key;
                self.conversion = Some(conversion);
            }
            None => {
                self.levels.push(conversion.copy);
                let plain_levels = self.levels.iter().rev().take_while(|level| !level.is_merging()).count();
                self.begin_merge(self.levels.len() - plain_levels..self.levels.len());
            }
        }
        Ok(())
    }

    /// Leaves a deletion out if neither this level nor an older one can have its key.
    fn write_above(&self, level: usize, (key, value): Row<'_>, output: &mut RunWriter<'_>) -> Result<(), Error> {
        if let Some(value) = value {
            output.add_value(key, value)?;
        } else if let Some(bytes) = self.hidden_bytes(level, key)? {
            output.add_deletion(key, bytes)?;
        }
        Ok(())
    }
}
