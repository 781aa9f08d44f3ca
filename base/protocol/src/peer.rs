//! The messages between two storage nodes.

pub mod disks;
mod encoding;
pub mod kind;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use holdfast_types::id::{DiskId, GroupId, ReplicaId};
use holdfast_types::support::SupportEpoch;

/// From this version on, nodes report their disks' lives to each other, and remember them.
pub const DISK_LIVES_VERSION: u16 = 3;
/// From this version on, heartbeats have a [`DiskReport`].
pub const DISK_REPORT_VERSION: u16 = 9;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// Sent every 100 ms per node pair and direction. `boot` is the sender's boot epoch. `disk_stalled`: the sender's
    /// disk hangs; the receiver then suspects the leaders on it. `disk_full`: the sender has no space for another write
    /// of maximum size, so no leader hands over to it because of a full disk.
    Heartbeat { sequence: u64, boot: u64, disk_stalled: bool, disk_full: bool, disk: Option<DiskReport> },
    /// The receiver of the heartbeat supports its sender in this epoch until one lease after receipt. `sequence` and
    /// `boot` are copied from the heartbeat: a reply to an earlier life of its sender proves nothing.
    HeartbeatReply { sequence: u64, boot: u64, support: SupportEpoch },
    /// A consensus message, encoded by the replica layer: `meta` is its header, `payload` the data of its entries.
    Raft { group: GroupId, from: ReplicaId, to: ReplicaId, meta: Bytes, payload: Bytes },
    /// An intent of the metadata plane, or the answer to one; encoded by `metadata`, idempotent.
    Control { body: Bytes },
    /// Rebuild traffic, encoded by the replica layer.
    Delta { group: GroupId, from: ReplicaId, to: ReplicaId, meta: Bytes, payload: Bytes },
    /// Asks the receiver for its copy of slot `slot`, or of that slot in the snapshot with this log index. The sender
    /// has lost some of its blocks.
    RepairRequest { group: GroupId, from: ReplicaId, to: ReplicaId, snapshot: Option<u64>, slot: u64 },
    /// The answer; `copy` is `None` if this replica cannot answer now.
    RepairReply {
        group: GroupId,
        from: ReplicaId,
        to: ReplicaId,
        snapshot: Option<u64>,
        slot: u64,
        copy: Option<SlotCopy>,
    },
    /// How far the sender's disk is. `heard`: the sender has handled what the receiver remembers of its disk, and the
    /// receiver must remember this life instead. Otherwise the receiver answers with [`PeerMessage::DiskRemembered`].
    DiskLife { life: DiskLife, heard: bool },
    /// What the sender remembers of the receiver's disk; `None`: nothing. The first message on every connection, and
    /// the answer to a [`PeerMessage::DiskLife`] without `heard`.
    DiskRemembered { life: Option<DiskLife> },
}

/// How long the operations of a disk have lately taken, including those in flight, and how much space it has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// A write or a flush.
    pub write_ms: u32,
    pub read_ms: u32,
    /// The disk has needed long for its reads, for seconds in a row.
    pub reads_slowly: bool,
    /// The blocks that new data may take.
    pub free_blocks: u32,
    /// The blocks that are promised to no volume; the highest number if the disk keeps no promises.
    pub spare_blocks: u32,
    /// These are too few for the longest write, and nothing is under way that may free more.
    pub lacks_spare: bool,
}

/// How far a disk was in one life, which lasts from one start of its node to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLife {
    pub disk: DiskId,
    /// Random, so it differs in each life; never zero.
    pub life: u64,
    /// The boot epoch. Two lives have the same one if the disk was set back in between.
    pub boot: u64,
    /// Every batch of the disk's log up to this sequence number is durable.
    pub flushed: u64,
}

/// A replica's copy of a slot after all entries up to `index`, and none above it. Bit i stands for block i.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotCopy {
    pub index: u64,
    /// Blocks that contain data; the others are zero, unless they are bad.
    pub present: u16,
    /// Blocks that this replica cannot read either.
    pub bad: u16,
    /// The blocks that are present and not bad, in order.
    pub data: Bytes,
}
