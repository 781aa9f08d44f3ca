//! [`Superblock`]: what ext4 needs before it is used. The fields are those of `struct ext4_super_block` in Linux
//! `fs/ext4/ext4.h`, and little-endian.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::SystemTime;

use crate::file_system::{self, FileSystemError};

const BLOCKS_COUNT_LO: usize = 0x4;
const LOG_BLOCK_SIZE: usize = 0x18;
const MNT_COUNT: usize = 0x34;
const MAX_MNT_COUNT: usize = 0x36;
const STATE: usize = 0x3a;
const LASTCHECK: usize = 0x40;
const CHECKINTERVAL: usize = 0x44;
const FEATURE_INCOMPAT: usize = 0x60;
const BLOCKS_COUNT_HI: usize = 0x150;

const VALID_FS: u16 = 0x1;
const ERROR_FS: u16 = 0x2;
const INCOMPAT_RECOVER: u64 = 0x4;
const INCOMPAT_64BIT: u64 = 0x80;

pub(crate) struct Superblock {
    bytes: [u8; 1024],
    pub device_bytes: u64,
}

impl Superblock {
    /// Also shows the present state of a mounted file system, which keeps its superblock in the cache of the device.
    pub fn of(device: &Path) -> Result<Superblock, FileSystemError> {
        let mut bytes = [0; 1024];
        let read = File::open(device).and_then(|file| file.read_exact_at(&mut bytes, 1024));
        read.map_err(|source| FileSystemError::Io { path: device.to_owned(), source })?;
        Ok(Superblock { bytes, device_bytes: file_system::size(device)? })
    }

    pub fn has_errors(&self) -> bool {
        self.short(STATE) & ERROR_FS != 0
    }

    /// It has errors, was in use without a journal, or is due by the settings of `tune2fs`.
    pub fn needs_check(&self) -> bool {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let interval = self.long(CHECKINTERVAL);
        let is_due_by_time = interval > 0 && now >= self.long(LASTCHECK) + interval;
        let mounts_max = self.short(MAX_MNT_COUNT);
        let is_due_by_mounts = mounts_max.cast_signed() > 0 && self.short(MNT_COUNT) >= mounts_max;
        self.has_errors() || self.short(STATE) & VALID_FS == 0 || is_due_by_time || is_due_by_mounts
    }

    pub fn needs_replay(&self) -> bool {
        self.long(FEATURE_INCOMPAT) & INCOMPAT_RECOVER != 0
    }

    pub fn needs_growth(&self) -> bool {
        file_system::ext4_lacks(self.size_bytes(), self.device_bytes)
    }

    pub fn size_bytes(&self) -> u64 {
        let high = if self.long(FEATURE_INCOMPAT) & INCOMPAT_64BIT == 0 { 0 } else { self.long(BLOCKS_COUNT_HI) };
        let blocks = (high << 32) | self.long(BLOCKS_COUNT_LO);
        // A valid block has at most 64 KiB.
        blocks.saturating_mul(1024 << self.long(LOG_BLOCK_SIZE).min(6))
    }

    fn short(&self, at: usize) -> u16 {
        u16::from_le_bytes([self.bytes[at], self.bytes[at + 1]])
    }

    fn long(&self, at: usize) -> u64 {
        u64::from(self.short(at)) | (u64::from(self.short(at + 2)) << 16)
    }
}
