//! The protocol of a backup store: which objects exist, and in which order they are created and deleted.
//!
//! It knows nothing about the content of packs and manifests, and has no I/O, clock or runtime: each function awaits one
//! operation of a [`Store`] after the other, so a simulator can stop it between any two. `docs/internals/backup.md` has
//! the reasons.
//!
//! Invariants, with any number of processes that do not know of each other and end at any moment:
//! 1. No object is overwritten.
//! 2. A run ends once: its manifest and its cancel mark have the same name.
//! 3. A backup that was committed and has no deletion mark has all its packs.
//! 4. A backup with a deletion mark is never listed again.
//! 5. None of this depends on a clock.

#![forbid(unsafe_code)]

pub mod bugs;
mod error;
mod id;
mod line;
mod store;
mod sweep;

pub use error::Error;
pub use id::{BackupId, InvalidId, PackId};
pub use line::{Commit, Deletion, Line, MARK, State, is_data, is_deletion, is_slots, is_sweep};
pub use store::{Created, Listed, Store};
pub use sweep::Swept;
