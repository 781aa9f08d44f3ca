//! The FUSE protocol for one file per volume: wire format and session, without I/O.
//!
//! A loop device over a FUSE file is a block device on any kernel. This crate converts the kernel's requests to block
//! requests, and completions to replies; the owner of the descriptor (the attach agent) reads and writes the bytes.
//! Node IDs are fixed (root 1, file 2, handle = node ID), so a successor process needs nothing from its predecessor
//! except the descriptor, and no second INIT.
//!
//! [`tree`] has the further operations that a share needs. Deliberately not included: mounting, loop devices and
//! descriptors.

#![forbid(unsafe_code)]

mod offer;
pub mod session;
pub mod tree;
pub mod wire;

pub use offer::Offer;
pub use session::{Input, Session, request_bytes_max};
pub use wire::WireError;
