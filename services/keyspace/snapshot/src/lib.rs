//! The file that `etcdctl snapshot save` writes: a database of bbolt, followed by its SHA-256. It knows buckets, keys and
//! values, and not what they mean.
//!
//! The file is read once and written once, both in the order of the keys, so this needs none of a database's transactions.

#![forbid(unsafe_code)]

mod page;
mod reader;
mod writer;

pub use reader::{ReadError, Reader};
pub use writer::{Layout, Writer};
