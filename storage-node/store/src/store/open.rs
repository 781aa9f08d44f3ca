//! Formats, opens and closes a disk. Only these calls, and [`Store::note_at_start`], wait for the device.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use super::Store;
use crate::bytes_at::COUNT_MAX;
use crate::chunk::{CheckpointedGroup, Chunks, GROUPS_MAX, Limits};
use crate::device::{BLOCK_BYTES, Device};
use crate::group::{FormatError, OpenError, RecoveredGroup};
use crate::notes::Notes;
use crate::ops::OpIds;
use crate::store::below::RefusedWrites;
use crate::superblock::{FormatOptions, Superblock};
use crate::wal::{Extent, GroupBase, RecoveredLog, Wal};

impl Store {
    /// Writes an empty store. Refuses a device that contains any data in its head, or is too small.
    pub fn format(device: &dyn Device, options: &FormatOptions) -> Result<Superblock, FormatError> {
        if !(1..=GROUPS_MAX).contains(&options.groups_max) {
            return Err(FormatError::InvalidOption {
                option: "groups_max",
                expected: format!("from 1 to {GROUPS_MAX}"),
            });
        }
        let chunk_bytes_min = Chunks::region_bytes_min(options.groups_max);
        let superblock = Superblock::lay_out(device.len()?, chunk_bytes_min, options)?;
        Superblock::check_blank(device)?;
        Wal::format(device, &superblock)?;
        Chunks::format(device, superblock.chunks, options.groups_max)?;
        // Written last, so that a disk counts as not formatted if formatting was interrupted.
        superblock.write(device)?;
        Ok(superblock)
    }

    /// Reads the superblock; `None` if the disk is blank. Writes nothing.
    pub fn probe(device: &dyn Device) -> Result<Option<Superblock>, OpenError> {
        Superblock::read(device)
    }

    /// Extends a store that is not open to the end of its device, and returns the number of bytes gained. Free space is
    /// stored nowhere, so the write of the superblock is the only step: a crash leaves the former size or the new one.
    pub fn grow(device: &dyn Device) -> Result<u64, OpenError> {
        let mut superblock = Superblock::read(device)?.ok_or(OpenError::NotFormatted)?;
        let bytes = device.len()? / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        // Another part follows the others.
        let gained = if superblock.part.is_last() { bytes.saturating_sub(superblock.device_bytes) } else { 0 };
        if gained > 0 {
            superblock.check_writable()?;
            Chunks::check_format(device, superblock.chunks)?;
            (superblock.device_bytes, superblock.chunks.end) = (bytes, bytes);
            superblock.generation += 1;
            superblock.write(device)?;
        }
        Ok(gained)
    }

    /// Raises the boot epoch durably, rebuilds every group's log, and makes its tail durable.
    pub fn open(device: &dyn Device) -> Result<(Store, Vec<RecoveredGroup>), OpenError> {
        Self::open_with(device, Limits::default(), 0)
    }

    /// As `open`, with limits of memory use, which do not change what is read or written, and with the lowest boot
    /// epoch to use.
    pub fn open_with(
        device: &dyn Device,
        limits: Limits,
        boot_epoch_min: u64,
    ) -> Result<(Store, Vec<RecoveredGroup>), OpenError> {
        let mut superblock = Superblock::read(device)?.ok_or(OpenError::NotFormatted)?;
        superblock.check_writable()?;
        Chunks::check_format(device, superblock.chunks)?;
        superblock.clean = false;
        superblock.boot_epoch = (superblock.boot_epoch + 1).max(boot_epoch_min.min(COUNT_MAX));
        superblock.generation += 1;
        superblock.write(device)?;
        let notes = Notes::open(device, superblock.disk)?;

        let (mut chunks, checkpointed) = Chunks::open(device, superblock.chunks, OpIds::chunks(), limits)?;
        let bases: Vec<GroupBase> = checkpointed.iter().map(base_of).collect();
        let (mut wal, logs) = Wal::open(device, &superblock, &bases, &mut chunks)?;
        let mut groups = Vec::with_capacity(checkpointed.len());
        for (checkpointed, log) in checkpointed.into_iter().zip(logs) {
            let placed: BTreeMap<u64, &Vec<Extent>> =
                log.placed.iter().map(|(index, placed)| (*index, placed)).collect();
            for record in log.records.iter().filter(|record| record.index > checkpointed.index) {
                let placed = placed.get(&record.index).map_or(&[][..], |placed| placed);
                chunks.reserve_recovered(checkpointed.group, record, placed);
                chunks.assign_slots(checkpointed.group, record.index, placed);
            }
            if checkpointed.damage.is_some() {
                // No checkpoint will ever release the records of a damaged group, and without a checkpoint they are
                // useless.
                wal.remove_group(checkpointed.group);
            }
            groups.push(recovered(checkpointed, log));
        }
        chunks.finish_open(device)?;
        let store = Store {
            superblock,
            wal,
            chunks,
            checkpoints: BTreeMap::new(),
            checkpoints_requested: BTreeSet::new(),
            truncated: VecDeque::new(),
            orphans: VecDeque::new(),
            idle_op: None,
            below: RefusedWrites::default(),
            retries: Vec::new(),
            notes,
            events: Vec::new(),
            inner_events: Vec::new(),
            placed: Vec::new(),
            failed: false,
        };
        Ok((store, groups))
    }

    /// Marks the disk as closed in order. Appends that are not flushed are lost, as in a crash.
    pub fn close(mut self, device: &dyn Device) -> io::Result<()> {
        if !self.failed {
            self.superblock.clean = true;
            self.superblock.generation += 1;
            self.superblock.write(device)?;
        }
        Ok(())
    }
}

/// What the WAL has to know of a group's checkpoint.
pub(crate) fn base_of(checkpointed: &CheckpointedGroup) -> GroupBase {
    GroupBase {
        group: checkpointed.group,
        replica: checkpointed.replica,
        index: checkpointed.index,
        wal_sequence: checkpointed.wal_sequence,
    }
}

fn recovered(checkpointed: CheckpointedGroup, log: RecoveredLog) -> RecoveredGroup {
    RecoveredGroup {
        group: checkpointed.group,
        replica: checkpointed.replica,
        checkpoint_index: checkpointed.index,
        checkpoint: checkpointed.state,
        committed_to: checkpointed.write_back_to,
        installing: checkpointed.installing,
        hard_state: log.hard_state,
        records: log.records,
        stranded: log.stranded,
        // Without its checkpoint the log is useless, whether it is whole or not.
        damage: checkpointed.damage.or(log.damage),
        ended_at: log.ended_at,
        doubtful: log.doubtful,
    }
}
