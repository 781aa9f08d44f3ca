//! The data of an S3 store: how a gateway writes and reads it, what the holder of a data volume does, and how the holder of the
//! index frees space. Of tokio it uses only tasks, timers and channels, so that a simulation can run all of it.
//!
//! Invariants:
//! 1. A commit is sent only when all its pieces are durable.
//! 2. A segment is given back only when no commit that the gateway still waits for names it.
//! 3. No two different writes go to one block of a segment in one generation.
//! 4. No byte is returned before the hash of its piece was checked.

#![forbid(unsafe_code)]

mod buffers;
pub mod bugs;
mod client;
mod compaction;
mod download;
mod link;
mod message;
mod session;
mod upkeep;
mod upload;
mod verify;
mod volume;

pub use buffers::{Buffers, Room, Share};
pub use client::Client;
pub use download::{Cache, Download};
pub use link::Holders;
pub use message::{Message, Unanswered};
pub use upkeep::{Presence, keep_up};
pub use upload::{Stored, Upload};
pub use verify::{verify_data, verify_generations};
pub use volume::DataVolume;
