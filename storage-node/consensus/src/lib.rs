//! Raft, generic over the command, without I/O, clock or randomness.
//!
//! Inputs are events with their time; outputs are effects as data, which name the writes that must be durable before
//! them. The same code runs in the storage node and in the simulator.

#![forbid(unsafe_code)]

pub mod bugs;
pub mod configuration;
pub mod effect;
pub mod entry;
pub mod liveness;
mod log;
pub mod message;
mod pace;
mod progress;
pub mod raft;
mod random;
pub mod refusal;
mod shortage;
pub mod status;

pub use configuration::ConfigurationError;
pub use effect::{Effect, Persist, PersistSequence};
pub use entry::{Body, Command, Configuration, Entry, HardState, Member, Role};
pub use liveness::Liveness;
pub use log::APPEND_ENTRIES_MAX;
pub use message::{Addressed, AppendResult, Message, MessageBody, Shortage};
pub use progress::ProgressState;
pub use raft::{Options, Raft, Restored};
pub use refusal::Refusal;
pub use status::{DroppedTail, PeerStatus, Standing, Status, TailWait};
