//! One replica of one group: consensus and store together.
//!
//! A [`Replica`] executes the decisions of the Raft core on the disk: it appends what must be durable, delays every
//! message until the write that it depends on is durable, applies committed entries to its state machine and to the
//! store's map, and takes checkpoints. It has no clock, no socket and no thread; the shard calls it and executes its
//! outputs. Terms of network protocols and of Kubernetes do not belong here.

#![forbid(unsafe_code)]

pub mod bugs;
mod change;
pub mod codec;
pub mod rebuild;
pub mod replica;
pub mod wire;

pub use change::Change;
pub use codec::{DecodeError, Directory, LogCommand};
pub use replica::{Applied, Buffers, Context, Keeping, Output, Replica, StateMachine};
