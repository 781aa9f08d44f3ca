//! What the command line and the console show of a cluster: typed views of the API's messages, and the sizes that people
//! type into both.
//!
//! A view is what `--json` prints. Its keys and words are public, so none is renamed or removed.

#![forbid(unsafe_code)]

mod balance;
mod health;
mod mirror;
mod node;
pub mod outage;
pub mod quantity;
mod reason;
pub mod service;
mod snapshot;
mod volume;
mod words;

pub use balance::{BalancePlan, BalanceSettings, DiskFill, Move};
pub use health::{DiskHealth, Repair};
pub use mirror::Mirror;
pub use node::{Device, Disk, Node};
pub use reason::Reason;
pub use snapshot::Snapshot;
pub use volume::{Attachment, Encryption, Limits, Policy, Rebuild, Replica, Volume};
pub use words::{
    Access, BalanceMode, DiskLife, MoveState, NodeState, RebuildPhase, ReplicaCondition, ReplicaRole, VolumeHealth,
    VolumeState,
};
