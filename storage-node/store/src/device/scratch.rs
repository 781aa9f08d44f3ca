//! [`ScratchDevice`]: lets a store recover from a disk that must not be changed.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError};

use crate::device::{BLOCK_BYTES, Device, check_range};

/// Reads from another device, and keeps all writes in memory.
pub struct ScratchDevice<'a> {
    below: &'a dyn Device,
    /// Blocks by their offset.
    written: Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl<'a> ScratchDevice<'a> {
    pub fn over(below: &'a dyn Device) -> ScratchDevice<'a> {
        ScratchDevice { below, written: Mutex::default() }
    }
}

impl Device for ScratchDevice<'_> {
    fn len(&self) -> io::Result<u64> {
        self.below.len()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        check_range(offset, buffer.len(), self.len()?)?;
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let blocks = written.range(offset..offset + buffer.len() as u64);
        // A bad sector is readable once it is written.
        if blocks.clone().count() * BLOCK_BYTES < buffer.len() {
            self.below.read_at(offset, buffer)?;
        }
        for (at, block) in blocks {
            buffer[(at - offset) as usize..][..BLOCK_BYTES].copy_from_slice(block);
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        check_range(offset, data.len(), self.len()?)?;
        let blocks = (offset..).step_by(BLOCK_BYTES).zip(data.chunks(BLOCK_BYTES).map(<[u8]>::to_vec));
        self.written.lock().unwrap_or_else(PoisonError::into_inner).extend(blocks);
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}
