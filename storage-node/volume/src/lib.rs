//! The state machine of a volume: attachments, sessions, size, and the effect of each log entry on the blocks.
//!
//! [`Volume`] is replicated: every replica applies the same entries in the same order, and so has the same bytes of
//! state. [`Admission`] exists only on the leader and only in memory: it orders overlapping requests and turns requests
//! in logical blocks into entries of whole physical blocks. Both are synchronous values that the shard calls.
//!
//! Intentionally absent: sockets, devices, terms and votes, clocks, randomness, and the data itself, which is only
//! passed through as reference-counted bytes.

#![forbid(unsafe_code)]

pub mod admission;
pub mod bugs;
mod change;
pub mod command;
pub mod name;
pub mod range;
pub mod volume;
pub mod window;

pub use admission::{Admission, AdmitError, Step, Steps};
pub use command::{Command, DecodeError};
pub use name::Name;
pub use range::ReadRange;
pub use volume::attachments::{self, Access, Attachment};
pub use volume::{Applied, Keeping, Outcome, Snapshot, Volume, VolumeSpec};
pub use window::Window;
