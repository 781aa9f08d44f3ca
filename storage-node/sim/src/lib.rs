//! A whole cluster in one thread: network, disks, clocks, workloads and faults.
//!
//! Everything here is a value driven by one loop in simulated time. The same seed gives the same run: all randomness
//! comes from one [`holdfast_testkit_random::Prng`], and nothing depends on addresses, hashes, threads or real time.

#![forbid(unsafe_code)]

pub mod bugs;
pub mod clock;
pub mod connections;
pub mod disk;
pub mod faults;
pub mod host;
pub mod latency;
pub mod network;
#[cfg(debug_assertions)]
pub mod planted;
pub mod scenario;
pub mod workload;
pub mod world;
