//! Tests of the catalogue and its planner through their public interface.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own setup needs no message")]

mod balancing;
mod disks;
mod events;
mod formats;
mod ids;
mod partners;
mod properties;
mod scripts;
