//! Whether a device is empty, and the claim with which one of several hosts that see it wins the right to format it.
//!
//! An exclusive open holds on one host only. So a node writes its identifier to the last block, waits for longer than
//! another node takes from its check to its own write, and formats only if the identifier is still there. It then
//! confirms the claim in the block before, which a late claim of another node does not overwrite. Both are
//! erased once the superblock guards the device. After a crash, the device is empty for that node, and for no other.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device};
use holdfast_storage_node_store::ops::AlignedBuffer;
use holdfast_types::block::is_zero;
use holdfast_types::id::NodeId;

/// A device is empty if this much is zero at both of its ends. RAID members, ZFS and GPT have labels at the end.
const EDGE_BYTES: usize = 1 << 20;
/// A claim that takes longer than this from its check to its write may have displaced one that was confirmed.
const WRITE_WITHIN: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 5;

/// Whether the device has nothing at its ends but a claim of this node.
pub(crate) fn is_blank(device: &dyn Device, node: NodeId) -> io::Result<bool> {
    let mut edge = AlignedBuffer::zeroed(EDGE_BYTES);
    // The end comes first: a claim is erased after the superblock is written.
    device.read_at(device.len()?.saturating_sub(EDGE_BYTES as u64), &mut edge)?;
    let (before, claims) = edge.split_at(EDGE_BYTES - 2 * BLOCK_BYTES);
    if !is_zero(before) || !claims.chunks(BLOCK_BYTES).all(|claim| is_zero(claim) || claim == &block(node)[..]) {
        return Ok(false);
    }
    device.read_at(0, &mut edge)?;
    Ok(is_zero(&edge))
}

/// Calls `format`, which must write a superblock, unless the device has data or another node claims it too.
pub(crate) fn while_claimed<T>(device: &dyn Device, node: NodeId, format: impl FnOnce() -> Result<T>) -> Result<T> {
    claim(device, node)?;
    let formatted = format()?;
    write_end(device, 2, &AlignedBuffer::zeroed(2 * BLOCK_BYTES))?;
    Ok(formatted)
}

fn claim(device: &dyn Device, node: NodeId) -> Result<()> {
    let lost = "the device has data, or another storage node has claimed it: give each device to one node only";
    let (own, mut found) = (block(node), AlignedBuffer::zeroed(BLOCK_BYTES));
    for _ in 0..ATTEMPTS_MAX {
        let begun = Instant::now();
        ensure!(is_blank(device, node)?, lost);
        write_end(device, 1, &own)?;
        // A node that was displaced by a slow claim may be formatting. The wait lets it confirm, and the next check sees that.
        let is_slow = begun.elapsed() > WRITE_WITHIN;
        std::thread::sleep(if is_slow { 20 * WRITE_WITHIN } else { 2 * WRITE_WITHIN });
        device.read_at(device.len()? - BLOCK_BYTES as u64, &mut found)?;
        ensure!(is_blank(device, node)?, lost);
        if found[..] == own[..] {
            write_end(device, 2, &own)?;
            return Ok(());
        }
    }
    bail!("the device does not keep what is written to it")
}

fn write_end(device: &dyn Device, blocks_before_end: u64, data: &AlignedBuffer) -> io::Result<()> {
    device.write_at(device.len()? - blocks_before_end * BLOCK_BYTES as u64, data)?;
    device.flush()
}

fn block(node: NodeId) -> AlignedBuffer {
    let (text, mut block) = (format!("holdfast claim 1 {node}\n"), AlignedBuffer::zeroed(BLOCK_BYTES));
    block[..text.len()].copy_from_slice(text.as_bytes());
    block
}

#[cfg(test)]
mod tests {
    use holdfast_storage_node_disk::file::FileDevice;

    use super::*;

    #[test]
    fn of_two_nodes_that_see_one_device_at_most_one_formats_it() {
        for delay in [0, 700, 1500].map(Duration::from_millis) {
            let directory = tempfile::tempdir().unwrap();
            let device = FileDevice::create(&directory.path().join("disk"), 4 << 20).unwrap();
            let attempt = |byte, delay| {
                std::thread::sleep(delay);
                let node = NodeId::from_bytes([byte; 16]).unwrap();
                // Formatting takes a while, and writes the superblock last.
                let format = || {
                    std::thread::sleep(Duration::from_secs(1));
                    Ok(device.write_at(0, &block(node))?)
                };
                while_claimed(&device, node, format).is_ok()
            };
            let winners = std::thread::scope(|scope| {
                let other = scope.spawn(|| attempt(2, delay));
                usize::from(attempt(1, Duration::ZERO)) + usize::from(other.join().unwrap())
            });
            assert_eq!(winners, 1, "{delay:?}");
        }
    }

    #[test]
    fn a_claim_that_lands_while_another_node_formats_does_not_make_the_device_empty() {
        let directory = tempfile::tempdir().unwrap();
        let device = FileDevice::create(&directory.path().join("disk"), 4 << 20).unwrap();
        let [first, late] = [1, 2].map(|byte| NodeId::from_bytes([byte; 16]).unwrap());
        claim(&device, first).unwrap();
        assert!(is_blank(&device, first).unwrap());
        write_end(&device, 1, &block(late)).unwrap();
        assert!(!is_blank(&device, late).unwrap());
    }

    #[test]
    fn a_device_with_a_label_at_its_end_is_not_formatted() {
        let directory = tempfile::tempdir().unwrap();
        let device = FileDevice::create(&directory.path().join("disk"), 4 << 20).unwrap();
        let mut label = AlignedBuffer::zeroed(BLOCK_BYTES);
        label[..4].copy_from_slice(b"RAID");
        write_end(&device, 16, &label).unwrap();
        assert!(while_claimed(&device, NodeId::from_bytes([1; 16]).unwrap(), || Ok(())).is_err());
    }
}
