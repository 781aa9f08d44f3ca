//! Tests with a real cluster of processes and real faults. Every test starts `holdfast dev up` in its own directory and
//! uses it as a user does, through the command line and the NBD socket of the agent.
//!
//! The workload records exactly which writes were acknowledged, and checks every read against them during the faults.

mod addresses;
mod attachments;
mod backups;
mod balance;
mod buckets;
mod certificates;
mod copied_nodes;
mod counts;
mod demo;
mod disks;
mod failover;
mod grey_failures;
mod groups;
mod harness;
mod hostile;
mod hosts;
mod keyspaces;
mod last_batch;
mod limits;
mod membership;
mod memory;
mod mixture;
mod model;
mod nbd;
mod power_loss;
mod rebuild;
mod recover;
mod refusals;
mod released_json;
mod remedies;
mod requests;
mod rights;
mod rot;
mod salvage;
mod services_on_full_disks;
mod shards;
mod sharing;
mod slow_disks;
mod snapshots;
mod stored;
mod tables;
mod workload;
