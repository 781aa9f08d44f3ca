//! A client of etcd's API for tests and benchmarks, and a workload whose history is checked for linearizability.

#![forbid(unsafe_code)]

mod client;
mod history;
mod workload;

pub use client::{Client, Target, prefix_end};
pub use history::Summary;
pub use holdfast_wire_etcd::{Method, pb};
pub use workload::check_while;
