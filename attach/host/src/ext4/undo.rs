//! Changes blocks of an ext4 file system so that all of the change remains after a crash, or none of it.
//!
//! Each step is durable before the next, and only the write of one sector has to be atomic:
//!
//! 1. A header names a range of zeroes for the log. It is in the boot area, which ext4 does not use.
//! 2. The magic number of ext4 is replaced by `HU`. The header counts only while that is so. No kernel mounts the file
//!    system meanwhile, so nothing can make the log outdated.
//! 3. The log gets the former content of the blocks.
//! 4. The header says that the blocks are changing.
//! 5. They change. A recovery copies the log back instead.
//! 6. The header says that they are not changing any more.
//! 7. The log becomes zeroes again, since its range may belong to a file.
//! 8. The magic number returns, and then the header becomes zeroes.
//!
//! The header is at byte 992 of the device. Numbers are little-endian.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | `HFUNDO01` |
//! | 8 | 8 | offset of the log on the device, in bytes |
//! | 16 | 4 | number of its entries; each is the offset of a block (8 bytes) and its content (4096) |
//! | 20 | 4 | CRC-32C of the log |
//! | 24 | 2 | the magic number to restore |
//! | 26 | 2 | 1 while the blocks are changing, else 0 |
//! | 28 | 4 | CRC-32C of the bytes before |

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use bytes::{Buf as _, BufMut as _};

pub(super) const BLOCK_BYTES: usize = 4096;
/// 128 MiB, which are in memory twice. That is twice the largest journal of a share.
pub(super) const CHANGED_BLOCKS_MAX: usize = 32_768;
const ENTRY_BYTES: usize = 8 + BLOCK_BYTES;
const HEADER_AT: usize = 992;
const HEADER_BYTES: usize = 32;
const NAME: [u8; 8] = *b"HFUNDO01";
/// `s_magic` of the superblock.
const MAGIC_AT: usize = 1080;
const MARK: [u8; 2] = *b"HU";
/// Places at which a range of zeroes is sought. Most others cost one read.
const PLACES_MAX: u64 = 16_384;

const _: () = assert!(HEADER_AT + HEADER_BYTES == 1024);

/// The new content of blocks, by their offsets in bytes.
pub(super) type Changes = BTreeMap<u64, Vec<u8>>;

/// A device, or its simulated twin.
pub(super) trait Medium {
    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>>;
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    fn flush(&self) -> io::Result<()>;

    fn write_durably(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(at, bytes)?;
        self.flush()
    }
}

struct Header {
    log_at: u64,
    entries: usize,
    log_checksum: u32,
    magic: [u8; 2],
    is_changing: bool,
}

impl Medium for File {
    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn flush(&self) -> io::Result<()> {
        self.sync_data()
    }
}

impl Header {
    /// `None` unless the first block of a device has a header that counts.
    fn decode(first_block: &[u8]) -> Option<Header> {
        let bytes = &first_block[HEADER_AT..][..HEADER_BYTES];
        let mut fields = bytes.strip_prefix(&NAME)?;
        let header = Header {
            log_at: fields.get_u64_le(),
            entries: fields.get_u32_le() as usize,
            log_checksum: fields.get_u32_le(),
            magic: fields.get_u16_le().to_le_bytes(),
            is_changing: fields.get_u16_le() == 1,
        };
        let is_valid = header.encode() == bytes && header.entries <= CHANGED_BLOCKS_MAX;
        (is_valid && magic_of(first_block) == MARK).then_some(header)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = NAME.to_vec();
        bytes.put_u64_le(self.log_at);
        bytes.put_u32_le(self.entries as u32);
        bytes.put_u32_le(self.log_checksum);
        bytes.put_slice(&self.magic);
        bytes.put_u16_le(self.is_changing.into());
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    fn store(&self, device: &impl Medium) -> io::Result<()> {
        device.write_durably(HEADER_AT as u64, &self.encode())
    }

    /// Steps 5 to 8.
    fn finish<'a>(mut self, device: &impl Medium, blocks: impl Iterator<Item = (u64, &'a [u8])>) -> io::Result<()> {
        for (at, block) in blocks {
            if at != 0 {
                device.write(at, block)?;
                continue;
            }
            let mut marked = block.to_vec();
            marked[HEADER_AT..][..HEADER_BYTES].copy_from_slice(&self.encode());
            marked[MAGIC_AT..][..MARK.len()].copy_from_slice(&MARK);
            device.write(0, &marked)?;
            self.magic = magic_of(block);
        }
        device.flush()?;
        self.is_changing = false;
        self.store(device)?;
        device.write_durably(self.log_at, &vec![0; self.entries * ENTRY_BYTES])?;
        device.write_durably(MAGIC_AT as u64, &self.magic)?;
        device.write_durably(HEADER_AT as u64, &[0; HEADER_BYTES])
    }
}

