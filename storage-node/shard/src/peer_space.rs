//! [`PeerSpace`]: what the disk of another shard has left, and how much of it the leaders here have used since.
//!
//! An entry for which a quorum has no space blocks the log behind it, also the deletions that would free space. So
//! leaders do not propose it. They slow down as a disk fills, because its figures are a heartbeat old.

use holdfast_storage_node_store::group::{SpaceAvailable, SpaceLeft};
use holdfast_wire_protocol::peer::DiskReport;

/// Between two heartbeats, a shard uses this fraction of what was left. The rest is for the leaders on other shards, and
/// for entries that were still on their way.
const SHARE: u64 = 4;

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
