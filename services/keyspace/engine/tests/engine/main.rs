//! The engine as a server drives it, over a map in memory.

#![allow(clippy::unwrap_used, reason = "tests")]

mod access;
mod check;
mod copies;
mod costs;
mod crashes;
mod formats;
mod keyspace;
mod known_bugs;
mod limits;
mod model;
mod requests;
mod simulation;
mod stream;
mod transfer;
mod workload;
