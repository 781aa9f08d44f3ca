//! Three nodes that serve a model of one volume over the real transport: sessions, fencing and exactly-once as the
//! protocol defines them, with a leader that the test chooses. It has no consensus and no disk.

#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "a failure of a test's own set-up needs no words")]

mod cluster;
mod model;

pub use cluster::Cluster;
pub use model::{Model, SIZE, volume};
