//! An NBD server (fixed newstyle) without I/O: the client's bytes become [`holdfast_types::block::Request`]s, and completions
//! become the bytes of replies.
//!
//! It has no socket and no volume: its driver moves the bytes and executes the requests. One [`Session`] is one
//! connection to one export. It follows the public description of the protocol, `doc/proto.md` of
//! NetworkBlockDevice/nbd; comments name the section that a decision is based on.
//!
//! Layers: `wire` encodes and decodes, `option` negotiates before transmission, `command` validates requests, `session`
//! controls the order of everything.
//!
//! Invariants, for any input of the peer:
//! 1. Every accepted command gets one reply, after all its parts are done; if a part fails, the command fails.
//! 2. Memory is bounded: see [`REQUESTS_MAX`], [`BYTES_MAX`] and [`PAYLOAD_BYTES_MAX`].
//! 3. The server offers no feature that the volume does not have. Every completion is durable and linearizable, hence
//!    `FLUSH`, `FUA` and `CAN_MULTI_CONN`: no cache between two connections could hide or lose data. The server does
//!    not know which blocks are allocated, hence no `base:allocation`; it also has neither a fast zero nor a cache to
//!    fill.

#![forbid(unsafe_code)]

mod command;
mod export;
mod option;
mod output;
mod session;
mod wire;

pub use export::Export;
pub use session::{BYTES_MAX, End, KERNEL_FLAGS, KERNEL_FLAGS_READ_ONLY, REQUESTS_MAX, Session, Violation};
pub use wire::PAYLOAD_BYTES_MAX;
