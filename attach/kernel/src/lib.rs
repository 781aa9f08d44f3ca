//! The kernel's side of devices: creates, finds, grows and removes loop devices over FUSE and devices of the nbd
//! driver, and checks which of them this host supports.
//!
//! It serves no request and knows no storage node. The agent calls it on threads that may wait.

#![deny(unsafe_code)]

pub mod loop_device;
pub mod nbd_device;
mod netlink;
pub mod reclaim;
pub mod share_mount;
mod support;
mod sys;

pub use support::{Recovery, check_host};
