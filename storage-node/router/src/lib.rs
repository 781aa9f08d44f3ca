//! What a storage node does with messages between its connections and its shards: which shard gets a message, what waits,
//! in which order it leaves, and what is forgotten when a connection ends.
//!
//! The binary and the simulator run this same code: it has no clock, no socket and no thread. Each of them implements
//! [`Network`], passes on the [`Delivery`] values of the [`Router`], and keeps one [`Backlog`] for each shard. Not here:
//! opening connections, and the meaning of a message to a group.

#![forbid(unsafe_code)]

mod backlog;
pub mod bugs;
mod client_queue;
mod data_positions;
mod held_heartbeats;
mod naming;
mod network;
mod peer;
mod peer_queue;
mod router;
mod routes;

pub use backlog::Backlog;
pub use network::{Class, CloseCause, Network, SendError};
pub use router::{Delivery, Router, SOCKET_BYTES, WAITS_FROM_BYTES};
