//! Damages the data on the disk of a node.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::wait::wait_for;

const BLOCK_BYTES: usize = 4096;

impl Cluster {
    /// Overwrites the blocks outside the log that contain these bytes, once there are any.
    pub fn spoil(&self, node: &str, bytes: &[u8]) -> Result<()> {
        let file = File::options().read(true).write(true).open(self.dir().join(node).join("disk"))?;
        let offsets = wait_for("a checkpoint has the bytes", || {
            let mut offsets = Vec::new();
            let mut block = [0; BLOCK_BYTES];
            for offset in chunk_area(&file)?.step_by(BLOCK_BYTES) {
                file.read_exact_at(&mut block, offset)?;
                if block != [0; BLOCK_BYTES] && block.windows(bytes.len()).any(|window| window == bytes) {
                    offsets.push(offset);
                }
            }
            ensure!(!offsets.is_empty(), "no block has them");
            Ok(offsets)
        })?;
        for offset in offsets {
            file.write_all_at(&[0x5a; BLOCK_BYTES], offset)?;
        }
        Ok(file.sync_all()?)
    }
}

/// The offsets of the chunks on a disk, from its superblock.
pub fn chunk_area(disk: &File) -> Result<Range<u64>> {
    let mut fields = [[0; 8]; 2];
    disk.read_exact_at(fields.as_flattened_mut(), 136)?;
    let [start, end] = fields.map(u64::from_le_bytes);
    Ok(start..end)
}
