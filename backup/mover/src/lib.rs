//! Copies snapshots to a backup store and back, and checks what is there.
//!
//! The crate `repository` decides the order of commits and deletions, and `format` the bytes. This one adds the I/O. It
//! knows no cluster: a snapshot is whatever implements [`Snapshot`].
//!
//! Invariants:
//! 1. A manifest is committed only after all its packs are durable.
//! 2. No slot is restored unless it has the hash that the manifest leads to.
//! 3. Data in memory is bounded by constants; only the map of pages and packs grows with the volume.
//! 4. Every operation on the store ends within a time limit.

#![forbid(unsafe_code)]

mod backup;
pub mod bugs;
mod converge;
mod direct;
mod directory;
mod error;
mod failure;
mod location;
mod lock;
mod objects;
mod pace;
mod restore;
mod snapshot;
mod store;
mod verify;

pub use backup::{Copied, Run, back_up};
pub use converge::{Rewritable, Rewrite};
pub use error::Error;
pub use location::{Location, Service};
pub use lock::{Lock, LockMode};
pub use objects::Options;
pub use restore::{OnDamage, Restored, Target, compare, restore};
pub use snapshot::{Ranges, Snapshot};
pub use store::{BackupState, BackupStore, KeyProblem, ListedBackup, Locked, rewind};
pub use verify::{Damage, Depth, Verified, verify};
