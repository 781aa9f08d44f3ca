//! Tests with several shards of one cluster in one thread.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own setup needs no message")]

mod attaching;
mod clones;
mod crowds;
mod deposed;
mod failing;
mod host;
mod hostile;
mod last_batch;
mod moving;
mod pairs;
mod replacing;
mod setback;
mod slow_disks;
mod slow_leader;
mod slow_links;
mod slow_reads;
mod snapshots;
mod space;
mod survivors;
mod suspected;
mod unreached;
mod versions;
mod waiting;
mod world;
