//! The bytes of the objects in a backup store, as `docs/internals/formats/backup.md` draws them.
//!
//! It performs no I/O, and takes only random numbers from the system.
//!
//! Invariants:
//! 1. No key seals two messages with one nonce: each pack and manifest has a key of its own, derived from a random salt.
//! 2. Everything that is sealed is bound to its store, its object and its position there.
//! 3. Nothing is decoded before it is authenticated, except headers and lengths, which are checked against limits.

#![forbid(unsafe_code)]

mod error;
mod key;
mod manifest;
mod pack;
mod record;
mod table;
mod wire;

pub use error::FormatError;
pub use key::{MasterKey, StoreId};
pub use manifest::{Claim, Manifest, SUMMARY_PREFIX_BYTES, Summary, Usage};
pub use pack::{Compressed, PACK_BYTES_MAX, PackReader, PackWriter, TAIL_BYTES_MAX};
pub use table::{Entry, Hash, Table};

/// The unit of a backup: that in which a volume distinguishes changes.
pub const SLOT_BYTES: usize = 64 << 10;
/// A page of the map describes this many slots: 64 MiB.
pub const PAGE_SLOTS: u32 = 1024;

#[cfg(test)]
mod tests;