/// Returns false, and changes nothing, if there is no place for the log.
pub(super) fn apply(device: &impl Medium, size_bytes: u64, changes: &Changes) -> io::Result<bool> {
    assert!(changes.len() <= CHANGED_BLOCKS_MAX);
    if changes.is_empty() {
        return Ok(true);
    }
    let Some(log_at) = find_zeroes(device, size_bytes, changes)? else { return Ok(false) };
    let mut log = Vec::with_capacity(changes.len() * ENTRY_BYTES);
    for at in changes.keys() {
        log.put_u64_le(*at);
        log.put_slice(&device.read(*at, BLOCK_BYTES)?);
    }
    let magic = magic_of(&device.read(0, BLOCK_BYTES)?);
    let log_checksum = crc32c::crc32c(&log);
    let mut header = Header { log_at, entries: changes.len(), log_checksum, magic, is_changing: false };
    header.store(device)?;
    device.write_durably(MAGIC_AT as u64, &MARK)?;
    device.write_durably(log_at, &log)?;
    drop(log);
    header.is_changing = true;
    header.store(device)?;
    header.finish(device, changes.iter().map(|(at, block)| (*at, block.as_slice())))?;
    Ok(true)
}

pub(super) fn is_interrupted(device: &impl Medium) -> io::Result<bool> {
    Ok(Header::decode(&device.read(0, BLOCK_BYTES)?).is_some())
}

/// Undoes an interrupted change, unless all its blocks were written. It may be interrupted itself.
pub(super) fn roll_back(device: &impl Medium) -> io::Result<()> {
    let Some(header) = Header::decode(&device.read(0, BLOCK_BYTES)?) else { return Ok(()) };
    if !header.is_changing {
        return header.finish(device, std::iter::empty());
    }
    let log = device.read(header.log_at, header.entries * ENTRY_BYTES)?;
    if crc32c::crc32c(&log) != header.log_checksum {
        return Err(io::Error::other("its undo log was overwritten: restore a snapshot or a backup"));
    }
    header.finish(device, log.chunks(ENTRY_BYTES).map(|mut entry| (entry.get_u64_le(), entry)))
}

/// Begins at the end of the device, which is empty after a growth. The first block is never taken.
fn find_zeroes(device: &impl Medium, size_bytes: u64, changes: &Changes) -> io::Result<Option<u64>> {
    let length = (changes.len() * ENTRY_BYTES).next_multiple_of(BLOCK_BYTES) as u64;
    let distance = (size_bytes / PLACES_MAX).next_multiple_of(BLOCK_BYTES as u64).max(length);
    let mut start = size_bytes.saturating_sub(length);
    'places: while start > 0 {
        for at in (start..start + length).step_by(BLOCK_BYTES) {
            if changes.contains_key(&at) || device.read(at, BLOCK_BYTES)? != [0; BLOCK_BYTES] {
                start = start.saturating_sub(distance);
                continue 'places;
            }
        }
        return Ok(Some(start));
    }
    Ok(None)
}

fn magic_of(first_block: &[u8]) -> [u8; 2] {
    [first_block[MAGIC_AT], first_block[MAGIC_AT + 1]]
}

#[cfg(test)]
mod tests;
