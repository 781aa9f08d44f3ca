//! A client of S3 for tests and benchmarks, and a workload that checks its consistency. The requests are signed by
//! `object_store`, and not by the code that verifies them.

#![forbid(unsafe_code)]

mod client;
mod workload;

pub use client::{Client, Reply, repeated};
pub use reqwest::Body;
pub use workload::{Summary, check_while};
