//! The protocol between an agent and the server of a share: its messages, and what both ends know of files and locks.
//!
//! It has one call for each operation on a file, and knows neither FUSE nor ext4. The bytes of a message are those that
//! `postcard` gives its type, so a later version only adds variants at the end of an enum.
//! `docs/internals/shares.md` has the rules.

#![forbid(unsafe_code)]

mod data;
mod errno;
pub mod file;
pub mod lease;
pub mod lock;
pub mod message;
#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use data::{Data, Name};
pub use errno::Errno;

/// The latest version of this protocol. The two ends of a connection agree on one.
pub const VERSION: u16 = 2;
/// The first version. It has none of the variants that are marked with "Version 2".
pub const VERSION_MIN: u16 = 1;
/// The kind of the transport's frames whose payload is a message.
pub const FRAME_KIND: u16 = 0x0400;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the bytes are not a valid encoding: {0}")]
pub struct DecodeError(String);

pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("a vector takes any number of bytes")
}

/// Bytes after the value are ignored.
///
/// # Errors
/// The bytes end early, or a field has an impossible value.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    postcard::from_bytes(bytes).map_err(|error| DecodeError(error.to_string()))
}
