//! Takes a failed disk back into use at the next start, when an administrator has asked for it.
//!
//! The failed operation may have lost any write since the last successful flush. None of those was acknowledged, and the
//! store wrote nothing afterwards. So the disk is in the state of one that has lost its power, provided that recovery reads
//! the disk itself, and neither the page cache nor the memory of the former process.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use holdfast_storage_node_disk::file::FileDevice;
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device};
use holdfast_storage_node_store::inspect;
use holdfast_storage_node_store::ops::AlignedBuffer;
use holdfast_types::id::DiskId;

use crate::records::{self, FailedDisk};

/// `directory` is that of the node.
pub(crate) fn request(directory: &Path, number: u8, disk: DiskId) -> Result<()> {
    records::write(&request_path(directory, number), &disk)
}

/// Removes the record of the disk's failure if that was requested and the disk works. A request counts for one start.
pub(crate) fn maybe_revive(directory: &Path, number: u8, file: &FileDevice, device: &dyn Device) -> Result<()> {
    let request = request_path(directory, number);
    let Some(disk) = records::read::<DiskId>(&request)? else { return Ok(()) };
    records::remove(&request)?;
    let record = directory.join(FailedDisk::file(number));
    if records::read::<FailedDisk>(&record)?.is_none_or(|failed| failed.disk != disk) {
        return Ok(());
    }
    if let Err(error) = test(file, device) {
        return records::write(&record, &FailedDisk { disk, reason: format!("{error:#}") });
    }
    tracing::warn!(%disk, "the disk failed before, and is used again on request");
    records::remove(&record)
}

fn test(file: &FileDevice, device: &dyn Device) -> Result<()> {
    file.drop_cache().context("the disk still fails to flush")?;
    // Recovery treats this damage like any other.
    for finding in inspect::check(device)? {
        tracing::warn!(%finding, "the check of a failed disk has found a problem");
    }
    // One of the two copies of the superblock, which every start writes.
    let mut block = AlignedBuffer::zeroed(BLOCK_BYTES);
    device.read_at(0, &mut block).context("the disk still fails to read")?;
    device.write_durable_at(0, &block).context("the disk still fails to write")
}

fn request_path(directory: &Path, number: u8) -> PathBuf {
    directory.join(format!("revive-disk-{number}.json"))
}
