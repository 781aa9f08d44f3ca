//! What the conditions of objects advise is carried out with real storage nodes, servers and movers.
//!
//! The production controllers run against an API server in memory, except that of StorageClusters: a development cluster
//! takes its place. `holdfast` is expected in the parent directory of the test's executable:
//! `cargo build -p holdfast-ctl` creates it.

mod backups;
mod buckets;
mod claims;
mod keyspaces;
mod kubelet;
mod mirrors;
mod stores;
mod tables;
mod volumes;
mod world;
