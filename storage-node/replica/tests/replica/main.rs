//! Tests of replicas on stores with disks in memory.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own setup needs no message")]

mod leadership;
mod offers;
mod rebuild;
mod recovery;
mod released_log;
mod room;
mod single;
