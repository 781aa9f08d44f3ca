//! The tasks, one file each. `run` does the work, and returns an error that names the step that failed.

pub mod alerts;
pub mod backup_tools;
pub mod bench;
pub mod build;
pub mod chart;
pub mod cluster;
pub mod console;
pub mod e2e;
pub mod features;
pub mod file_system_suites;
pub mod fix;
pub mod image;
pub mod kernels;
pub mod lanes;
pub mod packages;
pub mod prometheus;
pub mod python;
pub mod released;
pub mod s3_clients;
pub mod sim;
pub mod soak;
pub mod suites;
pub mod test;
pub mod tiers;
pub mod tools;
pub mod verify;
