//! What the requests to an S3 store mean, as transactions over the rows of its index. Pure: it has no connections, no clock,
//! and none of the data. The holder of the index drives it, with [`execute`].
//!
//! Invariants, which [`check()`] tests:
//! 1. A body belongs to exactly one version, part or entry of the trash.
//! 2. A segment is given to one session for each generation, and gets pieces only while that session has it.
//! 3. A segment is reset only when no body has a piece in it.
//! 4. The usage of a bucket is the sum of its versions, parts and rows, and that of a namespace is the sum of its buckets.
//! 5. A key has a current row exactly if its newest version is no delete marker.

#![forbid(unsafe_code)]

pub mod access;
mod action;
mod appended;
mod attributes;
pub mod bodies;
pub mod buckets;
pub mod bugs;
mod calls;
mod check;
pub mod checksum;
pub mod compaction;
pub mod conditions;
pub mod deletions;
mod error;
pub mod gaps;
mod guard;
pub mod lifecycle;
pub mod listing;
pub mod locks;
pub mod objects;
pub mod origin;
mod policy;
pub mod quotas;
mod rows;
pub mod segments;
pub mod sessions;
pub mod settings;
pub mod state;
mod store;
mod stored;
pub mod trash;
pub mod uploads;
pub mod versions;

pub use action::Action;
pub use calls::{AnyCall, CHANGES_BYTES_MAX, Call, Request, execute};
pub use check::{Report, check};
pub use error::{Code, Error, Result};
pub use store::{Context, Run, Store};
pub use stored::{Millis, decode, encode};
