//! What an agent decides so that its devices outlive it: where the replicas are and when that is stored
//! ([`KnownNodes`]), when a keeper has to get the devices ([`KeeperState`]), and how the next agent continues
//! ([`Inheritance`]).
//!
//! It has no sockets, files or clock. Its drivers (the agent, the handle and the simulator) report events, and carry out
//! what is returned. The same calls give the same results.

#![forbid(unsafe_code)]

pub mod bugs;
mod inheritance;
mod keeper_state;
mod known_nodes;

pub use inheritance::Inheritance;
pub use keeper_state::{KEEPER_RETRY, KeeperState};
pub use known_nodes::{KnownNodes, NODES_MAX, NodeChange, NodeEntry};
