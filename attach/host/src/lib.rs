//! File systems on devices of this host: creates, checks, grows, mounts and trims them.
//!
//! The agent creates the devices themselves. The command line and the CSI driver use this crate. All functions block on
//! commands of the host, so asynchronous callers must run them on their own thread.
//!
//! Invariants: a file system is created only on a device that was inspected and is empty, or if a person agreed to lose
//! its data. Every command of the host ends within a time limit, or is killed and reported with its output on stderr.
//! Killed commands that still hang in the kernel are counted, and with too many of them no further one is started.
//! The exception is `fstrim`, of which each volume has at most one.

#![forbid(unsafe_code)]

pub mod command;
pub mod content;
pub mod ext4;
pub mod file_system;
pub mod freeze;
pub mod growth;
pub mod mounting;
pub mod mounts;
pub mod trim;
