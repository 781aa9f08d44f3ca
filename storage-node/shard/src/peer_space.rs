//! [`PeerSpace`]: what the disk of another shard has left, and how much of it the leaders here have used since.
//!
//! An entry for which a quorum has no space blocks the log behind it, also the deletions that would free space. So
//! leaders do not propose it. They slow down as a disk fills, because its figures are a heartbeat old.
//!
//! A short write reserves twenty times its length, so that alone would limit a disk to 32 writes a second for each free MiB.
//! A follower therefore sends its next heartbeat early when most of the share has arrived: see [`SentReport`].

use holdfast_storage_node_consensus::{Body, Message, MessageBody};
use holdfast_storage_node_replica::LogCommand;
use holdfast_storage_node_store::chunk::Need;
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_storage_node_store::group::{Footprint, SpaceAvailable, SpaceLeft};
use holdfast_wire_protocol::peer::DiskReport;

/// Between two heartbeats, a shard uses this fraction of what was left. The rest is for the leaders on other shards, and
/// for entries that were still on their way.
const SHARE: u64 = 4;
/// With less space no report is early, so the entries on their way arrive before the disk is full. It is 128 MiB.
const EARLY_REPORT_BLOCKS_MIN: u32 = (128 << 20) / BLOCK_BYTES as u32;

pub(crate) struct PeerSpace {
    /// For any data.
    pub(crate) free: Credit,
    /// For volumes that take more than their size because of their snapshots.
    pub(crate) spare: Credit,
}

pub(crate) struct Credit {
    reported: SpaceLeft,
    used_blocks: u64,
}

/// The last report of this disk to another shard.
pub(crate) struct SentReport {
    /// `None`: the next one waits for the regular heartbeat.
    blocks_until_next: Option<u64>,
}

impl PeerSpace {
    pub(crate) fn new(report: DiskReport, is_full: bool) -> PeerSpace {
        let credit = |blocks: u32, is_used_up: bool| Credit {
            reported: SpaceLeft { blocks: blocks.into(), may_grow: !is_used_up },
            used_blocks: 0,
        };
        PeerSpace { free: credit(report.free_blocks, is_full), spare: credit(report.spare_blocks, report.lacks_spare) }
    }
}

impl Credit {
    pub(crate) fn is_used_up(&self) -> bool {
        !self.reported.may_grow
    }

    pub(crate) fn reported_blocks(&self) -> u64 {
        self.reported.blocks
    }

    pub(crate) fn space_for(&self, blocks: u64) -> SpaceAvailable {
        let exceeds_share = self.used_blocks > 0 && self.used_blocks + blocks > self.reported.blocks / SHARE;
        match self.reported.space_for(blocks) {
            SpaceAvailable::Now if exceeds_share => SpaceAvailable::Later,
            space => space,
        }
    }

    pub(crate) fn take(&mut self, blocks: u64) {
        self.used_blocks += blocks;
    }
}

impl SentReport {
    pub(crate) fn new(report: DiskReport) -> SentReport {
        let is_ample = |blocks: &u32| *blocks >= EARLY_REPORT_BLOCKS_MIN;
        // Most volumes need no spare space, and some disks have none.
        let spare_blocks = Some(report.spare_blocks).filter(is_ample).unwrap_or(u32::MAX);
        let blocks = Some(report.free_blocks.min(spare_blocks)).filter(is_ample);
        SentReport { blocks_until_next: blocks.map(|blocks| u64::from(blocks) / SHARE * 3 / 4) }
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.blocks_until_next == Some(0)
    }

    pub(crate) fn on_message(&mut self, message: &Message<LogCommand>) {
        let MessageBody::Append { entries, .. } = &message.body else { return };
        let Some(blocks) = &mut self.blocks_until_next else { return };
        for entry in entries {
            if let Body::Command(command) = &entry.body {
                let need = Need::of(command.payload.len().div_ceil(BLOCK_BYTES) as u64, Footprint::Payload);
                *blocks = blocks.saturating_sub(need.blocks);
            }
        }
    }
}
