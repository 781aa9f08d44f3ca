//! One core's worth of storage node: it owns the groups of one disk; events in, effects out.
//!
//! The binary and the simulator run this same code: it has no clock, no socket, no thread, and no randomness except its
//! seed. The event loop passes it events together with the time sampled after them, and carries out the effects that it
//! returns. Not here: policy, because the metadata plane plans, and async runtimes.

#![forbid(unsafe_code)]

mod access;
mod admin;
mod attaching;
pub mod bugs;
mod core;
mod disk_timer;
mod lives;
mod metadata_group;
mod peer_space;
mod recover;
mod shard;
mod state_machines;
pub mod survivor;
mod volume_group;
mod waiting;

pub use access::ClientRole;
pub use admin::{
    AdminError, AdminReply, AdminRequest, AttachVolume, DoubtReport, LastRepair, LogDamageReport, NewOrigin, NewVolume,
    RepairReport, ReplicaReport, ScrubReport, ShardReport, SnapshotReport, Stall, StoredSnapshot, VolumeReport,
};
pub use core::{Changed, ClientId, Effects, NodeAddress, ReplicaNodes, WAITING_BYTES_MAX};
pub use lives::SetBack;
pub use recover::{RestoreCatalogueError, restore_catalogue};
pub use shard::salvage::StoppedDisk;
pub use shard::{Event, INFLIGHT_BYTES_MAX, ScrubOptions, Shard, ShardError, ShardOptions};
pub use volume_group::BEHIND_MAX;
