//! The HTTP API of S3 for one store: it turns each request into calls of the index and into data, and their answers into a
//! response. It decides no right and no condition of a change; the index does.
//!
//! Invariants:
//! 1. A request is carried out only if its operation knows all of its `x-amz-*` headers and parameters.
//! 2. Nothing is committed before the length, the signature and the checksums of its body are known to be right.

#![forbid(unsafe_code)]

mod attributes;
mod buckets;
mod cors;
mod deleting;
mod gateway;
mod lifecycle;
mod limits;
mod listing;
mod locks;
mod operation;
mod reading;
mod request;
mod response;
mod tags;
mod text;
mod uploads;
mod writing;
mod xml;

pub use gateway::{Counts, Gateway};
pub use limits::{DOWNLOAD_BUFFER_BYTES, Resources};
pub use request::Site;
pub use response::{Body, refuse};
