//! One part of a table store: a call comes in, and its answer and the changed rows go out. Pure: the holder gives it the rows
//! and the time, and withholds each answer until the changes are durable.
//!
//! Parts talk only through durable, ordered [channels]. So moves, transactions, indexes and the catalogue have no code for
//! recovery.
//!
//! Invariants:
//! 1. Each position of a table or a global index has one owner, or is in one message that is not applied yet.
//! 2. The owner that a part has recorded for a position leads, part by part, to the present owner.
//! 3. No message is refused, and none waits for a lock.
//! 4. An item has its rows in exactly those indexes that the version of its range includes.

#![forbid(unsafe_code)]

mod access;
pub mod admission;
pub mod bugs;
mod calls;
pub mod catalogue;
pub mod channels;
pub mod check;
mod derived;
mod encoding;
mod error;
pub mod expiry;
mod global_index;
pub mod items;
pub mod keys;
mod locks;
mod messages;
pub mod moves;
pub mod owners;
pub mod pages;
mod part;
pub mod planner;
pub mod position;
pub mod ranges;
pub mod report;
mod rows;
pub mod sessions;
mod stored;
mod table;
pub mod tokens;
pub mod transactions;
pub mod upkeep;
mod write;

use holdfast_service_journal::{Kind, Limits};

pub use access::{Access, AccessKey, Caller};
pub use calls::{AnyCall, Call, Outcome, Request, execute};
pub use encoding::{PackedItem, decode, encode};
pub use error::{Error, Refusal, Reply, Result};
pub use items::KnownLocks;
pub use messages::Action;
pub use part::{Context, Room};
pub use report::Report;
pub use stored::{Catalogue, Channel, Size, Tally, Turn};
pub use table::{Space, Table, Target};
pub use write::{Change, Vote, Write, Written};

pub const KIND: Kind = *b"tables01";
pub const RING_BYTES: u64 = 96 << 20;
/// The longest transaction has its budget, and then an item of 400 KB in twenty global indexes.
pub const LIMITS: Limits =
    Limits { checkpoint_bytes: 8 << 20, checkpoint_rows: 25_000, transaction_bytes_max: 40 << 20 };

const _: () = assert!(RING_BYTES >= LIMITS.ring_bytes_min());
