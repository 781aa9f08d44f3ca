//! Compares files or devices block by block, and copies a device by writing only the blocks that differ.
//!
//! So a second copy writes only what has changed, and what is zero on both sides takes no space. `dd conv=sparse` would
//! instead leave old data where the source has become zero.

use std::fs::{File, OpenOptions};
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use holdfast_types::units::format_size;
use rustix::fs::{Advice, fadvise, ioctl_blksszget, seek};
use rustix::io::Errno;

use super::SOURCE_CHANGES;
use super::progress::{Reporter, Stage};

const READ_BYTES: u64 = 1 << 20;
/// The slot of a volume, which is the unit in which it takes space.
const BLOCK_BYTES: usize = 64 << 10;
/// The end of a master boot record, which a GUID partition table has too.
const PARTITION_SIGNATURE: [u8; 2] = [0x55, 0xaa];
const PARTITION_SIGNATURE_AT: u64 = 510;

pub fn copy_device(source: &Path, target: &Path, is_last: bool, reporter: &mut Reporter<'_>) -> Result<()> {
    let mut source = File::open(source).context("open the source")?;
    let mut target = OpenOptions::new().read(true).write(true).open(target).context("open the target")?;
    let length = source.seek(SeekFrom::End(0))?;
    ensure!(
        target.seek(SeekFrom::End(0))? >= length,
        "the new volume is smaller than the {} of the source; run the command again with a larger --size",
        format_size(length)
    );
    check_sectors(&source, &target)?;
    reporter.begin(Stage::Copying, length);
    let write = |offset, block: &[u8]| target.write_all_at(block, offset).context("write to the target");
    for_each_difference(&source, &target, length, reporter, write)?;
    target.sync_all().context("flush the target")?;
    if is_last {
        reporter.begin(Stage::Verifying, length);
        ensure!(are_equal(&source, &target, length, reporter)?, SOURCE_CHANGES);
    }
    Ok(())
}

/// Larger sectors refuse the application's short writes, and a partition table counts in sectors.
fn check_sectors(source: &File, target: &File) -> Result<()> {
    // A regular file has no sectors.
    let Ok(source_bytes) = ioctl_blksszget(source) else { return Ok(()) };
    let Ok(target_bytes) = ioctl_blksszget(target) else { return Ok(()) };
    let mut signature = [0; 2];
    source.read_exact_at(&mut signature, PARTITION_SIGNATURE_AT).context("read the source")?;
    ensure!(
        target_bytes == source_bytes || target_bytes < source_bytes && signature != PARTITION_SIGNATURE,
        "the source has sectors of {source_bytes} bytes and the new volume of {target_bytes}; migrate to a class with \
         the same size, which for Holdfast is its parameter holdfast.dev/logicalBlockSize"
    );
    Ok(())
}

/// Whether their first `length` bytes are equal.
pub fn are_equal(source: &File, target: &File, length: u64, reporter: &mut Reporter<'_>) -> Result<bool> {
    let mut are_equal = true;
    for_each_difference(source, target, length, reporter, |_, _| {
        are_equal = false;
        Ok(())
    })?;
    Ok(are_equal)
}

/// Calls `on_difference` with the offset and the bytes of the source. It reads what is stored, not what is cached.
fn for_each_difference(
    source: &File,
    target: &File,
    length: u64,
    reporter: &mut Reporter<'_>,
    mut on_difference: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<()> {
    for file in [source, target] {
        fadvise(file, 0, None, Advice::DontNeed).context("drop cached pages")?;
    }
    let mut source_bytes = Vec::new();
    let mut target_bytes = Vec::new();
    let mut offset = 0;
    while offset < length {
        let start = next_data(source, offset).min(next_data(target, offset)).min(length);
        let end = length.min(start + READ_BYTES);
        for (file, bytes, name) in [(source, &mut source_bytes, "source"), (target, &mut target_bytes, "target")] {
            bytes.resize((end - start) as usize, 0);
            file.read_exact_at(bytes, start).with_context(|| format!("read the {name} at byte {start}"))?;
        }
        let blocks = source_bytes.chunks(BLOCK_BYTES).zip(target_bytes.chunks(BLOCK_BYTES));
        for (block_offset, (source_block, target_block)) in (start..).step_by(BLOCK_BYTES).zip(blocks) {
            if source_block != target_block {
                on_difference(block_offset, source_block)?;
            }
        }
        reporter.advance(end - offset);
        offset = end;
    }
    Ok(())
}

/// Devices and some file systems report no holes.
fn next_data(file: &File, offset: u64) -> u64 {
    match seek(file, rustix::fs::SeekFrom::Data(offset)) {
        Ok(data_offset) => data_offset,
        Err(Errno::NXIO) => u64::MAX,
        Err(_) => offset,
    }
}
