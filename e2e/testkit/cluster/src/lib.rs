//! A cluster of `holdfast dev up` on this host, for tests and benchmarks.
//!
//! It is used only through the command line and the files of its directory, so it runs released programs too.

mod advice;
mod cluster;
mod counter;
mod damage;
mod process;
mod wait;

pub use advice::Advice;
pub use cluster::Cluster;
pub use counter::{Counter, Counts};
pub use damage::chunk_area;
pub use process::{Process, processes_naming, signal};
pub use wait::{WAIT_TIMEOUT, wait_for};
