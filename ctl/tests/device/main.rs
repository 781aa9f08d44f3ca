//! Volumes as devices of this host, on a real local cluster. The tests check what a file system on such a device
//! observes while agents are killed.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own set-up needs no message")]

mod detaching;
mod file_systems;
mod files;
mod full_disks;
mod guides;
mod killed_agents;
mod pods;
mod postgres;
mod reclaim;
mod repairs;
mod requests;
mod services;
mod shares;
mod sharing;
mod small_disk;
mod threads;
mod trims;
mod ways;
mod world;
