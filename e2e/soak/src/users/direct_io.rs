//! Reads and writes one item without the page cache.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use crate::store::ITEM_BYTES;

#[repr(align(4096))]
struct AlignedItem([u8; ITEM_BYTES]);

pub fn read(path: &str, offset: u64) -> io::Result<Vec<u8>> {
    let mut buffer = AlignedItem([0; ITEM_BYTES]);
    File::options().read(true).custom_flags(libc::O_DIRECT).open(path)?.read_exact_at(&mut buffer.0, offset)?;
    Ok(buffer.0.to_vec())
}

/// It does not flush, because a volume promises to need no flush.
pub fn write(device: &str, offset: u64, data: &[u8]) -> io::Result<()> {
    let mut buffer = AlignedItem([0; ITEM_BYTES]);
    buffer.0.copy_from_slice(data);
    File::options().write(true).custom_flags(libc::O_DIRECT).open(device)?.write_all_at(&buffer.0, offset)
}
