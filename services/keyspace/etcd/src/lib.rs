//! etcd's API as its clients see it: messages, methods and errors. Pure, and without decisions.
//!
//! [`pb`] and [`DESCRIPTORS`] are generated from `proto/` and checked in. `REWRITE=1 cargo test -p holdfast-wire-etcd`
//! generates them again.

#![forbid(unsafe_code)]

mod error;
mod method;

pub use error::{Code, Error};
pub use method::Method;

/// The version of etcd whose API this is. Clients choose features by it, and some need it to be digits only.
pub const VERSION: &str = "3.7.0";
/// The longest request, which is etcd's default.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;
/// The messages as a `FileDescriptorSet`, for their form in JSON.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/etcd.bin");

/// Included and not declared as a module, so that rustfmt does not change generated code.
#[allow(clippy::all)]
pub mod pb {
    include!("generated/etcd.rs");
}
