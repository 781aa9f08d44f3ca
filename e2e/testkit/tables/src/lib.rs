//! A client of DynamoDB for tests and benchmarks, and workloads that check its consistency. The requests are signed by
//! `object_store`, and not by the code that verifies them.

#![forbid(unsafe_code)]

pub mod accounts;
mod client;
pub mod counters;
mod workload;

pub use client::{Client, Reply, key, number};
pub use workload::{Summary, Workload};
