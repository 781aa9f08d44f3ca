//! The parts of the end-to-end tests that need no client of Kubernetes, with their unit tests. The lanes are in the program,
//! which has no unit tests, so that it is compiled only once.

#![forbid(unsafe_code)]

pub mod command;
pub mod dashboard;
pub mod pgbench;
pub mod progress;
pub mod specs;
pub mod workload;
pub mod writer;
