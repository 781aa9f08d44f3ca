//! A disk as this crate sees it: bytes at offsets, and a flush.
//!
//! `Device` is the blocking interface. `format`, `open` and the offline tools use it, and drivers may perform the
//! run-time operations of [`crate::ops`] with it. It promises only what disks promise: a write is durable once a later
//! `flush` has returned. Before that, any part of it, in units of [`SECTOR_BYTES`], may or may not survive a crash.
//!
//! This crate has only the disk in memory. Files and block devices, and everything that waits, are in `holdfast-storage-node-disk`.

pub mod memory;
pub mod scratch;

use std::io;

/// Alignment of every offset, length and buffer in memory.
pub const BLOCK_BYTES: usize = 4096;
/// A disk writes a sector atomically: a torn write is torn between two sectors, never within one.
pub const SECTOR_BYTES: usize = 512;

/// One disk, or a file that is used as one.
#[allow(clippy::len_without_is_empty, reason = "an empty device is refused by its size, so is_empty has no user")]
pub trait Device: Send + Sync {
    /// The size of the device in bytes; constant while it is open.
    fn len(&self) -> io::Result<u64>;
    /// Fills the whole buffer or fails, with an error of [`gone`] if the device has disappeared. Bytes that were never
    /// written have any value.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes everything or fails. After a failure the content of the range is undefined.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// When it returns `Ok`, every write that returned before the call is durable.
    fn flush(&self) -> io::Result<()>;
    /// When it returns `Ok`, this write is durable; it promises nothing about other writes.
    fn write_durable_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_at(offset, data)?;
        self.flush().map_err(failed_flush)
    }
}

/// The error of a durable write whose flush failed. It never has a kind that [`is_out_of_space`] accepts: the write was not
/// refused for lack of space, whatever the reason of the flush.
pub fn failed_flush(error: io::Error) -> io::Error {
    io::Error::other(error)
}

/// The error of a read from a device that has disappeared.
pub fn gone(error: io::Error) -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, error)
}

/// Whether a read failed because the device has disappeared. Its blocks are then not damaged, and nothing may be
/// concluded from what could not be read.
pub fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotConnected
}

/// Whether a write was refused because the file system below the disk is full, or the quota of the file's owner is used
/// up.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Bytes `[start, end)` of a device; both are multiples of [`BLOCK_BYTES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Region {
    pub start: u64,
    pub end: u64,
}

impl Region {
    /// # Panics
    /// If a bound is not aligned or the region ends before it starts.
    pub const fn new(start: u64, end: u64) -> Region {
        assert!(start <= end && start.is_multiple_of(BLOCK_BYTES as u64) && end.is_multiple_of(BLOCK_BYTES as u64));
        Region { start, end }
    }

    pub const fn bytes(self) -> u64 {
        self.end - self.start
    }
}

/// Refuses ranges that no [`Device`] accepts: those beyond its end, and those with an unaligned offset or length.
pub fn check_range(offset: u64, length: usize, device_bytes: u64) -> io::Result<()> {
    if !offset.is_multiple_of(BLOCK_BYTES as u64) || !length.is_multiple_of(BLOCK_BYTES) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("unaligned range {offset}+{length}")));
    }
    match offset.checked_add(length as u64) {
        Some(end) if end <= device_bytes => Ok(()),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("range {offset}+{length} ends beyond the device of {device_bytes} bytes"),
        )),
    }
}
