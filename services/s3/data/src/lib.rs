//! The data of an S3 store: how a gateway writes and reads it, what the holder of a data volume does, and how the holder of the
//! index frees space. Of tokio it uses only tasks, timers and channels, so that a simulation can run all of it.
//!
//! Invariants:
//! 1. A commit is sent only when all its pieces are durable.
//! 2. A segment is given back only when no commit that the gateway still waits for names it.
//! 3. No two different writes go to one block of a segment in one generation.
//! 4. No byte is returned before the hash of its piece or slice was checked.

#![forbid(unsafe_code)]

mod buffers;
pub mod bugs;
mod cache;
mod client;
mod compaction;
mod customer_key;
mod download;
mod link;
mod message;
mod pieces;
mod session;
mod upkeep;
mod upload;
mod verify;
mod volume;

pub use buffers::{Buffers, Room, Share};
pub use cache::Cache;
pub use client::Client;
pub use customer_key::CustomerKey;
pub use download::{Download, Source};
pub use link::Holders;
pub use message::{Message, Unanswered};
pub use upkeep::{Presence, keep_up};
pub use upload::{Stored, Upload};
pub use verify::{verify_data, verify_generations};
pub use volume::DataVolume;
